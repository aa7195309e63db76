"""A port of a task, with the connections that are kept to it; and the choice among several."""

from __future__ import annotations

import errno
import os
import select
import socket
import ssl
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import Protocol

from swarmlet.addons.proxy import tasktls
from swarmlet.addons.proxy.exchange import IDLE_SECONDS, Client
from swarmlet.addons.proxy.http1 import TaskConnection
from swarmlet.addons.proxy.loop import Loop
lazy from swarmlet.addons.proxy import http2

#: Seconds for which a connection is kept without a request. Servers close theirs later than that,
#: and one that serves a single connection at a time is not kept from other nodes for long.
KEPT_SECONDS = 1.0
#: Seconds for which a new connection may go unanswered before a kept one is closed for it. Many
#: small servers accept another connection only when one has ended.
LATE_SECONDS = 0.05
#: The logged-in connections that are kept for one connection of a client.
RESERVED_MAX = 4
#: Seconds to connect. One lost SYN is repeated within them.
CONNECT_SECONDS = 2.5
#: Seconds for a TLS handshake with a task, which takes a busy JVM on a small board a while.
HANDSHAKE_SECONDS = 10.0
#: Seconds for which a task that was not reached is the last choice.
SHUN_SECONDS = 2.0
#: With TCP's keepalive: seconds of silence, seconds between probes, and probes.
KEEPALIVE = 30, 10, 3
#: The kernel takes more to send only when less than this is unsent. So a slow reader shows progress
#: well within loop.SEND_SECONDS, and holds little memory.
UNSENT_BYTES = 128 * 1024
_TCP_NOTSENT_LOWAT = 25

NOT_READY = (
    "it has no task that is ready; a task must pass its health check, and listen on 0.0.0.0 and "
    "not only on 127.0.0.1"
)
REFUSED = (
    "nothing listens on port {} of the task's address; a program that listens only on 127.0.0.1 "
    "cannot be reached, so make it listen on 0.0.0.0"
)


