"""Validates a spec before it enters the store. Each error names the path to the field.

Pure. Checks that need no other object are here; names that are taken, networks that do not
exist and ports that are in use are the manager's to refuse (swarmlet/manager/control.py).
"""

from __future__ import annotations

import ipaddress
import posixpath
import re
from collections.abc import Iterable

from swarmlet.fields.errors import SpecError
from swarmlet.fields.values import plain_path
from swarmlet.model.devices import REQUEST
from swarmlet.model.networkoptions import LAN_MODES
from swarmlet.model.replicatedvolumes import check_copies, check_size
from swarmlet.model.specs import (
    HOST_GATEWAY,
    HOST_NETWORK,
    NO_NETWORK,
    ORDINAL,
    OUTSIDE,
    ClusterSpec,
    ContainerTemplate,
    EndpointMode,
    EndpointSpec,
    FileReference,
    Healthcheck,
    Mount,
    MountType,
    NetworkSpec,
    NodeSpec,
    PortConfig,
    Protocol,
    PublishMode,
    Replicated,
    ReplicatedJob,
    Resources,
    RestartPolicy,
    ServiceSpec,
    Subnet,
    TaskTemplate,
    UpdateConfig,
)
from swarmlet.model.subnets import IPNetwork, gateway_fault
from swarmlet.util.numerals import is_number
lazy from swarmlet.model.schedules import check_schedule

NAME_CHARACTERS_MAX = 63
#: `web.monitoring.svc.cluster.local`: as much as DNS takes behind `tasks.`.
ALIAS_CHARACTERS_MAX = 247
REPLICAS_MAX = 10_000
PORT_MAX = 65_535
MEMORY_BYTES_MIN = 6 << 20  # what a process needs to exist at all; Docker's least is 6 MiB too
NANO_CPUS_MIN = 1_000_000
#: Values of a bind's propagation: which side sees new mounts below it (mount_namespaces(7)).
PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
LOG_DRIVERS = ("json-file", "local", "journald", "syslog", "gelf", "fluentd", "none")
CONSTRAINTS_MAX = 64
#: Bits a second. At the least a full frame takes a second and a half; the most is a terabit.
BANDWIDTH_MIN, BANDWIDTH_MAX = 8_000, 1_000_000_000_000

#: The least life of a certificate, as Docker's.
CERTIFICATE_LIFE_MIN = 3600.0
GOSSIP_KEY_LIFE_MIN = 600.0
HEARTBEAT_MIN, HEARTBEAT_MAX = 0.5, 300.0
#: Seconds. A host that has no daemon for a day needs a person.
DAEMON_GRACE_MAX = 86_400.0
#: The least MTU that every IPv4 host must accept (RFC 791), and what an IP packet can have.
MTU_MIN, MTU_MAX = 576, 65_535
#: Linux takes IPv4 off an interface with less.
LINK_MTU_MIN = 68
MTU_OPTION = "com.docker.network.driver.mtu"
VXLAN_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
#: Drivers that a network of the swarm may name. Docker's bridge of the swarm joins the tasks of
#: each node alone; here it is an overlay as well, which joins those of all nodes.
SWARM_DRIVERS = ("overlay", "bridge", *LAN_MODES)

