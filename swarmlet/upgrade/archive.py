"""Reads a package, as a .deb or a plain archive, and adds its tree to an installation."""

from __future__ import annotations

import ctypes
import gzip
import io
import lzma
import os
import platform
import shutil
import stat
import tarfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import contextmanager
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import IO, Any

from swarmlet.files.durable import sync_folder
from swarmlet.files.trees import remove_all
from swarmlet.model import ARCHITECTURES
from swarmlet.upgrade.layout import (
    MANIFEST,
    PACKAGE_BYTES_MAX,
    Installation,
    Manifest,
    UpgradeError,
    parse_manifest,
    require_space,
)
from swarmlet.util.records import dataclass

#: ar(5), in which a .deb keeps its parts.
AR_MAGIC, AR_HEADER_BYTES, AR_SIZE = b"!<arch>\n", 60, slice(48, 58)
#: The manifest is the first file of the tree, with no more than a few directories before it.
ENTRIES_BEFORE_MANIFEST, MANIFEST_BYTES_MAX = 32, 65_536
ENTRIES_MAX = 100_000
#: Bytes besides the tree: the copyright file of a .deb, and the padding of a tar archive.
SLACK_BYTES = 1 << 20
#: By the first bytes. Each verifies a checksum, which tarfile's own do not.
DECOMPRESSORS: dict[bytes, Callable[[IO[bytes]], Any]] = {
    b"\xfd7zXZ": lzma.open,
    b"\x28\xb5\x2f\xfd": zstd.open,
    b"\x1f\x8b": gzip.open,
}
_DAMAGE = (tarfile.TarError, EOFError, lzma.LZMAError, zstd.ZstdError, zlib.error, gzip.BadGzipFile)
NOT_A_PACKAGE = "it is not a package of swarmlet, as `scripts/package` builds them"


def read_manifest_untrusted(package: Path) -> Manifest:
    """Return it if all of *package* can be read. Raises UpgradeError, OSError."""
    with opened(package) as contents:
        for _ in contents.members:
            pass
        return contents.manifest


def unpack_untrusted(package: Path, installation: Installation, version: str) -> None:
    """Add the tree in *package*, which must be of *version*. Raises UpgradeError, OSError."""
    with opened(package) as contents:
        if contents.manifest.version != version:
            raise UpgradeError(f"it has version {contents.manifest.version}, not {version}")
        _add(installation, contents.manifest, contents.extract)


def copy_tree(source: Path, manifest: Manifest, installation: Installation) -> None:
    """Add the unpacked package at *source*. Raises UpgradeError, OSError."""
    _add(installation, manifest, lambda tree: shutil.copytree(source, tree, symlinks=True))


def _add(installation: Installation, manifest: Manifest, fill: Callable[[Path], object]) -> None:
    """A tree gets its name when all of it is on the disk. One that is in use is left as it is."""
    own = ARCHITECTURES.get(platform.machine(), platform.machine())
    if manifest.architecture != own:
        raise UpgradeError(f"the package is for {manifest.architecture}, and this host is {own}")
    installation.prune()
    tree = installation.tree(manifest.version)
    if tree.exists():
        return
    tree.parent.mkdir(exist_ok=True)
    require_space(tree.parent, manifest.size)
    new = tree.with_name(".new")
    try:
        fill(new)
        for path in (new, *new.rglob("*")):  # whatever the umask was of whoever unpacked it
            path.chmod(0o755 if path.stat().st_mode & stat.S_IXUSR else 0o644)
        _sync_file_system(new)
        new.rename(tree)
    finally:
        remove_all(new)
    sync_folder(tree.parent)


def _sync_file_system(folder: Path) -> None:
    """One syncfs(2) in place of thousands of fsync(2), which take minutes on an SD card."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(folder))
    finally:
        os.close(descriptor)


@dataclass(frozen=True, slots=True)
class Contents:
    """A package that is being read, once and from its beginning to its end."""

    archive: tarfile.TarFile
    manifest: Manifest
    manifest_text: bytes
    members: Iterator[tarfile.TarInfo]  # those of the tree, named relative to it

    def extract(self, tree: Path) -> None:
        tree.mkdir()
        (tree / MANIFEST).write_bytes(self.manifest_text)
        self.archive.extractall(tree, self.members, filter="data")


@contextmanager
def opened(package: Path) -> Iterator[Contents]:
    """Raises UpgradeError, OSError."""
    try:
        with (
            package.open("rb") as file,
            _decompressed(file) as stream,
            tarfile.open(fileobj=stream, mode="r|") as archive,
        ):
            found = _find_manifest(archive)
            text = (archive.extractfile(found) or io.BytesIO()).read()
            manifest = parse_manifest(text)
            members = _members(archive, stream, PurePosixPath(found.name).parent, manifest.size)
            yield Contents(archive, manifest, text, members)
    except tarfile.FilterError as exc:
        raise UpgradeError(f"it has a file that is not allowed: {exc}") from exc
    except _DAMAGE as exc:
        raise UpgradeError("it is damaged or cut short; copy it again") from exc


def _decompressed(file: io.BufferedReader) -> Any:
    """Return the tar archive in *file*."""
    if file.peek().startswith(AR_MAGIC):
        file = io.BufferedReader(io.BytesIO(_data_of_deb(file)))
    for magic, open_ in DECOMPRESSORS.items():
        if file.peek().startswith(magic):
            return open_(file)
    raise UpgradeError(NOT_A_PACKAGE)


def _data_of_deb(file: IO[bytes]) -> bytes:
    file.seek(len(AR_MAGIC))
    for _ in range(ENTRIES_BEFORE_MANIFEST):
        header = file.read(AR_HEADER_BYTES)
        if not header[AR_SIZE].strip().isdigit():
            break
        size = int(header[AR_SIZE])
        if header.startswith(b"data.tar") and size <= PACKAGE_BYTES_MAX:
            return file.read(size)
        file.seek(size + size % 2, os.SEEK_CUR)
    raise UpgradeError(NOT_A_PACKAGE)


def _find_manifest(archive: tarfile.TarFile) -> tarfile.TarInfo:
    for member in islice(iter(archive.next, None), ENTRIES_BEFORE_MANIFEST):
        if member.size > MANIFEST_BYTES_MAX:
            break
        if member.isfile() and PurePosixPath(member.name).name == MANIFEST:
            return member
    raise UpgradeError(NOT_A_PACKAGE)


def _members(
    archive: tarfile.TarFile, stream: IO[bytes], top: PurePosixPath, size: int
) -> Iterator[tarfile.TarInfo]:
    left = size + SLACK_BYTES
    for number, member in enumerate(iter(archive.next, None)):
        left -= member.size
        if left < 0 or number > ENTRIES_MAX:
            raise UpgradeError(f"it is larger than its {MANIFEST} says")
        if not (member.isfile() or member.isdir()):
            raise UpgradeError(f"it has a link or a device: {member.name!r}")
        if (path := PurePosixPath(member.name)).is_relative_to(top):
            yield member.replace(name=str(path.relative_to(top)), deep=False)
    stream.read(SLACK_BYTES)  # the checksum is at the end
