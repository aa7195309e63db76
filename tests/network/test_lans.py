"""A network on this host's LAN: by which interface and in which mode, and why it cannot be."""

from __future__ import annotations

import json
import random
from dataclasses import replace
from ipaddress import ip_address, ip_network
from unittest.mock import AsyncMock, Mock

import pytest

from overlay import topology as overlay
from swarmlet.api.convert.localnetwork import read_local_network, warning_for
from swarmlet.api.convert.network import read_network_spec
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import LanView, NetworkView
from swarmlet.cluster.state import SCHEMA
from swarmlet.engine.networks import addressing, interfaces
from swarmlet.engine.networks import table as nettable
from swarmlet.engine.records import Attachment
from swarmlet.fields.errors import SpecError
from swarmlet.manager.assignmentitems import network_view
from swarmlet.model import NetworkId
from swarmlet.network.lans import Wires, needed_kinds, put_on_lans
from tests.engine.test_networks import record
from tests.manager.test_levels import create_network, give_worker, world_of

VIEW = NetworkView(
    id=NetworkId("lan"),
    name="lan",
    vni=4097,
    subnet="192.168.1.0/24",
    gateway="192.168.1.1",
    lan=LanView(driver="macvlan", mode="bridge", parent="eth0", config="here"),
)
ID, MAC = overlay.NetworkId("lan"), "02:00:00:00:00:01"
TOPOLOGY = overlay.Topology(
    underlay=overlay.Underlay(address=ip_address("192.168.1.2")),
    gateway=ip_network("172.30.0.0/16"),
    networks=(overlay.Network(id=ID, name="lan", vni=4097, subnet=ip_network(VIEW.subnet)),),
    sandboxes=(
        overlay.Sandbox(
            id=overlay.SandboxId("task"),
            attachments=(
                overlay.Attachment(network=ID, address=ip_address("192.168.1.9"), mac=MAC),
            ),
            gateway=overlay.GatewayPort(address=ip_address("172.30.0.2"), mac=MAC),
        ),
    ),
)
ALL_KINDS = ("macvlan", "vlan")


def config(parent: str = "", subnet: str = "") -> dict[str, str]:
    document = {"Options": {"parent": parent}, "IPAM": {"Config": [{"Subnet": subnet}]}}
    return {"here": json.dumps(document)}


@pytest.mark.parametrize(
    ("configs", "wires", "parent", "vlan"),
    [
        ({}, Wires(["eth0"], ["macvlan"]), "eth0", 0),
        (config("enp3s0", VIEW.subnet), Wires(["eth0", "enp3s0"], ["macvlan"]), "enp3s0", 0),
        (config("eth0.50"), Wires(["eth0"], ALL_KINDS), "eth0.50", 50),
        (config("eth0.50"), Wires(["eth0.50"], ["macvlan"]), "eth0.50", 0),
    ],
)
def test_a_node_may_name_its_own_interface(
    configs: dict[str, str], wires: Wires, parent: str, vlan: int
) -> None:
    made, faults = put_on_lans(TOPOLOGY, [VIEW], configs, wires)
    assert faults == {}
    assert [(n.vni, n.parent, n.vlan) for n in made.networks] == [(0, parent, vlan)]
    assert made.sandboxes[0].gateway is None
    assert ("vlan" in needed_kinds([VIEW], configs)) == ("." in parent)


@pytest.mark.parametrize(
    ("configs", "wires", "words"),
    [
        ({}, Wires(["eth0"], []), "the kernel of this node has no macvlan"),
        ({}, Wires(["eth1"], ALL_KINDS), "no interface 'eth0'"),
        (config("eth0.50"), Wires(["eth0"], ["macvlan"]), "no interface 'eth0.50'"),
        (config("a b"), Wires(["eth0"], ALL_KINDS), "no interface 'a b'"),
        (config(subnet="10.1.0.0/24"), Wires(["eth0"], ALL_KINDS), "here has 10.1.0.0/24 on this"),
    ],
)
def test_a_task_is_told_why_its_node_is_not_on_the_lan(
    configs: dict[str, str], wires: Wires, words: str
) -> None:
    _, faults = put_on_lans(TOPOLOGY, [VIEW], configs, wires)
    assert words in faults["task"]


@pytest.mark.parametrize("first", ["task", "own"])
@pytest.mark.parametrize("way", [{"mode": "l3"}, {"flag": "vepa"}, {"wire": "macvlan"}, {}])
def test_who_is_on_a_parent_keeps_it_from_a_network_of_another_way(first, way):
    view = replace(VIEW, lan=LanView(driver="ipvlan", mode="l2", parent="eth0"))
    wires, (task,), (shared,) = Wires(["eth0"], ["ipvlan"]), TOPOLOGY.sandboxes, TOPOLOGY.networks
    local = replace(shared, id=overlay.NetworkId("local"), name="local", vni=0, parent="eth0")
    local = replace(local, **{"wire": "ipvlan", "mode": "l2", **way})
    on_local = (replace(task.attachments[0], network=local.id),)
    own = overlay.Sandbox(id=overlay.SandboxId("own"), attachments=on_local)
    both = replace(TOPOLOGY, networks=(shared, local), sandboxes=(task, own))
    alone = replace(both, sandboxes=tuple(one for one in both.sandboxes if one.id == first))
    made, faults = put_on_lans(alone, [view], {}, wires)
    assert faults == {}
    for _ in range(2):  # and so it stays
        made, faults = put_on_lans(both, [view], {}, wires, made)
        on_wire = {one.id for one in made.sandboxes if one.attachments}
        assert on_wire == ({first} if way else {"task", "own"})
        assert set(faults) == {"task", "own"} - on_wire
        assert all("uses eth0 of this node as" in fault for fault in faults.values())


