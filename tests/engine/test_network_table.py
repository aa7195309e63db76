"""The networks of one host, as they are made and joined; no kernel is asked."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import HostPrefix, HostView
from swarmlet.engine.errors import NoSuch
from swarmlet.engine.networks import interfaces
from swarmlet.engine.networks import table as nettable
from swarmlet.engine.records import Attachment, Pool
from swarmlet.fields.errors import SpecError
from swarmlet.manager.errors import Exhausted
from swarmlet.manager.hostconflicts import address_faults
from swarmlet.model import ClusterSpec
from swarmlet.model.specs import NetworkSpec, Subnet
from swarmlet.model.subnets import OF_BRIDGE
from swarmlet.network.host import HostObserver
from tests.damage import DAMAGES, damage
from tests.engine.test_networks import record
from tests.manager.test_levels import create_network
from tests.manager.world import World
from tests.network.test_lans import TOPOLOGY


@pytest.fixture
def table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> nettable.NetworkTable:
    monkeypatch.setattr(nettable, "knows", lambda _: True)
    monkeypatch.setattr(interfaces, "vlan_of", lambda _: 0)
    host = Mock(gateway=TOPOLOGY.gateway, assignment=Assignment(), observer=AsyncMock())
    return nettable.NetworkTable(tmp_path / "networks", host, tuple, Mock(), random.Random(0), ())


@pytest.mark.parametrize(
    ("ip_range", "reserved", "gateway"),
    [
        ("", {}, "10.5.0.1"),
        ("10.5.0.0/25", {}, "10.5.0.1"),
        ("10.5.0.128/25", {}, "10.5.0.128"),
        ("10.5.0.128/25", {"printer": "10.5.0.128"}, "10.5.0.1"),
        ("10.5.0.9/32", {}, "10.5.0.1"),
    ],
)
async def test_the_gateway_is_of_the_range_on_a_bridge_and_on_an_overlay(
    table: nettable.NetworkTable, ip_range: str, reserved: dict[str, str], gateway: str
) -> None:
    bridge = await table.create(
        "yard",
        subnet="10.5.0.0/24",
        ip_range=ip_range,
        reserved=reserved,
        more=[Pool("10.6.0.0/24", "", "10.6.0.64/26")],
        ipv6=Pool("fd05::/64", "", "fd05::100/120"),
        labels={},
        options={},
    )
    assert [bridge.gateway, bridge.more[0].gateway] == [gateway, "10.6.0.64"]
    assert bridge.ipv6 is not None
    assert bridge.ipv6.gateway == "fd05::100"
    more = (Subnet(subnet="10.6.0.0/24", ip_range="10.6.0.64/26"),)
    spec = NetworkSpec(
        name="shop", subnet="10.5.0.0/24", ip_range=ip_range, reserved=reserved, more=more
    )
    overlay = create_network(spec, World(1))
    assert [one.gateway for one in overlay.subnets] == [gateway, "10.6.0.64"]


async def test_the_router_of_a_lan_is_not_looked_for_in_the_range(
    table: nettable.NetworkTable,
) -> None:
    subnet, part, options = "10.5.0.0/24", "10.5.0.128/25", {"parent": "eth0"}
    own = await table.create(
        "lan", subnet=subnet, ip_range=part, labels={}, options=options, driver="macvlan"
    )
    spec = NetworkSpec(name="lan", driver="macvlan", subnet=subnet, ip_range=part, options=options)
    assert own.gateway == create_network(spec, World(1)).gateway == "10.5.0.1"


async def test_a_stopped_container_that_is_connected_again_keeps_its_aliases(
    table: nettable.NetworkTable,
) -> None:
    yard = await table.create("yard", subnet="10.5.0.0/24", labels={}, options={})
    stopped = record(Attachment(network=yard.id, aliases=("one",)))
    for aliases in ((), ("two", "one")):
        asked = Attachment(network="yard", aliases=aliases)
        stopped = table.connected(stopped, "yard", asked, {}, is_up=False)
    assert [one.aliases for one in stopped.config.attachments] == [("one", "two")]


@pytest.mark.parametrize("how", DAMAGES)
async def test_networks_whose_file_is_damaged_can_be_made_again(
    table: nettable.NetworkTable, tmp_path: Path, how: str
) -> None:
    await table.create("yard", subnet="10.5.0.0/24", labels={}, options={})
    damage(tmp_path / "networks", how)
    await table.load()
    assert not table.table
    assert str(tmp_path / "networks") in table.damage
    again = await table.create("yard", subnet="10.5.0.0/24", labels={}, options={})
    await table.load()
    assert (table.find("yard"), table.damage) == (again, "")
    assert (tmp_path / "networks.damaged").exists()


@pytest.mark.parametrize("reference", ["shop", "k3x", "k3x9a1b2c3d4", "k3x9a1b2c3d4e5f6g7h8i9j0k"])
async def test_an_overlay_is_left_by_its_name_or_any_beginning_of_its_id(
    table: nettable.NetworkTable, reference: str
) -> None:
    shop = Attachment(network="k3x9a1b2c3d4e5f6g7h8i9j0k", name="shop")
    yard = Attachment(network="k3y9a1b2c3d4e5f6g7h8i9j0k", name="yard")
    one = record(shop, yard)
    assert table.disconnected(one, reference).config.attachments == (yard,)
    with pytest.raises(NoSuch):
        table.disconnected(one, "k3")


async def test_the_ingress_network_keeps_clear_of_a_nodes_bridges(
    table: nettable.NetworkTable, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(HostObserver, "look_at_networks", AsyncMock())
    table._host.observer = HostObserver(TOPOLOGY.gateway, tmp_path)
    yard = await table.create("yard", subnet="10.128.0.0/24", labels={}, options={})
    world, joined_later = World(1), World(1)
    ingress = joined_later.add_network("ingress", ingress=True)
    (node,) = world.state.nodes
    world.hosts[node] = joined_later.hosts[node] = await table._host.observer.look()
    assert address_faults(joined_later.view, ingress)
    with pytest.raises(SpecError, match="a bridge network"):
        world.add_network("ingress", ingress=True, subnet=yard.subnet)
    assert world.add_network("ingress", ingress=True).subnet == "10.128.16.0/20"
    assert not address_faults(world.view, world.add_network("shop", subnet=yard.subnet))


def test_bridges_do_not_use_up_the_pools_of_overlays() -> None:
    world = World(1)
    (node,) = world.state.nodes
    assert world.state.cluster
    world.write(replace(world.state.cluster, spec=ClusterSpec(pools=("172.20.0.0/23",))))
    bridge = HostPrefix(subnet="172.20.0.0/24", interface=OF_BRIDGE)
    world.hosts[node] = HostView(surroundings=(bridge,))
    assert world.add_network("shop").subnet == "172.20.1.0/24"
    with pytest.raises(Exhausted):
        world.add_network("ingress", ingress=True)
    assert world.add_network("blog").subnet == bridge.subnet
