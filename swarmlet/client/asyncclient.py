"""An asynchronous client of this host's daemon, for add-ons such as the ingress.

The gateway of functions and the runtime interface of Kubernetes are such programs. Each call has a
connection of its own, which ends with it. Raises what sync.py raises: its texts are for users.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import trio

from swarmlet.client.sync import (
    ANSWER_SECONDS,
    USER_AGENT,
    Unreachable,
    refusal_of,
    socket_path,
    target_of,
    unreachable,
)
from swarmlet.http.exchange import Body, Headers, RawStream
from swarmlet.http.upstream import Broken, Head, Upstream

HEADERS = (("User-Agent", USER_AGENT), ("Content-Type", "application/json"))


class Daemon:
    """Calls the API at *host*, `unix:///path`. Queries are as the Client's."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._path = socket_path(host)

    async def ask(
        self,
        method: str,
        path: str,
        document: Any = None,
        *,
        headers: Headers = (),
        seconds: float = ANSWER_SECONDS,
        **query: Any,
    ) -> Any:
        """Return the answer's JSON, or None if it has no body. Raises ClientError."""
        with trio.move_on_after(seconds):
            async with self.stream(method, path, document, headers=headers, **query) as upstream:
                text = await _read(upstream)
            return json.loads(text) if text.strip() else None
        raise Unreachable(f"the daemon at {self._host} did not answer within {seconds:g} seconds")

    @asynccontextmanager
    async def stream(
        self,
        method: str,
        path: str,
        document: Any = None,
        *,
        headers: Headers = (),
        **query: Any,
    ) -> AsyncIterator[Upstream]:
        """Within the block the answer's body can be received. Raises ClientError."""
        upstream, head = await self._begin(method, path, document, headers, query, upgrade=False)
        try:
            await _check(upstream, head)
            yield upstream
        finally:
            await upstream.aclose()

    async def send(self, path: str, data: bytes, **query: Any) -> None:
        """POST *data* as it is, and read the answer to its end. Raises ClientError."""
        async with self.stream("POST", path, data, **query) as upstream:
            await _read(upstream)

    async def lines(
        self, path: str, method: str = "GET", headers: Headers = (), **query: Any
    ) -> AsyncGenerator[Any]:
        """Yield the JSON of each line that comes. Raises ClientError."""
        async with self.stream(method, path, headers=headers, **query) as upstream:
            rest = b""
            while piece := await _receive(upstream):
                *lines, rest = (rest + piece).split(b"\n")
                for line in filter(None, lines):
                    yield json.loads(line)

    async def upgrade(self, path: str, document: Any = None, **query: Any) -> RawStream:
        """POST, and return the connection, which is a bare stream then. Raises ClientError."""
        upstream, head = await self._begin("POST", path, document, (), query, upgrade=True)
        try:
            await _check(upstream, head)
            if not head.is_upgraded:
                raise Unreachable(f"{self._host} does not answer as a swarmlet daemon does")
        except BaseException:
            await upstream.aclose()
            raise
        return upstream.raw()

    async def _begin(
        self,
        method: str,
        path: str,
        document: Any,
        headers: Headers,
        query: Mapping[str, Any],
        *,
        upgrade: bool,
    ) -> tuple[Upstream, Head]:
        try:
            stream = await trio.open_unix_socket(self._path)
        except OSError as exc:
            raise Unreachable(unreachable(self._host, exc)) from None
        upstream = Upstream(stream)
        sent = document if isinstance(document, bytes) else json.dumps(document).encode()
        try:
            head = await upstream.request(
                method,
                target_of(path, query),
                headers=(*HEADERS, *headers),
                body=None if document is None else Body.of(sent),
                upgrade=upgrade,
            )
        except BaseException as exc:
            await upstream.aclose()
            if isinstance(exc, Broken):
                text = f"the daemon at {self._host} closed the connection ({exc})"
                raise Unreachable(f"{text}; see its log, and try again") from None
            raise
        return upstream, head


async def _receive(upstream: Upstream) -> bytes:
    try:
        return await upstream.receive()
    except Broken as exc:
        raise Unreachable(f"the daemon's answer broke off ({exc}); try again") from None


async def _read(upstream: Upstream) -> bytes:
    text = b""
    while piece := await _receive(upstream):
        text += piece
    return text


async def _check(upstream: Upstream, head: Head) -> None:
    """Raises Refused."""
    if head.status < 400:
        return
    text = await _read(upstream)
    raise refusal_of(text, head.status)
