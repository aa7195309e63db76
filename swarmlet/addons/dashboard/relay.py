"""Passes a request to the daemon's users.sock and its answer back, with streams and upgrades."""

from __future__ import annotations

import logging
import zlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from swarmlet.docker.multiplexing import MULTIPLEXED, RAW
from swarmlet.http.exchange import (
    WHOLE_BYTES_MAX,
    Answer,
    ApiError,
    Body,
    Headers,
    RawStream,
    Request,
    Response,
    Send,
    Streamed,
    Upgraded,
    values_of,
)
from swarmlet.http.upstream import Broken, Head, Upstream, end_to_end
from swarmlet.streams.splice import splice
from swarmlet.util.waiting import Stopped, run_until, wait_any

logger = logging.getLogger(__name__)

#: Smaller answers fit into a packet as they are.
COMPRESS_FROM_BYTES = 1024


class Relay:
    """Uploads run in *nursery*, since the daemon answers some of them while it reads them."""

    def __init__(self, socket_path: str, nursery: trio.Nursery) -> None:
        self._socket_path, self._nursery = socket_path, nursery

    async def ask(self, request: Request, token: str = "") -> Answer:
        """*token* takes the place of the request's own Authorization. Raises ApiError."""
        dropped = {"cookie", "x-forwarded-for", *(["authorization"] if token else [])}
        headers = [
            one for one in end_to_end(tuple(request.headers.items())) if one[0] not in dropped
        ]
        headers.append(("X-Forwarded-For", request.address))
        headers += [("Authorization", f"Bearer {token}")] if token else []
        # A client that sends nothing must not hold one of the daemon's connections.
        body = _after(await request.body.receive(), request.body)
        try:
            upstream = Upstream(await trio.open_unix_socket(self._socket_path))
        except OSError:
            raise ApiError(
                502, "this manager's daemon does not answer; it may be restarting"
            ) from None
        send = partial(
            upstream.send_request,
            request.method,
            request.target,
            headers=tuple(headers),
            body=body,
            upgrade=request.headers.get("upgrade", False),
            host="swarmlet",
            length=request.length,
        )
        upload = _Upload(send)
        self._nursery.start_soon(upload.run)

        async def close() -> None:
            with trio.CancelScope(shield=True):
                await upload.stop()
                await upstream.aclose()

        try:
            waits = upload.wait_failed, request.body.wait_left
            head = await run_until(upstream.receive_head, partial(wait_any, waits))
            return await _answer(request, head, upstream, close)
        except BaseException as exc:
            await close()
            if isinstance(exc, Stopped):
                raise upload.error or ApiError(400, "the client has left") from None
            if isinstance(exc, Broken):
                raise ApiError(502, f"the daemon's answer broke off: {exc}") from None
            raise


class _Upload:
    """Sends one request, beside the task that reads its answer."""

    def __init__(self, send: Callable[[], Awaitable[None]]) -> None:
        self._send = send
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.error: ApiError | None = None

    async def run(self) -> None:
        try:
            with self._scope, suppress(Broken):  # the answer, or its absence, says why
                await self._send()
        except ApiError as exc:
            self.error = exc
        except Exception:  # no request may end the nursery that all share
            logger.exception("request not passed on")
            self.error = ApiError(500, "the request cannot be passed on; see the daemon's log")
        finally:
            self._ended.set()

    async def wait_failed(self) -> None:
        await self._ended.wait()
        if self.error is None:
            await trio.sleep_forever()

    async def stop(self) -> None:
        self._scope.cancel()
        await self._ended.wait()


def _after(first: bytes, body: Body) -> Body:
    ahead = [first]

    async def receive() -> bytes:
        return ahead.pop() if ahead else await body.receive()

    return Body(receive)


async def _answer(
    request: Request, head: Head, upstream: Upstream, close: Callable[[], Awaitable[None]]
) -> Answer:
    """Raises Broken."""
    fields = {name.lower(): value for name, value in head.headers}
    headers, type_ = end_to_end(head.headers), fields.get("content-type", "")
    is_framed = "content-length" in fields or "transfer-encoding" in fields
    # Docker's attach and exec also take the connection over for a client that asks for no upgrade.
    if head.is_upgraded or (not is_framed and type_ in (RAW, MULTIPLEXED) and head.status == 200):

        async def join(client: RawStream) -> None:
            await splice(client, upstream.raw())

        others = tuple(one for one in headers if one[0].lower() != "content-type")
        return Upgraded(join, type_, close, fields.get("upgrade", "tcp"), others)
    has_body = head.status not in (204, 304) and request.method != "HEAD"
    if not has_body or int(fields.get("content-length", WHOLE_BYTES_MAX + 1)) <= WHOLE_BYTES_MAX:
        pieces = []
        while has_body and (piece := await upstream.receive()):
            pieces.append(piece)
        await close()
        return Response(head.status, b"".join(pieces), headers)

    async def produce(send: Send) -> None:
        try:
            while piece := await upstream.receive():
                await send(piece)
        except Broken as exc:
            raise ApiError(502, f"the daemon's answer broke off: {exc}") from None

    return Streamed(head.status, produce, headers, close, reads_body=True)


def compressed[A: Answer](answer: A) -> A:
    """Return *answer* with gzip if it is JSON: a list of tasks shrinks to a tenth."""
    if values_of(answer.headers, "content-type") != ["application/json"]:
        return answer
    headers: Headers = (*answer.headers, ("Content-Encoding", "gzip"))
    if isinstance(answer, Response) and len(answer.body) >= COMPRESS_FROM_BYTES:
        return replace(answer, body=zlib.compress(answer.body, 1, wbits=31), headers=headers)
    if isinstance(answer, Streamed):
        inner, packer = answer.produce, zlib.compressobj(1, wbits=31)

        async def produce(send: Send) -> None:
            await inner(lambda data: send(packer.compress(data) + packer.flush(zlib.Z_SYNC_FLUSH)))
            await send(packer.flush())

        return replace(answer, produce=produce, headers=headers)
    return answer