#: DNS labels with dots between: the name is looked up by other tasks (RFC 1123, 2.1).
NAME = re.compile(r"[a-zA-Z0-9](?:(?!\.\.)[-a-zA-Z0-9_.])*(?<=[a-zA-Z0-9])\Z")
#: An interface of a host (the kernel's dev_valid_name) that needs no quoting in a rule.
INTERFACE = re.compile(r"(?!\.{1,2}\Z)[A-Za-z0-9_.-]{1,15}\Z")
#: Signs in the value of a constraint that stand for themselves, though they look like a pattern.
VALUE_SIGNS = "()[]?^$\\"
_VALUE = r"\w:.\-+*/" + re.escape(VALUE_SIGNS)
#: The value has no blanks around it, or is one blank. Each blank can be matched in one way only.
CONSTRAINT = re.compile(
    r"\s*(node\.(?:id|hostname|role|platform\.os|platform\.arch|ip|labels\.[\w./-]+)"
    r"|engine\.labels\.[\w./-]+)\s*(==|!=)"
    rf"(?:\s*+|[^\S ]*+(?= \s*+\Z))([{_VALUE} ]*[{_VALUE}]| )\s*+\Z"
)
#: Between conditions of which one is enough.
EITHER = "||"
RUNTIME = re.compile(r"[\w.-]+\Z|/[^\0]+\Z")
#: A DNS label: it is a part of the names that the container has.
SIDECAR_NAME = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?\Z")
DEVICE = re.compile(r"/[^:\0]+:/[^:\0]+:[rwm]{1,3}\Z")
SIGNAL = re.compile(r"(SIG)?[A-Z][A-Z0-9+\-]{1,9}\Z|[0-9]{1,2}\Z", re.IGNORECASE)
_FILE_FOLDERS = {"secrets": "/run/secrets", "configs": "/"}


def check_line(text: str, path: str) -> None:
    """Raise SpecError if *text* cannot be a part of a line, as of a container's resolv.conf."""
    if not text.isprintable():
        raise SpecError(path, f"{text[:60]!r} holds a line break or another control character")


def check_name(
    name: str, path: str, kind: str, most: int = NAME_CHARACTERS_MAX, form: re.Pattern[str] = NAME
) -> None:
    if not name:
        raise SpecError(path, f"a {kind} needs a name")
    if len(name) > most:
        raise SpecError(path, f"{len(name)} characters; a name has at most {most}")
    if not form.match(name):
        raise SpecError(
            path,
            f"{name!r} is not a valid name: use letters, digits, '-', '_' and '.', with a letter "
            "or digit first and last",
        )


def check_service(spec: ServiceSpec) -> None:
    """Raises SpecError at the first invalid field."""
    check_name(spec.name, "name", "service")
    check_labels(spec.labels, "labels")
    _check_task(spec.task, "task_template")
    match spec.mode:
        case Replicated(replicas):
            if not 0 <= replicas <= REPLICAS_MAX:
                raise SpecError(
                    "mode.replicated.replicas", f"{replicas} is not 0 to {REPLICAS_MAX}"
                )
        case ReplicatedJob(completions=completions, concurrent=concurrent):
            for name, number in (
                ("total_completions", completions),
                ("max_concurrent", concurrent),
            ):
                if not 0 <= number <= REPLICAS_MAX:
                    raise SpecError(
                        f"mode.replicated_job.{name}", f"{number} is not 0 to {REPLICAS_MAX}"
                    )
    _check_update(spec.update, "update_config")
    _check_update(spec.rollback, "rollback_config")
    if spec.endpoint.mode is EndpointMode.DNSRR and any(
        port.mode is PublishMode.INGRESS for port in spec.endpoint.ports
    ):
        raise SpecError(
            "endpoint_spec.mode",
            "dnsrr does not go with a port published in ingress mode; publish it in host mode, "
            "or use endpoint mode vip",
        )
    check_ports(spec.endpoint.ports, "endpoint_spec.ports")
    _check_inner_ports(spec.endpoint)
    _check_reachable(spec)
    if (scale := spec.autoscale) is not None:
        if not isinstance(spec.mode, Replicated):
            raise SpecError("autoscale", "is for replicated services; leave it out")
        if not 1 <= scale.least <= scale.most <= REPLICAS_MAX:
            raise SpecError("autoscale", f"{scale.least} to {scale.most} is not a range of tasks")
        if scale.nano_cpus <= 0 and scale.memory_bytes <= 0:
            raise SpecError("autoscale", "needs the CPUs or the memory that a task should use")
    if spec.schedule is not None:
        if not spec.is_job:
            raise SpecError("schedule", "is for jobs; choose the mode replicated-job or global-job")
        check_schedule(spec.schedule, "schedule")
    if spec.replace_after < 0:
        raise SpecError("replace_after", "must not be negative")
    if spec.task.drain < 0:
        raise SpecError("drain_connections", "must not be negative")


