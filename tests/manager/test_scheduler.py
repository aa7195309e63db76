"""Scheduler: what keeps tasks apart."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_network

import pytest

from swarmlet.cluster.session import HostView
from swarmlet.manager.hostconflicts import usable_host
from swarmlet.model import (
    HOST_NETWORK,
    Availability,
    ClusterSpec,
    ContainerTemplate,
    EndpointSpec,
    Global,
    NetworkAttachment,
    NodeId,
    OfflinePolicy,
    Placement,
    PortConfig,
    Protocol,
    PublishMode,
    Resources,
    ServiceId,
    TaskState,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
)
from swarmlet.network.host import HostObserver
from tests.manager.world import World, service_spec, with_task


@pytest.mark.parametrize("published", [0, 80])
def test_no_two_tasks_have_one_port_of_a_host(published: int) -> None:
    world = World(2)
    port = PortConfig(target=80, published=published, mode=PublishMode.HOST)
    spec = dataclasses.replace(service_spec(replicas=3), endpoint=EndpointSpec(ports=(port,)))
    spec = with_task(spec, networks=(NetworkAttachment(target=HOST_NETWORK),))
    web = world.add_service(spec)
    world.tick(5)
    assert len({task.node for task in world.running(web)}) == 2
    assert list(world.explanations.values()) == ["no suitable node (host port in use on 2 nodes)"]


def test_each_task_gets_free_ports_of_its_node_where_none_is_named() -> None:
    world = World(2)
    ports = tuple(PortConfig(target=target, mode=PublishMode.HOST) for target in (80, 443))
    named = PortConfig(target=22, published=32769, mode=PublishMode.HOST)
    spec = dataclasses.replace(service_spec(replicas=5), endpoint=EndpointSpec(ports=ports))
    other = dataclasses.replace(service_spec("named", 2), endpoint=EndpointSpec(ports=(named,)))
    world.add_service(other)
    world.tick(5)
    web = world.add_service(spec)
    world.tick(5)
    tasks = world.running(web)
    assert len(tasks) == 5
    given = [(t.node, p.published) for t in tasks for p in world.state.ports_of(t)]
    assert len(set(given)) == 10, "no two on one node are the same"
    assert all(port >= 32768 and port != 32769 for _, port in given)
    assert [port.published for port in world.state.services[web].ports] == [0, 0]


@pytest.mark.parametrize(
    ("reserved", "given"),
    [
        (((32771, 32780), (80, 32768), (32772, 32773), (9, 1)), [32769, 32770, 32781]),
        (((0, 60998), (61000, 1 << 40)), [60999, 32768, 32769]),
    ],
)
def test_ports_that_a_host_has_reserved_are_chosen_last(reserved, given) -> None:
    world = World(1)
    world.hosts[NodeId("n1")] = usable_host(HostView(reserved=reserved))
    ports = tuple(PortConfig(target=target, mode=PublishMode.HOST) for target in (80, 81, 82))
    spec = dataclasses.replace(service_spec(replicas=1), endpoint=EndpointSpec(ports=ports))
    web = world.add_service(spec)
    world.tick(5)
    (task,) = world.running(web)
    assert [port.published for port in world.state.ports_of(task)] == given


def test_a_port_of_a_host_is_free_when_the_tasks_of_the_removed_service_have_ended() -> None:
    world = World(1)
    port = PortConfig(target=80, published=80, mode=PublishMode.HOST)
    spec = dataclasses.replace(service_spec(replicas=1), endpoint=EndpointSpec(ports=(port,)))
    old = world.add_service(spec)
    world.tick(5)
    assert world.running(old)
    world.remove_service(old)
    new = world.add_service(spec)
    world.look()
    assert list(world.explanations.values()) == ["no suitable node (host port in use on 1 node)"]
    world.tick(5)
    assert world.running(new)


def test_on_the_hosts_network_the_old_task_makes_room_first() -> None:
    world = World(1)
    spec = dataclasses.replace(
        service_spec(replicas=1), update=UpdateConfig(order=UpdateOrder.START_FIRST)
    )
    spec = with_task(spec, networks=(NetworkAttachment(target=HOST_NETWORK),))
    web = world.add_service(spec)
    world.tick(5)
    world.update(web, with_task(spec, force_update=1))
    for _ in range(20):
        world.tick(1)
        assert len(world.running(web)) <= 1
    assert world.running(web)[0].spec_version == 2


@pytest.mark.parametrize("idle", [0, 1000])
def test_preferences_spread_over_the_values_of_a_label_and_over_their_nodes(idle: int) -> None:
    world = World(5)
    for name, floor in (("n1", "1"), ("n2", "1"), ("n3", "1"), ("n4", "2"), ("n5", "2")):
        spec = dataclasses.replace(world.state.nodes[NodeId(name)].spec, labels={"floor": floor})
        world.edit_node(name, spec=spec)
    world.drain("n5")
    placement = Placement(spread=("node.labels.none",) * idle + ("node.labels.floor",))
    web = world.add_service(with_task(service_spec(replicas=6), placement=placement))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2", "n3", "n4", "n4", "n4"]


def test_a_branch_that_is_full_leaves_the_rest_to_the_others() -> None:
    world = World(3)
    placement = Placement(spread=("node.hostname",), max_replicas_per_node=2)
    web = world.add_service(with_task(service_spec(replicas=8), placement=placement))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n1", "n2", "n2", "n3", "n3"]
    text = "no suitable node (max replicas per node on 3 nodes)"
    assert list(world.explanations.values()) == [text] * 2


def test_what_failed_in_one_version_does_not_keep_the_next_one_away() -> None:
    world = World(2)
    world.broken.add("busybox:2")
    web = world.add_service(service_spec(replicas=2, image="busybox:2"))
    world.tick(60)
    world.update(web, service_spec(replicas=2))
    world.tick(60)
    assert world.nodes_of(web) == ["n1", "n2"]


def test_tasks_go_where_the_kernel_speaks_the_protocol_of_their_ports() -> None:
    world = World(3)
    first, second, third = world.state.nodes
    without = HostView(lacks=("sctp",))
    world.hosts = {first: without, third: without}
    port = PortConfig(target=5000, published=5000, protocol=Protocol.SCTP)
    endpoint = EndpointSpec(ports=(port,))
    web = world.add_service(dataclasses.replace(service_spec(replicas=2), endpoint=endpoint))
    world.tick(3)
    assert world.nodes_of(web) == [second, second]
    world.hosts[second] = without
    signal = dataclasses.replace(
        service_spec("signal"),
        endpoint=EndpointSpec(ports=(dataclasses.replace(port, published=5001),)),
    )
    world.add_service(signal)
    world.tick(3)
    assert set(world.explanations.values()) == {
        "no suitable node (no SCTP in the kernel on 3 nodes)"
    }


def test_tasks_go_where_their_devices_are_and_share_none_of_their_own() -> None:
    world = World(3)
    first, second, _ = world.state.nodes
    world.hosts = {
        first: HostView(devices=("nvidia.com/gpu:1", "nvidia.com/gpu=0")),
        second: HostView(devices=("nvidia.com/gpu:2", "nvidia.com/gpu=0", "nvidia.com/gpu=1")),
    }

    def service(name: str, device: str, replicas: int) -> ServiceId:
        container = ContainerTemplate(image="a", devices=(device,))
        return world.add_service(
            with_task(service_spec(name, replicas=replicas), container=container)
        )

    named = service("named", "nvidia.com/gpu=1", 2)
    own = service("own", "gpu:1", 4)
    world.tick(5)
    assert set(world.nodes_of(named)) == {second}
    assert sorted(world.nodes_of(own)) == sorted([first, second, second])
    (text,) = world.explanations.values()
    assert text == (
        "no suitable node (insufficient nvidia.com/gpu on 2 nodes, no device gpu:1 on 1 node)"
    )


@pytest.fixture
def small_bridges(monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.manager.filters.SANDBOXES_MAX", 3)


@pytest.mark.usefixtures("small_bridges")
def test_tasks_wait_while_the_bridges_of_all_hosts_are_full() -> None:
    world = World(1)
    on_host = with_task(service_spec("first"), networks=(NetworkAttachment(target=HOST_NETWORK),))
    world.add_service(on_host)
    world.tick(5)
    web = world.add_service(service_spec(replicas=4))
    world.tick(5)
    world.add_service(dataclasses.replace(on_host, name="last"))
    world.tick(5)
    assert len(world.running()) == 9
    text = "no suitable node (too many containers on networks on 1 node)"
    assert list(world.explanations.values()) == [text]
    world.update(web, service_spec(replicas=4, image="busybox:2"))
    world.tick(60)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert world.images(web) == ["busybox:2"] * 3
    world.add_node("n2")
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n1", "n1", "n2"]


@pytest.mark.usefixtures("small_bridges")
def test_a_pinned_task_does_not_leave_its_data_for_a_full_bridge() -> None:
    world = World(1)
    config = UpdateConfig(order=UpdateOrder.START_FIRST)
    spec = dataclasses.replace(service_spec(), offline=OfflinePolicy.PIN, update=config)
    web = world.add_service(spec)
    world.tick(5)
    world.add_node("n2")
    world.update(web, with_task(spec, force_update=1))
    world.tick(20)
    assert world.nodes_of(web) == ["n1"] * 3
    text = "waits for its node n1 (too many containers on networks)"
    assert list(world.explanations.values()) == [text]


@pytest.mark.parametrize(
    ("faulty", "history", "lasts", "end"),
    [
        (3, 5, 0, TaskState.REJECTED),
        (1, 1, 0, TaskState.REJECTED),
        (2, 5, 100, TaskState.FAILED),
    ],
    ids=["several nodes", "short history", "slow failures"],
)
def test_a_task_that_fails_again_and_again_finds_the_sound_node(faulty, history, lasts, end):
    world = World(faulty + 1)
    assert world.state.cluster
    world.write(dataclasses.replace(world.state.cluster, spec=ClusterSpec(task_history=history)))
    sound = max(world.state.nodes)
    web = world.add_service(service_spec(replicas=1))
    for _ in range(900):
        world.tick()
        for task in world.tasks(web):
            if task.node != sound and world.now >= task.created_at + lasts:
                world.observe(task.id, end)
    assert world.nodes_of(web) == [sound]


def test_a_global_service_gets_its_room_on_a_new_node_before_replicas_that_wait() -> None:
    world = World(1)
    spec = with_task(service_spec(), reservations=Resources(memory_bytes=400 << 20))
    watch = world.add_service(dataclasses.replace(spec, name="watch", mode=Global()))
    world.tick(5)
    web = world.add_service(spec)
    world.tick(5)
    world.add_node("n2")
    world.tick(5)
    assert world.nodes_of(watch) == world.nodes_of(web) == ["n1", "n2"]


@pytest.mark.parametrize(("subnet", "by_hand"), [("10.9.0.0/20", 1018), ("10.9.0.0/29", 3)])
async def test_tasks_get_what_a_host_has_left_of_its_bridge(subnet, by_hand, tmp_path) -> None:
    around = HostObserver(ip_network(subnet), tmp_path)
    around.sandboxes = by_hand
    world = World(2)
    world.hosts[NodeId("n1")] = usable_host(await around.look())
    web = world.add_service(service_spec(replicas=6))
    world.tick(5)
    assert world.nodes_of(web) == ["n1"] * 2 + ["n2"] * 4


@pytest.mark.parametrize("key", ["node.labels.Zone", "Node.Labels.Zone"])
@pytest.mark.parametrize("availability", [Availability.ACTIVE, Availability.PAUSE])
def test_a_second_replica_goes_to_the_other_zone(key: str, availability: Availability) -> None:
    world = World(3)
    for node, zone in zip(world.state.nodes.values(), "aab", strict=True):
        world.edit_node(node.id, spec=dataclasses.replace(node.spec, labels={"Zone": zone}))
    placement = Placement(spread=(key,))
    web = world.add_service(with_task(service_spec(replicas=1), placement=placement))
    world.tick(5)
    world.drain("n1", availability)
    world.update(web, with_task(service_spec(replicas=2), placement=placement))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n3"]


@pytest.mark.parametrize("ailing", [HostView(disk_fault="read-only"), HostView(lacks_address=True)])
@pytest.mark.parametrize("spread", [(), ("node.labels.floor",)])
def test_an_ailing_node_gets_only_what_fits_nowhere_else(ailing, spread):
    world = World(3)
    for floor, node in enumerate(list(world.state.nodes.values())):
        spec = dataclasses.replace(node.spec, labels={"floor": str(floor)})
        world.write(dataclasses.replace(node, spec=spec))
    first, second, third = world.state.nodes
    world.hosts = {first: usable_host(ailing)}

    def nodes_of(name, replicas, **placement):
        placed = Placement(spread=spread, **placement)
        id_ = world.add_service(with_task(service_spec(name, replicas=replicas), placement=placed))
        world.tick(3)
        return sorted(world.nodes_of(id_))

    assert nodes_of("web", 4) == [second, second, third, third]
    assert nodes_of("apart", 3, max_replicas_per_node=1) == [first, second, third]
    world.hosts = dict.fromkeys(world.state.nodes, ailing)
    assert nodes_of("anyway", 3) == [first, second, third]
