"""Blocks of a log are parsed as a whole, to the same result as line by line."""

from __future__ import annotations

import json
import random
from contextlib import aclosing
from itertools import pairwise, product
from pathlib import Path

import pytest
import trio
import trio.testing

from swarmlet.api.containers.logoptions import LogOptions, read_runs, write_entries, write_runs
from swarmlet.docker.multiplexing import STREAMS, FrameReader, encode_frame
from swarmlet.files import malloc
from swarmlet.runtime.logs import entries as logentries
from swarmlet.runtime.logs.entries import parse_entries, parse_entry
from swarmlet.runtime.logs.follow import BULK_BYTES, read_pieces, wait_for_turn
from swarmlet.runtime.logs.jsonfile import JsonFileLog, LineSplitter
from swarmlet.runtime.logs.reader import READ_BYTES
from swarmlet.util.waiting import CROWD_AT_ONCE
from tests.lab import eventually
from tests.runtime.lab import lines_in

PLAIN = [b"word ", b"17", b"stderr", b"{", b"n", b"%s", "ü€😀".encode(), b"\xff", b"\xed\xb3\xbf"]
QUOTED = [*PLAIN, b'"', b'{"log":"', b'","stream":"stdout",']
ANY = [*QUOTED, b"\\", b"\\n", b'\\n","stream":"', b"\\u00", b"\t", b"\r", b"\x1b", b"\0", b"\x7f"]
ATTRIBUTES = [{}, {}, {"tag": "web.1"}, {"a\\": '\n","stream":"stderr"', "log": "\x01ü"}]
#: What a crash, a bad disk or another writer leaves.
DAMAGE = [b"", b"\n", b"\\", b'"', b"\0\0", b"\xff", b"7", b",", b"\\n", b"\\udfff", b"\\u00e9"]


