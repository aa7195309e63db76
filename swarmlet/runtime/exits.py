"""How adopted processes ended, which are not the zygote's children.

A container whose zygote has died, or was replaced on an upgrade, is adopted by the next one, and
wait(2) tells only a parent. Kernels from 6.15 tell the exit by the pidfd; older ones, as those of
Debian 12 and 13, by the process connector: a netlink group that names every process that ends. It
is joined while there are adopted processes, and speaks only to the host's own namespaces.

Stdlib only.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import select
import socket
import struct
import sys

from swarmlet.runtime.pids import read_stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from swarmlet.runtime.logs.pump import Poller

# <linux/pidfd.h>: PIDFD_GET_INFO with the first 64 bytes of struct pidfd_info.
PIDFD_GET_INFO = 3 << 30 | 64 << 16 | 0xFF << 8 | 11
PIDFD_INFO_EXIT = 8
# <linux/connector.h>, <linux/cn_proc.h>
NETLINK_CONNECTOR, CN_IDX_PROC, CN_VAL_PROC = 11, 1, 1
PROC_CN_MCAST_LISTEN, PROC_CN_MCAST_IGNORE = 1, 2
PROC_EVENT_EXIT = 0x80000000
#: struct nlmsghdr and struct cn_msg, then what, cpu and time of struct proc_event, then the exit's
#: process_pid, process_tgid and exit_code.
HEADER = struct.Struct("=IHHII IIIIHH")
EXIT = struct.Struct("=IIQ iiI")
# <linux/filter.h>, and socket(7) for the option
SO_ATTACH_FILTER = 26
LOAD_WORD, JUMP_EQUAL, RETURN = 0x20, 0x15, 0x06
RECEIVE_BUFFER_BYTES = 256 * 1024


class Exits:
    """The wait statuses of watched processes. *connected*: by the connector; None: if needed."""

    def __init__(self, poller: Poller, *, connected: bool | None = None) -> None:
        self._poller = poller
        self._connected = needs_connector() if connected is None else connected
        self._sock: socket.socket | None = None
        #: None while the process lives
        self._statuses: dict[int, int | None] = {}

    def watch(self, pid: int) -> None:
        self._statuses[pid] = None
        if self._connected and self._sock is None:
            # Refused in a container or by a kernel without it: then an end stays unknown.
            with contextlib.suppress(OSError):
                self._listen()

    def take(self, pid: int, pidfd: int) -> int | None:
        """Return how the process ended, once; None while it is unknown: it lives, or ask again."""
        self._hear()
        told = _told_by_proc(pid)
        if told is None:
            told = _told_by_pidfd(pidfd)
        if told is None:
            told = self._statuses.get(pid)
        if told is not None:
            self.forget(pid)
        return told

    def forget(self, pid: int) -> None:
        self._statuses.pop(pid, None)
        if not self._statuses and self._sock is not None:
            _ask(self._sock, PROC_CN_MCAST_IGNORE)
            self._poller.forget(self._sock.fileno())
            self._sock.close()
            self._sock = None

    def _listen(self) -> None:
        kind = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        sock = socket.socket(socket.AF_NETLINK, kind, NETLINK_CONNECTOR)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            _only_exits(sock)
            sock.bind((0, CN_IDX_PROC))
            _ask(sock, PROC_CN_MCAST_LISTEN)
        except BaseException:
            sock.close()
            raise
        self._sock = sock
        self._poller.watch(sock.fileno(), select.EPOLLIN, lambda _: self._hear())

    def _hear(self) -> None:
        while self._sock is not None:
            try:
                data = self._sock.recv(4096)
            except BlockingIOError:
                return
            except OSError:
                continue  # ENOBUFS: more ended at once than the buffer holds; go on with the rest
            if len(data) < HEADER.size + EXIT.size:
                continue
            what, _, _, pid, group, status = EXIT.unpack_from(data, HEADER.size)
            # Threads end too; the process's status is its first thread's.
            if what == PROC_EVENT_EXIT and pid == group and pid in self._statuses:
                self._statuses[pid] = status


def _ask(sock: socket.socket, operation: int) -> None:
    size = HEADER.size + 4
    # nlmsghdr: length, type (NLMSG_DONE), flags, sequence, port; cn_msg: idx, val, seq, ack,
    # length, flags.
    head = HEADER.pack(size, 3, 0, 0, 0, CN_IDX_PROC, CN_VAL_PROC, 0, 0, 4, 0)
    sock.send(head + struct.pack("=I", operation))


def _only_exits(sock: socket.socket) -> None:
    """Have the kernel drop events of forks, executions and the rest, which would only wake us."""
    # The filter reads in network order what was written in the machine's.
    exits = int.from_bytes(PROC_EVENT_EXIT.to_bytes(4, sys.byteorder), "big")
    program = b"".join(
        struct.pack("=HBBI", *instruction)
        for instruction in (
            (LOAD_WORD, 0, 0, HEADER.size),
            (JUMP_EQUAL, 0, 1, exits),
            (RETURN, 0, 0, 0xFFFFFFFF),
            (RETURN, 0, 0, 0),
        )
    )
    buffer = ctypes.create_string_buffer(program, len(program))
    option = struct.pack("HP", len(program) // 8, ctypes.addressof(buffer))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, option)


def _told_by_proc(pid: int) -> int | None:
    """Return the exit status of a zombie; None for any other process."""
    try:
        fields = read_stat(pid)
    except OSError:
        return None
    return int(fields[49]) if fields[0] == "Z" else None


def _told_by_pidfd(pidfd: int) -> int | None:
    info = bytearray(64)
    struct.pack_into("Q", info, 0, PIDFD_INFO_EXIT)
    try:
        fcntl.ioctl(pidfd, PIDFD_GET_INFO, info, True)
    except OSError:
        return None
    (mask,) = struct.unpack_from("Q", info)
    if mask & PIDFD_INFO_EXIT:
        (status,) = struct.unpack_from("i", info, 60)
        return int(status)
    return None


def needs_connector() -> bool:
    """Whether this kernel does not tell exits by pidfd."""
    major, minor = os.uname().release.split(".")[:2]
    return (int(major), int(minor.partition("-")[0])) < (6, 15)
