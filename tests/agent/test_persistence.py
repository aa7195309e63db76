"""A disk that refuses keeps no node from its work, and gets everything when there is room."""

from __future__ import annotations

import contextlib
import resource
import shutil
import sqlite3
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from swarmlet.agent.journal import Journal, JournalRefused
from swarmlet.agent.persistence import (
    LATER_SECONDS,
    RETRY_SECONDS,
    STALL_SECONDS,
    AssignmentWriter,
    merge,
)
from swarmlet.cluster.assignment import Assignment, Difference
from swarmlet.cluster.session import ItemKey, Kind
from swarmlet.identity.sealing import Seal
from tests.seeds import some_of

BIG = b"x" * 100_000


class Plain:
    """No seal: what is sealed is not what is tested."""

    def seal(self, plaintext: bytes, context: bytes) -> bytes:
        return plaintext

    def open_untrusted(self, sealed: bytes, context: bytes) -> bytes:
        return sealed


def key(name: str) -> ItemKey:
    return ItemKey(Kind.TASK, name)


def put(*names: str, body: bytes = BIG) -> Difference:
    return Difference({key(name): body for name in names}, frozenset())


@pytest.fixture
def journal(tmp_path: Path) -> Iterator[Journal]:
    with contextlib.closing(Journal(tmp_path / "journal", Plain())) as journal:
        yield journal


def fill(journal: Journal) -> None:
    """Let sqlite find its disk full: it may not grow."""
    (pages,) = journal._db.execute("PRAGMA page_count").fetchone()
    journal._db.execute(f"PRAGMA max_page_count={pages}")


def make_room(journal: Journal) -> None:
    journal._db.execute("PRAGMA max_page_count=100000")


def names(journal: Journal) -> set[str]:
    """What is committed: what the next start would find if the power went now."""
    with tempfile.TemporaryDirectory() as folder:
        for path in journal._path.parent.glob(f"{journal._path.name}*"):
            shutil.copy(path, folder)
        with contextlib.closing(sqlite3.connect(f"{folder}/{journal._path.name}")) as db:
            return {id_ for (id_,) in db.execute("SELECT id FROM item")}


def test_a_full_disk_refuses_whole_transactions_and_takes_them_later(journal: Journal) -> None:
    journal.store_assignment(Assignment(index=1), put("a"))
    fill(journal)
    with pytest.raises(JournalRefused, match="free space"):
        journal.store_assignment(Assignment(index=2), put("b"))
    assert names(journal) == {"a"}
    make_room(journal)
    journal.store_assignment(Assignment(index=2), put("b"))
    assert names(journal) == {"a", "b"}
    assert journal.number("index") == 2


def test_differences_add_up() -> None:
    older = Difference({key("a"): b"1", key("b"): b"1"}, frozenset({key("c"), key("d")}))
    newer = Difference({key("a"): b"2", key("c"): b"2"}, frozenset({key("b")}))
    assert merge(older, newer) == Difference(
        {key("a"): b"2", key("c"): b"2"}, frozenset({key("b"), key("d")})
    )


