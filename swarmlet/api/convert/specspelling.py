"""Remembers how a client spelled a service's spec, so that `inspect` shows it the same way. Pure.

Terraform compares what it reads back with what it sent, and a default that it never gave is a
change at each run. So ServiceSpec.as_written keeps the differences, none of which changes a task:

    {"UpdateConfig": "null", "TaskTemplate.RestartPolicy.Window": "0"}

Each is a path in the document with the JSON that stands there; null: nothing does. A client that
sends back what it was shown this way writes the same spec again.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from swarmlet.api.convert.devices import GENERIC, read_generic
from swarmlet.api.convert.limits import read_swappiness
from swarmlet.api.convert.service import write_service_spec
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.model import ContainerTemplate, ServiceSpec, TaskTemplate

CONTAINER = "TaskTemplate.ContainerSpec"
RESOURCES = "TaskTemplate.Resources"
RESTART = "TaskTemplate.RestartPolicy"
PLACEMENT = "TaskTemplate.Placement"
#: What we fill in, and Docker does not. A whole stands before its parts.
DEFAULTS = (
    "UpdateConfig",
    "UpdateConfig.Monitor",
    "RollbackConfig",
    "RollbackConfig.Monitor",
    f"{CONTAINER}.DNSConfig",
    f"{CONTAINER}.StopGracePeriod",
    RESOURCES,
    f"{RESOURCES}.Limits",
    f"{RESOURCES}.Reservations",
    RESTART,
    f"{RESTART}.Delay",
    PLACEMENT,
)


def with_wording(spec: ServiceSpec, body: Any, current: ServiceSpec | None = None) -> ServiceSpec:
    """Return *spec*, which was read from *body*, with how that says it.

    *current* is the spec that it replaces, in an update.
    """
    if current is not None and body | {"Mode": 0} == write_service_spec(current) | {"Mode": 0}:
        # Whoever scales it has sent back our words, and has none of their own.
        return dataclasses.replace(spec, as_written=current.as_written)
    shown = write_service_spec(spec)
    found = [
        *_left_out(body, shown),
        *_of_task(body),
        *_of_devices(body, spec, shown),
        *_of_container(body, shown),
    ]
    differences = {path: json.dumps(value) for path, value in found if value != _at(shown, path)}
    return dataclasses.replace(spec, as_written=differences)


def write_as_written(spec: ServiceSpec) -> dict[str, Any]:
    document = write_service_spec(spec)
    for path, text in sorted(spec.as_written.items()):
        way, _, name = path.rpartition(".")
        if not isinstance(parent := _at(document, way), dict):
            continue  # the whole is left out
        if (value := json.loads(text)) is None:
            parent.pop(name, None)
        else:
            parent[name] = value
    return document


def _left_out(body: Any, shown: dict[str, Any]) -> Iterator[tuple[str, None]]:
    """Not what says more than the default: devices of Spec.Swarmlet are among the reservations."""
    bare = ServiceSpec(name="", task=TaskTemplate(container=ContainerTemplate(image="")))
    defaults = write_service_spec(bare)
    for path in DEFAULTS:
        way, _, name = path.rpartition(".")
        if not _within(body, way).has(name) and _at(shown, path) == _at(defaults, path):
            yield path, None


def _of_task(body: Any) -> Iterator[tuple[str, Any]]:
    if (restart := _within(body, RESTART)).has("Window"):
        yield f"{RESTART}.Window", restart.integer("Window")
    if restart.text("Condition") == "any":  # which a job takes for on-failure
        yield f"{RESTART}.Condition", "any"
    placement = _within(body, PLACEMENT)
    if constraints := placement.texts("Constraints"):
        yield f"{PLACEMENT}.Constraints", list(constraints)
    for place, platform in enumerate(placement.children("Platforms")):
        for name in ("Architecture", "OS"):
            yield f"{PLACEMENT}.Platforms.{place}.{name}", platform.text(name) or None
    resources = _within(body, RESOURCES)
    yield f"{RESOURCES}.MemorySwappiness", read_swappiness(resources)


def _of_devices(body: Any, spec: ServiceSpec, shown: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """What it has of those that *body* names; Spec.Swarmlet may have taken away some, or added."""
    way = f"{RESOURCES}.Reservations"
    said = zip(
        read_generic(_within(body, way)),
        _within(body, way).children("GenericResources"),
        strict=True,
    )
    generic = [_generic(one) for text, one in said if text in spec.task.container.devices]
    if any("NamedResourceSpec" in one for one in generic):
        yield GENERIC, generic + [one for one in _at(shown, GENERIC) or () if one not in generic]


def _generic(fields: Fields) -> dict[str, Any]:
    if (named := fields.child("NamedResourceSpec")) is not None:
        return {"NamedResourceSpec": {"Kind": named.text("Kind"), "Value": named.text("Value")}}
    counted = fields.within("DiscreteResourceSpec")
    kind, count = counted.text("Kind"), counted.integer("Value")
    return {"DiscreteResourceSpec": {"Kind": kind, "Value": count}}


def _of_container(body: Any, shown: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    for place, mount in enumerate(_within(body, CONTAINER).children("Mounts")):
        path = f"{CONTAINER}.Mounts.{place}"
        yield f"{path}.Target", mount.text("Target")
        for name in ("BindOptions", "VolumeOptions", "TmpfsOptions"):
            if mount.has(name) and _at(shown, f"{path}.{name}") is None:
                yield f"{path}.{name}", {}
        driver = f"{path}.VolumeOptions.DriverConfig"
        if mount.within("VolumeOptions").has("DriverConfig") and _at(shown, driver) is None:
            yield driver, {}
    path = f"{CONTAINER}.Privileges"
    if _within(body, CONTAINER).has("Privileges") and _at(shown, path) is None:
        # Never empty: Docker's client writes false where it was shown nothing.
        yield path, {"NoNewPrivileges": True}
    with suppress(SpecError):  # it has no effect, so nothing in it is refused
        if (context := _within(body, path).child("SELinuxContext")) is not None:
            label = {name: context.text(name) for name in ("User", "Role", "Type", "Level")}
            yield f"{path}.SELinuxContext", {"Disable": context.flag("Disable"), **label}


def _within(body: Any, path: str) -> Fields:
    return Fields(body).within(*filter(None, path.split(".")))


def _at(document: Any, path: str) -> Any:
    """What stands at *path* of a document of ours; None if nothing does."""
    try:
        for step in filter(None, path.split(".")):
            document = document[int(step) if isinstance(document, list) else step]
    except LookupError:
        return None
    return document
