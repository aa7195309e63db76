"""Serves HTTP/1.1 for the API: h11 over any Trio stream.

One connection is one loop: read a request's head, hand it to *respond*, send the answer, again.
Everything that comes from outside is bounded: the size and age of a head, the age of a body's
next piece, of an idle connection and of a send that the client does not read. connections.py bounds
how many come.

Whatever the bytes are, a connection ends in an HTTP error or in being closed, and nothing else
notices (tests/api/test_http_fuzz.py).
"""

from __future__ import annotations

import fcntl
import logging
import math
import socket
import sys
import termios
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from itertools import accumulate
from typing import TypeAlias

import h11
import trio

from swarmlet.http.connections import wait_to_leave
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Headers,
    Peer,
    Query,
    RawStream,
    Request,
    Response,
    Streamed,
    Upgraded,
    error_response,
)
from swarmlet.util.httpstream import read_headers, write_headers

logger = logging.getLogger(__name__)

# Many small chunks of an answer at once. h11 keeps no count of chunks, and is far slower at it.


#: Half of what libcurl reads at once.
PACED_BYTES = 8192


async def send_chunks(stream: trio.abc.Stream, request: Request, parts: Iterable[bytes]) -> None:
    """Send a chunk for each of *parts*, in answer to *request*."""
    chunks = [b"%x\r\n%b\r\n" % (len(part), part) for part in parts if part]
    # rsyslog garbles a line if a read ends in the head of its frame.
    if request.may_be_of_rsyslog and isinstance(stream, trio.SocketStream):
        await _send_paced(stream, chunks)
    else:
        data = b"".join(chunks)
        chunks.clear()  # the client may keep us waiting
        await stream.send_all(data)


async def _send_paced(stream: trio.SocketStream, chunks: list[bytes]) -> None:
    """Leave at most twice PACED_BYTES unread, so that no read ends inside of a short chunk."""
    before = stream.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
    # The kernel doubles this, and calls a Unix socket writable when at most a quarter is in use.
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * PACED_BYTES)
    offsets, start = [0, *accumulate(map(len, chunks))], 0
    while start < len(chunks):
        stop = max(bisect_right(offsets, offsets[start] + PACED_BYTES) - 1, start + 1)
        await stream.wait_send_all_might_not_block()
        await stream.send_all(b"".join(chunks[start:stop]))
        start = stop
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, before // 2)


#: HTTP lets a status go without its words, but clients put them into their errors.
REASONS = {status.value: status.phrase for status in HTTPStatus}
Respond: TypeAlias = Callable[[Request], Awaitable[Answer]]
#: The same for a proxy, too.

#: Request line and headers together.
HEAD_BYTES_MAX = 64 * 1024
#: The same for a client that is known, as in Docker: `docker save` has all its names in the query.
KNOWN_HEAD_BYTES_MAX = 1 << 20
#: From the first byte of a head to its last.
HEAD_SECONDS = 10.0
#: Between two requests on a connection that is kept.
IDLE_SECONDS = 300.0
#: For the next piece of a body.
BODY_SECONDS = 60.0
#: The same for a client that may pause: in `docker save | docker load` minutes may pass in silence.
PAUSE_SECONDS = 3600.0
#: For one send: a pager may sleep on `logs -f`, but not for ever. Another node reads no faster than
#: the client that it asks for.
SEND_SECONDS = 3600.0
#: How much of a body that the handler left unread is drained; more closes the connection.
DRAIN_BYTES_MAX = 64 * 1024
#: Requests that may wait in the buffer while an answer is streamed.
PIPELINED_BYTES_MAX = 64 * 1024
RECEIVE_BYTES = 64 * 1024
#: The same for a body at a Unix socket, whose clients are few and send archives: all that it holds.
LOCAL_BODY_BYTES = 256 * 1024
#: Chunks of a body that are given on as one piece. Docker's client sends 32 KiB in each.
CHUNKS_AT_ONCE = 64
#: For the client to read the head of an answer that becomes a bare stream.
HEAD_READ_SECONDS = 1.0
#: For a client to see the end of a raw stream, and to stop sending.
LINGER_SECONDS = 1.0
#: For refusing a client when there are too many, and for releasing what an answer held.
CLOSE_SECONDS = 5.0

