"""The tags of the swarm's own registry: which image each one means.

Pure. Each function fills a draft, or raises and changes nothing. Workers push, too, for images are
built there; but a tag that a manager's node was given says what services run, and no worker moves
that.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection
from typing import Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager.errors import ControlError, Denied
from swarmlet.model import ImageTag, Role, Table

#: A record has about 200 bytes, on every manager.
TAGS_MAX: Final = 5_000


def put(state: ClusterState, draft: Draft, tag: ImageTag) -> ImageTag:
    """Raises Denied, or ControlError if there are too many."""
    tags = state.rows(Table.IMAGE_TAG)
    before: ImageTag | None = tags.get(tag.id)
    if before is None and len(tags) >= TAGS_MAX:
        raise ControlError(f"the registry has {TAGS_MAX} tags; delete some that are old")
    if before is not None:
        _check_right(before, tag.role, "move")
        tag = dataclasses.replace(tag, created_at=before.created_at)
    draft.put(tag)
    return tag


def remove(state: ClusterState, draft: Draft, ids: Collection[str], role: Role) -> str:
    """Remove those of *ids* that are there, and return them."""
    found = [tag for id_ in ids if (tag := state.find(Table.IMAGE_TAG, id_)) is not None]
    for tag in found:
        _check_right(tag, role, "remove")
        draft.delete(tag)
    return " ".join(tag.id for tag in found)


def _check_right(tag: ImageTag, role: Role, what: str) -> None:
    if tag.role is Role.MANAGER and role is not Role.MANAGER:
        raise Denied(
            f"{tag.id} was pushed on a manager, and a worker cannot {what} it: do that on a "
            "manager, or choose another tag"
        )
