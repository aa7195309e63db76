"""The resolver in real namespaces, with a real upstream on loopback. Level 4."""

from __future__ import annotations

import errno
import random
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from ipaddress import IPv4Address
from itertools import product
from pathlib import Path

import dnslib
import pytest
import trio

import overlay.upstream
from overlay import Resolver, dns, views
from overlay.resolver import (
    ALWAYS_ALLOWED,
    ASKED_PER_SANDBOX_MAX,
    CONNECTIONS_MAX,
    QUESTIONS_AT_ONCE,
)
from overlay.topology import IPAddress, Name, SandboxId, Topology
from overlay.upstream import read_resolv_conf, receive_message, send_message
from tests.lab import eventually
from tests.overlay.lab import (
    Lab,
    Task,
    answering,
    ask_tcp,
    ask_udp,
    laboratory,
    reconciling,
    rest,
    run_in,
    socket_in,
    topology_of,
)
from tests.overlay.shop import OFFICE, SHOP
from tests.overlay.test_local import HOME, at_home
from tests.overlay.test_names import mutations

pytestmark = pytest.mark.level4

ADDRESS, PORT = "127.0.0.11", 53
LOOPBACK = IPv4Address("127.0.0.1")
A, B = Task("a", 0, (SHOP,), 11), Task("b", 0, (OFFICE,), 12)
EXAMPLE = "NOERROR 192.0.2.1"
PACKETS = 10_000
TIMEOUT = 60.0
PORTS_TRIED_MAX = 20


@dataclass
class Upstream:
    """A name server on loopback: example.org is 192.0.2.1; slow.* is never answered."""

    port: int = 0
    asked: list[str] = field(default_factory=list)
    forge: bool = False
    answers: trio.Event | None = None  # only when that is set
    slow: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(0))

    def reply(self, packet: bytes) -> bytes | None:
        try:
            record = dnslib.DNSRecord.parse(packet)
        except dnslib.DNSError:
            return None
        name = str(record.q.qname)
        self.asked.append(name)
        if name.startswith("slow."):
            self.slow.release()
            return None
        reply = record.reply()
        if name.startswith("big."):
            for number in range(60):
                reply.add_answer(*dnslib.RR.fromZone(f"{name} 60 A 192.0.2.{number}"))
        elif name == "example.org.":
            reply.add_answer(*dnslib.RR.fromZone("example.org 60 A 192.0.2.1"))
        elif name.startswith("failing."):
            reply.header.rcode = dnslib.RCODE.SERVFAIL
        else:
            reply.header.rcode = 3
        return bytes(reply.pack())

    async def serve_udp(self, sock: trio.socket.SocketType) -> None:
        while True:
            packet, client = await sock.recvfrom(4096)
            if self.answers is not None:
                await self.answers.wait()
            if self.forge:
                await sock.sendto(bytes([packet[0] ^ 1]) + packet[1:], client)
            reply = self.reply(packet)
            if reply and len(reply) > 512:
                short = dnslib.DNSRecord.parse(packet).reply()
                short.header.tc = 1
                reply = bytes(short.pack())
            if reply:
                await sock.sendto(reply, client)

    async def serve_tcp(self, stream: trio.SocketStream) -> None:
        async with stream:
            while packet := await receive_message(stream):
                if reply := self.reply(packet):
                    await send_message(stream, reply)


async def bound_twice() -> tuple[trio.socket.SocketType, list[trio.SocketListener]]:
    """Return a UDP socket and a TCP listener on one port of loopback that both were free."""
    for _ in range(PORTS_TRIED_MAX):
        udp = trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        await udp.bind((str(LOOPBACK), 0))
        try:
            return udp, await trio.open_tcp_listeners(udp.getsockname()[1], host=str(LOOPBACK))
        except OSError as exc:
            udp.close()
            if exc.errno != errno.EADDRINUSE:  # by somebody else's TCP
                raise
    raise AssertionError("no port is free for both")


