"""Reports a build's steps and lint warnings in BuildKit's messages. Pure but for the clock."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Sequence
from typing import Any

from swarmlet.build.buildkit.protocol import control
from swarmlet.build.lint import Hint
from swarmlet.build.progress import Began, Ended, Event, Noted, Planned, Said, titles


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