def write_any(chance: random.Random, path: Path) -> bytes:
    """Return a file's content, from the writer itself."""
    words = chance.choice([PLAIN, QUOTED, ANY])
    streams = chance.choice([["stdout"], ["stderr"], ["stdout", "stderr"]])
    at_once, unended = chance.choice([1, 3, 40]), chance.choice([0, 0, 0.05])
    log = JsonFileLog(str(path), 1 << 30, 1, attributes=chance.choice(ATTRIBUTES))
    at = chance.randrange(2 * 10**18)
    for _ in range(80 // at_once):
        lines = [b"".join(chance.choices(words, k=chance.randrange(6))) for _ in range(at_once)]
        splitter = LineSplitter()
        texts = splitter.feed(b"\n".join(lines) + b"\n" * (chance.random() >= unended))
        at += chance.choice([0, 1, 10**12])
        log.append(chance.choice(streams), texts + splitter.finish(), at)
    log.close()
    text = path.read_bytes()
    path.unlink()
    return text


def damage(chance: random.Random, text: bytes) -> bytes:
    at = chance.choice([chance.randrange(len(text)), chance.randrange(100), len(text) - 20])
    if chance.random() < 0.3:
        at = text.find(chance.choice([b"\\", b"\n", b'{"log']), at)
    rest = chance.choice([at, at + 1, text.find(b"\n", at), len(text)])
    return text[:at] + chance.choice(DAMAGE) + text[rest:] + b"\n" * (not 0 < rest < len(text))


@pytest.mark.parametrize("seed", range(4))
def test_blocks_give_the_bytes_that_single_lines_give(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logentries, "PART_BYTES", 1500)
    chance = random.Random(seed)
    for _ in range(25):
        whole = write_any(chance, tmp_path / "log")
        for text in (whole, *(damage(chance, whole) for _ in range(4))):
            single = lines_in(filter(None, map(parse_entry, text.split(b"\n"))))
            assert lines_in(parse_entries(text)) == single
            untimed = lines_in(parse_entries(text, timed=False))
            assert [one[::2] for one in untimed] == [one[::2] for one in single]
        timed, details, terminal = (chance.random() < 0.5 for _ in range(3))
        wanted = b""
        for row in whole.splitlines():
            entry = json.loads(row)
            line = (f"{entry['time']} " * timed + "a=b " * details + entry["log"]).encode()
            wanted += line if terminal else encode_frame(STREAMS[entry["stream"]], line)
        options = LogOptions(timestamps=timed, details=details)
        here = parse_entries(whole, timed=timed)
        sent = write_runs(options, parse_entries(whole), {"a": "b"})
        _, there = read_runs(options, FrameReader().feed(sent))
        for entries in (here, there):
            assert write_entries(options, entries, {"a": "b"}, terminal=terminal) == wanted


@pytest.mark.parametrize("word", [b"a", b"\t", b'"'])
def test_no_damage_in_any_place_passes_for_regular(
    word: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logentries, "ALONE_BYTES", 0)
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    log.append("stdout", [b"\n%b\n" % word], 0)
    log.close()
    whole = (tmp_path / "log").read_bytes()
    for at, put, lost in product(range(len(whole) - 1), DAMAGE, (0, 1, len(b'{"log":"'))):
        text = whole[:at] + put + whole[at + lost : -1] + b"\n"
        single = filter(None, map(parse_entry, text.split(b"\n")))
        assert lines_in(parse_entries(text)) == lines_in(single), text


@pytest.mark.parametrize("attributes", ATTRIBUTES[1:])
@pytest.mark.parametrize("words", [PLAIN, QUOTED, ANY])
def test_whole_lines_of_our_writer_are_never_parsed_singly(
    words: list[bytes], attributes: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1, attributes=attributes)
    for number, word in enumerate([*words * 3, b"last"]):
        log.append("stderr" if number % 3 else "stdout", [word + b"\n"], number)
    log.close()
    monkeypatch.delattr(logentries, "_parse_each")
    assert len(parse_entries((tmp_path / "log").read_bytes())) == 3 * len(words) + 1


def test_any_bytes_are_escaped_as_json_does(tmp_path: Path) -> None:
    chance = random.Random(1)
    lines = [chance.randbytes(40).replace(b"\n", b"\\n") + b"\n" for _ in range(200)]
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    log.append("stdout", [b"".join(lines[:100]), *lines[100:]], 0)
    log.close()
    for line, row in zip(lines, (tmp_path / "log").read_bytes().splitlines(), strict=True):
        text = json.dumps(line.decode(errors="replace"), ensure_ascii=False)
        assert row.startswith(f'{{"log":{text},"stream"'.encode())


async def test_others_wait_for_one_large_piece_and_not_for_one_of_each_reader() -> None:
    done: list[int] = []

    async def read(number: int) -> None:
        await wait_for_turn(100_000)
        done.append(number)

    async with trio.open_nursery() as nursery:
        for number in range(30):
            nursery.start_soon(read, number)
        while (before := len(done)) < 30:
            await wait_for_turn(100)
            assert len(done) - before <= 2  # a task's place in a round is by chance


async def test_small_pieces_share_a_round() -> None:
    done = list[None]()

    async def work() -> None:
        await wait_for_turn(READ_BYTES // 10)
        done.append(None)

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(work)
        seen = [0]
        while seen[-1] < 100:
            await trio.lowlevel.checkpoint()
            seen.append(len(done))
    assert len(seen) < 20
    assert max(after - before for before, after in pairwise(seen)) <= 20


async def test_a_follower_keeps_freed_memory_only_until_it_has_caught_up(tmp_path, nursery) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 30, 1)
    log.append("stdout", [b"x" * 1023 + b"\n"] * (2 * BULK_BYTES // 1024), 0)
    log.close()
    before, seen = malloc._moving, []

    async def follow() -> None:
        async with aclosing(read_pieces(log.path, follow=True, ended=lambda: False)) as pieces:
            async for _ in pieces:
                seen.append(malloc._moving - before)  # noqa: PERF401 (it never ends)

    nursery.start_soon(follow)
    await eventually(lambda: 1 in seen and malloc._moving == before, until=bool)
    assert seen[0] == 0


async def test_the_followers_of_one_log_get_a_new_line_a_few_at_a_time(
    tmp_path, nursery, monkeypatch
) -> None:
    # A tmpfs refuses the flag. Each read would then be in a thread, and those end in bunches.
    monkeypatch.setattr("swarmlet.files.pagecache.RWF_NOWAIT", 0)
    log = JsonFileLog(str(tmp_path / "log"), 1 << 30, 1)
    got = []

    async def follow() -> None:
        async with aclosing(read_pieces(log.path, follow=True, ended=lambda: False)) as pieces:
            async for piece in pieces:
                got.append(piece)  # noqa: PERF401 (it never ends)

    log.append("stdout", [b"first\n"], 0)
    for _ in range(200):
        nursery.start_soon(follow)
    await eventually(lambda: len(got) == 200, until=bool)
    await trio.testing.wait_all_tasks_blocked()
    log.append("stdout", [b"second\n"], 0)
    log.close()
    with trio.fail_after(30):
        while (before := len(got)) < 400:
            await trio.lowlevel.checkpoint()
            assert len(got) - before <= 2 * CROWD_AT_ONCE
