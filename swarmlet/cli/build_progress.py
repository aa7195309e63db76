"""Shows the progress of a build: as lines in a pipe, or as a tree on a terminal. Pure.

The events are those of `POST /swarmlet/build` (build/progress.py); the look is BuildKit's.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.util.texts import printable

#: Lines of output below a step that runs, and characters of a line.
LAST_LINES = 6
LINE_CHARACTERS = 200


class Row:
    """A step, while it waits, runs or has ended."""

    def __init__(self, number: int, title: str) -> None:
        self.number = number
        self.title = title
        self.began: float | None = None
        self.ended: float | None = None
        self.cached = False
        self.error = ""
        self.rest = ""  # of a line that has not ended
        self.last: deque[str] = deque(maxlen=LAST_LINES)


class Tree:
    """Mutable: takes the events of one build, each with the seconds since it began."""

    def __init__(self) -> None:
        self._rows: dict[int, Row] = {}  # by the event's number: only what takes time
        self._notes: list[str] = []

    def take(self, event: Mapping[str, Any], now: float) -> list[str]:
        """Return the lines that tell *event* where nothing can be drawn again."""
        if "noted" in event:
            self._notes.append(event["noted"])
            return [event["noted"]]
        if "planned" in event:
            for number, title in event["planned"].items():
                self._rows[int(number)] = Row(len(self._rows) + 1, title)
            return []
        kind = next((kind for kind in ("began", "said", "ended") if kind in event), "")
        row = self._rows.get(event[kind]) if kind else None
        if row is None:
            return []
        if kind == "began":
            row.began = now
            return [f"#{row.number} {row.title}"]
        began = row.began or 0.0
        if kind == "said":
            *lines, row.rest = (row.rest + event["output"]).split("\n")
            row.last += lines
            return [f"#{row.number} {now - began:.3f} {line}" for line in lines]
        row.ended, row.cached, row.error = now, event["cached"], event["error"]
        left = [f"#{row.number} {now - began:.3f} {row.rest}"] if row.rest else []
        if row.error:
            return [*left, f"#{row.number} ERROR: {row.error}"]
        done = "CACHED" if row.cached else f"DONE {now - began:.1f}s"
        return [*left, f"#{row.number} {done}", ""]

    def draw(self, now: float, width: int, height: int) -> list[str]:
        """Return the tree as it is now; what does not fit is left out above."""
        rows = list(self._rows.values())
        ended = sum(row.ended is not None for row in rows)
        head = f"[+] Building {now:.1f}s ({ended}/{len(rows)})"
        lines = [_wide(f" => {note}", "", width) for note in self._notes]
        for row in rows:
            if row.began is None:
                continue
            mark = "ERROR " if row.error else "CACHED " if row.cached else ""
            seconds = (row.ended if row.ended is not None else now) - row.began
            lines.append(_wide(f" => {mark}{row.title}", f"{seconds:.1f}s", width))
            if row.ended is None:
                lines += [_wide(f" => => {line}", "", width) for line in row.last]
        return [head, *lines[-max(1, height - 2) :]]


def _wide(text: str, end: str, width: int) -> str:
    """*text* in one line, with *end* at its right."""
    room = max(10, width - len(end) - 1)
    text = printable(text[:LINE_CHARACTERS])
    return f"{text[:room]:<{room}}{end}" if end else text[:room]


def tell_failure(failure: Mapping[str, Any]) -> Iterator[str]:
    """Yield what a failed step said last, and the lines of the Dockerfile that it is about."""
    if failure["output"]:
        yield "------"
        yield from failure["output"]
        yield "------"
    if failure.get("excerpt"):
        yield f"{failure['file']}:"
        yield from failure["excerpt"]