def _check_inner_ports(endpoint: EndpointSpec) -> None:
    taken = set()
    for position, one in enumerate(endpoint.inner):
        if not (0 < one.port < 65_536 and 0 < one.target < 65_536):
            raise SpecError(f"inner_ports[{position}]", "a port is 1 to 65535")
        if one.protocol is Protocol.SCTP or (one.port, one.protocol) in taken:
            raise SpecError(f"inner_ports[{position}]", "is of tcp or udp, and there once")
        taken.add((one.port, one.protocol))


def _check_task(task: TaskTemplate, path: str) -> None:
    _check_container(task.container, f"{path}.container_spec")
    if task.log_driver and task.log_driver.name not in ("", *LOG_DRIVERS):
        raise SpecError(
            f"{path}.log_driver.name",
            f"{task.log_driver.name!r} is not supported; use one of {', '.join(LOG_DRIVERS)}",
        )
    _check_resources(task.limits, f"{path}.resources.limits", limits=True)
    _check_resources(task.reservations, f"{path}.resources.reservations", limits=False)
    _check_restart(task.restart, f"{path}.restart_policy")
    placement = task.placement
    if len(placement.constraints) > CONSTRAINTS_MAX:
        raise SpecError(f"{path}.placement.constraints", f"more than {CONSTRAINTS_MAX}")
    for position, constraint in enumerate(placement.constraints):
        if not all(CONSTRAINT.match(one) for one in constraint.split(EITHER)):
            raise SpecError(
                f"{path}.placement.constraints[{position}]",
                f"{constraint!r} is not a constraint; write for example node.role==manager or "
                "node.labels.zone!=north",
            )
    for position, spread in enumerate(placement.spread):
        check_line(spread, f"{path}.placement.preferences[{position}]")
    if placement.max_replicas_per_node < 0:
        raise SpecError(f"{path}.placement.max_replicas", "must not be negative")
    _check_networks(task, path)
    _check_sidecars(task)


def _check_sidecars(task: TaskTemplate) -> None:
    taken: set[str] = set()
    for position, sidecar in enumerate(task.sidecars):
        here = f"containers[{position}]"
        if not SIDECAR_NAME.match(sidecar.name) or sidecar.name in taken:
            raise SpecError(
                f"{here}.name",
                f"{sidecar.name!r}: each container beside the first needs a name of its own of "
                "small letters, digits and '-'",
            )
        taken.add(sidecar.name)
        _check_container(sidecar.container, here)
        _check_resources(sidecar.limits, f"{here}.limits", limits=True)
        _check_resources(sidecar.reservations, f"{here}.reservations", limits=False)
    for position, shared in enumerate(task.shares):
        if shared not in ("ipc", "pid"):
            raise SpecError(f"shares[{position}]", f"{shared!r} is neither ipc nor pid")


def _check_networks(task: TaskTemplate, path: str) -> None:
    targets = [attachment.target for attachment in task.networks]
    for position, attachment in enumerate(task.networks):
        target, here = attachment.target, f"{path}.networks[{position}]"
        if not target:
            raise SpecError(f"{here}.target", "names no network")
        if target in targets[:position]:
            raise SpecError(f"{here}.target", f"{target} is given twice")
        if target in (HOST_NETWORK, NO_NETWORK):
            if len(targets) > 1:
                raise SpecError(
                    f"{here}.target", f"{target} cannot be combined with another network"
                )
            if attachment.aliases:
                raise SpecError(f"{here}.aliases", f"there are no names on {target}")
        for number, alias in enumerate(attachment.aliases):
            for part in alias.replace(ORDINAL, "0").split(OUTSIDE, 1):
                check_name(part, f"{here}.aliases[{number}]", "alias", ALIAS_CHARACTERS_MAX)
                if max(map(len, part.split("."))) > NAME_CHARACTERS_MAX:
                    text = f"has a part of more than {NAME_CHARACTERS_MAX} characters"
                    raise SpecError(f"{here}.aliases[{number}]", text)
    if task.network_mode and (task.limits.network_in or task.limits.network_out):
        raise SpecError(
            f"{path}.resources.limits",
            f"a limit of bandwidth needs a network of its own, and this is on {task.network_mode}",
        )


