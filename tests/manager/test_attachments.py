"""Containers run by hand on networks of the swarm: an address each, told to every node there."""

from __future__ import annotations

import dataclasses

import pytest

from swarmlet.cluster.session import EndpointView, ItemKey, Kind
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager import networks
from swarmlet.manager.errors import Conflicting, Denied
from swarmlet.model import (
    ContainerEndpoint,
    Endpoint,
    Network,
    NodeId,
    NodeState,
    Table,
    endpoint_id,
)
from tests.manager.test_assignments import told
from tests.manager.world import World

DB, CACHE = "d" * 64, "c" * 64


def with_shop(*, attachable: bool = True) -> tuple[World, Network]:
    world = World(3)
    shop = world.add_network("shop")
    spec = dataclasses.replace(shop.spec, attachable=attachable)
    world.write(dataclasses.replace(shop, spec=spec))
    return world, shop


def join(
    world: World,
    network: Network,
    container: str,
    node: str,
    *,
    address: str = "",
    ipv6: str = "",
    mac: str = "",
) -> ContainerEndpoint:
    asked = ContainerEndpoint(
        id=endpoint_id(container, network.id),
        container=container,
        node=NodeId(node),
        endpoint=Endpoint(network=network.id, address=address, mac=mac),
        names=("db", container[:12]),
        address_ipv6=ipv6,
    )
    return world.put(asked)


def test_only_the_nodes_of_the_network_are_told_of_it() -> None:
    world, shop = with_shop()
    db = join(world, shop, DB, "n1")
    key = ItemKey(Kind.ENDPOINT, db.id)
    assert key not in told(world, "n2")
    join(world, shop, CACHE, "n2")
    for node in ("n1", "n2"):
        view = told(world, node)[key]
        assert isinstance(view, EndpointView)
        assert (view.address, view.names, view.node) == (db.endpoint.address, db.names, "n1")
    assert key not in told(world, "n3")


def test_an_address_is_given_once_and_kept() -> None:
    world, shop = with_shop()
    first = join(world, shop, DB, "n1", address="10.128.0.9").endpoint
    assert first.address == "10.128.0.9"
    assert join(world, shop, DB, "n1").endpoint == first
    for taken in ("10.128.0.9", shop.gateway, "10.128.0.255", "10.9.0.1"):
        with pytest.raises(SpecError):
            join(world, shop, CACHE, "n2", address=taken)
    assert join(world, shop, CACHE, "n2").endpoint.address != first.address


def test_a_mac_is_one_containers_until_its_node_is_lost() -> None:
    world, shop = with_shop()
    mac = join(world, shop, DB, "n1").endpoint.mac
    assert join(world, shop, DB, "n1", address="10.128.0.9", mac=mac).endpoint.mac == mac
    with pytest.raises(SpecError, match=f"{mac} is taken on network shop"):
        join(world, shop, CACHE, "n2", mac=mac)
    world.write(dataclasses.replace(world.state.nodes[NodeId("n1")], state=NodeState.DOWN))
    assert join(world, shop, CACHE, "n2", mac=mac).endpoint.mac == mac


def with_both_families() -> tuple[World, Network]:
    world, shop = with_shop()
    row = dataclasses.replace(world.state.networks[shop.id], subnet_ipv6="fd00::/64")
    world.write(dataclasses.replace(row, subnet="10.5.0.0/24", gateway="10.5.0.1"))
    for node in world.state.nodes.values():
        world.write(dataclasses.replace(node, facts=dataclasses.replace(node.facts, schema=SCHEMA)))
    return world, world.state.networks[shop.id]


@pytest.mark.parametrize("address", ["10.5.0.0", "10.5.0.255"])
def test_the_ends_of_a_subnet_are_taken(address: str) -> None:
    world, shop = with_both_families()
    with pytest.raises(SpecError, match="is taken"):
        join(world, shop, DB, "n1", address=address)


def test_a_chosen_address_of_ipv6_is_nobody_elses() -> None:
    world, shop = with_both_families()
    join(world, shop, DB, "n1", address="10.5.0.10", ipv6="fd00::10")
    # The decimal 16 is the hexadecimal 10, as users who number both alike come to see.
    with pytest.raises(SpecError, match="choose one with --ip6"):
        join(world, shop, CACHE, "n2", address="10.5.0.16")
    join(world, shop, CACHE, "n2", address="10.5.0.16", ipv6="fd00::12")
    join(world, shop, "e" * 64, "n2", address="10.5.0.9", ipv6="fd00::a")  # DB does not use it
    join(world, shop, "f" * 64, "n2", address="10.5.0.17")
    given = [join(world, shop, f"{n:a>64}", "n2").endpoint.address for n in range(13)]
    assert given[-2:] == ["10.5.0.15", "10.5.0.19"]
    join(world, shop, "b" * 64, "n3", ipv6="fd00::1:0:0:1")
    for taken in ("fd00::", "fd00::1", "fd00::10", "fd00::11", "fd00::1:0:0:1"):
        with pytest.raises(SpecError, match="is taken"):
            join(world, shop, "0" * 64, "n3", ipv6=taken)
    for outside in ("fd01::5", "10.5.0.5"):
        with pytest.raises(SpecError, match="is not in fd00::/64"):
            join(world, shop, "0" * 64, "n3", ipv6=outside)
    assert join(world, shop, DB, "n1").address_ipv6 == "fd00::10"


def test_a_node_speaks_for_its_own_containers_on_attachable_networks() -> None:
    world, shop = with_shop()
    db = join(world, shop, DB, "n1")
    with pytest.raises(Denied, match="of another node"):
        join(world, shop, DB, "n2")
    assert world.delete(db, node=NodeId("n2")) == ""
    assert world.delete(db, node=NodeId("n1")) == db.id
    world, closed = with_shop(attachable=False)
    with pytest.raises(Denied, match="not manually attachable"):
        join(world, closed, DB, "n1")


def test_a_network_waits_for_its_containers_but_not_for_a_lost_host() -> None:
    world, shop = with_shop()
    join(world, shop, DB, "n1")
    with pytest.raises(Conflicting, match=r"active endpoints \(db on n1\)"):
        networks.remove(world.state, Draft(world.state), shop.id)
    world.write(dataclasses.replace(world.state.nodes[NodeId("n1")], state=NodeState.DOWN))
    draft = Draft(world.state)
    networks.remove(world.state, draft, shop.id)
    assert world.commit(draft.change())
    assert not world.state.rows(Table.CONTAINER_ENDPOINT)


def test_the_containers_of_a_removed_node_are_forgotten() -> None:
    world, shop = with_shop()
    join(world, shop, DB, "n1")
    draft = Draft(world.state)
    draft.delete(world.state.nodes[NodeId("n1")])
    assert world.commit(draft.change())
    world.tick(2)
    assert not world.state.rows(Table.CONTAINER_ENDPOINT)


def test_a_chosen_address_does_not_draw_the_free_ones_after_it() -> None:
    world, shop = with_shop()
    join(world, shop, DB, "n1", address="10.128.0.200")
    assert join(world, shop, CACHE, "n1").endpoint.address == "10.128.0.2"
