"""Liveness: from sessions, silence and gossip's suspicions to READY and DOWN.

Pure. One machine on the leader for all nodes; time is ticks of TICK_SECONDS. A closed session is
DISCONNECTED, not DOWN: that follows only when a confirmation (the leader and other nodes tried
to reach it) failed and the node has been silent for long enough.

    session open, heartbeats come                     READY
    open, silent for *silent_after* ticks             Confirm is asked; READY if the host answers
    closed                                            DISCONNECTED, and Confirm is asked
    host silent, missing for *down_after* ticks       DOWN
    host refuses, missing for *daemon_grace*          DOWN
    said that it leaves the cluster                   DOWN at once
    session opens again                               READY at once

A host whose kernel refuses the connection has power, and no daemon: it restarts or is upgraded, and
its containers go on meanwhile. Replacing them would run two copies of each.

A node is missing from shortly before the first doubt, and not from its last heartbeat: those may be
minutes apart, and how long a node is waited for would be a matter of luck.

Guards: this leader's own node is never DOWN; after ticks that this process slept through, every
node is asked again; if many nodes go away together the leader suspects itself and holds back.
While its own link is down it gives up no node: it would start all tasks on itself, where nobody
reaches them, and stop those that have served on when the switch is back. The first leader after a
boot waits for the hosts that it has not heard: a site gets its power back, and some boot slowly.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import TypeAlias, assert_never

from swarmlet.cluster.session import Reach
from swarmlet.model import Connection, NodeId, NodeState
from swarmlet.util.records import dataclass

TICK_SECONDS = 0.25

#: Ticks between the end of one confirmation and the next of a node that stays away.
CONFIRM_AGAIN = 4
#: Ticks for which a node may have been missing when the first doubt comes, at most.
UNNOTICED_MAX = round(2.5 / TICK_SECONDS)
#: Ticks for which this leader has listened to a node's silence before it is DOWN, at least.
SILENCE_MIN = round(4 / TICK_SECONDS)
#: Mass disconnect: more than this part of the nodes, and at least so many, within the window.
MASS_PART = 0.4
MASS_NODES_MIN = 4
MASS_WINDOW = round(30 / TICK_SECONDS)
MASS_HOLD = round(60 / TICK_SECONDS)
#: Ticks for which a node is waited for that went missing with this leader's link: a switch may boot
#: for minutes. And those that it has left once another node is heard again.
UNPLUGGED_HOLD, REPLUGGED_HOLD = round(300 / TICK_SECONDS), round(15 / TICK_SECONDS)
#: Two hosts may be joined by a cable, which has no carrier when the other one is off.
UNPLUGGED_NODES_MIN = 3
#: Ticks for which the first leader after a boot waits for the others: a server's firmware is slow.
BOOT_HOLD = round(120 / TICK_SECONDS)


@dataclass(frozen=True, slots=True, kw_only=True)
class LivenessConfig:
    """In ticks: *silent_after* is a little more than a heartbeat; *down_after* holds
    for a host that does not answer, *daemon_grace* for one that does, but whose daemon is gone."""

    silent_after: int = round(2.5 / TICK_SECONDS)
    down_after: int = SILENCE_MIN
    daemon_grace: int = round(30 / TICK_SECONDS)


# Events: what happened.


@dataclass(frozen=True, slots=True)
class Tick:
    missed: int = 0


@dataclass(frozen=True, slots=True)
class Opened:
    node: NodeId


@dataclass(frozen=True, slots=True)
class Closed:
    """The session ended; *planned_ticks*: how long it said that it would be away."""

    node: NodeId
    planned_ticks: int = 0


@dataclass(frozen=True, slots=True)
class Parted:
    """The node said that it leaves the cluster for good."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class ShutDown:
    """A host goes off in order, for *ticks* at least. Others may have told that the last leader."""

    ticks: int


@dataclass(frozen=True, slots=True)
class Heard:
    node: NodeId


@dataclass(frozen=True, slots=True)
class Suspected:
    """Gossip doubts *node*: evidence, not a verdict."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class Confirmed:
    """A confirmation ended: the best that any node found.

    *unplugged*: this leader's own link toward the node is down.
    """

    node: NodeId
    found: Reach
    unplugged: bool = False


@dataclass(frozen=True, slots=True)
class Listed:
    """The store's nodes and what it says of each."""

    nodes: tuple[tuple[NodeId, NodeState], ...]


Event: TypeAlias = (
    Tick | Opened | Closed | Parted | ShutDown | Heard | Suspected | Confirmed | Listed
)


# Actions: what the shell must do.


