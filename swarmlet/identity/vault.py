"""The identity on disk: two slots for the key pair, the trust, the storage key.

Sync: a write takes two fsyncs, so call it in a worker thread.

    identity/            0700, every file 0600
      current.pem        key and chain that are in use
      pending.pem        key of a join or a renewal under way; with a chain once it was issued
      trust.pem          the bundle of roots
      storage.key        the storage key, wrapped (sealing.py)
      machine.key        the key of the tasks' secrets, which only this machine opens (machine.py)
      log-<number>.key   a manager's key for Raft's log and snapshots, wrapped; none: it is derived
                         from the storage key. Two while the newer one takes the older one's place.
                         With autolock only an unlock key opens them, which is on no disk. On a
                         sealed manager the recovery key does, and the key in log-machine.key
      log-machine.key    which only this machine opens

    file = "swarmlet <kind> 1" line, contents, "sha256 <hex of all before>" line

PEM readers skip the first line and the last, so `openssl x509 -in current.pem -text` works.
Every change is one file, written to a temporary name, fsynced and renamed, and the directory
fsynced: whatever the moment of a crash, each file is the old one or the new one.

The life of a slot, for a join and a renewal alike, and where a crash leaves it:

    key made             pending has a key only: the retry uses it, so the retry is the same node
    certificate issued   pending has a chain: it is tried, and current still works
    handshake worked     pending became current by a rename
"""

from __future__ import annotations

import hashlib
import os
import re
import threading
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import field
from pathlib import Path

from swarmlet.files.durable import is_damage, sync_file, sync_folder, write_atomically
from swarmlet.files.trees import remove_all
from swarmlet.identity.certificates import BadCertificate
from swarmlet.identity.credentials import Credentials
from swarmlet.identity.keys import BadKey, KeyPair
from swarmlet.identity.machine import MachineSeal, new_machine_key, read_machine_key
from swarmlet.identity.sealing import BadSeal, Locked, WrappedKey, derive_key, new_key
from swarmlet.identity.trust import TrustBundle, der_of, from_pem_untrusted, pem_of, to_pem
from swarmlet.util.records import dataclass

VERSION = 1
#: Nothing longer is read: 32 roots and a chain are about 30 KB.
FILE_BYTES_MAX = 256 * 1024

CURRENT, PENDING = "current.pem", "pending.pem"
TRUST, STORAGE, MACHINE = "trust.pem", "storage.key", "machine.key"
LOG_MACHINE = "log-machine.key"
LOG_KEY = re.compile(r"log-(\d{1,9})\.key")
#: What the first key of the log is derived for.
_LOG_PURPOSE = b"raft log"
_KINDS = {CURRENT: "identity", PENDING: "identity", TRUST: "trust", STORAGE: "storage-key"}


class DamagedIdentity(Exception):
    """A file of the identity cannot be read; the text names it and says what to do."""


