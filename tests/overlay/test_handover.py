"""Packets that are under way in a table at the moment when it changes. Level 4."""

from __future__ import annotations

import select
import socket
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from overlay import netns, nftables, tables
from overlay.balancing import LOCAL_WEIGHT, REMOTE_WEIGHT, UNGROUPED_MAX
from overlay.loadbalancer import VirtualChains
from overlay.naming import Naming
from overlay.rulesets import common_chains, host_ruleset
from overlay.tables import Chain
from overlay.topology import IPAddress, Protocol, PublishedPort
from tests.overlay.clusters import INGRESS, SUBNETS, address_on, cluster, crowd
from tests.overlay.lab import TIMEOUT, run_in, socket_in

pytestmark = pytest.mark.level4

TABLE = "ip swl"
PORT = 8080
VIP = crowd(0).virtual_ips[0].address
#: There and back. A client that sends as fast as it can meets about one change in a hundred.
CHANGES = 200


def behind(count: int) -> tuple[IPAddress, ...]:
    return tuple(address_on(INGRESS, 10 + number) for number in range(count))


def host_with(backends: int, *ports: int) -> tuple[Chain, ...]:
    published = tuple(
        PublishedPort(protocol=Protocol.UDP, port=n, target_port=n + 1, backends=behind(backends))
        for n in ports
    )
    return host_ruleset(replace(cluster(), published_ports=published), Naming(), 1450)


def sandbox_with(backends: int) -> tuple[Chain, ...]:
    return common_chains(VirtualChains(crowd(backends)).within(), [INGRESS])


@pytest.fixture
def space(tmp_path: Path) -> Iterator[Path]:
    """Only the address that the client asks for is there: what is translated has no route."""
    path = tmp_path / "swl-nft"
    netns.run_in_thread(lambda: netns.create(path))
    try:
        run_in(path, "sh", "-c", f"ip link set lo up; ip address add {VIP}/32 dev lo")
        yield path
    finally:
        netns.remove(path)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        pytest.param(host_with(2, PORT), host_with(3, PORT), id="tasks behind a port"),
        pytest.param(host_with(2, PORT, PORT + 1), host_with(3, PORT, PORT + 1), id="a range"),
        pytest.param(host_with(2, PORT, 70), host_with(2, PORT, 90), id="the port of a neighbour"),
        pytest.param(sandbox_with(2), sandbox_with(3), id="tasks behind a virtual IP"),
        pytest.param(sandbox_with(UNGROUPED_MAX), sandbox_with(70), id="into groups"),
        pytest.param(sandbox_with(86), sandbox_with(87), id="a group more"),
    ],
)
def test_no_packet_passes_untranslated_while_rules_change(
    space: Path, one: Sequence[Chain], other: Sequence[Chain]
) -> None:
    """A connection would be refused by the host, or go to a virtual IP that nobody has."""
    nft, done = nftables.open_nft(), threading.Event()

    def change() -> None:
        for _ in range(CHANGES):
            for old, new in ((one, other), (other, one)):
                nft(tables.difference(TABLE, old, new) or "")

    def send(client: socket.socket) -> None:
        while not done.is_set():
            with suppress(OSError):
                client.sendto(b"?", (str(VIP), PORT))

    with (
        socket_in(space, socket.SOCK_DGRAM) as client,
        socket_in(space, socket.SOCK_DGRAM) as trap,
        ThreadPoolExecutor(1) as beside,
    ):
        trap.bind((str(VIP), PORT))
        trap.setblocking(False)
        netns.run_in_netns(space, partial(nft, tables.whole(TABLE, one)))
        sending = beside.submit(send, client)
        try:
            netns.run_in_netns(space, change)
        finally:
            done.set()
        sending.result()
        with pytest.raises(BlockingIOError):
            trap.recv(1)


def test_each_of_many_backends_gets_its_share(space: Path) -> None:
    topology = crowd(100)
    shares = {
        str(backend): LOCAL_WEIGHT if topology.is_local(INGRESS, backend) else REMOTE_WEIGHT
        for backend in behind(100)
    }
    run_in(space, "ip", "route", "add", "local", str(SUBNETS[INGRESS]), "dev", "lo")
    netns.run_in_netns(space, partial(nftables.open_nft(), tables.whole(TABLE, sandbox_with(100))))
    got: Counter[str] = Counter()
    with ExitStack() as opened:
        servers = [opened.enter_context(socket_in(space, socket.SOCK_DGRAM)) for _ in shares]
        for server, address in zip(servers, shares, strict=True):
            server.bind((address, PORT))
        for _ in range(sum(shares.values())):
            # It stays open, so that the next has another port.
            client = opened.enter_context(socket_in(space, socket.SOCK_DGRAM))
            client.sendto(b"?", (str(VIP), PORT))
            (asked,), _, _ = select.select(servers, [], [], TIMEOUT)
            asked.recv(1)
            got[asked.getsockname()[0]] += 1
    assert got == shares
