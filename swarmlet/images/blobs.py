"""Stores blobs by digest: they are verified while they are written, and appear atomically.

Sync: call it in a worker thread, but for `size` and `hold`, which touch no disk. Safe to use from
several threads.

    blobs/sha256/HEX     a blob; its name was true when it came here, and it is durable
    blobs/sha512/HEX     the same for one that was pushed to the registry by such a digest
    ingest/HEX           the beginning of a blob, to go on from
    ingest/new-…         a blob whose digest is not known yet; thrown away at the next start
    ingest/old-…         a blob on its way out; likewise

A blob is fsynced before it gets its name. The name itself is made durable by sync_names, which
the store calls once before the table of images speaks of new blobs.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import logging
import math
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from swarmlet.files.durable import is_damage, is_disk_full, sync_folder
from swarmlet.files.sparse import split_at_holes
from swarmlet.images.errors import BadManifest, BadReference, BlobNotFound, DigestMismatch, NoSpace
from swarmlet.images.files import WRITE_BYTES, open_pipe, start_writing
from swarmlet.images.manifest import BLOB_BYTES_MAX
from swarmlet.images.reference import ALGORITHMS, Digest, algorithm_of, digest_of, is_blob_digest

logger = logging.getLogger(__name__)

#: Bytes that are read, hashed and written at once.
BLOCK_BYTES = 1024 * 1024
#: Bytes that are given to a peer at once.
SEND_BYTES = 256 * 1024
#: The same where a thread gives all of it. Larger blocks cost page faults at each use.
POUR_BYTES = 64 * 1024
#: Seconds for which a blob is believed after it was summed.
PROVEN_SECONDS = 3600.0
#: A partial blob that no transfer has resumed for so long is given up (seconds).
PARTIAL_AGE_MAX = 24 * 3600.0


class Blobs:
    def __init__(self, root: Path, *, free_bytes_min: int) -> None:
        self._folder = root / "blobs" / "sha256"
        self._ingest = root / "ingest"
        self._free_bytes_min = free_bytes_min
        self._lock = threading.Lock()
        self._sizes: dict[Digest, int] = {}
        #: Counts up after blobs came or went.
        self.changes = 0
        #: Counts up after a blob went that may have been needed.
        self.losses = 0
        self._held: Counter[Digest] = Counter()
        self._proven: dict[Digest, float] = {}  # when a blob was known to be what its name says
        self._names = itertools.count()

    def recover(self) -> None:
        """Make the directories, throw away what a crash left, and learn what is here."""
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._ingest.mkdir(parents=True, exist_ok=True, mode=0o700)
        oldest = time.time() - PARTIAL_AGE_MAX
        for leftover in self._ingest.iterdir():
            if leftover.name.startswith(("new-", "old-")) or leftover.stat().st_mtime < oldest:
                leftover.unlink()
        with self._lock:
            sizes: dict[Digest, int] = {}
            for folder in self._folders():
                with os.scandir(folder) as found:
                    sizes |= {
                        Digest(text): entry.stat().st_size
                        for entry in found
                        if is_blob_digest(text := f"{folder.name}:{entry.name}")
                    }
            self._sizes = sizes
            self.changes += 1

    def _folders(self) -> list[Path]:
        """The directories of blobs. Only that of SHA-256 is there before it is needed."""
        return [path for name in ALGORITHMS if (path := self._folder.with_name(name)).is_dir()]

    # Reading.
    def size(self, digest: Digest) -> int | None:
        """Return the bytes of a blob, None when it is not here."""
        return self._sizes.get(digest)

    @property
    def total_bytes(self) -> int:
        return sum(self._sizes.values())

    def digests(self) -> list[Digest]:
        return list(self._sizes)

    def open(self, digest: Digest) -> BinaryIO:
        """Return the blob as a file, or raise BlobNotFound."""
        if digest in self._sizes:
            with contextlib.suppress(FileNotFoundError):
                return open(self._path(digest), "rb", buffering=0)
            with self._lock:
                self._forget(digest)  # another program removed it
        raise BlobNotFound(f"{digest} is not on this node")

    def open_coming(self, digest: Digest) -> BinaryIO | None:
        """Return a blob that is here or on its way as a file, which may grow; None before that."""
        for path in (self._partial(digest), self._path(digest)):
            with contextlib.suppress(FileNotFoundError):
                return open(path, "rb", buffering=0)
        return None

    def read(self, digest: Digest, bytes_max: int) -> bytes:
        """Return a small blob, verified.

        Raises:
            BlobNotFound: It is absent, cannot be read, or was rotten and is gone.
            BadManifest: It is longer than *bytes_max*. It stays: it may well be a layer.
        """
        try:
            with self.open(digest) as file:
                data = file.read(bytes_max + 1)
        except OSError as failure:
            if not is_damage(failure):
                raise
            with self._lock:  # it is fetched again; the file stays, for the disk may come round
                self._forget(digest)
            raise BlobNotFound(f"{self._path(digest)} cannot be read: {failure.strerror}") from None
        if len(data) > bytes_max:
            raise BadManifest(f"{digest} is too long for a document of an image")
        if digest_of(data, algorithm_of(digest)) != digest:
            self.quarantine(digest)
            raise BlobNotFound(f"{digest} was damaged on this node's disk and is gone")
        return data

    def read_blocks(self, digest: Digest, offset: int) -> Generator[bytes]:
        """Yield a blob from *offset* on. Read from its start it is verified on the way.

        Raises:
            DigestMismatch: In the place of the last block, when the blob is rotten; it is gone.
        """
        total = hashlib.new(algorithm_of(digest))
        last = b""
        with self.open(digest) as file:
            file.seek(offset)
            while block := file.read(SEND_BYTES):
                if offset == 0:
                    total.update(block)
                if last:
                    yield last
                last = block
        if offset == 0 and f"{total.name}:{total.hexdigest()}" != digest:
            self.quarantine(digest)
            raise DigestMismatch(f"{digest} is damaged on this node's disk")
        if last:
            yield last

    def pour(self, digest: Digest, offset: int, take: Callable[[memoryview], None]) -> None:
        """Give *take* what read_blocks() yields, in buffers that are used again.

        What was verified, or written, a short time ago is not summed again: the one who gets it
        does so, too.
        """
        total = None if offset or self._is_proven(digest) else hashlib.new(algorithm_of(digest))
        waiting, free = memoryview(bytearray(POUR_BYTES)), memoryview(bytearray(POUR_BYTES))
        last = waiting[:0]
        with self.open(digest) as file:
            file.seek(offset)
            while count := file.readinto(free):  # type: ignore[attr-defined]
                if total:
                    total.update(free[:count])
                if last:
                    take(last)
                last, waiting, free = free[:count], free, waiting
        if total:
            if f"{total.name}:{total.hexdigest()}" != digest:
                self.quarantine(digest)
                raise DigestMismatch(f"{digest} is damaged on this node's disk")
            self._proven[digest] = time.monotonic()
        if last:
            take(last)

    def _is_proven(self, digest: Digest) -> bool:
        return time.monotonic() - self._proven.get(digest, -math.inf) < PROVEN_SECONDS

    def verify(self, digest: Digest) -> bool:
        """Read the whole blob and say whether its name is still true; if not, it is gone."""
        total = hashlib.new(algorithm_of(digest))
        with self.open(digest) as file:
            while block := file.read(BLOCK_BYTES):
                total.update(block)
        if f"{total.name}:{total.hexdigest()}" == digest:
            return True
        self.quarantine(digest)
        return False

    def quarantine(self, digest: Digest) -> None:
        """Take a rotten blob out of use, so that it is fetched again."""
        logger.warning("image blob damaged digest=%s action=removed", digest)
        with self._lock:
            self._forget(digest)
            self._path(digest).unlink(missing_ok=True)

    def _forget(self, digest: Digest, *, is_loss: bool = True) -> None:
        """The caller has the lock."""
        self._sizes.pop(digest, None)
        self._proven.pop(digest, None)
        self.losses += is_loss
        self.changes += 1

    # Writing.
    def partial_size(self, digest: Digest) -> int:
        """Return how many bytes of a blob came before its transfer broke off."""
        try:
            return os.stat(self._partial(digest)).st_size
        except FileNotFoundError:
            return 0

    def write(
        self, expected: Digest | None = None, size: int | None = None, *, afresh: bool = False
    ) -> BlobWriter:
        """Begin a blob, or go on with *expected*, whose beginning may be here.

        A sender that cannot go on begins *afresh*, in its own file: others may bring the same blob.

        Raises:
            NoSpace: The disk has no room for *size* bytes more beside its reserve.
        """
        if expected is None or afresh:
            self.check_space(size or 0)
            new = self._ingest / self._name("new")
            return BlobWriter(new, expected, size, self._admit, keeps=False)
        self.check_space((size or 0) - self.partial_size(expected))
        return BlobWriter(self._partial(expected), expected, size, self._admit, keeps=True)

    def new_file(self) -> Path:
        """Return a place for a blob that another process writes, to be given to adopt()."""
        self.check_space(0)
        return self._ingest / self._name("new")

    def adopt(self, file: Path, digest: Digest) -> None:
        """Take a *file* from new_file() that is on the disk for good, and is what *digest* says."""
        self._admit(file, digest, file.stat().st_size)

    def put(self, data: bytes, algorithm: str = "sha256") -> Digest:
        """Store a small blob."""
        with self.write() as writer:
            writer.use(algorithm)
            writer.write(data)
            return writer.commit()

    def check_space(self, wanted: int) -> None:
        disk = os.statvfs(self._ingest)
        free = disk.f_bavail * disk.f_frsize
        if free - wanted < self._free_bytes_min:
            if not disk.f_blocks:
                raise NoSpace(
                    f"{self._folder.parent.parent} is on a file system without a size, such as"
                    " ramfs; choose a --state-dir on a disk, or on a tmpfs with a size"
                )
            what = f"{wanted >> 20} MiB do not fit" if wanted >> 20 > 0 else "the disk is full"
            raise NoSpace(
                f"{what}: {free >> 20} MiB are free on the disk of"
                f" {self._folder.parent.parent}, of which {self._free_bytes_min >> 20} MiB are kept"
                " free; remove images (`image prune`) or data"
            )

    def sync_names(self) -> None:
        for folder in self._folders():
            sync_folder(folder)

    def _admit(self, temporary: Path, digest: Digest, size: int) -> None:
        """Give a blob its name. Of two that come at once one replaces the other: they are equal."""
        path = self._path(digest)
        if path.parent != self._folder:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            sync_folder(self._folder.parent)
        with self._lock:
            os.replace(temporary, path)
            self._sizes[digest] = size
            self.changes += 1
            self._proven[digest] = time.monotonic()

    # Keeping and removing.
    def hold(self, digest: Digest) -> bool:
        """Forbid to discard a blob, there or not yet; say whether it is there. release() it."""
        with self._lock:
            self._held[digest] += 1
            return digest in self._sizes

    def release(self, digests: Collection[Digest]) -> None:
        with self._lock:
            self._held.subtract(digests)
            self._held = +self._held

    def discard(self, unwanted: Collection[Digest]) -> tuple[list[Path], int]:
        """Take those that are not held out of use; return what is left to unlink, and its bytes.

        Renaming is fast and done under the lock; the unlinking of gigabytes is the caller's.
        """
        doomed, freed = [], 0
        with self._lock:
            for digest in unwanted:
                if digest in self._held or digest not in self._sizes:
                    continue
                freed += self._sizes[digest]
                self._forget(digest, is_loss=False)
                path = self._ingest / self._name("old")
                with contextlib.suppress(FileNotFoundError):
                    os.rename(self._path(digest), path)
                    doomed.append(path)
        return doomed, freed

    def older(self, digests: Collection[Digest], age: float) -> list[Digest]:
        """Return those that came more than *age* seconds ago."""
        oldest = time.time() - age
        found = []
        for digest in digests:
            with contextlib.suppress(FileNotFoundError):
                if self._path(digest).stat().st_mtime <= oldest:
                    found.append(digest)
        return found

    def discard_partials(self) -> None:
        """Give up partial blobs that are old and that no transfer resumes."""
        oldest = time.time() - PARTIAL_AGE_MAX
        for path in self._ingest.iterdir():
            if path.name.startswith(("new-", "old-")):
                continue
            with self._lock, contextlib.suppress(FileNotFoundError):
                is_held = any(f"{name}:{path.name}" in self._held for name in ALGORITHMS)
                if not is_held and path.stat().st_mtime < oldest:
                    path.unlink()

    def _path(self, digest: Digest) -> Path:
        if not is_blob_digest(digest):
            raise BadReference(f"{digest[:80]!r} is not a digest")
        algorithm, _, name = digest.partition(":")
        return self._folder.with_name(algorithm) / name

    def _partial(self, digest: Digest) -> Path:
        return self._ingest / self._path(digest).name

    def _name(self, kind: str) -> str:
        return f"{kind}-{os.getpid()}-{next(self._names)}"


class BlobWriter:
    """One blob on its way in. Use it in a `with`: if it *keeps* what came, leaving without commit()
    leaves a beginning, to go on with."""

    def __init__(
        self,
        temporary: Path,
        expected: Digest | None,
        size: int | None,
        admit: Callable[[Path, Digest, int], None],
        *,
        keeps: bool | None = None,
    ) -> None:
        self._temporary = temporary
        self._expected = expected
        self._size = size
        self._admit = admit
        self._keeps = expected is not None if keeps is None else keeps
        self._sum = hashlib.new(algorithm_of(expected) if expected else "sha256")
        self._done = False
        self._file = open(temporary, "ab+", buffering=0, opener=_private)  # noqa: SIM115
        self.offset = self._begun = self.hole_bytes = 0
        self._file.seek(0)
        while block := self._file.read(BLOCK_BYTES):
            self._sum.update(block)
            self.offset += len(block)
        self._begun = self.offset
        if size is not None and self.offset > size:
            self.restart()

    def __enter__(self) -> BlobWriter:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._file.close()
        if not (self._done or self._keeps):
            self._temporary.unlink(missing_ok=True)

    def restart(self) -> None:
        """Forget the beginning: the source cannot go on in the middle."""
        self._file.truncate(0)
        self._sum = hashlib.new(self._sum.name)
        self.offset = self._begun = self.hole_bytes = 0

    def use(self, algorithm: str) -> None:
        """Name the blob by *algorithm*. If that is another one, what came is read again."""
        if algorithm != self._sum.name:
            self._sum = hashlib.new(algorithm)
            self._file.seek(0)
            while block := self._file.read(BLOCK_BYTES):
                self._sum.update(block)

    def write(self, data: bytes | memoryview) -> None:
        """Append *data*. Raises DigestMismatch when there is more of it than was announced."""
        limit = BLOB_BYTES_MAX if self._size is None else self._size
        if self.offset + len(data) > limit:
            self.throw_away()
            raise DigestMismatch(f"{self._expected or 'a blob'} is longer than {limit} bytes")
        self._sum.update(data)
        with self._full_disk_is_no_space():
            for is_hole, view in split_at_holes(memoryview(data)):
                self.offset += len(view)
                if is_hole:
                    self._file.truncate(self.offset)  # the file is opened to append
                    self.hole_bytes += len(view)
                    continue
                while view:
                    view = view[self._file.write(view) :]
        if (waiting := self.offset - self._begun) >= WRITE_BYTES:
            start_writing(self._file.fileno(), self._begun, waiting)
            self._begun = self.offset

    @property
    def digest(self) -> Digest:
        """The digest of what came so far."""
        return Digest(f"{self._sum.name}:{self._sum.hexdigest()}")

    def commit(self) -> Digest:
        """Make the blob durable and give it its name.

        Raises:
            DigestMismatch: It is not what was expected; it was thrown away.
        """
        digest = self.digest
        if self._expected not in (None, digest):
            self.throw_away()
            raise DigestMismatch(f"{self._expected} was wanted, but the bytes are {digest}")
        if self._size not in (None, self.offset):
            self.throw_away()
            raise DigestMismatch(f"{digest} has {self.offset} bytes, not {self._size}")
        with self._full_disk_is_no_space():
            os.fdatasync(self._file.fileno())
            self._admit(self._temporary, digest, self.offset)
        self._done = True
        return digest

    @contextlib.contextmanager
    def _full_disk_is_no_space(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if not is_disk_full(error):
                raise
            self.throw_away()
            raise NoSpace(f"the disk is full: {self._expected or 'a blob'} does not fit") from error

    def throw_away(self) -> None:
        self._temporary.unlink(missing_ok=True)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)


@contextlib.contextmanager
def holding(blobs: Blobs, digests: Iterable[Digest] = ()) -> Iterator[Callable[[Digest], bool]]:
    """Hold *digests*, and give a `hold` for more; all are released at the end."""
    held: list[Digest] = []

    def hold(digest: Digest) -> bool:
        held.append(digest)
        return blobs.hold(digest)

    try:
        for digest in digests:
            hold(digest)
        yield hold
    finally:
        blobs.release(held)


# A blob that is read while it comes, so that its layer is unpacked when the last byte is here.
#
# Sync: call it in a worker thread.


#: Seconds between two looks at whether more has come.
LOOK_EVERY = 0.05


class Following:
    """The bytes of a blob that another thread writes. Nothing has verified them yet."""

    def __init__(
        self,
        blobs: Blobs,
        digest: Digest,
        ended: Callable[[], bool],
        pulse: Callable[[], None],
    ) -> None:
        """*ended* tells that nothing more comes. *pulse* is called while it waits, and may raise to
        give up."""
        self._blobs = blobs
        self._digest = digest
        self._ended = ended
        self._pulse = pulse
        self._file: BinaryIO | None = None

    def __enter__(self) -> Following:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file is not None:
            self._file.close()

    def read(self, count: int, /) -> bytes:
        """Return up to *count* bytes, b"" at the end: too early if the blob came to nothing."""
        while True:
            is_last = self._blobs.size(self._digest) is not None or self._ended()
            if self._file is None:
                self._file = self._blobs.open_coming(self._digest)
            data = self._file.read(count) if self._file is not None else b""
            if data or is_last:
                return data
            self._pulse()
            time.sleep(LOOK_EVERY)  # noqa: TID251 (in a worker thread)


class Pipe:
    """A blob of *size* bytes from the thread that receives it to one that reads it, past the disk.

    Neither waits for ever: whoever ends closes its side, and so the other one ends too.
    """

    def __init__(self, size: int) -> None:
        out, into = open_pipe(BLOCK_BYTES)
        self.out = open(out, "rb", buffering=0)  # noqa: SIM115
        self.into = open(into, "wb", buffering=0)  # noqa: SIM115
        self._size = size
        self.offset = 0

    def write(self, data: bytes | memoryview) -> None:
        self.offset += len(data)
        if self.offset > self._size:
            raise DigestMismatch(f"a blob is longer than {self._size} bytes")
        view = memoryview(data)
        while view:
            view = view[self.into.write(view) :]

    def close(self) -> None:
        self.out.close()
        self.into.close()
