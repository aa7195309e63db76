"""Networks of the swarm on the nodes' LAN: what they must be, and who gets their addresses."""

from __future__ import annotations

import re
from dataclasses import replace
from ipaddress import ip_network
from typing import Any

import pytest

from swarmlet.api.convert.network import read_network_spec, write_network
from swarmlet.cluster.state import SCHEMA
from swarmlet.fields.errors import SpecError
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.assignmentitems import network_view
from swarmlet.manager.errors import Exhausted
from swarmlet.model import Network, NetworkId, NetworkSpec, OfflinePolicy
from swarmlet.model.specs import Subnet
from swarmlet.model.subnets import ipv6_beside
from tests.manager.test_levels import create_network, world_of
from tests.manager.world import addresses, on_network, service_spec

PARENT = {"parent": "eth0"}
LAN = NetworkSpec(name="lan", driver="macvlan", subnet="192.168.1.0/24", options=PARENT)
IPV6 = {"ipv6": True, "subnet_ipv6": "fd00:1::/64"}


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"subnet": ""}, "is missing: give the LAN's"),
        ({"options": {}}, "options.parent: is missing"),
        ({"options": {"parent": "a b"}}, "'a b' is not the name of an interface"),
        ({"options": {**PARENT, "macvlan_mode": "l3"}}, "'l3' is not bridge or"),
        (
            {"driver": "ipvlan", "options": {**PARENT, "ipvlan_flag": "Private"}},
            "options.ipvlan_flag: 'Private' is not bridge or private or vepa",
        ),
        ({"options": {**PARENT, "encrypted": ""}}, "only an overlay can be"),
        ({"ingress": True}, "the ingress network is an overlay"),
        ({**IPV6, "gateway_ipv6": "fd00:2::1"}, "fd00:2::1 is not in fd00:1::/64"),
        ({**IPV6, "gateway_ipv6": "fe80::1%eth0"}, "names an interface"),
    ],
)
def test_what_a_lan_cannot_be_is_refused(changes: dict[str, Any], words: str) -> None:
    with pytest.raises(SpecError, match=re.escape(words)):
        create_network(replace(LAN, **changes), world_of(SCHEMA, level=SCHEMA))


def test_an_interface_is_taken_in_one_way_at_a_time() -> None:
    world, first = world_of(SCHEMA, level=SCHEMA), replace(LAN, driver="ipvlan")
    create_network(first, world)
    second = replace(first, name="second", subnet="192.168.2.0/24")
    for changes in (
        {"driver": "macvlan"},
        {"options": {**PARENT, "ipvlan_mode": "l3"}},
        {"options": {**PARENT, "ipvlan_flag": "vepa"}},
    ):
        with pytest.raises(SpecError, match="network lan uses eth0 as ipvlan l2"):
            create_network(replace(second, **changes), world)
    create_network(second, world)


@pytest.mark.parametrize("flag", ["private", "Private"])
def test_a_flag_that_an_older_release_stored_stays_without_effect(flag: str) -> None:
    world, plain = world_of(SCHEMA, level=SCHEMA), replace(LAN, driver="ipvlan")
    spec = replace(plain, name="old", subnet="10.1.0.0/24", options={**PARENT, "ipvlan_flag": flag})
    old = Network(id=NetworkId("old"), spec=spec, subnet=spec.subnet, gateway="10.1.0.1", vni=9)
    world.write(old)
    assert network_view(old).lan == network_view(create_network(plain, world)).lan


def test_networks_share_a_lan_if_their_ranges_are_apart() -> None:
    world = world_of(SCHEMA, level=SCHEMA)
    for last in (53, 54):
        part = replace(LAN, name=f"at{last}", ip_range=f"192.168.1.{last}/32", **IPV6)
        assert create_network(part, world).spec.gateway_ipv6 == "fd00:1::1"
    for ip_range in ("192.168.1.48/29", ""):
        with pytest.raises(SpecError, match="networks on one LAN need an --ip-range each"):
            create_network(replace(LAN, ip_range=ip_range), world)


