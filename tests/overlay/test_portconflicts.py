"""One port of a client, several hosts, and behind them one task. Level 4.

`scripts/vm tests/overlay/test_portconflicts.py` has a kernel with SCTP.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.socket import SocketType

from overlay import conntrack
from overlay.conntrack import CT_DELETE, zoneless
from overlay.netns import run_in_netns
from overlay.portconflicts import Care
from overlay.rtnetlink import NETFILTER, Message, NetlinkSocket
from overlay.topology import Protocol, PublishedPort
from tests.lab import eventually
from tests.overlay.lab import INGRESS, OUTSIDE, TIMEOUT, Lab, run_in, socket_in
from tests.overlay.shop import WEB, place, wanted
from tests.overlay.test_sctp import NEEDED

pytestmark = pytest.mark.level4

CLIENT_PORT, PUBLISHED_PORT, TARGET_PORT = 40_000, 8090, 90
HOSTS = 1, 2, 3
NUMBERS = {Protocol.TCP: socket.IPPROTO_TCP, Protocol.SCTP: socket.IPPROTO_SCTP}
also_by_sctp = pytest.mark.parametrize(
    "ends", [Protocol.TCP, pytest.param(Protocol.SCTP, marks=NEEDED)], indirect=True
)


@dataclass
class Ends:
    """A client with one port, and the task that it reaches by every host."""

    cluster: Lab
    stack: ExitStack
    protocol: Protocol

    def __post_init__(self) -> None:
        self.task = place(self.cluster, WEB[0])
        self._server = self._bound(self.task, TARGET_PORT)
        self._server.listen()

    async def publish(self) -> None:
        port = PublishedPort(
            protocol=self.protocol,
            port=PUBLISHED_PORT,
            target_port=TARGET_PORT,
            backends=(WEB[0].address(INGRESS),),
        )
        for host in self.cluster.hosts:
            await host.reconciler.converge(wanted(self.cluster, host, published_ports=(port,)))

    async def design(self, *, zones: bool) -> None:
        designer = self.cluster.hosts[0].reconciler._designer
        designer.care = max(Care) if zones else Care.NONE
        designer._drafts = type(designer._drafts)()
        await self.publish()
        assert ("zone set" in run_in(self.task, "nft", "list", "ruleset")) is zones

    async def connect(
        self, host: int, port: int = CLIENT_PORT, within: float = TIMEOUT
    ) -> tuple[SocketType, SocketType]:
        client = self._bound(self.cluster.client, port)
        with trio.fail_after(within):
            await client.connect((str(OUTSIDE[host]), PUBLISHED_PORT))
            served, _ = await self._server.accept()
        self.stack.callback(served.close)
        return client, served

    async def visit(self, host: int) -> tuple[str, int]:
        """Make a connection that the task ends, and return the client as it saw it."""
        client, served = await self.connect(host)
        seen: tuple[str, int] = served.getpeername()
        served.close()
        assert await client.recv(10) == b""
        client.close()
        await eventually(
            lambda: run_in(self.task, "ss", "-Htn", "state", "time-wait", f"sport {TARGET_PORT}"),
            until=lambda said: f":{seen[1]}" in said,
        )
        return seen

    def _bound(self, namespace: Path, port: int) -> SocketType:
        made = socket_in(namespace, socket.SOCK_STREAM, NUMBERS[self.protocol])
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(("", port))
        return self.stack.enter_context(trio.socket.from_stdlib_socket(made))


@pytest.fixture
async def ends(cluster: Lab, request: pytest.FixtureRequest) -> AsyncIterator[Ends]:
    with ExitStack() as stack:
        ends = Ends(cluster, stack, getattr(request, "param", Protocol.TCP))
        await ends.publish()
        yield ends


async def talk(client: SocketType, served: SocketType, word: bytes) -> None:
    with trio.fail_after(TIMEOUT):
        await client.send(word)
        await served.send(b"to " + await served.recv(10))
        assert await client.recv(10) == b"to " + word


@also_by_sctp
async def test_no_connection_takes_the_answers_of_another(ends: Ends) -> None:
    pairs = [await ends.connect(host) for host in HOSTS]
    for number, (client, served) in enumerate(pairs):
        await talk(client, served, b"%d" % number)


async def test_no_connection_meets_what_is_left_of_the_one_before(ends: Ends) -> None:
    """The task's socket in TIME_WAIT would refuse half of them, for their timestamps."""
    seen = [await ends.visit(host) for host in HOSTS]
    assert seen[0] == (str(OUTSIDE[100]), CLIENT_PORT)
    assert {address for address, _ in seen} == {str(OUTSIDE[100])}
    assert len(set(seen)) == len(HOSTS)
    # On another port it would leave that socket behind, where any later connection may meet it.
    assert [await ends.visit(host) for host in HOSTS] == seen


