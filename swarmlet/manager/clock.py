"""What time it is in the cluster, and whose clock is wrong.

Pure but for the clocks that it is given. A box without a battery boots in 1970; one whose clock
was kept in local time is hours off until it hears of the right time; a time server may lie for a
moment. So every node tells the leader what its clock says, and the leader goes by most of them:

    an odd number of clocks       the one in the middle counts
    an even number                the leader's, if it lies between the two in the middle
    more than a year behind the   has not heard the time since it booted, and does not count
    last change of the state

Delays count from the stamps of a leader: with a time before those a restart would come in
years. So its time does not go back by itself; it does when the clocks agree that it was ahead, or
when its own clock is set back while it leads. What was stamped meanwhile is then put right
(restamped()): nothing that is shown or waited for lies in the future.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from swarmlet.cluster.state import ClusterState
from swarmlet.model import NodeId, Object
from swarmlet.util.records import dataclass

#: Seconds by which clocks may differ before one of them is wrong: messages may be late.
OFF: Final = 30.0
#: A clock that is so far behind the last change has not heard the time since it booted.
UNSET: Final = 365 * 86400.0
#: Part of each second that the time loses while it is ahead of the clocks, until they agree.
LOSS: Final = 0.1
#: A node's clock is taken again when it differs by this much: what is made of it stays the same.
NEWS: Final = 1.0

#: Fields of records that say when something was done, or may be.
STAMPS: Final = frozenset(
    {"at", "since", "made_at", "created_at", "updated_at", "started_at", "completed_at"}
    | {"state_since", "spec_version_at", "gossip_step_at", "not_before", "image_at", "due_at"}
    | {"complete_at", "stale_since", "saved", "read_at", "verified_at"}
    | {"began_at", "ended_at", "left_at", "done_at"}
)


@dataclass(frozen=True, slots=True)
class _Agreement:
    """All clocks less the steady one: the leader's *own*, and the one that counts."""

    own: float
    clock: float
    is_shared: bool  # two say the same


class ClusterTime:
    """The time of a leader. Begins at *floor* or later, and goes on at the pace of *steady*."""

    def __init__(
        self, wall: Callable[[], float], steady: Callable[[], float], *, own: NodeId, floor: float
    ) -> None:
        self._wall = wall
        self._steady = steady
        self._own = own
        self._clocks: dict[NodeId, float] = {}  # what each says, less the steady clock
        self._agreement: _Agreement | None = None  # None: to be found again
        self._now, self._looked_at, self._wall_then = floor, steady(), wall()
        #: Seconds that the time went back, for which stamps have to be put right.
        self.went_back = 0.0

    def hear(self, node: NodeId, clock: float) -> None:
        """Take what the clock of *node* says; 0: a release before 1.0.0 does not tell."""
        ahead = clock - self._steady()
        if clock and node != self._own and abs(ahead - self._clocks.get(node, 0.0)) > NEWS:
            self._clocks[node] = ahead
            self._agreement = None

    def forget(self, node: NodeId) -> None:
        self._clocks.pop(node, None)
        self._agreement = None

    def now(self) -> float:
        steady, wall = self._steady(), self._wall()
        passed = steady - self._looked_at
        was_set_back = wall < self._wall_then + passed - OFF
        self._looked_at, self._wall_then = steady, wall
        agreement = self._agree(steady, wall - steady)
        told, agreed = agreement.clock + steady, agreement.is_shared
        if abs(wall - told) <= OFF:
            told = wall
        waited = self._now + passed * (1 - LOSS)
        if waited - UNSET < told < waited - OFF and (was_set_back or agreed):
            self.went_back += waited - told
            self._now = told
        else:
            self._now = max(told, waited)
        return self._now

    def wrong_clocks(self) -> dict[NodeId, float]:
        """The seconds that the clocks of nodes are ahead, of those that are wrong."""
        steady = self._steady()
        true = self.now() - steady
        clocks = {**self._clocks, self._own: self._wall() - steady}
        return {node: clock - true for node, clock in clocks.items() if abs(clock - true) > OFF}

    def corrected(self, node: NodeId, at: float) -> float:
        """Return when it was that the clock of *node* said *at*."""
        clock = self._clocks.get(node)
        if clock is None:
            return at
        ahead = clock + self._steady() - self.now()
        return at - round(ahead) if abs(ahead) > OFF else at

    def _agree(self, steady: float, own: float) -> _Agreement:
        """Find what the clocks say; once, until one of them says something else."""
        found = self._agreement
        if found is not None and abs(own - found.own) <= NEWS:
            return found
        unset = self._now - UNSET - steady
        clocks = [clock for clock in (own, *self._clocks.values()) if clock > unset] or [own]
        ordered = sorted(clocks)
        told = min(max(own, ordered[(len(clocks) - 1) // 2]), ordered[len(clocks) // 2])
        is_shared = sum(abs(clock - told) <= OFF for clock in clocks) > 1
        self._agreement = _Agreement(own, told, is_shared)
        return self._agreement


def newest_stamp(state: ClusterState) -> float:
    """When the latest change of *state* was made, by the clock of the leader that made it."""
    return max(
        (row.updated_at for rows in state.tables.values() for row in rows.values()), default=0
    )


def restamped(state: ClusterState, now: float, ahead: float) -> Iterator[Object]:
    """The rows of *state* with stamps after *now*, which a clock made that was so much *ahead*.

    Each stamp keeps its distance to the others: some are compared.
    """
    for rows in state.tables.values():
        for row in rows.values():
            changed = _put_right(row, now, ahead)
            if changed is not row:
                yield changed


def _put_right[R](value: R, now: float, ahead: float) -> R:
    """*value* itself if it has no stamp after *now*."""
    if isinstance(value, tuple):
        items = tuple(_put_right(item, now, ahead) for item in value)
        same = all(new is old for new, old in zip(items, value, strict=True))
        return value if same else items  # type: ignore[return-value]
    if not dataclasses.is_dataclass(value) or isinstance(value, type):
        return value
    changes: dict[str, Any] = {}
    for field in dataclasses.fields(value):
        old = getattr(value, field.name)
        if field.name not in STAMPS:
            new = _put_right(old, now, ahead)
        elif isinstance(old, Mapping):
            right = {key: at - ahead if at > now else at for key, at in old.items()}
            new = old if right == old else frozendict(right)
        else:
            new = old - ahead if old > now else old
        if new is not old:
            changes[field.name] = new
    return dataclasses.replace(value, **changes) if changes else value
