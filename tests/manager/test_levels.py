"""What only a newer release knows is used when every manager has it, and no sooner."""

from __future__ import annotations

import dataclasses

import pytest

from swarmlet.api.convert.node import write_node
from swarmlet.cluster.state import SCHEMA, ClusterState, Draft
from swarmlet.cluster.store import COMMAND_FORMAT, Store
from swarmlet.manager import levels, networks
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.errors import ControlError
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.writer import Writer
from swarmlet.model import (
    Cluster,
    ClusterId,
    Config,
    Global,
    Network,
    NetworkSpec,
    NodeId,
    NodeSpec,
    Replicated,
    Role,
    Table,
    UpdatePhase,
)
from swarmlet.model.objects import SINCE
from swarmlet.util.codec import BadMessage, pack
from tests.api.fakecluster import H1, H3, FakeCluster
from tests.manager.leading import lead
from tests.manager.test_update_slots import started, update
from tests.manager.world import World


def world_of(*schemas: int, level: int) -> World:
    """Managers n1, n2, ..., and one worker of the previous release."""
    world = World(len(schemas) + 1)
    assert world.state.cluster is not None
    world.write(dataclasses.replace(world.state.cluster, level=level))
    for number, schema in enumerate(schemas, 1):
        node = world.state.nodes[NodeId(f"n{number}")]
        facts = dataclasses.replace(node.facts, schema=schema)
        world.write(dataclasses.replace(node, spec=NodeSpec(role=Role.MANAGER), facts=facts))
    return world


def give_worker(world: World, schema: int) -> None:
    """Give the worker of a world with one manager another release."""
    node = world.state.nodes[NodeId("n2")]
    world.write(dataclasses.replace(node, facts=dataclasses.replace(node.facts, schema=schema)))


def level_after(*schemas: int, level: int) -> int | None:
    step = levels.next_step(lead(world_of(*schemas, level=level)).view)
    return step.cluster.level if step.cluster is not None else None


def test_the_level_rises_with_the_last_manager_and_never_falls() -> None:
    assert level_after(SCHEMA, SCHEMA - 1, SCHEMA, level=SCHEMA - 1) is None
    assert level_after(SCHEMA, SCHEMA, SCHEMA, level=SCHEMA - 1) == SCHEMA
    assert level_after(SCHEMA, SCHEMA - 1, level=SCHEMA) is None
    # This leader cannot speak for what it does not know itself.
    assert level_after(SCHEMA + 1, SCHEMA + 1, level=SCHEMA - 1) == SCHEMA


def create_network(spec: NetworkSpec, world: World) -> Network:
    draft, allocator = Draft(world.state), Allocator(world.state, world.rng)
    made = networks.create(world.state, draft, spec, allocator, lead(world))
    world.commit(draft.change())
    return made


async def test_a_table_that_an_older_manager_does_not_know_waits_for_its_upgrade(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(SINCE, Table.CONFIG, SCHEMA)

    async def create(leadership: Leadership) -> None:
        def write(state: ClusterState, draft: Draft) -> str:
            draft.put(Config(id="c", name="c", data=b"x"))
            return "c"

        await Writer(leadership).write(write)

    mixed = lead(world_of(SCHEMA, SCHEMA - 1, level=SCHEMA - 1))
    with pytest.raises(ControlError, match=r"configs can .* upgrade n2 first"):
        await create(mixed)
    assert not mixed.store.state.rows(Table.CONFIG)
    upgraded = lead(world_of(SCHEMA, SCHEMA, level=SCHEMA))
    await create(upgraded)
    assert upgraded.store.state.rows(Table.CONFIG)


def test_a_node_of_an_older_release_becomes_no_manager() -> None:
    state = world_of(SCHEMA, level=SCHEMA).state
    levels.refuse_as_manager(state, state.nodes[NodeId("n1")])
    with pytest.raises(ControlError, match="node n2 has an older release"):
        levels.refuse_as_manager(state, state.nodes[NodeId("n2")])


def test_a_manager_that_was_downgraded_does_not_misread_the_state() -> None:
    """It would take changes for nonsense that the others apply."""
    draft = Draft(ClusterState())
    draft.put(Cluster(id=ClusterId("c"), level=SCHEMA + 1))
    store = Store()
    with pytest.raises(BadMessage, match=f"level {SCHEMA + 1}, not {SCHEMA}"):
        store.apply(1, 0, 1, COMMAND_FORMAT + pack(draft.change()))
    assert store.state == ClusterState()


@pytest.mark.parametrize("mode", [Global(), Replicated(2)])
def test_an_outdated_node_keeps_its_tasks_and_gets_no_new_ones(mode: Global | Replicated) -> None:
    world = World(2)
    web = started(world, mode=mode)
    before = world.running(web)
    give_worker(world, levels.OLDEST - 1)
    new = started(world, name="new", mode=mode)
    assert world.running(web) == before
    assert set(world.nodes_of(new)) == {"n1"}


def test_an_update_reaches_an_outdated_node_when_that_has_been_upgraded() -> None:
    world = World(2)
    web = started(world, mode=Global())
    give_worker(world, levels.OLDEST - 1)
    update(world, web)
    world.tick(30)
    assert (world.phase(web), world.nodes_of(web)) == (UpdatePhase.COMPLETED, ["n1", "n2"])
    assert world.images(web).count("busybox:2") == 1
    give_worker(world, SCHEMA)
    world.edit_node("n2", updated_at=world.now)
    world.tick(30)
    assert world.images(web) == ["busybox:2"] * 2


@pytest.mark.parametrize(("schema", "shown"), [(levels.OLDEST, None), (7, "too old")])
def test_an_outdated_node_is_named_in_its_status(schema: int, shown: str | None) -> None:
    view = FakeCluster().view
    node = view.state.nodes[H3]
    node = dataclasses.replace(node, facts=dataclasses.replace(node.facts, schema=schema))
    assert write_node(node, view, H1, {})["Status"].get("Release") == shown
