"""Datagrams that fit the hosts' wire, but not the ingress network."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import trio

from overlay.topology import Protocol, PublishedPort
from tests.overlay.lab import (
    INGRESS,
    PATIENCE,
    Task,
    answering,
    laboratory,
    reconciling,
    run_in,
    socket_in,
    topology_of,
)

pytestmark = pytest.mark.level4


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


async def test_a_node_that_uses_a_published_port_keeps_the_mtu_of_its_path(tmp_path: Path) -> None:
    task = Task("logs", 0, (INGRESS,), 11)
    backends = (task.address(INGRESS),)
    port = PublishedPort(protocol=Protocol.UDP, port=514, target_port=80, backends=backends)
    with laboratory(tmp_path, hosts=2) as lab:
        entry, sender = lab.hosts
        if not lets_rules_clear_df(sender.namespace):
            pytest.skip("this kernel lets no rule clear the DF flag: see scripts/vm")
        async with reconciling(entry):
            for ports in (port,), (), (port,):
                asked = topology_of(lab, entry, [task], published_ports=ports)
                await entry.reconciler.converge(asked)
            assert await entry.reconciler.heal() == 0
            client = trio.socket.from_stdlib_socket(socket_in(sender.namespace, socket.SOCK_DGRAM))
            async with answering(entry.sandbox(task.name), task.name, 80):
                with client, trio.fail_after(PATIENCE):
                    await client.connect((str(entry.address), port.port))
                    for size in 1460, 8000:  # the second arrives in fragments
                        await client.send(bytes(size))
                        assert (await client.recv(100)).decode() == f"logs {sender.address}"
            assert "mtu" not in run_in(sender.namespace, "ip", "route", "get", str(entry.address))