@pytest.fixture
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock would jump while one writes."""
    monkeypatch.setattr(trio.to_thread, "run_sync", AsyncMock(side_effect=lambda f, *a: f(*a)))


async def test_a_disk_that_stalls_holds_up_changes_only_once(
    journal: Journal, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stall(work: Any, *arguments: object) -> None:
        await trio.sleep(20)
        work(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", stall)
    storing, began = AssignmentWriter(journal, Assignment()), trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(storing.run)
        for name in "abc":
            await storing.store(Assignment(index=1), put(name))
        assert (trio.current_time() - began, names(journal)) == (STALL_SECONDS, set())
        await trio.sleep(40)
        assert names(journal) == {"a", "b", "c"}
        nursery.cancel_scope.cancel()


@pytest.mark.usefixtures("without_threads")
async def test_what_the_disk_refused_is_stored_when_there_is_room(
    journal: Journal, autojump_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    storing = AssignmentWriter(journal, Assignment())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(storing.run)
        await storing.store(Assignment(index=1), put("a"))
        fill(journal)
        await storing.store(Assignment(index=2), put("b"))
        await storing.store(Assignment(index=3), Difference({key("c"): BIG}, frozenset({key("a")})))
        await trio.sleep(3 * RETRY_SECONDS)
        assert names(journal) == {"a"}
        assert caplog.text.count("assignment not stored") == 1
        make_room(journal)
        with trio.fail_after(600):
            while names(journal) != {"b", "c"}:  # noqa: ASYNC110 (the clock jumps)
                await trio.sleep(RETRY_SECONDS)
        nursery.cancel_scope.cancel()


@pytest.mark.usefixtures("without_threads")
async def test_who_is_ready_is_not_written_each_time(
    journal: Journal, autojump_clock: trio.testing.MockClock
) -> None:
    """A container elsewhere that fails and comes back each minute must not wear out this disk."""
    endpoint, image = ItemKey(Kind.ENDPOINT, "web1.shop"), ItemKey(Kind.IMAGE, "sha256:ab")
    known = Assignment(index=1, items={endpoint: b"ready"})
    journal.store_assignment(known, Difference(known.items, frozenset()))
    storing = AssignmentWriter(journal, known)

    def stored() -> dict[ItemKey, bytes]:
        return dict(journal.load_assignment().items)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(storing.run)
        for index in range(2, 12):
            changed = Assignment(index=index, items={endpoint: b"%d" % index, image: b"x"})
            await storing.store(changed, Difference(changed.items, frozenset()))
            await trio.sleep(60)
        assert stored() == known.items
        await trio.sleep(LATER_SECONDS)
        assert stored() == changed.items
        # What has come or gone is written at once, and what waited with it.
        last = Assignment(index=20, items={endpoint: b"last"})
        await storing.store(last, Difference(last.items, frozenset()))
        last = Assignment(index=21, items={**last.items, key("a"): b"a"})
        await storing.store(last, Difference({key("a"): b"a"}, frozenset()))
        assert stored() == {**last.items, image: b"x"}
        nursery.cancel_scope.cancel()


def test_a_number_that_cannot_be_stored_holds_while_the_process_lives(journal: Journal) -> None:
    assert journal.next_boot() == 1
    journal.store_assignment(Assignment(index=1), put("a"))
    (pages,) = journal._db.execute("PRAGMA page_count").fetchone()
    journal._db.execute(f"PRAGMA max_page_count={pages}")
    for number in range(2, 500):
        journal.set_number(f"n{number}", number)
    assert journal.number("n499") == 499
    rows = journal._db.execute("SELECT count(*) FROM meta").fetchone()
    assert rows[0] < 500


def test_a_node_that_reboots_with_a_full_disk_knows_what_it_has_to_run(journal: Journal) -> None:
    journal.store_assignment(Assignment(index=1), put("a"))
    journal.close()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))  # no file may grow
    try:
        with contextlib.closing(Journal(journal._path, Plain())) as again:
            assert set(again.load_assignment().items) == {key("a")}
            assert again.next_boot() == 1
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


async def test_a_number_is_stored_while_a_thread_stores_the_assignment(journal: Journal) -> None:
    """Gossip's boot number may change, and a session open, at any moment."""
    begun = trio.Event()

    class Slow(Plain):
        def seal(self, plaintext: bytes, context: bytes) -> bytes:
            if not begun.is_set():
                trio.from_thread.run_sync(begun.set)
            time.sleep(0.05)  # this is in the middle of the transaction
            return plaintext

    journal._seal = Slow()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            trio.to_thread.run_sync, journal.store_assignment, Assignment(index=1), put("a", "b")
        )
        await begun.wait()
        journal.set_number("boot", 7)
    assert names(journal) == {"a", "b"}
    assert Journal.number(journal, "boot") == 7


