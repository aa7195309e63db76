"""Which nodes a pod may run on is what a service's constraints say, and back."""

from __future__ import annotations

import itertools
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.manager.constraints import first_unmet
from swarmlet.model import (
    Node,
    NodeId,
    NodeSpec,
    Placement,
    Role,
)
from swarmlet.stack.document import Findings, Spot
from swarmlet.stack.kubernetes.nodeaffinity import read_constraints, write_constraints

KEYS, VALUES = "ab", "123"
RULES = st.one_of(
    st.fixed_dictionaries(
        {
            "key": st.sampled_from(KEYS),
            "operator": st.sampled_from(["In", "NotIn"]),
            "values": st.lists(st.sampled_from(VALUES), min_size=1, max_size=2, unique=True),
        }
    ),
    st.fixed_dictionaries(
        {"key": st.sampled_from(KEYS), "operator": st.sampled_from(["Exists", "DoesNotExist"])}
    ),
)
TERMS = st.lists(st.lists(RULES, min_size=1, max_size=3), min_size=1, max_size=3)
NODES = [
    {key: value for key, value in zip(KEYS, values, strict=True) if value}
    for values in itertools.product(["", *VALUES], repeat=len(KEYS))
]


def read(
    terms: list[dict[str, Any]], selector: dict[str, str] | None = None
) -> tuple[list[str], list[str]]:
    findings = Findings()
    constraints = read_constraints(selector or {}, Spot({"nodeSelectorTerms": terms}, findings))
    return constraints, [str(one) for one in findings.refusals]


def holds(rule: dict[str, Any], labels: dict[str, str]) -> bool:
    """As Kubernetes has it: a label that is missing is in no list."""
    value, values = labels.get(rule["key"]), rule.get("values", ())
    return {
        "In": value in values,
        "NotIn": value not in values,
        "Exists": value is not None,
        "DoesNotExist": value is None,
    }[str(rule["operator"])]


def takes(constraints: list[str], labels: dict[str, str]) -> bool:
    node = Node(id=NodeId("n"), spec=NodeSpec(role=Role.WORKER, labels=labels))
    return first_unmet(Placement(constraints=tuple(constraints)), node) is None


@given(TERMS)
def test_pods_run_where_kubernetes_would_run_them(terms: list[list[dict[str, Any]]]) -> None:
    constraints, refused = read([{"matchExpressions": rules} for rules in terms])
    assert refused == []
    for labels in NODES:
        wanted = any(all(holds(rule, labels) for rule in rules) for rules in terms)
        assert takes(constraints, labels) is wanted, (constraints, labels)


CONDITIONS = st.sampled_from([f"node.labels.{key}{how}" for key in KEYS for how in ("==1", "!=1")])
CHOICES = st.lists(CONDITIONS, min_size=1, max_size=2, unique=True).map(" || ".join)


@given(st.lists(CHOICES, max_size=4))
def test_constraints_come_back_from_kubernetes(constraints: list[str]) -> None:
    selector, terms = write_constraints(constraints)
    back, refused = read(terms, selector)
    assert refused == []
    for labels in NODES:
        assert takes(back, labels) is takes(constraints, labels), back
    selector, terms = write_constraints(back)
    again, _ = read(terms, selector)
    assert alternatives(again) == alternatives(back), "from then on nothing changes but their order"


def alternatives(constraints: list[str]) -> set[frozenset[str]]:
    return {frozenset(constraint.split(" || ")) for constraint in constraints}


def test_words_of_vendors() -> None:
    machines = {"key": "kubernetes.io/arch", "operator": "In", "values": ["amd64", "arm64"]}
    managers = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}
    either = "node.platform.arch==amd64 || node.platform.arch==arm64"
    assert read([{"matchExpressions": [machines, managers]}], {"disk": "ssd"}) == (
        ["node.labels.disk==ssd", either, "node.role==manager"],
        [],
    )
    assert read([], {"node-role.kubernetes.io/master": ""}) == (["node.role==manager"], [])


@pytest.mark.parametrize("constraint", ["node.role==worker", "node.id==abc", "engine.labels.a!=1"])
def test_constraints_that_kubernetes_does_not_have_come_back(constraint: str) -> None:
    selector, terms = write_constraints([constraint])
    assert read(terms, selector) == ([constraint], [])


def test_what_cannot_be_said_is_refused() -> None:
    assert (
        "cannot be a constraint"
        in read([{"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["4"]}]}])[1][0]
    )
    # Each of 7 terms has two labels of its own: 128 ways to choose one of each.
    many = [
        {"matchExpressions": [{"key": f"{x}{n}", "operator": "Exists"} for x in KEYS]}
        for n in range(7)
    ]
    assert "more than 64" in read(many)[1][0]