def _check_reachable(spec: ServiceSpec) -> None:
    """Refuse to publish what would not be reached."""
    mode = spec.task.network_mode
    for position, port in enumerate(spec.endpoint.ports if mode else ()):
        here = f"endpoint_spec.ports[{position}]"
        if mode == NO_NETWORK:
            raise SpecError(here, "a task without a network has no ports; leave it out")
        if port.mode is not PublishMode.HOST:
            raise SpecError(
                f"{here}.publish_mode",
                "tasks on the host's network have their ports there already: leave it out, or say "
                f"published={port.target},target={port.target},mode=host to keep two of them apart",
            )
        if port.published not in (0, port.target):
            raise SpecError(
                f"{here}.published_port",
                f"on the host's network a port stays what it is: {port.target}, not "
                f"{port.published}; let the program listen at {port.published} and publish that",
            )
        if port.ip or port.iface:
            raise SpecError(here, "on the host's network the program itself says where it listens")


def _check_container(container: ContainerTemplate, path: str) -> None:
    if not container.image:
        raise SpecError(f"{path}.image", "a service needs an image")
    if container.hostname:
        hostname = container.hostname
        if "{{" not in hostname and not NAME.match(hostname):
            raise SpecError(f"{path}.hostname", f"{hostname!r} is not a host name")
    for position, entry in enumerate(container.env):
        if entry.startswith("=") or not entry:
            raise SpecError(f"{path}.env[{position}]", "names no variable")
        if "\0" in entry:
            raise SpecError(f"{path}.env[{position}]", "holds a NUL character")
    if container.directory and not container.directory.startswith("/"):
        raise SpecError(f"{path}.dir", f"{container.directory!r} is not an absolute path")
    if container.userns not in ("", "private", "host"):
        raise SpecError(f"{path}.userns", f"{container.userns!r} is neither private nor host")
    if container.runtime and not RUNTIME.match(container.runtime):
        raise SpecError(
            f"{path}.runtime", f"{container.runtime!r} is neither a name nor an absolute path"
        )
    for position, device in enumerate(container.devices):
        if not (DEVICE.match(device) or REQUEST.match(device)):
            raise SpecError(
                f"{path}.devices[{position}]",
                f"{device!r} is not a device; write for example /dev/ttyUSB0:/dev/ttyUSB0:rwm, or "
                "nvidia.com/gpu=0",
            )
    for name in ("pid", "ipc"):
        if (mode := getattr(container, name)) not in ("", "host"):
            raise SpecError(f"{path}.{name}", f"{mode!r} is not host; leave it out for its own")
    for name in ("post_start", "pre_stop"):
        for position, hook in enumerate(getattr(container, name)):
            if not hook.command or not hook.command[0]:
                raise SpecError(f"{path}.{name}[{position}]", "names no command")
    for position, rule in enumerate(container.landlock):
        check_landlock(rule, f"{path}.landlock[{position}]")
    if container.stop_signal and not SIGNAL.match(container.stop_signal):
        raise SpecError(f"{path}.stop_signal", f"{container.stop_signal!r} is not a signal")
    if container.stop_grace < 0:
        raise SpecError(f"{path}.stop_grace_period", "must not be negative")
    if not -1000 <= container.oom_score_adj <= 1000:
        raise SpecError(f"{path}.oom_score_adj", f"{container.oom_score_adj} is not -1000 to 1000")
    check_labels(container.labels, f"{path}.labels")
    _check_mounts(container.mounts, f"{path}.mounts")
    _check_files(container, path)
    for position, server in enumerate(container.dns_servers):
        check_address(server, f"{path}.dns_config.nameservers[{position}]")
    for position, domain in enumerate(container.dns_search):
        check_line(domain, f"{path}.dns_config.search[{position}]")
    for position, option in enumerate(container.dns_options):
        check_line(option, f"{path}.dns_config.options[{position}]")
    for position, line in enumerate(container.hosts):
        address, *names = line.split()[:2] or [""]
        if not names:
            raise SpecError(f"{path}.hosts[{position}]", f"{line!r} is not 'address name'")
        if address != HOST_GATEWAY:
            check_address(address, f"{path}.hosts[{position}]")
    for name in ("healthcheck", "start_check", "ready_check"):
        if (check := getattr(container, name)) is not None:
            _check_probe(check, f"{path}.{name}")


