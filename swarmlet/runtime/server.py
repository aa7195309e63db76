"""The zygote's side of its socket: requests come in, and answers and events go out.

Stdlib only. The connection of a client that sends nonsense or does not read is closed: it connects
again and asks for the list. The messages are those of the table in zygote.py.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import socket

from swarmlet.runtime.children import Reply
from swarmlet.runtime.logs.pump import Poller

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

MESSAGE_BYTES_MAX = 64 * 1024
CONNECTIONS_MAX = 16
#: The plan and the trees of a container (plan.TREES_MAX); the kernel's own bound is 253.
DESCRIPTORS_MAX = 250
#: The `seq` of a request that wants no answer.
UNANSWERED = 0
#: Messages kept for a connection that does not read; then it is closed and has to list again.
UNSENT_MAX = 1024


class Connection:
    """A daemon, or another client of the same user."""

    def __init__(self, sock: socket.socket, number: int = 0) -> None:
        self.sock = sock
        # Not its descriptor: the next daemon gets that, and would get late answers to this one.
        self.number = number
        self.unsent: list[tuple[bytes, list[int]]] = []  # with descriptors that are ours to close

    def keep(self, data: bytes, descriptors: list[int]) -> None:
        """Queue a message with duplicates of its *descriptors*. Raises OSError."""
        duplicates: list[int] = []
        self.unsent.append((data, duplicates))  # first: if one fails, the hang-up closes the others
        duplicates.extend(map(os.dup, descriptors))

    def drop_first(self) -> None:
        _, descriptors = self.unsent.pop(0)
        for fd in descriptors:
            os.close(fd)


class Clients:
    """The connected clients.

    *operation* returns what to call for a request's `op`: it gets the request, its descriptors,
    which stay ours, and where to answer. What it raises is the answer.
    """

    def __init__(
        self,
        listener: socket.socket,
        poller: Poller,
        operation: Callable[[str], Callable[[dict[str, Any], list[int], Reply], None]],
    ) -> None:
        self._listener = listener
        self._poller = poller
        self._operation = operation
        self._connections: dict[int, Connection] = {}
        self._accepted = 0
        #: Is called with the number of a connection that has ended.
        self.hung_up: Callable[[int], None] = lambda _: None
        listener.setblocking(False)
        poller.watch(listener.fileno(), select.EPOLLIN, lambda _: self._accept())

    def answer(
        self, reply: Reply | None, answer: dict[str, Any], descriptors: list[int] | None = None
    ) -> None:
        if reply is None or reply.sequence == UNANSWERED:
            return
        connection = self._connections.get(reply.connection)
        if connection is None:
            return
        self._send(connection, {"seq": reply.sequence, **answer}, descriptors or [])

    def fail(self, reply: Reply | None, code: int, text: str, path: str = "") -> None:
        failed = {"step": -1, "errno": code, "text": text, "path": path}
        self.answer(reply, {"failed": failed})

    def tell(self, event: dict[str, Any]) -> None:
        """Send *event* to every client."""
        for connection in list(self._connections.values()):
            self._send(connection, event, [])

    def _accept(self) -> None:
        try:
            sock, _ = self._listener.accept()
        except OSError:
            return
        if len(self._connections) >= CONNECTIONS_MAX:
            sock.close()
            return
        sock.setblocking(False)
        self._accepted += 1
        connection = self._connections[self._accepted] = Connection(sock, self._accepted)
        self._poller.watch(sock.fileno(), select.EPOLLIN, lambda _: self._receive(connection))

    def _hang_up(self, connection: Connection) -> None:
        if self._connections.pop(connection.number, None) is not None:
            self._poller.forget(connection.sock.fileno())
            connection.sock.close()
            while connection.unsent:
                connection.drop_first()
            self.hung_up(connection.number)

    def _receive(self, connection: Connection) -> None:
        descriptors: list[int] = []
        try:
            data, descriptors, flags, _ = socket.recv_fds(
                connection.sock,
                MESSAGE_BYTES_MAX,
                DESCRIPTORS_MAX,
                socket.MSG_CMSG_CLOEXEC,
            )
        except BlockingIOError:
            return
        except OSError:
            data, flags = b"", 0
        try:
            if not data or flags & (socket.MSG_TRUNC | socket.MSG_CTRUNC):
                self._hang_up(connection)
                return
            request = json.loads(data)
            reply = Reply(connection.number, int(request["seq"]))
            operation = self._operation(request["op"])
        except Exception:
            # No client of ours sends this; it has lost its way.
            self._poller.report()
            self._hang_up(connection)
        else:
            # A fault here is one container's: to hang up would fail the others' requests, too.
            try:
                operation(request, descriptors, reply)
            except Exception as failure:
                if not self._poller.contain(self._refuse, reply, failure):
                    self._hang_up(connection)  # or its client would wait for ever
        finally:
            for fd in descriptors:
                os.close(fd)

    def _refuse(self, reply: Reply, failure: Exception) -> None:
        if isinstance(failure, OSError):
            path = failure.filename if isinstance(failure.filename, str) else ""
            self.fail(reply, failure.errno or 0, failure.strerror or str(failure), path)
            return
        self._poller.report()
        text = f"{type(failure).__name__}: {failure}; the zygote's log has the details"
        self.fail(reply, 0, text)

    def _send(
        self, connection: Connection, message: dict[str, Any], descriptors: list[int]
    ) -> None:
        data = json.dumps(message).encode()
        if not connection.unsent:
            try:
                socket.send_fds(connection.sock, [data], descriptors)
                return
            except BlockingIOError:
                pass
            except OSError:
                self._hang_up(connection)
                return
        if len(connection.unsent) >= UNSENT_MAX:
            self._hang_up(connection)
            return
        try:
            connection.keep(data, descriptors)
        except OSError:
            self._hang_up(connection)
            return
        fd = connection.sock.fileno()
        self._poller.watch(
            fd, select.EPOLLIN | select.EPOLLOUT, lambda events: self._flush(connection, events)
        )

    def _flush(self, connection: Connection, events: int) -> None:
        try:
            while connection.unsent:
                data, descriptors = connection.unsent[0]
                socket.send_fds(connection.sock, [data], descriptors)
                connection.drop_first()
        except BlockingIOError:
            pass
        except OSError:
            self._hang_up(connection)
            return
        if not connection.unsent:
            fd = connection.sock.fileno()
            self._poller.watch(fd, select.EPOLLIN, lambda _: self._receive(connection))
        if events & select.EPOLLIN:
            self._receive(connection)


# The zygote's side of fdstore.py: the sockets that it keeps for the next daemon. Stdlib only.


class Kept:
    """*named* has the descriptors of each name; *listener* is the socket of a daemon's API.

    That one must not pass for a daemon's while there is none. So it is moved out of the way when
    its owner hangs up, and the containers that have it mounted are turned away.
    """

    def __init__(self, poller: Poller) -> None:
        self.named: dict[str, list[int]] = {}
        self.listener: socket.socket | None = None
        self._poller = poller
        self._owner = 0  # the number of its connection; 0 once that has ended
        self._places = ("", "")

    def keep(self, name: str, fds: list[int]) -> None:
        for fd in self.named.pop(name, ()):
            os.close(fd)
        if fds:
            self.named[name] = [os.dup(fd) for fd in fds]

    def keep_listener(self, fd: int, path: str, aside: str, owner: int) -> None:
        self._close_listener()
        self.listener = socket.socket(fileno=os.dup(fd))
        self.listener.setblocking(False)
        self._owner, self._places = owner, (path, aside)

    def hung_up(self, connection: int) -> None:
        if self.listener is None or connection != self._owner:
            return
        try:
            with contextlib.suppress(FileNotFoundError):  # a daemon that was stopped has done it
                os.rename(*self._places)
        except OSError:
            self._close_listener()
        else:
            self._owner = 0
            self._poller.watch(self.listener.fileno(), select.EPOLLIN, self._turn_away)

    def _turn_away(self, _: int) -> None:
        """Else the next daemon would do what was asked long ago, by a client that gave up."""
        assert self.listener is not None
        try:
            self.listener.accept()[0].close()
        except BlockingIOError, ConnectionError:
            pass
        except OSError:  # as without descriptors: the loop would never rest
            self._close_listener()

    def _close_listener(self) -> None:
        if self.listener is not None:
            if not self._owner:
                self._poller.forget(self.listener.fileno())
            self.listener.close()
            self.listener = None