class Vault:
    """The directory <state>/identity. One process uses it at a time, in any thread."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # Held for all that goes through the log's keys: a renewal of the certificate, which wraps
        # them again, and a change or the removal of them come in threads of their own.
        self._wrapping = threading.RLock()
        self._unlock: bytes | None = None  # never on this disk
        self._machine: bytes | None = None  # what LOG_MACHINE holds, once it has been opened
        self._is_beginning = False

    def begin(self) -> None:
        """Leave all syncs to settle(), for a host that becomes a node: an SD card takes its time.

        A host that is cut off before it is one forgets at its next start what is here.
        """
        self._is_beginning = True

    def settle(self) -> None:
        """Make durable what was written since begin()."""
        self._is_beginning = False
        for name in sorted(os.listdir(self.folder)):
            sync_file(self.folder / name)
        self._sync_folder()
        sync_folder(self.folder.parent)

    def load(self) -> Credentials | None:
        """Return the credentials in use, None if this node has none yet.

        Raises:
            DamagedIdentity: they are there and cannot be read.
        """
        return self._credentials(CURRENT)

    def load_pending(self) -> Credentials | None:
        """Return the credentials of a renewal that was issued and not tried yet, if any.

        Damaged ones count as none: nothing depends on them yet, and a manager issues others.
        """
        with suppress(DamagedIdentity):
            return self._credentials(PENDING)
        return None

    def trust(self) -> TrustBundle | None:
        """Return the roots that this node trusts, None if it never joined."""
        text = self._read(TRUST)
        if text is None:
            return None
        try:
            return from_pem_untrusted(text)
        except BadCertificate as exc:
            raise self._damaged(TRUST, exc) from exc

    def store_trust(self, bundle: TrustBundle) -> None:
        """Keep *bundle*, unless a newer one is kept already."""
        known = self.trust()
        if known is None or known.version < bundle.version:
            self._write(TRUST, to_pem(bundle))

    def pending_key(self) -> KeyPair:
        """Return the key to ask a certificate for: the one of an unfinished try, or a new one.

        It is on disk before it is returned, so an answer that is lost can be asked for again.
        """
        with suppress(DamagedIdentity):  # as in load_pending()
            if (slot := self._slot(PENDING)) is not None:
                return slot.key
        key = KeyPair.generate()
        self._write(PENDING, key.pem)
        return key

    def adopt_key(self, key: KeyPair) -> None:
        """Take the *key* of a node that is restored here for the pending one."""
        self._write(PENDING, key.pem)

    def store_pending(self, chain: tuple[bytes, ...], trust: TrustBundle) -> Credentials:
        """Keep the *chain* that was issued for the pending key, and return both.

        Raises:
            BadCertificate: it is for another key; nothing was changed.
        """
        key = self.pending_key()
        credentials = Credentials(key, chain, trust)
        self.store_trust(trust)
        self._write(PENDING, key.pem + b"".join(pem_of(der) for der in chain))
        return credentials

    def promote_pending(self) -> Credentials:
        """Make the pending credentials the current ones, as soon as they have worked once.

        The storage key opens with the new key before the old key is gone. Promoting twice is
        promoting once.
        """
        with self._wrapping:
            pending = self.load_pending()
            if pending is None:
                in_use = self.load()
                assert in_use is not None, "there is nothing to promote"
                return in_use
            current = self._slot(CURRENT)
            if current is not None:
                for name in self._wrapped_names():
                    # The rename is still to come, so both keys open it until the next promotion.
                    wrapped = self._wrapped(name).renewed(current.key, pending.key)
                    self._write(name, wrapped.to_text())
            os.replace(self.folder / PENDING, self.folder / CURRENT)
            self._sync_folder()
            return pending

    def storage_key(self) -> bytes:
        """Return the key that this node's data are sealed with, made on first use.

        Raises:
            Locked: this node's key does not open it.
        """
        current = self._slot(CURRENT)
        assert current is not None, "a node without an identity has nothing to seal"
        if (self.folder / STORAGE).exists():
            return self._wrapped(STORAGE).opened(node=current.key)
        storage_key = new_key()
        self._write(STORAGE, WrappedKey(()).added(storage_key, node=current.key).to_text())
        return storage_key

    def machine_seal(self) -> MachineSeal:
        """Return what seals data to both this node and this machine. Raises Locked."""
        return MachineSeal(self.folder / MACHINE, self.storage_key())

    # The keys of a manager's log, which the node's own key may not open (autolock, sealing):

    def log_keys(self) -> LogKeys:
        """Return the key that seals Raft's log here, and those that files may still need.

        Raises:
            Locked: the keys at hand do not open them.
        """
        with self._wrapping:
            names = self._log_key_names()
            if not names:
                return LogKeys(0, (derive_key(self.storage_key(), _LOG_PURPOSE),))
            current = self._slot(CURRENT)
            node = current.key if current is not None else None
            wrapped = map(self._wrapped, names.values())
            keys = tuple(
                key.opened(node=node, unlock=self._unlock, machine=self._machine) for key in wrapped
            )
            return LogKeys(max(names), keys)

    def renew_log_key(
        self, number: int, *, unlock: bytes | None = None, to_machine: bool = False
    ) -> LogKeys:
        """Make the key *number* of the log, unless it or a newer one is there; return them all.

        From then on only the key *unlock* opens them after a start, without it this node's own.
        With *to_machine*, this machine opens them as well as *unlock*. The older ones stay until
        forget_older_log_keys().
        """
        assert unlock is not None or not to_machine, "another machine could never open the log"
        with self._wrapping:
            before = self.log_keys()
            if before.number >= number:
                return before
            current = self._slot(CURRENT)
            node = current.key if current is not None and unlock is None else None
            machine = self._machine_key() if to_machine else None
            names = self._log_key_names()
            # The older ones first: wherever the power is cut, one key opens all that are there.
            for name, key in zip(names.values() or ["log-0.key"], before.keys, strict=True):
                wrapped = self._wrapped(name) if names else WrappedKey(())
                wrapped = wrapped.added(key, node=node, unlock=unlock, machine=machine)
                self._write(name, wrapped.to_text())
            self._unlock = unlock  # now: if the next write fails, nothing else may open them
            newest = WrappedKey(()).added(new_key(), node=node, unlock=unlock, machine=machine)
            self._write(f"log-{number}.key", newest.to_text())
            return self.log_keys()

    def open_with_machine(self) -> None:
        """Let this machine open a sealed log, if it is the one. A TPM can take seconds."""
        with self._wrapping:
            if self._machine is None and self.is_sealed:
                self._machine = read_machine_key(self.folder / LOG_MACHINE)

    def seal_to_this_machine(self) -> None:
        """After unlock(), seal the log to this machine in place of another. Raises OSError."""
        with self._wrapping:
            if not self.is_sealed:
                return
            keys, machine = self.log_keys().keys, self._machine_key()
            for name, key in zip(self._log_key_names().values(), keys, strict=True):
                self._write(name, self._wrapped(name).added(key, machine=machine).to_text())

    def _machine_key(self) -> bytes:
        if self._machine is None:
            self._machine = new_machine_key(self.folder / LOG_MACHINE)
        return self._machine

    def forget_older_log_keys(self) -> None:
        """Keep the newest key of the log only: nothing is left that needs another one."""
        with self._wrapping:
            self._remove(list(self._log_key_names().values())[1:])

    def forget_log_keys(self) -> None:
        """Keep none: this node has no log."""
        with self._wrapping:
            self._remove([*self._log_key_names().values(), LOG_MACHINE])
            self._machine = None

    @property
    def is_sealed(self) -> bool:
        """Whether the newest key of the log is sealed to a machine, this one or another."""
        with self._wrapping:
            newest = next(iter(self._log_key_names().values()), None)
            return newest is not None and self._wrapped(newest).is_sealed

    @property
    def locked(self) -> bool:
        """Whether the log waits for unlock()."""
        with self._wrapping:
            return any(
                key.locked and not key.opens_with(unlock=self._unlock, machine=self._machine)
                for key in map(self._wrapped, self._log_key_names().values())
            )

    def unlock(self, key: bytes) -> None:
        """Let the unlock key *key* open the log for as long as this process lives.

        Raises:
            Locked: it does not.
        """
        with self._wrapping:
            before, self._unlock = self._unlock, key
            try:
                self.log_keys()
            except Locked:
                self._unlock = before
                raise

    def erase(self) -> None:
        """Forget who this node is: what was sealed with its storage key stays shut for ever."""
        with self._wrapping:
            self._is_beginning = False
            self._remove([*self._wrapped_names(), MACHINE, LOG_MACHINE, PENDING, CURRENT, TRUST])
            self._unlock = self._machine = None

    # Slots:

    def _credentials(self, name: str) -> Credentials | None:
        slot = self._slot(name)
        if slot is None or not slot.chain:
            return None
        trust = self.trust()
        if trust is None:
            raise self._damaged(TRUST, "it is missing")
        try:
            return Credentials(slot.key, slot.chain, trust)
        except BadCertificate as exc:
            raise self._damaged(name, exc) from exc

    def _slot(self, name: str) -> _Slot | None:
        text = self._read(name)
        if text is None:
            return None
        try:
            key, *chain = _pem_blocks(text)
            return _Slot(KeyPair.from_pem_untrusted(key), tuple(der_of(pem) for pem in chain))
        except (BadKey, BadCertificate, ValueError) as exc:
            raise self._damaged(name, exc) from exc

    def _wrapped(self, name: str) -> WrappedKey:
        text = self._read(name)
        if text is None:
            raise self._damaged(name, "it is missing")
        try:
            return WrappedKey.from_text_untrusted(text)
        except BadSeal as exc:
            raise self._damaged(name, exc) from exc

    def _wrapped_names(self) -> list[str]:
        """The files of keys for data that are there."""
        storage = [STORAGE] if (self.folder / STORAGE).exists() else []
        return [*storage, *self._log_key_names().values()]

    def _log_key_names(self) -> dict[int, str]:
        """The files of the log's keys by their numbers, newest first."""
        names = os.listdir(self.folder) if self.folder.is_dir() else []
        found = {int(match[1]): match[0] for match in map(LOG_KEY.fullmatch, names) if match}
        return dict(sorted(found.items(), reverse=True))

    # Files:

    def _read(self, name: str) -> bytes | None:
        try:
            with open(self.folder / name, "rb") as file:
                text = file.read(FILE_BYTES_MAX + 1)
        except FileNotFoundError:
            return None
        except OSError as exc:
            if not is_damage(exc):
                raise
            raise self._damaged(name, exc.strerror) from exc
        head, _, rest = text.partition(b"\n")
        contents, _, tail = rest.rpartition(b"sha256 ")
        version = head.removeprefix(f"swarmlet {_kind_of(name)} ".encode())
        if version == head or not version.isdigit():
            raise self._damaged(name, f"it does not begin as a file of kind {_kind_of(name)!r}")
        if int(version) > VERSION:
            raise self._damaged(name, f"a newer swarmlet wrote it (version {int(version)})")
        covered = text[: len(text) - len(tail) - len(b"sha256 ")]
        if hashlib.sha256(covered).hexdigest().encode() != tail.strip():
            raise self._damaged(name, "its checksum does not match")
        return contents

    def _write(self, name: str, contents: bytes) -> None:
        text = f"swarmlet {_kind_of(name)} {VERSION}\n".encode() + contents
        text += f"sha256 {hashlib.sha256(text).hexdigest()}\n".encode()
        assert len(text) <= FILE_BYTES_MAX
        self._make_folder()
        write_atomically(self.folder / name, text, sync=not self._is_beginning)

    def _remove(self, names: Iterable[str]) -> None:
        there = [name for name in names if (self.folder / name).exists()]
        for name in there:
            remove_all(self.folder / name)
        if there:
            self._sync_folder()

    def _make_folder(self) -> None:
        if not self.folder.is_dir():
            self.folder.mkdir(parents=True, mode=0o700)
            if not self._is_beginning:
                sync_folder(self.folder.parent)

    def _sync_folder(self) -> None:
        if not self._is_beginning:
            sync_folder(self.folder)

    def _damaged(self, name: str, why: object) -> DamagedIdentity:
        return DamagedIdentity(
            f"{self.folder / name} cannot be read: {why}; put back a copy of the directory, or "
            "make this a new node with `swarmlet leave --force` and join again"
        )


def _kind_of(name: str) -> str:
    return _KINDS.get(name, "log-key")


@dataclass(frozen=True, slots=True)
class LogKeys:
    """What opens a manager's log: the newest key, which seals it, has *number*, and comes first."""

    number: int
    keys: tuple[bytes, ...] = field(repr=False)


@dataclass(frozen=True, slots=True)
class _Slot:
    key: KeyPair
    chain: tuple[bytes, ...]


def _pem_blocks(text: bytes) -> list[bytes]:
    blocks = []
    lines: list[bytes] = []
    for line in text.splitlines(keepends=True):
        lines.append(line)
        if line.startswith(b"-----END "):
            blocks.append(b"".join(lines))
            lines = []
    return blocks
