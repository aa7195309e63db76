"""A file descriptor store: the zygote keeps copies of sockets that are to outlive the daemon.

What arrives at such a socket while no daemon runs waits in the kernel, and the next daemon, which
takes the socket back, answers it. Without that the kernel refuses at once.

It also keeps other descriptors, such as that of /dev/fuse, whose last close would break a mount.
Those are handed on when an upgrade replaces the zygote.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from swarmlet.runtime.client import Client
from swarmlet.runtime.failures import ZygoteLost

logger = logging.getLogger(__name__)

#: Begins the names of descriptors that are not sockets, in the zygote.
_FILES = "files:"


class DescriptorStore:
    """The sockets of one run directory's zygote, by name.

    A zygote that was lost is given them again when the next one is there. Until then nothing can
    be kept or taken, which costs no more than the sockets.
    """

    def __init__(self) -> None:
        self._client: Client | None = None
        self._kept: dict[str, tuple[socket.socket, ...]] = {}
        self._files: dict[str, list[int]] = {}
        self._listener: tuple[Callable[[], int], Path, Path] | None = None
        self._rescued: socket.socket | None = None

    async def connect(self, client: Client) -> None:
        """Use *client* from now on, and give its zygote what the last one had."""
        self._client = client
        for name, sockets in list(self._kept.items()):
            if all(sock.fileno() >= 0 for sock in sockets):
                await self.keep(name, sockets)
        await self._take_files()
        for name in list(self._files):
            if name in self._files:
                await self._ask("keep", self._files[name], name=_FILES + name)
        if self._listener is not None:
            await self.keep_listener(*self._listener)

    async def rescue(self, client: Client) -> None:
        """Take what must stay open from a zygote that is about to be replaced, as in an upgrade."""
        self._client = client
        await self._take_files()
        if self._listener is None:
            self._rescued = await self.take_listener()

    async def take_listener(self) -> socket.socket | None:
        """Return the one that the last daemon has given to keep_listener(), if it is still open."""
        if self._rescued is not None:
            rescued, self._rescued = self._rescued, None
            return rescued
        answer = await self._ask("listener")
        return socket.socket(fileno=answer[1][0]) if answer and answer[1] else None

    async def keep_listener(self, fileno: Callable[[], int], path: Path, aside: Path) -> None:
        """Keep a listener open: at *path* while this daemon is connected, and else *aside*."""
        self._listener = fileno, path, aside
        if (fd := fileno()) >= 0:
            await self._ask("listen", [fd], path=str(path), aside=str(aside))
        # Only now: if we were killed before, nobody would take it away again.
        if fileno() >= 0:
            with suppress(FileNotFoundError):
                aside.rename(path)  # noqa: ASYNC240 (in memory)

    async def names(self) -> Collection[str]:
        """Return the names of the sockets."""
        return [name for name in await self._all_names() if not name.startswith(_FILES)]

    async def keep(self, name: str, sockets: Sequence[socket.socket]) -> None:
        """Keep *sockets* open, also when the caller closes them; the name's earlier ones close."""
        if sockets:
            self._kept[name] = tuple(sockets)
        else:
            self._kept.pop(name, None)
        await self._ask("keep", [sock.fileno() for sock in sockets], name=name)

    async def take(self, name: str) -> list[socket.socket]:
        """Return the sockets of *name*, which stay kept as well; none if it has none."""
        answer = await self._ask("take", name=name)
        if answer is None:
            return []
        sockets = [socket.socket(fileno=fd) for fd in answer[1]]
        if sockets:
            self._kept[name] = tuple(sockets)
        return sockets

    @property
    def files(self) -> Mapping[str, Sequence[int]]:
        """What any daemon has given to keep_files(), by name. The store closes them."""
        return self._files

    async def keep_files(self, name: str, descriptors: Sequence[int]) -> None:
        """Take over *descriptors*, and close those that *name* had before."""
        before = self._files.pop(name, ())
        if descriptors:
            self._files[name] = list(descriptors)
        for fd in before:
            os.close(fd)
        await self._ask("keep", descriptors, name=_FILES + name)

    async def _take_files(self) -> None:
        for kept in await self._all_names():
            name = kept.removeprefix(_FILES)
            if name != kept and name not in self._files:
                answer = await self._ask("take", name=kept)
                if answer is not None and answer[1]:
                    self._files[name] = answer[1]

    async def _all_names(self) -> list[str]:
        answer = await self._ask("kept")
        return answer[0] if answer is not None else []

    async def _ask(
        self, operation: str, descriptors: Sequence[int] = (), **fields: str
    ) -> tuple[list[str], list[int]] | None:
        if self._client is None:
            return None
        try:
            answer = await self._client.request(operation, descriptors, **fields)
        except ZygoteLost as lost:
            logger.debug("nothing kept operation=%s reason=%s", operation, lost)
            return None
        return answer.fields.get("items", []), answer.descriptors
