"""One request and its answer, as the router and the resources see them; serving.py is the wire.

An answer is one of three:

    Response   a body that is in memory
    Streamed   a body that a function writes chunk by chunk, as long as the client stays
    Upgraded   no HTTP any more: the function gets the bare stream (attach, exec)
"""

from __future__ import annotations

import io
import json
import math
import re
import select
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from itertools import chain
from typing import IO, Any, TypeAlias
from urllib.parse import parse_qsl

import trio

from swarmlet.docker.stalewarning import write_doubt
from swarmlet.docker.times import parse_nanoseconds, parse_timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.model import NodeId, Role
from swarmlet.model.users import Caller
from swarmlet.streams.tcp import wait_hung_up
from swarmlet.util import errorcodes
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Stopped, run_until

#: For the rest of an upload whose client has sent all of it, and waits for no answer.
LEFT_SECONDS = 2.0
#: The id of a request for a change, which stays the same when it is sent again (idempotency.py).
REQUEST_HEADER = "swarmlet-request"
#: A body that is read into memory: the largest spec is far below.
JSON_BYTES_MAX = 4 << 20
#: Of a list, written before other work has its turn: some milliseconds.
LIST_BYTES_AT_ONCE, LIST_DOCUMENTS_AT_ONCE = 64 * 1024, 200
#: An answer up to this size is sent whole, so that the client sees its length.
WHOLE_BYTES_MAX = 1 << 20
#: `docker save` has one for each image.
QUERY_FIELDS_MAX = 8100
#: The longest text of a refusal.
MESSAGE_CHARACTERS_MAX = 2000

Headers: TypeAlias = tuple[tuple[str, str], ...]
Send: TypeAlias = Callable[[bytes], Awaitable[None]]


class ApiError(Exception):
    """A refusal with its HTTP status; the text is what the user reads, the code for programs."""

    def __init__(self, status: int, message: str, code: str = "") -> None:
        super().__init__(message)
        self.status, self.code = status, code


@dataclass(frozen=True, slots=True)
class Peer:
    """The node at the other end of an mTLS stream, with its effective role."""

    node: NodeId
    role: Role


class Query:
    """The part behind the question mark; of a field given twice the first counts, as in Go.

    It is read when it is first asked for, and may raise ApiError then: a proxy passes on any query.
    """

    def __init__(self, text: str) -> None:
        self._text = text

    @cached_property
    def _pairs(self) -> list[tuple[str, str]]:
        try:
            pairs = parse_qsl(
                self._text,
                keep_blank_values=True,
                max_num_fields=QUERY_FIELDS_MAX,
                errors="surrogateescape",
            )
            # Only the name of a file may be any bytes.
            "".join(name + value for name, value in pairs if name != "path").encode()
        except ValueError:
            raise ApiError(
                400, "the query cannot be read: it has too many fields, or a name that is not UTF-8"
            ) from None
        return pairs

    @cached_property
    def _values(self) -> dict[str, str]:
        return dict(reversed(self._pairs))

    def text(self, name: str, default: str = "") -> str:
        return self._values.get(name, default)

    def has(self, name: str) -> bool:
        return name in self._values

    def all(self, name: str) -> list[str]:
        return [value for key, value in self._pairs if key == name]

    def flag(self, name: str, default: bool = False) -> bool:
        """Docker's reading: everything is true but these."""
        value = self._values.get(name)
        if value is None:
            return default
        return value.strip().lower() not in ("", "0", "no", "false", "none")

    def number(self, name: str, default: int) -> int:
        value = self._values.get(name, "")
        if not value:
            return default
        try:
            if len(value) > 19:
                raise ValueError
            return int(value)
        except ValueError:
            raise ApiError(400, f"{name}: {value[:60]!r} is not a whole number") from None

    def moment(self, name: str) -> float:
        """Seconds since 1970; 0 if it was not given."""
        value = self._values.get(name, "")
        try:
            return parse_timestamp(value, name) if value not in ("", "0") else 0.0
        except SpecError as exc:
            raise ApiError(400, str(exc)) from None

    def nanoseconds(self, name: str) -> int:
        """The same moment, exactly."""
        return parse_nanoseconds(self.text(name), name) if self.moment(name) else 0


