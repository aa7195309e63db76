"""Flows are looked for only in sandboxes that have talked to what has changed. Level 4."""

from __future__ import annotations

import os
import socket
from dataclasses import replace
from unittest.mock import Mock

import pytest

from overlay import conntrack
from overlay.contacts import CONTACTS_MAX
from overlay.netns import run_in_netns
from overlay.topology import VirtualIp
from tests.overlay import test_dual_stack as dual
from tests.overlay.lab import (
    Task,
    answering,
    ask_tcp,
    laboratory,
    reconciling,
    rest_until_told,
    run_in,
    socket_in,
    topology_of,
)
from tests.overlay.shop import OFFICE, SHOP, VIP

pytestmark = pytest.mark.level4

NAMES = "client", "other", "old", "new"
CLIENT, *OTHERS = (Task(name, 0, (SHOP,), number) for number, name in enumerate(NAMES, 11))
OLD, NEW = SHOP.subnet[13], SHOP.subnet[14]


@pytest.fixture
def lab(tmp_path):
    with laboratory(tmp_path, hosts=2) as made:
        yield made


@pytest.fixture
def looks(monkeypatch):
    """The inodes of the namespaces whose flows were listed."""
    inodes = set()

    def watched(function):
        def call(*arguments):
            inodes.add(os.stat("/proc/thread-self/ns/net").st_ino)
            return function(*arguments)

        return call

    for name in "forget", "destinations":
        monkeypatch.setattr(conntrack, name, watched(getattr(conntrack, name)))
    return inodes


def served_by(lab, backends, client=CLIENT):
    """With None for *backends* there is no virtual IP."""
    vips = () if backends is None else (VirtualIp(network=SHOP.id, address=VIP, backends=backends),)
    return topology_of(lab, lab.hosts[0], [client, *OTHERS], virtual_ips=vips)


def send(sandbox, *addresses):
    with socket_in(
        sandbox, socket.SOCK_DGRAM, family=conntrack.FAMILIES[addresses[0].version]
    ) as sock:
        for address in addresses:
            sock.sendto(b"?", (str(address), 514))


def has_flow(sandbox, address):
    return address.packed in run_in_netns(sandbox, lambda: conntrack.destinations(address.version))


@pytest.mark.parametrize(
    ("before", "after"),
    [((OLD,), (NEW,)), ((), (NEW,)), (None, (NEW,)), ((), None)],
    ids=["another backend", "a first backend", "a new service", "a removed service"],
)
async def test_only_who_has_asked_is_looked_at(lab, looks, before, after):
    host = lab.hosts[0]
    client, other = host.sandbox("client"), host.sandbox("other")
    async with reconciling(host):
        await host.reconciler.converge(served_by(lab, before))
        send(client, VIP)
        send(other, NEW)
        assert has_flow(client, VIP)
        await host.reconciler.converge(served_by(lab, after))
        assert not has_flow(client, VIP)
        assert other.stat().st_ino not in looks


async def test_so_it_is_with_ipv6(lab, looks):
    host = lab.hosts[0]
    client, unused = host.sandbox("one"), replace(dual.VIRTUAL, address=dual.SIX[101])
    async with reconciling(host):
        await host.reconciler.converge(dual.wanted(lab, host, dual.VIRTUAL))
        send(client, dual.VIRTUAL.address)
        looks.clear()
        await host.reconciler.converge(dual.wanted(lab, host, dual.VIRTUAL, unused))
        assert client.stat().st_ino not in looks
        assert has_flow(client, dual.VIRTUAL.address)
        await host.reconciler.converge(dual.wanted(lab, host, replace(dual.VIRTUAL, backends=())))
        assert not has_flow(client, dual.VIRTUAL.address)


