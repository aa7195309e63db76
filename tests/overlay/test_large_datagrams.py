"""Packets that fit the hosts' wire, but not the ingress network."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import trio

from overlay.topology import Protocol, PublishedPort
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    TIMEOUT,
    Host,
    Task,
    answering,
    laboratory,
    reconciling,
    run_in,
    socket_in,
    topology_of,
)

pytestmark = pytest.mark.level4

PORT = 514
IP_MTU = 14  # linux/in.h


def lets_rules_clear_df(namespace: Path) -> bool:
    """Linux 7.3 takes such a rule, but ends it at that statement."""
    chain = "type filter hook output priority 0; udp dport 9 counter ip frag-off set 0 counter"
    run_in(namespace, "ip", "link", "set", "lo", "up")
    run_in(namespace, "nft", f"table ip trial {{ chain c {{ {chain}; }}; }}")
    with socket_in(namespace, socket.SOCK_DGRAM) as sock:
        sock.sendto(b"?", ("127.0.0.1", 9))
    reached = run_in(namespace, "nft", "list table ip trial").count("packets 1 ")
    assert reached, "the datagram has not met the rule"
    return reached == 2


async def upload(source: Path, address: object, server: trio.socket.SocketType) -> None:
    with trio.socket.from_stdlib_socket(socket_in(source, socket.SOCK_STREAM)) as client:
        await client.connect((str(address), PORT))
        with (await server.accept())[0] as served:
            left = await client.send(bytes(8000))
            while left:
                left -= len(await served.recv(left))


def path_mtu(host: Host, to: Host) -> int:
    with socket_in(host.namespace, socket.SOCK_DGRAM) as sock:
        sock.connect((str(to.address), PORT))
        return sock.getsockopt(socket.IPPROTO_IP, IP_MTU)


async def test_a_node_s_large_datagrams_arrive_and_stall_no_connection(tmp_path: Path) -> None:
    task = Task("logs", 0, (INGRESS,), 11)
    udp, tcp = (
        PublishedPort(protocol=one, port=PORT, target_port=to, backends=(task.address(INGRESS),))
        for one, to in ((Protocol.UDP, 80), (Protocol.TCP, 81))
    )
    with laboratory(tmp_path, hosts=2) as lab:
        entry, sender = lab.hosts
        inside, clears_df = entry.sandbox(task.name), lets_rules_clear_df(sender.namespace)
        async with reconciling(entry, sender):
            for host, *ports in (entry, udp), (entry,), (entry, udp, tcp), (sender, tcp):
                asked = topology_of(lab, host, [task], published_ports=tuple(ports))
                await host.reconciler.converge(asked)
            assert await entry.reconciler.heal() == 0
            client = trio.socket.from_stdlib_socket(socket_in(sender.namespace, socket.SOCK_DGRAM))
            async with answering(inside, task.name, 80):
                with client, trio.fail_after(TIMEOUT):
                    await client.connect((str(entry.address), PORT))
                    if not clears_df:  # the first is lost
                        await client.send(bytes(1460))
                        with pytest.raises(OSError, match="too long"):
                            await client.recv(100)
                    for size in 1460, 8000:  # the second arrives in fragments
                        await client.send(bytes(size))
                        assert (await client.recv(100)).decode() == f"logs {sender.address}"
            assert path_mtu(sender, entry) == (1500 if clears_df else 1450)

            # As a router may narrow it, on any kernel.
            run_in(sender.namespace, *f"ip route add {entry.address} dev eth0 mtu 1280".split())
            server = trio.socket.from_stdlib_socket(socket_in(inside, socket.SOCK_STREAM))
            with server, trio.fail_after(TIMEOUT):
                await server.bind(("0.0.0.0", tcp.target_port))
                server.listen()
                await upload(lab.client, OUTSIDE[2], server)
                await upload(entry.namespace, sender.address, server)
                assert path_mtu(entry, sender) == 1500, "a narrow path must not spread"
                await upload(sender.namespace, sender.address, server)
