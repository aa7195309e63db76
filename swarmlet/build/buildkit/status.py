"""Reports a build's steps and lint warnings in BuildKit's messages. Pure but for the clock."""

from __future__ import annotations

import hashlib
import time
from collections import deque
from collections.abc import Sequence
from typing import Any

from swarmlet.build.buildkit.protocol import control
from swarmlet.build.lint import Hint
from swarmlet.build.progress import Began, Ended, Event, Noted, Planned, Said, titles

#: Bytes of commands' output that wait for a slow client, and about what each message adds to them.
WAITING_BYTES_MAX = 4 << 20
MESSAGE_OVERHEAD = 100
CLIPPED = b"\n[output clipped: the command writes faster than the client reads]\n"


class Status:
    """Mutable: makes a StatusResponse of each event."""

    def __init__(self, ref: str) -> None:
        self._ref = ref
        self._vertices: dict[int, Any] = {}
        self._notes = 0

    def take(self, event: Event) -> Any | None:
        """Return the message; None for events that clients do not get."""
        moment = now()
        match event:
            case Noted(text):
                self._notes += 1
                vertex = self._vertex(-self._notes, text)
                vertex.started.CopyFrom(moment)
                vertex.completed.CopyFrom(moment)
                return control["StatusResponse"](vertexes=[vertex])
            case Planned(vertices):
                planned = {
                    number: self._vertex(number, title)
                    for number, title in titles(vertices).items()
                }
                self._vertices |= planned
                return control["StatusResponse"](vertexes=list(planned.values()))
            case Began(number) if vertex := self._vertices.get(number):
                vertex.started.CopyFrom(moment)
                return control["StatusResponse"](vertexes=[vertex])
            case Said(number, output) if vertex := self._vertices.get(number):
                log = control["VertexLog"](
                    vertex=vertex.digest, timestamp=moment, stream=1, msg=output
                )
                return control["StatusResponse"](logs=[log])
            case Ended(number, cached, error) if vertex := self._vertices.get(number):
                vertex.completed.CopyFrom(moment)
                vertex.cached, vertex.error = cached, error
                return control["StatusResponse"](vertexes=[vertex])
        return None

    def _vertex(self, number: int, name: str) -> Any:
        digest = hashlib.sha256(f"{self._ref} {number}".encode()).hexdigest()
        return control["Vertex"](digest=f"sha256:{digest}", name=name)


class Backlog:
    """The encoded StatusResponses that a client has not read yet.

    If there is too much output its older half is dropped, since the last lines explain a failure.
    As with BuildKit, a command never waits for the client.
    """

    def __init__(self) -> None:
        #: Each with the vertex whose output it is; "" for any other message.
        self._messages: deque[tuple[bytes, str]] = deque()
        self._output_bytes = 0

    def __bool__(self) -> bool:
        return bool(self._messages)

    def add(self, message: Any) -> None:
        self._messages.append(self._counted(message))
        if self._output_bytes > WAITING_BYTES_MAX:
            self._clip()

    def take(self) -> bytes:
        data, vertex = self._messages.popleft()
        if vertex:
            self._output_bytes -= len(data) + MESSAGE_OVERHEAD
        return data

    def clear(self) -> None:
        self._messages.clear()
        self._output_bytes = 0

    def _counted(self, message: Any) -> tuple[bytes, str]:
        data, vertex = message.SerializeToString(), message.logs[0].vertex if message.logs else ""
        if vertex:
            self._output_bytes += len(data) + MESSAGE_OVERHEAD
        return data, vertex

    def _clip(self) -> None:
        kept: list[tuple[bytes, str]] = []
        clipped: set[str] = set()
        while self._messages and self._output_bytes > WAITING_BYTES_MAX // 2:
            _, vertex = self._messages[0]
            data = self.take()
            if not vertex:
                kept.append((data, ""))
            elif vertex not in clipped:
                clipped.add(vertex)
                notice = control["StatusResponse"].FromString(data)
                notice.logs[0].msg = CLIPPED
                kept.append(self._counted(notice))
        self._messages.extendleft(reversed(kept))


def now() -> Any:
    seconds, nanos = divmod(time.time_ns(), 1_000_000_000)
    return control["Timestamp"](seconds=seconds, nanos=nanos)


# Hints for a client while it builds, in BuildKit's messages.


def warn_of(hints: Sequence[Hint]) -> Any:
    """Return the message that tells a client of *hints* while it builds."""
    return control["StatusResponse"](
        warnings=[
            control["VertexWarning"](
                level=1, short=f"{hint.rule}: {hint.text} (line {hint.line})".encode()
            )
            for hint in hints
        ]
    )
