"""Docker's rules for fields: any case, unknown ones ignored, known ones never forgotten."""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from swarmlet.api.convert.create import read_create
from swarmlet.api.convert.localnetwork import read_local_network
from swarmlet.api.convert.network import read_network_spec
from swarmlet.api.convert.node import read_node_spec
from swarmlet.api.convert.service import read_service_spec
from swarmlet.api.convert.swarm import read_cluster_spec, read_init, read_join
from swarmlet.docker.placement import plain_constraint
from swarmlet.model import ClusterSpec
from tests.seeds import fresh
from tests.specs import documents
from tests.specs.odd import asked_of, put, values_in

#: The fields of Docker's documents (API 1.50) that ask for something; each object by its path.
#: Left out is what has a meaning on Windows alone.
CONTAINER = {
    "": "Hostname Domainname User AttachStdin AttachStdout AttachStderr ExposedPorts Tty OpenStdin "
    "StdinOnce Env Cmd Healthcheck Image Volumes WorkingDir Entrypoint NetworkDisabled MacAddress "
    "OnBuild Labels StopSignal StopTimeout Shell HostConfig NetworkingConfig",
    "HostConfig": "Binds LogConfig NetworkMode PortBindings RestartPolicy AutoRemove VolumeDriver "
    "VolumesFrom ConsoleSize Annotations CapAdd CapDrop CgroupnsMode Dns DnsOptions DnsSearch "
    "ExtraHosts GroupAdd IpcMode Cgroup Links OomScoreAdj PidMode Privileged PublishAllPorts "
    "ReadonlyRootfs SecurityOpt StorageOpt Tmpfs UTSMode UsernsMode ShmSize Sysctls Runtime "
    "CpuShares Memory NanoCpus CgroupParent BlkioWeight BlkioWeightDevice BlkioDeviceReadBps "
    "BlkioDeviceWriteBps BlkioDeviceReadIOps BlkioDeviceWriteIOps CpuPeriod CpuQuota "
    "CpuRealtimePeriod CpuRealtimeRuntime CpusetCpus CpusetMems Devices DeviceCgroupRules "
    "DeviceRequests KernelMemory KernelMemoryTCP MemoryReservation MemorySwap MemorySwappiness "
    "OomKillDisable PidsLimit Ulimits Mounts MaskedPaths ReadonlyPaths Init",
    "HostConfig.LogConfig": "Type Config",
    "HostConfig.RestartPolicy": "Name MaximumRetryCount",
    "HostConfig.Mounts[0]": "Type Source Target ReadOnly BindOptions VolumeOptions ImageOptions "
    "TmpfsOptions ClusterOptions",
    "HostConfig.Mounts[0].VolumeOptions": "NoCopy Labels Subpath DriverConfig",
    "NetworkingConfig.EndpointsConfig.bridge": "IPAMConfig Links Aliases MacAddress DriverOpts "
    "GwPriority",
    "Healthcheck": "Test Interval Timeout StartPeriod StartInterval Retries",
}
SERVICE = {
    "": "Name Labels TaskTemplate Mode UpdateConfig RollbackConfig Networks EndpointSpec",
    "TaskTemplate": "ContainerSpec PluginSpec NetworkAttachmentSpec Resources RestartPolicy "
    "Placement Networks LogDriver ForceUpdate Runtime",
    "TaskTemplate.ContainerSpec": "Image Labels Command Args Hostname Env Dir User Groups "
    "Privileges Init StopSignal TTY OpenStdin ReadOnly Mounts StopGracePeriod Healthcheck Hosts "
    "DNSConfig Secrets Configs Sysctls CapabilityAdd CapabilityDrop Ulimits OomScoreAdj",
    "TaskTemplate.ContainerSpec.Privileges": "SELinuxContext Seccomp AppArmor NoNewPrivileges",
    "TaskTemplate.ContainerSpec.Mounts[0]": "Type Source Target ReadOnly BindOptions VolumeOptions "
    "ImageOptions TmpfsOptions ClusterOptions",
    "TaskTemplate.ContainerSpec.Mounts[0].BindOptions": "Propagation NonRecursive CreateMountpoint "
    "ReadOnlyNonRecursive",
    "TaskTemplate.ContainerSpec.Mounts[1].VolumeOptions": "NoCopy Labels Subpath DriverConfig",
    "TaskTemplate.ContainerSpec.Mounts[2].TmpfsOptions": "SizeBytes Mode Options",
    "TaskTemplate.ContainerSpec.Configs[0]": "File Runtime ConfigID ConfigName",
    "TaskTemplate.Resources": "Limits Reservations SwapBytes MemorySwappiness",
    "TaskTemplate.Resources.Limits": "NanoCPUs MemoryBytes Pids",
    "TaskTemplate.Resources.Reservations": "NanoCPUs MemoryBytes GenericResources",
    "TaskTemplate.RestartPolicy": "Condition Delay MaxAttempts Window",
    "TaskTemplate.Placement": "Constraints Preferences MaxReplicas Platforms",
    "TaskTemplate.Networks[0]": "Target Aliases DriverOpts",
    "Mode": "Replicated Global ReplicatedJob GlobalJob",
    "UpdateConfig": "Parallelism Delay FailureAction Monitor MaxFailureRatio Order",
    "EndpointSpec": "Mode Ports",
    "EndpointSpec.Ports[0]": "Name Protocol TargetPort PublishedPort PublishMode",
}
NETWORK = {
    "": "Name Driver Scope EnableIPv4 EnableIPv6 IPAM Internal Attachable Ingress ConfigOnly "
    "ConfigFrom Options Labels",
    "IPAM": "Driver Options Config",
    "IPAM.Config[0]": "Subnet IPRange Gateway AuxiliaryAddresses",
}
CLUSTER = {
    "": "Name Labels Orchestration Raft Dispatcher CAConfig TaskDefaults EncryptionConfig",
    "CAConfig": "NodeCertExpiry ExternalCAs SigningCACert SigningCAKey ForceRotate",
    "Raft": "SnapshotInterval KeepOldSnapshots LogEntriesForSlowFollowers ElectionTick "
    "HeartbeatTick",
}
INIT = {
    "": "ListenAddr AdvertiseAddr DataPathAddr DataPathPort DefaultAddrPool SubnetSize "
    "ForceNewCluster Spec AutoLockManagers Availability",
}
JOIN = {"": "ListenAddr AdvertiseAddr DataPathAddr RemoteAddrs JoinToken Availability"}