def tune(sock: socket.socket) -> None:
    """Set what all of the proxy's sockets have. Accepted ones inherit it from their listener."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    for option, value in zip(options, KEEPALIVE, strict=True):
        sock.setsockopt(socket.IPPROTO_TCP, option, value)


class Connecting:
    """Calls *done* once, with the socket or with why there is none, unless it is closed before.

    With *tls*, a server name and a protocol for ALPN, the socket has finished its handshake.
    """

    def __init__(
        self,
        loop: Loop,
        address: str,
        port: int,
        done: Callable[[socket.socket | str], None],
        tls: tuple[str, str] | None = None,
    ) -> None:
        self._loop, self._port, self._done, self._tls = loop, port, done, tls
        self._deadline = monotonic() + CONNECT_SECONDS
        self._socket: socket.socket | None = None
        self._is_open = True
        try:
            self._socket = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
            tune(self._socket)
            code = self._socket.connect_ex((address, port))
        except OSError as exc:
            code = exc.errno or errno.EINVAL
        if self._socket is not None and code in (0, errno.EINPROGRESS):
            loop.watch(self._socket.fileno(), self, select.EPOLLOUT)
            loop.time(self)
        else:
            loop.call_later(0, partial(self._end, code))

    def on_event(self, mask: int) -> None:
        if self._socket is None:
            return
        code = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code or self._tls is None:
            self._end(code)
        else:
            self._shake_hands(self._socket, self._tls)

    def _shake_hands(self, sock: socket.socket, tls: tuple[str, str]) -> None:
        self._loop.unwatch(sock.fileno())
        try:
            if not isinstance(sock, ssl.SSLSocket):
                self._socket = sock = tasktls.wrap(sock, *tls)
                self._deadline = monotonic() + HANDSHAKE_SECONDS
            sock.do_handshake()
        except ssl.SSLWantReadError:
            self._loop.watch(sock.fileno(), self)
        except ssl.SSLWantWriteError:
            self._loop.watch(sock.fileno(), self, select.EPOLLOUT)
        except (OSError, ValueError) as exc:
            self.close()
            reason = str(getattr(exc, "reason", None) or exc).lower().replace("_", " ")
            self._done(f"the TLS handshake with port {self._port} of the task failed: {reason}")
        else:
            self._end(0)

    def check(self, now: float) -> None:
        if now > self._deadline:
            self._end(errno.ETIMEDOUT)

    def _end(self, code: int) -> None:
        if not self._is_open:
            return
        if code or self._socket is None:
            self.close()
            is_refused = code == errno.ECONNREFUSED
            self._done(REFUSED.format(self._port) if is_refused else os.strerror(code).lower())
        else:
            sock, self._socket = self._socket, None
            self._loop.unwatch(sock.fileno())
            self.close()
            self._done(sock)

    def close(self) -> None:
        self._is_open = False
        self._loop.timed.discard(self)
        if self._socket is not None:
            self._loop.unwatch(self._socket.fileno())
            self._socket.close()
            self._socket = None


class User(Protocol):
    """A request that is under way to a backend."""

    def on_node_lost(self) -> None: ...


class Backend:
    """The feed (feed.py) keeps its flags up to date."""

    def __init__(
        self, loop: Loop, task: str, address: str, port: int, tls_name: str | None = None
    ) -> None:
        self.loop, self.task, self.address, self.port = loop, task, address, port
        #: None without TLS, or else the name that is sent in the handshake, which may be empty.
        self.tls_name = tls_name
        self.is_ready = False
        self.is_suspect = False  # gossip has doubts about its node
        self.is_lost = False  # its node does not answer
        self.shunned_until = 0.0
        self.failure = ""  # why it was not reached last
        #: The requests under way, without those that have become tunnels.
        self.users: set[User] = set()
        self._idle: dict[TaskConnection, None] = {}  # the oldest first
        #: New connections that the server may not have accepted yet, the oldest first.
        self._unanswered: dict[TaskConnection, None] = {}
        self._is_timing = self._owes_one = False
        self._multiplexed: list[http2.TaskConnection] = []
        #: The connections that serve one client only, each with that client and its origin.
        self._owners: dict[TaskConnection, tuple[Client, bytes]] = {}
        self._idle_reserved: set[TaskConnection] = set()

    def take(self) -> TaskConnection | None:
        """Return the kept connection that was used last, so that those beyond the need expire."""
        while self._idle:
            connection = self._idle.popitem()[0]
            if monotonic() < connection.link.deadline:
                return connection
            connection.link.close()
        return None

    def reserve(self, connection: TaskConnection, client: Client, origin: bytes) -> None:
        """Give *connection* to nobody else from now on.

        *origin* tells apart the clients of a trusted proxy, which may share one connection to us.
        """
        self._owners[connection], client.reserved[connection] = (client, origin), self

    def take_reserved(self, client: Client, origin: bytes) -> TaskConnection | None:
        for connection in client.reserved:
            if connection in self._idle_reserved and self._owners[connection][1] == origin:
                self._idle_reserved.remove(connection)
                return connection
        return None

    def take_multiplexed(self) -> http2.TaskConnection | None:
        self._multiplexed = [one for one in self._multiplexed if not one.link.is_closed]
        return next((one for one in self._multiplexed if one.has_room), None)

    def connect(
        self, done: Callable[[socket.socket | str], None], *, is_multiplexed: bool = False
    ) -> Connecting:
        def note(result: socket.socket | str) -> None:
            if isinstance(result, str):
                self.failure, self.shunned_until = result, monotonic() + SHUN_SECONDS
            else:
                self.failure, self.shunned_until = "", 0.0
            done(result)

        if self.failure:  # one request finds out whether it is back, and not all at once
            self.shunned_until = monotonic() + CONNECT_SECONDS
        protocol = "h2" if is_multiplexed else "http/1.1"
        tls = None if self.tls_name is None else (self.tls_name, protocol)
        return Connecting(self.loop, self.address, self.port, note, tls)

    def adopt(self, sock: socket.socket) -> TaskConnection:
        connection = TaskConnection(self.loop, sock, self)
        self._unanswered[connection] = None
        return connection

    def adopt_multiplexed(self, sock: socket.socket) -> http2.TaskConnection:
        if (shared := self.take_multiplexed()) is not None:  # another request was faster
            sock.close()
            return shared
        self._multiplexed.append(http2.TaskConnection(self.loop, sock))
        return self._multiplexed[-1]

    def keep(self, sock: socket.socket) -> None:
        """Have a new connection wait for the next request."""
        connection = self.adopt(sock)
        connection.link.deadline = monotonic() + KEPT_SECONDS
        self._idle[connection] = None

    def close_kept(self) -> None:
        """A task that is to stop may wait until nobody is connected."""
        for connection in (*self._idle, *self._idle_reserved):
            connection.link.close()
        for shared in self._multiplexed:
            shared.end()

    # What its connections tell it.

    def accepted(self, connection: TaskConnection) -> None:
        self._unanswered.pop(connection, None)
        self._owes_one = False

    def give_back(self, connection: TaskConnection) -> None:
        if (owner := self._owners.get(connection)) is not None:
            if self.is_ready and len(owner[0].reserved) <= RESERVED_MAX:
                connection.link.deadline = monotonic() + IDLE_SECONDS
                self._idle_reserved.add(connection)
            else:
                connection.link.close()
            return
        if not self.is_ready or (self._owes_one and self._unanswered):
            self._owes_one = False
            connection.link.close()
            return
        connection.link.deadline = monotonic() + KEPT_SECONDS
        self._idle[connection] = None
        self._time_oldest()

    def _time_oldest(self) -> None:
        if self._unanswered and not self._is_timing:
            self._is_timing, oldest = True, next(iter(self._unanswered))
            self.loop.call_later(LATE_SECONDS, partial(self._make_way, oldest))

    def _make_way(self, waiting: TaskConnection) -> None:
        """Close one connection at a time, so that a server that is only slow loses few."""
        self._is_timing = False
        if waiting in self._unanswered and self._idle:
            next(iter(self._idle)).link.close()
        elif waiting in self._unanswered:
            self._owes_one = True
        if self._idle:
            self._time_oldest()

    def forget(self, connection: TaskConnection) -> None:
        self._idle.pop(connection, None)
        self._unanswered.pop(connection, None)
        if (owner := self._owners.pop(connection, None)) is not None:
            del owner[0].reserved[connection]
            self._idle_reserved.discard(connection)


class Balancer:
    """Takes *backends* in turn, and of two neighbours the one with fewer requests."""

    __slots__ = "_turn", "backends"

    def __init__(self, backends: Sequence[Backend]) -> None:
        self.backends, self._turn = backends, 0

    def choose(self) -> Backend | None:
        """Return None if all have just failed, or there is none."""
        backends, now = self.backends, monotonic()
        if not backends:
            return None
        turn = self._turn = (self._turn + 1) % len(backends)
        first, second = backends[turn], backends[turn - 1]
        chosen = second if len(second.users) < len(first.users) else first
        if chosen.is_suspect or now < chosen.shunned_until:
            usable = [one for one in backends if now >= one.shunned_until and not one.is_lost]
            usable = [one for one in usable if not one.is_suspect] or usable
            return usable[turn % len(usable)] if usable else None
        return chosen

    def least_busy(self) -> Backend | None:
        """As choose(), but of all: it costs more, and matters where tasks work on one at a time."""
        chosen, now = self.choose(), monotonic()
        for one in self.backends if chosen is not None else ():
            is_well = not one.is_suspect and now >= one.shunned_until
            if chosen is not None and is_well and len(one.users) < len(chosen.users):
                chosen = one
        return chosen

    def last_resort(self) -> Backend | None:
        """For a request that has waited: the one that has failed longest ago."""
        reachable = (one for one in self.backends if not one.is_lost)
        return min(reachable, key=lambda one: one.shunned_until, default=None)

    @property
    def failure(self) -> str:
        """Why choose() has found none."""
        if not self.backends:
            return NOT_READY
        failures = (one.failure for one in self.backends if one.failure)
        return next(failures, "the nodes of its tasks do not answer")


class WeightedBalancer(Balancer):
    """Divides the requests among groups of backends, by nginx's smooth weighted round robin.

    The share of a group without a usable backend goes to the others.
    """

    __slots__ = "_credits", "_weights"

    def __init__(self, groups: Sequence[tuple[int, Sequence[Backend]]]) -> None:
        super().__init__([one for _, backends in groups for one in backends])
        self._weights = {Balancer(backends): weight for weight, backends in groups}
        self._credits = dict.fromkeys(self._weights, 0)

    def choose(self) -> Backend | None:
        now, credit = monotonic(), self._credits
        usable = [
            group
            for group in credit
            if any(not one.is_suspect and now >= one.shunned_until for one in group.backends)
        ]
        if not usable:
            return super().choose()
        for group in usable:
            credit[group] += self._weights[group]
        chosen = max(usable, key=credit.__getitem__)
        credit[chosen] -= sum(self._weights[group] for group in usable)
        return chosen.choose()

    @property
    def failure(self) -> str:
        return super().failure if self._weights else "its route has the weight 0"