def _check_probe(check: Healthcheck, path: str) -> None:
    if check.test and check.test[0] not in ("NONE", "CMD", "CMD-SHELL"):
        raise SpecError(f"{path}.test[0]", "is not NONE, CMD or CMD-SHELL")
    if len(check.test) == 1 and check.test[0] != "NONE":
        raise SpecError(f"{path}.test", "names no command")
    for name in ("interval", "timeout", "retries", "start_period", "start_interval"):
        if getattr(check, name) < 0:
            raise SpecError(f"{path}.{name}", "must not be negative")


def _check_files(container: ContainerTemplate, path: str) -> None:
    taken: set[str] = set()
    for kind, references in (("secrets", container.secrets), ("configs", container.configs)):
        for position, reference in enumerate(references):
            where = f"{path}.{kind}[{position}].file"
            place = path_of(reference, kind)
            if place == "/":
                raise SpecError(f"{where}.name", f"{reference.target!r} is not a place for a file")
            if not reference.climbs:  # stored services may have both `a` and `./a`
                place = posixpath.join(_FILE_FOLDERS[kind], reference.target)
            if place in taken:
                raise SpecError(f"{where}.name", f"{place} is taken by another one")
            taken.add(place)
            if reference.mode > 0o7777:
                raise SpecError(f"{where}.mode", f"{reference.mode:o} is not a mode of a file")


def path_of(reference: FileReference, kind: str) -> str:
    """Where a secret ("secrets") or config ("configs") is in the container."""
    return plain_path(posixpath.join(_FILE_FOLDERS[kind], reference.target))


def check_landlock(rule: str, path: str) -> None:
    """Raises SpecError: *rule* is not `ro:/path` or `rw:/path`."""
    access, _, place = rule.partition(":")
    if access not in ("ro", "rw") or not place.startswith("/"):
        text = f"{rule[:60]!r} is not a rule; write landlock=ro:/usr,ro:/etc,rw:/tmp"
        raise SpecError(path, text)


def _check_mounts(mounts: tuple[Mount, ...], path: str) -> None:
    seen: set[str] = set()
    for position, mount in enumerate(mounts):
        here = f"{path}[{position}]"
        if not mount.target.startswith("/"):
            raise SpecError(f"{here}.target", f"{mount.target!r} is not an absolute path")
        if ".." in mount.target.split("/"):
            raise SpecError(f"{here}.target", f"{mount.target!r} leads out of the container")
        target = posixpath.normpath(mount.target)
        if target in seen:
            raise SpecError(f"{here}.target", f"{target} is mounted twice")
        seen.add(target)
        if mount.type is MountType.BIND and not mount.source.startswith("/"):
            raise SpecError(f"{here}.source", f"{mount.source!r} is not an absolute path")
        if mount.propagation and mount.propagation not in PROPAGATIONS:
            known = ", ".join(PROPAGATIONS)
            reason = f"{mount.propagation!r} is not one of {known}"
            raise SpecError(f"{here}.bind_options.propagation", reason)
        if mount.type is MountType.TMPFS and mount.source:
            raise SpecError(f"{here}.source", "a tmpfs has no source")
        if mount.type is not MountType.TMPFS and (mount.tmpfs_bytes or mount.tmpfs_mode):
            raise SpecError(f"{here}.tmpfs_options", f"do not go with a mount of type {mount.type}")


