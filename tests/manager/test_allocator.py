"""Allocator: nothing is given twice, nothing is lost."""

from __future__ import annotations

import dataclasses
from functools import partial

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.fields.errors import SpecError
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.errors import Exhausted
from swarmlet.manager.ports import PORT_CHOICE
from swarmlet.manager.subnets import choose_vni, refuse_on_ingress
from swarmlet.model import (
    EndpointMode,
    EndpointSpec,
    NetworkSpec,
    NodeId,
    PortConfig,
    PublishMode,
    ServiceSpec,
)
from swarmlet.model.specs import Subnet
from swarmlet.model.subnets import ipv6_beside
from tests.manager.world import World, addresses, on_network, service_spec


def publish(spec: ServiceSpec, *ports: PortConfig) -> ServiceSpec:
    return dataclasses.replace(spec, endpoint=EndpointSpec(ports=ports))


def test_tasks_vips_and_gateway_have_addresses_of_their_own() -> None:
    world = World(3)
    shop = world.add_network("shop")
    web = world.add_service(on_network(service_spec(replicas=10), shop))
    world.tick(5)
    vip = world.state.services[web].virtual_addresses[0].address
    given = [address for _, address in addresses(world.tasks(web))]
    assert len({*given, vip, shop.gateway}) == 12
    macs = {e.mac for task in world.tasks(web) for e in task.endpoints}
    assert len(macs) == 10
    assert all(int(mac[:2], 16) & 0b11 == 0b10 for mac in macs), "local and unicast"


def test_an_address_just_left_is_the_last_to_be_given_again() -> None:
    world = World(1)
    shop = world.add_network("shop")
    web = world.add_service(on_network(service_spec(replicas=1), shop))
    seen: list[str] = []
    for _ in range(30):
        world.tick(400)
        (task,) = world.running(web)
        seen.append(task.endpoints[0].address)
        world.fail(task.id)
    assert len(set(seen)) == 30


def test_addresses_come_of_the_range_and_none_is_one_that_is_reserved() -> None:
    world = World(1)
    shop = world.add_network("shop", subnet="10.9.0.0/24")
    # Of IPv6 a task has the same place: the camera's is that of 10.9.0.131.
    reserved = {"printer": "10.9.0.130", "camera": "fd00::83"}
    spec = dataclasses.replace(shop.spec, ip_range="10.9.0.128/29", reserved=reserved)
    world.write(dataclasses.replace(shop, spec=spec, subnet_ipv6="fd00::/64"))
    web = world.add_service(on_network(service_spec(replicas=5), shop))
    world.tick(5)
    given = {address for _, address in addresses(world.tasks(web))}
    given.add(world.state.services[web].virtual_addresses[0].address)
    assert given == {f"10.9.0.{last}" for last in range(128, 136) if last not in (130, 131)}


def test_a_full_network_says_so_and_its_tasks_wait() -> None:
    world = World(1)
    tiny = world.add_network("tiny", subnet="10.9.0.0/29")  # gateway, VIP: four are left
    web = world.add_service(on_network(service_spec(replicas=6), tiny))
    world.tick(5)
    assert len(world.running(web)) == 4
    with pytest.raises(Exhausted, match=r"network tiny \(10.9.0.0/29\) has no free address"):
        Allocator(world.state, world.rng).address(tiny.id)


def test_when_a_subnet_is_full_addresses_come_of_the_next() -> None:
    world = World(1)
    facts = dataclasses.replace(world.state.nodes[NodeId("n1")].facts, schema=SCHEMA)
    world.edit_node("n1", facts=facts)
    tiny = world.add_network("tiny", subnet="10.9.0.0/29")
    second = Subnet(subnet="10.3.0.0/24", gateway="10.3.0.1", ip_range="10.3.0.128/25")
    reserved = {"camera": str(ipv6_beside("10.3.0.128", tiny.subnet, "fd00::/64"))}
    spec = dataclasses.replace(tiny.spec, more=(second,), reserved=reserved)
    world.write(dataclasses.replace(tiny, spec=spec, subnet_ipv6="fd00::/64"))
    web = world.add_service(on_network(service_spec(replicas=6), tiny))
    world.tick(5)
    given = sorted(address for _, address in addresses(world.tasks(web)))
    assert given == ["10.3.0.129", "10.3.0.130", *(f"10.9.0.{last}" for last in range(3, 7))]
    with pytest.raises(SpecError, match=r"10.3.0.0/16 overlaps 10.3.0.0/24 of network tiny"):
        world.add_network("other", subnet="10.3.0.0/16")


def test_networks_do_not_overlap_and_have_a_vni_each() -> None:
    world = World(1)
    rows = [world.add_network(f"net{number}") for number in range(5)]
    assert len({row.subnet for row in rows}) == 5
    assert len({row.vni for row in rows}) == 5
    with pytest.raises(SpecError, match=r"overlaps 10.128.0.0/24 of network net0"):
        world.add_network("mine", subnet="10.128.0.0/22")