@asynccontextmanager
async def running_upstream() -> AsyncIterator[Upstream]:
    udp, listeners = await bound_twice()
    upstream = Upstream(port=udp.getsockname()[1])
    with udp:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(upstream.serve_udp, udp)
            nursery.start_soon(trio.serve_listeners, upstream.serve_tcp, listeners)
            yield upstream
            nursery.cancel_scope.cancel()


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with laboratory(tmp_path, hosts=1) as lab:
        yield lab


@pytest.fixture
async def upstream(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Upstream]:
    """It is waited for, however busy the machine is."""
    monkeypatch.setattr(overlay.upstream, "SERVER_SECONDS", TIMEOUT)
    monkeypatch.setattr("overlay.resolver.TURN_SECONDS", TIMEOUT)
    async with running_upstream() as upstream:
        yield upstream


@pytest.fixture
async def resolver(lab: Lab, upstream: Upstream) -> AsyncIterator[Resolver]:
    """The resolver of one host with the tasks a (in shop) and b (in office)."""
    (host,) = lab.hosts
    names = (
        Name(network=SHOP.id, name="web", addresses=(IPv4Address("10.1.0.100"),), canonical=True),
        Name(network=OFFICE.id, name="desk", addresses=(IPv4Address("10.2.0.12"),)),
        Name(network=SHOP.id, name="db", addresses=(), outside="Example.org"),
        Name(network=SHOP.id, name="front", addresses=(), outside="web"),
        Name(network=SHOP.id, name="gone", addresses=(), outside="nowhere.example"),
        Name(network=SHOP.id, name="long", addresses=(), outside="big.example"),
    )
    topology = topology_of(lab, host, [A, B], names=names)
    resolver = Resolver(
        run_dir=host.run_dir,
        upstreams=lambda: [(LOOPBACK, upstream.port)],
        rng=random.Random(1),
    )
    async with reconciling(host), trio.open_nursery() as nursery:
        await host.reconciler.converge(topology)
        await nursery.start(resolver.run)
        resolver.update(views(topology))
        with trio.fail_after(TIMEOUT):
            await resolver.wait_serving([SandboxId("a"), SandboxId("b")])
        yield resolver
        nursery.cancel_scope.cancel()


async def ask(
    namespace: Path, name: str, kind: str = "A", *, by_tcp: bool = False, at: object = ADDRESS
) -> str:
    """Return the answer as 'rcode addresses', with +tc where it is cut off."""
    packet = dnslib.DNSRecord.question(name, kind).pack()
    sock_kind = socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM
    with trio.fail_after(TIMEOUT):
        sock = trio.socket.from_stdlib_socket(socket_in(namespace, sock_kind))
        with sock:
            await sock.connect((str(at), PORT))
            if by_tcp:
                stream = trio.SocketStream(sock)
                await send_message(stream, packet)
                reply = await receive_message(stream)
                assert reply is not None, "the resolver closed the connection"
            else:
                await sock.send(packet)
                reply = await sock.recv(65535)
    record = dnslib.DNSRecord.parse(reply)
    assert reply[:2] == packet[:2]
    rcode = dnslib.RCODE[record.header.rcode] + ("+tc" if record.header.tc else "")
    return " ".join([rcode, *sorted(str(answer.rdata) for answer in record.rr)])


@pytest.mark.parametrize("by_tcp", [False, True])
async def test_each_sandbox_knows_the_names_of_its_networks(
    lab: Lab, resolver: Resolver, upstream: Upstream, by_tcp: bool
) -> None:
    a, b = (lab.hosts[0].sandbox(task.name) for task in (A, B))
    assert await ask(a, "web", by_tcp=by_tcp) == "NOERROR 10.1.0.100"
    assert await ask(b, "desk", by_tcp=by_tcp) == "NOERROR 10.2.0.12"
    assert upstream.asked == []
    assert await ask(b, "web", by_tcp=by_tcp) == "NXDOMAIN"


