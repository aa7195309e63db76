"""Multicast and broadcast between hosts, on networks that are to have them. Level 4."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

import pytest
import trio

from overlay import netns
from overlay.announcing import announce
from overlay.retirement import survivors
from overlay.topology import Network, NetworkId
from tests.overlay.lab import (
    INGRESS,
    PATIENCE,
    Task,
    answering,
    ask_tcp,
    laboratory,
    reconciling,
    run_in,
    settle,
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
                with trio.move_on_after(PATIENCE if network.multicast else 0.2):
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
