"""HTTP/1.1 as a client of one stream: h11 over Trio, event by event.

Other nodes (http/upstream.py) and registries (images/http.py) are asked through it. What a
failure means is theirs to say: see FAULTS.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import h11
import trio

RECEIVE_BYTES = 64 * 1024
#: Bytes of an answer's head. Redirects to object stores carry signatures of some KiB.
HEAD_BYTES_MAX = 64 * 1024

#: How a connection fails from outside.
FAULTS = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, h11.RemoteProtocolError)


def read_headers(
    head: h11.Request | h11.Response | h11.InformationalResponse,
) -> tuple[tuple[str, str], ...]:
    """As they were written. Latin-1 keeps every byte: a file's name may be in UTF-8."""
    return tuple((n.decode("ascii"), v.decode("latin-1")) for n, v in head.headers.raw_items())


def write_headers(headers: Iterable[tuple[str, str]]) -> Any:
    """For h11, which takes only ASCII as text."""
    return [(name, value.encode("latin-1")) for name, value in headers]


class ClientStream:
    """Used by one task at a time for sending, and by one for receiving."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.stream = stream
        self.protocol = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)

    async def send(self, *events: h11.Event) -> None:
        """Send *events* at once. Raises FAULTS."""
        if data := b"".join(self.protocol.send(event) or b"" for event in events):
            await self.stream.send_all(data)

    async def receive_event(self) -> Any:
        """Raises FAULTS."""
        while (event := self.protocol.next_event()) is h11.NEED_DATA:
            data = await self.stream.receive_some(RECEIVE_BYTES)
            if not data and self.protocol.their_state is h11.SEND_RESPONSE:
                raise h11.RemoteProtocolError("it closed the connection")
            self.protocol.receive_data(bytes(data))
        return event

    async def receive_head(self) -> h11.Response | h11.InformationalResponse:
        """Return the answer; one that is informational has ended HTTP (101). Raises FAULTS."""
        while True:
            event = await self.receive_event()
            if isinstance(event, h11.Response):
                return event
            if not isinstance(event, h11.InformationalResponse):
                raise h11.RemoteProtocolError("it closed the connection")
            if event.status_code == 101:
                return event

    async def receive_data(self) -> bytes:
        """Return the next piece of the answer's body; b"" at its end. Raises FAULTS."""
        while True:
            event = await self.receive_event()
            if isinstance(event, h11.EndOfMessage):
                return b""
            if not isinstance(event, h11.Data):
                raise h11.RemoteProtocolError("the answer broke off")
            if event.data:
                return bytes(event.data)
