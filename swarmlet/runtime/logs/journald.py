"""The log of one container in the system's journal (systemd's Native Journal Protocol).

Stdlib only and sync: the zygote writes with it. A datagram an entry, fields as lines `NAME=value`,
and one with a line's end in it as its length. Entries wait for a journal that is away or busy
(connection.py), which never holds up a container.
"""

from __future__ import annotations

import struct

from swarmlet.runtime.logs.connection import LogStream

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from swarmlet.runtime.logs.pump import Poller

SOCKET = "/run/systemd/journal/socket"
#: Of syslog(3): what the two streams count as, as with Docker's driver.
PRIORITIES = {"stdout": 6, "stderr": 3}


class JournalLog:
    """Send entries with *fields* to the journal that listens at *path*."""

    def __init__(
        self, path: str, fields: Mapping[str, str], poller: Poller, container: str = ""
    ) -> None:
        self._head = b"".join(field(name, value.encode()) for name, value in fields.items())
        self._stream = LogStream.of_container(container, poller, path, self._entries)

    def append(self, stream: str, lines: list[bytes], at_ns: int) -> None:
        """Send *lines* (LineSplitter's); the journal itself notes when it got them."""
        self._stream.send(stream, lines, at_ns)

    def close(self) -> None:
        self._stream.close()

    def _entries(self, stream: str, text: bytes, _: int) -> Iterator[tuple[bytes, bytes]]:
        head = self._head + field("PRIORITY", str(PRIORITIES[stream]).encode())
        *lines, piece = text.split(b"\n")
        for line in lines:
            yield head + field("MESSAGE", line), b""
        if piece:
            yield head + field("CONTAINER_PARTIAL_MESSAGE", b"true") + field("MESSAGE", piece), b""


def field(name: str, value: bytes) -> bytes:
    """Return one field as the journal's protocol has it."""
    if b"\n" in value:
        return name.encode() + b"\n" + struct.pack("<Q", len(value)) + value + b"\n"
    return name.encode() + b"=" + value + b"\n"