class Strict(Plain):
    """Another key than the one that everything was sealed with."""

    def open_untrusted(self, sealed: bytes, context: bytes) -> bytes:
        raise ValueError("sealed with another key")


@pytest.mark.parametrize("at", [0, 20_000, None], ids=["its head", "a page", "the key is another"])
def test_a_damaged_journal_is_put_aside_and_begun_anew(journal: Journal, at: int | None) -> None:
    journal.store_assignment(Assignment(index=1), put("a", "b"))
    journal.close()
    if at is not None:
        with open(journal._path, "r+b") as file:
            file.seek(at)
            file.write(b"\xff" * 4096)
    seal = Plain() if at is not None else Strict()
    with contextlib.closing(Journal(journal._path, seal)) as again:
        assert again.load_assignment() == Assignment()
        assert journal._path.with_name("journal.damaged").exists()
        again.store_assignment(Assignment(index=2), put("c"))
        assert names(again) == {"c"}


@pytest.mark.parametrize(
    "change", ["meta SET value = '1x'", "item SET id = CAST(x'ff' AS TEXT)"], ids=["number", "id"]
)
def test_damage_that_sqlite_does_not_see_ends_no_node(journal: Journal, change: str) -> None:
    journal.store_assignment(Assignment(index=1), put("a"))
    journal._db.execute(f"UPDATE {change}")
    assert journal.load_assignment().index == 0


def sealed(path: Path) -> contextlib.closing[Journal]:
    return contextlib.closing(Journal(path, Seal(bytes(32))))


def works(path: Path) -> None:
    """What a node does with its journal when it starts."""
    with sealed(path) as journal:
        journal.number("floor")
        known = journal.load_assignment()
        boot = journal.next_boot()
        difference = put("new", body=b"new")
        assignment = Assignment(1, 2, {**known.items, **difference.puts})
        journal.store_assignment(assignment, difference)
    with sealed(path) as journal:
        assert key("new") in journal.load_assignment().items
        assert journal.number("boot") == boot


def test_no_wrong_byte_in_the_journal_keeps_a_node_from_its_work(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    with sealed(path) as journal:
        journal.next_boot()
        journal.store_assignment(Assignment(1, 1), put("a", "b", body=b"body"))
    whole = path.read_bytes()
    places = [at for at, byte in enumerate(whole) if byte or at < 100]
    # Always: the versions for writing and reading, that of the schema, and ours.
    for at in {18, 19, 47, 60, *(places[n] for n in some_of(len(places), 20))}:
        print("byte", at)
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x84]) + whole[at + 1 :])
        works(path)


@pytest.mark.parametrize("name", ["journal", "journal-wal"])
def test_a_journal_that_cannot_be_read_is_put_aside(tmp_path: Path, name: str) -> None:
    for _ in range(2):
        works(tmp_path / "journal")
        (tmp_path / name).unlink(missing_ok=True)
        (tmp_path / name / "found").mkdir(parents=True)
    works(tmp_path / "journal")
    assert (tmp_path / "journal.damaged").exists()


def test_a_sound_journal_stays_when_descriptors_are_short(journal: Journal) -> None:
    journal.close()
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(OSError, match="cannot be opened"):
            Journal(journal._path, Plain())
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert not journal._path.with_name("journal.damaged").exists()


def test_a_journal_that_rots_in_use_is_written_anew_with_all(journal: Journal) -> None:
    journal.set_number("boot", 7)
    journal.store_assignment(Assignment(1, 1, put("a").puts), put("a"))
    journal._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    with open(journal._path, "r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * 8192)
    journal._db.execute("PRAGMA shrink_memory")
    journal.set_number("floor", 8)
    journal.store_assignment(Assignment(1, 2, put("a", "b").puts), put("b"))
    journal.close()
    with contextlib.closing(Journal(journal._path, Plain())) as again:
        assert again.load_assignment().items == put("a", "b").puts
        assert [again.number(name) for name in ("boot", "floor", "index")] == [7, 8, 2]
