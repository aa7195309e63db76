"""What only a newer release knows is used when every manager has it, and no sooner."""

from __future__ import annotations

import dataclasses
from functools import partial

import pytest

from swarmlet.cluster.state import SCHEMA, SINCE, ClusterState, Draft
from swarmlet.cluster.store import COMMAND_FORMAT, Store
from swarmlet.manager import attachments, levels, networks
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.errors import ControlError, Denied
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.writer import Writer
from swarmlet.model import (
    Cluster,
    ClusterId,
    Config,
    ContainerEndpoint,
    ContainerTemplate,
    Endpoint,
    EndpointSpec,
    FileReference,
    Healthcheck,
    Network,
    NetworkSpec,
    NodeId,
    NodeSpec,
    Placement,
    PortConfig,
    Role,
    Table,
)
from swarmlet.model.specs import Subnet
from swarmlet.util.codec import BadMessage, pack
from tests.manager.leading import lead
from tests.manager.world import World, on_network, service_spec, with_task


def world_of(*schemas: int, level: int) -> World:
    """Managers n1, n2, ..., and one worker of the first release."""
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


def test_networks_with_what_an_older_leader_would_pass_over_wait_for_its_upgrade() -> None:
    def create(level: int) -> str:
        world = world_of(SCHEMA, level, level=level)
        allocator = Allocator(world.state, world.rng)
        spec = NetworkSpec(name="six", ipv6=True)
        return networks.create(
            world.state, Draft(world.state), spec, allocator, lead(world)
        ).subnet_ipv6

    assert create(SCHEMA).endswith("::/64")
    with pytest.raises(ControlError, match=r"IPv6, .* upgrade n2 first"):
        create(levels.POOLS - 1)


@pytest.mark.parametrize(
    "container",
    [
        ContainerTemplate(image="a", ready_check=Healthcheck(test=("CMD", "true"))),
        ContainerTemplate(image="a", healthcheck=Healthcheck(test=("CMD-SHELL", "grpc://:9"))),
    ],
)
def test_a_ready_check_is_for_nodes_that_ask_it(container: ContainerTemplate) -> None:
    spec = with_task(service_spec(replicas=4), container=container)
    with pytest.raises(ControlError, match=r"ready checks.* upgrade n1 first"):
        levels.check_service(world_of(levels.CHECKS - 1, level=levels.CHECKS - 1).state, spec)
    world = world_of(SCHEMA, level=SCHEMA)
    web = world.add_service(spec)
    world.tick(5)
    assert {task.node for task in world.running(web)} == {"n1"}, "n2 is of the first release"


def test_a_port_at_an_ipv6_address_waits_for_the_last_worker_too() -> None:
    endpoint = EndpointSpec(ports=(PortConfig(target=80, ip="fd00::1"),))
    spec = dataclasses.replace(service_spec(), endpoint=endpoint)
    with pytest.raises(ControlError, match=r"IPv6 address .* upgrade n2 first"):
        levels.check_service(world_of(SCHEMA, level=SCHEMA).state, spec)


@pytest.mark.parametrize("kind", ["secrets", "configs"])
def test_a_target_that_climbs_waits_for_the_last_worker_too(kind: str) -> None:
    def check(target: str) -> None:
        files = {kind: (FileReference(id="a", name="a", target=target),)}
        container = ContainerTemplate(image="a", **files)  # type: ignore[arg-type]
        levels.check_service(world.state, with_task(service_spec(), container=container))

    world = world_of(SCHEMA, level=SCHEMA)
    give_worker(world, SCHEMA)
    check("../a")
    give_worker(world, levels.CLIMBING_TARGETS - 1)
    check("..a")
    with pytest.raises(ControlError, match=r"targets with '\.\.' .* upgrade n2 first"):
        check("../a")


def test_a_target_that_climbs_keeps_tasks_off_an_older_node_that_joins_later() -> None:
    files = (FileReference(id="a", name="a", target="../a"),)
    container = ContainerTemplate(image="a", configs=files)
    world = world_of(SCHEMA, level=SCHEMA)
    web = world.add_service(with_task(service_spec(replicas=4), container=container))
    world.tick(5)
    assert {task.node for task in world.running(web)} == {"n1"}, "n2 is of the first release"


