"""Networks on which the host has an interface of their own. Level 4."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from overlay import monitor, netlink, netlinkwrites
from overlay.kernel import Pass
from overlay.naming import Naming, derived_mac
from overlay.netns import run_in_netns
from overlay.reconciler import NOTICE_SECONDS
from overlay.resources import HOST
from overlay.rtnetlink import ROUTE, attributes, string
from tests.lab import eventually
from tests.overlay.lab import OUTSIDE, TIMEOUT, Lab, laboratory, reconciling, run_in, socket_in
from tests.overlay.test_antispoofing import send_as, way_out
from tests.overlay.test_isolation import Listener
from tests.overlay.test_local import SHED, YARD, box, topology
from tests.overlay.test_multicast import GROUP, PORT

pytestmark = pytest.mark.level4

FRONT, BACK = (
    replace(one, host_address=one.subnet[1], multicast=True, link=Naming().bridge_link(one.id))
    for one in (YARD, SHED)
)


def wanted(lab, *names):
    """`web` is on both networks. `old` has the shared link for IPv6, which its network lacks."""
    on_back = replace(box("web", BACK, 11).attachments[0], interface="eth1")
    web = box("web", FRONT, 11)
    boxes = [replace(web, attachments=(*web.attachments, on_back))]
    boxes += box("guest", FRONT, 12), box("db", BACK, 13), box("old", FRONT, 14)
    found = []
    for number, one in enumerate(boxes, 11):
        gateway = (
            way_out(number) if one.id == "old" else replace(way_out(number), address_ipv6=None)
        )
        found += [replace(one, gateway=gateway)] if not names or one.id in names else []
    used = {a.network for one in found for a in one.attachments}
    return replace(
        topology(lab, 0, *found), networks=tuple(n for n in (FRONT, BACK) if n.id in used)
    )


@pytest.fixture
async def lab(tmp_path) -> AsyncIterator[Lab]:
    with laboratory(tmp_path, hosts=1) as lab:
        async with reconciling(lab.hosts[0]):
            await lab.hosts[0].reconciler.converge(wanted(lab))
            yield lab


async def test_only_a_member_sends_under_the_address_of_another_network(lab):
    async with Listener(lab.client) as listener:
        for source in BACK.subnet[11], BACK.subnet[13]:
            send_as(lab, "guest", source, OUTSIDE[100], b"forged")
            send_as(lab, "web", source, OUTSIDE[100], source.packed)
            assert await listener.first() == source.packed


async def test_the_shared_link_is_not_a_way_around_the_rules_for_its_own(lab):
    old = lab.hosts[0].sandbox("old")
    run_in(old, "ip", "route", "replace", "default", "via", "172.31.192.1", "dev", "gw0", "onlink")
    async with Listener(lab.client) as listener:
        for source in FRONT.subnet[14], way_out(14).address:
            send_as(lab, "old", source, OUTSIDE[100], b"around")
        send_as(lab, "guest", FRONT.subnet[12], OUTSIDE[100], b"as it should")
        assert await listener.first() == b"as it should"


async def test_the_host_and_the_members_hear_each_others_multicast(lab):
    (host,) = lab.hosts
    places = (host.namespace, BACK.host_address), (host.sandbox("db"), BACK.subnet[13])
    for (speaker, source), (hearer, own) in places, places[::-1]:
        with socket_in(hearer, socket.SOCK_DGRAM) as ear, socket_in(speaker, ear.type) as mouth:
            ear.bind(("", PORT))
            ear.settimeout(TIMEOUT)
            ear.setsockopt(0, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + own.packed)
            mouth.setsockopt(0, socket.IP_MULTICAST_IF, source.packed)
            mouth.sendto(b"here", (GROUP, PORT))
            assert ear.recvfrom(10)[1][0] == str(source)


async def test_a_link_that_we_remove_is_not_damage_but_one_that_others_remove_is(lab, monkeypatch):
    (host,) = lab.hosts
    await host.reconciler.heal()
    await trio.sleep(2 * NOTICE_SECONDS)
    monkeypatch.setattr(netlink, "read", read := Mock(wraps=netlink.read))
    await host.reconciler.converge(wanted(lab, "guest"))
    await trio.sleep(2 * NOTICE_SECONDS)
    assert {call.args[1] for call in read.call_args_list} <= {HOST}
    run_in(host.namespace, "ip", "link", "delete", FRONT.link)
    routes = lambda: run_in(host.namespace, "ip", "route")  # noqa: E731
    await eventually(routes, until=lambda said: f"{FRONT.subnet[12]} dev" in said, within=20)


async def test_a_network_that_comes_costs_no_look_at_the_host(lab, monkeypatch):
    (host,) = lab.hosts
    await host.reconciler.converge(wanted(lab, "old"))
    await host.reconciler.heal()
    await trio.sleep(2 * NOTICE_SECONDS)
    monkeypatch.setattr(netlink, "read", read := Mock(wraps=netlink.read))
    await host.reconciler.converge(wanted(lab, "old", "db"))
    await trio.sleep(2 * NOTICE_SECONDS)
    assert {call.args[1] for call in read.call_args_list} == {"db", f"overlay@{BACK.id}"}
    assert await host.reconciler.heal() == 0


async def test_a_new_link_that_another_program_takes_down_at_once_is_mended(lab, monkeypatch):
    (host,) = lab.hosts
    await host.reconciler.converge(wanted(lab, "old"))
    apply = Pass.apply

    def and_down_and_up(kernel, operations):
        monkeypatch.undo()
        failures = apply(kernel, operations)
        for state in "down", "up":  # its routes go without a notice
            run_in(host.namespace, "ip", "link", "set", BACK.link, state)
        return failures

    monkeypatch.setattr(Pass, "apply", and_down_and_up)
    await host.reconciler.converge(wanted(lab, "old", "db"))
    routes = lambda: run_in(host.namespace, "ip", "route")  # noqa: E731
    await eventually(routes, until=lambda said: f"{BACK.subnet[13]} dev" in said, within=20)


async def test_the_links_of_many_networks_go_in_one_request(lab, monkeypatch):
    (host,) = lab.hosts
    await host.reconciler.converge(wanted(lab, "guest", "db"))
    monkeypatch.setattr(netlinkwrites, "delete_link", one := Mock(wraps=netlinkwrites.delete_link))
    await host.reconciler.converge(wanted(lab, "nobody"))
    assert "swl-b" not in run_in(host.namespace, "ip", "link")
    assert not one.called


async def test_a_link_of_the_host_that_has_taken_the_name_does_not_go_with_them(lab, monkeypatch):
    (host,) = lab.hosts
    await host.reconciler.converge(wanted(lab, "guest", "db"))
    apply = Pass.apply

    def after_a_swap(kernel, operations):
        monkeypatch.undo()
        run_in(host.namespace, "ip", "link", "delete", BACK.link)
        run_in(host.namespace, "ip", "link", "add", BACK.link, "type", "bridge")
        return apply(kernel, operations)

    monkeypatch.setattr(Pass, "apply", after_a_swap)
    await host.reconciler.converge(wanted(lab, "nobody"))
    links = run_in(host.namespace, "ip", "link")
    assert (BACK.link in links, FRONT.link in links) == (True, False)


async def test_a_link_is_born_with_its_mac(lab):
    """udev replaces one that the kernel has drawn, perhaps after we have set ours."""
    (host,) = lab.hosts
    await host.reconciler.converge(wanted(lab, "guest"))
    with news_of_links(host.namespace) as told:
        await host.reconciler.converge(wanted(lab, "guest", "db"))
        assert set(macs_of(BACK.link, told)) == {derived_mac(HOST, BACK.link)}


def news_of_links(namespace):
    return run_in_netns(namespace, lambda: monitor.subscribed(ROUTE, monitor.LINKS))


def macs_of(link, sock):
    for _, body in monitor.messages(sock):
        found = attributes(body[netlink.IFINFO.size :])
        if string(found.get(monitor.IFLA_IFNAME)) == link:
            yield found[netlink.IFLA_ADDRESS].hex(":")


async def test_after_each_change_the_kernel_is_as_a_new_daemon_wants_it(lab):
    (host,) = lab.hosts
    for names in ["db"], ["db", "old"], ["guest"], ["nobody"], ["web"], ["old", "db", "web"]:
        await host.reconciler.converge(wanted(lab, *names))
        assert await host.reconciler.heal() == 0
    async with reconciling(again := host.restarted()):
        before = run_in(host.namespace, "nft", "--handle", "list", "ruleset")
        await again.reconciler.converge(wanted(lab, *names))
        assert run_in(host.namespace, "nft", "--handle", "list", "ruleset") == before


async def test_the_way_out_comes_back_without_the_route_to_the_subnet(lab):
    (host,) = lab.hosts
    run_in(host.sandbox("guest"), "ip", "route", "flush", "table", "main")
    await host.reconciler.heal()
    async with Listener(lab.client) as listener:
        send_as(lab, "guest", FRONT.subnet[12], OUTSIDE[100], b"out")
        assert await listener.first() == b"out"
