"""A running sandbox joins or leaves a bridge, and so goes out with another address. Level 4."""

from __future__ import annotations

import socket
import struct
from contextlib import ExitStack
from dataclasses import replace

import pytest

from overlay import flush
from overlay.topology import HostPort, Protocol, PublishedPort, SandboxId
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    TIMEOUT,
    Task,
    laboratory,
    reconciling,
    socket_in,
    topology_of,
)
from tests.overlay.test_local import YARD, box

pytestmark = pytest.mark.level4

TASK = Task("game", 0, (INGRESS,), 11)
OWN = HostPort(protocol=Protocol.UDP, port=8001, sandbox=SandboxId(TASK.name), target_port=90)
MESH = PublishedPort(
    protocol=Protocol.UDP, port=8002, target_port=90, backends=(TASK.address(INGRESS),)
)


def on_bridge(topology):
    (sandbox,), (there,) = topology.sandboxes, box(TASK.name, YARD, 2).attachments
    attachments = *sandbox.attachments, replace(there, interface="eth5")
    return replace(
        topology,
        networks=(*topology.networks, replace(YARD, host_address=YARD.subnet[1])),
        sandboxes=(replace(sandbox, attachments=attachments),),
    )


async def test_clients_of_udp_are_answered_and_keep_their_ports(tmp_path, monkeypatch):
    with laboratory(tmp_path, hosts=1) as lab, ExitStack() as stack:
        (host,) = lab.hosts
        apart = topology_of(lab, host, [TASK], host_ports=(OWN,), published_ports=(MESH,))
        async with reconciling(host):
            await host.reconciler.converge(apart)
            server, *clients = (
                stack.enter_context(socket_in(namespace, socket.SOCK_DGRAM))
                for namespace in (host.sandbox(TASK.name), lab.client, lab.client)
            )
            server.bind(("", 90))
            server.settimeout(TIMEOUT)
            for client, port in zip(clients, (OWN.port, MESH.port), strict=True):
                client.connect((str(OUTSIDE[1]), port))
                client.settimeout(TIMEOUT)
            peers, end_flows = [client.getsockname() for client in clients], flush.end_flows

            def answer_meanwhile(*arguments):
                # That thread has descriptors of its own, so it cannot use the server's socket.
                for peer in peers:
                    with socket_in(host.sandbox(TASK.name), socket.SOCK_RAW, socket.SOL_UDP) as raw:
                        raw.sendto(struct.pack("!4H", 90, peer[1], 8, 0), peer)
                end_flows(*arguments)

            monkeypatch.setattr(flush, "end_flows", answer_meanwhile)
            for topology in apart, on_bridge(apart), apart:
                await host.reconciler.converge(topology)
                for client, peer in zip(clients, peers, strict=True):
                    client.send(b"?")
                    assert server.recvfrom(9) == (b"?", peer)
                    server.sendto(b"!", peer)
                    assert client.recv(9) == b"!"
