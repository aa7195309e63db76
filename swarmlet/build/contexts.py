"""Build contexts that stay from one build to the next, so that a client sends what has changed.

Sync: call it in a worker thread. A client first lists its files, each with all that stat(2) says of
a change, and is told which of them to send.

    build/contexts/KEY/files      the context of a directory's last build
    build/contexts/KEY/listing    what the client said of it: path, NUL, attributes, NUL, …
    build/contexts/KEY/seal       a digest of the listing and of the boot that wrote it
    build/contexts/KEY/digests    what its files hold, so that they are read once (fileops.py)
    build/contexts/new-TOKEN/     the same while a build has it, or is about to

KEY is a digest of the directory's name, its bytes and the token of its last build. Builds of one
directory at the same time, as Compose starts them, have a copy each, and each copy is kept. The
first build after a reboot is sent everything: nothing here is synced, and a power cut may leave any
file empty.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import threading
import time
from bisect import bisect_left
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmlet.build.errors import BuildError
from swarmlet.engine.files.rootfs import PATH_DIRECTORY, parent_of
from swarmlet.files.bootid import boot_id
from swarmlet.files.trees import remove_tree, size_of

#: Contexts that are kept, those built last, and their bytes together.
KEPT_MAX, KEPT_BYTES_MAX = 64, 4 << 30
#: Bytes of one that is kept: it takes its place on the disk a second time.
BYTES_MAX = 1 << 30
#: Seconds for a client to begin the build that it has listed files for.
UPLOAD_TIMEOUT = 600.0
NEW = "new-"
#: What the attributes of a directory begin with: the kind in its mode, in octal digits.
FOLDER = b"4"


class Contexts:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._keys: dict[str, str] = {}  # by token
        self._changing = threading.RLock()  # builds begin and end side by side
        self._large: set[str] = set()  # tokens of contexts that are not kept
        self._held: set[str] = set()  # tokens of builds that have come

    def stage(self, name: str, listing: bytes) -> tuple[str, list[int]]:
        """Make the context that the client calls *name* ready for what it has now.

        The attributes of a file begin with its kind and its size. Returns a token for take(), and
        the numbers of the files that have to be sent. Raises ValueError.
        """
        now = _read(listing)
        size = sum(int(how.split(b" ")[1]) for how in now.values())
        with self._changing:
            return self._stage(name, listing, now, size)

    def _stage(
        self, name: str, listing: bytes, now: dict[bytes, bytes], size: int
    ) -> tuple[str, list[int]]:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        token, key = secrets.token_hex(16), hashlib.sha256(name.encode()).hexdigest()[:32]
        place = self._place(token)
        own = next((path for path in self._kept() if _key_of(path) == key), None)
        self._forget_unclaimed()
        self._make_room(own, 0 if size > BYTES_MAX else size, key)
        before = None
        with suppress(OSError):
            if own is not None:
                own.rename(place)
            kept = (place / "listing").read_bytes()
            if (place / "seal").read_bytes() == _seal_of(kept):
                before = _read(kept)
        if before is None:
            remove_tree(place)
            (place / "files").mkdir(parents=True)
            before = {}
        _remove_changed(place / "files", before, now)
        _write_listing(place, listing)
        os.utime(place)
        self._keys[token] = f"{key}-{max(size, 0)}-{token}"
        if size > BYTES_MAX:
            self._large.add(token)
        changed = [n for n, (path, how) in enumerate(now.items()) if before.get(path) != how]
        return token, changed

    @contextmanager
    def holding(self, token: str) -> Iterator[None]:
        """Keep the files, however long their build waits for its turn. This needs no thread."""
        self._held.add(token)
        try:
            yield
        finally:
            self._held.discard(token)

    def take(self, token: str, target: Path) -> None:
        """Move the files to the empty directory *target*. Raises BuildError."""
        with self._changing:
            if token not in self._keys:
                raise BuildError("the files that were listed for this build are gone: build again")
            (self._place(token) / "files").rename(target)
        target.chmod(0o755)

    def doubt(self, token: str, numbers: Container[int]) -> None:
        """Have the next build ask for these files again: they did not come as they were listed."""
        place, listing = self._place(token), bytearray()
        for number, (path, how) in enumerate(_read((place / "listing").read_bytes()).items()):
            listing += b"%b\0%b\0" % (path, b"?" if number in numbers else how)
        _write_listing(place, bytes(listing))

    def digests(self, token: str) -> str:
        """Return the path of that file."""
        return str(self._place(token) / "digests")

    def give_back(self, token: str, source: Path) -> None:
        """Keep the files for the next build, unless they are too large."""
        if token in self._large:
            self.drop(token)
            return
        with self._changing:
            place, kept = self._place(token), self._folder / self._keys.pop(token)
            source.rename(place / "files")
            os.utime(place)
            self._make_room(None, _bytes_in(kept), _key_of(kept))
            place.rename(kept)

    def drop(self, token: str) -> None:
        """Forget what stage() has made, unless it was given back."""
        with self._changing:
            self._large.discard(token)
            if self._keys.pop(token, None):
                remove_tree(self._place(token))

    def remove_all(self) -> int:
        """Remove all that no build has, and return its bytes."""
        if not self._folder.is_dir():
            return 0
        freed = 0
        with self._changing:  # else a build could get one that is half removed
            for path in self._folder.iterdir():
                if not self._is_in_use(path):
                    freed += size_of(path)
                    self._remove(path)
        return freed

    def _is_in_use(self, path: Path) -> bool:
        """Whether a build has taken its files, or may still come for them."""
        token = path.name.removeprefix(NEW)
        if token not in self._keys:
            return False
        if token in self._held:
            return True
        return path.stat().st_mtime >= time.time() - UPLOAD_TIMEOUT or not (path / "files").exists()

    def _remove(self, path: Path) -> None:
        self.drop(path.name.removeprefix(NEW))
        _remove_kept(path)

    def _place(self, token: str) -> Path:
        return self._folder / f"{NEW}{token}"

    def _kept(self) -> list[Path]:
        """Those that no build has, the last one built first."""
        kept = (path for path in self._folder.iterdir() if not path.name.startswith(NEW))
        return sorted(kept, key=lambda path: path.stat().st_mtime_ns, reverse=True)

    def _forget_unclaimed(self) -> None:
        for path in self._folder.glob(f"{NEW}*"):
            if not self._is_in_use(path):
                self._remove(path)

    def _make_room(self, spared: Path | None, size: int, key: str) -> None:
        """For one of *size* and *key*, which begins as *spared*. Second copies go first."""
        seen, only, copies = {key}, list[Path](), list[Path]()
        for path in self._kept():
            if path != spared:
                (copies if _key_of(path) in seen else only).append(path)
                seen.add(_key_of(path))
        for count, path in enumerate([*only, *copies], 2):
            size += _bytes_in(path)
            if count > KEPT_MAX or size > KEPT_BYTES_MAX:
                _remove_kept(path)


def _key_of(kept: Path) -> str:
    return kept.name.partition("-")[0]


def _bytes_in(kept: Path) -> int:
    """A release before 1.0.0 did not write them into the name."""
    _, *rest = kept.name.split("-")
    return int(rest[0]) if rest else BYTES_MAX


def _remove_kept(path: Path) -> None:
    """The listing goes first: if this is cut off, the files that are left must not pass for all."""
    (path / "listing").unlink(missing_ok=True)
    remove_tree(path)


def _write_listing(place: Path, listing: bytes) -> None:
    (place / "listing").write_bytes(listing)
    (place / "seal").write_bytes(_seal_of(listing))


def _seal_of(listing: bytes) -> bytes:
    return hashlib.sha256(boot_id().encode() + listing).digest()


def _read(listing: bytes) -> dict[bytes, bytes]:
    fields = listing.split(b"\0")
    return dict(zip(fields[:-1:2], fields[1::2], strict=True))


def _remove_changed(files: Path, before: dict[bytes, bytes], now: dict[bytes, bytes]) -> None:
    """Remove what is gone or another file now; a directory that stays one keeps what is in it.

    A directory that is left out is not listed: it comes and goes with the files that are spared in
    it.
    """
    paths = sorted(now)

    def stays(folder: bytes) -> bool:
        at = bisect_left(paths, folder + b"/")
        has_files = at < len(paths) and paths[at].startswith(folder + b"/")
        return has_files or now.get(folder, b"").startswith(FOLDER)

    root = os.open(files, PATH_DIRECTORY)
    try:
        for path, was in before.items():
            if was == now.get(path):
                continue
            with suppress(FileNotFoundError):  # it went with its directory
                if not was.startswith(FOLDER):
                    with parent_of(root, os.fsdecode(path)) as (folder, name):
                        os.unlink(name, dir_fd=folder)
                    path = path.rpartition(b"/")[0]
                while path and not stays(path):
                    # Older daemons left empty directories in it that no listing has.
                    with parent_of(root, os.fsdecode(path)) as (folder, name):
                        remove_tree(f"/proc/self/fd/{folder}/{name}")
                    path = path.rpartition(b"/")[0]
    finally:
        os.close(root)