KINDS: dict[str, tuple[Callable[[Any], object], Any, dict[str, str]]] = {
    "container": (read_create, documents.CONTAINER, CONTAINER),
    "service": (read_service_spec, documents.SERVICE, SERVICE),
    "network": (read_network_spec, documents.NETWORK, NETWORK),
    "local network": (read_local_network, documents.LOCAL_NETWORK, NETWORK),
    "node": (read_node_spec, documents.NODE, {"": "Name Labels Role Availability"}),
    "swarm": (lambda body: read_cluster_spec(body, ClusterSpec()), documents.CLUSTER, CLUSTER),
    "init": (read_init, {"ListenAddr": "0.0.0.0"}, INIT),
    "join": (read_join, {"RemoteAddrs": ["10.0.0.1"], "JoinToken": "x"}, JOIN),
}
of_every_kind = pytest.mark.parametrize("kind", KINDS)


@of_every_kind
def test_every_field_of_docker_is_taken_or_refused(kind: str) -> None:
    read, document, known = KINDS[kind]
    asked = asked_of(document, read)
    forgotten = {
        f"{path}.{name}"
        for path, names in known.items()
        for name in names.split()
        if (path, name) not in asked
    }
    assert not forgotten


def objects_of_docker(document: Any, read: Callable[[Any], object]) -> Iterator[dict[str, Any]]:
    """The objects with fields: no maps, whose keys are the user's, and none of ours."""
    paths = {path for path, _ in asked_of(document, read)}
    yield document
    for place, value in values_in(document):
        path = "".join(f"[{k}]" if isinstance(k, int) else f".{k}" for k in place).lstrip(".")
        if path in paths and place[0] != "Swarmlet":
            yield value


@of_every_kind
def test_what_nobody_knows_is_ignored(kind: str) -> None:
    read, document, _ = KINDS[kind]
    changed = copy.deepcopy(document)
    for target in list(objects_of_docker(changed, read)):
        target |= {"foo": 1, "Nobody": {"Knows": ["it"]}}
    assert read(changed) == read(document)


@of_every_kind
def test_names_are_taken_in_any_case(kind: str) -> None:
    read, document, _ = KINDS[kind]
    (seed,) = fresh(f"the case of names for a {kind}")
    rng = random.Random(seed)
    changed = copy.deepcopy(document)
    for target in reversed(list(objects_of_docker(changed, read))):
        items = list(target.items())
        target.clear()
        target.update({rng.choice((str.lower, str.upper, str))(name): v for name, v in items})
    assert read(changed) == read(document)


#: What Docker's engine reads in any case, too: words of which there is a list.
WORDS = ("Role", "Availability", "Condition", "FailureAction", "Order", "Protocol", "PublishMode")


@pytest.mark.parametrize("kind", ["service", "node"])
def test_words_of_a_list_are_taken_in_any_case(kind: str) -> None:
    read, document, _ = KINDS[kind]
    changed = copy.deepcopy(document)
    written = [(place, value) for place, value in values_in(changed) if isinstance(value, str)]
    words = [one for one in written if one[0][-1] in WORDS or one[0][-3::2] == ("Mounts", "Type")]
    for place, value in words:
        put(changed, place, value.upper())
    assert words
    assert read(changed) == read(document)


def test_protocol_of_a_port_is_taken_in_any_case() -> None:
    def ports(key: str) -> object:
        host = {"PortBindings": {key: [{"HostPort": "5300"}]}}
        return read_create({**documents.CONTAINER, "HostConfig": host, "ExposedPorts": {key: {}}})

    assert ports("53/UDP") == ports("53/udp")


def test_a_runtime_may_be_named_at_the_top_and_that_of_the_host_config_wins() -> None:
    body = {"Image": "busybox", "Runtime": "crun"}
    assert read_create(body).runtime == "crun"
    assert read_create({**body, "HostConfig": {"Runtime": "runc"}}).runtime == "runc"


def test_a_mapped_address_of_the_host_is_one_of_ipv4():
    ports = {"80/tcp": [{"HostIp": "::ffff:127.0.0.1", "HostPort": "80"}]}
    (port,) = read_create({"Image": "web", "HostConfig": {"PortBindings": ports}}).ports
    assert port.address == "127.0.0.1"


def test_each_key_of_a_constraint_is_read_in_any_case():
    assert plain_constraint("Node.ID==A || Node.Labels.B==C") == "node.id==A || node.labels.B==C"