#: h11 has the state, but does not list it among its public names.
MIGHT_SWITCH_PROTOCOL = vars(h11)["MIGHT_SWITCH_PROTOCOL"]

#: How a connection is ended from outside.
GONE = (trio.BrokenResourceError, trio.ClosedResourceError, OSError)


async def serve_stream(
    stream: trio.abc.Stream,
    respond: Respond,
    *,
    peer: Peer | None = None,
    on_idle: Callable[[bool], None] = lambda idle: None,
    may_pause: bool = False,
) -> None:
    """Serve one connection until one of its ends closes it; then the stream is closed.

    *peer* is the node at its other end, as its certificate says; None for a client of this node's
    own API. *on_idle* hears when the connection begins to wait for a request, and when one comes.
    A client that is known, unlike the public, *may_pause* for long in a body, and may send a
    longer head.
    """
    connection = _Connection(stream, respond, peer, on_idle, may_pause)
    try:
        with contained(peer):
            await connection.serve()
    finally:
        with trio.move_on_after(CLOSE_SECONDS, shield=True):
            await stream.aclose()


@contextmanager
def contained(peer: Peer | None = None) -> Iterator[None]:
    """The boundary of one connection: whatever goes wrong with it ends here."""
    try:
        yield
    except* GONE:
        pass
    except* trio.TooSlowError:
        logger.debug("connection closed reason=too-slow peer=%s", peer)
    except* Exception as failures:
        # Too late for an answer: one client hears nothing, and the others are served.
        logger.error("connection failed peer=%s", peer, exc_info=failures)