def _check_resources(resources: Resources, path: str, *, limits: bool) -> None:
    memory, cpus = resources.memory_bytes, resources.nano_cpus
    if memory < 0 or (memory and limits and memory < MEMORY_BYTES_MIN):
        raise SpecError(
            f"{path}.memory_bytes",
            f"{memory} bytes; no process lives in less than {MEMORY_BYTES_MIN} (6 MiB)",
        )
    if cpus < 0 or (cpus and cpus < NANO_CPUS_MIN):
        raise SpecError(f"{path}.nano_cpus", f"{cpus}; the least is {NANO_CPUS_MIN} (0.001 cpu)")
    if resources.pids < 0:
        raise SpecError(f"{path}.pids", "must not be negative")
    if resources.swap_bytes is not None and not memory:
        raise SpecError(f"{path}.swap_bytes", "goes with a limit of memory only; add one")
    for name in ("network_in", "network_out"):
        if rate := getattr(resources, name):
            check_bandwidth(rate, f"{path}.{name}")


def check_bandwidth(rate: int, path: str) -> None:
    """Raises SpecError: *rate*, in bits a second, is none that an interface could keep."""
    if not BANDWIDTH_MIN <= rate <= BANDWIDTH_MAX:
        text = f"{rate} bit/s is not {BANDWIDTH_MIN} (8kbit) to {BANDWIDTH_MAX} (1000gbit)"
        raise SpecError(path, text)


def _check_restart(policy: RestartPolicy, path: str) -> None:
    for name in ("delay", "max_attempts", "window"):
        if getattr(policy, name) < 0:
            raise SpecError(f"{path}.{name}", "must not be negative")


def _check_update(config: UpdateConfig, path: str) -> None:
    for name in ("parallelism", "delay", "monitor"):
        if getattr(config, name) < 0:
            raise SpecError(f"{path}.{name}", "must not be negative")
    if not 0.0 <= config.max_failure_ratio <= 1.0:
        raise SpecError(f"{path}.max_failure_ratio", f"{config.max_failure_ratio} is not 0 to 1")


def check_ports(ports: tuple[PortConfig, ...], path: str) -> None:
    seen: set[tuple[int, Protocol, PublishMode]] = set()
    for position, port in enumerate(ports):
        here = f"{path}[{position}]"
        if not 1 <= port.target <= PORT_MAX:
            raise SpecError(f"{here}.target_port", f"{port.target} is not a port")
        if not 0 <= port.published <= PORT_MAX:
            raise SpecError(f"{here}.published_port", f"{port.published} is not a port")
        key = (port.published, port.protocol, port.mode)
        if port.published and key in seen:
            raise SpecError(
                f"{here}.published_port", f"{port.published}/{port.protocol} is published twice"
            )
        seen.add(key)
        is_ipv6 = port.ip and check_network(port.ip, f"{here}.ip").version == 6
        if is_ipv6 and (port.iface or port.protocol is Protocol.SCTP):
            raise SpecError(f"{here}.ip", f"{port.ip} is IPv6, which goes without iface and SCTP")
        if port.iface and not INTERFACE.match(port.iface):
            raise SpecError(f"{here}.iface", f"{port.iface!r} is not the name of an interface")


def check_labels(labels: Iterable[str], path: str) -> None:
    for label in labels:
        if not label or label != label.strip():
            raise SpecError(path, f"{label!r} is not a label")