@pytest.mark.parametrize("was_backend", [False, True])
async def test_no_flows_are_looked_for_when_a_bystander_goes(lab, monkeypatch, was_backend):
    host, guest = lab.hosts[0], Task("guest", 0, (SHOP,), 20)
    client, address = host.sandbox("client"), guest.address(SHOP)
    without = served_by(lab, (OLD,))
    beside = topology_of(lab, host, [CLIENT, *OTHERS, guest], virtual_ips=without.virtual_ips)
    serving = replace(beside, virtual_ips=served_by(lab, (address,)).virtual_ips)
    async with reconciling(host):
        for topology in without, beside, serving if was_backend else beside:
            await host.reconciler.converge(topology)
        async with answering(host.sandbox("guest"), "guest", 80):
            await ask_tcp(client, VIP if was_backend else address, 80)
        await host.reconciler.converge(beside)
        assert has_flow(client, address)
        monkeypatch.setattr(conntrack, "count", count := Mock(wraps=conntrack.count))
        await host.reconciler.converge(without)
        if was_backend:
            assert not has_flow(client, address)
        else:
            assert count.call_count == 1, "the host's"


@pytest.mark.parametrize("why", ["no room", "rules lost", "notes lost", "connected later"])
async def test_a_flow_that_is_not_noted_ends_all_the_same(lab, why):
    host = lab.hosts[0]
    client = host.sandbox("client")
    first = replace(CLIENT, networks=(OFFICE,) if why == "connected later" else (OFFICE, SHOP))
    both = replace(CLIENT, networks=(OFFICE, SHOP))
    async with reconciling(host):
        await host.reconciler.converge(served_by(lab, None, first))
        if why == "no room":
            send(client, *(OFFICE.subnet[100 + number] for number in range(CONTACTS_MAX)))
        send(client, VIP)
        if why.endswith("lost"):
            what = "table ip swl" if why == "rules lost" else "set ip swl contacts"
            run_in(client, "nft", f"flush {what}")
            await host.reconciler.heal()
        await host.reconciler.converge(served_by(lab, None, both))
        assert has_flow(client, VIP)
        await host.reconciler.converge(served_by(lab, (NEW,), both))
        assert not has_flow(client, VIP)


async def test_full_notes_begin_again(lab, looks):
    host = lab.hosts[0]
    client = host.sandbox("client")
    async with reconciling(host):
        await host.reconciler.converge(served_by(lab, (OLD,)))
        send(client, *(SHOP.subnet[101 + number] for number in range(CONTACTS_MAX)))
        table = run_in(client, "nft", "-a", "list table ip swl").splitlines()[0]
        for backend in NEW, OLD, NEW:  # the notes are emptied, then its flows are listed once
            looks.clear()
            await host.reconciler.converge(served_by(lab, (backend,)))
        assert client.stat().st_ino not in looks
        assert table in run_in(client, "nft", "-a", "list table ip swl"), "it was not made again"
        send(client, VIP)
        await host.reconciler.converge(served_by(lab, (OLD,)))
        assert not has_flow(client, VIP)


async def test_a_new_daemon_keeps_the_rules_and_learns_whom_to_leave_alone(lab, looks):
    host = lab.hosts[0]
    other = host.sandbox("other")
    async with reconciling(host):
        await host.reconciler.converge(served_by(lab, (OLD,)))
    send(other, CLIENT.address(SHOP))
    host = host.restarted()
    async with reconciling(host):
        for backend in OLD, NEW, OLD:
            looks.clear()
            await host.reconciler.converge(served_by(lab, (backend,)))
    assert other.stat().st_ino not in looks
    assert str(CLIENT.address(SHOP)) in run_in(other, "nft", "list set ip swl contacts")


@pytest.mark.parametrize("count", [1, 20])
async def test_neighbours_that_are_gone_are_forgotten_beside_a_renamed_interface(lab, count):
    host = lab.hosts[0]
    client, other = host.sandbox("client"), host.sandbox("other")
    far = [Task(f"far{number}", 1, (SHOP,), 50 + number) for number in range(count + 1)]
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, [CLIENT, *OTHERS, *far]))
        await rest_until_told(host)
        for change in "eth0 down", "eth0 name lan", "lan up":
            run_in(client, "ip", "link", "set", *change.split())
        for sandbox in client, other:
            send(sandbox, *(task.address(SHOP) for task in far))
        await host.reconciler.converge(topology_of(lab, host, [CLIENT, *OTHERS, far[0]]))
        left = run_in(other, "ip", "-4", "neighbour").splitlines()
        assert [line.split()[0] for line in left] == [str(far[0].address(SHOP))]