class _Connection:
    """The loop's state; owned by the one task that runs serve()."""

    def __init__(
        self,
        stream: trio.abc.Stream,
        respond: Respond,
        peer: Peer | None,
        on_idle: Callable[[bool], None],
        may_pause: bool,
    ) -> None:
        self._stream = stream
        self._respond = respond
        self._peer = peer
        self._on_idle = on_idle
        self._body_seconds = PAUSE_SECONDS if may_pause else BODY_SECONDS
        self._head_bytes = KNOWN_HEAD_BYTES_MAX if may_pause else HEAD_BYTES_MAX
        self._wire = h11.Connection(h11.SERVER, self._head_bytes)
        self._unread = b""  # what came after the last request
        self._began = False  # some bytes of a head are here
        self._body_is_late = False
        self._wants_body = True  # an answer to HEAD has none
        self._body_ended = trio.Event()
        is_local = isinstance(stream, trio.SocketStream) and stream.socket.family == socket.AF_UNIX
        self._body_bytes = LOCAL_BODY_BYTES if is_local else RECEIVE_BYTES

    async def serve(self) -> None:
        while True:
            self._wants_body = True
            try:
                self._on_idle(True)
                head = await self._receive_head()
                self._on_idle(False)
                if head is None:
                    return
                self._wants_body = head.method != b"HEAD"
                request = self._build(head)
            except ApiError as exc:
                await self._refuse(exc.status, str(exc))
                return
            except h11.RemoteProtocolError as exc:
                await self._refuse(exc.error_status_hint, str(exc))
                return
            except trio.TooSlowError:
                if self._began:
                    await self._refuse(408, "the request took too long to arrive")
                return
            try:
                answer = await self._respond(request)
            except ApiError as exc:
                answer = error_response(exc.status, str(exc), exc.code)
            if not (await self._answer(request, answer) and await self._begin_again()):
                return

    async def _begin_again(self) -> bool:
        """Say whether another request may follow the one that was answered, and be ready for it."""
        if not await self._drain():
            # Our end of output closes both directions of an ssh session, and a client that still
            # sends would report a broken pipe in place of the answer.
            with trio.move_on_after(LINGER_SECONDS):
                await self._drain(math.inf)
            await linger(self._stream)
            return False
        if self._wire.our_state is h11.DONE and self._wire.their_state is h11.DONE:
            # A new parser, because empty lines must be taken out of what the old one has read.
            self._unread, _ = self._wire.trailing_data
            self._wire = h11.Connection(h11.SERVER, self._head_bytes)
            return True
        return False

    # Receiving.

    async def _receive_head(self) -> h11.Request | None:
        """The next request's head; None when the client has closed the connection."""
        self._began = False
        with trio.fail_after(IDLE_SECONDS) as scope:
            while True:
                event = self._wire.next_event()
                if event is h11.NEED_DATA:
                    data = self._unread or await self._stream.receive_some(RECEIVE_BYTES)
                    self._unread = b""
                    if not self._began and data:
                        # Some clients send an empty line after a body (RFC 9112, section 2.2).
                        if not (data := data.lstrip(b"\r\n")):
                            continue
                        self._began = True
                        self._on_idle(False)
                        scope.deadline = trio.current_time() + HEAD_SECONDS
                    self._wire.receive_data(bytes(data))
                elif isinstance(event, h11.Request):
                    return event
                else:  # ConnectionClosed, or PAUSED when it cannot go on
                    return None

    def _build(self, head: h11.Request) -> Request:
        self._body_ended = trio.Event()
        target = head.target.decode("latin-1")
        path, _, query = target.partition("?")
        version, path = split_version(path)
        return Request(
            method=head.method.decode("ascii"),
            target=target,
            path=path,
            version=version,
            query=Query(query),
            headers={name.decode("ascii"): v.decode("latin-1") for name, v in head.headers},
            body=Body(self._receive_body, self._stream),
            peer=self._peer,
            lines=read_headers(head),
        )

    async def _receive_body(self) -> bytes:
        if self._wire.their_state is not h11.SEND_BODY:
            self._body_ended.set()
            await trio.lowlevel.checkpoint()
            return b""
        try:
            with trio.fail_after(self._body_seconds):
                while not (piece := await self._body_at_hand()):
                    if self._wire.their_state is not h11.SEND_BODY:
                        self._body_ended.set()
                        await trio.lowlevel.checkpoint()
                        break
                    await self._invite_body()
                    data = await self._stream.receive_some(self._body_bytes)
                    self._wire.receive_data(bytes(data))
                return piece
        except h11.RemoteProtocolError as exc:
            raise ApiError(exc.error_status_hint, f"broken request: {exc}") from None
        except trio.TooSlowError:
            self._body_is_late = True
            raise ApiError(408, "the body of the request took too long to arrive") from None
        except trio.BrokenResourceError:
            raise ApiError(400, "broken request: the client left before its end") from None

    async def _body_at_hand(self) -> bytes:
        """What has come of the body, in one piece: each costs its reader a turn of the loop."""
        chunks: list[bytes] = []
        while len(chunks) < CHUNKS_AT_ONCE:
            event = self._wire.next_event()
            if not isinstance(event, h11.Data):
                break
            chunks.append(event.data)
        else:  # one receive may have brought thousands of tiny ones
            await trio.lowlevel.cancel_shielded_checkpoint()
        return b"".join(chunks)

    async def _invite_body(self) -> None:
        if self._wire.they_are_waiting_for_100_continue:
            await self._send(_head(100, ()))

    async def _drain(self, bytes_max: float = DRAIN_BYTES_MAX) -> bool:
        """Read away what is left of the body; False if it is too much or broken."""
        if self._wire.they_are_waiting_for_100_continue or self._body_is_late:
            return False  # it was never sent, and will not be
        size = 0
        while self._wire.their_state is h11.SEND_BODY:
            try:
                size += len(await self._receive_body())
            except ApiError:
                return False
            if size > bytes_max:
                return False
        return True

    # Sending.

    async def _answer(self, request: Request, answer: Answer) -> bool:
        """Send *answer*, and release what it holds; return whether it has ended as HTTP's do."""
        try:
            match answer:
                case Response():
                    await self._send_whole(request, answer)
                    return True
                case Streamed():
                    return await self._send_streamed(request, answer)
                case Upgraded():
                    await self._hand_over(request, answer)
                    return False
        finally:
            if isinstance(answer, Streamed | Upgraded) and answer.close is not None:
                with trio.move_on_after(CLOSE_SECONDS, shield=True):
                    await answer.close()

    async def _send_whole(self, request: Request, answer: Response) -> None:
        bare = answer.status in (204, 304)
        length = () if bare else (("Content-Length", str(len(answer.body))),)
        headers = (*answer.headers, *length, *self._closing(request))
        data = self._wire.send(_head(answer.status, headers)) or b""
        if answer.body and not bare and request.method != "HEAD":
            data += self._wire.send(h11.Data(data=answer.body)) or b""
        data += self._wire.send(h11.EndOfMessage()) or b""
        await self._send_bytes(data)

    def _closing(self, request: Request) -> Headers:
        """For an answer that leaves a body unread which is too long to drain, or may never come.

        A client that is not told sends its next request into a connection that is being closed.
        """
        is_long = "transfer-encoding" in request.headers or (request.length or 0) > DRAIN_BYTES_MAX
        is_unread = self._wire.their_state is h11.SEND_BODY
        is_held_back = self._wire.they_are_waiting_for_100_continue and request.length
        is_missing = is_held_back or self._body_is_late
        return (("Connection", "close"),) if (is_long or is_missing) and is_unread else ()

    async def _send_streamed(self, request: Request, answer: Streamed) -> bool:
        """Return False when the client is gone, or the body broke off."""
        complete, has_head = False, False
        refusal: ApiError | None = None

        async def send(chunk: bytes) -> None:
            nonlocal has_head
            if not has_head:
                has_head = True
                await self._send_head(answer.status, answer.headers)
            if chunk and answer.split and self._wire.their_http_version == b"1.1":
                with trio.fail_after(SEND_SECONDS):
                    await send_chunks(self._stream, request, answer.split(chunk))
            elif chunk:
                await self._send(h11.Data(data=chunk))

        if not answer.may_refuse or request.method == "HEAD":
            await send(b"")
        if request.method == "HEAD":
            await self._send(h11.EndOfMessage())
            return True

        async with trio.open_nursery() as nursery:
            if not answer.never_waits:
                nursery.start_soon(self._watch, nursery.cancel_scope, answer.reads_body)
            try:
                await answer.produce(send)
                await send(b"")
                complete = True
            except ApiError as exc:
                refusal = exc
            nursery.cancel_scope.cancel()
        if refusal is not None and not has_head:
            await self._send_whole(
                request, error_response(refusal.status, str(refusal), refusal.code)
            )
            return True
        if refusal is not None:
            # The head is out: all that is left is to break off, which the client notices.
            logger.warning("answer broken off path=%s reason=%s", request.path, refusal)
        if complete:
            await self._send(h11.EndOfMessage())
        return complete

    async def _watch(self, scope: trio.CancelScope, reads_body: bool) -> None:
        """Cancel *scope* when the client goes away in the middle of a streamed answer.

        A handler that *reads_body* notices it itself until the body has ended.
        """
        if reads_body:
            await self._body_ended.wait()
        elif not await self._drain():
            scope.cancel()
            return
        size = 0
        while size <= PIPELINED_BYTES_MAX:
            try:
                data = await self._stream.receive_some(RECEIVE_BYTES)
            except GONE:
                data = b""
            self._wire.receive_data(bytes(data))
            if not data:
                await wait_to_leave()
                scope.cancel()
                return
            size += len(data)
        await trio.sleep_forever()

    async def _hand_over(self, request: Request, answer: Upgraded) -> None:
        if not await self._drain():
            await self._refuse(413, "the body of the request is too long")
            return
        type_ = ("Content-Type", answer.content_type)
        if self._wire.their_state is MIGHT_SWITCH_PROTOCOL:
            headers = [("Connection", "Upgrade"), ("Upgrade", answer.protocol), *answer.headers]
            headers += [type_] if answer.content_type else []
            # Some clients compare the whole line, and Docker has its own word for its own upgrade.
            reason = "UPGRADED" if answer.protocol == "tcp" else ""
            await self._send(_head(101, tuple(headers), reason))
        else:
            # As Docker does for clients that ask for no upgrade; h11 knows no such answer.
            head = f"HTTP/1.1 200 OK\r\nContent-Type: {answer.content_type}\r\n\r\n"
            await self._send_bytes(head.encode())
        leftover, _ = self._wire.trailing_data
        await wait_until_read(self._stream)
        try:
            await answer.run(RawStream(self._stream, leftover, of_node=self._peer is not None))
        except ApiError as exc:
            logger.warning("stream broken off path=%s reason=%s", request.path, exc)
        await linger(self._stream)

    async def _refuse(self, status: int, message: str) -> None:
        """Answer what was not a request, as far as HTTP still allows an answer."""
        if self._wire.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        answer = error_response(status, message)
        headers = (*answer.headers, ("Content-Length", str(len(answer.body))))
        await self._send_head(status, (*headers, ("Connection", "close")))
        if self._wants_body:
            await self._send(h11.Data(data=answer.body))
        await self._send(h11.EndOfMessage())

    async def _send_head(self, status: int, headers: Headers) -> None:
        await self._send(_head(status, headers))

    async def _send(self, event: h11.Event) -> None:
        data = self._wire.send(event)
        if data:
            await self._send_bytes(data)

    async def _send_bytes(self, data: bytes) -> None:
        with trio.fail_after(SEND_SECONDS):
            await self._stream.send_all(data)


