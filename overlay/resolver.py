"""The Trio shell of the names: a DNS server on 127.0.0.11 in each sandbox.

The sockets are opened in the sandbox's namespace and served by the daemon's loop, so a sandbox
costs two sockets and no process. (Its nft table makes port 53 there ours without occupying it.)
A SocketKeeper, which outlives the daemon, keeps them open: queries during a restart are answered
after it, where a closed socket would refuse, and the name would be unknown.
Names that the sandbox may know are answered at once; the rest is asked of the host's own
resolvers, from the host's namespace, so that a stub on the host's loopback serves as well.
"""

from __future__ import annotations

import logging
import math
import random
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import trio

from overlay import dns, netns
from overlay.dns import BadMessage, Query, Rcode
from overlay.faults import Faults
from overlay.names import NameView
from overlay.rulesets import RESOLVER_ADDRESS, RESOLVER_PORT
from overlay.topology import SandboxId
from overlay.upstream import (
    MESSAGE_BYTES_MAX,
    Server,
    Upstream,
    read_resolv_conf,
    receive_message,
    send_message,
)

logger = logging.getLogger(__name__)

#: Seconds from one look at the sandboxes' namespaces to the next.
LOOK_SECONDS = 30.0
#: Sandboxes whose sockets are opened or closed at one time. Each waits for several turns of the
#: loop, which are long on a busy host, and a new container waits for all of them.
SANDBOXES_AT_ONCE = 16
#: Questions that are with an upstream, each with a socket: of one sandbox, and of all.
ASKED_PER_SANDBOX_MAX = 256
ASKED_MAX = 1024
#: Questions that a sandbox may have under way however many the others have.
ALWAYS_ALLOWED = 4
#: Seconds that a further one waits for its turn.
TURN_SECONDS = 2.0
#: With those that wait for a turn or for the answer to the same question. Those beyond are refused.
WAITING_PER_SANDBOX_MAX = 1024
WAITING_MAX = 4096
#: Seconds between two warnings that a sandbox asks too much.
WARN_SECONDS = 60.0
#: Replies that are kept for one sandbox, which asks for the same few names again and again.
REPLIES_MAX = 16
#: Questions that are taken in one turn of the loop, which costs more than an answer. A C library
#: asks for the addresses of both families at once.
QUESTIONS_AT_ONCE = 8
#: TCP connections of one sandbox that are served at a time, and seconds that one may idle.
CONNECTIONS_MAX = 64
IDLE_SECONDS = 10.0
#: Those that wait for their turn: for a long answer, each thread of a program makes its own.
TCP_BACKLOG = 256
#: Questions of one connection whose replies have not been sent. Further ones are read later.
PIPELINED_MAX = 16
#: Seconds to wait when no connection can be accepted (no descriptor is free).
ACCEPT_PAUSE_SECONDS = 0.5
#: Seconds until a sandbox whose sockets have failed gets new ones.
REOPEN_SECONDS = 1.0
_GONE = OSError, trio.BrokenResourceError, trio.ClosedResourceError


class SocketKeeper(Protocol):
    """Keeps sockets open by name while this process restarts."""

    async def names(self) -> Collection[str]: ...

    async def keep(self, name: str, sockets: Sequence[socket.socket]) -> None:
        """Keep them in the place of those that it has by *name*; none: close those."""
        ...

    async def take(self, name: str) -> Sequence[socket.socket]: ...


@dataclass(frozen=True, slots=True)
class ResolverStatistics:
    """Counts since the start: *failed* had no upstream, *refused* came too many at a time."""

    sandboxes: int
    waiting: int
    answered: int
    forwarded: int
    failed: int
    refused: int
    malformed: int


@dataclass(slots=True, eq=False)
class _Asked:
    """A question that waits for an upstream, and all clients that ask the same meanwhile."""

    done: trio.Event = field(default_factory=trio.Event)
    reply: bytes | None = None


