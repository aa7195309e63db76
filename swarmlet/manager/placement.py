"""Whether a node may run a task of a template: constraints, availability, platform.

Pure. What depends on the other tasks (resources, ports, spreading) is the scheduler's.
"""

from __future__ import annotations

import fnmatch
import functools
import ipaddress

from swarmlet.model import MACHINES, Availability, Node, NodeState, Placement, TaskTemplate
from swarmlet.model.validation import CONSTRAINT, EITHER
from swarmlet.quickclass import dataclass


@dataclass(frozen=True, slots=True)
class Constraint:
    key: str
    wanted: bool  # == or !=
    value: str

    def __str__(self) -> str:
        return f"{self.key}{'==' if self.wanted else '!='}{self.value}"


@functools.lru_cache(maxsize=1024)
def parse(text: str) -> tuple[Constraint, ...]:
    """Return the conditions of which a node has to meet one."""
    found = [CONSTRAINT.match(one) for one in text.split(EITHER)]
    assert None not in found, f"{text!r} passed validation but is not a constraint"
    parts = (match.groups() for match in found if match)
    return tuple(Constraint(key, operator == "==", value) for key, operator, value in parts)


def is_met(constraint: Constraint, node: Node) -> bool:
    """Docker's rules: a label that is missing equals nothing; values compare without case."""
    key = constraint.key
    if key == "node.ip":
        return _address_matches(constraint.value, node.facts.address) is constraint.wanted
    value = attribute(node, key)
    names = [] if value is None else [value]
    if key == "node.platform.arch" and value in MACHINES:
        names.append(MACHINES[value])  # Docker's own example is x86_64
    pattern = constraint.value.lower().replace("[", "[[]").replace("?", "[?]")  # only * is special
    matches = any(fnmatch.fnmatchcase(name.lower(), pattern) for name in names)
    return matches is constraint.wanted


def attribute(node: Node, key: str) -> str | None:
    """The value of *key* (node.labels.x, node.hostname, ...) on *node*; None without one."""
    match key.split(".", 2):
        case ["node", "id"]:
            return node.id
        case ["node", "hostname"]:
            return node.facts.hostname
        case ["node", "role"]:
            return node.role.value
        case ["node", "platform", "os"]:
            return node.facts.os
        case ["node", "platform", "arch"]:
            return node.facts.architecture
        case ["node", "labels", name]:
            return node.spec.labels.get(name)
        case ["engine", "labels", name]:
            return node.facts.engine_labels.get(name)
    return None


def _address_matches(pattern: str, address: str) -> bool:
    try:
        return ipaddress.ip_address(address) in ipaddress.ip_network(pattern, strict=False)
    except ValueError:
        return False


def unmet_constraint(placement: Placement, node: Node) -> str | None:
    """The first constraint of *placement* that *node* does not meet; platforms are one, too."""
    for text in placement.constraints:
        choice = parse(text)
        if not any(is_met(constraint, node) for constraint in choice):
            return f" {EITHER} ".join(map(str, choice))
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
    return not is_drained and not unmet_constraint(template.placement, node)


def may_start(template: TaskTemplate, node: Node) -> bool:
    """Whether *node* may be given a new task, its free resources aside."""
    return (
        node.state is NodeState.READY
        and node.spec.availability is Availability.ACTIVE
        and not unmet_constraint(template.placement, node)
    )
