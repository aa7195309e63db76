"""Devices that clients ask for: nodes of /dev, and what vendors' files describe. Pure.

`docker run --device nvidia.com/gpu=0` and `--gpus` come as DeviceRequests, and what a service is to
have for itself as GenericResources of its reservations.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.engine.records import DeviceRequest
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.fields.values import plain_path
from swarmlet.model import ServiceSpec
from swarmlet.model.devices import ALL, REQUEST

#: Capabilities by which a request is known to be for GPUs; all but the first are NVIDIA's.
OF_GPUS = ("gpu", "nvidia", "compute", "compat32", "graphics", "utility", "video", "display")
#: What --gpus may name as driver, and whose devices these are.
DRIVERS = {"": "", "nvidia": "nvidia.com/", "amd": "amd.com/", "intel": "intel.com/"}
BY_NAME = "cdi"
#: The path in ServiceSpec.as_written.
GENERIC = "TaskTemplate.Resources.Reservations.GenericResources"


def read_devices(host: Fields) -> tuple[DeviceRequest, ...]:
    found = [_read_device(device) for device in host.children("Devices")]
    for request in host.children("DeviceRequests"):
        found += [DeviceRequest(text, text) for text in _read_request(request)]
    return tuple(found)


def _read_device(fields: Fields) -> DeviceRequest:
    source = fields.text("PathOnHost")
    if REQUEST.match(source):
        return DeviceRequest(source, source)
    device = DeviceRequest(
        source,
        fields.text("PathInContainer") or source,
        fields.text("CgroupPermissions") or "rwm",
    )
    if not device.source.startswith("/") or not device.target.startswith("/"):
        raise SpecError(fields.path, f"{device.source!r} is not a device of this host")
    device = replace(device, target=plain_path(device.target))
    if not set(device.access) <= set("rwm"):
        raise SpecError(fields.at("CgroupPermissions"), f"{device.access!r} is not of r, w and m")
    return device


def _read_request(fields: Fields) -> list[str]:
    driver, ids = fields.text("Driver"), list(fields.texts("DeviceIDs"))
    count = fields.integer("Count", least=-1)
    words = {word for group in fields.take("Capabilities") or () for word in group}
    fields.take("Options")
    if driver != BY_NAME:
        if driver not in DRIVERS or (words and words.isdisjoint(OF_GPUS)):
            raise SpecError(
                fields.path, "only GPUs are known so; name others by --device VENDOR/CLASS=NAME"
            )
        if ids and count:
            raise SpecError(fields.path, "cannot set both Count and DeviceIDs on device request")
        names = ids or ([ALL] if count < 0 else [str(number) for number in range(count)])
        ids = [f"{DRIVERS[driver]}gpu={name}" for name in names]
    for text in ids:
        if not REQUEST.match(text):
            raise SpecError(fields.at("DeviceIDs"), f"{text[:100]!r} is not VENDOR/CLASS=NAME")
    return ids


def write_devices(devices: Iterable[DeviceRequest]) -> dict[str, Any]:
    """Both fields of HostConfig."""
    devices = tuple(devices)
    names = [device.source for device in devices if not device.is_node]
    request = {"Driver": BY_NAME, "Count": 0, "DeviceIDs": names, "Capabilities": None}
    return {
        "Devices": [
            {
                "PathOnHost": device.source,
                "PathInContainer": device.target,
                "CgroupPermissions": device.access,
            }
            for device in devices
            if device.is_node
        ],
        "DeviceRequests": [{**request, "Options": None}] if names else None,
    }


def read_generic(reservations: Fields | None) -> tuple[str, ...]:
    """`docker service create --generic-resource gpu=2`: two that no other task has."""
    found = []
    for one in reservations.children("GenericResources") if reservations is not None else ():
        named, counted = one.child("NamedResourceSpec"), one.child("DiscreteResourceSpec")
        text = ""
        if named is not None:
            text = f"{named.text('Kind')}={named.text('Value')}"
        elif counted is not None:
            text = f"{counted.text('Kind')}:{counted.integer('Value')}"
        if not REQUEST.match(text):
            raise SpecError(one.path, f"{text[:100]!r} is not a kind of device, such as gpu=2")
        found.append(text)
    return tuple(found)


def write_generic(devices: Iterable[str]) -> dict[str, Any]:
    """What belongs into the reservations. Docker's client takes only numbers there, no names."""
    parts = (device.rpartition(":") for device in _counted(devices))
    found = [{"DiscreteResourceSpec": {"Kind": kind, "Value": int(n)}} for kind, _, n in parts]
    return {"GenericResources": found} if found else {}


def written_generic(spec: ServiceSpec) -> dict[str, Any]:
    """GenericResources as a client wrote them, if it named a device there."""
    return {"GenericResources": json.loads(text)} if (text := spec.as_written.get(GENERIC)) else {}


def with_generic(
    devices: Sequence[str], said: Sequence[str], shown: Sequence[str], written: Sequence[str]
) -> tuple[str, ...]:
    """Return *devices* with what a client has *said* in GenericResources, if it has changed them.

    *shown* are the devices of the spec that it has read. In GenericResources it saw those with a
    count and those that were *written* there; it cannot take away others.
    """

    def seen(some: Sequence[str]) -> list[str]:
        return sorted(one for one in some if one in written or one in _counted(some))

    if sorted(said) in (seen(shown), seen(devices)):
        return tuple(devices)
    gone = set(seen(devices)).difference(said)
    return tuple(dict.fromkeys((*(one for one in devices if one not in gone), *said)))


def _counted(devices: Iterable[str]) -> list[str]:
    return [one for one in devices if (match := REQUEST.match(one)) and match["count"]]
