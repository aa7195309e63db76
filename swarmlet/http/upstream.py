"""HTTP/1.1 to another node's API over an sl-api/1 stream: one request at a time.

What comes back is data from a peer: any way of breaking HTTP ends in Broken.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import h11
import trio

from swarmlet.fields.jsontext import parse_json
from swarmlet.http.exchange import Body, Headers, RawStream, as_json, values_of
from swarmlet.util.httpstream import FAULTS, ClientStream, read_headers, write_headers
from swarmlet.util.records import dataclass

#: The header of a forwarded request: the id of the node that forwarded it.
FORWARDED = "swarmlet-forwarded"
#: Another one, with the caller of the request (api/http/callers.py).
CALLER = "swarmlet-caller"

#: What a call may take: three for a connection, one itself, one for the leader to ask a majority,
#: and some for a packet that is lost.
CALL_ROUND_TRIPS = 8

#: Headers of one hop only (RFC 9110, 7.6.1); the next hop makes its own.
HOP_HEADERS = {
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    FORWARDED,
    CALLER,
}


class Broken(Exception):
    """The other node closed the stream, or did not answer as HTTP does."""


class Unusable(Broken):
    """An answer came, but is too long or not JSON: asking again would bring the same."""


@dataclass(frozen=True, slots=True)
class Head:
    status: int
    headers: Headers
    is_upgraded: bool = False


class Reusable(trio.abc.HalfCloseableStream):
    """A stream whose owner has a use for it after the call (peerpool.py)."""

    @abstractmethod
    def give_back(self) -> None:
        """The call is over and nothing of it is left to read. aclose() does nothing from now on."""

    async def allow_pause(self) -> None:
        """Wait until the other node stops reading, and keep the connection in spite of that."""
        await trio.sleep_forever()


class Upstream:
    """One request to another node. Used by one task at a time; close it with aclose()."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._wire = ClientStream(stream)
        self._is_sent = False  # all of the request
        self._status = 0

    async def request(
        self,
        method: str,
        target: str,
        *,
        headers: Headers = (),
        body: Body | None = None,
        upgrade: bool | str = False,
        host: str = "swarmlet",
        length: int | None = None,
    ) -> Head:
        """Send a request as send_request() does, and return its answer's head. Raises Broken."""
        await self.send_request(
            method, target, headers=headers, body=body, upgrade=upgrade, host=host, length=length
        )
        return await self.receive_head()

    async def send_request(
        self,
        method: str,
        target: str,
        *,
        headers: Headers,
        body: Body | None,
        upgrade: bool | str,
        host: str,
        length: int | None,
    ) -> None:
        """Another task may receive meanwhile. Raises Broken.

        A body goes in chunks, unless its *length* is given. *upgrade* may name a protocol.
        """
        framing = [("Host", host)]
        if upgrade:
            protocol = upgrade if isinstance(upgrade, str) else "tcp"
            framing += [("Connection", "Upgrade"), ("Upgrade", protocol)]
        # An empty body is sent as none, so that a GET stays a GET.
        first = await body.receive() if body is not None else b""
        if first and length is not None:
            framing.append(("Content-Length", str(length)))
        elif first:
            framing.append(("Transfer-Encoding", "chunked"))
        elif method != "GET":
            framing.append(("Content-Length", "0"))
        listed = write_headers((*framing, *headers))
        self._is_sent = False
        try:
            await self._wire.send(h11.Request(method=method, target=target, headers=listed))
            while first and body is not None:
                await self._wire.send(h11.Data(data=first))
                first = await body.receive()
            await self._wire.send(h11.EndOfMessage())
            self._is_sent = True
        except (trio.BrokenResourceError, trio.ClosedResourceError, OSError) as exc:
            # It may have refused before the end of the body: its answer says why.
            if self._wire.protocol.our_state is h11.SEND_BODY:
                raise Broken(f"the stream broke: {exc}") from exc

    async def receive_head(self) -> Head:
        """Raises Broken."""
        with _breaking():
            answer = await self._wire.receive_head()
        self._status = answer.status_code
        is_upgraded = isinstance(answer, h11.InformationalResponse)
        return Head(answer.status_code, read_headers(answer), is_upgraded=is_upgraded)

    async def receive(self) -> bytes:
        """The next piece of the answer's body; b"" at its end. Raises Broken."""
        with _breaking():
            return await self._wire.receive_data()

    def begin_again(self) -> bool:
        """Say whether another request may follow the one that was answered, and be ready for it."""
        protocol = self._wire.protocol
        if not (self._is_sent and protocol.our_state is protocol.their_state is h11.DONE):
            return False
        protocol.start_next_cycle()
        return True

    def raw(self) -> RawStream:
        """The stream behind an answer that ended HTTP (Head.is_upgraded)."""
        leftover, _ = self._wire.protocol.trailing_data
        return RawStream(self._wire.stream, leftover)

    async def allow_pause(self) -> None:
        """As that of Reusable; with another stream it never returns."""
        if not isinstance(self._wire.stream, Reusable):
            await trio.sleep_forever()
        await self._wire.stream.allow_pause()

    async def aclose(self) -> None:
        stream, (leftover, _) = self._wire.stream, self._wire.protocol.trailing_data
        # A connection keeps the role with which it was admitted: a new one may not be refused.
        is_good = not leftover and self._status != 403
        if isinstance(stream, Reusable) and is_good and self.begin_again():
            stream.give_back()
        await trio.aclose_forcefully(stream)


@contextmanager
def _breaking() -> Iterator[None]:
    """Raise Broken for what a peer or the network does wrong."""
    try:
        yield
    except h11.RemoteProtocolError as exc:
        raise Broken(f"not HTTP: {exc}") from exc
    except FAULTS as exc:
        raise Broken(f"the stream broke: {exc}") from exc


async def fetch(
    stream: trio.abc.Stream, target: str, *, bytes_max: int, post: Any = None
) -> tuple[int, Any]:
    """GET *target*, or *post* a document to it. Return the status and the answer; closes *stream*.

    Raises:
        Broken: no whole answer came. Unusable, if it is not JSON or longer than *bytes_max*.
    """
    upstream = Upstream(stream)
    try:
        body = None if post is None else Body.of(as_json(post))
        head = await upstream.request("POST" if body else "GET", target, body=body)
        text = bytearray()
        while chunk := await upstream.receive():
            text += chunk
            if len(text) > bytes_max:
                raise Unusable(f"more than {bytes_max} bytes")
    finally:
        await upstream.aclose()
    try:
        return head.status, parse_json(bytes(text))
    except ValueError as exc:
        raise Unusable(f"not JSON: {exc}") from exc


def end_to_end(headers: Headers) -> Headers:
    """Drop what is of one hop only, and what `Connection` says is."""
    named = ",".join(values_of(headers, "connection")).lower().split(",")
    dropped = HOP_HEADERS | {name.strip() for name in named}
    return tuple((name, value) for name, value in headers if name.lower() not in dropped)