@dataclass(slots=True, eq=False)
class _Served:
    """A sandbox whose sockets are open. *inode* tells its namespace from a later one."""

    sandbox: SandboxId
    inode: int
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    waiting: int = 0
    warned_at: float = -math.inf
    turns: trio.CapacityLimiter = field(
        default_factory=lambda: trio.CapacityLimiter(ASKED_PER_SANDBOX_MAX)
    )
    connections: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(CONNECTIONS_MAX))
    asked: dict[tuple[bytes, bool], _Asked] = field(default_factory=dict)
    #: by their questions, both without the id; until the next update
    replies: dict[bytes, bytes] = field(default_factory=dict)

    @property
    def kept_as(self) -> str:
        return f"{self.sandbox}/{self.inode}"

    def warn(self) -> None:
        if (now := trio.current_time()) >= self.warned_at + WARN_SECONDS:
            self.warned_at = now
            text = "too many look-ups of outside names wait sandbox=%s waiting=%d"
            logger.warning(text, self.sandbox, self.waiting)


@dataclass(slots=True, eq=False)
class _Connection:
    """A client by TCP. Each question takes *room* until its reply is sent."""

    stream: trio.abc.Stream
    room: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(PIPELINED_MAX))
    sending: trio.Lock = field(default_factory=trio.Lock)

    async def receive(self) -> bytes | None:
        """Return the next message; None if no more will be read."""
        with suppress(*_GONE), trio.move_on_after(IDLE_SECONDS):
            return await receive_message(self.stream)
        return None

    async def send(self, reply: bytes) -> None:
        """Send *reply*, or else close the connection: nothing may follow half a message."""
        async with self.sending:
            with suppress(*_GONE), trio.move_on_after(IDLE_SECONDS):
                await send_message(self.stream, reply)
                return
            await self.stream.aclose()