def test_an_overlay_keeps_its_gateway_of_ipv6_free_as_a_lan_does() -> None:
    def overlay(gateway: str) -> Network:
        pools = [{"Subnet": "10.5.0.0/24"}, {"Subnet": "fd00:1::/64", "Gateway": gateway}]
        asked = {"Name": "shop", "Driver": "overlay", "EnableIPv6": True, "IPAM": {"Config": pools}}
        return create_network(read_network_spec(asked), world)

    world = world_of(SCHEMA, level=SCHEMA)
    with pytest.raises(SpecError, match="is not in fd00:1::/64"):
        overlay("fd00:2::2")
    made = overlay("fd00:1::2")
    assert write_network(made)["IPAM"]["Config"][1]["Gateway"] == "fd00:1::2"
    assert Allocator(world.state, world.rng).address(made.id) == "10.5.0.3"


@pytest.mark.parametrize("length", [64, 104, 112, 120])
def test_a_reserved_ipv6_address_stays_free_in_a_subnet_of_any_size(length: int) -> None:
    world = world_of(SCHEMA, level=SCHEMA)
    spec = NetworkSpec(name="shop", subnet="10.5.0.0/24", ipv6=True, reserved={"plc": "fd00::2"})
    made = create_network(replace(spec, subnet_ipv6=f"fd00::/{length}"), world)
    assert Allocator(world.state, world.rng).address(made.id) == "10.5.0.3"


@pytest.mark.parametrize(
    ("subnet", "more", "longest"),
    [("", (), 120), ("10.5.0.0/16", (), 112), ("10.5.3.0/24", ("10.5.0.0/24",), 118)],
)
def test_an_ipv6_subnet_is_paired_if_it_spans_those_of_ipv4(subnet, more, longest) -> None:
    world, others = world_of(SCHEMA, level=SCHEMA), tuple(Subnet(subnet=one) for one in more)
    spec = NetworkSpec(name="shop", subnet=subnet, more=others, ipv6=True)
    small = replace(spec, subnet_ipv6=f"fd00::/{longest + 1}")
    assert not create_network(small, world_of(SCHEMA, level=SCHEMA)).is_paired
    made = create_network(replace(spec, subnet_ipv6=f"fd00::/{longest}"), world)
    assert made.is_paired
    ends = [str(ip_network(one.subnet)[at]) for one in made.subnets for at in (0, -1)]
    assert len({ipv6_beside(end, made.subnet, made.subnet_ipv6) for end in ends}) == len(ends)


def test_no_address_of_a_lan_is_spent_on_a_virtual_one() -> None:
    world = world_of(SCHEMA, level=SCHEMA)
    lan = create_network(replace(LAN, ip_range="192.168.1.53/32"), world)
    allocator = Allocator(world.state, world.rng)
    assert allocator.virtual_addresses(on_network(service_spec(), lan), None) == ()
    assert allocator.address(lan.id) == "192.168.1.53"
    with pytest.raises(Exhausted, match="with a larger --ip-range"):
        allocator.address(lan.id)


def test_the_address_of_a_task_whose_node_is_down_goes_to_one_other_task_if_asked() -> None:
    world = world_of(SCHEMA, SCHEMA, SCHEMA, level=SCHEMA)
    lan = create_network(replace(LAN, ip_range="192.168.1.53/32"), world)
    web = world.add_service(on_network(service_spec(replicas=3), lan))
    world.tick(5)
    (first,) = world.running(web)
    world.lose(first.node)
    world.tick(30)
    assert [task.id for task in world.tasks(web) if task.endpoints] == [first.id]
    service = world.state.services[first.service]
    world.write(replace(service, spec=replace(service.spec, offline=OfflinePolicy.MOVE)))
    world.tick(30)
    (second,) = (task for task in world.tasks(web) if task.endpoints and task.id != first.id)
    assert second.node != first.node
    assert addresses([second]) == addresses([first])
