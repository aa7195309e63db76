"""Published ports of SCTP. Level 4, and the rules alone where the kernel lacks it.

`scripts/vm tests/overlay/test_sctp.py` has a kernel with SCTP.
"""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from overlay import netns
from overlay.sockets import has_sctp, read_connected, read_listeners
from overlay.topology import HostPort, Listener, Protocol, PublishedPort, SandboxId, VirtualIp
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    TIMEOUT,
    Lab,
    Task,
    laboratory,
    reconciling,
    run_in,
    topology_of,
)
from tests.overlay.shop import SHOP, VIP, WEB, place, wanted

TASKS = [Task("one", 0, (SHOP,), 11), Task("two", 0, (SHOP,), 12)]
PORT = HostPort(protocol=Protocol.SCTP, port=5000, sandbox=SandboxId("one"), target_port=36412)
VIRTUAL = VirtualIp(network=SHOP.id, address=SHOP.subnet[100], backends=(SHOP.subnet[11],))


NEEDED = pytest.mark.skipif(not has_sctp(), reason="this kernel has no SCTP: see scripts/vm")


@pytest.mark.level4
@pytest.mark.parametrize("traffic", [False, pytest.param(True, marks=NEEDED)])
async def test_clients_outside_and_inside_reach_a_port_of_sctp(
    tmp_path: Path, traffic: bool
) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            asked = topology_of(lab, host, TASKS, host_ports=(PORT,), virtual_ips=(VIRTUAL,))
            await host.reconciler.converge(asked)
            assert await host.reconciler.heal() == 0
            rules = run_in(host.namespace, "nft", "list", "table", "ip", "swl")
            assert "sctp dport vmap { 5000 : goto sctp-5000" in rules
            if traffic:
                await _use(lab, host.sandbox("one"), host.sandbox("two"))
            program = Listener(protocol=Protocol.SCTP, port=PORT.port)
            await host.reconciler.converge(replace(asked, listeners=frozenset({program})))
            assert " . 5000 } return" in run_in(host.namespace, "nft", "list", "table", "ip", "swl")


@pytest.mark.level4
@NEEDED
async def test_sctp_reaches_a_task_on_another_host(cluster: Lab) -> None:
    near, far = WEB[:2]
    virtual = VirtualIp(network=SHOP.id, address=VIP, backends=(far.address(SHOP),))
    published = PublishedPort(
        protocol=Protocol.SCTP, port=5000, target_port=36412, backends=(far.address(INGRESS),)
    )
    for host in cluster.hosts:
        topology = wanted(cluster, host, virtual_ips=(virtual,), published_ports=(published,))
        await host.reconciler.converge(topology)
    message = bytes(4000)  # of several packets, which must fit the overlay
    with _socket(place(cluster, far)) as listener:
        await listener.bind(("0.0.0.0", published.target_port))
        listener.listen()
        for client, own, to in (
            (place(cluster, near), near.address(SHOP), (far.address(SHOP), published.target_port)),
            (place(cluster, near), near.address(SHOP), (VIP, published.target_port)),
            (cluster.client, OUTSIDE[100], (OUTSIDE[3], published.port)),  # a host without a task
        ):
            with trio.fail_after(TIMEOUT), _socket(client) as asking:
                await asking.bind((str(own), 0))  # else it offers all its addresses as paths
                await asking.connect((str(to[0]), to[1]))
                connection, (seen, _) = await listener.accept()
                with connection:
                    assert seen == str(own)
                    await connection.send(message)
                    arrived = b""
                    while len(arrived) < len(message):
                        arrived += await asking.recv(len(message))
                    assert arrived == message


async def _use(lab: Lab, server: Path, neighbour: Path) -> None:
    with _socket(server) as listener:
        await listener.bind(("0.0.0.0", PORT.target_port))
        listener.listen()
        (found,) = netns.run_in_netns(server, read_listeners)
        assert found.listener == Listener(protocol=Protocol.SCTP, port=PORT.target_port)
        for client, address, port in (
            (lab.client, OUTSIDE[1], PORT.port),
            (neighbour, VIRTUAL.address, PORT.target_port),
        ):
            with trio.fail_after(TIMEOUT), _socket(client) as asking:
                await asking.connect((str(address), port))
                connection, _ = await listener.accept()
                with connection:
                    await connection.send(b"hello")
                    assert await asking.recv(10) == b"hello"
                    assert PORT.target_port in netns.run_in_netns(server, read_connected)


def _socket(namespace: Path) -> trio.socket.SocketType:
    kind = socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_SCTP
    made = netns.run_in_netns(namespace, lambda: socket.socket(*kind))
    return trio.socket.from_stdlib_socket(made)