def test_a_network_gets_the_first_free_vni_of_those_that_it_asks_for() -> None:
    world = World(1)
    first = world.add_network("first")
    vni, taken = partial(choose_vni, world.state), first.vni
    assert vni(first.id, f"x,0,{1 << 24},{taken},42,43") == 42
    assert vni(first.id, str(taken)) == vni(first.id) == taken + 1


def test_a_network_does_not_get_the_vni_of_one_that_was_removed() -> None:
    """A node that no manager reaches still has that one."""
    world = World(1)
    without = world.state
    given = set()
    for _ in range(20):
        given.add(world.add_network("shop").vni)
        world.state = without
    assert len(given) == 20


def test_no_network_lies_where_a_node_has_its_own_address() -> None:
    world = World(2)
    for name, address in (("n1", "10.128.0.7"), ("n2", "10.128.2.7")):
        facts = dataclasses.replace(world.state.nodes[NodeId(name)].facts, address=address)
        world.edit_node(name, facts=facts)
    assert [world.add_network(f"net{n}").subnet for n in range(2)] == [
        "10.128.1.0/24",
        "10.128.3.0/24",
    ]
    with pytest.raises(SpecError, match=r"node n2 has 10.128.2.7 \(its own address\)"):
        world.add_network("mine", subnet="10.128.2.0/26")


def test_no_host_joins_from_within_the_ingress_network() -> None:
    world = World(1)
    refuse_on_ingress(world.state, "10.128.0.9")
    world.add_network("ingress", ingress=True)
    refuse_on_ingress(world.state, "10.129.0.9")
    with pytest.raises(SpecError, match=r"10.128.0.9 is in 10.128.0.0/"):
        refuse_on_ingress(world.state, "10.128.0.9")


def test_a_published_port_belongs_to_one_service() -> None:
    world = World(1)
    world.add_service(publish(service_spec("web"), PortConfig(target=80, published=8080)))
    other = publish(service_spec("api"), PortConfig(target=80, published=8080))
    with pytest.raises(SpecError, match=r"8080/tcp is already published by service web"):
        Allocator(world.state, world.rng).ports(other, None)
    world.remove_service(next(iter(world.state.services)))
    assert Allocator(world.state, world.rng).ports(other, None)[0].published == 8080


def test_a_port_that_tasks_have_on_their_hosts_is_not_published_everywhere() -> None:
    world = World(1)
    on_host = PortConfig(target=80, published=8080, mode=PublishMode.HOST)
    world.add_service(publish(service_spec("web"), on_host))
    world.add_service(publish(service_spec("other"), on_host))  # the scheduler keeps them apart
    everywhere = PortConfig(target=80, published=8080)
    with pytest.raises(SpecError, match="8080/tcp is already published by service"):
        world.add_service(publish(service_spec("api"), everywhere))
    world.add_service(publish(service_spec("api"), dataclasses.replace(everywhere, published=81)))
    with pytest.raises(SpecError, match="port '81' is already in use by service 'api'"):
        world.add_service(publish(service_spec("x"), dataclasses.replace(on_host, published=81)))


def test_a_chosen_port_stays_over_updates() -> None:
    world = World(1)
    world.add_service(publish(service_spec("one"), PortConfig(target=80)))
    two = world.add_service(publish(service_spec("two"), PortConfig(target=80)))
    chosen = world.state.services[two].ports[0].published
    assert chosen == PORT_CHOICE[1]
    world.update(two, publish(service_spec("two", image="b:2"), PortConfig(target=80)))
    assert world.state.services[two].ports[0].published == chosen


def test_a_service_keeps_its_vip_over_updates() -> None:
    world = World(1)
    shop = world.add_network("shop")
    web = world.add_service(on_network(service_spec(), shop))
    before = world.state.services[web].virtual_addresses
    world.update(web, on_network(service_spec(image="b:2"), shop))
    assert world.state.services[web].virtual_addresses == before
    dnsrr = dataclasses.replace(
        on_network(service_spec(), shop), endpoint=EndpointSpec(mode=EndpointMode.DNSRR)
    )
    world.update(web, dnsrr)
    assert world.state.services[web].virtual_addresses == ()


def test_every_node_gets_an_interface_on_the_ingress_network() -> None:
    world = World(3)
    world.add_network("ingress", ingress=True)
    world.look()
    given = [node.ingress for node in world.state.nodes.values()]
    assert len({endpoint.address for endpoint in given if endpoint}) == 3


def test_pools_that_are_used_up_say_what_to_do() -> None:
    world = World(1)
    assert world.state.cluster
    spec = dataclasses.replace(world.state.cluster.spec, pools=("10.1.0.0/24",))
    world.write(dataclasses.replace(world.state.cluster, spec=spec))
    world.add_network("one")
    with pytest.raises(Exhausted, match="no free subnet; give the network one with --subnet that"):
        Allocator(world.state, world.rng).subnet(NetworkSpec(name="two"), world.state.cluster)


