"""The tags of the swarm's own registry: which image each one means.

Pure. Workers push too, because images are built there. But a tag that was pushed on a manager
says what services run, so no worker may move or remove it.
"""

from __future__ import annotations

from typing import Final

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import ControlError, Denied
from swarmlet.model import ImageTag, Role, Table

#: A record has about 200 bytes, on every manager.
TAGS_MAX: Final = 5_000


def admit(state: ClusterState, asked: ImageTag, current: ImageTag | None) -> ImageTag:
    """Raises Denied, or ControlError if there are too many."""
    if current is not None:
        check_right(current, asked.role, "move")
    elif len(state.rows(Table.IMAGE_TAG)) >= TAGS_MAX:
        raise ControlError(f"the registry has {TAGS_MAX} tags; delete some that are old")
    return asked


def check_right(tag: ImageTag, role: Role, what: str) -> None:
    if tag.role is Role.MANAGER and role is not Role.MANAGER:
        raise Denied(
            f"{tag.id} was pushed on a manager, and a worker cannot {what} it: do that on a "
            "manager, or choose another tag"
        )
