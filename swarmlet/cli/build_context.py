"""Packs a build context: the tar of a directory, without what its .dockerignore excludes.

What a file holds is in memory a piece at a time, however large it is.
"""

from __future__ import annotations

import io
import os
import stat
import tarfile
import time
from collections.abc import Collection, Container, Iterable, Iterator
from pathlib import Path
from typing import IO

from swarmlet.build.patterns import (
    DOCKERFILE_BYTES_MAX,
    IGNORE_BYTES_MAX,
    BadPattern,
    Ignored,
    ignore_files,
    read_ignore_file,
)
from swarmlet.cli.app import Failure
from swarmlet.files.bounded import read_file
from swarmlet.files.tarheaders import encode_head
lazy from swarmlet.images.compression import sniff

PIECE_BYTES = 256 * 1024
#: Where a tar says that it is one.
USTAR = slice(257, 262)


def read_ignored(root: Path, dockerfile: Path) -> Ignored:
    """Return what the list beside *dockerfile* leaves out, or else that of *root*.

    Raises Failure.
    """
    beside, usual = ignore_files(str(dockerfile))
    for path in (Path(beside), root / usual):
        try:
            return read_ignore_file(read_file(str(path), IGNORE_BYTES_MAX))
        except FileNotFoundError:
            continue
        except OSError as exc:
            raise Failure(f"{path}: {exc.strerror}") from None
        except BadPattern as exc:
            raise Failure(f"{path}: {exc}") from None
    return Ignored(())


def send_folder(
    root: Path, files: Iterable[tuple[str, os.stat_result]], wanted: Container[int] | None = None
) -> Iterator[bytes]:
    """Yield the tar of *files* in large pieces, or of those whose numbers are *wanted*.

    Raises Failure for what cannot be read: a build without it would be another one.
    """
    links: dict[tuple[int, int], str] = {}
    piece = io.BytesIO()
    for number, (path, found) in enumerate(files):
        if wanted is not None and number not in wanted:
            if found.st_nlink > 1:
                links.setdefault((found.st_dev, found.st_ino), path)
            continue
        for data in _entry(root / path, path, found, links):
            piece.write(data)
            if piece.tell() >= PIECE_BYTES:
                yield piece.getvalue()
                piece = io.BytesIO()
    yield piece.getvalue() + bytes(2 * tarfile.BLOCKSIZE)


def describe_files(files: Iterable[tuple[str, os.stat_result]], always: Container[str]) -> bytes:
    """Return what the daemon tells by which files have changed, and those of *always* have."""
    fields = []
    for path, found in files:
        how = f"{found.st_mode:o} {found.st_size} {found.st_mtime_ns} {found.st_ctime_ns}"
        how += f" {found.st_ino} {time.time_ns() if path in always else 0}"
        fields += [os.fsencode(path), how.encode()]
    return b"\0".join([*fields, b""])


def find_files(
    root: Path, ignored: Ignored, always: Collection[str]
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield what is in *root* and not *ignored*; *always* are names that come in any case.

    Raises Failure.
    """
    folders = [""]
    while folders:
        folder = folders.pop()
        try:
            names = sorted(os.listdir(root / folder))
        except OSError as exc:
            if folder and isinstance(exc, FileNotFoundError):
                continue
            raise Failure(f"{root / folder}: {exc.strerror}") from None
        inner = []
        for name in names:
            path = f"{folder}/{name}" if folder else name
            try:
                found = os.lstat(f"{root}/{path}")
            except FileNotFoundError:  # such as an editor's temporary file
                continue
            is_folder = stat.S_ISDIR(found.st_mode)
            if ignored and ignored.leaves_out(path) and path not in always:
                is_above = any(one.startswith(f"{path}/") for one in always)
                if is_folder and (is_above or ignored.may_spare_below(path)):
                    inner.append(path)  # what is spared in it brings the directory with it
                continue
            if is_folder:
                inner.append(path)
            yield path, found
        folders += reversed(inner)


def _entry(
    place: Path, path: str, found: os.stat_result, links: dict[tuple[int, int], str]
) -> Iterator[bytes]:
    mode = found.st_mode
    entry = tarfile.TarInfo(path)
    entry.mode, entry.mtime = stat.S_IMODE(mode), int(found.st_mtime)
    try:
        if stat.S_ISDIR(mode):
            entry.type = tarfile.DIRTYPE
        elif stat.S_ISLNK(mode):
            entry.type, entry.linkname = tarfile.SYMTYPE, os.readlink(place)
        elif stat.S_ISREG(mode):
            key = (found.st_dev, found.st_ino)
            if found.st_nlink > 1 and key in links:
                entry.type, entry.linkname = tarfile.LNKTYPE, links[key]
            else:
                links[key] = path
                with open(place, "rb", buffering=0) as file:
                    entry.size = os.fstat(file.fileno()).st_size  # it may have been edited since
                    yield encode_head(entry)
                    yield from _content(file, entry.size)
                return
        else:
            return  # sockets, pipes and devices are no source
    except OSError as exc:
        raise Failure(f"{place}: {exc.strerror}; name it in .dockerignore") from None
    yield encode_head(entry)


def _content(file: IO[bytes], size: int) -> Iterator[bytes]:
    left = size
    while left:
        if not (data := file.read(min(left, PIECE_BYTES))):
            raise Failure(f"{file.name} became shorter while the context was sent: build again")
        yield data
        left -= len(data)
    yield bytes(-size % tarfile.BLOCKSIZE)


def send_file(file: IO[bytes]) -> tuple[bytes | None, Iterator[bytes]]:
    """Return the Dockerfile if *file* is one, or else the tar that it is. Raises Failure."""
    first = file.read(PIECE_BYTES)
    if sniff(first) or first[USTAR] == b"ustar":
        return None, _chain(first, file)
    text = first + file.read(DOCKERFILE_BYTES_MAX + 1 - len(first))
    if len(text) > DOCKERFILE_BYTES_MAX:
        limit = f"{DOCKERFILE_BYTES_MAX >> 20} MiB"
        raise Failure(f"standard input is neither a tar file nor a Dockerfile of up to {limit}")
    return text, iter((bytes(2 * tarfile.BLOCKSIZE),))


def _chain(first: bytes, file: IO[bytes]) -> Iterator[bytes]:
    while first:
        yield first
        first = file.read(PIECE_BYTES)