async def test_a_repeated_question_gets_the_addresses_of_now_in_any_order(
    lab: Lab, resolver: Resolver
) -> None:
    (host,) = lab.hosts
    a = host.sandbox(A.name)
    for _ in range(2):
        assert await ask(a, "web") == "NOERROR 10.1.0.100"
    addresses = IPv4Address("10.1.0.7"), IPv4Address("10.1.0.8")
    web = Name(network=SHOP.id, name="web", addresses=addresses)
    resolver.update(views(topology_of(lab, host, [A, B], names=(web,))))
    firsts = set()
    with (
        trio.fail_after(TIMEOUT),
        trio.socket.from_stdlib_socket(socket_in(a, socket.SOCK_DGRAM)) as sock,
    ):
        for _ in range(20):
            await sock.sendto(dnslib.DNSRecord.question("web").pack(), (ADDRESS, PORT))
            firsts.add(str(dnslib.DNSRecord.parse(await sock.recv(512)).rr[0].rdata))
    assert firsts == set(map(str, addresses))


@pytest.mark.parametrize("by_tcp", [False, True])
async def test_a_name_may_stand_for_one_outside(
    lab: Lab, resolver: Resolver, upstream: Upstream, by_tcp: bool
) -> None:
    a, b = (lab.hosts[0].sandbox(task.name) for task in (A, B))
    assert await ask(a, "db", by_tcp=by_tcp) == "NOERROR 192.0.2.1"
    assert await ask(a, "DB.shop", by_tcp=by_tcp) == "NOERROR 192.0.2.1"
    assert await ask(a, "front", by_tcp=by_tcp) == "NOERROR 10.1.0.100"
    assert await ask(a, "gone", by_tcp=by_tcp) == "NXDOMAIN"
    assert await ask(a, "long", by_tcp=by_tcp) == (
        " ".join(["NOERROR", *sorted(f"192.0.2.{number}" for number in range(60))])
        if by_tcp
        else "NOERROR+tc"
    )
    assert await ask(b, "db", by_tcp=by_tcp) == "NXDOMAIN"


