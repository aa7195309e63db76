"""The network namespaces that one thread enters, and the sockets that it has open in each."""

from __future__ import annotations

import errno
import os
from contextlib import ExitStack
from pathlib import Path

from overlay import netlink, netns
from overlay.fastpath import FastPath
from overlay.naming import Naming
from overlay.resources import HOST
from overlay.rtnetlink import NetlinkError, NetlinkSocket


class NamespaceHandles:
    """*directory* has the namespaces' files, and *host* is the one that is called HOST."""

    def __init__(self, directory: Path, host: Path, naming: Naming) -> None:
        self.naming = naming
        self._directory = directory
        self._host = host
        self._stack = ExitStack()
        self._descriptors: dict[str, int] = {}
        self._sockets: dict[str, NetlinkSocket] = {}
        self._links: dict[tuple[str, str], netlink.Link] = {}
        self._shortcuts: dict[str, FastPath] = {}
        self._here: str | None = None

    def close(self) -> None:
        self._stack.close()

    def create(self, namespace: str, given: int | None) -> None:
        """Make *namespace*, or keep that of the descriptor *given* under this name."""
        self._forget(namespace)
        self._here = None
        netns.create(self._path(namespace), given)
        self._here = namespace

    def remove(self, namespace: str) -> None:
        self._forget(namespace)
        if self._here == namespace:
            self.enter(HOST)
        netns.remove(self._path(namespace))

    def opened(self) -> set[tuple[str, int]]:
        """Return the namespaces visited so far, with their inodes."""
        return {(namespace, self.inode(namespace)) for namespace in self._descriptors}

    def lose_link(self, namespace: str, name: str) -> None:
        self._links.pop((namespace, name), None)

    def _path(self, namespace: str) -> Path:
        assert namespace != HOST
        return self._directory / namespace

    def inode(self, namespace: str) -> int:
        return os.fstat(self.descriptor(namespace)).st_ino

    def descriptor(self, namespace: str) -> int:
        if namespace not in self._descriptors:
            path = self._host if namespace == HOST else self._path(namespace)
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            self._stack.callback(os.close, descriptor)
            self._descriptors[namespace] = descriptor
        return self._descriptors[namespace]

    def enter(self, namespace: str) -> None:
        if self._here != namespace:
            self._here = None
            netns.enter_descriptor(self.descriptor(namespace), namespace or "host")
            self._here = namespace

    def socket(self, namespace: str) -> NetlinkSocket:
        if namespace not in self._sockets:
            self.enter(namespace)
            self._sockets[namespace] = self._stack.enter_context(NetlinkSocket())
        return self._sockets[namespace]

    def shortcuts_of(self, namespace: str) -> FastPath:
        if namespace not in self._shortcuts:
            self._shortcuts[namespace] = FastPath(self.socket(namespace), namespace)
            self._stack.callback(self._shortcuts[namespace].close)
        return self._shortcuts[namespace]

    def _forget(self, namespace: str) -> None:
        """Nothing that is known of *namespace* holds any more (its descriptors close later)."""
        self._descriptors.pop(namespace, None)
        self._shortcuts.pop(namespace, None)
        if sock := self._sockets.pop(namespace, None):
            sock.close()
        self._links = {key: link for key, link in self._links.items() if key[0] != namespace}

    def index(self, namespace: str, name: str) -> int:
        return self.link(namespace, name).index

    def link(self, namespace: str, name: str) -> netlink.Link:
        """Return our link *name*, as it was when it was first asked for.

        Raises:
            OSError: there is none, or it is another program's.
        """
        key = (namespace, name)
        if key not in self._links:
            link = netlink.find_link(self.socket(namespace), namespace, name)
            if name != "lo" and not netlink.is_ours(link, namespace, self.naming):
                raise NetlinkError(errno.EPERM, f"interface {name} is there and is not ours")
            self._links[key] = link
        return self._links[key]
