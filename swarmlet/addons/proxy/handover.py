"""Opens a proxy's ports, or takes them over from the process that it replaces.

After an upgrade or a change of settings the daemon starts a new process beside the old one
(runtime/helperprocess.py). The new one copies the listening sockets with pidfd_getfd(2), which
needs nothing of the old one. When it has the routes, it sends SIGINT: the old one stops accepting
and finishes its requests. If the new one cannot listen, the old one serves on.
"""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from ipaddress import ip_address

from swarmlet.addons.proxy.server import open_listener
from swarmlet.client.sync import ClientError
from swarmlet.model import Proxy
from swarmlet.model.proxies import listeners_of
from swarmlet.runtime.helperprocess import predecessors
from swarmlet.runtime.syscalls import pidfd_getfd, pidfd_send_signal

#: Replaced processes that may still finish their requests. Older ones are stopped.
DRAINING_MAX = 3


def listen(settings: Proxy) -> list[tuple[socket.socket, bool]]:
    """Return all listeners, each with whether it has TLS. Raises ClientError."""
    with ExitStack() as copies, ExitStack() as opened:
        old = [copies.enter_context(sock) for sock in _old_listeners()]
        listeners = []
        for address, port, is_tls in listeners_of(settings):
            try:
                listeners.append((opened.enter_context(_open(address, port, old)), is_tls))
            except OSError as exc:
                reason = str(exc.strerror).partition(" (")[0]
                raise ClientError(f"{address}:{port} cannot be listened on: {reason}") from None
        opened.pop_all()
    return listeners


def retire_predecessors() -> None:
    for age, (_, pidfd) in enumerate(predecessors()):
        _signal(pidfd, signal.SIGINT if age < DRAINING_MAX else signal.SIGTERM)


def _open(address: str, port: int, old: Sequence[socket.socket]) -> socket.socket:
    rivals = [sock for sock in old if sock.getsockname()[1] == port]
    for sock in rivals:
        if _listens_at(sock, address):
            return sock.dup()
    # Another address with the same port, as from all to one, conflicts unless both allow it.
    with ExitStack() as allowed:
        for sock in rivals:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            allowed.callback(sock.setsockopt, socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
        new = open_listener(address, port, reuse_port=bool(rivals))
        new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
    return new


def _listens_at(sock: socket.socket, address: str) -> bool:
    own = ip_address(sock.getsockname()[0])
    if own.version == 6 and not sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY):
        return not address
    if not address:
        return own.is_unspecified and own.version == 4 and not socket.has_dualstack_ipv6()
    return own == ip_address(address)


def _old_listeners() -> list[socket.socket]:
    found = []
    for pid, pidfd in predecessors():
        names = []
        with suppress(OSError):  # it has ended
            names = os.listdir(f"/proc/{pid}/fd")
        own = [sock for name in names if (sock := _copy_listener(pidfd, int(name)))]
        # It may still be trying to listen, with settings that are no longer wanted. Or the kernel
        # forbids the copy, and then its ports must close first.
        if not own:
            _signal(pidfd, signal.SIGINT)
        found += own
    return found


def _copy_listener(pidfd: int, number: int) -> socket.socket | None:
    with suppress(OSError), ExitStack() as stack:
        stack.callback(os.close, fd := pidfd_getfd(pidfd, number))
        sock = socket.socket(fileno=fd)
        stack.callback(sock.detach)
        is_internet = sock.family in (socket.AF_INET, socket.AF_INET6)
        if is_internet and sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
            sock.setblocking(False)  # else dup() would make it blocking, also for its owner
            stack.pop_all()
            return sock
    return None


def _signal(pidfd: int, number: int) -> None:
    with suppress(ProcessLookupError):
        pidfd_send_signal(pidfd, number)
