"""A copy of a container's log, line by line, to a syslog, GELF or fluentd server, as Docker does.

Stdlib only and sync: the zygote writes with it. A datagram of UDP for each line, or a message on a
connection (connection.py): a server that is away or slow for long loses lines, and never holds up a
container. What is sent goes to a file as well, which may be /dev/null.
"""

from __future__ import annotations

import os
import socket
import struct
import time
from json.encoder import encode_basestring

from swarmlet.runtime.logs.connection import LogStream

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from swarmlet.runtime.logs.jsonfile import JsonFileLog
    from swarmlet.runtime.logs.pump import Poller

#: Of syslog(3): what the two streams count as.
SEVERITIES = {"stdout": 6, "stderr": 3}
MONTHS = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]
#: GELF over UDP: bytes of a datagram that no network cuts, and how many a message may have.
CHUNK_BYTES, CHUNKS_MAX = 1420, 128
CHUNK_HEAD = b"\x1e\x0f"


class RemoteLog:
    """Writes to *file*, and sends each line to *address*: host and port, or a socket's path.

    To a path, or with *connects*, by a connection, for which *poller* is needed. A fluentd server
    that *confirms* says of each event that it has it. *tls* says how it is secured (tls.py).
    *name* and *waiting_bytes* are those of LogStream.
    """

    def __init__(
        self,
        file: JsonFileLog,
        address: Sequence[str | int] | str,
        form: str,
        facility: int,
        host: str,
        tag: str,
        fields: Mapping[str, str],
        confirms: bool = False,
        connects: bool = False,
        tls: Mapping[str, str] | None = None,
        poller: Poller | None = None,
        container: str = "",
        name: str = "",
        waiting_bytes: int = 0,
    ) -> None:
        self._file = file
        self._to = address if isinstance(address, str) else (str(address[0]), int(address[1]))
        self._form, self._facility, self._host, self._tag = form, facility, host, tag
        self._facts = b"".join(packed(key) + packed(value) for key, value in fields.items())
        self._facts_count = len(fields)
        self._fields = "".join(
            f",{encode_basestring(f'_{key}')}:{encode_basestring(value)}"
            for key, value in fields.items()
        )
        self._confirms = confirms
        self._lost = 0
        security = None
        if tls:
            from swarmlet.runtime.logs.tls import Security

            security = Security(tls)
        # RFC 5425: a count of bytes in front of each message, and no end of the line.
        self._counts = security is not None and form.startswith("rfc5424")
        self._stream: LogStream | None = None
        if connects or isinstance(address, str):
            assert poller is not None
            self._stream = LogStream.of_container(
                container, poller, self._to, self._messages, security, name, waiting_bytes
            )
            return
        family = socket.AF_INET6 if ":" in str(address[0]) else socket.AF_INET
        flags = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(family, flags)

    @property
    def dropped(self) -> int:
        return self._file.dropped + (self._stream.dropped if self._stream else self._lost)

    def append(self, stream: str, texts: list[bytes], at_ns: int) -> None:
        self._file.append(stream, texts, at_ns)
        if self._stream is not None:
            self._stream.send(stream, texts, at_ns)
            return
        for text in texts:
            for line in self._lines(text):
                try:
                    for datagram in self._datagrams(line, SEVERITIES[stream], at_ns):
                        self._socket.sendto(datagram, self._to)
                except OSError:
                    self._lost += 1

    def finish(self) -> None:
        """The container has ended."""
        if self._stream is not None:
            self._stream.finish()

    def close(self) -> None:
        (self._stream or self._socket).close()
        self._file.close()

    def _lines(self, text: bytes) -> list[bytes]:
        """As in Docker, only fluentd gets empty ones: Graylog takes them for faulty messages."""
        lines = text.removesuffix(b"\n").split(b"\n")
        return lines if self._form.startswith("fluentd") else [line for line in lines if line]

    def _messages(self, stream: str, text: bytes, at_ns: int) -> Iterator[tuple[bytes, bytes]]:
        for line in self._lines(text):
            receipt = os.urandom(12).hex() if self._confirms else ""
            yield self._message(line, stream, at_ns, receipt), receipt.encode()

    def _message(self, line: bytes, stream: str, at_ns: int, receipt: str) -> bytes:
        """What a line is on a connection, with what ends it there."""
        if self._form.startswith("fluentd"):
            return self._fluentd(line, stream, at_ns, receipt)
        if self._form == "gelf":
            return self._gelf(line.decode(errors="replace"), SEVERITIES[stream], at_ns) + b"\0"
        message = self._syslog_head(SEVERITIES[stream], at_ns).encode() + line
        if self._stream is not None and self._stream.in_datagrams:
            return message
        return b"%d %s" % (len(message), message) if self._counts else message + b"\n"

    def _fluentd(self, line: bytes, stream: str, at_ns: int, receipt: str) -> bytes:
        """One event of fluentd's forward protocol: [tag, time, record, options], in msgpack."""
        seconds, rest = divmod(at_ns, 1_000_000_000)
        time_ = b"\xd7\x00" + struct.pack(">II", seconds, rest)  # an EventTime
        if self._form == "fluentd":
            time_ = b"\xce" + struct.pack(">I", seconds)
        text = packed(line.decode(errors="replace"))
        own = packed("source") + packed(stream) + packed("log") + text
        count = struct.pack(">H", self._facts_count + 2)
        event = packed(self._tag) + time_ + b"\xde" + count + self._facts + own
        if not receipt:
            return b"\x93" + event
        return b"\x94" + event + b"\x81" + packed("chunk") + packed(receipt)

    def _datagrams(self, line: bytes, severity: int, at_ns: int) -> list[bytes]:
        if self._form == "gelf":
            return chunks(self._gelf(line.decode(errors="replace"), severity, at_ns))
        return [self._syslog_head(severity, at_ns).encode() + line]

    def _syslog_head(self, severity: int, at_ns: int) -> str:
        priority, pid = self._facility * 8 + severity, os.getpid()
        if self._form.startswith("rfc5424"):
            digits = 6 if self._form.endswith("micro") else 0
            moment = rfc3339(at_ns, digits)
            return f"<{priority}>1 {moment} {self._host} {self._tag} {pid} {self._tag} - "
        now = time.localtime(at_ns // 1_000_000_000)
        moment = f"{MONTHS[now.tm_mon - 1]} {now.tm_mday:2} {time.strftime('%H:%M:%S', now)}"
        host = f"{self._host} " if self._form == "rfc3164" else ""
        return f"<{priority}>{moment} {host}{self._tag}[{pid}]: "

    def _gelf(self, line: str, severity: int, at_ns: int) -> bytes:
        """One message of GELF 1.1."""
        return (
            f'{{"version":"1.1","host":{encode_basestring(self._host)},'
            f'"short_message":{encode_basestring(line)},'
            f'"timestamp":{at_ns / 1e9:.3f},"level":{severity}{self._fields}}}'
        ).encode(errors="replace")


def packed(text: str) -> bytes:
    """A text in msgpack."""
    data = text.encode(errors="replace")
    return b"\xdb" + struct.pack(">I", len(data)) + data


def rfc3339(at_ns: int, digits: int) -> str:
    seconds, rest = divmod(at_ns, 1_000_000_000)
    decimals = f".{rest:09d}"[: digits + 1] if digits else ""
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}{decimals}Z"


def chunks(message: bytes) -> list[bytes]:
    """Cut a message of GELF into datagrams; nothing is left of one that is too long for that."""
    if len(message) <= CHUNK_BYTES:
        return [message]
    pieces = [message[at : at + CHUNK_BYTES] for at in range(0, len(message), CHUNK_BYTES)]
    if len(pieces) > CHUNKS_MAX:
        return []
    head = CHUNK_HEAD + os.urandom(8)
    return [head + bytes((number, len(pieces))) + piece for number, piece in enumerate(pieces)]