def test_a_secret_variable_is_for_nodes_that_fill_it_in() -> None:
    files = (FileReference(id="a", name="a", target="a"),)
    container = ContainerTemplate(image="a", secrets=files, env=('A={{secret "a"}}',))
    spec = with_task(service_spec(replicas=4), container=container)
    before = levels.SAFE_DEFAULTS - 1
    with pytest.raises(ControlError, match=r"secrets as variables .* upgrade n2 first"):
        levels.check_service(world_of(SCHEMA, before, level=before).state, spec)
    world = world_of(SCHEMA, level=SCHEMA)
    give_worker(world, before)
    levels.check_service(world.state, spec)
    web = world.add_service(spec)
    world.tick(5)
    assert {task.node for task in world.running(web)} == {"n1"}


def create_network(spec: NetworkSpec, world: World) -> Network:
    draft, allocator = Draft(world.state), Allocator(world.state, world.rng)
    made = networks.create(world.state, draft, spec, allocator, lead(world))
    world.commit(draft.change())
    return made


def test_a_network_on_the_lan_is_for_nodes_that_would_not_make_an_overlay_of_it() -> None:
    options = {"parent": "eth0"}
    spec = NetworkSpec(name="lan", driver="ipvlan", subnet="10.1.0.0/24", options=options)
    with pytest.raises(ControlError, match=r"macvlan and ipvlan .* upgrade n2 first"):
        create_network(spec, world_of(SCHEMA, levels.LANS - 1, level=levels.LANS - 1))
    world = world_of(SCHEMA, level=SCHEMA)
    web = world.add_service(on_network(service_spec(replicas=4), create_network(spec, world)))
    world.tick(5)
    assert {task.node for task in world.running(web)} == {"n1"}, "n2 is of the first release"


def test_the_flag_of_an_ipvlan_is_for_nodes_that_follow_it() -> None:
    options = {"parent": "eth0", "ipvlan_flag": "private"}
    spec = NetworkSpec(name="lan", driver="ipvlan", subnet="10.1.0.0/24", options=options)
    world = world_of(SCHEMA, level=SCHEMA)
    give_worker(world, levels.IPVLAN_FLAGS - 1)
    with pytest.raises(ControlError, match=r"ipvlan_flag .* upgrade n2 first"):
        create_network(spec, world)
    give_worker(world, SCHEMA)
    lan = create_network(spec, world)
    give_worker(world, levels.IPVLAN_FLAGS - 1)  # as one that joins later
    web = world.add_service(on_network(service_spec(replicas=4), lan))
    world.tick(5)
    assert {task.node for task in world.running(web)} == {"n1"}


def test_a_network_of_several_subnets_is_for_nodes_that_know_all_of_them() -> None:
    more = (Subnet(subnet="10.2.0.0/24"),)
    spec = NetworkSpec(name="wide", subnet="10.1.0.0/24", more=more, attachable=True)
    create = partial(create_network, spec)
    with pytest.raises(ControlError, match=r"several subnets .* upgrade n2 first"):
        create(world_of(SCHEMA, levels.SUBNETS - 1, level=levels.SUBNETS - 1))
    world = world_of(SCHEMA, level=SCHEMA)
    wide = create(world)
    assert [one.gateway for one in wide.subnets] == ["10.1.0.1", "10.2.0.1"]
    web = world.add_service(on_network(service_spec(replicas=4), wide))
    world.tick(5)
    assert {task.node for task in world.running(web)} == {"n1"}, "n2 is of the first release"
    asked = ContainerEndpoint(
        id="c",
        container="c",
        node=NodeId("n2"),
        endpoint=Endpoint(network=wide.id, address="", mac=""),
    )
    with pytest.raises(Denied, match="older release, which knows one subnet a network; upgrade"):
        attachments.put(world.state, Draft(world.state), asked, Allocator(world.state, world.rng))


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


def test_brackets_in_a_constraint_wait_for_the_last_manager() -> None:
    spec = with_task(service_spec(), placement=Placement(constraints=("node.labels.a==(b)",)))
    levels.check_service(world_of(SCHEMA, level=SCHEMA).state, spec)
    older = levels.CONSTRAINT_SIGNS - 1
    with pytest.raises(ControlError, match="upgrade n2 first"):
        levels.check_service(world_of(SCHEMA, older, level=older).state, spec)
