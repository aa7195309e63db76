"""Unix sockets between a process and its child, without the module `socket`.

Importing that one takes 4 ms of processor time, most of it for enumerations of constants, and
`swarmlet-oci` lives for 50. So this is the part of it in C, with what `socket` adds and we need.
"""

from __future__ import annotations

import _socket
import struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

SEQPACKET, STREAM = _socket.SOCK_SEQPACKET, _socket.SOCK_STREAM
#: What is read of the message in which a child says why it failed.
REPORT_BYTES_MAX = 8192


class Channel(_socket.socket):
    """A Unix socket that is close-on-exec, from *fileno* or a new one."""

    def __init__(self, kind: int = SEQPACKET, fileno: int | None = None) -> None:
        super().__init__(_socket.AF_UNIX, kind, 0, fileno)

    def __enter__(self) -> Channel:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def accept(self) -> Channel:
        fd, _ = self._accept()  # type: ignore[attr-defined]  # as socket.socket.accept
        return Channel(fileno=fd)


def pair() -> tuple[Channel, Channel]:
    """Return both ends of a new channel, which keeps messages apart."""
    ours, theirs = _socket.socketpair(_socket.AF_UNIX, SEQPACKET)
    return Channel(fileno=ours.detach()), Channel(fileno=theirs.detach())


def send_fds(channel: Channel, parts: Sequence[bytes], descriptors: Sequence[int]) -> None:
    """Send *parts* as one message that carries *descriptors* (unix(7), SCM_RIGHTS)."""
    packed = struct.pack(f"{len(descriptors)}i", *descriptors)
    channel.sendmsg(parts, [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, packed)])


def recv_fd(channel: Channel, size: int) -> tuple[bytes, int]:
    """Return the next message and the descriptor that it carries, -1 if there is none."""
    data, carried, _, _ = channel.recvmsg(size, _socket.CMSG_LEN(4), _socket.MSG_CMSG_CLOEXEC)
    for level, kind, packed in carried:
        if (level, kind) == (_socket.SOL_SOCKET, _socket.SCM_RIGHTS) and len(packed) >= 4:
            return data, int(struct.unpack_from("i", packed)[0])
    return data, -1