class Resolver:
    """Resolver of the sandboxes under *run_dir*.

    Args:
        run_dir: the reconciler's.
        upstreams: gives the resolvers for all other names; by default those of the host's
            /etc/resolv.conf.
        keeper: has the sockets of sandboxes that an earlier process served.
        rng: source of message numbers and of the order of addresses.
    """

    def __init__(
        self,
        *,
        run_dir: Path,
        upstreams: Callable[[], Sequence[Server]] = read_resolv_conf,
        keeper: SocketKeeper | None = None,
        rng: random.Random | None = None,
    ) -> None:
        self._directory = run_dir / "netns"
        self._rng = rng or random.SystemRandom()
        self._upstream = Upstream(upstreams, self._rng)
        self._keeper = keeper
        self._is_swept = keeper is None  # whether what earlier processes left was looked at
        self._views: Mapping[SandboxId, NameView] = {}
        self._changed: set[SandboxId] = set()  # that came or went since the last look
        self._served: dict[SandboxId, _Served] = {}
        self._wake = trio.Event()
        self._looked = trio.Event()
        self._updates = self._updates_seen = 0
        self._counts: Counter[str] = Counter()
        self._waiting = 0
        self._turns = trio.CapacityLimiter(ASKED_MAX)
        self._faults = Faults()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve the sandboxes of the views until cancelled."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            due = trio.current_time()
            while True:
                self._wake = trio.Event()
                updates = self._updates
                at_all = trio.current_time() >= due
                if at_all:
                    due = trio.current_time() + LOOK_SECONDS
                await self._look(nursery, at_all=at_all)
                self._updates_seen = updates
                self._looked.set()
                self._looked = trio.Event()
                with trio.move_on_at(due):
                    await self._wake.wait()

    def update(self, views: Mapping[SandboxId, NameView]) -> None:
        """Answer from *views* from now on, and serve just their sandboxes.

        The namespaces should be there (Reconciler.converge); one that is not is looked for
        again with the next update, and every 30 seconds.
        """
        self._changed |= views.keys() ^ self._views.keys()
        self._views = dict(views)
        for served in self._served.values():
            served.replies.clear()
        self._updates += 1
        self._wake.set()

    async def wait_looked(self) -> None:
        """Return when the resolver has tried to listen in all sandboxes of the last update."""
        await trio.lowlevel.checkpoint()
        updates = self._updates
        while self._updates_seen < updates:
            await self._looked.wait()

    async def wait_serving(self, sandboxes: Iterable[SandboxId]) -> None:
        """Return when the resolver listens in all of *sandboxes* that it has views of."""
        wanted = set(sandboxes)
        # What was served before the update may be an earlier namespace of the same name.
        await self.wait_looked()
        while wanted & self._views.keys() - self._served.keys():
            await self._looked.wait()

    def statistics(self) -> ResolverStatistics:
        counts = self._counts
        return ResolverStatistics(
            sandboxes=len(self._served),
            waiting=self._waiting,
            answered=counts["answered"],
            forwarded=counts["forwarded"],
            failed=counts["failed"],
            refused=counts["refused"],
            malformed=counts["malformed"],
        )

    async def _look(self, nursery: trio.Nursery, *, at_all: bool) -> None:
        """Open the sockets of new sandboxes, and close those of sandboxes that are gone.

        Also of one that went and came again; *at_all*: and where another program has replaced the
        namespace.
        """
        changed, self._changed = self._changed, set()
        if at_all:
            changed = self._served.keys() | self._views.keys()
        due = sorted(changed | (self._views.keys() ^ self._served.keys()))
        waiting = iter(due)

        async def take_next() -> None:
            for sandbox in waiting:
                try:
                    await self._look_at(sandbox, nursery)
                except Exception as exc:
                    if isinstance(exc, OSError) and not _inode(self._directory / sandbox):
                        continue  # it goes before its view; else the reconciler says what is wrong
                    reason = self._faults.reason_of(exc, sandbox)
                    logger.warning("resolver not listening sandbox=%s error=%s", sandbox, reason)

        async with trio.open_nursery() as looking:
            for _ in due[:SANDBOXES_AT_ONCE]:
                looking.start_soon(take_next)
        # Not after an update meanwhile: its sandboxes have yet to take their sockets back.
        if self._views and not (self._is_swept or self._changed):
            self._is_swept = True
            wanted = {served.kept_as for served in self._served.values()}
            try:
                assert self._keeper is not None
                await self._drop(set(await self._keeper.names()) - wanted)
            except Exception as exc:
                self._faults.reason_of(exc, "sockets of sandboxes that are gone")

    async def _look_at(self, sandbox: SandboxId, nursery: trio.Nursery) -> None:
        path = self._directory / sandbox
        inode = _inode(path)
        served = self._served.get(sandbox)
        if served is not None and (sandbox not in self._views or inode != served.inode):
            served.scope.cancel()
            del self._served[sandbox]
            await self._drop([served.kept_as])
        if sandbox in self._views and sandbox not in self._served:
            served = _Served(sandbox, inode)
            udp, tcp = await self._open(path, served.kept_as)
            self._served[sandbox] = served
            nursery.start_soon(self._serve, served, udp, tcp)

    async def _open(self, path: Path, kept_as: str) -> Sequence[socket.socket]:
        """Return the sandbox's UDP and TCP socket: those of an earlier process, if it has any."""
        if self._keeper is not None and (kept := await self._keeper.take(kept_as)):
            return kept
        opened = await trio.to_thread.run_sync(netns.run_in_netns, path, _open_sockets)
        if self._keeper is not None:
            await self._keeper.keep(kept_as, opened)
        return opened

    async def _drop(self, names: Collection[str]) -> None:
        """Have the keeper close its sockets of *names*: an open one holds its namespace."""
        if self._keeper is not None:
            for name in names:
                await self._keeper.keep(name, ())

    async def close_all(self) -> None:
        """Keep no socket for later, since all sandboxes go. Not while it runs."""
        if self._keeper is not None:
            await self._drop(await self._keeper.names())

    async def _serve(self, served: _Served, udp: socket.socket, tcp: socket.socket) -> None:
        try:
            with udp, tcp, served.scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._serve_udp, served, udp, nursery)
                    nursery.start_soon(self._serve_tcp, served, tcp, nursery)
        except* Exception as failures:
            reason = self._faults.reason_of(failures, served.sandbox)
            logger.warning("resolver stopped sandbox=%s error=%s", served.sandbox, reason)
            await trio.sleep(REOPEN_SECONDS)
            if self._served.get(served.sandbox) is served:
                await self._drop([served.kept_as])
                del self._served[served.sandbox]
                self._wake.set()

    async def _contained(
        self, served: _Served, act: Callable[..., Awaitable[None]], *arguments: object
    ) -> None:
        """Do *act* for one question: a failure must not affect the others."""
        try:
            await act(served, *arguments)
        except* Exception as failures:
            self._counts["failed"] += 1
            self._faults.reason_of(failures, served.sandbox)

    async def _serve_udp(self, served: _Served, sock: socket.socket, nursery: trio.Nursery) -> None:
        # Not by a socket of Trio's, with which a question takes three turns of the loop.
        sock.setblocking(False)
        while True:
            await trio.lowlevel.wait_readable(sock)
            for _ in range(QUESTIONS_AT_ONCE):
                try:
                    data, client = sock.recvfrom(MESSAGE_BYTES_MAX)
                except BlockingIOError:
                    break
                if known := served.replies.get(data[dns.ID_BYTES :]):
                    self._counts["answered"] += 1
                    _send_udp(sock, client, data[: dns.ID_BYTES] + known)
                else:
                    await self._contained(served, self._answer_udp, sock, client, data, nursery)

    async def _answer_udp(
        self,
        served: _Served,
        sock: socket.socket,
        client: tuple[str, int],
        data: bytes,
        nursery: trio.Nursery,
    ) -> None:
        if (query := self._parse(data)) is None:
            if refusal := dns.not_understood(data):
                _send_udp(sock, client, refusal)
            return
        reply = self._reply_now(served, query)
        if reply is None:
            self._begin_waiting(served)
            nursery.start_soon(
                self._contained, served, self._forward_udp, sock, client, query, data
            )
            return
        _send_udp(sock, client, dns.fit(query, reply))
        if dns.is_repeatable(reply) and len(data) <= dns.UDP_BYTES_MAX:
            if len(served.replies) >= REPLIES_MAX:
                served.replies.clear()
            served.replies[data[dns.ID_BYTES :]] = reply[dns.ID_BYTES :]

    async def _forward_udp(
        self,
        served: _Served,
        sock: socket.socket,
        client: tuple[str, int],
        query: Query,
        data: bytes,
    ) -> None:
        reply = await self._forward(served, query, data, by_tcp=False)
        _send_udp(sock, client, dns.fit(query, reply))

    async def _serve_tcp(self, served: _Served, raw: socket.socket, nursery: trio.Nursery) -> None:
        sock = trio.socket.from_stdlib_socket(raw)
        while True:
            try:
                connection, _ = await sock.accept()
            except OSError:
                await trio.sleep(ACCEPT_PAUSE_SECONDS)
                continue
            with ExitStack() as unserved:
                unserved.enter_context(connection)
                with trio.move_on_after(TURN_SECONDS) as time_limit:
                    await served.connections.acquire()
                if time_limit.cancelled_caught:
                    self._counts["refused"] += 1
                    continue
                unserved.pop_all()
            stream = trio.SocketStream(connection)
            nursery.start_soon(self._contained, served, self._serve_connection, stream)

    async def _serve_connection(self, served: _Served, stream: trio.abc.Stream) -> None:
        """Send each reply as soon as it is there, in any order (RFC 7766).

        Questions run on when their client has left: others may wait for the same answers.
        """
        client = _Connection(stream)
        try:
            async with stream, trio.open_nursery() as nursery:
                while True:
                    await client.room.acquire()
                    data = await client.receive()
                    if data is None:
                        break
                    if query := self._parse(data):
                        nursery.start_soon(self._answer_tcp, served, client, query, data)
                    elif refusal := dns.not_understood(data):
                        await client.send(refusal)
                        client.room.release()
                    else:
                        break
        finally:
            served.connections.release()

    async def _answer_tcp(
        self, served: _Served, client: _Connection, query: Query, data: bytes
    ) -> None:
        reply = self._reply_now(served, query)
        if reply is None:
            self._begin_waiting(served)
            reply = await self._forward(served, query, data, by_tcp=True)
        await client.send(dns.fit(query, reply, by_tcp=True))
        client.room.release()

    def _parse(self, data: bytes) -> Query | None:
        try:
            return dns.parse_query_untrusted(data)
        except BadMessage:
            self._counts["malformed"] += 1
            return None

    def _reply_now(self, served: _Served, query: Query) -> bytes | None:
        """Return the reply that needs no upstream; None if upstream is to be asked."""
        view = self._views.get(served.sandbox)
        reply = dns.answer(query, view, self._rng) if view else None
        if reply is not None:
            self._counts["answered"] += 1
            return reply
        if view and view.is_shut_in and not view.servers:
            self._counts["answered"] += 1
            return dns.refusal(query, Rcode.NXDOMAIN)  # at a failure musl tries no further domain
        is_full = self._waiting >= WAITING_MAX and served.waiting >= ALWAYS_ALLOWED
        if is_full or served.waiting >= WAITING_PER_SANDBOX_MAX:
            served.warn()
            self._counts["refused"] += 1
            return dns.refusal(query, Rcode.SERVFAIL)
        return None

    def _begin_waiting(self, served: _Served) -> None:
        """Count a question before its job runs, so that a burst cannot start too many."""
        served.waiting += 1
        self._waiting += 1

    async def _forward(self, served: _Served, query: Query, data: bytes, *, by_tcp: bool) -> bytes:
        view = self._views.get(served.sandbox)
        outside = view.outside(query.name) if view else ""
        try:
            if outside:
                reply = await self._ask(served, *dns.about(query, outside), by_tcp=by_tcp)
                reply = dns.as_own_untrusted(query, reply) if reply is not None else None
            else:
                reply = await self._ask(served, query, data, by_tcp=by_tcp)
        except BadMessage:
            reply = None
        finally:
            served.waiting -= 1
            self._waiting -= 1
        self._counts["failed" if reply is None else "forwarded"] += 1
        if reply is None:
            return dns.refusal(query, Rcode.SERVFAIL)
        if view and dns.is_unknown(reply) and view.may_be_domain(query.name):
            return dns.refusal(query, Rcode.NOERROR)  # else a cache would forget its addresses
        return dns.with_id(reply, query.id)

    async def _ask(
        self, served: _Served, query: Query, data: bytes, *, by_tcp: bool
    ) -> bytes | None:
        """Ask upstream, or wait for the answer to the same question if it was asked already.

        A sandbox may hold the very resolver that its host asks (a filter for the whole LAN): what
        that one does not know comes back here. Asked again each time it would go round and round,
        twice as often at each turn where there are two upstreams.
        """
        key = data[dns.ID_BYTES :], by_tcp
        if same := served.asked.get(key):
            await same.done.wait()
            return same.reply
        first = served.asked[key] = _Asked()
        view = self._views.get(served.sandbox)
        try:
            with trio.move_on_after(TURN_SECONDS) as time_limit:
                is_modest = len(served.asked) <= ALWAYS_ALLOWED
                async with served.turns, nullcontext() if is_modest else self._turns:
                    time_limit.deadline = math.inf
                    first.reply = await self._upstream.ask(
                        query,
                        data,
                        by_tcp=by_tcp,
                        servers=view.servers if view else (),
                        namespace=self._directory / served.sandbox,
                    )
            if time_limit.cancelled_caught:
                served.warn()
        finally:
            del served.asked[key]
            first.done.set()
        return first.reply


def _send_udp(sock: socket.socket, client: tuple[str, int], reply: bytes) -> None:
    with suppress(OSError):  # a reply that cannot be sent is a reply lost: the client asks again
        sock.sendto(reply, client)


def _open_sockets() -> tuple[socket.socket, socket.socket]:
    """Return the UDP and the TCP socket of the namespace that the thread is in."""
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            # Fails until the loopback interface is up. The kernel would let us bind before that,
            # and then answer from 127.0.0.1, which no client takes for an answer.
            probe.connect((RESOLVER_ADDRESS, RESOLVER_PORT))
        udp.bind((RESOLVER_ADDRESS, RESOLVER_PORT))
        tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            # After a restart of the daemon old connections may linger.
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            tcp.bind((RESOLVER_ADDRESS, RESOLVER_PORT))
            tcp.listen(TCP_BACKLOG)
        except BaseException:
            tcp.close()
            raise
    except BaseException:
        udp.close()
        raise
    return udp, tcp


def _inode(path: Path) -> int:
    """Return what tells the namespace at *path* from every other; 0 if there is none."""
    try:
        return path.stat().st_ino
    except OSError:
        return 0
