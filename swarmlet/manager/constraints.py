"""Checks a node against a task's placement constraints, availability and platform.

Pure. What depends on the other tasks (resources, ports, spreading) is the scheduler's.
"""

from __future__ import annotations

import fnmatch
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Set
from operator import attrgetter

from swarmlet.manager.addresses import PARSED_MAX, parse_address, parse_subnet
from swarmlet.manager.levels import is_outdated
from swarmlet.model import MACHINES, Availability, Node, NodeId, NodeState, Placement, TaskTemplate
from swarmlet.model.validation import CONSTRAINT, EITHER
from swarmlet.util.records import dataclass

_FACTS: dict[str, Callable[[Node], str]] = {
    "node.id": attrgetter("id"),
    "node.hostname": attrgetter("facts.hostname"),
    "node.role": attrgetter("role.value"),
    "node.platform.os": attrgetter("facts.os"),
    "node.platform.arch": attrgetter("facts.architecture"),
}
_NODE_LABEL, _ENGINE_LABEL = "node.labels.", "engine.labels."


@dataclass(frozen=True, slots=True)
class Constraint:
    key: str
    wanted: bool  # == or !=
    value: str
    text: str


@functools.lru_cache(PARSED_MAX)
def parse_choice(text: str) -> tuple[Constraint, ...]:
    """Return the conditions of which a node has to meet one."""
    found = [CONSTRAINT.match(one) for one in text.split(EITHER)]
    assert None not in found, f"{text!r} passed validation but is not a constraint"
    parts = (match.groups() for match in found if match)
    return tuple(
        Constraint(key, sign == "==", value, key + sign + value) for key, sign, value in parts
    )


def is_met(constraint: Constraint, node: Node) -> bool:
    """Docker's rules: a label that is missing equals nothing; values compare without case."""
    return bool(_matching(constraint, _names(node, constraint.key))) is constraint.wanted


def _names(node: Node, key: str) -> tuple[str, ...]:
    """What a constraint on *key* is compared with."""
    value = node.facts.address if key == "node.ip" else attribute(node, key)
    if key == "node.platform.arch" and value in MACHINES:
        return value, MACHINES[value]  # Docker's own example is x86_64
    return () if value is None else (value.lower(),)


def _matching(constraint: Constraint, names: Collection[str]) -> list[str]:
    """Those of *names* that the value of *constraint* stands for."""
    value = constraint.value.lower()
    if constraint.key == "node.ip":
        return [name for name in names if _address_matches(value, name)]
    if "*" in value:  # nothing else is special
        return fnmatch.filter(names, value.replace("[", "[[]").replace("?", "[?]"))
    return [value] if value in names else []


def attribute(node: Node, key: str) -> str | None:
    """The value of *key* (node.labels.x, node.hostname, ...) on *node*; None without one."""
    if key in _FACTS:
        return _FACTS[key](node)
    if key.lower().startswith(_NODE_LABEL):
        return node.spec.labels.get(key[len(_NODE_LABEL) :])
    if key.lower().startswith(_ENGINE_LABEL):
        return node.facts.engine_labels.get(key[len(_ENGINE_LABEL) :])
    return None


def _address_matches(pattern: str, address: str) -> bool:
    try:
        return parse_address(address) in parse_subnet(pattern, strict=False)
    except ValueError:
        return False


def address_faults(placement: Placement) -> Iterator[str]:
    """Warn of each `node.ip` that is compared with neither an address nor a subnet.

    With Docker no node meets it. Here `!=` holds everywhere: stored services would lose all tasks.
    """
    for choice in map(parse_choice, placement.constraints):
        for constraint in (one for one in choice if one.key == "node.ip"):
            try:
                parse_subnet(constraint.value, strict=False)
            except ValueError:
                yield (
                    f"{'no' if constraint.wanted else 'every'} node meets "
                    f"{constraint.text[:80]!r}: write an address, or a subnet such as 10.0.0.0/24"
                )
                break  # one for each constraint, of which there are few


