"""The subnets, ranges and gateways that a network may have, and the addresses given of them."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_network
from typing import Any

import pytest

from swarmlet.api.convert.localnetwork import read_local_network
from swarmlet.api.convert.network import (
    addresses_on,
    read_network_spec,
    without_effect,
    write_network,
)
from swarmlet.cluster.state import SCHEMA
from swarmlet.engine.errors import Invalid
from swarmlet.engine.networks.table import pool_in
from swarmlet.engine.records import Pool
from swarmlet.fields.errors import SpecError
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.errors import Exhausted
from swarmlet.model import Endpoint, Network, OfflinePolicy, Task
from swarmlet.model.validation import MTU_OPTION
from swarmlet.util.codec import unpack_untrusted
from tests.manager.test_attachments import CACHE, DB, join
from tests.manager.test_levels import create_network, world_of
from tests.manager.world import World, on_network, service_spec

FOUR, SIX = {"Subnet": "10.5.0.0/24"}, {"Subnet": "fd00:1::/64"}
RANGE, SECOND = SIX | {"IPRange": "fd00:1::100/126"}, {"Subnet": "fd00:2::/125"}
LAN = {"Driver": "macvlan", "Options": {"parent": "eth0"}}
SMALL_MTU = {"EnableIPv6": False, "Options": {MTU_OPTION: "500"}}
#: As schema 23 packed them: a network of FOUR and SIX, and a task at 10.5.0.2 there.
OLD_NETWORK = bytes.fromhex(
    "99a16e9ba36f6c64a76f7665726c617980c2c2c2ab31302e352e302e302f3234a080c3ab666430303a313a3a"
    "2f3634ab31302e352e302e302f3234a831302e352e302e31cd138800cb0000000000000000cb000000000000"
    "0000ab666430303a313a3a2f3634"
)
OLD_TASK = bytes.fromhex(
    "97a174a1730100a0cd02009193a16ea831302e352e302e32b130323a30303a30303a30303a30303a3031"
)


@pytest.fixture
def world() -> World:
    return world_of(SCHEMA, SCHEMA, level=SCHEMA)


def create(world: World, *configs: dict[str, Any], **fields: Any) -> Network:
    body = {"Name": f"net{len(world.state.networks)}", "IPAM": {"Config": list(configs)}}
    usual = {"Driver": "overlay", "EnableIPv6": True, "Attachable": True}
    return create_network(read_network_spec(body | usual | fields), world)


@pytest.mark.parametrize("has_ipv4", [True, False])
def test_ranges_and_subnets_are_used_in_turn(world: World, has_ipv4: bool) -> None:
    second = SECOND | {"Gateway": "FD00:2::3", "AuxiliaryAddresses": {"plc": "fd00:2:0::2"}}
    network = create(world, RANGE, second, EnableIPv4=has_ipv4)
    assert write_network(network)["IPAM"]["Config"][-2:] == [
        RANGE | {"Gateway": "fd00:1::100"},
        second,
    ]
    web = world.add_service(on_network(service_spec(replicas=7), network))
    world.tick(5)
    (virtual,) = world.state.services[web].virtual_addresses
    assert addresses_on(network, virtual)[-1] == "fd00:1::101/64"
    given = sorted(addresses_on(network, task.endpoints[0])[-1] for task in world.running(web))
    assert given == ["fd00:1::102/64", "fd00:1::103/64", *(f"fd00:2::{n}/125" for n in "14567")]
    allocator = Allocator(world.state, world.rng)
    for _ in range(300):  # more than IPv4 has
        with pytest.raises(Exhausted, match="fd00:1::100/126, fd00:2::/125"):
            allocator.endpoint(network.id)


def test_a_container_chooses_any_free_address(world: World) -> None:
    network = create(world, FOUR, RANGE, SECOND)
    assert join(world, network, DB, "n1", ipv6="fd00:1::9").endpoint.address_ipv6 == "fd00:1::9"
    for wrong in ("fd00:1::9", "fd00:1::100", "fd00:2::", "fd00:2::1", "fd00:3::5"):
        with pytest.raises(SpecError, match=f"{wrong} is (taken|not in)"):
            join(world, network, CACHE, "n1", ipv6=wrong)
    assert (
        join(world, network, CACHE, "n1", address="10.5.0.9").endpoint.address_ipv6 == "fd00:1::101"
    )
    held = Endpoint(network=network.id, address="10.5.0.7", mac="m", address_ipv6="fd00:2::7")
    assert Allocator(world.state, world.rng).endpoint_as_asked(network, held) == held


def test_what_an_older_release_stored_keeps_its_addresses(world: World) -> None:
    network, task = unpack_untrusted(Network, OLD_NETWORK), unpack_untrusted(Task, OLD_TASK)
    world.write(network, task)
    assert addresses_on(network, task.endpoints[0]) == ["10.5.0.2/24", "fd00:1::2/64"]
    new = Allocator(world.state, world.rng).endpoint(network.id)
    assert addresses_on(network, new) == ["10.5.0.3/24", "fd00:1::3/64"]
    assert create(world_of(SCHEMA, level=SCHEMA), FOUR, SIX).is_paired


def test_both_addresses_on_a_lan_move_with_their_task(world: World) -> None:
    four, six = FOUR | {"IPRange": "10.5.0.53/32"}, SIX | {"IPRange": "fd00:1::53/128"}
    lan = create(world, four, six, **LAN)
    moving = replace(service_spec(replicas=1), offline=OfflinePolicy.MOVE)
    web = world.add_service(on_network(moving, lan))
    world.tick(5)
    world.lose(world.nodes_of(web)[0])
    moved = Allocator(world.state, world.rng).endpoint(lan.id)
    assert addresses_on(lan, moved) == ["10.5.0.53/24", "fd00:1::53/64"]
    beside = FOUR | {"IPRange": "10.5.0.83/32"}  # would be paired with fd00:1::53
    for shared in (SIX, six):
        with pytest.raises(SpecError, match="need an --ip-range each"):
            create(world, beside, shared, **LAN)
    create(world, beside, RANGE, **LAN)


@pytest.mark.parametrize(
    ("configs", "fields", "words"),
    [
        ([SIX, {"Subnet": "fd00:1::/80"}], {}, "overlaps fd00:1::/64"),
        ([SIX, SECOND], {}, "overlaps fd00:2::/125 of network net0"),
        ([SIX, SECOND], {"EnableIPv4": False}, "overlaps fd00:2::/125 of network net0"),
        ([SIX | {"IPRange": "fd00:3::/80"}], {}, "is not in fd00:1::/64"),
        ([{"IPRange": "fd00:1::/80"}], {}, "an IP range needs a subnet"),
        ([RANGE], {"Ingress": True}, "the ingress network has one IPv6 subnet"),
        ([], SMALL_MTU | {"Ingress": True}, "the ingress network needs 576"),
    ],
)
def test_what_cannot_work_is_refused(world: World, configs, fields, words) -> None:
    create(world, {"Subnet": "fd00:9::/64"}, SECOND)
    with pytest.raises(SpecError, match=words):
        create(world, *configs, **fields)


@pytest.mark.parametrize(
    ("config", "gateway"), [(FOUR, "10.5.0.0"), (FOUR, "10.5.0.255"), (SIX, "fd00:1::")]
)
def test_an_end_of_a_subnet_is_a_gateway_on_overlays_only(world: World, config, gateway) -> None:
    with pytest.raises(SpecError, match="address of"):
        create(world, config | {"Gateway": gateway}, Driver="macvlan", Options={"parent": "eth0"})
    overlay = create(world, config | {"Gateway": gateway})
    assert gateway in [one.gateway for one in overlay.all_subnets]
    with pytest.raises(Invalid, match="failed to allocate gateway"):
        pool_in(ip_network(config["Subnet"]), Pool(gateway=gateway), (), is_lan=True)
    assert pool_in(ip_network("10.5.0.0/31"), Pool(gateway="10.5.0.0"), (), is_lan=True)


def test_a_subnet_of_ipv6_needs_the_flag_except_on_a_lan(world: World) -> None:
    plain = create(world, RANGE, EnableIPv6=False)
    assert not write_network(plain)["EnableIPv6"]
    assert without_effect(plain.spec) == [
        "fd00:1::/64 has no effect: it is an IPv6 subnet, which needs --ipv6"
    ]
    assert create(world, FOUR, SIX, EnableIPv6=False, **LAN).subnet_ipv6 == SIX["Subnet"]


def test_global_is_another_word_for_the_scope_of_an_overlay(world: World) -> None:
    assert write_network(create(world, Scope="global"))["Scope"] == "swarm"


def test_the_mode_of_another_driver_is_passed_over() -> None:
    body = {"Name": "yard", "Options": {"macvlan_mode": "l3"}}
    assert read_local_network(body)
    with pytest.raises(SpecError, match="is not supported"):
        read_local_network(body | {"Driver": "macvlan"})
