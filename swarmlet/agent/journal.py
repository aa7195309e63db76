"""Journal: what must survive a reboot, in one sqlite file, sealed.

Sync, and each write is one transaction with one fsync (synchronous=FULL, WAL mode): call it in a
worker thread. A row per object, so a small change costs a page or two. Nothing is written while
nothing changes.

    meta      name -> value       epoch, index, boot, floor
    item      kind, id -> body    the assignment, and the node's own notes

Bodies are sealed with the node's storage key, bound to their table and id. That key is on the same
disk, so an item with a secret is sealed to the machine instead, in a row of the kind
"machine/<kind>". On other hardware such rows stay shut, and a manager sends those items again. A
task with a registry login also has an ordinary row without it, so that it still starts there.

A file that power cuts or a worn interface have damaged is put aside, and the node begins with an
empty one: a manager tells it all of this again, and a person may be a day's drive away. If the
damage shows while the file is in use, the new one gets all that the old one had.
"""

from __future__ import annotations

import logging
import sqlite3
import threading
from collections.abc import Callable, Container, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from swarmlet.cluster.assignment import Assignment, Difference, load
from swarmlet.cluster.session import ImageView, ItemKey, Kind, TaskAssignment
from swarmlet.files.durable import is_damage, sync_file, sync_folder
from swarmlet.files.trees import remove_all
from swarmlet.util.codec import pack

logger = logging.getLogger(__name__)

FORMAT = 1
#: A higher number is damage, and does not come from a newer release.
FORMAT_MAX = 100
_TABLES = f"""
    BEGIN;
    CREATE TABLE meta (name TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID;
    CREATE TABLE item (kind TEXT, id TEXT, body BLOB, PRIMARY KEY (kind, id)) WITHOUT ROWID;
    PRAGMA user_version={FORMAT};
    COMMIT;
"""
#: sqlite checkpoints its WAL at so many pages (4 KiB): the file stays small on an SD card.
WAL_PAGES_MAX = 64
#: What sqlite says when the disk refuses, and of every fault that is the host's, not the file's.
_REFUSALS = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR)
_OF_THE_HOST = (*_REFUSALS, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_BUSY, sqlite3.SQLITE_NOMEM)
#: Numbers that are part of the assignment.
_POSITION = ("epoch", "index")

_KINDS = {kind.value for kind in Kind}
#: The kind of notes. No assignment has it.
_NOTE = "note"
#: Before the kind of a row that is sealed to the machine. Older releases pass over such rows.
_MACHINE = "machine/"


class Seal(Protocol):
    """Sealing with the node's storage key (swarmlet.identity.sealing)."""

    def seal(self, plaintext: bytes, context: bytes) -> bytes: ...
    def open_untrusted(self, sealed: bytes, context: bytes) -> bytes: ...


class NewerJournal(OSError):
    """A newer release has written the file; the text says what to do."""


class JournalRefused(Exception):
    """The disk takes no more just now; nothing was changed."""


