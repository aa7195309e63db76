"""Limits of what a sandbox takes in and sends. Level 4, and a look at the resources."""

from __future__ import annotations

import socket
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
import trio

from overlay.desired import desired
from overlay.naming import Naming, overlay_namespace, sandbox_port
from overlay.resources import Shaper
from overlay.topology import Topology, Underlay
from tests.overlay.lab import Lab, laboratory, reconciling, run_in, socket_in
from tests.overlay.test_local import YARD, box, topology

#: 10 Mbit/s.
RATE = 1_250_000
#: Sent in a test: more than a second's worth.
SENT = 2 * RATE
#: What may be under way besides: the bucket, the queue, and what the sockets hold.
SLACK = RATE // 2


@pytest.mark.level4
async def test_a_limit_holds_in_each_direction_and_changes_in_place(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            a, b = box("a", YARD, 11), box("b", YARD, 12)
            for limited in (replace(b, bytes_in=RATE), replace(b, bytes_out=RATE)):
                await host.reconciler.converge(topology(lab, 0, a, limited))
                inward = bool(limited.bytes_in)
                sender, taker = ("a", "b") if inward else ("b", "a")
                seconds = await send(lab, sender, taker)
                print(f"{'in' if inward else 'out'}: {8 * SENT / seconds / 1e6:.2f} Mbit/s")
                # Not how fast it is but how fast it cannot be, however busy the machine.
                assert seconds >= (SENT - SLACK) / RATE
            # Another rate, and what somebody took away.
            faster = topology(lab, 0, a, replace(b, bytes_out=4 * RATE))
            await host.reconciler.converge(faster)
            assert "rate 40Mbit" in run_in(host.sandbox("b"), "tc", "qdisc", "show", "dev", "eth0")
            run_in(host.sandbox("b"), "tc", "qdisc", "del", "dev", "eth0", "root")
            assert await host.reconciler.heal() == 1
            assert "rate 40Mbit" in run_in(host.sandbox("b"), "tc", "qdisc", "show", "dev", "eth0")
            await host.reconciler.converge(topology(lab, 0, a, b))
            assert "tbf" not in run_in(host.sandbox("b"), "tc", "qdisc", "show")


async def send(lab: Lab, sender: str, taker: str) -> float:
    """Send SENT bytes from one sandbox to another; return how long it took in seconds."""
    (host,) = lab.hosts
    listener = socket_in(host.sandbox(taker), socket.SOCK_STREAM)
    listener.bind(("0.0.0.0", 80))
    listener.listen()
    address = str(YARD.subnet[11 if taker == "a" else 12])
    taken = 0
    async with trio.open_nursery() as nursery:

        async def pour() -> None:
            with trio.socket.from_stdlib_socket(
                socket_in(host.sandbox(sender), socket.SOCK_STREAM)
            ) as outgoing:
                await outgoing.connect((address, 80))
                await trio.SocketStream(outgoing).send_all(bytes(SENT))

        started = trio.current_time()  # before any byte can have gone
        nursery.start_soon(pour)
        with trio.socket.from_stdlib_socket(listener) as receiver:
            incoming, _ = await receiver.accept()
            with incoming:
                while data := await incoming.recv(1 << 20):
                    taken += len(data)
            seconds = trio.current_time() - started
    assert taken == SENT
    return seconds


def test_both_ends_of_each_interface_are_shaped() -> None:
    sandbox = replace(box("a", YARD, 11), bytes_in=5, bytes_out=7)
    asked = Topology(
        underlay=Underlay(address=IPv4Address("10.66.0.1")),
        gateway=IPv4Network("172.31.192.0/20"),
        networks=(YARD,),
        sandboxes=(sandbox,),
    )
    found = {r for r in desired(asked, Naming("swl"), 1500) if isinstance(r, Shaper)}
    port = sandbox_port(sandbox.id)
    assert found == {Shaper(overlay_namespace(YARD.id), port, 5), Shaper("a", "eth0", 7)}
