"""Replicated volumes: their options, and what a node reports about its copies. Pure.

The record that the managers agree on is objects.ReplicatedVolume. Reports are kept in the leader's
memory only, and each one replaces the node's previous report.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.model.objects import NodeId
from swarmlet.util.records import dataclass

COPIES_MAX = 3
#: Replicated volumes in one swarm. Every node is sent the records of all of them.
VOLUMES_MAX = 500


def asks_for_copies(options: Mapping[str, str]) -> bool:
    """Whether these options of the `local` driver describe a replicated volume."""
    return "copies" in options


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """A change of a volume's record that its writer asks for.

    The leader applies it only if the record still has this *epoch* and *revision*, and then raises
    the revision, even if nothing else changes. There is no reply: a proposal is settled once the
    node sees a higher revision. Until then it may still be applied, also after it was withdrawn.
    """

    epoch: int
    revision: int
    in_sync: tuple[NodeId, ...] | None = None  # the new set, with the writer; None keeps it
    formatted: bool = False  # the file system was created and flushed
    #: The writer has unmounted and flushed the volume, so that `next_writer` can take over.
    released: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyReport:
    """The state of one copy on a node's disk, or of one that should be there."""

    volume: str  # the record's id
    epoch: int = 0  # the highest that the copy has seen
    #: Why the copy cannot be used: it is missing or damaged, its disk is full, and so on.
    error: str = ""
    #: The rest is reported by the writer only.
    proposal: Proposal | None = None
    in_use: bool = False  # by a container, a backup or a restore
    used_bytes: int | None = None  # of the file system, while it is mounted
    progress: Mapping[NodeId, int] = frozendict()  # per cent, of the copies that are catching up


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageReport:
    """All that a node has to say about replicated volumes. Without one it gets no copy."""

    copies: tuple[CopyReport, ...] = ()
    free_bytes: int = 0  # for new copies, after what the existing ones have reserved
    unable: str = ""  # why it cannot hold copies at all, such as "no /dev/fuse"
