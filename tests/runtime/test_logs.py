"""Logs: lines, files, rotation and readers."""

from __future__ import annotations

import contextlib
import gzip
import json
import os
import socket
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.lowlevel
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.fields.errors import SpecError
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.logs import reader as logreader
from swarmlet.runtime.logs.compression import Compressions
from swarmlet.runtime.logs.entries import parse_entries, parse_entry
from swarmlet.runtime.logs.follow import read_pieces
from swarmlet.runtime.logs.journald import JournalLog, field
from swarmlet.runtime.logs.jsonfile import LINE_BYTES_MAX, JsonFileLog, LineSplitter, timestamp
from swarmlet.runtime.logs.options import found_address
from swarmlet.runtime.logs.pump import Poller
from swarmlet.runtime.logs.reader import Reader, parse_time
from swarmlet.runtime.spec import LogConfig, LogServer
from swarmlet.util.waiting import Stopped
from tests.lab import eventually
from tests.runtime.lab import Lab, lines_in, lines_of, output, wait_for_output

SECOND = 1_000_000_000


@given(st.lists(st.binary(max_size=50) | st.just(b"\n") | st.just(b"\r\n")))
def test_splitting_loses_and_adds_nothing(chunks: list[bytes]) -> None:
    splitter = LineSplitter()
    texts = [text for chunk in chunks for text in splitter.feed(chunk)]
    assert all(text.endswith(b"\n") for text in texts)
    assert b"".join(texts + splitter.finish()) == b"".join(chunks)


@given(st.lists(st.text(max_size=20) | st.just("\\n") | st.just("x" * LINE_BYTES_MAX)))
def test_each_line_is_an_entry(lines: list[str]) -> None:
    """Those that come together are written together, and read as they were."""
    written = [line.replace("\n", "") + "\n" for line in lines]
    with tempfile.TemporaryDirectory() as folder:
        log = JsonFileLog(f"{folder}/log", 1 << 30, 2)
        log.append("stderr", LineSplitter().feed("".join(written).encode()), SECOND)
        log.close()
        entries = [json.loads(line) for line in Path(f"{folder}/log").read_bytes().splitlines()]
    assert {entry["stream"] for entry in entries} <= {"stderr"}
    found = [entry["log"] for entry in entries]
    assert "".join(found) == "".join(written)
    if all(len(line.encode()) <= LINE_BYTES_MAX for line in written):
        assert found == written


@given(st.integers(0, 3 * LINE_BYTES_MAX), st.sampled_from(["x", "ä", "€", "😀"]))
def test_long_lines_are_cut_between_characters(length: int, character: str) -> None:
    text = (character * length + "\n").encode()
    splitter = LineSplitter()
    lines = [*splitter.feed(text), *splitter.finish()]
    assert b"".join(lines) == text
    assert all(len(line) <= LINE_BYTES_MAX for line in lines)
    assert all(line.decode() for line in lines), "no piece breaks a character"


def test_entries_are_dockers(tmp_path: Path) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 3)
    log.append("stdout", [b'say "hi"\n', b"\xff\n", b"unended"], 1767323045 * SECOND + 7)
    log.close()
    entries = [json.loads(line) for line in (tmp_path / "log").read_text().splitlines()]
    assert entries == [
        {"log": text, "stream": "stdout", "time": "2026-01-02T03:04:05.000000007Z"}
        for text in ('say "hi"\n', "\ufffd\n", "unended")
    ]


def test_rotation_keeps_the_newest_and_is_bounded(tmp_path: Path) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 4096, 3)
    for number in range(400):
        log.append("stdout", [b"line %d\n" % number], SECOND)
    log.close()
    assert sorted(path.name for path in tmp_path.iterdir()) == ["log", "log.1", "log.2"]
    for path in tmp_path.iterdir():
        assert path.stat().st_size < 4096 + 100
    kept = [json.loads(line)["log"] for line in kept_in(tmp_path)]
    assert kept == [f"line {number}\n" for number in range(400 - len(kept), 400)]


def test_one_file_starts_over(tmp_path: Path) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 4096, 1)
    for number in range(400):
        log.append("stdout", [b"line %d\n" % number], SECOND)
    log.close()
    assert [path.name for path in tmp_path.iterdir()] == ["log"]
    assert (tmp_path / "log").stat().st_size < 4200