class Body:
    """The body of a request, read at most once and never faster than it is wanted."""

    def __init__(self, receive: Callable[[], Awaitable[bytes]], stream: object = None) -> None:
        self.receive = receive  #: the next chunk; b"" at the end, again and again
        self._stream = stream

    async def wait_left(self) -> None:
        """Return when the client has left, and what it had sent has had time to be read."""
        await wait_hung_up(self._stream)
        await trio.sleep(LEFT_SECONDS)

    async def unless_left(self, work: Callable[[], Awaitable[Response]]) -> Response:
        """Do *work*, which may hang without reading on. It is cancelled if the client leaves."""
        try:
            return await run_until(work, self.wait_left)
        except Stopped:
            return error_response(400, "the client has left")

    @classmethod
    def of(cls, data: bytes) -> Body:
        """A body that was read already, for a handler that reads it again."""
        left = [data]

        async def receive() -> bytes:
            return left.pop() if left else b""

        return cls(receive)

    def renewing(self, scope: trio.CancelScope, seconds: float) -> Body:
        """The same body for a proxy: *scope* has *seconds* again after each piece."""

        async def receive() -> bytes:
            scope.deadline = math.inf  # the client's time has its own bound
            piece = await self.receive()
            scope.deadline = trio.current_time() + seconds
            return piece

        return Body(receive)

    def checked(self, check: Callable[[], None]) -> Body:
        """The same body, with *check* called on each piece that has come. It may raise ApiError."""

        async def receive() -> bytes:
            piece = await self.receive()
            check()
            return piece

        return Body(receive, self._stream)

    async def pieces(self, first: bytes = b"") -> AsyncGenerator[bytes]:
        """Yield what is left of it, after *first*, which was read ahead."""
        if first:
            yield first
        while piece := await self.receive():
            yield piece

    def as_file(self) -> IO[bytes]:
        """Return it as a file that a worker thread of Trio can read."""
        return io.BufferedReader(_BodyFile(self.receive))

    async def read(self, bytes_max: int = JSON_BYTES_MAX) -> bytes:
        chunks, size = [], 0
        while chunk := await self.receive():
            size += len(chunk)
            if size > bytes_max:
                raise ApiError(413, f"the body of the request is over {bytes_max} bytes")
            chunks.append(chunk)
        return b"".join(chunks)

    async def json(self) -> Any:
        """The body as JSON; {} if there is none. Raises ApiError 400."""
        text = await self.read()
        if not text.strip():
            return {}
        try:
            return parse_json(text, parse_constant=_refuse_constant)
        except ValueError as exc:
            reason = str(exc)[:200]
            raise ApiError(400, f"the body of the request is not JSON: {reason}") from None


class _BodyFile(io.RawIOBase):
    def __init__(self, receive: Callable[[], Awaitable[bytes]]) -> None:
        self._receive = receive
        self._left = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._left = self._left or memoryview(trio.from_thread.run(self._receive))
        count = min(len(buffer), len(self._left))
        buffer[:count], self._left = self._left[:count], self._left[count:]
        return count