def check_node(spec: NodeSpec) -> None:
    if spec.name:
        check_name(spec.name, "name", "node")
    check_labels(spec.labels, "labels")


def read_mtu(text: str, path: str) -> int:
    """0 says nothing, as with Docker."""
    if text != "0" and not (is_number(text) and LINK_MTU_MIN <= int(text) <= MTU_MAX):
        raise SpecError(path, f"{text[:20]!r} is not an MTU from {LINK_MTU_MIN} to {MTU_MAX}")
    return int(text)


def check_cluster(spec: ClusterSpec) -> None:
    if spec.volume_copies:
        check_copies(spec.volume_copies, "swarmlet.volume_copies")
    if spec.volume_copies or spec.volume_size:
        check_size(spec.volume_size, "swarmlet.volume_size")
    if not HEARTBEAT_MIN <= spec.heartbeat <= HEARTBEAT_MAX:
        raise SpecError(
            "dispatcher.heartbeat_period",
            f"{spec.heartbeat:g} s is not {HEARTBEAT_MIN:g} to {HEARTBEAT_MAX:g} s",
        )
    if not 0 <= spec.daemon_grace <= DAEMON_GRACE_MAX:
        raise SpecError(
            "swarmlet.daemon_grace",
            f"{spec.daemon_grace:g} s is not 0 to {DAEMON_GRACE_MAX:g} s",
        )
    if spec.certificate_life < CERTIFICATE_LIFE_MIN:
        raise SpecError("ca_config.node_cert_expiry", "must be at least an hour")
    if 0 < spec.gossip_key_life < GOSSIP_KEY_LIFE_MIN:
        raise SpecError("swarmlet.gossip_key_life", "must be 0 (for ever) or at least 10 minutes")
    for position, pool in enumerate(spec.pools):
        path = f"default_addr_pool[{position}]"
        network = check_network(pool, path)
        if network.version != 4:
            raise SpecError(path, "pools are IPv4; a network with --ipv6 gets its own subnet")
        if not network.prefixlen <= spec.subnet_bits <= 29:
            raise SpecError(
                "subnet_size", f"/{spec.subnet_bits} is not /{network.prefixlen} to /29"
            )