#: What `network create -d ipvlan -o parent=eth0` sends, and the mode and flag that it means.
MODES = pytest.mark.parametrize(
    ("body", "mode"),
    [
        (
            {
                "Name": "lan",
                "Driver": "ipvlan",
                "Options": {"parent": "eth0", **options},
                "IPAM": {"Config": [{"Subnet": VIEW.subnet}]},
            },
            mode,
        )
        for options, mode in (
            ({}, ("l2", "")),
            ({"ipvlan_mode": "l3", "ipvlan_flag": "bridge"}, ("l3", "")),
            ({"ipvlan_flag": "private"}, ("l2", "private")),
        )
    ],
)


@MODES
def test_ipvlan_of_the_swarm_has_the_mode_that_was_asked_for(body, mode):
    spec = read_network_spec({**body, "Scope": "swarm"})
    world = world_of(SCHEMA, level=SCHEMA)
    give_worker(world, SCHEMA)
    stored = replace(create_network(spec, world), id=VIEW.id)
    made, faults = put_on_lans(TOPOLOGY, [network_view(stored)], {}, Wires(["eth0"], ["ipvlan"]))
    assert faults == {}
    assert [(n.parent, n.wire, n.mode, n.flag) for n in made.networks] == [
        ("eth0", "ipvlan", *mode)
    ]


@MODES
async def test_ipvlan_of_one_host_has_the_mode_that_was_asked_for(
    tmp_path, monkeypatch, body, mode
):
    monkeypatch.setattr(nettable, "knows", lambda _: True)
    monkeypatch.setattr(interfaces, "vlan_of", lambda _: 0)
    host = Mock(gateway=TOPOLOGY.gateway, assignment=Assignment(), observer=AsyncMock())
    table = nettable.NetworkTable(tmp_path / "networks", host, tuple, Mock(), random.Random(0), ())
    asked = read_local_network(body)
    assert asked is not None
    lan = await table.create(
        asked.name, subnet=asked.ipam.subnet, labels={}, options=asked.options, driver=asked.driver
    )
    container = addressing.attach(record(Attachment(network=lan.id)), table.table, ())
    made = addressing.topology_of([container], table.table)
    assert [(n.parent, n.wire, n.mode, n.flag) for n in made.networks] == [
        ("eth0", "ipvlan", *mode)
    ]


async def test_a_vlan_that_was_made_for_one_network_stays_for_the_next(tmp_path, monkeypatch):
    monkeypatch.setattr(nettable, "knows", lambda _: True)
    monkeypatch.setattr(interfaces, "vlan_of", Mock(side_effect=[50, 0]))  # it is there by then
    host = Mock(gateway=TOPOLOGY.gateway, assignment=Assignment(), observer=AsyncMock())
    table = nettable.NetworkTable(tmp_path / "networks", host, tuple, Mock(), random.Random(0), ())
    for name, subnet in (("a", "192.168.5.0/24"), ("b", "192.168.6.0/24")):
        options = {"parent": "eth0.50"}
        lan = await table.create(name, subnet=subnet, labels={}, options=options, driver="macvlan")
        assert lan.vlan == 50


@pytest.mark.parametrize("name", ["enable_icc", "enable_ip_masquerade"])
def test_a_switch_of_a_bridge_is_true_or_false(name: str) -> None:
    option = f"com.docker.network.bridge.{name}"
    for value in ("1", "True", "f", "false"):
        assert read_local_network({"Name": "yard", "Options": {option: value}})
    with pytest.raises(SpecError, match="'no' is not true or false"):
        read_local_network({"Name": "yard", "Options": {option: "no"}})


def test_a_subnet_of_ipv6_turns_ipv6_on_for_a_lan_and_not_for_a_bridge() -> None:
    body = {"Name": "yard", "IPAM": {"Config": [{"Subnet": "fd00::/64"}]}}
    lan = read_local_network(body | {"Driver": "macvlan", "Options": {"parent": "eth0"}})
    assert lan
    assert lan.ipv6
    assert not warning_for(lan, lambda _: True)
    bridge = read_local_network(body)
    assert bridge
    assert not bridge.ipv6
    assert (
        warning_for(bridge, lambda _: True)
        == "fd00::/64 has no effect: it is an IPv6 subnet, which needs --ipv6"
    )


@pytest.mark.parametrize("driver", ["bridge", "macvlan", "ipvlan"])
def test_a_network_of_one_host_does_not_pass_for_encrypted(driver: str) -> None:
    asked = {"Name": "yard", "Driver": driver, "IPAM": {"Config": [{"Subnet": "10.9.0.0/24"}]}}
    with pytest.raises(SpecError, match="only an overlay can be encrypted"):
        read_local_network(asked | {"Options": {"encrypted": ""}})
    assert read_local_network(asked | {"Options": {"encrypted": "false"}})
