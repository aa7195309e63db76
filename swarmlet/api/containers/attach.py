"""`docker attach` and `docker run`: the streams of a container's own process, by an upgrade."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial

import trio

from swarmlet.api.containers.lookup import find_container, tell
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.engine.container import Attacher
from swarmlet.engine.errors import NoSuch
from swarmlet.http.exchange import Answer, ApiError, RawStream, Upgraded
from swarmlet.http.websocket import WebSocketStream, accept
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.sessions import Session
from swarmlet.util.waiting import wait_any
lazy from swarmlet.api.containers.logoptions import LogOptions, write_entries
lazy from swarmlet.api.containers.streams import Wanted, carry, read_keys
lazy from swarmlet.docker.multiplexing import content_type
lazy from swarmlet.engine.lookup import Found
lazy from swarmlet.runtime.logs.follow import read_pieces
lazy from swarmlet.runtime.logs.reader import LogEnd, end_of


async def attach_websocket(call: Call) -> Answer:
    """The same for a browser: a message for each piece of output, without Docker's frames."""
    headers = accept(call.request)
    # Older clients do not choose: they get all three streams, and the oldest get them as text.
    everything, as_text = call.request.is_before(1, 42), call.request.is_before(1, 28)
    attached = await attach_container(call, framed=False, everything=everything)
    assert isinstance(attached, Upgraded)

    async def run(raw: RawStream) -> None:
        socket = WebSocketStream(raw, as_text=as_text)
        await attached.run(socket)
        await socket.send_eof()

    return Upgraded(run, "", attached.close, protocol="websocket", headers=headers)


async def attach_container(call: Call, *, framed: bool = True, everything: bool = False) -> Answer:
    """Attach; if the container was not started yet, to its next run, from the first byte.

    *framed*: without a terminal the outputs come in frames, which tell them apart.
    *everything*: input and both outputs, whatever the query says.
    """
    found = find_container(call.node, call.params["id"])
    query = call.request.query
    keys = read_keys(query.text("detachKeys"))
    if found.status == "paused":
        raise ApiError(409, f"Container {found.id} is paused. Unpause the container before attach")
    wants_logs, wants_stream = query.flag("logs"), query.flag("stream")
    open_stdin, once = _input_of(found)
    stdin, stdout, stderr = (everything or query.flag(n) for n in ("stdin", "stdout", "stderr"))
    wanted = Wanted(
        stdin=stdin and open_stdin and wants_stream,
        stdout=stdout,
        stderr=stderr,
        # Others may go on typing, unless it was said that one input is all there is.
        ends_input=once and stdin,
        detaches_at_end=query.flag("detachAtEnd"),  # our own, for swarmlet/addons/cri
        keys=keys if found.config.tty else b"",
        framed=framed and not found.config.tty,
        only_watches=found.runs,
    )
    session = attacher = end = None
    if wants_stream and (found.runs or call.node.engine.is_launching(found.container)):
        session = await _attach(call, found, after_log=wants_logs)
    elif wants_stream:
        # Before the head of the answer is out: the client starts the container when it has that.
        attacher = call.node.engine.attach_ahead(found.container)
    if session is not None:
        end = session.log_end
    elif wants_logs and wants_stream:
        # Twice: a start may be moving it from one path to the other, and back.
        end = end_of(*_log_paths(call, found) * 2)

    async def replay(raw: RawStream) -> None:
        if end is not None or (wants_logs and not wants_stream):
            await _replay(call, found, wanted, raw, end)

    async def wait_for_start(attacher: Attacher) -> None:
        nonlocal session
        with suppress(NoSuch):  # it was removed, or its start has failed
            session = await attacher.wait()

    async def run(raw: RawStream) -> None:
        first = partial(replay, raw) if session is not None else None
        if first is None:
            await replay(raw)
        if attacher is not None:
            # What a client has sent before it left is still the container's input.
            leaving = () if wanted.stdin else (raw.wait_hung_up,)
            await wait_any((partial(wait_for_start, attacher), *leaving))
        if session is not None:
            tell(call.node, found, "attach")
            await _follow(call, found, session, wanted, raw, first)

    async def close() -> None:
        if end is not None:
            end.close()
        if (held := attacher or session) is not None:
            await held.aclose()

    return Upgraded(run, content_type(call.request.version, terminal=found.config.tty), close)


async def _attach(call: Call, found: Found, *, after_log: bool) -> Session | None:
    """None if it has just ended: then all of its output is in the log."""
    try:
        return await call.node.supervisor.attach(found.id, after_log=after_log)
    except RuntimeFailure as failure:
        if failure.errno != errno.ESRCH:
            raise
        return None


async def _follow(
    call: Call,
    found: Found,
    session: Session,
    wanted: Wanted,
    raw: RawStream,
    first: Callable[[], Awaitable[None]] | None,
) -> None:
    try:
        if await carry(raw, session, wanted, first) is None:
            tell(call.node, found, "detach")
    except* RuntimeFailure:
        pass  # it was removed, or its start has failed: its streams are over


def _input_of(found: Found) -> tuple[bool, bool]:
    """Whether it takes input, and whether that ends with the first client that gives any."""
    config = found.config
    return config.open_stdin, config.stdin_once and not config.tty


def _log_paths(call: Call, found: Found) -> tuple[str, str]:
    """Where its log is, and where that is kept between two runs."""
    engine = call.node.engine
    return engine.log_path(found.record), str(engine.starter.saved_log(found.record).path)


async def _replay(
    call: Call, found: Found, wanted: Wanted, raw: RawStream, end: LogEnd | None
) -> None:
    path, aside = _log_paths(call, found)
    log = read_pieces(
        path, aside=aside, end=end, stdout=wanted.stdout, stderr=wanted.stderr, timed=False
    )
    async with aclosing(log) as pieces:
        async for piece in pieces:
            await raw.send_all(write_entries(LogOptions(), piece, {}, terminal=not wanted.framed))
    await trio.lowlevel.checkpoint()


ROUTES = (
    Route("POST", "/containers/{id}/attach", on_any_node(attach_container), Right.NODE),
    # Not of other nodes: between nodes only Docker's own upgrade is passed on.
    Route("GET", "/containers/{id}/attach/ws", attach_websocket, Right.NODE),
)
