"""What hosts have of their own: programs keep their ports, cards and VPNs their addresses."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.cluster.session import HeldPort, HostPrefix, HostView
from swarmlet.fields.errors import SpecError
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.hostconflicts import (
    AllUsed,
    address_faults,
    faults_by_task,
    port_faults,
    usable_host,
)
from swarmlet.manager.ports import PORT_CHOICE
from swarmlet.manager.subnets import SPARE_POOLS
from swarmlet.model import (
    EndpointSpec,
    NodeId,
    PortConfig,
    Protocol,
    PublishMode,
    ServiceId,
    ServiceSpec,
)
from tests.manager.world import World, service_spec

N1, N2 = NodeId("n1"), NodeId("n2")
NGINX = HeldPort(protocol="tcp", port=8080, program="nginx (pid 7)")


def published(*ports: PortConfig, replicas: int = 1) -> ServiceSpec:
    return dataclasses.replace(service_spec(replicas=replicas), endpoint=EndpointSpec(ports=ports))


def faults(world: World, service: ServiceId) -> list[str]:
    tasks = [task for task in world.state.tasks.values() if task.service == service]
    return [str(one) for one in port_faults(world.view, world.state.services[service], tasks)]


# Ports.


@pytest.mark.parametrize("mode", list(PublishMode))
@pytest.mark.parametrize(
    ("port", "protocol"),
    [(7947, Protocol.TCP), (7947, Protocol.UDP), (7001, Protocol.TCP), (4789, Protocol.UDP)],
)
def test_the_swarms_own_ports_are_refused(port: int, protocol: Protocol, mode: PublishMode) -> None:
    """Also those that one node has in place of the usual ones."""
    world = World(2)
    for name, own in ((N1, 7947), (N2, 7001)):
        facts = dataclasses.replace(world.state.nodes[name].facts, port=own)
        world.edit_node(name, facts=facts)
    asked = PortConfig(target=80, published=port, protocol=protocol, mode=mode)
    with pytest.raises(SpecError, match=rf"{port}/{protocol} is the swarm's own port"):
        world.add_service(published(asked))


def test_a_port_that_nobody_chose_is_not_the_swarms() -> None:
    world = World(1)
    facts = dataclasses.replace(world.state.nodes[N1].facts, port=PORT_CHOICE[0])
    world.edit_node(N1, facts=facts)
    (port,) = Allocator(world.state, world.rng).ports(published(PortConfig(target=80)), None)
    assert port.published == PORT_CHOICE[1]


def test_a_service_of_an_earlier_release_can_be_updated_and_moved_off_the_port() -> None:
    world = World(1)
    web = world.add_service(published(PortConfig(target=80, published=7947)))
    world.edit_node(N1, facts=dataclasses.replace(world.state.nodes[N1].facts, port=7947))
    world.update(web, published(PortConfig(target=80, published=7947), replicas=2))
    world.update(web, published(PortConfig(target=80, published=80)))


def test_a_program_that_has_a_published_port_is_named() -> None:
    world = World(2)
    world.add_network("ingress", ingress=True)
    web = world.add_service(published(PortConfig(target=80, published=8080)))
    world.tick(5)
    assert faults(world, web) == []
    local = HeldPort(protocol="tcp", port=8080, address="127.0.0.1", program="dnsmasq (pid 9)")
    other = HeldPort(protocol="udp", port=8080, program="x")
    world.hosts = {N1: HostView(ports=(NGINX, other)), N2: HostView(ports=(local,))}
    texts = [
        "port 8080/tcp on node n1 belongs to nginx (pid 7)",
        "port 8080/tcp at 127.0.0.1 on node n2 belongs to dnsmasq (pid 9)",
    ]
    assert faults(world, web) == texts
    # The one task says it of both nodes, its own first.
    (said,) = faults_by_task(world.view, world.state.tasks.values()).values()
    assert sorted(said.split("; ")) == sorted(texts)
    world.lose("n2")
    assert faults(world, web) == texts[:1]


def test_a_full_disk_is_named_with_the_tasks_of_its_node() -> None:
    world = World(2)
    web = world.add_service(service_spec("web", replicas=2))
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2"]
    world.hosts = {N2: HostView(disk_fault="full")}
    tasks = world.state.tasks
    said = {
        tasks[id_].node: text for id_, text in faults_by_task(world.view, tasks.values()).items()
    }
    assert said == {N2: "the disk of node n2 is full"}


def test_a_task_is_not_sent_where_a_program_has_its_port() -> None:
    world = World(2)
    world.hosts = {N1: HostView(ports=(NGINX,))}
    port = PortConfig(target=80, published=8080, mode=PublishMode.HOST)
    web = world.add_service(published(port, replicas=2))
    world.tick(5)
    assert world.nodes_of(web) == ["n2"]
    (said,) = world.explanations.values()
    assert said == (
        "no suitable node (host port in use on 1 node, "
        "port 8080/tcp in use by another program on 1 node)"
    )
    world.hosts = {}
    world.tick(5)
    assert world.nodes_of(web) == ["n1", "n2"]


# Addresses.


def test_networks_keep_out_of_what_any_host_uses() -> None:
    world = World(2)
    lan = HostPrefix(subnet="10.128.0.0/24", interface="eth1")
    vpn = HostPrefix(subnet="10.128.2.0/23", interface="wg0", is_link=False)
    world.hosts = {N1: HostView(surroundings=(lan,)), N2: HostView(surroundings=(vpn,))}
    assert [world.add_network(f"net{n}").subnet for n in range(2)] == [
        "10.128.1.0/24",
        "10.128.4.0/24",
    ]
    for subnet in ("10.128.0.0/25", "10.128.0.0/16", "10.128.2.0/23"):
        with pytest.raises(SpecError, match=r"in use outside of the swarm: node n[12] has 10\."):
            world.add_network("mine", subnet=subnet)
    # A piece of what is behind a router may be free; the operator who asks for it knows.
    assert world.add_network("mine", subnet="10.128.3.0/24").subnet == "10.128.3.0/24"


def test_a_vpn_to_all_of_the_pool_leaves_others() -> None:
    world = World(1)
    vpn = HostPrefix(subnet="10.0.0.0/8", interface="tun0", is_link=False)
    world.hosts = {N1: HostView(surroundings=(vpn,))}
    assert world.add_network("net").subnet == SPARE_POOLS[0].replace("/10", "/24")


def test_the_range_of_tailscale_comes_last_where_a_host_has_an_address_in_it() -> None:
    world = World(1)
    vpn = HostPrefix(subnet="10.0.0.0/8", interface="tun0", is_link=False)
    own = HostPrefix(subnet="100.101.1.1/32", interface="tailscale0")
    world.hosts = {N1: HostView(surroundings=(vpn, own))}
    assert world.add_network("net").subnet == "172.16.0.0/24"


def test_a_card_that_comes_later_is_told() -> None:
    world = World(2)
    net = world.add_network("net")
    assert address_faults(world.view, net) == []
    world.hosts = {N2: HostView(surroundings=(HostPrefix(subnet="10.128.0.0/16", interface="x"),))}
    assert list(map(str, address_faults(world.view, net))) == ["node n2 has 10.128.0.0/16 (x)"]


SUBNETS = st.builds(
    lambda base, step, shorter: ip_network((base + step, base.max_prefixlen - shorter), False),
    st.sampled_from([ip_address("0.0.0.0"), ip_address("10.0.0.0"), ip_address("::")]),
    st.integers(0, 63),
    st.integers(0, 7),
)


@given(st.lists(SUBNETS, max_size=8), st.lists(SUBNETS, max_size=2))
def test_the_sorted_subnets_of_hosts_give_what_a_look_at_each_does(used, asked):
    world = World(1)
    world.hosts = {N1: HostView(surroundings=tuple(HostPrefix(subnet=str(one)) for one in used))}
    wanted = [a for a in used if any(a.version == b.version and a.overlaps(b) for b in asked)]
    assert [one.subnet for one in AllUsed(world.view).overlapping(asked)] == wanted


def test_what_a_node_tells_is_bounded_and_can_be_used() -> None:
    told = HostView(
        ports=(NGINX, HeldPort(protocol="tcp", port=1, address="x"), *([NGINX] * 1000)),
        surroundings=(HostPrefix(subnet="nonsense"), HostPrefix(subnet="10.0.0.0/8")),
    )
    usable = usable_host(told)
    assert len(usable.ports) < 600
    assert {held.address for held in usable.ports} == {""}
    assert [one.subnet for one in usable.surroundings] == ["10.0.0.0/8"]
