"""Which nodes a pod may run on: Kubernetes' selectors and affinity as constraints, and back. Pure.

All constraints have to hold, and of one it is enough that an alternative does (`a==1 || b==2`).
Kubernetes has it the other way round: of several terms one is enough, of which all has to hold.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from swarmlet.model.validation import CONSTRAINTS_MAX, EITHER
from swarmlet.stack.document import Spot, text_of

#: Labels that Kubernetes gives to each node, and what a constraint calls them.
NODE_LABELS = {
    "kubernetes.io/hostname": "node.hostname",
    "kubernetes.io/arch": "node.platform.arch",
    "kubernetes.io/os": "node.platform.os",
}
OUR_LABELS = {ours: theirs for theirs, ours in NODE_LABELS.items()}
#: What a constraint asks for besides, which no label of Kubernetes is.
OWN = ("node.id", "node.ip", "engine.labels.")
#: Labels of the nodes that run Kubernetes itself, as managers do here. They have no value.
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
MANAGERS = (CONTROL_PLANE, "node-role.kubernetes.io/master")
NAME_FIELD = "metadata.name"
#: Stands for an empty value, which a constraint cannot have. Such labels only mark a node's role.
ANY_VALUE = "*"
#: Of a term: the label, the operator and the values.
Rule = tuple[str, str, tuple[str, ...]]


def node_label(key: str) -> str:
    """What a constraint calls the label *key* of Kubernetes."""
    return key if key.startswith(OWN) else NODE_LABELS.get(key, f"node.labels.{key}")


def kubernetes_label(label: str) -> str:
    """The reverse of node_label()."""
    return OUR_LABELS.get(label, label.removeprefix("node.labels."))


def read_constraints(selector: Mapping[str, Any], required: Spot) -> list[str]:
    """The constraints of a nodeSelector, and of the node affinity that is *required*."""
    constraints = [
        "node.role==manager"
        if key in MANAGERS
        else f"{node_label(key)}=={text_of(value) or ANY_VALUE}"
        for key, value in selector.items()
    ]
    terms = [
        [clause for rule in _requirements(term) for clause in _clauses(rule)]
        for term in required.at("nodeSelectorTerms").each()
    ]
    clauses = _choices(terms)
    if clauses is None:
        required.refuse(f"means more than {CONSTRAINTS_MAX} constraints; write fewer terms")
    return constraints + [f" {EITHER} ".join(clause) for clause in clauses or () if clause]


def _requirements(term: Spot) -> list[Spot]:
    fields = list(term.at("matchFields").each())
    for key in (rule.at("key") for rule in fields):
        if key.text() != NAME_FIELD:
            key.refuse(f"must be {NAME_FIELD}, the only field by which nodes can be selected")
    return [*term.at("matchExpressions").each(), *fields]


def _clauses(rule: Spot) -> list[tuple[str, ...]]:
    """What has to hold, each with its alternatives."""
    key, values = rule.at("key").text(), [text or ANY_VALUE for text in rule.at("values").texts()]
    label = "node.hostname" if key == NAME_FIELD else node_label(key)
    match rule.at("operator").text():
        case "Exists":
            return [("node.role==manager" if key in MANAGERS else f"{label}==*",)]
        case "DoesNotExist":
            return [("node.role==worker" if key in MANAGERS else f"{label}!=*",)]
        case "In" if values:
            return [tuple(f"{label}=={value}" for value in values)]
        case "NotIn" if values:
            return [(f"{label}!={value}",) for value in values]
    rule.refuse("cannot be a constraint; write In or NotIn with values, Exists or DoesNotExist")
    return []


def _choices[T](groups: Iterable[Iterable[tuple[T, ...]]]) -> list[tuple[T, ...]] | None:
    """Each way to join one tuple of every group, but for those that hold another; None: too many.

    So `(a and b) or c` becomes `(a or c) and (b or c)`, and the other way round.
    """
    found: list[tuple[T, ...]] = [()]
    for group in groups:
        pairs = itertools.product(found, group)
        joined = {frozenset(one + other): tuple(dict.fromkeys(one + other)) for one, other in pairs}
        if len(joined) > CONSTRAINTS_MAX**2:
            return None
        found = [way for key, way in joined.items() if not any(other < key for other in joined)]
        if len(found) > CONSTRAINTS_MAX:
            return None
    return found


def write_constraints(constraints: Iterable[str]) -> tuple[dict[str, str], list[dict[str, Any]]]:
    """The nodeSelector, and the terms of the node affinity, that mean *constraints*.

    What would take too many terms is left out.
    """
    selector: dict[str, str] = {}
    choices: list[list[tuple[Rule]]] = []
    for constraint in constraints:
        (first, *more) = rules = _rules(constraint)
        key, operator, values = first
        if not more and operator == "In" and len(values) == 1:
            selector[key] = values[0]
        else:
            choices.append([(rule,) for rule in rules])
    return selector, [
        {"matchExpressions": [_expression(*rule) for rule in rules]}
        for rules in _choices(choices) or ()
        if rules
    ]


def _expression(key: str, operator: str, values: Sequence[str]) -> dict[str, Any]:
    return {"key": key, "operator": operator, **({"values": list(values)} if values else {})}


def _rules(constraint: str) -> list[Rule]:
    """The alternatives of *constraint*; a rule can say several of one label."""
    rules: list[Rule] = []
    for text in constraint.split(EITHER):
        label, operator, value = (part.strip() for part in re.split("(==|!=)", text, maxsplit=1))
        key, equal = kubernetes_label(label), operator == "=="
        if label == "node.role":
            key, equal, value = CONTROL_PLANE, (value == "manager") is equal, "*"
        if value == "*":
            rules.append((key, "Exists" if equal else "DoesNotExist", ()))
        elif not equal:
            rules.append((key, "NotIn", (value,)))
        elif rules and rules[-1][:2] == (key, "In"):
            rules[-1] = (key, "In", (*rules[-1][2], value))
        else:
            rules.append((key, "In", (value,)))
    return rules
