"""The standard streams of a command that runs for many sites at once, each in its own thread."""

from __future__ import annotations

import io
import json
import os
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from typing import IO, TYPE_CHECKING, Any

from swarmlet.cli.output import show, show_documents

if TYPE_CHECKING:
    from swarmlet.cli.output import Columns, Row

#: Output without a line's end is passed on at this length. So much is held back to be sorted.
LINE_BYTES_MAX, HELD_BYTES_MAX = 1 << 20, 4 << 20
#: By the name of the stream, what gives that of the site for which this thread works.
OWN_STREAMS = ContextVar[Mapping[str, Callable[[], IO[str]]]]("streams", default=frozendict())


class PerThread:
    """Takes the place of one of the streams of `sys`."""

    def __init__(self, name: str) -> None:
        self._name, self.shared = name, getattr(sys, name)

    def __getattr__(self, attribute: str) -> Any:
        own = OWN_STREAMS.get().get(self._name)
        if own and attribute == "isatty":  # without opening it: standard input may never end
            return lambda: False
        return getattr(own() if own else self.shared, attribute)


class Lines(io.RawIOBase):
    """Passes what is written on in whole lines."""

    def __init__(self, take: Callable[[bytes], None]) -> None:
        self._take, self._rest = take, b""
        self._pipe: tuple[int, threading.Thread] | None = None

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        lines, end, self._rest = (self._rest + bytes(data)).rpartition(b"\n")
        if end:
            self._take(lines)
        if len(self._rest) > LINE_BYTES_MAX:
            self.write(b"\n")
        return len(data)

    def fileno(self) -> int:
        """`exec` and `run` write to a descriptor."""
        if self._pipe is None:
            reading, writing = os.pipe()
            self._pipe = writing, threading.Thread(target=self._read, args=(reading,), daemon=True)
            self._pipe[1].start()
        return self._pipe[0]

    def _read(self, descriptor: int) -> None:
        while data := os.read(descriptor, 1 << 16):
            self.write(data)
        os.close(descriptor)

    def close(self) -> None:
        if pipe := self._pipe:
            self._pipe = None
            os.close(pipe[0])
            pipe[1].join()
        if self._rest:
            self.write(b"\n")
        super().close()


class SiteStream(io.TextIOWrapper):
    """output.py gives it tables and documents as data, so that those of all sites become one."""

    def __init__(self, merger: Merger, site: str, name: str, post: Callable[..., None]) -> None:
        lines = Lines(partial(post, merger.add_lines, site, name))
        super().__init__(io.BufferedWriter(lines), encoding="utf-8", errors="replace")
        self._add, self._site = partial(post, merger.add_rows), site

    def merge(self, rows: Sequence[Row], columns: Columns | None, format_: str) -> bool:
        """Documents have no *columns*. False if it is to be printed as lines with a prefix."""
        if format_.startswith(("table ", "table{{")) and ".Site" not in format_:
            format_ = "table {{.Site}}\t" + format_.removeprefix("table").lstrip(" ")
        is_merged = format_ in ("", "table", "json") or ".Site" in format_
        if is_merged := is_merged and all(isinstance(row, Mapping) for row in rows):
            columns = None if columns is None else (("SITE", "Site"), *columns)
            self._add([_with_site(row, self._site) for row in rows], columns, format_)
        return is_merged


def _with_site(row: Mapping[str, Any], site: str) -> dict[str, Any]:
    return {"Site": site, **row} | {"Site": site}


class Merger:
    """Holds the output of all sites until it is printed, in the order of their names."""

    def __init__(self, sites: Sequence[str]) -> None:
        self._places = {site: place for place, site in enumerate(sites)}
        self._width = max(map(len, sites), default=0)
        self._lines: list[tuple[str, str, bytes]] = []
        self._tables: dict[tuple[Columns | None, str], list[Row]] = {}
        self._held = 0
        self.is_json, self.has_prefix = False, True

    def add_lines(self, site: str, stream: str, lines: bytes) -> None:
        self._lines.append((site, stream, lines))
        self._held += len(lines)
        if self._held > HELD_BYTES_MAX:
            self.print_lines()

    def add_rows(self, rows: list[Row], columns: Columns | None, format_: str) -> None:
        self._tables.setdefault((columns, format_), []).extend(rows)

    def print_lines(self) -> None:
        held, self._lines, self._held = self._lines, [], 0
        for site, name, lines in sorted(held, key=lambda one: self._places[one[0]]):
            stream = getattr(sys, name)
            stream.flush()
            is_json = self.is_json and name == "stdout"
            stream.buffer.writelines(self._mark(site, one, is_json) for one in lines.split(b"\n"))
            stream.buffer.flush()

    def _mark(self, site: str, line: bytes, is_json: bool) -> bytes:
        if is_json and line.startswith(b"{"):
            try:
                return f"{json.dumps(_with_site(json.loads(line), site))}\n".encode()
            except ValueError:
                pass
        prefix = f"{site:<{self._width}} |{' ' * bool(line)}" if self.has_prefix else ""
        return prefix.encode() + line + b"\n"

    def print_tables(self) -> None:
        held, self._tables = self._tables, {}
        for (columns, format_), rows in held.items():
            rows.sort(key=lambda row: self._places[row["Site"]])
            if columns is None:
                show_documents(rows, format_)
            else:
                show(rows, columns, format_)
        sys.stdout.flush()