async def test_other_names_are_asked_of_the_host_s_resolvers(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    a = lab.hosts[0].sandbox("a")
    assert await ask(a, "example.org") == "NOERROR 192.0.2.1"
    assert await ask(a, "example.org", by_tcp=True) == "NOERROR 192.0.2.1"
    assert await ask(a, "nowhere.example") == "NXDOMAIN"
    assert resolver.statistics().forwarded == 3


async def test_a_task_may_have_resolvers_of_its_own_that_only_it_reaches(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    (host,) = lab.hosts
    a = host.sandbox("a")
    own = Upstream()
    topology = topology_of(lab, host, [A, B])
    boxes = [replace(box, name_servers=(A.address(SHOP),)) for box in topology.sandboxes]
    resolver.update(views(replace(topology, sandboxes=tuple(boxes))))
    with trio.socket.from_stdlib_socket(socket_in(a, socket.SOCK_DGRAM)) as sock:
        await sock.bind((str(A.address(SHOP)), 53))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(own.serve_udp, sock)
            assert await ask(a, "example.org") == "NOERROR 192.0.2.1"
            nursery.cancel_scope.cancel()
    assert (own.asked, upstream.asked) == (["example.org."], [])


def with_node(lab: Lab, *name_servers: IPAddress) -> Topology:
    """Of the boxes a and b, the first is privileged."""
    topology = at_home(lab, "a", "b")
    a, b = topology.sandboxes
    node = replace(a, privileged=True, manages_itself=True, name_servers=name_servers)
    return replace(topology, sandboxes=(node, replace(b, manages_itself=True)))


async def test_a_node_of_kubernetes_and_its_pods_find_the_resolver_at_the_gateway(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    """kind takes the gateway of the default route, and k3d that of the network."""
    (host,) = lab.hosts
    topology, node, pod = with_node(lab), host.sandbox("a"), lab.client
    await host.reconciler.converge(topology)
    resolver.update(views(topology))
    gateways = topology.gateway_address, HOME.subnet[1]
    run_in(node, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.route_localnet=1")
    run_in(node, "ip", "link", "add", "cni0", "type", "veth", "peer", "pod0", "netns", str(pod))
    run_in(node, "sh", "-ec", "ip address add 10.42.0.1/24 dev cni0; ip link set cni0 up")
    run_in(pod, "sh", "-ec", "ip address add 10.42.0.2/24 dev pod0; ip link set pod0 up")
    for gateway in gateways:
        run_in(pod, "ip", "route", "add", str(gateway), "via", "10.42.0.1")
    async with answering(host.namespace, "host", PORT):
        for gateway, client, by_tcp in product(gateways, (node, pod), (False, True)):
            assert await ask(client, "example.org", by_tcp=by_tcp, at=gateway) == EXAMPLE
        # Others reach the host's own server, even by way of the node.
        other = host.sandbox("b")
        assert (await ask_tcp(other, gateways[0], PORT)).startswith("host ")
        run_in(other, "ip", "route", "replace", str(gateways[1]), "via", str(HOME.subnet[11]))
        assert (await ask_tcp(other, gateways[1], PORT)).startswith("host ")

        # A question outlasts the end of another box, after which flows are ended.
        upstream.answers = trio.Event()

        async def ask_meanwhile() -> None:
            assert await ask(node, "example.org", at=gateways[0]) == EXAMPLE

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_meanwhile)
            await eventually(resolver.statistics, until=lambda now: now.waiting == 1)
            await host.reconciler.converge(replace(topology, sandboxes=topology.sandboxes[:1]))
            await rest(host)
            upstream.answers.set()

        await host.reconciler.converge(with_node(lab, gateways[1]))  # --dns
        assert (await ask_tcp(node, gateways[1], PORT)).startswith("host ")
        await host.reconciler.converge(with_node(lab, *gateways))
        assert (await ask_tcp(node, gateways[0], PORT)).startswith("host ")


async def test_a_long_answer_is_cut_off_by_udp_and_whole_by_tcp(
    lab: Lab, resolver: Resolver
) -> None:
    a = lab.hosts[0].sandbox("a")
    assert await ask(a, "big.example") == "NOERROR+tc"
    assert len((await ask(a, "big.example", by_tcp=True)).split()) == 61


async def test_a_forged_reply_is_not_taken(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    upstream.forge = True
    assert await ask(lab.hosts[0].sandbox("a"), "example.org") == "NOERROR 192.0.2.1"


async def test_after_a_resolver_that_hangs_up_the_next_is_asked(upstream: Upstream) -> None:
    async def hang_up(stream: trio.SocketStream) -> None:
        await stream.receive_some(1)
        await stream.aclose()  # with the rest of the question unread: a reset

    packet = dnslib.DNSRecord.question("example.org").pack()
    async with trio.open_nursery() as nursery:
        serve = partial(trio.serve_tcp, hang_up, 0, host=str(LOOPBACK))
        (listener,) = await nursery.start(serve)
        ports = listener.socket.getsockname()[1], upstream.port
        asking = overlay.upstream.Upstream(lambda: [(LOOPBACK, p) for p in ports], random.Random(1))
        reply = await asking.ask(dns.parse_query_untrusted(packet), packet, by_tcp=True)
        nursery.cancel_scope.cancel()
    assert reply is not None
    assert str(dnslib.DNSRecord.parse(reply).a.rdata) == "192.0.2.1"


async def test_without_an_upstream_the_client_is_told_at_once(lab: Lab, upstream: Upstream) -> None:
    """A name of ours works on a host that is cut off from the world."""
    (host,) = lab.hosts
    name = Name(network=SHOP.id, name="web", addresses=(IPv4Address("10.1.0.100"),))
    topology = topology_of(lab, host, [A], names=(name,))
    resolver = Resolver(run_dir=host.run_dir, upstreams=list)
    async with reconciling(host), trio.open_nursery() as nursery:
        await host.reconciler.converge(topology)
        await nursery.start(resolver.run)
        resolver.update(views(topology))
        await resolver.wait_serving([SandboxId("a")])
        assert await ask(host.sandbox("a"), "example.org") == "SERVFAIL"
        assert await ask(host.sandbox("a"), "web") == "NOERROR 10.1.0.100"
        nursery.cancel_scope.cancel()


async def test_questions_that_nobody_answers_do_not_pile_up(
    lab: Lab, resolver: Resolver, upstream: Upstream, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = lab.hosts[0].sandbox("a")
    sock = trio.socket.from_stdlib_socket(socket_in(a, socket.SOCK_DGRAM))
    with sock:
        await sock.connect((ADDRESS, PORT))
        for number in range(ASKED_PER_SANDBOX_MAX):
            await sock.send(dnslib.DNSRecord.question(f"slow.{number}.example").pack())
        with trio.fail_after(TIMEOUT):
            for _ in range(ASKED_PER_SANDBOX_MAX):
                await upstream.slow.acquire()
    with monkeypatch.context() as patch:
        patch.setattr("overlay.resolver.TURN_SECONDS", 0.01)
        assert await ask(a, "example.org") == "SERVFAIL", "one too many"
    assert await ask(a, "web") == "NOERROR 10.1.0.100", "our own names need no waiting"
    assert await ask(lab.hosts[0].sandbox("b"), "example.org") == "NOERROR 192.0.2.1"
    assert resolver.statistics().waiting >= ASKED_PER_SANDBOX_MAX


async def test_a_sandbox_that_asks_little_is_served_while_others_fill_the_hosts_share(
    lab: Lab, resolver: Resolver, upstream: Upstream, monkeypatch: pytest.MonkeyPatch, caplog
) -> None:
    a, b = map(lab.hosts[0].sandbox, "ab")
    resolver._turns.total_tokens = 1
    monkeypatch.setattr("overlay.upstream.SERVER_SECONDS", 2 * TIMEOUT)
    monkeypatch.setattr("overlay.resolver.WAITING_MAX", ALWAYS_ALLOWED + 1)
    with trio.socket.from_stdlib_socket(socket_in(a, socket.SOCK_DGRAM)) as sock:
        for number in range(ALWAYS_ALLOWED + 1):
            question = dnslib.DNSRecord.question(f"slow.{number}.example")
            await sock.sendto(question.pack(), (ADDRESS, PORT))
            await upstream.slow.acquire()
    assert await ask(a, "example.org") == "SERVFAIL"
    assert "too many look-ups of outside names wait sandbox=a" in caplog.text
    assert await ask(b, "example.org") == EXAMPLE


@pytest.mark.parametrize("name", ["example.org", "{}.example.org"])
async def test_a_hundred_threads_ask_for_outside_names_at_once(
    lab: Lab, resolver: Resolver, upstream: Upstream, name: str
) -> None:
    upstream.answers = trio.Event()
    sock = trio.socket.from_stdlib_socket(socket_in(lab.hosts[0].sandbox("a"), socket.SOCK_DGRAM))
    with sock, trio.fail_after(TIMEOUT):
        await sock.connect((ADDRESS, PORT))
        for number in range(100):
            await sock.send(dnslib.DNSRecord.question(name.format(number)).pack())
        while (counts := resolver.statistics()).waiting + counts.refused < 100:
            await trio.lowlevel.checkpoint()
        upstream.answers.set()
        replies = [dnslib.DNSRecord.parse(await sock.recv(512)) for _ in range(100)]
    assert dnslib.RCODE.SERVFAIL not in {reply.header.rcode for reply in replies}


async def test_connections_beyond_the_limit_wait_for_their_turn(
    lab: Lab, resolver: Resolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect() -> trio.SocketStream:
        sock = stack.enter_context(socket_in(lab.hosts[0].sandbox("a"), socket.SOCK_STREAM))
        sock.settimeout(5)  # the resolver does not run meanwhile
        sock.connect((ADDRESS, PORT))
        return trio.SocketStream(trio.socket.from_stdlib_socket(sock))

    with ExitStack() as stack, trio.fail_after(TIMEOUT):
        for number, stream in enumerate([connect() for _ in range(3 * CONNECTIONS_MAX)]):
            await send_message(stream, dnslib.DNSRecord.question("web").pack())
            assert await receive_message(stream)
            if number < 2 * CONNECTIONS_MAX:
                await stream.aclose()
        monkeypatch.setattr("overlay.resolver.TURN_SECONDS", 0.01)
        assert await receive_message(connect()) is None, "no turn came"
        assert resolver.statistics().refused == 1


async def test_no_question_leaves_a_sandbox_that_has_no_way_out(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    topology = topology_of(lab, lab.hosts[0], [A, B])
    shut_in = tuple(replace(sandbox, gateway=None) for sandbox in topology.sandboxes)
    resolver.update(views(replace(topology, sandboxes=shut_in)))
    assert await ask(lab.hosts[0].sandbox("a"), "example.org") == "NXDOMAIN"
    assert not upstream.asked


async def test_a_burst_of_questions_is_answered_whole(lab: Lab, resolver: Resolver) -> None:
    """Also those that are left over from a turn, with no later packet to wake the resolver."""
    numbers = list(range(3 * QUESTIONS_AT_ONCE + 1))
    plain = socket_in(lab.hosts[0].sandbox("a"), socket.SOCK_DGRAM)
    for number in numbers:  # all before the resolver's first turn
        question = dnslib.DNSRecord.question("web")
        question.header.id = number
        plain.sendto(question.pack(), (ADDRESS, PORT))
    with trio.socket.from_stdlib_socket(plain) as sock, trio.fail_after(TIMEOUT):
        answers = [dnslib.DNSRecord.parse(await sock.recv(512)) for _ in numbers]
    assert sorted(answer.header.id for answer in answers) == numbers
    assert {str(answer.a.rdata) for answer in answers} == {"10.1.0.100"}


async def test_a_question_that_comes_back_is_not_asked_again(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    """A task is the resolver that its own host asks, and asks us what it does not know."""
    a = lab.hosts[0].sandbox("a")
    question = dnslib.DNSRecord.question("failing.example").pack()[2:]
    upstream.answers = trio.Event()
    with trio.socket.from_stdlib_socket(socket_in(a, socket.SOCK_DGRAM)) as sock:
        await sock.connect((ADDRESS, PORT))
        with trio.fail_after(TIMEOUT):
            await sock.send(b"\0\1" + question)
            await eventually(resolver.statistics, until=lambda now: now.waiting == 1)
            await sock.send(b"\0\2" + question)  # asked, it asks us
            await eventually(resolver.statistics, until=lambda now: now.waiting == 2)
            upstream.answers.set()
            replies = [dnslib.DNSRecord.parse(await sock.recv(512)) for _ in range(2)]
    assert {reply.header.id for reply in replies} == {1, 2}
    assert {dnslib.RCODE[reply.header.rcode] for reply in replies} == {"SERVFAIL"}
    assert upstream.asked == ["failing.example."]


async def test_a_request_of_another_kind_is_refused_and_a_reply_ignored(
    lab: Lab, resolver: Resolver
) -> None:
    chaos = dnslib.DNSRecord.question("version.bind", "TXT", "CH")
    sock = trio.socket.from_stdlib_socket(socket_in(lab.hosts[0].sandbox("a"), socket.SOCK_DGRAM))
    with sock, trio.fail_after(TIMEOUT):
        await sock.sendto(dns.with_id(chaos.reply().pack(), 1), (ADDRESS, PORT))
        await sock.sendto(dns.with_id(chaos.pack(), 2), (ADDRESS, PORT))
        header = dnslib.DNSRecord.parse(await sock.recv(512)).header
    assert (header.id, header.rcode) == (2, dnslib.RCODE.NOTIMP)


async def test_a_task_may_serve_dns_itself(lab: Lab, resolver: Resolver) -> None:
    """Port 53 is free in the sandbox, although the resolver answers there."""
    a = lab.hosts[0].sandbox("a")
    async with answering(a, "own", 53):
        assert (await ask_udp(a, "10.1.0.11", 53)).startswith("own ")
        assert await ask(a, "web") == "NOERROR 10.1.0.100"


async def test_hostile_packets_are_survived(
    lab: Lab, resolver: Resolver, upstream: Upstream
) -> None:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    rng = random.Random(seed)
    a = lab.hosts[0].sandbox("a")
    sock = trio.socket.from_stdlib_socket(socket_in(a, socket.SOCK_DGRAM))
    with sock:
        await sock.connect((ADDRESS, PORT))
        for packet in mutations(rng, PACKETS):
            await sock.send(packet)
    for _ in range(50):
        await _pour(a, rng.randbytes(rng.randrange(1, 3000)))
    counts = resolver.statistics()
    assert counts.malformed
    assert await ask(a, "web") == "NOERROR 10.1.0.100"
    assert await ask(a, "web", by_tcp=True) == "NOERROR 10.1.0.100"


async def _pour(namespace: Path, noise: bytes) -> None:
    """Send *noise* by TCP, say that this was all, and wait until the resolver hangs up."""
    with trio.fail_after(TIMEOUT):
        sock = trio.socket.from_stdlib_socket(socket_in(namespace, socket.SOCK_STREAM))
        with sock:
            await sock.connect((ADDRESS, PORT))
            stream = trio.SocketStream(sock)
            try:
                await stream.send_all(noise)
                await stream.send_eof()
                while await stream.receive_some(65536):
                    pass
            except trio.BrokenResourceError:
                pass


async def test_a_namespace_that_was_made_anew_is_served_anew(lab: Lab, resolver: Resolver) -> None:
    (host,) = lab.hosts
    topology = topology_of(lab, host, [A], names=())
    await host.reconciler.converge(topology_of(lab, host, []))
    resolver.update({})
    await host.reconciler.converge(topology)
    resolver.update(views(topology))
    with trio.fail_after(TIMEOUT):
        await resolver.wait_serving([SandboxId("a")])
    assert await ask(host.sandbox("a"), "example.org") == "NOERROR 192.0.2.1"


async def test_a_sandbox_that_was_just_removed_is_not_warned_of(
    lab: Lab, resolver: Resolver, caplog: pytest.LogCaptureFixture
) -> None:
    (host,) = lab.hosts
    await host.reconciler.converge(topology_of(lab, host, []))
    async with trio.open_nursery() as nursery:
        await resolver._look(nursery, at_all=True)  # its time has come before the next update
    assert resolver.statistics().sandboxes == 0
    assert "not listening" not in caplog.text


def test_resolv_conf_is_read_as_far_as_it_makes_sense(tmp_path: Path) -> None:
    path = tmp_path / "resolv.conf"
    path.write_bytes(
        b"# nameserver 1.1.1.1\nnameserver 10.0.0.1\nnameserver nonsense\noptions ndots:0\n"
        b"nameserver\nnameserver fd00::1\n\xff\xfe\n"
    )
    found = read_resolv_conf(path)
    assert [(str(address), port) for address, port in found] == [("10.0.0.1", 53), ("fd00::1", 53)]
    path.write_text("search shop.lan\n")
    for one in (path, tmp_path / "missing"):
        assert [str(address) for address, _ in read_resolv_conf(one)] == ["127.0.0.1"]
