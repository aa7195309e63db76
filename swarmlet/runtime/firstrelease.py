"""What the first release had and the daemon does without, as logs with an object for each line."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import field
from datetime import datetime
from pathlib import Path
from typing import Any

from swarmlet.quickclass import dataclass
from swarmlet.runtime import mounttable
from swarmlet.runtime.logentries import Entries
from swarmlet.runtime.logs import parse_time, read_pieces

CONTAINER_ID = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}")


@dataclass(frozen=True, slots=True)
class LogLine:
    """One entry. With *more*, the next one has been read already."""

    stream: str
    time: datetime
    time_text: str  # as in the file, with nanoseconds
    data: bytes
    more: bool = field(default=False, compare=False)


async def by_line(pieces: AsyncGenerator[list[Entries], None]) -> AsyncGenerator[LogLine, None]:
    async with aclosing(pieces):
        async for piece in pieces:
            found = [(stream, time, data) for stream, time, lines in piece for data in lines]
            for number, (stream, time, data) in enumerate(found, 1):
                yield LogLine(stream, parse_time(time), time, data, more=number < len(found))


def read_logs(path: str, **chosen: Any) -> AsyncGenerator[LogLine, None]:
    """Yield the lines of read_pieces()."""
    return by_line(read_pieces(path, **chosen))


def file_system_of(folder: Path, mountinfo: str) -> str:
    return mounttable.file_system_of(str(folder), mountinfo) or "unknown"