def kept_in(folder: Path) -> Iterator[str]:
    for name in ("log.2", "log.1", "log"):
        yield from (folder / name).read_text().splitlines()


def test_a_torn_line_is_not_continued(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.write_text('{"log":"torn')
    log = JsonFileLog(str(path), 1 << 20, 3)
    log.append("stdout", [b"whole\n"], SECOND)
    log.close()
    torn, whole = path.read_bytes().splitlines()
    assert parse_entry(torn) is None
    entry = parse_entry(whole)
    assert entry is not None
    assert entry[2] == [b"whole\n"]


def test_a_full_disk_loses_the_entry_only() -> None:
    log = JsonFileLog("/dev/full", 1 << 20, 3)
    log.append("stdout", [b"lost\n", b"too\n"], SECOND)
    assert log.dropped == 2
    log.close()


def test_times_have_nanoseconds_in_text_and_microseconds_in_python() -> None:
    assert timestamp(1) == "1970-01-01T00:00:00.000000001Z"
    expected = datetime(2026, 1, 2, 3, 4, 5, 123456, tzinfo=UTC)
    assert parse_time("2026-01-02T03:04:05.123456789Z") == expected
    assert parse_time("2026-01-02T04:04:05.123456+01:00") == expected
    assert parse_time("2026-01-02T03:04:05Z") == expected.replace(microsecond=0)
    with pytest.raises(ValueError, match="is not a time"):
        parse_time("yesterday")


@pytest.mark.parametrize("raw", [b"", b"{}", b"[]", b"5", b'{"log":1,"stream":"x","time":"y"}'])
def test_garbage_is_no_entry(raw: bytes) -> None:
    assert parse_entry(raw) is None


# Reading.


@pytest.mark.parametrize(
    "text",
    [
        b"plain",
        b'{"say": "\\\\ and \\""}',
        b"tab\t, \x1b[1m and \xff",
        b"",
        "\u00fc\u20ac".encode(),
    ],
)
def test_what_was_written_at_once_is_read_at_once(text: bytes, tmp_path: Path) -> None:
    lines = [b"%d %b\n" % (number, text) for number in range(400)]
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    log.append("stdout", [b"before\n"], SECOND)
    log.append("stderr", [b"".join(lines)], 2 * SECOND)
    log.append("stdout", [b"after\n"], 2 * SECOND)
    written = (tmp_path / "log").read_bytes()
    *_, run, _ = parse_entries(written)
    readable = [line.decode(errors="replace").encode() for line in lines]
    assert run == ("stderr", timestamp(2 * SECOND), readable[-len(run[2]) :])
    assert len(run[2]) > 200
    every = [line.data for line in lines_in(parse_entries(written))]
    assert every == [b"before\n", *readable, b"after\n"]
    torn = written.replace(b'{"log":"200 ', b'{"lo\n{"log":"200 ')
    assert [line.data for line in lines_in(parse_entries(torn))] == every
    # Each at another time: alone for who wants to know it, and together for who does not.
    for number, line in enumerate(lines):
        log.append("stdout", [line], (3 + number) * SECOND)
    log.close()
    written = (tmp_path / "log").read_bytes()
    torn = written.replace(b'{"log":"200 ', b'{"lo\n{"log":"200 ')
    assert len(parse_entries(written)) > 400
    assert len(parse_entries(written, timed=False)) < 200
    for found in (
        parse_entries(text, timed=timed) for text in (written, torn) for timed in (False, True)
    ):
        assert [(line.stream, line.data) for line in lines_in(found)] == [
            ("stdout", b"before\n"),
            *(("stderr", line) for line in readable),
            ("stdout", b"after\n"),
            *(("stdout", line) for line in readable),
        ]


def write_log(path: Path, count: int, *, file_bytes: int = 4096) -> None:
    log = JsonFileLog(str(path), file_bytes, 5)
    for number in range(count):
        stream = "stderr" if number % 2 else "stdout"
        log.append(stream, [b"%d\n" % number], number * SECOND)
    log.close()


async def numbers(path: Path, **options: Any) -> list[int]:
    return [int(line.data) for line in await lines_of(read_pieces(str(path), **options))]


async def test_reading_goes_over_rotated_files(tmp_path: Path) -> None:
    write_log(tmp_path / "log", 150)
    assert (tmp_path / "log.2").exists()
    everything = await numbers(tmp_path / "log")
    assert everything == list(range(everything[0], 150))
    assert await numbers(tmp_path / "log", tail=100) == list(range(50, 150))
    assert await numbers(tmp_path / "log", tail=3) == [147, 148, 149]
    assert await numbers(tmp_path / "log", tail=0) == []
    assert await numbers(tmp_path / "log", tail=10**6) == everything


@pytest.mark.parametrize("tail", [None, 3])
@pytest.mark.parametrize("file_bytes", [1 << 20, 4096])
async def test_reading_ends_where_the_log_stood(
    tmp_path: Path, tail: int | None, file_bytes: int
) -> None:
    """A container that writes faster than its reader reads would never let go of it."""
    log = JsonFileLog(str(tmp_path / "log"), file_bytes, 5)
    log.append("stdout", [b"%d\n" % number for number in range(20)], SECOND)
    written = 20
    seen: list[int] = []
    async for piece in read_pieces(str(tmp_path / "log"), tail=tail):
        seen.extend(int(line.data) for line in lines_in(piece))
        assert len(seen) <= 20
        log.append("stdout", [b"%d\n" % (written + more) for more in range(3)], SECOND)
        written += 3
    log.close()
    assert seen == list(range(20))[-(tail or 20) :]


async def test_reading_by_stream_and_time(tmp_path: Path) -> None:
    write_log(tmp_path / "log", 20)
    assert await numbers(tmp_path / "log", stdout=False) == list(range(1, 20, 2))
    # Docker counts the tail before it looks at the stream.
    assert await numbers(tmp_path / "log", tail=4, stderr=False) == [16, 18]
    at = [datetime.fromtimestamp(second, UTC) for second in (5, 8)]
    assert await numbers(tmp_path / "log", since=at[0], until=at[1]) == [5, 6, 7, 8]


@pytest.mark.parametrize("compressed", [False, True])
@pytest.mark.level4
async def test_the_place_is_found_in_any_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, compressed: bool
) -> None:
    """The last lines and those since a time are the ones that a look at every line finds."""
    monkeypatch.setattr(logreader, "READ_BYTES", 1000)
    monkeypatch.setattr(logreader, "ENTRY_BYTES_MAX", 600)
    compressor = Compressor()
    start = compressor.compressions.start if compressed else None
    log = JsonFileLog(str(tmp_path / "log"), 4096, 5, start)
    for number in range(150):
        # Some share a moment, and some are longer than what is read at once.
        log.append("stdout", [b"%d%*d\n" % (number, number % 7 * 50, 0)], number // 3 * SECOND)
        compressor.reap()
    log.close()
    path = tmp_path / "log"
    every = await lines_of(read_pieces(str(path)))
    assert len(every) > 80
    for count in (0, 1, 2, 30, 31, 60, len(every) - 1, len(every), len(every) + 1):
        last = every[-count:] if count else []
        assert await lines_of(read_pieces(str(path), tail=count)) == last
    for second in range(52):
        since = datetime.fromtimestamp(second, UTC)
        wanted = [line for line in every if parse_time(line.time_text) >= since]
        assert await lines_of(read_pieces(str(path), since=since)) == wanted
        for count in (5, 60):
            found = await lines_of(read_pieces(str(path), since=since, tail=count))
            assert found == wanted[-count:]


async def test_what_is_read_goes_by_what_is_asked_for(tmp_path: Path) -> None:
    log = JsonFileLog(str(tmp_path / "log"), 1 << 30, 2)
    for second in range(200):
        log.append("stdout", [b"x" * 100 + b"\n"] * 500, second * SECOND)
    log.close()
    assert (tmp_path / "log").stat().st_size > 16 << 20
    for options in ({"tail": 10}, {"since": datetime.fromtimestamp(199, UTC)}):
        before = bytes_read()
        found = await lines_of(read_pieces(str(tmp_path / "log"), **options))
        assert len(found) == options.get("tail", 500)
        assert bytes_read() - before < 4 << 20


def bytes_read() -> int:
    return int(Path("/proc/self/io").read_text().split()[1])


@pytest.mark.parametrize(("tail", "since"), [(1000, ""), (None, "1970-01-01T00:01:00")])
async def test_a_search_ends_with_its_reader(tmp_path: Path, monkeypatch, tail, since) -> None:
    write_log(tmp_path / "log", 100)
    start, ended = Reader.start, list[bool]()

    def start_late(reader, _tail, _since, go_on) -> None:
        trio.from_thread.run_sync(scope.cancel)
        trio.from_thread.run_sync(int)  # a round of the loop later the cancellation has arrived
        trio.from_thread.run_sync(int)
        with pytest.raises(Stopped):
            start(reader, tail, since, go_on)
        ended.append(True)

    monkeypatch.setattr(Reader, "start", start_late)
    with trio.CancelScope() as scope:
        await lines_of(read_pieces(str(tmp_path / "log")))
    assert ended


async def test_no_log_is_no_lines(tmp_path: Path) -> None:
    assert await numbers(tmp_path / "log") == []
    assert await numbers(tmp_path / "log", tail=5) == []
    assert await numbers(tmp_path / "removed" / "log", follow=True) == []


async def test_following_through_rotations(tmp_path: Path) -> None:
    """A follower sees each line once, although files are renamed under its hands."""
    path = tmp_path / "log"
    log = JsonFileLog(str(path), 8192, 5)
    seen: list[int] = []
    over = trio.Event()

    async def follow(task_status: trio.TaskStatus[None]) -> None:
        lines = read_pieces(str(path), follow=True, tail=1, ended=over.is_set)
        async with contextlib.aclosing(lines):
            async for piece in lines:
                if not seen:
                    task_status.started()
                seen.extend(int(line.data) for line in lines_in(piece))

    log.append("stdout", [b"0\n"], SECOND)
    async with trio.open_nursery() as nursery:
        await nursery.start(follow)
        for number in range(1, 1000):
            log.append("stdout", [b"%d\n" % number], SECOND)
            if number % 50 == 0:
                while seen[-1] != number:
                    await trio.lowlevel.checkpoint()
        over.set()
        log.append("stdout", [b"1000\n"], SECOND)
    log.close()
    assert seen == list(range(1001))


# Compressed files.


class Compressor:
    """The zygote's part: children that compress, and their reaping.

    Tests that have one are of level 4, whose process has no other threads: where tests are shared
    out among processes, a forked child may wait for ever for a lock that a thread held.
    """

    def __init__(self) -> None:
        self.compressions = Compressions()

    def reap(self) -> int:
        """Wait for the children that compress, until all is; return how many there were."""
        count = 0
        while running := list(self.compressions._running):
            assert len(running) == 1, "one log, one child"
            _, status = os.waitpid(running[0], 0)
            assert self.compressions.finish(running[0], status)
            count += 1
        return count


@pytest.mark.level4
async def test_rotated_files_are_compressed_and_read_as_before(tmp_path: Path) -> None:
    compressor = Compressor()
    path = tmp_path / "log"
    log = JsonFileLog(str(path), 4096, 4, compressor.compressions.start)
    for number in range(400):
        log.append("stdout", [b"line %d\n" % number], SECOND)
        compressor.reap()
    names = sorted(os.listdir(tmp_path))
    assert names == ["log", "log.1.gz", "log.2.gz", "log.3.gz"]
    assert (tmp_path / "log.1.gz").stat().st_size < 2000
    with gzip.open(tmp_path / "log.1.gz") as file:
        assert json.loads(file.readline())["log"].startswith("line ")
    lines = [line.data for line in await lines_of(read_pieces(str(path)))]
    assert lines == [b"line %d\n" % n for n in range(400 - len(lines), 400)]
    assert len(lines) > 120
    for count in (0, 1, 50, 130):
        last = [line.data for line in await lines_of(read_pieces(str(path), tail=count))]
        assert last == lines[-count:] if count else last == []
    log.close()


@pytest.mark.level4
def test_what_is_rotated_again_meanwhile_keeps_its_place(tmp_path: Path) -> None:
    """Of several rotations during one compression: each line is there once, in its order."""
    compressor = Compressor()
    log = JsonFileLog(str(tmp_path / "log"), 4096, 5, compressor.compressions.start)
    for number in range(170):  # three rotations, of which the first is being compressed
        log.append("stdout", [b"line %d\n" % number], SECOND)
    assert compressor.reap() == 3
    log.close()
    names = sorted(p.name for p in tmp_path.iterdir())
    assert names == ["log", *(f"log.{n}.gz" for n in range(1, 4))]
    reader = Reader(str(tmp_path / "log"), follow=True)
    found: list[str] = []
    reader.start()
    while lines := lines_in(parse_entries(reader.read())):
        found += [line.data.decode() for line in lines]
    assert found == [f"line {n}\n" for n in range(170)]
    reader.close()


@pytest.mark.level4
def test_a_file_that_is_gone_when_its_compression_ends_stays_gone(tmp_path: Path) -> None:
    compressor = Compressor()
    log = JsonFileLog(str(tmp_path / "log"), 4096, 2, compressor.compressions.start)
    for number in range(150):
        log.append("stdout", [b"line %d\n" % number], SECOND)
    compressor.reap()
    assert sorted(p.name for p in tmp_path.iterdir()) == ["log", "log.1.gz"]
    assert not compressor.compressions.finish(1, 0)
    log.close()


@pytest.mark.level4
def test_a_reader_in_the_middle_of_a_file_goes_on_when_it_was_compressed(tmp_path: Path) -> None:
    compressor = Compressor()
    log = JsonFileLog(str(tmp_path / "log"), 4096, 4, compressor.compressions.start)
    log.append("stdout", [b"first\n"], SECOND)
    reader = Reader(str(tmp_path / "log"), follow=True)
    reader.start()
    found = [line.data for line in lines_in(parse_entries(reader.read()))]
    for number in range(100):
        log.append("stdout", [b"line %d\n" % number], SECOND)
        compressor.reap()
    assert (tmp_path / "log.1.gz").exists()
    while lines := lines_in(parse_entries(reader.read())):
        found += [line.data for line in lines]
    assert found == [b"first\n", *(b"line %d\n" % n for n in range(100))]
    reader.close()
    log.close()


@pytest.mark.level4
async def test_files_that_begin_alike_are_read_once_each(tmp_path: Path) -> None:
    """Lines without an end are cut, and the pieces may be the same in every file."""
    compressor = Compressor()
    log = JsonFileLog(str(tmp_path / "log"), 4096, 4, compressor.compressions.start)
    pieces = 0
    reader = Reader(str(tmp_path / "log"), follow=True)
    for _ in range(12):
        log.append("stdout", [b"y" * 1000], SECOND)
        pieces += len(lines_in(parse_entries(reader.read())))
        compressor.reap()
    assert pieces == 12, "also by who was in the middle of a file when it was compressed"
    reader.close()
    with trio.fail_after(60):
        kept = await lines_of(read_pieces(str(tmp_path / "log")))
    assert 0 < len(kept) <= 12
    log.close()


# The journal.


def test_entries_of_the_journal_are_systemds(tmp_path: Path) -> None:
    """The Native Journal Protocol, heard by a socket as journald has one."""
    path = str(tmp_path / "journal")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(path)
        log = JournalLog(path, {"CONTAINER_ID": "abc"}, Poller())
        log.append("stdout", [b"plain\n", b"cut"], SECOND)
        log.append("stderr", [b"two\nlines\n"], SECOND)
        heard = [journal.recv(1000) for _ in range(4)]
    assert heard == [
        b"CONTAINER_ID=abc\nPRIORITY=6\nMESSAGE=plain\n",
        b"CONTAINER_ID=abc\nPRIORITY=6\nCONTAINER_PARTIAL_MESSAGE=true\nMESSAGE=cut\n",
        b"CONTAINER_ID=abc\nPRIORITY=3\nMESSAGE=two\n",
        b"CONTAINER_ID=abc\nPRIORITY=3\nMESSAGE=lines\n",
    ]
    assert field("LABEL", b"two\nlines") == b"LABEL\n\x09\0\0\0\0\0\0\0two\nlines\n"
    log.append("stdout", [b"nobody hears\n"], SECOND)
    log.close()


# Servers of logs.


# In containers.


@pytest.mark.level4
async def test_containers_write_to_a_server_and_to_their_file(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
            listener.bind(("127.0.0.1", 0))
            listener.settimeout(10)
            address = f"udp://localhost:{listener.getsockname()[1]}"
            server = LogServer(address=address, form="rfc5424", host="box", tag="web")
            log = LogConfig(driver="local", server=server)
            await supervisor.create("c", lab.spec("echo", "hello", log=log), start=True)
            await supervisor.wait("c")
            assert listener.recv(1000).endswith(b" web - hello")
        assert await output(supervisor, "c") == "hello\n"
        await supervisor.remove("c")


@pytest.mark.parametrize(
    ("found", "chosen"),
    [(["::1", "127.0.0.1"], "127.0.0.1"), (["::1"], "::1"), (["fd00::5", "10.0.0.5"], "fd00::5")],
)
async def test_a_server_on_this_host_is_looked_for_by_ipv4(
    monkeypatch: pytest.MonkeyPatch, found: list[str], chosen: str
) -> None:
    async def look_up(*_: object, **__: object) -> list[tuple[object, ...]]:
        return [(0, 0, 0, "", (address, 514)) for address in found]

    monkeypatch.setattr(trio.socket, "getaddrinfo", look_up)
    assert await found_address("c", "udp://logs:514") == f"udp://[{chosen}]:514"


@pytest.mark.level4
async def test_containers_write_to_the_journal(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with lab.supervisor() as supervisor:
        supervisor.table.journal = str(tmp_path / "journal")
        log = LogConfig(driver="journald", tag="web")
        with pytest.raises(SpecError, match="no journal listens at"):
            await supervisor.create("c", lab.spec("true", log=log))
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
            journal.bind(supervisor.table.journal)
            await supervisor.create("c", lab.spec("echo", "hello", log=log), start=True)
            await supervisor.wait("c")
            heard = journal.recv(1000)
        assert b"CONTAINER_ID_FULL=c\n" in heard
        assert b"SYSLOG_IDENTIFIER=web\n" in heard
        assert heard.endswith(b"MESSAGE=hello\n")
        monkeypatch.setenv("PATH", str(tmp_path))
        with pytest.raises(RuntimeFailure, match="this host has no journalctl"):
            await output(supervisor, "c")
        await supervisor.remove("c")


@pytest.mark.level4
async def test_the_zygote_compresses_what_it_rotates(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        log = LogConfig(driver="local", file_bytes_max=64 << 10, files_max=3)
        spec = lab.spec("seq", "1", "3000", log=log)
        await supervisor.create("c", spec, start=True)
        await supervisor.wait("c")
        folder = lab.state_dir / "containers/c"
        with trio.fail_after(60):
            while not list(folder.glob("*.gz")):  # noqa: ASYNC110
                await trio.sleep(0.02)
        lines = (await output(supervisor, "c")).split()
        assert lines == [str(n) for n in range(3001 - len(lines), 3001)]
        await supervisor.remove("c")


@pytest.mark.level4
async def test_a_flood_fills_no_disk_and_starves_nobody(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        spec = lab.spec("yes", "0123456789" * 10)
        spec_small = lab.spec("sh", "-c", "while read line; do echo got $line; done", stdin=True)
        await supervisor.create("flood", spec)
        await supervisor.create("calm", spec_small)
        await supervisor.start("flood")
        await supervisor.start("calm")
        folder = lab.state_dir / "containers/flood"
        with trio.fail_after(60):
            while not list(folder.glob("flood-json.log.2*")):  # noqa: ASYNC110
                await trio.sleep(0.05)
            async with await supervisor.attach("calm") as session:
                assert session.stdin is not None
                for number in range(5):
                    await session.stdin.send_all(b"%d\n" % number)
                await wait_for_output(supervisor, "calm", "got 4")

        def sizes() -> list[int]:
            """One of them may be being compressed."""
            found = [path for path in folder.glob("flood-json.log*") if path.suffix != ".new"]
            return [path.stat().st_size for path in found]

        # Their names change while they are looked at.
        few = 3 * (10 << 20) + (1 << 20)
        await eventually(sizes, until=lambda found: len(found) == 3 and sum(found) < few)
        for name in ("flood", "calm"):
            await supervisor.remove(name, force=True)


@pytest.mark.level4
async def test_no_log_on_request(lab: Lab) -> None:
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("yes", log=LogConfig(driver="none")))
        await supervisor.start("c")
        with pytest.raises(RuntimeFailure, match="has no log; its output was not kept"):
            await output(supervisor, "c")
        assert not list((lab.state_dir / "containers/c").glob("*-json.log"))
        await supervisor.remove("c", force=True)
