"""Ranks the nodes that can run a task, for the scheduler. Pure.

The best has the fewest tasks of the task's service, and then the least to do. Most nodes have none
of a given service, and the order of those is the same for every service. So services with equal
needs share a Pool: the nodes filtered, grouped and sorted once. Each service goes along that order
only as far as it has to, and keeps a heap of the nodes that have tasks of it.

Placing a task only adds to what nodes have. So a rank that was noted is never too high, in the
shared order as in a heap, and is corrected when its turn comes.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from heapq import heappop, heappush, heapreplace
from typing import TypeAlias

from swarmlet.manager.constraints import NodeIndex, attribute, is_paused
from swarmlet.manager.filters import Load, Needs, Version, why_away, why_full, why_unfit
from swarmlet.manager.hostconflicts import is_ailing
from swarmlet.manager.view import View
from swarmlet.model import NodeId, NodeState
from swarmlet.util.texts import shortened

#: Failures of one version of a service that make a node the last choice for it (swarmkit's
#: numbers).
FAILURES_MAX = 5
FAILURES_WINDOW = 300.0
#: A reason may quote the spec, and is shown for each task that waits.
REASON_CHARACTERS_MAX = 300

#: How much a node has to do, whoever asks: the part that is reserved, its tasks, and its id.
_Burden: TypeAlias = tuple[float, int, NodeId]
#: What a node has of one service: too many failures, Load.peers(), and tasks of all versions.
_Share: TypeAlias = tuple[bool, int, int]
_NO_SHARE: _Share = False, 0, 0
#: Gives a node one more task, unless it is full.
_Give: TypeAlias = Callable[[Load], bool]


class Present:
    """The nodes that take tasks now, and how many do not for which reason."""

    def __init__(self, view: View, loads: Iterable[Load]) -> None:
        self._away: Counter[str] = Counter()
        self._loads: dict[NodeId, Load] = {}
        for load in loads:
            if reason := why_away(view, load.node):
                self._away[reason] += 1
            else:
                self._loads[load.node.id] = load
        self._index = NodeIndex([load.node for load in self._loads.values()])

    def pool(self, view: View, needs: Needs) -> Pool:
        met, unmet = self._index.sift(needs.placement.constraints)
        pool = Pool(view, (self._loads[node] for node in met), needs)
        for reason, count in self._away.items():
            pool.refused[reason] += count
        for text, count in unmet.items():
            pool.refused[f"constraint {text}"] += count
        return pool


class Pool:
    """The nodes that meet some needs, and how many do not for which reason."""

    def __init__(self, view: View, loads: Iterable[Load], needs: Needs) -> None:
        self.refused: Counter[str] = Counter()
        self.able: dict[NodeId, Load] = {}
        for load in loads:
            reason = why_unfit(view, load.node, needs)
            if reason is None:
                self.able[load.node.id] = load
            else:
                self.refused[reason] += 1
        spread = needs.placement.spread
        #: Those that need no emulator, which is slow; all if there is none of them.
        self._native = self.able
        if needs.architectures:
            self._native = {
                id_: load
                for id_, load in self.able.items()
                if load.node.facts.architecture in needs.architectures
            } or self.able
        self.nodes = _arrange(self._native.values(), spread)
        #: Each gets tasks only when those before it are full. A node on which tasks fail has the
        #: fewest, so it would get the next of every service, and stop every update.
        self.tiers = [self.nodes]
        ailing = {id_: load for id_, load in self._native.items() if is_ailing(view, id_)}
        if 0 < len(ailing) < len(self._native):
            sound = [load for id_, load in self._native.items() if id_ not in ailing]
            self.tiers = [_arrange(sound, spread), _arrange(ailing.values(), spread)]
        if len(self._native) < len(self.able):
            foreign = [load for id_, load in self.able.items() if id_ not in self._native]
            self.tiers.append(_arrange(foreign, spread))

    def beyond_share(self, nodes: Sequence[NodeId], total: int) -> Iterator[int]:
        """Which of some tasks must move for an even spread of *total*: as few as can be.

        *nodes* has the node of each; the last move first. The answers are indexes into it.
        """
        native = self._native
        claims = [(rank, native[node]) for rank, node in enumerate(nodes) if node in native]
        return _beyond_share(self.nodes, claims, total)


class _Groups:
    """Nodes by their value of the first of some preferences, in the order of the values."""

    def __init__(
        self, parts: Mapping[str, list[Load]], preferences: Sequence[str], common: Mapping[str, str]
    ) -> None:
        self.common = common  # the values of earlier preferences, in which all of them agree
        self.preference = preferences[0]
        self.parts = {value: _arrange(parts[value], preferences[1:]) for value in sorted(parts)}


class _Order:
    """Nodes that are alike in all preferences, by how much they have to do."""

    def __init__(self, loads: Iterable[Load]) -> None:
        self._loads = {load.node.id: load for load in loads}
        self._burdens = sorted(map(_burden, self._loads.values()))

    def __len__(self) -> int:
        return len(self._loads)

    def walk(self) -> Iterator[Load]:
        """Give each node once: always the one of the rest that has the least to do by then.

        Several walks may be under way. Nodes only move backwards, so none slips past a walk.
        """
        given: set[NodeId] = set()
        burdens, at = self._burdens, 0
        while at < len(burdens):
            noted = burdens[at]
            load = self._loads[noted[-1]]
            if (now := _burden(load)) != noted:
                del burdens[at]
                insort(burdens, now)
                continue
            if load.node.id not in given:
                given.add(load.node.id)
                yield load
            at = bisect_right(burdens, noted)


class Candidates:
    """The nodes for the tasks of one version, and how many were refused for which reason."""

    def __init__(
        self, pool: Pool, version: Version, used: Iterable[Load], like: Candidates | None = None
    ) -> None:
        """*used*: the nodes that have tasks of the service.

        *like*: those for a task of the same size in the same pool, if none was placed since.
        """
        self.version = version
        self.has_able_nodes = bool(pool.able)
        self._open: list[_GroupChoice | _NodeChoice] = []  # the tiers that are not full
        self._refused: Counter[str] = pool.refused
        self._explanation = ""  # once it was asked for
        if not pool.able:
            return
        if like is not None and not like._open:
            self._refused, self._explanation = like._refused, like._explanation
            return
        self._refused = pool.refused.copy()
        loads = [load for load in used if load.node.id in pool.able or _is_paused(load)]
        self._open = [_choice_of(tier, version, loads, self._give) for tier in pool.tiers]

    def take(self) -> Load | None:
        """Give the best node one more task, and return it; None: none can take it."""
        while self._open:
            if (load := self._open[0].take()) is not None:
                return load
            del self._open[0]
        return None

    @property
    def explanation(self) -> str:
        """Why no node can take a task; ask when take() has said so."""
        self._explanation = self._explanation or self._explain()
        return self._explanation

    def _explain(self) -> str:
        if not self._refused:
            return "no suitable node: the cluster has none"
        reasons = ", ".join(
            f"{shortened(reason, REASON_CHARACTERS_MAX)} on {count} node{'s' if count > 1 else ''}"
            for reason, count in sorted(self._refused.items(), key=lambda item: (-item[1], item[0]))
        )
        return f"no suitable node ({reasons})"

    def _give(self, load: Load) -> bool:
        """One that is full stays so, and is not asked again."""
        reason = why_full(load, self.version)
        if reason is None:
            load.take(self.version)
        else:
            self._refused[reason] += 1
        return reason is None


class _GroupChoice:
    """Chooses for one version the group that has the fewest of its tasks, and a node in that."""

    def __init__(self, groups: _Groups, version: Version, used: list[Load], give: _Give) -> None:
        for preference, value in groups.common.items():
            used = _by_value(used, preference).get(value, [])
        by_value = _by_value(used, groups.preference)
        self._unused = (
            (value, _choice_of(part, version, [], give))
            for value, part in groups.parts.items()
            if value not in by_value
        )
        #: Peers, and all tasks of the service. No two values are equal: no choice is compared.
        self._heap: list[tuple[int, int, str, _GroupChoice | _NodeChoice]] = []
        for value, loads in by_value.items():
            if value not in groups.parts:
                continue  # none of its nodes takes a task
            own = sum(load.peers(version) for load in loads)
            all_ = sum(load.services[version.id[0]] for load in loads)
            choice = _choice_of(groups.parts[value], version, loads, give)
            heappush(self._heap, (own, all_, value, choice))

    def take(self) -> Load | None:
        for value, choice in self._unused:
            if (load := choice.take()) is not None:
                heappush(self._heap, (1, 1, value, choice))
                return load
        while self._heap:
            own, all_, value, choice = self._heap[0]
            if (load := choice.take()) is not None:
                heapreplace(self._heap, (own + 1, all_ + 1, value, choice))
                return load
            heappop(self._heap)
        return None


class _NodeChoice:
    """Chooses for one version the node that has the least of it, and then the least to do."""

    def __init__(self, order: _Order, version: Version, give: _Give) -> None:
        self._version = version
        self._give = give
        self._unseen = order.walk()
        #: Those that were seen, and have a share. No two burdens are equal: no load is compared.
        self._heap: list[tuple[_Share, _Burden, Load]] = []

    def take(self) -> Load | None:
        for load in self._unseen:
            if self._share(load) != _NO_SHARE:
                heappush(self._heap, self._rank(load))
            elif self._give(load):
                heappush(self._heap, self._rank(load))
                return load
        while self._heap:
            load = self._heap[0][-1]
            if (now := self._rank(load)) != self._heap[0]:
                heapreplace(self._heap, now)
            elif self._give(load):
                return load
            else:
                heappop(self._heap)
        return None

    def _rank(self, load: Load) -> tuple[_Share, _Burden, Load]:
        return self._share(load), _burden(load), load

    def _share(self, load: Load) -> _Share:
        """The least is the best."""
        id_ = self._version.id
        has_failed = load.failures.get(id_, 0) >= FAILURES_MAX
        return has_failed, load.peers(self._version), load.services.get(id_[0], 0)


def _is_paused(load: Load) -> bool:
    """Such a node takes no task, but those that it has count for its group."""
    return load.node.state is NodeState.READY and is_paused(load.node)


def _arrange(loads: Collection[Load], preferences: Sequence[str]) -> _Groups | _Order:
    """A preference in which all nodes agree decides nothing, and gets no level of the tree."""
    common: dict[str, str] = {}
    for position, preference in enumerate(preferences):
        if len(parts := _by_value(loads, preference)) > 1:
            return _Groups(parts, preferences[position:], common)
        common[preference] = next(iter(parts), "")
    return _Order(loads)


def _beyond_share(
    nodes: _Groups | _Order, claims: list[tuple[int, Load]], total: int
) -> Iterator[int]:
    key, count = (
        (nodes.preference, len(nodes.parts)) if isinstance(nodes, _Groups) else ("", len(nodes))
    )
    parts: dict[str, list[tuple[int, Load]]] = {}
    for claim in claims:
        node = claim[1].node
        parts.setdefault((attribute(node, key) or "") if key else node.id, []).append(claim)
    each, rest = divmod(total, count or 1)
    asking = sorted((part[each][0], value) for value, part in parts.items() if len(part) > each)
    with_more = {value for _, value in asking[:rest]}
    for value, part in parts.items():
        share = each + (value in with_more)
        if isinstance(nodes, _Groups):
            yield from _beyond_share(nodes.parts[value], part, share)
        else:
            yield from (rank for rank, _ in part[share:])


def _choice_of(
    nodes: _Groups | _Order, version: Version, used: list[Load], give: _Give
) -> _GroupChoice | _NodeChoice:
    if isinstance(nodes, _Groups):
        return _GroupChoice(nodes, version, used, give)
    return _NodeChoice(nodes, version, give)


def _by_value(loads: Iterable[Load], preference: str) -> dict[str, list[Load]]:
    parts: dict[str, list[Load]] = {}
    for load in loads:
        parts.setdefault(attribute(load.node, preference) or "", []).append(load)
    return parts


def _burden(load: Load) -> _Burden:
    facts = load.node.facts
    memory = load.memory_bytes / facts.memory_bytes if facts.memory_bytes else 0.0
    cpus = load.nano_cpus / facts.nano_cpus if facts.nano_cpus else 0.0
    return max(memory, cpus), load.tasks, load.node.id
