"""What is wrong with replicated volumes. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarmlet.api.cluster.replicatedvolumes import describe_all
from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.manager.view import View
from swarmlet.manager.volumecopies import Storage

NOTE, WARNING, CRITICAL = Severity
#: How much of a volume's space or inodes is used when it is reported as nearly full.
FULL_PERCENT = 90


def volume_conditions(view: View) -> Iterator[Condition]:
    for volume in describe_all(view):
        name, status = volume["Name"], volume["Status"]
        health, inspect = status["Health"], f"swarmlet volume inspect {name}"
        if health in ("degraded", "unavailable"):
            severity = WARNING if health == "degraded" else CRITICAL
            summary = f"volume {name} is {health}"
            yield Condition(f"volume-{health}", name, severity, summary, status["Message"], inspect)
        if cause := status["GrowthError"]:
            summary = f"volume {name} has not grown"
            yield Condition("volume-growth", name, WARNING, summary, cause, inspect)
        yield from _full(name, status)
        yield from _damaged(name, status["Copies"], inspect)
        if kept := status["Displaced"]:
            summary = f"a copy of volume {name} from before a forced promotion is kept"
            places = " and ".join(f"{one['Directory']} on node {one['Node']}" for one in kept)
            cause = f"it is in {places}, until you delete it or the disk needs the space"
            yield Condition("volume-displaced", name, NOTE, summary, cause, inspect)
    storage = Storage(view)
    for name in sorted({one.original_name for _, one in storage.leftovers}):
        found = [(node, one) for node, one in storage.leftovers if one.original_name == name]
        cause = ", ".join(f"node {storage.name(node)} has it as {one.name}" for node, one in found)
        summary, command = f"a copy of volume {name} is left over", f"swarmlet volume adopt {name}"
        yield Condition("volume-leftover", name, NOTE, summary, cause, command)


def _full(name: str, status: dict[str, Any]) -> Iterator[Condition]:
    size, space, inodes = status["Size"], status["SpacePercent"], status["InodePercent"] or 0
    if space is None:  # a node of release 1.0 reports only the bytes
        space = 100 * (status["Used"] or 0) // size
    if max(space, inodes) < FULL_PERCENT:
        return
    cause = f"{space}% of it is used"
    if inodes > space:
        cause = f"{inodes}% of its inodes are used, one for each file; it gets more as it grows"
    command = f"swarmlet volume update --size {2 * size >> 20}m {name}"
    yield Condition("volume-full", name, WARNING, f"volume {name} is nearly full", cause, command)


def _damaged(name: str, copies: list[dict[str, Any]], command: str) -> Iterator[Condition]:
    texts = [
        f"{count} block{'s' * (count > 1)} on node {copy['Node']} {what}"
        for copy in copies
        for key, what in (
            ("DamagedBlocks", "cannot be read"),
            ("RepairedBlocks", "had to be repaired"),
        )
        if (count := copy[key])
    ]
    if texts:
        # The first copy is the writer's, from which the tasks read.
        severity = CRITICAL if copies[0]["DamagedBlocks"] else WARNING
        summary, cause = f"volume {name} has damage: a disk may be failing", "; ".join(texts)
        yield Condition("volume-damaged", name, severity, summary, cause, command)
