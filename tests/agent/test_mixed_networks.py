"""Containers and tasks whose networks and settings do not go together by themselves."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.engine.errors import Invalid
from swarmlet.engine.networks.addressing import attach, topology_of
from swarmlet.engine.records import Attachment, ContainerRecord, SwarmNetwork
from swarmlet.engine.state import EngineState
from swarmlet.fields.errors import SpecError
from swarmlet.manager.networks import with_ids
from swarmlet.model import ContainerTemplate, NetworkSpec
from tests.engine.test_networks import YARD, record
from tests.manager.test_levels import create_network, world_of
from tests.manager.world import on_network, service_spec, with_task
from tests.network.test_topology import built, usual

NO_IPV6 = {"net.ipv6.conf.all.disable_ipv6": "1"}
ON_YARD = Attachment(network=YARD.id, name="yard", interface="eth5")


def on_overlay(subnet: str) -> Attachment:
    return Attachment(network="shop1", name="shop", swarm=SwarmNetwork(subnet=subnet))


def without_ipv6(on: Attachment) -> ContainerRecord:
    web = record(on)
    return web.changed(config=replace(web.config, sysctls=NO_IPV6))


@pytest.mark.parametrize("internal", [False, True])
def test_a_task_of_an_internal_network_goes_out_by_one_that_it_is_connected_to(
    internal: bool,
) -> None:
    networks = {YARD.id: replace(YARD, internal=internal)}
    guest = attach(replace(record(ON_YARD), id="t5"), networks, ())
    local = topology_of([guest], networks).with_tasks({guest.id})
    (sandbox,) = built(usual(internal=True), local=local).sandboxes
    assert (sandbox.gateway is None) is internal


def test_no_container_is_on_a_bridge_and_an_overlay_that_overlap() -> None:
    attach(record(ON_YARD, on_overlay("172.20.4.0/24")), {YARD.id: YARD}, ())
    attach(record(on_overlay("172.20.3.0/24")), {YARD.id: YARD}, ())
    with pytest.raises(Invalid, match="yard overlaps network shop"):
        attach(record(ON_YARD, on_overlay("172.20.3.0/24")), {YARD.id: YARD}, ())


def test_an_overlay_with_ipv6_alone_refuses_a_container_without_it() -> None:
    with pytest.raises(Invalid, match="has only IPv6"):
        attach(without_ipv6(on_overlay("fd01::/64")), {}, ())


def test_an_overlay_with_ipv6_alone_refuses_a_service_without_it() -> None:
    world = world_of(SCHEMA, level=SCHEMA)
    six = create_network(NetworkSpec(name="six", subnet="fd01::/64", ipv6=True), world)
    spec = with_ids(world.state, on_network(service_spec(), six))
    off = with_task(spec, container=ContainerTemplate(image="i", sysctls=NO_IPV6))
    with pytest.raises(SpecError, match="has only IPv6"):
        with_ids(world.state, off)


def test_a_container_without_ipv6_has_no_such_address_for_its_hosts_file() -> None:
    on = replace(on_overlay("10.1.0.0/24"), address="10.1.0.2", address_ipv6="fd01::2")
    assert EngineState.addresses_of(Mock(), without_ipv6(on)) == (on.address,)
