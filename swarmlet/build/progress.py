"""The progress events of a build, and their form in the stream of Docker's classic builder. Pure.

Each API writes it in its own form: Docker's classic stream, or for our own command
line an object a line.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, TypeAlias

from swarmlet.build.errors import DockerfileError, StepFailed
from swarmlet.files.urls import hide_logins
from swarmlet.images.reference import Digest
from swarmlet.util.numerals import SHORT_ID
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


# Docker's stream of a build, as its classic builder writes it.
#
# Steps are told in the order of the Dockerfile, though stages are built side by side: what comes
# too early waits here for its turn.


#: Characters of output that wait for one step's turn; of more the beginning is left out.
WAITING_MAX = 1 << 20


class Classic:
    """Mutable: takes the events of one build. *quiet*: steps are told only if it fails."""

    def __init__(self, *, quiet: bool = False) -> None:
        self._quiet = quiet
        self._vertices: dict[int, Vertex] = {}
        self._waiting: dict[int, deque[str]] = {}
        self._ended: set[int] = set()
        self._known: set[str] = set()  # stages whose last work came from the cache
        self._turn = 1
        self._withheld: deque[str] = deque()
        self._withheld_characters = 0

    def take(self, event: Event) -> list[dict[str, Any]]:
        """Return the messages that *event* brings."""
        lines = self._lines_of(event)
        if not self._quiet:
            return lines
        for line in lines:
            self._withheld.append(line["stream"])
            self._withheld_characters += len(line["stream"])
        while self._withheld_characters > WAITING_MAX and len(self._withheld) > 1:
            self._withheld_characters -= len(self._withheld.popleft())
        return []

    def _lines_of(self, event: Event) -> list[dict[str, Any]]:
        match event:
            case Noted(text):
                return [_line(f"{text}\n")]
            case Planned(vertices):
                self._vertices |= {vertex.number: vertex for vertex in vertices}
                return []
            case Began(number):
                text = self._vertices[number].shown
                return self._tell(number, f"Step {number}/{len(self._vertices)} : {text}\n")
            case Said(number, output):
                return self._tell(number, output.decode(errors="replace"))
            case Ended(number, cached, error):
                if error:  # nothing comes after it, so it need not wait
                    return [_line(text) for text in self._waiting.pop(number, ())]
                told = (
                    self._tell(number, " ---> Using cache\n") if self._knew(number, cached) else []
                )
                self._ended.add(number)
                return [*told, *self._go_on()]

    def _knew(self, number: int, cached: bool) -> bool:
        """Whether Docker would have had the step in its cache; an ENV after a known RUN, too."""
        vertex = self._vertices[number]
        if vertex.work:
            (self._known.add if cached else self._known.discard)(vertex.stage)
        return vertex.stage in self._known

    def _tell(self, number: int, text: str) -> list[dict[str, Any]]:
        if number == self._turn:
            return [_line(text)]
        waiting = self._waiting.setdefault(number, deque())
        waiting.append(text)
        while sum(map(len, waiting)) > WAITING_MAX and len(waiting) > 1:
            waiting.popleft()
        return []

    def _go_on(self) -> Iterator[dict[str, Any]]:
        while self._turn in self._ended:
            self._turn += 1
            yield from (_line(text) for text in self._waiting.pop(self._turn, ()))

    def succeed(self, id_: Digest, names: tuple[str, ...]) -> list[dict[str, Any]]:
        """Return the last messages of a build that made the image *id_*."""
        if self._quiet:
            return [_line(f"{id_}\n")]
        tagged = [_line(f"Successfully tagged {name}\n") for name in names]
        short = id_.removeprefix("sha256:")[:SHORT_ID]
        return [{"aux": {"ID": id_}}, _line(f"Successfully built {short}\n"), *tagged]

    def fail(self, error: Exception) -> list[dict[str, Any]]:
        """Return the last messages of a build that failed: why, and the lines of its Dockerfile."""
        text, code = str(error), 1
        if isinstance(error, StepFailed):
            text, code = error.text, error.code
        if isinstance(error, DockerfileError):
            text = "\n".join((text, *error.excerpt))
        why = {"errorDetail": {"code": code, "message": text}, "error": text}
        return [*map(_line, self._withheld), why]


def _line(text: str) -> dict[str, Any]:
    return {"stream": text}
