"""Containers on the wire of one of the host's interfaces. Level 4, and a look at the resources.

The kernel may lack ipvlan: `scripts/vm tests/overlay/test_lan.py` has all.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_network
from pathlib import Path

import pytest
import trio

from overlay import arp, netlink
from overlay.desired import desired
from overlay.naming import Naming
from overlay.resources import HOST, LinkSettings, Route, Sublink
from overlay.rtnetlink import attributes
from overlay.staleflows import Flow, survivors
from overlay.sublinks import alias_of, create_sublink, knows, read_sublink
from overlay.topology import HostPort, Network, NetworkId, Protocol, PublishedPort, Topology
from tests.lab import eventually
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    Task,
    answering,
    ask_tcp,
    ask_udp,
    laboratory,
    reconciling,
    rest,
    rest_until_told,
    run_in,
    topology_of,
)
from tests.overlay.test_local import YARD, box, topology

LAN = Network(
    id=NetworkId("lan"),
    name="lan",
    vni=0,
    subnet=OUTSIDE,
    parent="eth1",
    router=OUTSIDE[100],
)
#: The LAN's router sends to the host what is for it.
BEHIND = replace(
    LAN, subnet=IPv4Network("192.168.78.0/24"), router=IPv4Network("192.168.78.0/24")[1]
)
WAYS = [
    LAN,
    replace(LAN, wire="ipvlan", mode="l2"),
    replace(BEHIND, wire="ipvlan", mode="l3"),
    replace(BEHIND, wire="ipvlan", mode="l3s"),
]


def test_what_is_routed_by_the_host_needs_no_router() -> None:
    with_ipv6 = replace(
        WAYS[2], subnet_ipv6=IPv6Network("fd00:78::/64"), router_ipv6=IPv6Address("fd00:78::1")
    )
    a = box("a", with_ipv6, 11)
    (attachment,) = a.attachments
    a = replace(a, attachments=(replace(attachment, address_ipv6=IPv6Address("fd00:78::b")),))

    def asked(network: Network) -> Topology:
        return replace(topology(None, 0), networks=(network,), sandboxes=(a,))

    def found(network: Network) -> set[object]:
        return {
            r
            for r in desired(asked(network), Naming("swl"), 1500)
            if r.namespace != HOST and isinstance(r, Sublink | Route)
        }

    default, default_6 = ip_network("0.0.0.0/0"), ip_network("::/0")
    assert found(with_ipv6) == {
        Sublink("a", "eth0", "eth1", "ipvlan", "l3"),
        Route("a", 254, default, ip_network("0.0.0.0")[0], "eth0"),
        Route("a", 254, default_6, ip_network("::")[0], "eth0"),
    }
    assert with_ipv6.router_ipv6
    assert BEHIND.router
    assert found(replace(with_ipv6, mode="l2")) == {
        Sublink("a", "eth0", "eth1", "ipvlan", "l2"),
        Route("a", 254, default, BEHIND.router, "eth0"),
        Route("a", 254, default_6, with_ipv6.router_ipv6, "eth0"),
    }
    macs = [
        r.mac
        for r in desired(asked(with_ipv6), Naming("swl"), 1500)
        if isinstance(r, LinkSettings) and (r.namespace, r.name) == ("a", "eth0")
    ]
    assert macs == [""], "it is the parent's"


@pytest.mark.parametrize(("flag", "number"), [("", 0), ("private", 1), ("vepa", 2)])
def test_the_flag_of_an_ipvlan_goes_to_the_kernel_and_is_read_back(flag: str, number: int) -> None:
    lan, names = replace(WAYS[1], flag=flag), Naming("swl")
    asked = replace(topology(None, 0), networks=(lan,), sandboxes=(box("a", lan, 11),))
    (wanted,) = (r for r in desired(asked, names, 1500) if isinstance(r, Sublink))
    sent = attributes(create_sublink(wanted, 7, 2, 3).body[netlink.IFINFO.size :])
    data = attributes(attributes(sent[netlink.IFLA_LINKINFO])[netlink.IFLA_INFO_DATA])
    assert data[2] == number.to_bytes(2, sys.byteorder)  # as linux/if_link.h has them
    link = replace(netlink._link("a", 7, 0, sent, {7: "eth0"}), alias=alias_of(wanted, names))
    assert read_sublink("a", link, names) == wanted


def needs(kind: str) -> pytest.MarkDecorator:
    reason = f"this kernel has no {kind}: see scripts/vm"
    return pytest.mark.skipif(not knows(kind), reason=reason)


@pytest.mark.level4
async def test_a_card_that_is_plugged_in_again_has_its_boxes_back_at_once(tmp_path: Path) -> None:
    lan = replace(LAN, parent="usb0")
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        plug = "ip link add eth9 type veth && ip link set eth9 name usb0 && ip link set usb0 up"
        run_in(host.namespace, "sh", "-c", plug)
        async with reconciling(host):
            asked = replace(topology(lab, 0), networks=(YARD, lan), sandboxes=(box("a", lan, 11),))
            await host.reconciler.converge(asked)
            await rest_until_told(host)
            run_in(host.namespace, "sh", "-c", f"ip link delete usb0 && {plug}")
            addresses = partial(run_in, host.sandbox("a"), "ip", "-4", "address")
            await eventually(addresses, until=lambda said: str(OUTSIDE[11]) in said)


@pytest.mark.level4
@needs("vlan")
async def test_a_vlan_is_made_while_a_box_is_on_it(tmp_path: Path) -> None:
    tagged = IPv4Network("192.168.79.0/24")
    lan = replace(LAN, subnet=tagged, parent="eth1.50", vlan=50, router=tagged[1])
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        card = "ip link add link eth0 name eth0.50 type vlan id 50 && ip link set eth0.50 up"
        run_in(lab.client, "sh", "-c", f"{card} && ip address add {tagged[1]}/24 dev eth0.50")
        async with reconciling(host):
            none = replace(topology(lab, 0), networks=(YARD,))
            asked = replace(none, networks=(YARD, lan), sandboxes=(box("a", lan, 11),))
            await host.reconciler.converge(asked)
            async with answering(host.sandbox("a"), "a", 80):
                assert await ask_tcp(lab.client, tagged[11], 80) == f"a {tagged[1]}"
            assert "vlan protocol 802.1Q id 50" in run_in(
                host.namespace, "ip", "-d", "link", "show", "eth1.50"
            )
            assert await host.reconciler.heal() == 0
            await host.reconciler.converge(none)
            assert "eth1.50" not in run_in(host.namespace, "ip", "link")
            # One that the host has by itself is used, and left alone.
            own = ("ip", "link", "add", "link", "eth1", "name", "eth1.50", "type", "vlan")
            run_in(host.namespace, *own, "id", "50")
            run_in(host.namespace, "ip", "link", "set", "eth1.50", "up")
            await host.reconciler.converge(asked)
            assert await host.reconciler.heal() == 0
            async with answering(host.sandbox("a"), "a", 80):
                run_in(lab.client, "ip", "neighbour", "flush", "all")
                assert await ask_tcp(lab.client, tagged[11], 80) == f"a {tagged[1]}"
            await host.reconciler.converge(none)
            assert "eth1.50" in run_in(host.namespace, "ip", "link")


@pytest.mark.level4
@pytest.mark.parametrize(
    "lan",
    [pytest.param(lan, id=f"{lan.wire}-{lan.mode}", marks=needs(lan.wire)) for lan in WAYS],
)
async def test_a_box_on_the_lan_is_there_beside_its_host(tmp_path: Path, lan: Network) -> None:
    one, two = lan.subnet[11], lan.subnet[12]
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        if lan.subnet != OUTSIDE:
            run_in(lab.client, "ip", "route", "add", str(lan.subnet), "via", str(OUTSIDE[1]))
        async with reconciling(host):
            none = replace(topology(lab, 0), networks=(YARD, lan))
            asked = replace(none, sandboxes=(box("a", lan, 11),))
            await host.reconciler.converge(asked)
            async with answering(host.sandbox("a"), "a", 80):
                assert await ask_tcp(lab.client, one, 80) == f"a {OUTSIDE[100]}"
            made = run_in(host.sandbox("a"), "ip", "-d", "link", "show", "eth0")
            assert f"{lan.wire} " in made
            assert f"mode {lan.mode}" in made
            assert "default" in run_in(host.sandbox("a"), "ip", "route")
            more = replace(asked, sandboxes=(*asked.sandboxes, box("b", lan, 12)))
            await host.reconciler.converge(more)
            assert run_in(host.sandbox("a"), "ip", "-d", "link", "show", "eth0") == made
            async with answering(host.sandbox("b"), "b", 80):
                assert await ask_tcp(host.sandbox("a"), two, 80) == f"b {one}"
            assert await host.reconciler.heal() == 0
            # A card that is pulled out holds up nothing else, and is used again when it is back.
            run_in(host.namespace, "ip", "link", "del", "eth1")
            await host.reconciler.heal()
            await host.reconciler.converge(
                replace(more, sandboxes=(*more.sandboxes, box("c", YARD, 13)))
            )
            await rest(host)
            lab.plug(host.namespace, "eth1", "outside", f"{OUTSIDE[1]}/24", 1500)
            assert await host.reconciler.heal()
            run_in(lab.client, "ip", "neighbour", "flush", "all")  # the new card has another MAC
            async with answering(host.sandbox("a"), "a", 80):
                assert await ask_tcp(lab.client, one, 80) == f"a {OUTSIDE[100]}"
            await host.reconciler.converge(none)
            assert not host.sandbox("a").exists()


@pytest.mark.level4
@needs("ipvlan")
async def test_the_flag_of_an_ipvlan_says_how_its_boxes_meet(tmp_path: Path) -> None:
    """One after the other on one parent, which keeps a flag for all that are on it."""
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts

        async def put_on(way: Network, flag: str) -> Network:
            lan = replace(way, id=NetworkId(f"{way.mode}{flag}"), flag=flag)
            none = replace(topology(lab, 0), networks=(lan,))
            await host.reconciler.converge(none)
            both = box("a", lan, 11), box("b", lan, 12)
            await host.reconciler.converge(replace(none, sandboxes=both))
            made = run_in(host.sandbox("a"), "ip", "-d", "link", "show", "eth0")
            assert f"mode {lan.mode} {flag or 'bridge'}" in made
            assert await host.reconciler.heal() == 0
            return lan

        async def check(lan: Network, *, meet: bool) -> None:
            one, two = lan.subnet[11], lan.subnet[12]
            async with answering(host.sandbox("b"), "b", 80):
                assert await ask_tcp(lab.client, two, 80) == f"b {OUTSIDE[100]}"
                if meet:
                    assert await ask_tcp(host.sandbox("a"), two, 80) == f"b {one}"
                else:
                    with pytest.raises((trio.TooSlowError, OSError)):
                        await ask_tcp(host.sandbox("a"), two, 80, seconds=2)

        run_in(lab.client, "ip", "route", "add", str(BEHIND.subnet), "via", str(OUTSIDE[1]))
        async with reconciling(host):
            await check(await put_on(WAYS[2], "private"), meet=False)
            await check(await put_on(WAYS[1], "private"), meet=False)
            await check(await put_on(WAYS[1], ""), meet=True)
            vepa = await put_on(WAYS[1], "vepa")
            await check(vepa, meet=False)
            sends_back = ("type", "bridge_slave", "hairpin", "on")
            run_in(lab.fabric, "ip", "link", "set", "dev", "-host1-outside", *sends_back)
            await check(vepa, meet=True)


@pytest.mark.level4
async def test_the_lan_is_told_of_a_box_at_once_and_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arp, "PAUSE", 1.0)
    a = box("a", LAN, 11)
    address, mac = str(a.attachments[0].address), a.attachments[0].mac
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        of_before = ("lladdr", "02:00:00:00:00:99", "dev", "eth0", "nud", "stale")
        mislead = partial(run_in, lab.client, "ip", "neighbour", "replace", address, *of_before)
        known = partial(run_in, lab.client, "ip", "neighbour", "show", address)
        async with reconciling(host):
            mislead()
            await host.reconciler.converge(
                replace(topology(lab, 0), networks=(LAN,), sandboxes=(a,))
            )
            assert mac in known()
            mislead()
            await eventually(known, until=lambda said: mac in said)


@pytest.mark.level4
async def test_a_box_on_the_lan_answers_by_the_way_that_it_was_asked(tmp_path: Path) -> None:
    yard = replace(YARD, host_address=YARD.subnet[1])
    own, *meshed = tasks = [
        Task("own", 0, (yard, LAN), 11),
        Task("meshed", 0, (INGRESS, LAN), 12),
        Task("bare", 0, (INGRESS, replace(BEHIND, id=NetworkId("behind"))), 13),
        Task("bridged", 0, (INGRESS, yard), 14),
    ]
    both = Protocol.TCP, Protocol.UDP
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        closed = topology_of(lab, host, tasks)
        first, second, third, last = closed.sandboxes
        closed = replace(closed, sandboxes=(first, second, replace(third, gateway=None), last))
        of_host = (HostPort(protocol=p, port=11, sandbox=first.id, target_port=80) for p in both)
        of_mesh = (
            PublishedPort(protocol=p, port=t.number, target_port=80, backends=(t.address(INGRESS),))
            for p in both
            for t in meshed
        )
        asked = replace(closed, host_ports=tuple(of_host), published_ports=tuple(of_mesh))
        async with reconciling(host):
            await host.reconciler.converge(closed)
            await host.reconciler.converge(asked)
            for task, client, source, to in (
                *((task, lab.client, OUTSIDE[100], (OUTSIDE[1], task.number)) for task in tasks),
                (own, host.namespace, OUTSIDE[1], (OUTSIDE[1], own.number)),
                (own, lab.client, OUTSIDE[100], (own.address(LAN), 80)),
            ):
                async with answering(host.sandbox(task.name), task.name, 80):
                    for ask in ask_tcp, ask_udp:
                        assert await ask(client, *to) == f"{task.name} {source}"
            assert await host.reconciler.heal() == 0
    kept, address = survivors(None, asked), own.address(LAN)
    assert kept
    assert not kept.ends(Flow(own.address(yard), address, is_datagram=True, is_answered=True))
