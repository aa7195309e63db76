"""HTTP/1.1 from the client's side, over a socket that is there (RFC 9112).

What the command line needs of http.client, which loads the parsers of mail and of TLS for it: a
quarter of the time of `swarmlet ps`. Sync, stdlib only, nothing but `Connection`.
"""

from __future__ import annotations

from _socket import MSG_PEEK  # `socket` adds names for numbers to it, and takes 5 ms to load

TYPE_CHECKING = False
if TYPE_CHECKING:
    from _socket import socket
    from collections.abc import Iterable, Iterator, Mapping

PIECE_BYTES = 64 * 1024
#: The lines before a body, all together.
HEAD_BYTES_MAX = 64 * 1024


class BrokenAnswer(Exception):
    """What came is not HTTP, or ended too soon."""


class Answer:
    """The head of an answer; names of *headers* are in lower case."""

    def __init__(self, status: int, headers: Mapping[str, str]) -> None:
        self.status = status
        self.headers = headers


class Connection:
    """One socket: a request, its whole answer, the next request.

    Raises OSError when the socket does, BrokenAnswer when the other end speaks no HTTP.
    """

    def __init__(self, sock: socket) -> None:
        self.sock = sock
        self._received = b""

    def close(self) -> None:
        self.sock.close()

    def is_fresh(self) -> bool:
        """Whether the other end still listens and owes nothing: another request may be sent.

        Afterwards the socket has no timeout: it does not block.
        """
        if self._received:
            return False
        self.sock.setblocking(False)
        try:
            self.sock.recv(1, MSG_PEEK)
        except BlockingIOError:
            return True
        except OSError:
            pass
        return False

    def ask(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes | Iterable[bytes] = b"",
    ) -> Answer:
        """Send a request and return the head of its answer. A body in pieces goes in chunks."""
        lines = [f"{method} {target} HTTP/1.1"]
        lines += [f"{name}: {value}" for name, value in {"Host": "swarmlet", **headers}.items()]
        if isinstance(body, bytes):
            lines.append(f"Content-Length: {len(body)}")
        else:
            lines.append("Transfer-Encoding: chunked")
        head = "\r\n".join([*lines, "", ""]).encode("latin-1")
        try:
            self.sock.sendall(head + body if isinstance(body, bytes) else head)
            if not isinstance(body, bytes):
                for piece in body:
                    self.sock.sendall(b"%x\r\n%s\r\n" % (len(piece), piece))
                self.sock.sendall(b"0\r\n\r\n")
        except BrokenPipeError, ConnectionResetError:
            pass  # it may refuse before the end of the body; its answer says why
        return self._read_head()

    def body(self, answer: Answer) -> Iterator[bytes]:
        """Yield the body of *answer* as it comes."""
        headers = answer.headers
        if answer.status in (204, 304):
            return
        if "chunked" in headers.get("transfer-encoding", ""):
            while size := _number(self._line().partition(b";")[0], 16):
                yield from self._exactly(size)
                self._line()
            while self._line():
                pass  # trailers
        elif "content-length" in headers:
            yield from self._exactly(_number(headers["content-length"].encode(), 10))
        else:
            while piece := self._some(PIECE_BYTES):
                yield piece

    def take_rest(self) -> bytes:
        """Return what came after the last head: of a connection that speaks no HTTP any more."""
        rest, self._received = self._received, b""
        return rest

    def _read_head(self) -> Answer:
        try:
            version, status, *_ = self._line().split(b" ")
        except ValueError:
            raise BrokenAnswer("no HTTP") from None
        if not version.startswith(b"HTTP/1."):
            raise BrokenAnswer("no HTTP")
        headers = {}
        size = 0
        while line := self._line():
            size += len(line)
            if size > HEAD_BYTES_MAX:
                raise BrokenAnswer("a head without an end")
            name, _, value = line.decode("latin-1").partition(":")
            headers[name.lower()] = value.strip()
        return Answer(_number(status, 10), headers)

    def _line(self) -> bytes:
        while b"\r\n" not in self._received:
            if len(self._received) > HEAD_BYTES_MAX:
                raise BrokenAnswer("a line without an end")
            self._receive()
        line, _, self._received = self._received.partition(b"\r\n")
        return line

    def _exactly(self, size: int) -> Iterator[bytes]:
        while size:
            if not self._received:
                self._receive()
            piece = self._some(size)
            size -= len(piece)
            yield piece

    def _some(self, most: int) -> bytes:
        """Return what is there, at most *most* bytes; nothing at the end."""
        data = self._received or self.sock.recv(PIECE_BYTES)
        self._received = data[most:]
        return data[:most]

    def _receive(self) -> None:
        data = self.sock.recv(PIECE_BYTES)
        if not data:
            raise BrokenAnswer("it ended too soon")
        self._received += data


def _number(text: bytes, base: int) -> int:
    try:
        number = int(text, base)
    except ValueError:
        number = -1
    if number < 0:
        raise BrokenAnswer(f"{text[:20]!r} is not a number")
    return number
