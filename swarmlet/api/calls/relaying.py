"""A web client's request to a container's server, and the answer back: for ingress and gateway.

Both directions go at the same time. A server may refuse an upload that it has not read, or answer
while it reads; whoever sends all of the request first waits for ever with such a one.
"""

from __future__ import annotations

import math
from contextlib import suppress

import trio

from swarmlet.api.calls.exchange import Begin, Headers, Request, values_of
from swarmlet.api.calls.upstream import Broken, Head, Upstream, end_to_end
from swarmlet.util.waiting import leaf_of


async def relay(
    request: Request,
    upstream: Upstream,
    begin: Begin,
    *,
    target: str,
    headers: Headers,
    host: str = "swarmlet",
    upgrade: str = "",
    seconds: float = math.inf,
) -> Head:
    """Pass on the request and its answer, unless that has ended HTTP; return the answer's head.

    *seconds* is how long the server may neither read nor begin its answer.

    Raises:
        Broken: the server's doing.
        trio.TooSlowError: *seconds* have passed.
        ApiError: the client's body is broken, or does not come.
    """
    waiting = trio.CancelScope(deadline=trio.current_time() + seconds)

    async def upload() -> None:
        with suppress(Broken):  # the answer says why, or that there is none
            await upstream.send_request(
                request.method,
                target,
                host=host,
                headers=headers,
                body=request.body.renewing(waiting, seconds),
                length=request.length,
                upgrade=upgrade,
            )

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(upload)
            with waiting:
                head = await upstream.receive_head()
            if waiting.cancelled_caught:
                raise trio.TooSlowError
            if not head.is_upgraded:
                send = await begin(head.status, _passed_on(head))
                while piece := await upstream.receive():
                    await send(piece)
            # A server that has agreed may still want the rest of the request.
            rest = seconds if head.status < 300 else 0
            nursery.cancel_scope.deadline = trio.current_time() + rest
    except ExceptionGroup as group:
        raise leaf_of(group) from None
    return head


def _passed_on(head: Head) -> Headers:
    """With its length: browsers show their progress by it, and it is all that HEAD is asked for."""
    lengths = values_of(head.headers, "content-length")
    if not lengths or values_of(head.headers, "transfer-encoding"):
        return end_to_end(head.headers)
    return (*end_to_end(head.headers), ("Content-Length", lengths[0]))
