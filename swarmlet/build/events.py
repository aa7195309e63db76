"""What a build tells while it goes on. Pure.

Each API writes it in its own form: Docker's classic stream (classic.py), or for our own command
line an object a line.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeAlias

from swarmlet.build.errors import DockerfileError, StepFailed
from swarmlet.files.urls import hide_logins
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Vertex:
    """One instruction of the plan. Only those that are *work* take time."""

    number: int
    stage: str
    text: str
    work: bool

    @property
    def shown(self) -> str:
        return hide_logins(self.text)


def titles(vertices: Sequence[Vertex]) -> dict[int, str]:
    """Return what those that are work are called, such as "[kitchen 2/4] RUN make"."""
    works = [vertex for vertex in vertices if vertex.work]
    counts = Counter(vertex.stage for vertex in works)
    places: Counter[str] = Counter()
    found = {}
    for vertex in works:
        places[vertex.stage] += 1
        place = f"{places[vertex.stage]}/{counts[vertex.stage]}"
        # Of a build for several platforms each has a plan of its own, and stages say which.
        name = f"{vertex.stage} {place}" if len(counts) > 1 or "/" in vertex.stage else place
        found[vertex.number] = f"[{name}] {vertex.shown}"
    return found


@dataclass(frozen=True, slots=True)
class Noted:
    """Something to know that belongs to no step."""

    text: str


@dataclass(frozen=True, slots=True)
class Planned:
    """What will be done, in the order of the Dockerfile."""

    vertices: tuple[Vertex, ...]


@dataclass(frozen=True, slots=True)
class Began:
    number: int


@dataclass(frozen=True, slots=True)
class Said:
    """Output of a step's command, as it came."""

    number: int
    output: bytes


@dataclass(frozen=True, slots=True)
class Ended:
    """*cached*: it was not done again. *error*: why it failed."""

    number: int
    cached: bool = False
    error: str = ""


Event: TypeAlias = Noted | Planned | Began | Said | Ended
Tell: TypeAlias = Callable[[Event], Awaitable[None]]


def write_event(event: Event) -> dict[str, Any]:
    match event:
        case Noted(text):
            return {"noted": text}
        case Planned(vertices):
            return {"planned": titles(vertices)}
        case Began(number):
            return {"began": number}
        case Said(number, output):
            return {"said": number, "output": output.decode(errors="replace")}
        case Ended(number, cached, error):
            return {"ended": number, "cached": cached, "error": error}


def write_failure(error: Exception) -> dict[str, Any]:
    """Return the last object of a build that failed."""
    document: dict[str, Any] = {"error": str(error), "code": 1, "output": []}
    if isinstance(error, DockerfileError):
        document |= {"file": error.file, "excerpt": list(error.excerpt)}
    if isinstance(error, StepFailed):
        document |= {"code": error.code, "output": list(error.output)}
    return document