def _refuse_constant(name: str) -> Any:
    raise ValueError(f"{name} is not a number")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    method: str
    target: str  # as it was sent, to be forwarded
    path: str  # without version and query, not decoded
    version: tuple[int, int]
    query: Query
    headers: Mapping[str, str]  # lower-case names
    body: Body
    peer: Peer | None = None  # None: the node's own socket
    address: str = ""  # of the client, where that is asked for
    lines: Headers = ()  # the headers as they were written: in their case, and twice if they were
    caller: Caller | None = None  # None: the daemon itself asks, or a worker

    def is_before(self, major: int, minor: int) -> bool:
        """Whether its version of the API is older than that. One without any means the newest."""
        return (0, 0) < self.version < (major, minor)

    @property
    def is_of_docker_cli(self) -> bool:
        return self.headers.get("user-agent", "").startswith("Docker-Client/")

    @property
    def is_of_own_cli(self) -> bool:
        return self.headers.get("user-agent") == "swarmlet"

    @property
    def may_be_of_rsyslog(self) -> bool:
        """It gives no name, and sends only what libcurl does by default."""
        return self.headers.keys() == {"host", "accept"} and self.headers["accept"] == "*/*"

    @property
    def wants_upgrade(self) -> bool:
        return "upgrade" in self.headers

    @property
    def length(self) -> int | None:
        """What the client says of its body; None if that comes in chunks."""
        length = self.headers.get("content-length", "")
        is_chunked = "transfer-encoding" in self.headers
        return int(length) if is_number(length) and not is_chunked else None


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    body: bytes = b""
    headers: Headers = ()


@dataclass(frozen=True, slots=True)
class Streamed:
    """*produce* is cancelled when the client goes away; *close* is called in any case.

    With *reads_body* it reads the request while it answers; until all of that is read the client's
    going away shows as a body that ends too early. With *may_refuse* the head waits for the first
    chunk, and an ApiError before that is the answer. One that *never_waits* for anything but its
    client also goes to a client that has ended its input, as `nc` does after the request.
    """

    status: int
    produce: Callable[[Send], Awaitable[None]]
    headers: Headers = ()
    close: Callable[[], Awaitable[None]] | None = None
    reads_body: bool = False
    may_refuse: bool = False
    never_waits: bool = False
    #: Makes several chunks of what is sent; not for an answer with a Content-Length.
    split: Callable[[bytes], Iterable[bytes]] | None = None


@dataclass(frozen=True, slots=True)
class Upgraded:
    run: Callable[[RawStream], Awaitable[None]]
    content_type: str = "application/vnd.docker.raw-stream"
    close: Callable[[], Awaitable[None]] | None = None
    protocol: str = "tcp"
    headers: Headers = ()


Answer: TypeAlias = Response | Streamed | Upgraded


def values_of(headers: Headers, name: str) -> list[str]:
    """Return those of the header *name*, which is given in lower case."""
    return [value for found, value in headers if found.lower() == name]


async def gathered(answer: Response | Streamed, bytes_max: float = math.inf) -> Response:
    """*answer* in one piece, for a handler that changes another's answer. Raises ApiError."""
    if isinstance(answer, Response):
        return answer
    body = bytearray()

    async def send(piece: bytes) -> None:
        body.extend(piece)
        if len(body) > bytes_max:
            raise ApiError(400, f"the answer is over {bytes_max} bytes; ask for less with filters")

    try:
        await answer.produce(send)
    finally:
        if answer.close is not None:
            await answer.close()
    return Response(answer.status, bytes(body), answer.headers)


class RawStream(trio.abc.HalfCloseableStream):
    """A stream that was HTTP before: what came behind the request is read first.

    *of_node*: another node is at the other end.
    """

    def __init__(
        self, stream: trio.abc.Stream, leftover: bytes = b"", *, of_node: bool = False
    ) -> None:
        self._stream = stream
        self._of_node = of_node
        self._leftover = leftover

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._leftover:
            await trio.lowlevel.checkpoint()
            end = max_bytes or len(self._leftover)
            data, self._leftover = self._leftover[:end], self._leftover[end:]
            return data
        return bytes(await self._stream.receive_some(max_bytes))

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def send_eof(self) -> None:
        """Half-close, where the stream can."""
        if isinstance(self._stream, trio.abc.HalfCloseableStream):
            await self._stream.send_eof()

    async def wait_hung_up(self) -> None:
        """Return when the other end has closed the connection, and not only ended its input."""
        if isinstance(self._stream, RawStream):
            await self._stream.wait_hung_up()
        else:
            await wait_hung_up(self._stream, by_fin=self._of_node)

    @property
    def is_quiet(self) -> bool:
        """Whether nothing has come, not even the end; of a socket alone."""
        socket = getattr(self._stream, "socket", None)
        if socket is None:
            return False
        poll = select.poll()  # select() takes no descriptor beyond 1,023
        poll.register(socket.fileno(), select.POLLIN)
        return not poll.poll(0)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


