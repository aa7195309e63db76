"""What a container did to its files is the same in `export`, `commit` and `diff`: by random deeds.

Each example is a few lives of a container, one committed on the other. Its files are changed
through an overlay as a container's are, with the marks of the host's users or of a user namespace.
"""

from __future__ import annotations

import io
import os
import random
import shutil
import stat
import tarfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.engine.files.changes import Change, each_change, write_layer
from swarmlet.engine.files.rootfs import READ_DIRECTORY, Stored, look, open_in
from swarmlet.engine.files.tarout import TarOut
from swarmlet.engine.start import make_whole
from swarmlet.images.extract import Limits
from swarmlet.images.unpack import unpack_layer
from tests.images.test_kernel import CAPABILITY
from tests.seeds import fresh

pytestmark = pytest.mark.level4  # overlays are mounted and owners set

NAMES = ["a", "b", "c", "d", "two words", "line\nbreak", "ümlaut", "\udcff\udcfe", "-r", "*", ".x"]
NAMES += ["back\\slash", "long" * 50]
DEEDS = 60
LIVES = 3
HOLE = 3 << 20

Deed = Callable[[random.Random, str, str], None]


def opened(path: str, more: int) -> int:
    """To write; a FIFO that nobody reads is refused and not waited for."""
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NONBLOCK | more, 0o644)


def write(rng: random.Random, path: str, other: str) -> None:
    with open(opened(path, rng.choice([os.O_TRUNC, os.O_APPEND])), "wb") as file:
        file.write(rng.randbytes(rng.choice([0, 1, 511, 513, 5000])))


def write_sparsely(rng: random.Random, path: str, other: str) -> None:
    with open(opened(path, os.O_TRUNC), "wb") as file:
        file.write(b"begin")
        file.seek(HOLE)
        file.write(b"end")


