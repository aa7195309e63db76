"""The swarm in Docker's JSON: init and join requests, settings, and the trusted certificates.

Pure. A host alone loads it to come into a swarm; what needs certificates is in swarm.py.
"""

from __future__ import annotations

import base64
import dataclasses
import re
from typing import Any

from swarmlet.api.backend import DEFAULT_SPEC, InitRequest, JoinRequest
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model import Availability, Cluster, ClusterSpec, LogDriver
from swarmlet.model.replicatedvolumes import whole_mib
lazy from swarmlet.manager.rootrotation import RootInfo, is_rotating, newest_root
lazy from swarmlet.model.enrollment import is_node_name

#: What the docker client sends when no address was given: the daemon's own choice holds.
LISTEN_DEFAULTS = ("", "0.0.0.0:2377", "0.0.0.0")
#: Docker's settings of its Raft. Ours sees to its log by itself: they are kept, and only shown.
RAFT = {
    "SnapshotInterval": 10000,
    "KeepOldSnapshots": 0,
    "LogEntriesForSlowFollowers": 500,
    "ElectionTick": 10,
    "HeartbeatTick": 1,
}
ADDRESSES_MAX = 16
#: For Docker's -1, which keeps every task that ended: managers hold them all in memory.
HISTORY_FOR_ALL = 1000


def read_init(body: Any) -> InitRequest:
    """Raises SpecError."""
    fields = Fields(body)
    return InitRequest(
        advertise=fields.text("AdvertiseAddr"),
        listen=_listen(fields),
        data_path=fields.text("DataPathAddr"),
        data_path_port=_port(fields, "DataPathPort"),
        availability=fields.choice("Availability", Availability, Availability.ACTIVE),
        spec=_read_init_spec(fields),
        recovers=fields.flag("ForceNewCluster"),
        name=_node_name(fields),
    )


def _node_name(fields: Fields) -> str:
    if (name := fields.text("Name")) and not is_node_name(name):
        raise SpecError("Name", "a node's name has up to 63 letters, digits and . _ -")
    return name


def _read_init_spec(fields: Fields) -> ClusterSpec:
    given = fields.child("Spec")
    spec = DEFAULT_SPEC if given is None else _read_spec(given, DEFAULT_SPEC)
    pools, bits = fields.texts("DefaultAddrPool"), fields.integer("SubnetSize", least=0)
    return dataclasses.replace(
        spec,
        pools=pools or spec.pools,
        subnet_bits=bits or spec.subnet_bits,
        autolock=fields.flag("AutoLockManagers") or spec.autolock,
    )


def read_join(body: Any) -> JoinRequest:
    """Raises SpecError."""
    fields = Fields(body)
    witness = fields.flag("Witness")
    default = Availability.DRAIN if witness else Availability.ACTIVE
    request = JoinRequest(
        addresses=fields.texts("RemoteAddrs"),
        token=fields.text("JoinToken"),
        advertise=fields.text("AdvertiseAddr"),
        listen=_listen(fields),
        availability=fields.choice("Availability", Availability, default),
        data_path=fields.text("DataPathAddr"),
        witness=witness,
        replace=fields.text("Replace"),
        name=_node_name(fields),
    )
    if witness and request.replace:
        raise SpecError("Witness", "a replacement takes the role of the old node; leave it out")
    if witness and request.availability is not Availability.DRAIN:
        raise SpecError("Availability", "a witness runs no tasks, so it can only be drain")
    if not request.addresses:
        raise SpecError("RemoteAddrs", "give the address of a manager, such as 10.0.0.1")
    if len(request.addresses) > ADDRESSES_MAX:
        raise SpecError("RemoteAddrs", f"more than {ADDRESSES_MAX} addresses")
    if not request.token:
        raise SpecError("JoinToken", "is missing; a manager shows it: swarmlet token worker")
    return request


def read_cluster_spec(body: Any, current: ClusterSpec) -> ClusterSpec:
    """Return the settings that *body* asks for; what it leaves out stays. Raises SpecError."""
    return _read_spec(Fields(body), current)


