"""Remembers how a client spelled a HostConfig, so that `inspect` shows it the same way. Pure.

Terraform and Ansible compare what they read with what they sent, and make the container again if
the two differ. So ContainerConfig.as_written keeps such fields for `inspect`.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from swarmlet.api.convert.mounts import own_options, write_mounts
from swarmlet.engine.records import ContainerConfig, PortRequest
from swarmlet.fields.reader import Fields

Bindings = dict[str, list[dict[str, str]]]

#: The one field of as_written that is not of HostConfig, but of Config.
DISABLED = "NetworkDisabled"
#: Options of a mount that we tidy, or leave out where they say what holds anyway.
MOUNT_OPTIONS = {
    "bind": "ReadOnlyForceRecursive",
    "volume": "Subpath",
    "image": "Subpath",
    "tmpfs": "Options",
}
#: Without entries these are [] or {}, as Docker's command line sends them, and those null.
USUALLY_EMPTY = (
    *("Dns", "DnsOptions", "DnsSearch", "Devices", "Ulimits", "PortBindings", "BlkioWeightDevice"),
    *("BlkioDeviceReadBps", "BlkioDeviceWriteBps", "BlkioDeviceReadIOps", "BlkioDeviceWriteIOps"),
)
USUALLY_NULL = (
    *("Binds", "VolumesFrom", "CapAdd", "CapDrop", "ExtraHosts", "GroupAdd", "SecurityOpt"),
    *("DeviceCgroupRules", "DeviceRequests"),
)


def host_wording(host: Fields, config: ContainerConfig) -> dict[str, str]:
    """Return the fields of *host* that are to be kept, in JSON; *config* was read from it."""
    hosts, search, options = map(host.texts, ("ExtraHosts", "DnsSearch", "DnsOptions"))
    kept = {
        "StorageOpt": host.text_map("StorageOpt"),
        "Devices": _devices(host),
        "ExtraHosts": hosts != config.hosts and hosts,
        "DnsSearch": "" in search and search,
        "DnsOptions": "" in options and options,
        "PortBindings": _bindings(host, config),
        "Mounts": _mounts(host, config),
    }
    return {name: json.dumps(value) for name, value in kept.items() if value}


def with_empty_as_sent(config: ContainerConfig, body: Any) -> ContainerConfig:
    """Docker gives back [] for [], and null for null or nothing; *config* was read from *body*."""
    host = Fields(body).child("HostConfig") or Fields({})
    kept = {name: "null" for name in USUALLY_EMPTY if host.take(name) is None}
    kept |= {name: "[]" for name in USUALLY_NULL if host.take(name) == []}
    return replace(config, as_written={**kept, **config.as_written})


def write_bindings(ports: Iterable[PortRequest]) -> Bindings:
    """HostConfig.PortBindings in our words."""
    bindings: Bindings = {}
    for port in ports:
        text = f"{port.first}-{port.last}" if port.last > port.first else str(port.first or "")
        asked = {"HostIp": port.address, "HostPort": text}
        bindings.setdefault(f"{port.target}/{port.protocol}", []).append(asked)
    return bindings


def _devices(host: Fields) -> list[dict[str, str]] | None:
    words = "PathOnHost", "PathInContainer", "CgroupPermissions"
    devices = [{word: one.text(word) for word in words} for one in host.children("Devices")]
    return None if all(all(device.values()) for device in devices) else devices


def _bindings(host: Fields, config: ContainerConfig) -> Bindings | None:
    given = [
        entry
        for entries in host.field("PortBindings").members().values()
        for entry in [Fields(one.value) for one in entries.items()] or [Fields({})]
    ]
    written: Bindings = {}
    for port, entry in zip(config.ports, given, strict=True):
        asked = {word: entry.text(word) for word in ("HostIp", "HostPort")}
        written.setdefault(f"{port.target}/{port.protocol}", []).append(asked)
    return None if written == write_bindings(config.ports) else written


def _mounts(host: Fields, config: ContainerConfig) -> list[dict[str, Any]] | None:
    written, differs = write_mounts(config.mounts) or [], False
    for mount, given in zip(written, host.children("Mounts"), strict=True):
        kind = mount["Type"]
        own = own_options(given, kind)
        if value := own.take(name := MOUNT_OPTIONS[kind]):
            options = mount.setdefault(f"{kind.capitalize()}Options", {})
            differs |= options.get(name) != value
            options[name] = value
        if kind == "volume" and own.has("DriverConfig"):
            options = mount.setdefault("VolumeOptions", {})
            differs |= "DriverConfig" not in options
            options.setdefault("DriverConfig", {})
    return written if differs else None