def maybe_old[A: Response | Streamed](answer: A, manager: str, reason: str) -> A:
    """*answer* with a warning that no leader has confirmed what *manager* says in it."""
    return with_warning(answer, write_doubt(manager, reason))


def with_warning[A: Response | Streamed](answer: A, warning: str) -> A:
    plain = warning.encode("ascii", "replace").decode().replace('"', "'")
    headers = (*answer.headers, ("Warning", f'199 swarmlet "{plain}"'))
    return replace(answer, headers=headers)


def as_unicode(text: str) -> str:
    """*text* with U+FFFD for bytes that were not UTF-8: strict readers of JSON refuse those."""
    return text if text.isascii() else re.sub("[\ud800-\udfff]", "\ufffd", text)


def as_json(document: Any) -> bytes:
    """Without blanks, as Go writes it: scripts look for `"Action":"die"` in what curl prints."""
    return json.dumps(document, separators=(",", ":")).encode()


def json_response(document: Any, status: int = 200) -> Response:
    body = as_json(document) + b"\n"
    return Response(status, body, (("Content-Type", "application/json"),))


async def json_list_response(documents: Iterable[Any]) -> Response | Streamed:
    """For a list that may be long: other work has its turn while *documents* are made.

    A long one is made as its client reads. It can be far larger than what the daemon holds, since
    each task repeats the spec of its service.
    """
    return await _in_pieces(_list_pieces(documents))


async def json_object_response(document: dict[str, Any]) -> Response | Streamed:
    """As json_list_response(), for an object with lists in it."""
    return await _in_pieces(_pieces_of(document))


async def _in_pieces(text: Iterator[bytes]) -> Response | Streamed:
    headers = (("Content-Type", "application/json"),)
    pieces, first = chain(text, [b"\n"]), bytearray()

    async def produce(send: Send) -> None:
        while first:  # in parts: what is being sent is copied twice, for as long as that takes
            await send(bytes(first[:LIST_BYTES_AT_ONCE]))
            del first[:LIST_BYTES_AT_ONCE]
        for piece in pieces:
            await send(piece)

    for piece in pieces:
        first += piece
        if len(first) > WHOLE_BYTES_MAX:
            return Streamed(200, produce, headers, never_waits=True)
        await trio.lowlevel.checkpoint()
    return Response(200, bytes(first), headers)


def _pieces_of(value: Any) -> Iterator[bytes]:
    if isinstance(value, list):
        yield from _list_pieces(value)
    elif isinstance(value, dict) and value:
        for number, (name, member) in enumerate(value.items()):
            yield (b"," if number else b"{") + as_json(name) + b":"
            yield from _pieces_of(member)
        yield b"}"
    else:
        yield as_json(value)


def _list_pieces(documents: Iterable[Any]) -> Iterator[bytes]:
    encode = json.JSONEncoder(separators=(",", ":")).encode
    piece = bytearray(b"[")
    for number, document in enumerate(documents):
        piece += (b"," if number else b"") + encode(document).encode()
        if len(piece) >= LIST_BYTES_AT_ONCE or (number + 1) % LIST_DOCUMENTS_AT_ONCE == 0:
            yield bytes(piece)
            piece.clear()
    yield bytes(piece) + b"]"


def error_response(status: int, message: str, code: str = "") -> Response:
    """A refusal; long values that it quotes are cut in the middle."""
    if len(message) > MESSAGE_CHARACTERS_MAX:
        half = MESSAGE_CHARACTERS_MAX // 2
        message = f"{message[:half]} ... {message[-half:]}"
    code = code or errorcodes.BY_STATUS.get(status, "failed")
    return json_response({"message": as_unicode(message), "code": code}, status)
