"""Journal: what must survive a reboot, in one sqlite file, sealed.

Sync, and each write is one transaction with one fsync (synchronous=FULL, WAL mode): call it in a
worker thread. A row per object, so a small change costs a page or two. Nothing is written while
nothing changes.

    meta      name -> value       epoch, index, boot, floor
    item      kind, id -> body    the assignment

Bodies are sealed with the node's storage key, bound to their table and id.

A file that power cuts or a worn card have damaged is put aside, and the node begins with an empty
one: a manager tells it all of this again, and a person may be a day's drive away.
"""

from __future__ import annotations

import logging
import sqlite3
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Protocol

from swarmlet.agent.assignment import Assignment, Difference, load
from swarmlet.files.durable import sync_file, sync_folder
from swarmlet.session import ItemKey, Kind

logger = logging.getLogger(__name__)

FORMAT = 1
_TABLES = f"""
    BEGIN;
    CREATE TABLE meta (name TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID;
    CREATE TABLE item (kind TEXT, id TEXT, body BLOB, PRIMARY KEY (kind, id)) WITHOUT ROWID;
    PRAGMA user_version={FORMAT};
    COMMIT;
"""
#: sqlite checkpoints its WAL at so many pages (4 KiB): the file stays small on an SD card.
WAL_PAGES_MAX = 64


_KINDS = {kind.value for kind in Kind}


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

    def __init__(self, path: Path, seal: Seal) -> None:
        """Raises OSError: the disk, or a newer release's file."""
        self._path = path
        self._seal = seal
        self._numbers: dict[str, int] = {}
        #: One transaction at a time: assignments are stored in a thread, numbers where they arise.
        self._alone = threading.Lock()
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        try:
            self._db = self._open()
        except sqlite3.OperationalError as exc:
            raise OSError(f"{path} cannot be opened: {exc}; see to the disk") from exc
        except sqlite3.DatabaseError as exc:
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
            if version not in (0, FORMAT):
                raise NewerJournal(
                    f"{self._path} has format {version}, this release reads {FORMAT}: "
                    "start the newer release again"
                )
            if version == 0:
                db.executescript(_TABLES)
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
        """Put the damaged file aside, in the place of an earlier one."""
        kept = self._path.with_name(f"{self._path.name}.damaged")
        logger.error("journal damaged, started a new one kept=%s reason=%s", kept, reason)
        self._path.replace(kept)
        self._path.with_name(f"{self._path.name}-wal").unlink(missing_ok=True)
        self._db = self._open()

    def close(self) -> None:
        self._db.close()

    # The assignment.

    def load_assignment(self) -> Assignment:
        """The last assignment that was stored whole; an empty one if it cannot be read."""
        items: dict[ItemKey, bytes] = {}
        try:
            for kind, id_, body in self._db.execute("SELECT kind, id, body FROM item"):
                if kind in _KINDS:  # else a newer release stored it
                    context = f"item/{kind}/{id_}".encode()
                    items[ItemKey(Kind(kind), id_)] = self._seal.open_untrusted(body, context)
        except (ValueError, sqlite3.DatabaseError) as exc:  # another key's, or a damaged row
            self._db.close()
            self._begin_anew(exc)
            return Assignment()
        return load(self.number("epoch"), self.number("index"), items)

    def store_assignment(self, assignment: Assignment, difference: Difference) -> None:
        """Make the disk agree with *assignment*, which *difference* led to.

        Raises:
            JournalRefused: there is no room.
        """
        with self._transaction():
            self._db.executemany(
                "INSERT OR REPLACE INTO item VALUES (?, ?, ?)",
                (
                    (key.kind.value, key.id, self._sealed(f"item/{key.kind.value}/{key.id}", body))
                    for key, body in difference.puts.items()
                ),
            )
            self._db.executemany(
                "DELETE FROM item WHERE kind = ? AND id = ?",
                ((key.kind.value, key.id) for key in difference.removes),
            )
            self._set("epoch", assignment.epoch)
            self._set("index", assignment.index)

    # Small things.

    def number(self, name: str) -> int:
        if name in self._numbers:
            return self._numbers[name]
        row = self._db.execute("SELECT value FROM meta WHERE name = ?", (name,)).fetchone()
        with suppress(ValueError, TypeError):  # none, or a damaged one: as in a new journal
            return int(row[0])
        return 0

    def set_number(self, name: str, value: int) -> None:
        """A full disk is borne: the number holds until this process ends."""
        self._numbers[name] = value
        try:
            with self._transaction():
                self._set(name, value)
        except JournalRefused as exc:
            logger.warning("number not stored name=%s value=%d reason=%s", name, value, exc)

    def next_boot(self) -> int:
        """Count this start: gossip's incarnations and nonces must never come again."""
        boot = self.number("boot") + 1
        self.set_number("boot", boot)
        return boot

    def _set(self, name: str, value: int) -> None:
        self._db.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (name, str(value)))

    def _transaction(self) -> _Transaction:
        return _Transaction(self._db, self._alone)

    def _sealed(self, context: str, body: bytes) -> bytes:
        return self._seal.seal(body, context.encode())


class _Transaction:
    """All of it or nothing, fsynced at the end."""

    def __init__(self, db: sqlite3.Connection, alone: threading.Lock) -> None:
        self._db = db
        self._alone = alone

    def __enter__(self) -> None:
        self._alone.acquire()
        try:
            self._db.execute("BEGIN IMMEDIATE")
        except BaseException as exc:
            self._alone.release()
            if isinstance(exc, sqlite3.OperationalError):
                self._refuse(exc)
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        try:
            self._end(kind, error)
        finally:
            self._alone.release()

    def _end(self, kind: type[BaseException] | None, error: BaseException | None) -> None:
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
        """Raise JournalRefused if it is the disk that fails; else it is a bug of ours."""
        if error.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR):
            raise JournalRefused(f"{error}: make room on the state folder's disk") from error
        raise error