def _read_spec(fields: Fields, current: ClusterSpec) -> ClusterSpec:
    name = fields.text("Name", "default")
    if name not in ("", "default"):
        raise SpecError(fields.at("Name"), f"{name!r}: a cluster's name is always 'default'")
    changes: dict[str, Any] = {}
    if fields.has("Labels"):
        changes["labels"] = fields.text_map("Labels")
    if (orchestration := fields.child("Orchestration")) is not None:
        limit = orchestration.integer("TaskHistoryRetentionLimit", current.task_history)
        changes["task_history"] = HISTORY_FOR_ALL if limit < 0 else limit
    if (dispatcher := fields.child("Dispatcher")) is not None:
        changes["heartbeat"] = dispatcher.seconds("HeartbeatPeriod") or current.heartbeat
    if (authority := fields.child("CAConfig")) is not None:
        life = authority.seconds("NodeCertExpiry") or current.certificate_life
        changes["certificate_life"] = life
        changes["force_rotate"] = authority.integer("ForceRotate", current.force_rotate, least=0)
        for option in ("ExternalCAs", "SigningCACert", "SigningCAKey"):
            authority.refuse(option, "the cluster makes its root certificates itself; leave it out")
    if (raft := fields.child("Raft")) is not None:
        shown = {**RAFT, **current.raft}
        given = {name: raft.integer(name, usual, least=0) for name, usual in shown.items()}
        changes["raft"] = {name: value for name, value in given.items() if value != RAFT[name]}
    if (defaults := fields.child("TaskDefaults")) is not None:
        changes["log_driver"] = _read_log_driver(defaults.child("LogDriver"))
    if (encryption := fields.child("EncryptionConfig")) is not None:
        changes["autolock"] = encryption.flag("AutoLockManagers", current.autolock)
    if (extension := fields.child("Swarmlet")) is not None:
        changes["gossip_preset"] = extension.text("GossipPreset", current.gossip_preset)
        changes["gossip_key_life"] = extension.seconds("GossipKeyLife", current.gossip_key_life)
        changes["daemon_grace"] = extension.seconds("DaemonGrace", current.daemon_grace)
        changes["image_copies"] = extension.integer("ImageCopies", current.image_copies, least=1)
        changes["volume_copies"] = extension.integer("VolumeCopies", current.volume_copies, least=0)
        size = extension.integer("VolumeSize", current.volume_size, least=0)
        changes["volume_size"] = whole_mib(size)
        changes["encrypt_networks"] = extension.flag("EncryptNetworks", current.encrypt_networks)
        changes["node_shell"] = extension.flag("NodeShell", current.node_shell)
        if extension.has("GossipKnobs"):
            changes["gossip_knobs"] = extension.text_map("GossipKnobs")
        extension.done()
    return dataclasses.replace(current, **changes)


def _read_log_driver(fields: Fields | None) -> LogDriver | None:
    if fields is None or not fields.says_something():
        return None
    return LogDriver(name=fields.text("Name"), options=fields.text_map("Options"))


def write_cluster_spec(spec: ClusterSpec) -> dict[str, Any]:
    log = spec.log_driver
    return {
        "Name": "default",
        "Labels": dict(spec.labels),
        "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history},
        # Docker's client says 0 for what it leaves to the daemon.
        "Raft": RAFT | {name: number for name, number in spec.raft.items() if number},
        "Dispatcher": {"HeartbeatPeriod": nanoseconds(spec.heartbeat)},
        "CAConfig": {
            "NodeCertExpiry": nanoseconds(spec.certificate_life),
            "ForceRotate": spec.force_rotate,
        },
        "TaskDefaults": {"LogDriver": {"Name": log.name, "Options": dict(log.options)}}
        if log
        else {},
        "EncryptionConfig": {"AutoLockManagers": spec.autolock},
        "Swarmlet": {
            "GossipPreset": spec.gossip_preset,
            "GossipKnobs": dict(spec.gossip_knobs),
            "GossipKeyLife": nanoseconds(spec.gossip_key_life),
            "DaemonGrace": nanoseconds(spec.daemon_grace),
            "ImageCopies": spec.image_copies,
            "EncryptNetworks": spec.encrypt_networks,
            "NodeShell": spec.node_shell,
            **(
                {"VolumeCopies": spec.volume_copies, "VolumeSize": spec.volume_size}
                if spec.volume_size
                else {}
            ),
        },
    }


def _listen(fields: Fields) -> str:
    """Docker has three ways to write all addresses; the advertised one chooses IPv4 or IPv6."""
    listen = re.sub(r"^(\[::\]|::$|(?=:\d+$))", "0.0.0.0", fields.text("ListenAddr"))
    return "" if listen in LISTEN_DEFAULTS else listen


def _port(fields: Fields, name: str) -> int:
    port = fields.integer(name, least=0)
    if port > 65_535:
        raise SpecError(fields.at(name), f"{port} is not a port")
    return port


# The swarm's record as JSON, and the certificates that nodes trust.


def write_cluster(cluster: Cluster) -> dict[str, Any]:
    """What all may see: no key, no token."""
    root = newest_root(cluster)
    return {
        "ID": cluster.id,
        "Version": {"Index": cluster.version},
        "CreatedAt": timestamp(cluster.created_at),
        "UpdatedAt": timestamp(cluster.updated_at),
        "Spec": write_cluster_spec(cluster.spec),
        "TLSInfo": write_tls_info(root, root),
        "RootRotationInProgress": is_rotating(cluster),
        "DefaultAddrPool": list(cluster.spec.pools),
        "SubnetSize": cluster.spec.subnet_bits,
        "DataPathPort": cluster.data_path_port,
    }


def write_tls_info(trusted: RootInfo, issuer: RootInfo) -> dict[str, str]:
    return {
        "TrustRoot": trusted.pem,
        "CertIssuerSubject": base64.b64encode(issuer.subject).decode(),
        "CertIssuerPublicKey": base64.b64encode(issuer.public_key).decode(),
    }