async def test_a_port_that_another_connection_has_taken_is_given_up(ends: Ends) -> None:
    await ends.visit(1)
    _, port = await ends.visit(2)
    # Conntrack forgets ended connections when it runs short of ports.
    with run_in_netns(ends.task, partial(NetlinkSocket, NETFILTER)) as sock:
        assert not any(sock.execute([Message(CT_DELETE, 0, bytes(4))]))
    other = await ends.connect(3, port)
    assert other[1].getpeername()[1] == port
    await talk(*await ends.connect(2), b"a")
    await talk(*other, b"b")


async def test_a_connection_from_before_the_zones_goes_on(ends: Ends) -> None:
    """The first release had none."""
    await ends.design(zones=False)
    old = await ends.connect(2)
    await ends.design(zones=True)
    new = await ends.connect(3)
    for word in (b"a", b"b"):
        await talk(*old, word)
        await talk(*new, word)


async def test_a_handshake_from_before_the_zones_goes_on_though_its_answer_was_lost(
    ends: Ends,
) -> None:
    def lose(namespace: Path) -> None:
        chain = "chain c { type filter hook input priority 0; meta l4proto tcp drop; }"
        run_in(namespace, "nft", f"table ip lossy {{ {chain}; }}")

    async def connect() -> None:
        client, served = await ends.connect(2, within=60)
        assert served.getpeername()[1] == CLIENT_PORT
        await talk(client, served, b"a")

    await ends.design(zones=False)
    lose(ends.cluster.client)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(connect)
        await eventually(lambda: run_in(ends.task, "ss", "-Htn", "state", "syn-recv"))
        lose(ends.task)  # so that the SYN comes again after the change, however long that takes
        await ends.design(zones=True)
        for namespace in (ends.task, ends.cluster.client):
            run_in(namespace, "nft", "delete table ip lossy")


@pytest.mark.parametrize("begins", ["before the change", "after the listing", "in a zone"])
async def test_so_it_does_if_the_change_takes_long(
    ends: Ends, monkeypatch: pytest.MonkeyPatch, begins: str
) -> None:
    """The client repeats its SYN after a second: the task must not see a second connection."""
    client = ends.stack.enter_context(socket_in(ends.cluster.client, socket.SOCK_STREAM))
    client.setblocking(False)
    zoneless = conntrack.zoneless

    def wait_for_syn() -> None:
        look = partial(run_in, ends.task, "nft", "list table ip counting")
        before, until = look(), time.monotonic() + TIMEOUT
        client.connect_ex((str(OUTSIDE[2]), PUBLISHED_PORT))
        while look() == before:
            assert time.monotonic() < until
            time.sleep(0.1)

    def list_slowly(protocol: int, *, assured: bool) -> list[object]:
        found: list[object] = [*zoneless(protocol, assured=assured)]
        if not assured and ends.task.samefile("/proc/thread-self/ns/net"):
            wait_for_syn()
        return found

    await ends.design(zones=begins == "in a zone")
    older = await ends.connect(3)
    chain = "chain c { type filter hook input priority 0; tcp flags & syn != 0"
    run_in(ends.cluster.client, "nft", f"table ip lossy {{ {chain} drop; }}; }}")
    run_in(ends.task, "nft", f"table ip counting {{ {chain} counter; }}; }}")
    if begins != "after the listing":
        wait_for_syn()
    monkeypatch.setattr(conntrack, "zoneless", list_slowly)
    if begins == "in a zone":
        run_in(ends.task, "nft", "add chain ip swl foreign")
        await ends.cluster.hosts[0].reconciler.heal()
    await ends.design(zones=True)
    wait_for_syn()
    assert len(run_in(ends.task, "ss", "-Htn", "state", "syn-recv").splitlines()) == 1
    await talk(*older, b"a")


