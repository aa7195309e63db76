"""Placement: tasks run on the platforms that their service names."""

from __future__ import annotations

import dataclasses

import pytest

from swarmlet.api.convert.service import read_service_spec
from swarmlet.model import NodeId, Placement
from swarmlet.model.validation import check_service
from tests.manager.world import World, service_spec, with_task


def placed(*platforms: dict[str, str]) -> tuple[set[str], set[str]]:
    """Of n1 (amd64), n2 (arm64) and n3 (arm), the nodes that get tasks; and why tasks wait."""
    world = World(3)
    for name, architecture in (("n2", "arm64"), ("n3", "arm")):
        facts = world.state.nodes[NodeId(name)].facts
        world.edit_node(name, facts=dataclasses.replace(facts, architecture=architecture))
    template = {"ContainerSpec": {"Image": "busybox"}, "Placement": {"Platforms": list(platforms)}}
    asked = read_service_spec({"Name": "web", "TaskTemplate": template})
    web = world.add_service(with_task(service_spec(replicas=4), placement=asked.task.placement))
    world.tick(5)
    return {task.node for task in world.running(web)}, set(world.explanations.values())


@pytest.mark.parametrize(
    ("platforms", "nodes"),
    [
        ([{"OS": "linux", "Architecture": "arm64"}], {"n2"}),
        ([{"Architecture": "aarch64"}], {"n2"}),
        ([{"Architecture": "armv7l"}], {"n3"}),  # as `node inspect` has it
        ([{"Architecture": "x86_64"}, {"OS": "windows", "Architecture": "arm64"}], {"n1"}),
        ([{"OS": "linux"}], {"n1", "n2", "n3"}),
    ],
)
def test_tasks_run_only_on_nodes_of_their_platforms(
    platforms: list[dict[str, str]], nodes: set[str]
) -> None:
    assert placed(*platforms) == (nodes, set())


def test_tasks_for_a_platform_that_no_node_has_say_so() -> None:
    why = "no suitable node (constraint platform linux/riscv64 on 3 nodes)"
    assert placed({"OS": "linux", "Architecture": "riscv64"}) == (set(), {why})


@pytest.mark.parametrize("value", ["Xeon(R) E5", "[ab]", "?", "^a$", "shop\\till"])
def test_signs_in_the_value_of_a_constraint_stand_for_themselves(value: str) -> None:
    world = World(2)
    for node, label in zip(world.state.nodes.values(), ("a", value), strict=True):
        world.edit_node(node.id, spec=dataclasses.replace(node.spec, labels={"x": label}))
    spec = with_task(service_spec(), placement=Placement(constraints=(f"node.labels.x=={value}",)))
    check_service(spec)
    web = world.add_service(spec)
    world.tick(5)
    assert world.nodes_of(web) == ["n2"] * 3
