"""Multicast and broadcast: between hosts where asked for, and on the default bridge. Level 4."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from itertools import product
from pathlib import Path

import pytest
import trio

from overlay import netns
from overlay.arp import announce
from overlay.staleflows import survivors
from overlay.topology import GatewayPort, Network, NetworkId, Sandbox, SandboxId
from tests.overlay.lab import (
    INGRESS,
    TIMEOUT,
    Task,
    answering,
    ask_tcp,
    laboratory,
    mac_of,
    reconciling,
    run_in,
    settle,
    socket_in,
    topology_of,
)

pytestmark = pytest.mark.level4

GROUP, PORT = "239.1.2.3", 9000
LOUD = Network(
    id=NetworkId("loud"), name="loud", vni=5004, subnet=IPv4Network("10.5.0.0/24"), multicast=True
)
#: A group, all of the subnet, and all.
MANY = GROUP, "10.5.0.255", "255.255.255.255"
QUIET = replace(LOUD, id=NetworkId("quiet"), name="quiet", vni=5005, multicast=False)


def listener(namespace: Path) -> socket.socket:
    """A member of the group, on the interface that its routes say."""

    def open_socket() -> socket.socket:
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        sock.bind(("", PORT))
        member = socket.inet_aton(GROUP) + bytes(4)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
        return sock

    return netns.run_in_netns(namespace, open_socket)


async def heard(network: Network, directory: Path) -> set[tuple[str, str]]:
    """Which tasks, on three hosts, hear what the first one says to which address of MANY."""
    tasks = [Task(f"t{number}", number, (network,), 11 + number) for number in range(3)]
    found = set()
    with laboratory(directory, hosts=3) as lab, ExitStack() as stack:
        async with reconciling(*lab.hosts):
            for host in lab.hosts:
                await host.reconciler.converge(topology_of(lab, host, tasks))
                settle(*host.namespaces)
            places = [host.sandbox(task.name) for host, task in zip(lab.hosts, tasks, strict=True)]
            members = [stack.enter_context(listener(place)) for place in places[1:]]
            speaker = stack.enter_context(
                netns.run_in_netns(
                    places[0], lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                )
            )
            speaker.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            for address in MANY:
                speaker.sendto(address.encode(), (address, PORT))
            for task, member in zip(tasks[1:], members, strict=True):
                ear = trio.socket.from_stdlib_socket(member)
                with trio.move_on_after(TIMEOUT if network.multicast else 0.2):
                    for _ in MANY:
                        found.add((task.name, (await ear.recv(100)).decode()))
            assert [await host.reconciler.heal() for host in lab.hosts] == [0, 0, 0]
            # A host that has nothing there any more gets no copies.
            left = topology_of(lab, lab.hosts[0], tasks[:2])
            await lab.hosts[0].reconciler.converge(left)
            assert await lab.hosts[0].reconciler.heal() == 0
    return found


async def test_groups_and_broadcasts_reach_all_hosts_of_a_network_that_asks_for_it(
    tmp_path: Path,
) -> None:
    assert await heard(LOUD, tmp_path) == {(task, to) for task in ("t1", "t2") for to in MANY}


async def test_on_others_they_stay_on_their_host(tmp_path: Path) -> None:
    assert await heard(QUIET, tmp_path) == set()


async def test_a_floating_address_is_followed_from_host_to_host(tmp_path: Path) -> None:
    floating = LOUD.subnet[200]
    tasks = [Task(f"t{number}", number, (LOUD,), 11 + number) for number in range(3)]
    stranger = Task("stranger", 0, (replace(QUIET, multicast=True),), 20)  # in the same subnet
    with laboratory(tmp_path, hosts=3) as lab:
        first = lab.hosts[0]
        async with reconciling(*lab.hosts):
            for host in lab.hosts:
                plain = topology_of(lab, host, [*tasks, stranger])
                free = tuple(replace(one, manages_itself=True) for one in plain.sandboxes)
                await host.reconciler.converge(replace(plain, sandboxes=free))
                settle(*host.namespaces)
            for host, task in zip(lab.hosts[1:], tasks[1:], strict=True):
                master = host.sandbox(task.name)
                run_in(master, "ip", "address", "add", f"{floating}/24", "dev", "eth0")
                (own,) = topology_of(lab, host, tasks).sandboxes[0].attachments
                netns.run_in_netns(master, partial(announce, replace(own, address=floating)))
                async with answering(master, task.name, PORT):
                    with pytest.raises(trio.TooSlowError):
                        await ask_tcp(first.sandbox(stranger.name), floating, PORT, 0.2)
                    said = await ask_tcp(first.sandbox("t0"), floating, PORT)
                assert said == f"{task.name} 10.5.0.11"


def test_no_host_announces_the_addresses_of_others_to_all_hosts(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        tasks = [Task("loud", 0, (LOUD,), 11), Task("quiet", 0, (QUIET,), 12)]
        old, new = (topology_of(lab, lab.hosts[0], some) for some in ([], tasks))
    found = survivors(old, new)
    assert found is not None
    assert ([network for network, _ in found.arrived], [*found.moved]) == ([QUIET.id], [LOUD.id])
    assert not new.floods_arp(replace(INGRESS, multicast=True))


async def test_on_the_default_bridge_each_member_hears_once_and_nobody_else(tmp_path: Path) -> None:
    def box(name: str, number: int, *, meets: bool = True, shares: bool = False) -> Sandbox:
        address = IPv4Address("172.30.0.0") + number
        own = (IPv4Address("169.254.10.0") + number,) if shares else ()
        port = GatewayPort(address=address, mac=mac_of(address), meets=meets, link_local=own)
        return Sandbox(id=SandboxId(name), gateway=port, manages_itself=not meets)

    sharing = box("l1", 14, shares=True), box("l2", 15, shares=True)
    boxes = box("a", 11), box("far", 200), box("apart", 13, meets=False), *sharing
    everybody = GROUP, "172.30.0.255", "255.255.255.255"
    with laboratory(tmp_path, hosts=1) as lab, ExitStack() as stack:
        (host,) = lab.hosts

        def say(speaker: str, to: str, source: str = "0.0.0.0") -> None:
            with socket_in(host.sandbox(speaker), socket.SOCK_DGRAM) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"gw0")
                sock.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
                sock.bind((source, 0))
                sock.sendto(f"{speaker} {to}".encode().ljust(4000), (to, PORT))  # in fragments

        async def hear(name: str, count: int) -> list[str]:
            """What has come when *count* have, and a moment later."""
            found: list[str] = []
            with trio.move_on_after(TIMEOUT) as scope:
                while True:
                    if len(found) == count:
                        scope.deadline = trio.current_time() + 0.1
                    await trio.lowlevel.wait_readable(members[name])
                    found.append(members[name].recv(5000).decode().strip())
            return sorted(found)

        async with reconciling(host):
            await host.reconciler.converge(replace(topology_of(lab, host, []), sandboxes=boxes))
            settle(*host.namespaces)
            members = {
                str(one.id): stack.enter_context(listener(host.sandbox(one.id))) for one in boxes
            }
            say("apart", GROUP)
            say("apart", GROUP, source="172.30.0.11")
            for speaker, to in product(("a", "l1"), everybody):
                say(speaker, to)
            said = sorted(f"{speaker} {to}" for speaker, to in product(("a", "l1"), everybody))
            for name in "a", "far", "l1", "l2":  # a sender hears itself from its own kernel
                assert await hear(name, len(said)) == said, name
            assert await hear("apart", 2) == [f"apart {GROUP}"] * 2
            shown = run_in(host.sandbox("a"), "ip", "-4", "address")
            assert "172.30.0.11/24 brd 172.30.0.255" in shown
            assert await host.reconciler.heal() == 0

            # As an earlier release has left it.
            run_in(host.sandbox("a"), "ip", "address", "add", "172.30.0.11/32", "dev", "gw0")
            run_in(host.sandbox("a"), "ip", "address", "del", "172.30.0.11/24", "dev", "gw0")
            assert await host.reconciler.heal() == 0