@dataclass(frozen=True, slots=True)
class Confirm:
    """Try to reach *node* from here and from three other nodes; answer with Confirmed."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class SetNodeState:
    node: NodeId
    state: NodeState
    has_left: bool = False  # for good, as it said itself


@dataclass(frozen=True, slots=True)
class HeldBack:
    """So many nodes went away at once that this leader doubts itself instead."""

    nodes: int


@dataclass(frozen=True, slots=True)
class Excused:
    """*node* is waited for, since this leader's own link is down."""

    node: NodeId


Action: TypeAlias = Confirm | SetNodeState | HeldBack | Excused


@dataclass(slots=True)
class _Watch:
    """One node, as this leader sees it."""

    state: NodeState
    open: bool = False
    known: bool = False  # a session or a confirmation has said something since we lead
    served: bool = False  # it had a session with this leader
    heard: int = 0  # tick of the last sign of life
    missing: int | None = None  # tick from which it counts as missing, while it is in doubt
    left: int | None = None  # tick at which the session closed or the node fell silent
    confirming: bool = False
    next_confirm: int = 0
    found: Reach = Reach.ALIVE  # by the last confirmation, or since it was heard
    planned_until: int = 0
    parted: bool = False  # it has said that it leaves for good
    excused_until: int = 0  # set once in an absence