def check_address(text: str, path: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        raise SpecError(path, f"{text!r} is not an IP address") from None


def check_network(text: str, path: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    if "%" in text:  # Python takes any text after it, and nftables none
        raise SpecError(path, f"{text!r} names an interface; leave out the % and what follows")
    try:
        return ipaddress.ip_network(text, strict=True)
    except ValueError as exc:
        raise SpecError(path, f"{text!r} is not an IP network: {exc}") from None


# What the spec of a network must be before it enters the store, as in validation.py.


#: Of one family in one network. Each is compared with every other one.
SUBNETS_MAX = 64
#: The smallest subnet has eight addresses.
HOST_BITS_MIN = 3


def check_network_spec(spec: NetworkSpec) -> None:
    check_name(spec.name, "name", "network")
    check_labels(spec.labels, "labels")
    if spec.driver not in SWARM_DRIVERS:
        raise SpecError("driver", f"{spec.driver!r} is not supported; use overlay")
    if MTU_OPTION in spec.options:
        read_mtu(spec.options[MTU_OPTION], f"options.{MTU_OPTION}")
    if max(len(spec.subnets), len(spec.subnets_ipv6)) > SUBNETS_MAX:
        raise SpecError("ipam.config", f"more than {SUBNETS_MAX} subnets; give larger ones")
    _check_subnets_are_named(spec)
    subnets: list[IPNetwork] = []
    for position, one in enumerate((*spec.subnets, *spec.subnets_ipv6)):
        path, is_beside = f"ipam.config[{position}]", position >= len(spec.subnets)
        subnet = _check_subnet(spec, one.subnet, f"{path}.subnet", is_beside=is_beside)
        for other in filter(subnet.overlaps, subnets):
            raise SpecError(f"{path}.subnet", f"{subnet} overlaps {other}")
        _check_parts(one, subnet, path)
        # Nothing goes by the gateway of an overlay, and 0.1.0 took any address for it.
        if spec.is_lan and one.gateway and (fault := gateway_fault(subnet, one.gateway)):
            raise SpecError(f"{path}.gateway", fault)
        subnets.append(subnet)
    for name, address in spec.reserved.items():
        path = f"ipam.config[0].auxiliary_addresses.{name}"
        parsed = _check_plain(address, path)
        alike = [subnet for subnet in subnets if subnet.version == parsed.version]
        if not alike:
            raise _needs_subnet("an address")
        if not any(parsed in subnet for subnet in alike):
            raise SpecError(path, f"{address} is not in {' or '.join(map(str, alike))}")
    if spec.ingress and spec.more:
        raise SpecError(
            "ipam.config[1].subnet", "the ingress network has one subnet: give a larger"
        )
    if spec.ingress and has_small_mtu(spec):  # every node is on it, whatever its release
        raise SpecError(f"options.{MTU_OPTION}", f"the ingress network needs {MTU_MIN} or more")
    if spec.ingress and not spec.has_ipv4:
        raise SpecError("ingress", "the ingress network has IPv4: leave out --ipv4=false")


def has_small_mtu(spec: NetworkSpec) -> bool:
    text = spec.options.get(MTU_OPTION, "")
    return is_number(text) and 0 < int(text) < MTU_MIN


def _check_subnets_are_named(spec: NetworkSpec) -> None:
    if not spec.subnet and (spec.gateway or spec.ip_range or spec.more):
        raise _needs_subnet(
            "a gateway" if spec.gateway else "an IP range" if spec.ip_range else "each entry"
        )
    if spec.subnet_ipv6:
        return
    if spec.ip_range_ipv6 or spec.more_ipv6:
        raise _needs_subnet("an IP range" if spec.ip_range_ipv6 else "each entry")
    if (
        spec.gateway_ipv6
        and not _check_plain(spec.gateway_ipv6, "ipam.config[1].gateway").is_link_local
    ):
        raise _needs_subnet("a gateway")


def _needs_subnet(what: str) -> SpecError:
    return SpecError("ipam.config[0].subnet", f"{what} needs a subnet: give it with --subnet")


def _check_subnet(spec: NetworkSpec, text: str, path: str, *, is_beside: bool) -> IPNetwork:
    subnet = check_network(text, path)
    if subnet.version == 6 and not (spec.ipv6 or is_beside):
        raise SpecError(path, f"{subnet} is an IPv6 subnet, which needs --ipv6")
    if subnet.version != (version := 4 if spec.has_ipv4 and not is_beside else 6):
        raise SpecError(path, f"{subnet} is not a subnet of IPv{version}")
    shortest, longest = 1 if is_beside else 8, subnet.max_prefixlen - HOST_BITS_MIN
    if not shortest <= subnet.prefixlen <= longest:
        raise SpecError(path, f"/{subnet.prefixlen} is not /{shortest} to /{longest}")
    return subnet


def _check_parts(one: Subnet, subnet: IPNetwork, path: str) -> None:
    if one.gateway:
        gateway = _check_plain(one.gateway, f"{path}.gateway")
        is_on_link = gateway.version == subnet.version == 6 and gateway.is_link_local
        if gateway not in subnet and not is_on_link:
            raise SpecError(f"{path}.gateway", f"{one.gateway} is not in {subnet}")
    if one.ip_range:
        part = check_network(one.ip_range, f"{path}.ip_range")
        if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
            raise SpecError(f"{path}.ip_range", f"{part} is not in {subnet}")


def _check_plain(text: str, path: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    return check_network(str(check_address(text, path)), path).network_address
