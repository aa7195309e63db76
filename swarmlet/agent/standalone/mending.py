"""Writable layers that an earlier release left in parts.

Where the kernel's defaults switch overlayfs' metacopy and redirect_dir on (runtime/overlayfs.py), a
layer was written that has no content for a file whose mode changed, and for a folder that was
renamed only where it came from. With both off the kernel refuses to follow such marks. So what they
stand for is copied into the layer before its container starts again.

Sync: call it in a worker thread, while the container does not run.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from swarmlet.agent.standalone.rootfs import Stored, look
from swarmlet.images.placing import OPAQUE_XATTRS, is_whiteout

PARAMETERS = Path("/sys/module/overlay/parameters")
#: A file without content, a folder whose content is elsewhere.
HOLLOW, MOVED = "trusted.overlay.metacopy", "trusted.overlay.redirect"


def may_be_needed() -> bool:
    """Whether this kernel makes such layers when it is told nothing."""
    names = ("metacopy", "redirect_dir")
    return any((PARAMETERS / n).exists() and (PARAMETERS / n).read_text()[:1] == "Y" for n in names)


def make_whole(disk: Stored) -> None:
    """Copy into the writable layer of *disk* what it only refers to. Raises OSError."""
    files, folders = _marked(disk.upper)
    if not files and not folders:
        return

    def copy(root: int) -> None:
        top = f"/proc/self/fd/{root}"
        for path in files:
            _copy_up(f"{top}{path}")
        moved = [path for folder in folders for path in _below(f"{top}{folder}")]
        # Overlayfs copies each name of a file by itself, and those may be anywhere.
        linked = _hard_links(moved)
        names = _hard_links(_below(top)) if linked else {}
        for path in moved:
            _copy_up(path)
        for inode, (first, *_) in linked.items():
            for path in names[inode]:
                _link_again(first, path)

    look(replace(disk, binds=(), whole=False), copy, writes=True)
    for folder in folders:
        for place, _, names in os.walk(f"{disk.upper}{folder}"):
            for name in names:
                if is_whiteout(os.lstat(f"{place}/{name}")):
                    os.unlink(f"{place}/{name}")
            os.setxattr(place, OPAQUE_XATTRS[0], b"y")
            if MOVED in os.listxattr(place):
                os.removexattr(place, MOVED)


def _marked(upper: str) -> tuple[list[str], list[str]]:
    """Return the paths in *upper* of hollow files and of moved folders."""
    files, folders = [], []
    for place, names, others in os.walk(upper):
        below = place.removeprefix(upper)
        folders += [f"{below}/{name}" for name in names if _has(f"{place}/{name}", MOVED)]
        files += [f"{below}/{name}" for name in others if _has(f"{place}/{name}", HOLLOW)]
    return files, folders


def _below(folder: str) -> Iterator[str]:
    for place, names, others in os.walk(folder):
        yield from (f"{place}/{name}" for name in (*names, *others))


def _hard_links(paths: Iterable[str]) -> dict[tuple[int, int], list[str]]:
    """Return those of *paths* whose file has several names, by that file."""
    links: dict[tuple[int, int], list[str]] = {}
    for path in paths:
        found = os.lstat(path)
        if found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode):
            links.setdefault((found.st_dev, found.st_ino), []).append(path)
    return links


def _link_again(first: str, path: str) -> None:
    """Make *path* a name of the file *first*, in one step. Its folder keeps its times."""
    if os.path.samestat(os.lstat(first), os.lstat(path)):
        return
    folder = os.path.dirname(path)
    before, fresh = os.stat(folder), f"{folder}/.{os.urandom(8).hex()}"
    os.link(first, fresh, follow_symlinks=False)
    os.replace(fresh, path)
    os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))


def _has(path: str, mark: str) -> bool:
    return not os.path.islink(path) and mark in os.listxattr(path, follow_symlinks=False)


def _copy_up(path: str) -> None:
    """Overlayfs copies a file when it is opened to be written, and the rest when it is changed."""
    found = os.lstat(path)
    if stat.S_ISREG(found.st_mode):
        os.close(os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC))
    os.utime(path, ns=(found.st_atime_ns, found.st_mtime_ns), follow_symlinks=False)
