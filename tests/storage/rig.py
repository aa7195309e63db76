"""Real storage processes on this machine, with the rig in the place of daemons and Raft.

Each node has a loopback address, and may have a small ext4 of its own that can lose power or fill
up. All mounts are made in a mount namespace of the calling thread: see in_own_mounts().
"""

from __future__ import annotations

import ctypes
import fcntl
import functools
import os
import random
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from swarmlet.files.memfd import memory_file
from swarmlet.identity.trust import pem_of
from swarmlet.storage import control
from swarmlet.storage.control import CopyStatus, Desired, Identity, Peer, Record, State, Status
from swarmlet.util.codec import pack, unpack_untrusted
from tests.identity.makers import Cluster

MIB = 1 << 20
PORT = 17950
VOLUME = "volume"
PATIENCE = 60.0
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


def run(*argv: object, within: float = PATIENCE) -> str:
    done = subprocess.run([*map(str, argv)], capture_output=True, text=True, timeout=within)
    assert done.returncode == 0, f"{argv}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def until[T](look: Callable[[], T], explain: Callable[[], object] = str) -> T:
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"it did not come to pass: {explain()}"
        time.sleep(0.01)
    return found


def in_own_mounts[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Run *function* in a thread with its own mount namespace, so that no one else pins a mount."""

    @functools.wraps(function)
    def outside(*args: P.args, **kwargs: P.kwargs) -> T:
        def inside() -> T:
            os.unshare(os.CLONE_NEWNS)
            run("mount", "--make-rprivate", "/")
            return function(*args, **kwargs)

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(inside).result()

    return outside


def identity_in(cluster: Cluster) -> Identity:
    node = cluster.node()
    pem = node.key.pem + b"".join(pem_of(der) for der in node.chain)
    return Identity(node=node.node, pem=pem, roots=node.trust.roots)


class FuseMount:
    """A file that is served through FUSE. Like the zygote, it holds the two descriptors."""

    def __init__(self, path: Path, request: object) -> None:
        self.path, self.request = path, request
        self.fds = [os.open("/dev/fuse", os.O_RDWR), memory_file("requests")]
        os.ftruncate(self.fds[1], control.REQUEST_MEMORY_BYTES)
        path.touch()
        options = control.FUSE_OPTIONS.format(fd=self.fds[0]).encode()
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.mount(b"volume", bytes(path), b"fuse", ctypes.c_ulong(0), options):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        self.loop = ""
        self.directory = path.with_suffix(".mounted")
        self._is_mounted = False

    def attach(self) -> str:
        if not self.loop:
            self.path.stat()
            self.loop = run("losetup", "--direct-io=on", "-b4096", "--find", "--show", self.path)
        return self.loop

    def mount(self) -> Path:
        self.directory.mkdir(exist_ok=True)
        run("mount", "-text4", self.attach(), self.directory)
        self._is_mounted = True
        return self.directory

    def unmount(self) -> None:
        if self._is_mounted:
            self._is_mounted = False
            run("umount", self.directory)

    def abort(self) -> None:
        """Close the descriptors. Once the storage process is dead too, all I/O fails."""
        while self.fds:
            os.close(self.fds.pop())

    def close(self) -> None:
        with ExitStack() as stack:
            stack.callback(self.abort)
            stack.callback(run, "umount", "--lazy", "--no-canonicalize", self.path)
            if self.loop:
                stack.callback(run, "losetup", "-d", self.loop)
            self.unmount()


class Node:
    def __init__(self, rig: Rig, number: int, host: str, disk_bytes: int) -> None:
        self._rig, self.host = rig, host
        self.identity = identity_in(rig.cluster)
        self.id = self.identity.node
        self.home = rig.base / f"n{number}"
        self.disk = self.home / "disk"
        self.disk.mkdir(parents=True)
        self.directory = self.disk / "copy"
        self.image = self.home / "image" if disk_bytes else None
        if self.image:
            run("mkfs.ext4", "-q", "-m0", "-b4096", self.image, f"{disk_bytes >> 10}k")
            self._mount_disk()
        self.process: subprocess.Popen[bytes] | None = None
        self.socket: socket.socket | None = None
        self.reported = Status()
        self.mounts: list[FuseMount] = []
        #: A node that is cut off from the managers keeps its record.
        self.hears_managers = True

    def _mount_disk(self) -> None:
        run("mount", "-oloop,noinit_itable", self.image, self.disk)

    @property
    def status(self) -> CopyStatus:
        return next(iter(self.reported.copies), CopyStatus(volume="", state=State.WAITING))

    @property
    def pid(self) -> int:
        assert self.process
        return self.process.pid

    def start(self) -> None:
        path = self.home / "control"
        self.process = subprocess.Popen([sys.executable, "-m", "swarmlet.storage", path])
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        until(lambda: sock.connect_ex(str(path)) == 0)
        with self._rig.lock:
            self.socket = sock
            self.tell(self._rig.desired(self))
            for mount in self.mounts:
                self.tell(mount.request, mount.fds)

    def tell(self, body: Any, fds: list[int] | None = None) -> None:
        if self.socket:
            with suppress(ConnectionError):
                socket.send_fds(self.socket, [pack(control.Request(body))], fds or [])

    def kill(self, how: int = signal.SIGKILL) -> int | None:
        process, self.process = self.process, None
        if process:
            process.send_signal(how)
            process.wait(PATIENCE)
        with self._rig.lock:
            if self.socket:
                self.socket.close()
            self.socket, self.reported = None, Status()
        return process.returncode if process else None

    def cut_power(self) -> None:
        """All that was not flushed is lost. The users of its mounts get errors."""
        self.kill()
        fd = os.open(self.disk, os.O_RDONLY)
        try:
            fcntl.ioctl(fd, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(fd)
        for mount in self.mounts:
            mount.abort()

    def boot(self) -> None:
        while self.mounts:
            self.mounts.pop().close()
        run("umount", self.disk)
        self._mount_disk()
        self.start()

    def serve(self, *, is_snapshot: bool = False) -> FuseMount:
        epoch = self._rig.record.epoch
        self._rig.wait(lambda: (self.status.state, self.status.epoch) == (State.WRITER, epoch))
        request = control.Serve(volume=VOLUME, epoch=epoch, is_snapshot=is_snapshot)
        mount = FuseMount(self.home / ("snapshot" if is_snapshot else "file"), request)
        self.mounts.append(mount)
        self.tell(request, mount.fds)
        self._rig.wait(lambda: self.status.has_snapshot if is_snapshot else self.status.is_served)
        return mount

    def release(self, mount: FuseMount) -> None:
        self.mounts.remove(mount)
        mount.close()

    def close(self) -> None:
        self.kill()
        for mount in self.mounts:
            mount.abort()
        with ExitStack() as stack:
            if self.image:
                stack.callback(self.image.unlink)
                stack.callback(run, "umount", self.disk)
            for mount in self.mounts:
                stack.callback(mount.close)


class Rig:
    """One volume with a copy on each node. The first is the writer. *settings* are of Desired."""

    def __init__(
        self, base: Path, count: int, size: int, *, disk_bytes: int = 0, **settings: Any
    ) -> None:
        self.base, self.settings = base, settings
        self.cluster = Cluster()
        self.lock = threading.RLock()
        self.has_quorum = True
        self.down: set[str] = set()
        self._stack = ExitStack()
        self._is_over = False
        network = "127.{}.{}".format(*random.SystemRandom().sample(range(16, 255), 2))
        self.nodes = [Node(self, n, f"{network}.{n}", disk_bytes) for n in range(1, count + 1)]
        ids = tuple(sorted(node.id for node in self.nodes))
        self.record = Record(
            id=VOLUME,
            size=size,
            epoch=1,
            revision=1,
            writer=self.nodes[0].id,
            nodes=ids,
            in_sync=ids,
            formatted=False,
            has_generations=True,
        )

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            relay = threading.Thread(target=self._relay)
            relay.start()
            stack.callback(relay.join)
            stack.callback(setattr, self, "_is_over", True)
            for node in self.nodes:
                stack.callback(node.close)
                node.start()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def desired(self, node: Node) -> Desired:
        return Desired(
            identity=node.identity,
            volumes=(control.Volume(record=self.record, directory=str(node.directory)),),
            peers=tuple(
                Peer(node=it.id, host=it.host, port=PORT, is_down=it.id in self.down)
                for it in self.nodes
            ),
            host=node.host,
            port=PORT,
            **self.settings,
        )

    def commit(self, **changes: Any) -> None:
        with self.lock:
            self.record = replace(self.record, revision=self.record.revision + 1, **changes)
            for node in self.nodes:
                if node.hears_managers:
                    node.tell(self.desired(node))

    def promote(self, node: Node) -> None:
        with self.lock:
            assert node.id in self.record.in_sync
            self.commit(epoch=self.record.epoch + 1, writer=node.id)

    def _relay(self) -> None:
        while not self._is_over:
            with suppress(OSError, ValueError):  # a socket was closed meanwhile
                select.select([s for it in self.nodes if (s := it.socket)], [], [], 0.1)
            with self.lock:
                for node in self.nodes:
                    with suppress(OSError):
                        if node.socket and (data := node.socket.recv(1 << 16, socket.MSG_DONTWAIT)):
                            node.reported = unpack_untrusted(Status, data)
                    request, now = node.status.proposal, (self.record.epoch, self.record.revision)
                    if request and self.has_quorum and (request.epoch, request.revision) == now:
                        generation = request.generation or self.record.generation
                        self.commit(in_sync=request.in_sync, generation=generation)

    def wait[T](self, look: Callable[[], T]) -> T:
        return until(look, lambda: (self.record, [node.reported for node in self.nodes]))

    def wait_in_sync(self, *nodes: Node) -> None:
        wanted = {node.id for node in nodes or self.nodes}
        writer = next(node for node in self.nodes if node.id == self.record.writer)
        self.wait(
            lambda: (
                {*self.record.in_sync} == wanted
                and (writer.status.state, writer.status.epoch) == (State.WRITER, self.record.epoch)
                and not writer.status.proposal
            )
        )

    def format(self) -> FuseMount:
        """Make the file system, and return it mounted on the first node."""
        mount = self.nodes[0].serve()
        run("mkfs.ext4", "-q", "-Elazy_itable_init=0,lazy_journal_init=0", mount.attach())
        self.commit(formatted=True)
        mount.mount()
        return mount