class Liveness:
    """Watches the nodes of the cluster, from the moment that this node leads."""

    def __init__(self, own: NodeId, config: LivenessConfig, *, after_boot: bool = False) -> None:
        """*after_boot*: this host has just booted, and has found the swarm without a leader."""
        self._boots_until = BOOT_HOLD if after_boot else 0
        self._own = own
        self.config = config
        self._now = 0
        self._nodes: dict[NodeId, _Watch] = {}
        self._hold_until = 0
        self._unplugged: list[_Watch] = []  # excused since another node was last heard

    @property
    def config(self) -> LivenessConfig:
        return self._config

    @config.setter
    def config(self, config: LivenessConfig) -> None:
        assert 0 < config.silent_after <= config.down_after
        self._config = config

    @property
    def connections(self) -> dict[NodeId, Connection]:
        return {node: self._connection(watch) for node, watch in self._nodes.items()}

    def connection_of(self, node: NodeId) -> Connection:
        return self._connection(self._watch(node))

    def step(self, event: Event) -> list[Action]:
        match event:
            case Tick(missed):
                return self._tick(missed)
            case Opened(node):
                # One that is not listed yet has just joined, and is stored as DOWN.
                return self._opened(self._nodes.setdefault(node, _Watch(NodeState.DOWN)), node)
            case Closed(node, planned_ticks):
                return self._closed(self._watch(node), planned_ticks)
            case Parted(node):
                return self._parted(self._watch(node))
            case ShutDown(ticks):
                self._boots_until = max(self._boots_until, self._now + ticks)
                return []
            case Heard(node):
                self._hear(self._watch(node))
                return []
            case Suspected(node):
                return self._confirm(self._watch(node), node)
            case Confirmed(node, found=found, unplugged=unplugged):
                self._confirmed(self._watch(node), found)
                return self._excuse(self._watch(node), node) if unplugged else []
            case Listed(nodes):
                return self._listed(nodes)
            case _:
                assert_never(event)

    def _watch(self, node: NodeId) -> _Watch:
        watch = self._nodes.get(node)
        if watch is None:
            watch = self._nodes[node] = _Watch(NodeState.READY, heard=self._now)
        return watch

    def _hear(self, watch: _Watch) -> None:
        watch.heard, watch.found, watch.missing = self._now, Reach.ALIVE, None
        watch.excused_until = 0
        while self._unplugged and watch is not self._nodes.get(self._own):
            other = self._unplugged.pop()
            other.excused_until = min(other.excused_until, self._now + REPLUGGED_HOLD)

    def _miss(self, watch: _Watch) -> None:
        if watch.missing is None:
            watch.missing = max(watch.heard, self._now - UNNOTICED_MAX)

    def _connection(self, watch: _Watch) -> Connection:
        # A busy node's heartbeat is late at times. Tasks placed without it would stay ill spread.
        may_be_busy = watch.found is not Reach.SILENT and watch.state is not NodeState.DOWN
        if watch.open and (watch.left is None or may_be_busy):
            return Connection.READY
        return Connection.DISCONNECTED if watch.known else Connection.UNKNOWN

    def _listed(self, nodes: Iterable[tuple[NodeId, NodeState]]) -> list[Action]:
        rows = dict(nodes)
        for gone in self._nodes.keys() - rows.keys():
            del self._nodes[gone]
        for node, state in rows.items():
            self._watch(node).state = state
        return []

    def _opened(self, watch: _Watch, node: NodeId) -> list[Action]:
        watch.open = watch.known = watch.served = True
        watch.left, watch.planned_until, watch.parted = None, 0, False
        self._hear(watch)
        if watch.state is NodeState.DOWN:
            return [SetNodeState(node, NodeState.READY)]
        return []

    def _closed(self, watch: _Watch, planned_ticks: int) -> list[Action]:
        watch.open, watch.known = False, True
        self._miss(watch)
        if watch.left is None:
            watch.left = self._now
        watch.next_confirm = self._now
        watch.planned_until = self._now + planned_ticks
        return []

    def _parted(self, watch: _Watch) -> list[Action]:
        """Its farewell outweighs every confirmation, and does not count as a fault here."""
        watch.parted, watch.served = True, False
        return []

    def _confirm(self, watch: _Watch, node: NodeId) -> list[Action]:
        if watch.confirming or node == self._own or watch.state is NodeState.DOWN:
            return []
        watch.confirming = True
        self._miss(watch)
        return [Confirm(node)]

    def _confirmed(self, watch: _Watch, found: Reach) -> None:
        watch.confirming = False
        watch.next_confirm = self._now + CONFIRM_AGAIN
        watch.found = found
        if found is Reach.ALIVE:
            self._hear(watch)
        else:
            watch.known = True
            self._miss(watch)

    def _excuse(self, watch: _Watch, node: NodeId) -> list[Action]:
        if watch.excused_until or len(self._nodes) < UNPLUGGED_NODES_MIN:
            return []
        watch.excused_until = self._now + UNPLUGGED_HOLD
        self._unplugged.append(watch)
        return [Excused(node)]

    def _tick(self, missed: int) -> list[Action]:
        self._now += 1
        if missed:
            # We slept: what we did not hear says nothing about others.
            for watch in self._nodes.values():
                watch.heard, watch.found = self._now, Reach.ALIVE
            return []
        actions = self._mass_disconnect()
        for node, watch in sorted(self._nodes.items()):
            actions += self._look_at(node, watch)
        return actions

    def _look_at(self, node: NodeId, watch: _Watch) -> list[Action]:
        silent = self._now - watch.heard
        is_late = silent >= self._silent_after(watch)
        if is_late and watch.left is None:
            self._miss(watch)
            watch.left = watch.missing
        elif watch.open and not is_late:
            watch.left = None
        if watch.left is None and watch.missing is None:
            # Repeated in each tick: a node that joined is listed after its session opened,
            # and a state that was asked for may not have been written.
            is_back = watch.open and watch.state is NodeState.DOWN
            return [SetNodeState(node, NodeState.READY)] if is_back else []
        if watch.state is NodeState.DOWN or node == self._own or self._now < watch.planned_until:
            return []
        if watch.parted:
            return [SetNodeState(node, NodeState.DOWN, has_left=True)]
        missing_for = 0 if watch.missing is None else self._now - watch.missing
        has_listened = silent >= min(SILENCE_MIN, self._config.down_after)
        # One that is held is asked again meanwhile: the last answer must not be a minute old.
        may_boot_until = 0 if watch.served else self._boots_until
        is_held = self._now < max(self._hold_until, watch.excused_until, may_boot_until)
        if has_listened and not is_held and missing_for >= self._time_limit(watch.found):
            return [SetNodeState(node, NodeState.DOWN)]
        if self._now >= watch.next_confirm:
            return self._confirm(watch, node)
        return []

    def _silent_after(self, watch: _Watch) -> int:
        """A long heartbeat explains a silence only in a session with a node that answers."""
        if watch.open and watch.found is Reach.ALIVE:
            return self._config.silent_after
        return min(self._config.silent_after, UNNOTICED_MAX)

    def _time_limit(self, found: Reach) -> float:
        """Return for how many ticks a node is missing until it is DOWN."""
        match found:
            case Reach.SILENT:
                return self._config.down_after
            case Reach.REFUSED:
                return max(self._config.daemon_grace, self._config.down_after)
            case Reach.ALIVE:
                return math.inf
            case _:
                assert_never(found)

    def _mass_disconnect(self) -> list[Action]:
        recent = self._now - MASS_WINDOW
        # Of nodes that never had a session here a new leader knows nothing, good or bad.
        gone = [
            watch
            for watch in self._nodes.values()
            if watch.served and watch.left is not None and watch.left > recent
        ]
        many = len(gone) >= MASS_NODES_MIN and len(gone) > MASS_PART * len(self._nodes)
        if not many or self._now < self._hold_until:
            return []
        self._hold_until = self._now + MASS_HOLD
        return [HeldBack(len(gone))]
