"""Connections that have lost a segment when their task leaves. Level 4."""

from __future__ import annotations

import socket
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from overlay.conntrack import FAMILIES
from overlay.netns import run_in_netns
from overlay.sockets import read_connected
from overlay.topology import Protocol, PublishedPort, VirtualIp
from tests.lab import eventually
from tests.overlay import test_dual_stack as dual
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    Lab,
    Task,
    laboratory,
    reconciling,
    run_in,
    socket_in,
    topology_of,
)
from tests.overlay.shop import TASKS, WEB, place

pytestmark = pytest.mark.level4

PORT = 90
ENTRY = str(OUTSIDE[3]), PORT


async def publish(cluster: Lab, task: Task, tasks: list[Task] = TASKS) -> None:
    behind = (task.address(INGRESS),)
    port = PublishedPort(protocol=Protocol.TCP, port=PORT, target_port=PORT, backends=behind)
    host = cluster.hosts[2]
    await host.reconciler.converge(topology_of(cluster, host, tasks, published_ports=(port,)))


def listen(namespace: Path) -> socket.socket:
    both = partial(socket.create_server, ("", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
    return run_in_netns(namespace, both)


def lose(namespace: Path) -> None:
    hook = "type filter hook prerouting priority raw"  # as on the wire: conntrack sees nothing
    chain = f"chain c {{ {hook}; meta l4proto tcp counter drop; }}"
    run_in(namespace, "nft", f"table inet lossy {{ {chain}; }}")


async def wait_lost(namespace: Path) -> None:
    await eventually(lambda: "packets 0" not in run_in(namespace, "nft", "list table inet lossy"))


def resets_sent(namespace: Path) -> int:
    names, values = run_in(namespace, "grep", "^Tcp:", "/proc/net/snmp").splitlines()
    return int(values.split()[names.split().index("OutRsts")])


async def connect(cluster: Lab) -> None:
    made = socket_in(cluster.client, socket.SOCK_STREAM)
    with trio.socket.from_stdlib_socket(made) as client:
        await client.connect(ENTRY)


@pytest.mark.parametrize("lost", ["SYN", "SYN-ACK"])
async def test_a_handshake_with_a_task_that_has_left_finds_another(cluster: Lab, lost: str) -> None:
    old, new = place(cluster, WEB[0]), place(cluster, WEB[1])
    lossy = old if lost == "SYN" else cluster.client
    await publish(cluster, WEB[0])
    lose(lossy)
    with listen(old) as leaving, listen(new):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect, cluster)
            await wait_lost(lossy)
            await publish(cluster, WEB[1])
            leaving.close()
            run_in(lossy, "nft", "delete table inet lossy")
            if lost == "SYN-ACK":  # the entry host has seen it, and keeps the flow for the task
                await eventually(lambda: resets_sent(old))
                await publish(cluster, WEB[1], TASKS[1:])
    with pytest.raises(ConnectionRefusedError):  # one that has not left is believed
        await connect(cluster)


@pytest.mark.parametrize(("version", "lost"), [(4, "SYN"), (6, "SYN-ACK")])
async def test_so_it_does_by_a_virtual_ip(tmp_path: Path, version: int, lost: str) -> None:
    """The task that is left is the client itself."""
    subnet = dual.DUAL.subnet if version == 4 else dual.SIX
    before = VirtualIp(network=dual.DUAL.id, address=subnet[100], backends=(subnet[12],))
    after = replace(before, backends=(subnet[11],))

    async def call(number: int) -> None:
        made = socket_in(client, socket.SOCK_STREAM, family=FAMILIES[version])
        with trio.socket.from_stdlib_socket(made) as sock:
            await sock.connect((str(subnet[number]), PORT))

    with laboratory(tmp_path, hosts=2) as lab:
        client, old = (place(lab, task) for task in dual.TASKS)
        lossy, here = old if lost == "SYN" else client, lab.hosts[0]
        async with reconciling(*lab.hosts):
            for host in lab.hosts:
                await host.reconciler.converge(dual.wanted(lab, host, before))
            lose(lossy)
            with listen(old) as leaving, listen(client):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(call, 100)
                    await wait_lost(lossy)
                    await here.reconciler.converge(dual.wanted(lab, here, after))
                    leaving.close()
                    run_in(lossy, "nft", "delete table inet lossy")
            for number in 100, 12:  # a task that stays is believed, and one that was asked for
                with pytest.raises(ConnectionRefusedError):
                    await call(number)


async def test_a_connection_is_open_from_its_first_segment_to_its_last(cluster: Lab) -> None:
    task = place(cluster, WEB[0])
    await publish(cluster, WEB[0])
    lose(cluster.client)
    with trio.socket.from_stdlib_socket(listen(task)) as server:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect, cluster)
            await wait_lost(cluster.client)
            assert PORT in run_in_netns(task, read_connected)
            run_in(cluster.client, "nft", "delete table inet lossy")
        with (await server.accept())[0] as served:
            assert await served.recv(1) == b""
            lose(cluster.client)
        assert PORT in run_in_netns(task, read_connected)
