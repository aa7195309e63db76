"""Reports when a task sets up an interface that it had set down.

The routes by which it answers clients of published ports went with that, and the kernel takes them
only now. Only tasks that manage their own network can do it, so only they cost a socket.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from overlay.monitor import LINKS, messages, subscribed
from overlay.naming import Naming
from overlay.netlink import IFF_UP, IFINFO, IFLA_IFALIAS, RTM_NEWLINK
from overlay.netns import run_in_netns
from overlay.rtnetlink import ROUTE, attributes, string
from overlay.topology import Topology

#: Seconds between two readings of a socket: a task may change its interfaces for ever.
PAUSE = 0.5


class LinkUpWatcher:
    """*tell* is called with the id of such a sandbox. *directory* has the namespaces' files."""

    def __init__(
        self, directory: Path, naming: Naming, tell: Callable[[str], Awaitable[None]]
    ) -> None:
        self._directory, self._naming, self._tell = directory, naming, tell
        self._watched: dict[tuple[str, int], trio.CancelScope] = {}  # by id and inode

    async def follow(self, topology: Topology, nursery: trio.Nursery) -> None:
        """Watch those of *topology*, and no others: a socket keeps its namespace alive.

        One that cannot be watched is still mended at the next look at everything.
        """
        ingress = topology.ingress.network if topology.ingress else None
        gone = set(self._watched)
        for sandbox in topology.sandboxes:
            if sandbox.manages_itself and any(a.network == ingress for a in sandbox.attachments):
                with suppress(OSError, RuntimeError):  # the latter: no thread is to be had
                    key = str(sandbox.id), (self._directory / sandbox.id).stat().st_ino
                    gone.discard(key)
                    if key not in self._watched:
                        await nursery.start(self._watch, key)
        for key in gone & self._watched.keys():
            self._watched[key].cancel()

    async def _watch(self, key: tuple[str, int], *, task_status: trio.TaskStatus[None]) -> None:
        sandbox, _ = key
        path, subscribe = self._directory / sandbox, partial(subscribed, ROUTE, LINKS)
        sock = await trio.to_thread.run_sync(run_in_netns, path, subscribe)
        self._watched[key] = scope = trio.CancelScope()
        try:
            with sock, scope, suppress(OSError):
                task_status.started()
                while True:
                    await trio.lowlevel.wait_readable(sock)
                    if self._has_come_up(sock):
                        await self._tell(sandbox)
                    await trio.sleep(PAUSE)
        finally:
            del self._watched[key]

    def _has_come_up(self, sock: socket.socket) -> bool:
        found = False
        for kind, body in messages(sock):
            if kind == RTM_NEWLINK:
                *_, flags, changed = IFINFO.unpack_from(body)
                alias = string(attributes(body[IFINFO.size :]).get(IFLA_IFALIAS))
                found |= bool(flags & changed & IFF_UP) and alias.startswith(self._naming.alias)
            found |= kind < 0  # more was told than was kept
        return found