class Journal:
    """One process has it open at a time; any thread may write."""

    def __init__(self, path: Path, seal: Seal, machine: Seal | None = None) -> None:
        """*machine* seals the secrets, if it is given.

        Raises OSError: the disk, or a newer release's file.
        """
        self._machine = machine or seal
        self._to_machine = machine is not None
        self._path = path
        self._seal = seal
        # What a new file is to get if this one turns out damaged.
        self._numbers: dict[str, int] = {}
        self._notes: dict[str, bytes] = {}
        self._assignment = Assignment()
        self._damage: Exception | None = None  # until that is done
        #: One transaction at a time: assignments are stored in a thread, numbers where they arise.
        self._alone = threading.Lock()
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        try:
            self._db = self._open()
        except (sqlite3.DatabaseError, ValueError) as exc:
            if not (_is_of_contents(exc) or any(map(_is_unreadable, files_of(path)[:2]))):
                raise OSError(f"{path} cannot be opened: {exc}; see to the disk") from exc
            self._begin_anew(exc)

    def _open(self) -> sqlite3.Connection:
        if not self._path.exists():
            self._make()
        db = sqlite3.connect(self._path, check_same_thread=False, isolation_level=None)
        try:
            self._path.chmod(0o600)
            # No other process opens it, so sqlite needs no second file, for which a full disk has
            # no room: a node that reboots then could not read what it has to run.
            db.execute("PRAGMA locking_mode=EXCLUSIVE")
            db.execute("PRAGMA journal_mode=WAL")
            db.execute("PRAGMA synchronous=FULL")
            db.execute(f"PRAGMA wal_autocheckpoint={WAL_PAGES_MAX}")
            (found,) = db.execute("PRAGMA quick_check(1)").fetchone()
            if found != "ok":
                raise sqlite3.DatabaseError(found)
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if not 0 <= version <= FORMAT_MAX:
                raise sqlite3.DatabaseError(f"there is no format {version}")
            if version > FORMAT:
                raise NewerJournal(
                    f"{self._path} has format {version}, this release reads {FORMAT}: "
                    "start the newer release again, or remove the file if there was none"
                )
            if version == 0:
                db.executescript(_TABLES)
            for name, value in db.execute("SELECT name, value FROM meta").fetchall():
                if isinstance(name, str) and name not in _POSITION:
                    self._numbers[name] = _number(value)
        except BaseException:
            db.close()
            raise
        return db

    def _make(self) -> None:
        """Make an empty journal with two syncs, where sqlite takes seven."""
        with closing(sqlite3.connect(self._path, isolation_level=None)) as db:
            self._path.chmod(0o600)
            db.execute("PRAGMA synchronous=OFF")
            db.execute("PRAGMA journal_mode=WAL")
            db.executescript(_TABLES)
        sync_file(self._path)
        sync_folder(self._path.parent)

    def _begin_anew(self, reason: Exception) -> None:
        """Put the damaged file aside, in the place of an earlier one. Raises OSError."""
        path, wal, kept = files_of(self._path)
        if path.exists():  # else an earlier try came so far
            remove_all(kept)
            path.replace(kept)
            logger.error("journal damaged, started a new one kept=%s reason=%s", kept, reason)
        remove_all(wal)
        try:
            self._db = self._open()
            with _Transaction(self._db):
                for name, value in list(self._numbers.items()):
                    self._set(name, value)
                for name in list(self._notes):
                    self._put_note(name)
                self._put(self._assignment, Difference(self._assignment.items, frozenset()))
        except (sqlite3.DatabaseError, JournalRefused) as exc:
            remove_all(path)
            raise OSError(f"{path} cannot be made: {exc}; see to the disk") from exc

    def close(self) -> None:
        self._db.close()

    # The assignment.

    def load_assignment(self) -> Assignment:
        """The last assignment that was stored whole; an empty one if it cannot be read."""
        items: dict[ItemKey, bytes] = {}
        of_machine: dict[ItemKey, bytes] = {}
        try:
            for kind, id_, body in self._db.execute("SELECT kind, id, body FROM item"):
                context = f"item/{kind}/{id_}".encode()
                if kind == _NOTE:
                    self._notes[id_] = self._seal.open_untrusted(body, context)
                elif kind in _KINDS:  # else a newer release stored it
                    items[ItemKey(Kind(kind), id_)] = self._seal.open_untrusted(body, context)
                elif (inner := str(kind).removeprefix(_MACHINE)) in _KINDS:
                    with suppress(ValueError):  # sealed on another machine
                        opened = self._machine.open_untrusted(body, context)
                        of_machine[ItemKey(Kind(inner), id_)] = opened
            epoch, index = map(self.number, _POSITION)
        except (ValueError, TypeError, sqlite3.DatabaseError) as exc:  # another key's, or damaged
            self._db.close()
            self._begin_anew(exc)
            return Assignment()
        self._assignment = load(epoch, index, items | of_machine)
        self._reseal(of_machine.keys())
        return self._assignment

    def _reseal(self, of_machine: Container[ItemKey]) -> None:
        """Seal again the secrets that 0.2.0, or a manager of 1.0.0, did not seal to the machine."""
        assignment = self._assignment
        puts = {
            key: body
            for key, body in assignment.items.items()
            if self._is_for_machine(assignment, key) != (key in of_machine)
        }
        if not puts:
            return
        try:
            self._write(lambda: self._put(assignment, Difference(puts, frozenset())))
            # Free pages, sqlite's log and a damaged file still have them under the old seal.
            self._db.execute("VACUUM")
            self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            remove_all(files_of(self._path)[2])
        except (JournalRefused, sqlite3.DatabaseError, OSError) as exc:
            logger.warning("secrets not sealed again reason=%s", exc)

    def _is_for_machine(self, assignment: Assignment, key: ItemKey) -> bool:
        record = assignment.records.get(key)
        has_login = isinstance(record, TaskAssignment | ImageView) and bool(record.registry_auth)
        return self._to_machine and (key.kind is Kind.SECRET or has_login)

    def store_assignment(self, assignment: Assignment, difference: Difference) -> None:
        """Make the disk agree with *assignment*, which *difference* led to.

        Raises:
            JournalRefused: there is no room.
        """
        self._assignment = assignment
        self._write(lambda: self._put(assignment, difference))

    def _put(self, assignment: Assignment, difference: Difference) -> None:
        self._db.executemany(
            "DELETE FROM item WHERE kind IN (?, ?) AND id = ?",
            (
                (key.kind.value, _MACHINE + key.kind.value, key.id)
                for key in (*difference.puts, *difference.removes)
            ),
        )
        self._db.executemany(
            "INSERT INTO item VALUES (?, ?, ?)",
            (
                (kind, key.id, seal.seal(content, f"item/{kind}/{key.id}".encode()))
                for key, body in difference.puts.items()
                if key not in difference.removes
                for kind, seal, content in self._rows(assignment, key, body)
            ),
        )
        self._set("epoch", assignment.epoch)
        self._set("index", assignment.index)

    def _rows(
        self, assignment: Assignment, key: ItemKey, body: bytes
    ) -> Iterator[tuple[str, Seal, bytes]]:
        """Yield the kind, the seal and the content of each row that the item is stored in."""
        if not self._is_for_machine(assignment, key):
            yield key.kind.value, self._seal, body
            return
        yield _MACHINE + key.kind.value, self._machine, body
        if key.kind is Kind.TASK:
            without_login = replace(assignment.records[key], registry_auth="")
            yield key.kind.value, self._seal, pack(without_login)

    # Small things.

    def number(self, name: str) -> int:
        if name not in _POSITION:
            return self._numbers.get(name, 0)
        row = self._db.execute("SELECT value FROM meta WHERE name = ?", (name,)).fetchone()
        return _number(row[0]) if row else 0

    def set_number(self, name: str, value: int) -> None:
        """A full disk is borne: the number holds until this process ends."""
        self._numbers[name] = value
        try:
            self._write(lambda: self._set(name, value))
        except JournalRefused as exc:
            logger.warning("number not stored name=%s value=%d reason=%s", name, value, exc)

    def note(self, name: str) -> bytes:
        """Empty if there is none. Notes are read together with the assignment."""
        return self._notes.get(name, b"")

    def set_note(self, name: str, body: bytes) -> None:
        """Raises JournalRefused."""
        self._notes[name] = body
        self._write(lambda: self._put_note(name))

    def _put_note(self, name: str) -> None:
        sealed = self._sealed(f"item/{_NOTE}/{name}", self._notes[name])
        self._db.execute("INSERT OR REPLACE INTO item VALUES (?, ?, ?)", (_NOTE, name, sealed))

    def next_boot(self) -> int:
        """Count this start: gossip's incarnations and nonces must never come again."""
        boot = self.number("boot") + 1
        self.set_number("boot", boot)
        return boot

    def _set(self, name: str, value: int) -> None:
        self._db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (name, str(value)))

    def _write(self, change: Callable[[], None]) -> None:
        """Make *change* in one transaction; a damaged file is written again, with the change."""
        with self._alone:
            if self._damage is None:
                try:
                    with _Transaction(self._db):
                        return change()
                except sqlite3.DatabaseError as exc:
                    if not _is_of_contents(exc):
                        raise
                    self._damage = exc
            self._db.close()
            try:
                self._begin_anew(self._damage)
            except OSError as exc:
                raise JournalRefused(str(exc)) from exc
            self._damage = None

    def _sealed(self, context: str, body: bytes) -> bytes:
        return self._seal.seal(body, context.encode())