class NodeIndex:
    """Nodes by what constraints ask of them, so that a constraint costs no look at each."""

    def __init__(self, nodes: Collection[Node]) -> None:
        self._nodes = nodes
        self._by_key: dict[str, dict[str, set[NodeId]]] = {}

    def sift(self, constraints: Iterable[str]) -> tuple[Set[NodeId], dict[str, int]]:
        """The nodes that meet all *constraints*, and for how many each is the first unmet one."""
        left, unmet = self._all, {}
        for choice in map(parse_choice, constraints):
            met = set[NodeId]().union(*(self._meeting(one, left) for one in choice))
            if len(met) < len(left):
                unmet[_in_words(choice)] = len(left) - len(met)
            left = met
        return left, unmet

    def _meeting(self, constraint: Constraint, among: set[NodeId]) -> set[NodeId]:
        named = self._named(constraint.key)
        found = set[NodeId]().union(*(named[name] for name in _matching(constraint, named)))
        return among & found if constraint.wanted else among - found

    def _named(self, key: str) -> dict[str, set[NodeId]]:
        if key not in self._by_key:
            named: dict[str, set[NodeId]] = {}
            is_label = key.startswith((_NODE_LABEL, _ENGINE_LABEL))
            for node in self._labelled.get(key, ()) if is_label else self._nodes:
                for name in _names(node, key):
                    named.setdefault(name, set()).add(node.id)
            self._by_key[key] = named
        return self._by_key[key]

    @functools.cached_property
    def _all(self) -> set[NodeId]:
        return {node.id for node in self._nodes}

    @functools.cached_property
    def _labelled(self) -> dict[str, list[Node]]:
        """Each service may ask for a label of its own."""
        found: dict[str, list[Node]] = {}
        for node in self._nodes:
            for name in node.spec.labels:
                found.setdefault(_NODE_LABEL + name, []).append(node)
            for name in node.facts.engine_labels:
                found.setdefault(_ENGINE_LABEL + name, []).append(node)
        return found


def _in_words(choice: Iterable[Constraint]) -> str:
    return f" {EITHER} ".join(one.text for one in choice)


def first_unmet(placement: Placement, node: Node) -> str | None:
    """The first constraint of *placement* that *node* does not meet; platforms are one, too."""
    for choice in map(parse_choice, placement.constraints):
        for constraint in choice:  # not any(), which doubles what each task costs at each look
            if is_met(constraint, node):
                break
        else:
            return _in_words(choice)
    platforms = placement.platforms
    if platforms and not any(_is_platform(text, node) for text in platforms):
        return f"platform {' or '.join(platforms)}"
    return None


def _is_platform(text: str, node: Node) -> bool:
    """What *text* (`linux/arm64`) leaves empty may be anything."""
    system, _, architecture = text.partition("/")
    if system.startswith("wasi"):  # a module: its engine is for every processor
        return True
    facts = node.facts
    return system in ("", facts.os) and architecture in ("", facts.architecture)


def may_keep(template: TaskTemplate, node: Node) -> bool:
    """Whether a task that is on *node* may stay there."""
    is_drained = node.spec.availability is Availability.DRAIN
    return not is_drained and not first_unmet(template.placement, node)


def is_paused(node: Node) -> bool:
    """Whether *node* keeps its tasks but gets no new ones, by a user's choice or for its age."""
    availability = node.spec.availability
    return availability is Availability.PAUSE or (
        availability is Availability.ACTIVE and is_outdated(node)
    )


def takes_new_tasks(node: Node) -> bool:
    return node.spec.availability is Availability.ACTIVE and not is_outdated(node)


def may_start(template: TaskTemplate, node: Node) -> bool:
    """Whether *node* may be given a new task, its free resources aside."""
    return (
        node.state is NodeState.READY
        and takes_new_tasks(node)
        and not first_unmet(template.placement, node)
    )
