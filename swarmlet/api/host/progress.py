"""Answers that tell how far a pull, a push or a load is."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeAlias

import trio

from swarmlet.api.http.call import Call
from swarmlet.api.http.router import as_api_error
from swarmlet.http.exchange import Answer, ApiError, Send, Streamed, as_json

JSON_STREAM = (("Content-Type", "application/json"),)
#: Seconds between two reports of a pull's progress.
PROGRESS_SECONDS = 0.25
#: How long the rest of a refused upload is read.
DRAIN_SECONDS = 30.0

#: Takes lines for the client.
Say: TypeAlias = Callable[[Iterable[dict[str, Any]]], None]


def json_line(line: dict[str, Any]) -> bytes:
    """One message of Docker's streams."""
    return as_json(line) + b"\r\n"


def progress(
    call: Call,
    take: Callable[[Say], Awaitable[None]],
    first: dict[str, Any] | None = None,
    tell: Callable[[], list[dict[str, Any]]] = list,
    *,
    may_refuse: bool = False,
) -> Answer:
    """Docker's stream of JSON lines, in which an error is a line as well.

    While *take* works, *tell* says how far it is; what has not changed is not sent again.
    What *take* says itself is sent meanwhile, too, and before its error.
    With *may_refuse*, an error before any progress is the answer's status: many clients read
    nothing else.
    """

    async def produce(send: Send) -> None:
        waiting = [first] if first is not None else []
        has_begun = not may_refuse
        said: list[dict[str, Any]] = []
        told: list[dict[str, Any]] = []
        error: ApiError | None = None

        async def send_lines(lines: Iterable[dict[str, Any]]) -> None:
            nonlocal waiting, has_begun
            lines, waiting, has_begun = [*waiting, *lines], [], True
            for line in lines:
                await send(json_line(line))

        def say(lines: Iterable[dict[str, Any]]) -> None:
            for line in lines:
                # A report stands for one line only: the next tag of a push may say the same.
                if line in told:
                    told.remove(line)
                else:
                    said.append(line)

        async def work(done: trio.Event) -> None:
            nonlocal error
            try:
                await take(say)
            except Exception as exc:
                error = as_api_error(exc, call.request)
                await drain(call)
            done.set()

        async def send_news() -> None:
            nonlocal told
            now = tell()
            news, told = [*said, *(line for line in now if line not in told)], now
            said.clear()
            if news:
                await send_lines(news)

        if has_begun:
            await send_lines(())
        done = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work, done)
            while not done.is_set():
                with trio.move_on_after(PROGRESS_SECONDS):
                    await done.wait()
                await send_news()
        await send_news()
        if error is None:
            await send_lines(())  # the first line, if nothing else was said
        elif has_begun:
            await send_lines([{"errorDetail": {"message": str(error)}, "error": str(error)}])
        else:
            raise error

    # The head waits for the first line, as Docker's: some clients stop sending when it comes.
    return Streamed(200, produce, JSON_STREAM, reads_body=True, may_refuse=True)


async def drain(call: Call) -> None:
    """Read what the client still sends: most read the answer only when all is sent.

    Our own reads it as soon as the connection closes, so an endless upload is refused at once.
    Through TLS that closing could cost it the answer.
    """
    request = call.request
    if not request.is_of_own_cli or request.peer is not None or request.address:
        await read_rest(call)


async def read_rest(call: Call) -> None:
    with trio.move_on_after(DRAIN_SECONDS), contextlib.suppress(ApiError):
        while await call.request.body.receive():
            pass