@pytest.mark.parametrize(
    ("length", "before", "ingress"),
    [
        (16, 1, "10.1.16.0/20"),
        (20, 0, "10.1.0.0/22"),
        (20, 1, "10.1.4.0/22"),
        (20, 15, "10.1.15.0/24"),
        (23, 0, "10.1.0.0/24"),
        (24, 0, "10.1.0.0/24"),
    ],
)
def test_the_ingress_network_shares_a_small_pool(length: int, before: int, ingress: str) -> None:
    world = World(1)
    assert world.state.cluster
    spec = dataclasses.replace(world.state.cluster.spec, pools=(f"10.1.0.0/{length}",))
    world.write(dataclasses.replace(world.state.cluster, spec=spec))
    for number in range(before):
        world.add_network(f"net{number}")
    assert world.add_network("ingress", ingress=True).subnet == ingress


def test_the_ingress_network_has_room_for_many_nodes() -> None:
    """Docker's has 253 addresses: one more node, and that one answers no published port."""
    world = World(300)
    world.add_network("ingress", ingress=True)
    world.look()
    addresses = {node.ingress.address for node in world.state.nodes.values() if node.ingress}
    assert len(addresses) == 300


@pytest.mark.parametrize("published", [8080, 0])
def test_a_service_with_free_ports_of_its_hosts_is_not_in_its_own_way(published: int) -> None:
    world = World(2)
    any_port = PortConfig(target=90, mode=PublishMode.HOST)
    spec = publish(service_spec(), PortConfig(target=80, published=published), any_port)
    web = world.add_service(spec)
    world.tick(5)
    before = world.state.services[web].ports
    world.update(web, publish(service_spec(replicas=4), *spec.endpoint.ports))
    assert world.state.services[web].ports == before
    held = PortConfig(target=80, published=world.running(web)[0].host_ports[0])
    with pytest.raises(SpecError, match="already published by service web"):
        world.add_service(publish(service_spec("api"), held))


def test_a_port_in_both_modes_has_one_target(monkeypatch) -> None:
    world, mesh = World(1), PortConfig(target=80, published=8080)
    host = dataclasses.replace(mesh, mode=PublishMode.HOST)
    World(1).add_service(publish(service_spec(), mesh, host))
    other = dataclasses.replace(host, target=81)
    with pytest.raises(SpecError, match="8080/tcp is published twice, for the targets 80 and 81"):
        world.add_service(publish(service_spec(), mesh, other))
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("swarmlet.manager.ports._refuse_two_targets", lambda _: None)
        web = world.add_service(publish(service_spec(), mesh, other))
    world.update(web, publish(service_spec(replicas=1), mesh, other))


def test_a_port_of_the_hosts_may_move_to_the_mesh_beside_a_free_one() -> None:
    world = World(3)
    any_port = PortConfig(target=90, mode=PublishMode.HOST)
    named = PortConfig(target=80, published=8080, mode=PublishMode.HOST)
    web = world.add_service(publish(service_spec(), named, any_port))
    world.tick(5)
    world.update(web, publish(service_spec(), PortConfig(target=80, published=8080), any_port))
    assert world.state.services[web].ports[0].mode is PublishMode.INGRESS


@pytest.mark.parametrize(
    "steps",
    [
        [([(0, 80), (8080, 80)], [30000, 8080])] * 2,
        [([(0, 80), (0, 80)], [30000, 30001])] * 2,
        [([(0, 80), (30000, 81)], [30001, 30000])] * 2,
        [([(9090, 80)], [9090]), ([(0, 80)], [9090])],
        [([(0, 80)], [30000]), ([(0, 81), (0, 80)], [30001, 30000])],
        [([(0, 80)], [30000]), ([(0, 80), (30000, 80)], [30001, 30000])],
        [([(0, 80)], [30000]), ([(30000, 80)], [30000])],
    ],
)
def test_a_port_is_kept_where_none_is_named_and_named_ones_come_first(
    steps: list[tuple[list[tuple[int, int]], list[int]]],
) -> None:
    world = World(1)
    web = world.add_service(service_spec())
    for asked, given in steps:
        ports = (PortConfig(published=published, target=target) for published, target in asked)
        world.update(web, publish(service_spec(), *ports))
        assert [port.published for port in world.state.services[web].ports] == given


def test_a_rollback_goes_back_to_the_chosen_port_and_keeps_its_tasks() -> None:
    world = World(3)
    first = world.add_service(publish(service_spec("first"), PortConfig(target=80)))
    web = world.add_service(publish(service_spec(), PortConfig(target=80)))
    world.remove_service(first)
    world.tick(5)
    world.update(web, publish(service_spec(), PortConfig(target=80, published=9090)))
    world.tick(2)
    kept = {task.id for task in world.running(web)}
    world.roll_back(web)
    world.tick(40)
    assert world.state.services[web].ports[0].published == PORT_CHOICE[1]
    assert len(kept & {task.id for task in world.running(web)}) == 2


def test_chosen_ports_of_one_target_stay_with_their_names() -> None:
    world = World(1)
    web = world.add_service(service_spec())
    for names, given in (("ab", [0, 1]), ("cba", [2, 1, 0]), ("b", [1]), ("d", [1])):
        ports = (PortConfig(target=80, name=name) for name in names)
        world.update(web, publish(service_spec(), *ports))
        assert [PORT_CHOICE.index(p.published) for p in world.state.services[web].ports] == given
