"""The directory of a packaged installation, usually /opt/swarmlet.

versions/VERSION/   one tree for each version: MANIFEST.json, bin/, lib/, share/
current             a link to the version that the service starts
previous            a link to the version that a rollback returns to, until the upgrade is final
bin/                links through `current`, for the unit and for users
attempt.json        how the last switch that the leader asked for has ended
lock                held by whoever changes any of this
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import IO

from swarmlet.files.durable import sync_folder, write_atomically
from swarmlet.util.records import dataclass
lazy from swarmlet.files.trees import remove_all

MANIFEST = "MANIFEST.json"
CURRENT, PREVIOUS = "current", "previous"
#: A version is also the name of a directory.
VERSION_NAME = re.compile(r"[0-9][0-9A-Za-z.+_-]{0,99}")
#: Bytes that are left free for the daemon and the containers.
SPARE_BYTES = 100 << 20
PACKAGE_BYTES_MAX = 256 << 20
#: Seconds for a new daemon to become healthy, and for which it must then stay so.
TIMEOUT, MONITOR = 300.0, 10.0


class UpgradeError(Exception):
    """Why a version was not installed, or not switched to."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """What a package says of itself."""

    version: str
    architecture: str  # as in Debian and in images: amd64, arm64
    level: int  # SCHEMA in cluster/state.py
    oldest_level: int  # OLDEST in manager/levels.py
    size: int  # bytes of its files


def parse_manifest(text: bytes) -> Manifest:
    """Keys that a later release has added are ignored. Raises UpgradeError."""
    kinds = {"version": str, "architecture": str, "level": int, "oldest_level": int, "size": int}
    try:
        document = json.loads(text)
        values = {name: document[name] for name in kinds}
    except (ValueError, TypeError, KeyError, RecursionError) as exc:
        raise UpgradeError(f"its {MANIFEST} is damaged") from exc
    is_sound = all(type(values[name]) is kind for name, kind in kinds.items())
    if not (
        is_sound
        and VERSION_NAME.fullmatch(values["version"])
        and re.fullmatch(r"[a-z0-9]{1,20}", values["architecture"])
        and all(0 < values[name] < 2**40 for name, kind in kinds.items() if kind is int)
    ):
        raise UpgradeError(f"its {MANIFEST} has an invalid value")
    return Manifest(**values)


def manifest_of(tree: Path) -> Manifest:
    """Raises OSError, UpgradeError."""
    return parse_manifest((tree / MANIFEST).read_bytes())


def own_tree() -> Path | None:
    """The tree of the package that this process runs from; None if pip has installed it."""
    tree = Path(sys.prefix)
    return tree if (tree / MANIFEST).exists() else None


@dataclass(frozen=True, slots=True)
class Installation:
    """Its methods raise OSError. Those that change anything need the lock."""

    root: Path

    def tree(self, version: str) -> Path:
        return self.root / "versions" / version

    def version_at(self, link: str) -> str:
        """The version that CURRENT or PREVIOUS points to; "" if there is no such link."""
        try:
            return (self.root / link).readlink().name
        except FileNotFoundError:
            return ""

    @property
    def rollback_version(self) -> str:
        """The version before an upgrade that is not final yet; else ""."""
        previous = self.version_at(PREVIOUS)
        return previous if previous != self.version_at(CURRENT) else ""

    def point(self, link: str, version: str) -> None:
        replace_link(self.root / link, Path("versions", version))

    def finalize(self) -> None:
        """Give up the way back."""
        (self.root / PREVIOUS).unlink(missing_ok=True)
        sync_folder(self.root)

    def lock(self) -> IO[bytes]:
        """Return a file that holds the lock until it is closed. Raises UpgradeError."""
        # Not readable by others: any user who can open it could hold the lock.
        file = os.fdopen(os.open(self.root / "lock", os.O_RDWR | os.O_CREAT, 0o600), "rb")
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            file.close()
            raise UpgradeError("another upgrade is running on this host; try again later") from None
        return file

    def is_locked(self) -> bool:
        try:
            self.lock().close()
        except UpgradeError:
            return True
        return False

    def prune(self, *, keep: str = "") -> None:
        """Remove the versions that no link points to and no process runs from."""
        kept = {keep, self.version_at(CURRENT), self.version_at(PREVIOUS)}
        running = _running_programs()
        for tree in sorted(self.root.glob("versions/*")):
            if tree.name not in kept and _inode(tree / "bin/python3") not in running:
                # A tree that has the name of a version is always whole.
                doomed = tree.with_name(f".{tree.name}.old")
                remove_all(doomed)
                remove_all(tree.rename(doomed))

    def note_attempt(self, attempt: int, error: str) -> None:
        text = json.dumps({"attempt": attempt, "error": error})
        write_atomically(self.root / "attempt.json", text.encode())

    def last_attempt(self) -> tuple[int, str]:
        """The number that the leader gave to the last switch, and its error."""
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
            document = json.loads((self.root / "attempt.json").read_bytes())
            return int(document["attempt"]), str(document["error"])
        return 0, ""


@cache
def own_installation() -> Installation | None:
    """None if pip has installed this program, or it runs from a package that is only unpacked."""
    tree = own_tree()
    return Installation(tree.parents[1]) if tree and tree.parent.name == "versions" else None


def usable_level(own: int) -> int:
    """The newest level of stored formats that this node may write; *own* is that of this version.

    It is the lowest level of all versions that the node may go back to. The node reports it as its
    level, so the cluster's level waits for it too (manager/levels.py). A new format of a node's own
    files must ask here before it is first written.
    """
    levels = [own]
    if (installation := own_installation()) is not None:
        for link in (CURRENT, PREVIOUS):
            with suppress(OSError, UpgradeError):  # no way back to a version that is not there
                levels.append(manifest_of(installation.root / link).level)
    return min(levels)


def require_space(folder: Path, size: int) -> None:
    """Raises UpgradeError unless *size* bytes fit into *folder*."""
    found = os.statvfs(folder)
    free, needed = found.f_bavail * found.f_frsize, size + SPARE_BYTES
    if free < needed:
        raise UpgradeError(
            f"not enough free space in {folder}: {needed >> 20} MiB are needed, "
            f"and {free >> 20} MiB are free"
        )


def replace_link(path: Path, target: Path) -> None:
    """Make *path* a link to *target* in one durable step. Raises OSError."""
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(path)
    sync_folder(path.parent)


def _running_programs() -> set[tuple[int, int]]:
    """By inode, since the zygote runs its interpreter from a mount that has no path."""
    programs = (Path("/proc", pid, "exe") for pid in os.listdir("/proc") if pid.isdigit())
    return set(filter(None, map(_inode, programs)))


def _inode(path: Path) -> tuple[int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_dev, found.st_ino
