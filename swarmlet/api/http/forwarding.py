"""Forwards a call to another node unchanged, with its streams and upgrades.

The client sees what that node answered: the leader, or the one that has the container. When it
cannot be reached the client sees why, and whether the change that it asked for may have been made.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from swarmlet.api.backend import ELECTION_SECONDS, LocalNode, LocalState, LocalStatus
from swarmlet.api.http.callers import write_caller
from swarmlet.api.http.idempotency import Tries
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
from swarmlet.http.upstream import (
    CALL_ROUND_TRIPS,
    FORWARDED,
    Broken,
    Head,
    Unusable,
    Upstream,
    end_to_end,
    fetch,
)
from swarmlet.manager.errors import ControlError, Unavailable, Unclear
from swarmlet.model import NodeId, Role
from swarmlet.streams.splice import splice
from swarmlet.util.numerals import is_number
from swarmlet.util.waiting import Stopped, leaf_of, run_unless, wait_any

#: How long a leader is waited for where no majority is known to elect one, and
#: the pause between two tries.
RETRY_SECONDS, RETRY_PAUSE = 5.0, 0.25
#: What long lines add to an election: its timeout, its two rounds, and the first entry.
ELECTION_ROUND_TRIPS = 12
#: Seconds that a leader has for its answer even if it hands over meanwhile.
REPLACED_AFTER = 1.0
#: Leaders that may be lost while one request waits.
BREAKS_MAX = 3
#: The leader's time to answer: it waits for the managers to agree.
ANSWER_SECONDS = 60.0
#: The time of a container's node to answer: a container may take long to stop.
NODE_ANSWER_SECONDS = 3600.0
#: For a slow process on another node to read what its client has left behind.
LEFT_INPUT_SECONDS = 60.0
UNCLEAR = "the change may have been made or not; look, and repeat it if it is not there"


async def forward(
    request: Request,
    node: LocalNode,
    *,
    to: NodeId | None = None,
    target: str = "",
    tries: Tries | None = None,
) -> Answer:
    """Hand *request* to node *to*, or to the leader, and return its answer.

    While no leader answers, a call is tried again for a moment if nothing of it was sent yet, if it
    only reads, or if it is a change with *tries*: the next leader knows the outcome of that.
    *target* takes the place of the request's own.

    Raises:
        Unavailable: no node answers, and why. Unclear, if a change may have been made.
    """
    whom = "the leader" if to is None else f"node {to}"
    time_limit = ANSWER_SECONDS if to is None else NODE_ANSWER_SECONDS
    deadline = trio.current_time() + (RETRY_SECONDS if to is None else 0.0)
    elected_by = (
        trio.current_time() + ELECTION_SECONDS + ELECTION_ROUND_TRIPS * node.round_trip(None)
    )
    repeatable, breaks, unreached = tries is not None or _only_looks(request), 0, False
    looks = _only_looks(request) and not {"content-length", "transfer-encoding"} & {
        *request.headers
    }
    refused = False
    while True:
        if tries is not None:
            request = await tries.next()
        began = trio.current_time()
        try:
            upstream = Upstream(await node.dial_api(to, looks=looks))
        except Unavailable as exc:
            if to is None and not unreached and trio.current_time() - began > RETRY_SECONDS / 2:
                # A leader that lost its power costs the whole timeout of one try. Not always of
                # the first: connections that were being made break at once.
                unreached, deadline = True, trio.current_time() + RETRY_SECONDS
            if to is None and node.status.has_majority:
                deadline = max(deadline, min(trio.current_time() + RETRY_SECONDS, elected_by))
            if trio.current_time() >= deadline:
                if tries is not None and tries.unclear:
                    raise Unclear(tries.unclear) from exc
                raise
            await trio.sleep(RETRY_PAUSE)
            continue
        try:
            ask = partial(_ask, request, node, upstream, target or request.target, time_limit)
            head = await (_while_it_leads(node, ask) if to is None and repeatable else ask())
            if to is None and head.status == Unavailable.status and not refused:
                # The wait for this leader may have used the time up, and now it hands over.
                refused, deadline = True, trio.current_time() + RETRY_SECONDS
            is_late = trio.current_time() >= deadline
            # The node that was asked does not lead any more.
            if not repeatable or is_late or head.status not in (Unavailable.status, Unclear.status):
                if tries is not None and tries.unclear and head.status == Unavailable.status:
                    raise Unclear(tries.unclear)
                return await _relay(head, upstream, whom)
            if tries is not None and head.status == Unclear.status:
                tries.unclear = f"the leader was lost: {UNCLEAR}"
        except _AnswerLost as lost:
            await upstream.aclose()
            advice = "; try again in a moment" if _only_looks(request) else f": {UNCLEAR}"
            text = f"{whom} went away before it answered ({lost}){advice}"
            breaks += 1
            if to is not None or not repeatable or breaks > BREAKS_MAX:
                raise (Unavailable if _only_looks(request) else Unclear)(text) from lost
            if tries is not None:
                tries.unclear = text
            deadline = trio.current_time() + RETRY_SECONDS  # another one is being elected
        except BaseException:
            with trio.CancelScope(shield=True):
                await upstream.aclose()
            raise
        await upstream.aclose()
        await trio.sleep(RETRY_PAUSE)


async def ask_over(stream: trio.abc.Stream, request: Request, node: LocalNode, whom: str) -> Answer:
    """Send *request* once over *stream*, which the answer then owns. Raises Unavailable."""
    upstream = Upstream(stream)
    try:
        head = await _ask(request, node, upstream, request.target, NODE_ANSWER_SECONDS)
        if request.method == "HEAD":  # its Content-Length is not that of a body
            await upstream.aclose()
            return Response(head.status, b"", end_to_end(head.headers))
        return await _relay(head, upstream, whom)
    except BaseException as exc:
        with trio.CancelScope(shield=True):
            await upstream.aclose()
        if isinstance(exc, _AnswerLost):
            raise Unavailable(f"{whom} went away before it answered ({exc})") from None
        raise


async def look_at_leader(
    node: LocalNode, target: str, *, seconds: float, bytes_max: int
) -> tuple[int, Any]:
    """GET *target* from the leader. Return status and JSON, or (0, None) without a usable answer.

    It waits up to *seconds*, and longer on slow lines. During an election it keeps trying, because
    callers treat a missing answer as "not found".
    """
    with trio.move_on_after(seconds + CALL_ROUND_TRIPS * node.round_trip(None)):
        while True:
            try:
                stream = await node.dial_api(None, looks=True)
                ask = partial(fetch, stream, target, bytes_max=bytes_max)
                status, document = await _while_it_leads(node, ask)
                if status != Unavailable.status:
                    return status, document
            except Unusable:
                break
            except ControlError, OSError, Broken, _AnswerLost:
                pass
            if not _expects_leader(node.status):
                break
            await trio.sleep(RETRY_PAUSE)
    return 0, None


def _expects_leader(here: LocalStatus) -> bool:
    return here.has_majority or (here.role is Role.WORKER and here.state is LocalState.ACTIVE)


async def _while_it_leads[T](node: LocalNode, ask: Callable[[], Awaitable[T]]) -> T:
    """Wait for the leader's answer. One that has lost its power or its cable never hangs up.

    Raises _AnswerLost, and what *ask* does.
    """
    asked = _way_to_leader(node.status)

    def is_replaced() -> bool:
        return asked is not None and _way_to_leader(node.status) not in (asked, None)

    try:
        return await run_unless(ask, is_replaced, every=RETRY_PAUSE, after=REPLACED_AFTER)
    except Stopped:
        raise _AnswerLost("another manager leads now, or an address has changed") from None


def _way_to_leader(here: LocalStatus) -> tuple[str, ...] | None:
    """The leader and both addresses: a connection from or to an old one is dead, and silent."""
    if here.leader is None:
        return None
    return here.leader, here.address, *(m.address for m in here.managers if m.node == here.leader)


class _AnswerLost(Exception):
    """No answer will come on this connection."""


def _only_looks(request: Request) -> bool:
    return request.method in ("GET", "HEAD")


async def _ask(
    request: Request, node: LocalNode, upstream: Upstream, target: str, time_limit: float
) -> Head:
    headers: Headers = (
        *end_to_end(tuple(request.headers.items())),
        (FORWARDED, str(node.status.node_id)),
        *write_caller(request.caller),
    )
    try:
        with trio.fail_after(time_limit) as scope:
            body = request.body.renewing(scope, time_limit)
            if request.method == "PUT":
                return await upload(upstream, target, headers, body)
            return await upstream.request(
                request.method, target, headers=headers, body=body, upgrade=request.wants_upgrade
            )
    except (Broken, trio.TooSlowError) as exc:
        raise _AnswerLost(exc) from exc


async def upload(upstream: Upstream, target: str, headers: Headers, body: Body) -> Head:
    """PUT *body*, and stop as soon as the other node refuses it. Raises Broken.

    That node does not read a long archive to its end. It closes the connection, and a refusal that
    was not read by then is lost.
    """

    async def send() -> None:
        with suppress(Broken):  # the answer, or its absence, says why
            await upstream.send_request(
                "PUT",
                target,
                headers=headers,
                body=body,
                upgrade=False,
                host="swarmlet",
                length=None,
            )

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            head = await upstream.receive_head()
            if head.status >= 400:
                nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        raise leaf_of(group) from None
    return head


async def _relay(head: Head, upstream: Upstream, whom: str) -> Answer:
    headers = end_to_end(head.headers)
    if head.is_upgraded:
        type_ = next(iter(values_of(headers, "content-type")), "")

        async def bear_pauses(client: RawStream) -> None:
            """`exec -i db psql < dump` reads nothing while it builds an index."""
            await upstream.allow_pause()
            await client.wait_hung_up()
            await trio.sleep(LEFT_INPUT_SECONDS)

        async def join(client: RawStream) -> None:
            await wait_any([partial(splice, client, upstream.raw()), partial(bear_pauses, client)])

        return Upgraded(join, type_ or "application/vnd.docker.raw-stream", upstream.aclose)
    if _length(head) <= WHOLE_BYTES_MAX:
        chunks = []
        try:
            with trio.fail_after(ANSWER_SECONDS):
                while chunk := await upstream.receive():
                    chunks.append(chunk)
        except (Broken, trio.TooSlowError) as exc:
            raise _AnswerLost(f"the answer of {whom} broke off ({exc}); try again") from exc
        await upstream.aclose()
        return Response(head.status, b"".join(chunks), headers)

    async def produce(send: Send) -> None:
        try:
            while chunk := await upstream.receive():
                await send(chunk)
        except Broken as exc:
            raise ApiError(503, f"the answer of {whom} broke off: {exc}") from exc

    return Streamed(head.status, produce, headers, upstream.aclose)


def _length(head: Head) -> int:
    """The length that the answer names; more than any if it names none."""
    for value in values_of(head.headers, "content-length"):
        if is_number(value):
            return int(value)
    return 0 if head.status in (204, 304) else WHOLE_BYTES_MAX + 1