def files_of(journal: Path) -> tuple[Path, Path, Path]:
    """The *journal* itself, sqlite's log of it, and where a damaged one is kept."""
    return journal, Path(f"{journal}-wal"), Path(f"{journal}.damaged")


def _number(stored: str) -> int:
    with suppress(ValueError, TypeError):  # a damaged one is as in a new journal
        return int(stored)
    return 0


def _is_of_contents(failure: Exception) -> bool:
    """Whether sqlite has failed for what is in the file."""
    code = getattr(failure, "sqlite_errorcode", 0) & 0xFF
    return code not in _OF_THE_HOST and not isinstance(failure, sqlite3.ProgrammingError)


def _is_unreadable(path: Path) -> bool:
    """sqlite does not tell a worn sector from a lack of room or of descriptors."""
    try:
        path.read_bytes()
    except OSError as exc:
        return is_damage(exc)
    return False


class _Transaction:
    """All of it or nothing, fsynced at the end."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def __enter__(self) -> None:
        try:
            self._db.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError as exc:
            self._refuse(exc)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        try:
            if kind is None:
                self._db.execute("COMMIT")
                return
        except sqlite3.OperationalError as exc:
            self._roll_back()
            self._refuse(exc)
        self._roll_back()
        if isinstance(error, sqlite3.OperationalError):
            self._refuse(error)

    def _roll_back(self) -> None:
        if self._db.in_transaction:  # a full disk may have ended it already
            self._db.execute("ROLLBACK")

    @staticmethod
    def _refuse(error: sqlite3.OperationalError) -> None:
        """Raise JournalRefused if it is the disk that fails; else *error* itself."""
        if error.sqlite_errorcode & 0xFF in _REFUSALS:
            raise JournalRefused(f"{error}: free space on the state directory's disk") from error
        raise error
