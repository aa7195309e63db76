"""A witness gets no task, and no update turns it into a node that does."""

from __future__ import annotations

import dataclasses

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.manager import witnesses
from swarmlet.manager.errors import BadRequest
from swarmlet.model import Availability, Global, NodeId, NodeSpec, Role
from tests.manager.leading import lead
from tests.manager.test_control import control_of
from tests.manager.world import World, service_spec

WITNESS = NodeId("n3")


def with_witness(level: int = SCHEMA, role: Role = Role.MANAGER) -> World:
    world = World(3)
    assert world.state.cluster is not None
    world.write(dataclasses.replace(world.state.cluster, level=level))
    for node in list(world.state.nodes.values()):
        facts = dataclasses.replace(node.facts, schema=level)
        world.write(dataclasses.replace(node, spec=NodeSpec(role=role), facts=facts))
    world.write(witnesses.admit(world.state.nodes[WITNESS]))
    return world


def test_no_task_goes_to_a_witness_even_when_the_other_nodes_are_lost() -> None:
    world = with_witness()
    web = world.add_service(service_spec(replicas=4))
    agent = world.add_service(dataclasses.replace(service_spec("agent"), mode=Global()))
    world.tick(10)
    assert world.nodes_of(web) == ["n1", "n1", "n2", "n2"]
    assert world.nodes_of(agent) == ["n1", "n2"]
    world.lose("n1")
    world.lose("n2")
    world.tick(60)
    assert WITNESS not in {task.node for task in world.state.tasks.values()}


def test_a_witness_needs_a_manager_token() -> None:
    with pytest.raises(BadRequest, match="needs a manager token"):
        with_witness(role=Role.WORKER)


async def test_it_stays_a_witness_whatever_spec_a_client_sends() -> None:
    world = with_witness()
    control, node = control_of(lead(world)), world.state.nodes[WITNESS]
    for role in Role.WORKER, Role.MANAGER:
        spec = NodeSpec(role=role, labels={"a": "b"}, availability=Availability.DRAIN)
        node = await control.update_node(WITNESS, spec, version=node.version)
        assert node.witness
        for availability in Availability.ACTIVE, Availability.PAUSE:
            wanted = dataclasses.replace(spec, availability=availability)
            with pytest.raises(BadRequest, match="n3 is a witness"):
                await control.update_node(WITNESS, wanted, version=node.version)


async def test_only_an_explicit_request_makes_or_ends_a_witness() -> None:
    world = with_witness()
    control, node = control_of(lead(world)), world.state.nodes[WITNESS]
    active = NodeSpec(role=Role.MANAGER)
    node = await control.update_node(WITNESS, active, version=node.version, witness=False)
    assert (node.witness, node.spec) == (False, active)
    worker = NodeSpec(role=Role.WORKER, availability=Availability.DRAIN)
    for spec, refusal in (active, "runs no tasks"), (worker, "only a manager"):
        with pytest.raises(BadRequest, match=refusal):
            await control.update_node(WITNESS, spec, version=node.version, witness=True)
    drained = dataclasses.replace(worker, role=Role.MANAGER)
    node = await control.update_node(WITNESS, drained, version=node.version, witness=True)
    assert node.witness
