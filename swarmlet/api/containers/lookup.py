"""Finds and lists the containers of this node, in turns with the daemon's other work."""

from __future__ import annotations

from collections.abc import Iterator

from swarmlet.api.backend import LocalNode
from swarmlet.api.host.batches import in_turns
from swarmlet.engine.records import event_attributes
from swarmlet.images.reference import Digest
lazy from swarmlet.engine.lookup import Found


def find_container(node: LocalNode, reference: str) -> Found:
    """Find it by id, name, a task's slot, or the beginning of the id. Raises NoSuch, Invalid."""
    return node.engine.lookup.find(reference)


async def containers_in_turns(node: LocalNode, *, stopped: bool = True) -> list[Found]:
    """Newest first. Without the *stopped*: those that run, or are about to start again."""
    return await _gather(node, node.engine.lookup.each(stopped=stopped))


async def connected_containers(node: LocalNode, network: str) -> list[Found]:
    """Those whose networks are made and may include *network*, newest first."""
    return await _gather(node, node.engine.lookup.each_on(network))


async def _gather(node: LocalNode, each: Iterator[Found]) -> list[Found]:
    """Without those that went meanwhile: the short id of a task's would mean its successor."""
    found = await in_turns(lambda one: one, each)
    there = node.engine.lookup.ids()
    left = (one for one in found if one.id in there)
    return sorted(left, key=lambda one: one.created_at, reverse=True)


async def users_of_images(node: LocalNode) -> dict[Digest, list[Found]]:
    """The containers of this node by the digests of their images."""
    users: dict[Digest, list[Found]] = {}
    for found in reversed(await containers_in_turns(node)):
        for image in () if found.is_log_only else found.record.images:
            users.setdefault(Digest(image), []).append(found)
    return users


def tell(node: LocalNode, found: Found, action: str, **more: str) -> None:
    """Send an event that says what was done to the container."""
    names = {"image": found.config.image, "name": found.name}
    node.events.tell(
        "container", action, found.id, event_attributes(found.config.labels, names | more)
    )