async def wait_until_read(stream: trio.abc.Stream) -> None:
    """Wait until the client has read what was sent, or a moment.

    Many clients read the head through a buffer, and then go on with the bare socket: of a stream
    that came along with the head they lose the beginning.
    """
    if not isinstance(stream, trio.SocketStream):
        return
    with trio.move_on_after(HEAD_READ_SECONDS):
        while _unread_bytes(stream.socket.fileno()):  # noqa: ASYNC110 (there is no such event)
            await trio.sleep(0.0002)


async def linger(stream: trio.abc.Stream) -> None:
    """End what is sent, and take what the client still sends, for a moment.

    A socket that is closed with unread input is reset: `docker run -i … head` would report that,
    and whoever is still sending a body would not hear why it was refused.
    """
    with trio.move_on_after(LINGER_SECONDS):
        if isinstance(stream, trio.abc.HalfCloseableStream):
            await stream.send_eof()
        while await stream.receive_some(RECEIVE_BYTES):
            pass


def _unread_bytes(file: int) -> int:
    return int.from_bytes(fcntl.ioctl(file, termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def split_version(path: str) -> tuple[tuple[int, int], str]:
    """Split `/v1.41/info` into (1, 41) and `/info`; (0, 0) if no version is there."""
    if not path.startswith("/v"):
        return (0, 0), path
    head, slash, rest = path[2:].partition("/")
    major, dot, minor = head.partition(".")
    numbers = dot and slash and major.isascii() and minor.isascii()
    if not (numbers and major.isdigit() and minor.isdigit() and len(head) <= 8):
        return (0, 0), path
    return (int(major), int(minor)), f"/{rest}"


def _head(status: int, headers: Headers, reason: str = "") -> h11.Event:
    kind = h11.InformationalResponse if status < 200 else h11.Response
    reason = reason or REASONS.get(status, "")
    return kind(status_code=status, headers=write_headers(headers), reason=reason)