async def test_a_conversation_by_udp_from_before_the_zones_keeps_its_port(ends: Ends) -> None:
    async def exchange() -> int:
        with trio.fail_after(TIMEOUT):
            await client.sendto(b"?", (str(OUTSIDE[2]), PUBLISHED_PORT))
            _, sender = await task.recvfrom(10)
            await task.sendto(b"!", sender)
            await client.recv(10)
        return int(sender[1])

    async def is_assured() -> bool:
        await exchange()
        return run_in_netns(ends.task, lambda: any(zoneless(socket.IPPROTO_UDP, assured=True)))

    ends.protocol = Protocol.UDP
    await ends.design(zones=False)
    client, task = (
        trio.socket.from_stdlib_socket(socket_in(at, socket.SOCK_DGRAM))
        for at in (ends.cluster.client, ends.task)
    )
    with client, task:
        await task.bind(("", TARGET_PORT))
        await eventually(is_assured)
        await ends.design(zones=True)
        assert await exchange() == client.getsockname()[1]


@also_by_sctp
async def test_the_task_hears_that_its_answers_are_too_large(ends: Ends) -> None:
    """From a router on the way to the client; else large answers would never arrive."""
    await ends.connect(1)
    _, served = await ends.connect(2)  # which the task sees at another port
    addresses = OUTSIDE[2].packed + OUTSIDE[100].packed
    protocol = NUMBERS[ends.protocol]
    head = struct.pack("!BBHHHBB2x", 0x45, 0, 1500, 0, 0x4000, 64, protocol) + addresses
    quoted = _summed(head, 10) + struct.pack("!HHI", PUBLISHED_PORT, CLIENT_PORT, 0)
    needs_fragments = struct.pack("!BB4xH", 3, 4, 1280)
    router, task = (
        trio.socket.from_stdlib_socket(socket_in(at, socket.SOCK_RAW, socket.IPPROTO_ICMP))
        for at in (ends.cluster.client, ends.task)
    )
    with router, task, trio.fail_after(TIMEOUT):
        await router.sendto(_summed(needs_fragments + quoted, 2), (str(OUTSIDE[2]), 0))
        heard = await task.recv(100)
    assert struct.unpack("!HH", heard[-8:-4]) == (TARGET_PORT, served.getpeername()[1])


def _summed(data: bytes, at: int) -> bytes:
    """*data* with its checksum (RFC 1071)."""
    total = -int.from_bytes(data, "big") % 0xFFFF
    return data[:at] + total.to_bytes(2, "big") + data[at + 2 :]


async def test_each_datagram_is_answered_by_the_host_that_was_asked(cluster: Lab) -> None:
    """As of a resolver or a telephone that speaks to all of them from one socket."""
    behind = (WEB[0].address(INGRESS),)
    port = PublishedPort(
        protocol=Protocol.UDP, port=PUBLISHED_PORT, target_port=TARGET_PORT, backends=behind
    )
    for host in cluster.hosts:
        await host.reconciler.converge(wanted(cluster, host, published_ports=(port,)))
    client, task = (
        trio.socket.from_stdlib_socket(socket_in(at, socket.SOCK_DGRAM))
        for at in (cluster.client, place(cluster, WEB[0]))
    )
    with client, task, trio.fail_after(TIMEOUT):
        await task.bind(("", TARGET_PORT))
        senders = {}
        for number in HOSTS:
            await client.sendto(b"?", (str(OUTSIDE[number]), PUBLISHED_PORT))
            _, senders[number] = await task.recvfrom(10)
        for number, sender in senders.items():
            await task.sendto(b"!", sender)
            assert await client.recvfrom(10) == (b"!", (str(OUTSIDE[number]), PUBLISHED_PORT))
