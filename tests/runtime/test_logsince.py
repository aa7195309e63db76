"""Following a log from a time on that has not come yet."""

from __future__ import annotations

from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarmlet.runtime.logs.follow import read_pieces
from swarmlet.runtime.logs.jsonfile import JsonFileLog
from tests.runtime.lab import lines_of

SECOND = 1_000_000_000


@pytest.mark.parametrize("timed", [True, False])
async def test_a_follower_gets_nothing_from_before_its_time(tmp_path: Path, timed: bool) -> None:
    path = str(tmp_path / "log")
    log = JsonFileLog(path, 1 << 20, 2)
    log.append("stdout", [b"1\n"], SECOND)
    # The reader asks whether the container has ended before each read. The last line is from
    # after the clock was set back: it is new all the same.
    writes = [[2], [3, 4, 5, 6], [1]]

    def write_more() -> bool:
        for second in writes.pop(0) if writes else ():
            log.append("stdout", [b"%d\n" % second], second * SECOND)
        return not writes

    since = datetime.fromtimestamp(5, UTC)
    pieces = read_pieces(path, follow=True, since=since, timed=timed, ended=write_more)
    async with aclosing(pieces):
        lines = await lines_of(pieces)
    log.close()
    assert [int(line.data) for line in lines] == [5, 6, 1]


async def test_a_clock_that_was_set_back_hides_no_lines_before_it(tmp_path: Path) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    for second in (4, 5, 6, 1):
        log.append("stdout", [b"%d\n" % second], second * SECOND)
    log.close()
    async with aclosing(read_pieces(log.path, since=datetime.fromtimestamp(5, UTC))) as pieces:
        assert [int(line.data) for line in await lines_of(pieces)] == [5, 6, 1]