def remove(rng: random.Random, path: str, other: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    else:
        os.unlink(path)


def make_anew(rng: random.Random, path: str, other: str) -> None:
    """A folder in the place of what was there shows nothing of it."""
    with suppress(OSError):
        remove(rng, path, other)
    os.mkdir(path)


def own(rng: random.Random, path: str, other: str) -> None:
    os.chown(path, rng.randrange(70_000), rng.randrange(70_000), follow_symlinks=False)


def change_mode(rng: random.Random, path: str, other: str) -> None:
    if not os.path.islink(path):
        os.chmod(path, rng.choice([0o600, 0o755, 0o4755, 0o2711, 0o1777, 0o000]))


def mark(rng: random.Random, path: str, other: str) -> None:
    if os.path.isdir(path):
        os.setxattr(path, "user.note", rng.randbytes(4), follow_symlinks=False)
    elif os.path.isfile(path) and not os.path.islink(path):
        os.setxattr(path, "security.capability", CAPABILITY, follow_symlinks=False)


DEEDS_KNOWN: Sequence[Deed] = (
    write,
    write,
    write_sparsely,
    remove,
    remove,
    make_anew,
    make_anew,
    own,
    change_mode,
    mark,
    lambda rng, path, other: os.mkdir(path),
    lambda rng, path, other: os.rename(path, other),
    lambda rng, path, other: os.link(path, other, follow_symlinks=False),
    lambda rng, path, other: os.symlink(rng.choice(NAMES), path),
    lambda rng, path, other: os.mkfifo(path),
    lambda rng, path, other: os.mknod(path, stat.S_IFCHR | 0o666, os.makedev(1, 3)),
    lambda rng, path, other: os.utime(path, (1, rng.randrange(2**31)), follow_symlinks=False),
)


def live(rng: random.Random, root: int) -> None:
    def place() -> str:
        return "/".join([f"/proc/self/fd/{root}", *rng.choices(NAMES, k=rng.choice([1, 1, 2, 3]))])

    for _ in range(DEEDS):
        with suppress(OSError):  # as in a shell: what cannot be is not done
            rng.choice(DEEDS_KNOWN)(rng, place(), place())


def exported(disk: Stored) -> dict[str, tuple[object, ...]]:
    """All that `docker export` says of each file."""
    parts: list[bytes] = []

    def work(root: int) -> None:
        out = TarOut(parts.append)
        folder = open_in(root, "/", READ_DIRECTORY)
        out.add_children(folder)
        out.finish()
        os.close(folder)

    look(disk, work)
    found: dict[str, tuple[object, ...]] = {}
    with tarfile.open(fileobj=io.BytesIO(b"".join(parts)), errors="surrogateescape") as tar:
        for entry in tar:
            file = tar.extractfile(entry) if entry.isreg() else None
            xattrs = {k: v for k, v in entry.pax_headers.items() if k.startswith("SCHILY.")}
            number = (entry.devmajor, entry.devminor) if entry.isdev() else ()
            owner = (entry.uid, entry.gid, entry.mode, int(entry.mtime))
            content = file.read() if file else b""
            found[entry.name] = (entry.type, owner, entry.linkname, number, xattrs, content)
    return found


@pytest.mark.parametrize("users", ["host", "private", "host, begun by an earlier release"])
@pytest.mark.parametrize("seed", fresh("one truth", 3))
def test_export_commit_and_diff_tell_one_truth(tmp_path: Path, seed: int, users: str) -> None:
    rng = random.Random(seed)
    base, place = tmp_path / "base", tmp_path / "place"
    base.mkdir()
    place.mkdir()
    layers: tuple[str, ...] = (str(base),)
    own_users, whole = users == "private", "earlier" not in users
    before: dict[str, tuple[object, ...]] = {}
    for turn in range(LIVES):
        disk = Stored(
            layers=layers,
            place=str(place),
            upper=str(tmp_path / f"upper{turn}"),
            own_users=own_users,
        )
        look(replace(disk, whole=whole), lambda root: live(rng, root), writes=True)
        now = exported(disk)
        if not whole:
            make_whole(disk)
            assert exported(disk) == now
        check_changes(disk, before, now)
        # An image keeps no device nodes, and shows nothing in their place.
        kept = {name: entry for name, entry in now.items() if entry[0] != tarfile.CHRTYPE}
        layer = tmp_path / f"layer{turn}"
        layer.mkdir()
        with open(tmp_path / "layer.tar.gz", "w+b") as file:
            write_layer(disk, file, lambda: None)
            file.seek(0)
            unpack_layer(file, layer, [Path(p) for p in reversed(layers)], Limits())
        layers = (*layers, str(layer))
        before = exported(Stored(layers=layers, place=str(place), own_users=own_users))
        assert before == kept


def test_hard_links_survive_the_mending_of_a_moved_folder(tmp_path):
    base, place = tmp_path / "base", tmp_path / "place"
    (base / "old").mkdir(parents=True)
    place.mkdir()
    (base / "outside").write_text("one")
    for name in "ab":
        (base / "old" / name).hardlink_to(base / "outside")
    disk = Stored(layers=(str(base),), place=str(place), upper=str(tmp_path / "upper"))

    def move(root):
        os.rename("old", "new", src_dir_fd=root, dst_dir_fd=root)

    look(replace(disk, whole=False), move, writes=True)
    before = exported(disk)
    make_whole(disk)
    assert exported(disk) == before


def check_changes(
    disk: Stored, before: dict[str, tuple[object, ...]], now: dict[str, tuple[object, ...]]
) -> None:
    said = {c.path[1:]: c.change for c in each_change(disk)}
    assert {n for n, change in said.items() if change is Change.ADDED} == now.keys() - before.keys()
    # Of a folder that went, or became something else, only itself is told.
    folders = {"", *(name for name, entry in now.items() if entry[0] == tarfile.DIRTYPE)}
    gone = before.keys() - now.keys()
    tops = {name for name in gone if os.path.dirname(name) in folders}
    assert {n for n, change in said.items() if change is Change.DELETED} == tops
    for name in now.keys() & before.keys() - said.keys():
        # Which of a file's names has its content depends on the others.
        if tarfile.LNKTYPE not in (now[name][0], before[name][0]):
            assert now[name] == before[name], name
