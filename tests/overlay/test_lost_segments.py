"""Connections that have lost a segment when their task leaves. Level 4."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import trio

from overlay.netns import run_in_netns
from overlay.sockets import read_connected
from overlay.topology import Protocol, PublishedPort
from tests.lab import eventually
from tests.overlay.lab import INGRESS, OUTSIDE, Lab, Task, run_in, socket_in
from tests.overlay.shop import WEB, place, wanted

pytestmark = pytest.mark.level4

PORT = 90
ENTRY = str(OUTSIDE[3]), PORT


async def publish(cluster: Lab, task: Task) -> None:
    behind = (task.address(INGRESS),)
    port = PublishedPort(protocol=Protocol.TCP, port=PORT, target_port=PORT, backends=behind)
    host = cluster.hosts[2]
    await host.reconciler.converge(wanted(cluster, host, published_ports=(port,)))


def listen(namespace: Path) -> socket.socket:
    return run_in_netns(namespace, lambda: socket.create_server(("", PORT)))


def lose(namespace: Path) -> None:
    chain = "chain c { type filter hook input priority 0; meta l4proto tcp counter drop; }"
    run_in(namespace, "nft", f"table ip lossy {{ {chain}; }}")


async def wait_lost(namespace: Path) -> None:
    await eventually(lambda: "packets 0" not in run_in(namespace, "nft", "list table ip lossy"))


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
            run_in(lossy, "nft", "delete table ip lossy")
    with pytest.raises(ConnectionRefusedError):  # one that has not left is believed
        await connect(cluster)


async def test_a_connection_is_open_from_its_first_segment_to_its_last(cluster: Lab) -> None:
    task = place(cluster, WEB[0])
    await publish(cluster, WEB[0])
    lose(cluster.client)
    with trio.socket.from_stdlib_socket(listen(task)) as server:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect, cluster)
            await wait_lost(cluster.client)
            assert PORT in run_in_netns(task, read_connected)
            run_in(cluster.client, "nft", "delete table ip lossy")
        with (await server.accept())[0] as served:
            assert await served.recv(1) == b""
            lose(cluster.client)
        assert PORT in run_in_netns(task, read_connected)
