"""Archives in and out of a root, without a daemon: laws, and whatever bytes come."""

from __future__ import annotations

import errno
import io
import os
import struct
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from trio.testing import wait_all_tasks_blocked

from swarmlet.engine.errors import Conflict, Invalid, LocalError
from swarmlet.engine.files import archives
from swarmlet.engine.files.changes import LayerOut
from swarmlet.engine.files.rootfs import (
    HOST_OWNERS,
    NOBODY,
    PATH_DIRECTORY,
    READ_DIRECTORY,
    Bind,
    Live,
    Owners,
    Stored,
    Subject,
    look,
)
from swarmlet.engine.files.tarin import extract
from swarmlet.engine.files.tarout import TarOut, capability_inside
from swarmlet.images.tarstream import DEPTH_MAX
from tests.files.test_trees import make_chain
from tests.runtime.lab import own_descriptors

pytestmark = pytest.mark.level4  # owners are set, which takes the host's root

NAMES = st.sampled_from(
    ["a", "b", "a/b", "a/b/c", "../x", "/etc/x", "a/../../x", "./a", "", ".", "link/x", "link"]
)
KINDS = st.sampled_from(
    [tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE]
)
LINKS = st.sampled_from(["a", "..", "../..", "/", "../outside", "/outside", "b", "link"])


@pytest.fixture
def root(tmp_path: Path) -> Iterator[tuple[int, Path]]:
    place = tmp_path / "root"
    place.mkdir()
    fd = os.open(place, PATH_DIRECTORY)
    yield fd, place
    os.close(fd)


def take(root: int, data: bytes, *, owners: Owners = HOST_OWNERS) -> None:
    file = io.BytesIO(data)
    extract(root, "/", file.read, keep_kinds=True, owners=owners)


def put(place: Path, owners: Owners = HOST_OWNERS) -> bytes:
    parts: list[bytes] = []
    out = TarOut(parts.append, owners=owners)
    fd = os.open(place, READ_DIRECTORY)
    out.add_children(fd)
    out.finish()
    os.close(fd)
    return b"".join(parts)


def tree(place: Path) -> dict[str, tuple[int, int, bytes]]:
    found = {}
    for path in sorted(place.rglob("*")):
        info = path.lstat()
        content = b""
        if path.is_symlink():
            content = os.fsencode(os.readlink(path))
        elif path.is_file():
            content = path.read_bytes()
        found[str(path.relative_to(place))] = (info.st_mode, info.st_uid, content)
    return found


def test_what_went_out_comes_in_the_same(root: tuple[int, Path], tmp_path: Path) -> None:
    source = tmp_path / "source"
    (source / "folder").mkdir(parents=True)
    (source / "folder" / "file").write_bytes(os.urandom(100_000))
    os.chown(source / "folder" / "file", 5, 6)
    (source / "folder" / "file").chmod(0o4751)
    os.link(source / "folder" / "file", source / "again")
    (source / "link").symlink_to("nowhere")
    os.mkfifo(source / "fifo")
    with open(source / "sparse", "wb") as file:
        file.write(b"begin")
        file.truncate(8 << 20)
    (source / "näme\udcff").write_text("not UTF-8")
    fd, place = root
    take(fd, put(source))
    assert tree(place) == tree(source)
    assert (place / "sparse").stat().st_blocks * 512 < 1 << 20
    assert (place / "again").stat().st_ino == (place / "folder" / "file").stat().st_ino


def overwrite(root: int, name: str, kind: bytes = tarfile.REGTYPE) -> None:
    member = tarfile.TarInfo(name)
    member.type = kind
    extract(root, "/", io.BytesIO(member.tobuf() + bytes(1024)).read, keep_kinds=False)


def test_a_file_takes_the_place_of_a_full_folder(root: tuple[int, Path]) -> None:
    fd, place = root
    (place / "a/b").mkdir(parents=True)
    (place / "kept").mkdir()
    (place / "kept/file").touch()
    (place / "a/b/link").symlink_to("../../kept")
    before = tree(place)
    with pytest.raises(Invalid, match="cannot overwrite directory"):
        take(fd, tarfile.TarInfo("a").tobuf() + bytes(1024))
    with pytest.raises(Invalid, match="device nodes"):
        overwrite(fd, "a", tarfile.CHRTYPE)
    assert tree(place) == before
    overwrite(fd, "a")
    assert list(tree(place)) == ["a", "kept", "kept/file"]
    assert (place / "a").is_file()


@pytest.mark.parametrize("mounted", ["", "file"], ids=["a folder", "a file"])
def test_a_folder_with_a_mount_in_it_stays_whole(root: tuple[int, Path], mounted: str) -> None:
    fd, place = root
    for name in ("volume", "a/1", "a/2", "a/3"):
        (place / name).mkdir(parents=True)
        (place / name / "file").touch()
    before, target = tree(place), place / "a/2" / mounted
    subprocess.run(["mount", "--bind", place / "volume" / mounted, target], check=True)
    try:
        with pytest.raises(Invalid, match="is mounted in it"):
            overwrite(fd, "a")
    finally:
        subprocess.run(["umount", target], check=True)
    assert tree(place) == before


@pytest.mark.parametrize("mounted", ["", "file"], ids=["a folder", "a file"])
def test_nothing_is_removed_for_a_hard_link_to_another_mount(
    root: tuple[int, Path], mounted: str
) -> None:
    fd, place = root
    for name in ("a", "volume"):
        (place / name).mkdir()
        (place / name / "file").touch()
    before, target, link = tree(place), place / "volume" / mounted, tarfile.TarInfo("a")
    link.type, link.linkname = tarfile.LNKTYPE, "volume/file"
    subprocess.run(["mount", "--bind", target, target], check=True)
    try:
        with pytest.raises(Invalid, match="another mount"):
            extract(fd, "/", io.BytesIO(link.tobuf() + bytes(1024)).read, keep_kinds=False)
    finally:
        subprocess.run(["umount", target], check=True)
    assert tree(place) == before


def test_a_folder_that_is_too_deep_to_look_through_stays(root: tuple[int, Path]) -> None:
    fd, place = root
    deepest = place.joinpath(*"a" * (DEPTH_MAX + 2))
    deepest.mkdir(parents=True)
    with pytest.raises(Invalid, match="too deep"):
        overwrite(fd, "a")
    assert deepest.is_dir()


def test_owners_are_the_containers_in_the_archive(root: tuple[int, Path], tmp_path: Path) -> None:
    source, owners = tmp_path / "source", Owners(100_000, 65_536)
    source.mkdir()
    for name, uid in (("root", 100_000), ("user", 101_000), ("foreign", 7)):
        (source / name).touch()
        os.chown(source / name, uid, uid)
    data = put(source, owners)
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert {m.name: m.uid for m in tar} == {"root": 0, "user": 1000, "foreign": NOBODY}
    fd, place = root
    take(fd, data, owners=owners)
    assert (place / "user").stat().st_uid == 101_000
    assert (place / "foreign").stat().st_uid == 100_000 + NOBODY


def test_capabilities_of_a_containers_root_are_plain_in_an_archive() -> None:
    """Made in a user namespace they name its root by the host's number."""
    inside = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
    outside = struct.pack("<6I", 0x03000001, 1 << 13, 0, 0, 0, 100_000)
    assert capability_inside(outside, Owners(100_000, 65_536)) == inside
    assert capability_inside(outside, Owners(200_000, 65_536)) == outside
    assert capability_inside(inside, HOST_OWNERS) == inside


@given(st.integers(0, 65_535), st.integers(0, 2**31))
def test_owners_in_and_out_again(id_: int, first: int) -> None:
    owners = Owners(first, 65_536)
    assert owners.inside(owners.outside(id_)) == id_


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(NAMES, KINDS, LINKS), max_size=8))
def test_no_archive_touches_anything_outside(
    tmp_path_factory: pytest.TempPathFactory, entries: list[tuple[str, bytes, str]]
) -> None:
    around = tmp_path_factory.mktemp("around")
    (around / "root").mkdir()
    (around / "outside").write_text("untouched")
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, kind, link in entries:
            info = tarfile.TarInfo(name)
            info.type, info.linkname, info.size = kind, link, 0
            info.mode = 0o755
            tar.addfile(info)
    fd = os.open(around / "root", PATH_DIRECTORY)
    try:
        take(fd, out.getvalue())
    except LocalError, FileNotFoundError:
        pass
    finally:
        os.close(fd)
    assert sorted(p.name for p in around.iterdir()) == ["outside", "root"]
    assert (around / "outside").read_text() == "untouched"


@settings(max_examples=150, deadline=None)
@given(st.binary(max_size=2048), st.integers(0, 1000))
def test_whatever_bytes_come_the_answer_is_a_refusal(
    tmp_path_factory: pytest.TempPathFactory, noise: bytes, at: int
) -> None:
    place = tmp_path_factory.mktemp("root")
    source = tmp_path_factory.mktemp("source")
    (source / "file").write_text("x" * 700)
    data = bytearray(put(source))
    data[at : at + len(noise)] = noise
    fd = os.open(place, PATH_DIRECTORY)
    try:
        take(fd, bytes(data))
    except LocalError, FileNotFoundError:
        pass
    finally:
        os.close(fd)


def put_layer(place: Path) -> bytes:
    parts: list[bytes] = []
    LayerOut(parts.append).add_layer(Stored(layers=(), place="", upper=str(place)))
    return b"".join(parts)


@pytest.mark.parametrize("write", [put, put_layer])
def test_an_archive_is_whole_or_fails(tmp_path, monkeypatch, write) -> None:
    make_chain(tmp_path, DEPTH_MAX)
    assert b"d/file" in write(tmp_path)
    (tmp_path / ("d/" * DEPTH_MAX) / "deeper").mkdir()
    (tmp_path / ("d/" * DEPTH_MAX) / "deeper" / "file").touch()
    with pytest.raises(Invalid, match="nested deeper"):
        write(tmp_path)
    opens = os.open

    def fail(name, *more, **named):
        if name == "d":
            raise OSError(errno.EIO, "Input/output error")
        return opens(name, *more, **named)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", fail)
        with pytest.raises(OSError, match="Input/output"):
            write(tmp_path)


async def test_who_gives_up_before_a_thread_is_free_leaves_nothing_open(tmp_path: Path) -> None:
    disk = Stored(layers=(), place=str(tmp_path))

    async def send(data: bytes) -> None:
        raise AssertionError("no thread was free")

    async def receive() -> bytes:
        await trio.sleep_forever()
        return b""

    before = own_descriptors()
    async with AsyncExitStack() as busy:
        for borrower in range(archives.ARCHIVES_MAX):
            await archives._limiter.acquire_on_behalf_of(borrower)
            busy.callback(archives._limiter.release_on_behalf_of, borrower)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archives.send_root, disk, send)
            receiving = partial(archives.receive_path, disk, "/", receive, keep_kinds=True)
            nursery.start_soon(receiving)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert own_descriptors() == before


async def test_a_container_that_has_just_ended_is_looked_at_as_it_lies(tmp_path: Path) -> None:
    (tmp_path / "place").mkdir()
    (tmp_path / "layer").mkdir()
    (tmp_path / "layer" / "file").write_text("left")
    disk = Stored(layers=(str(tmp_path / "layer"),), place=str(tmp_path / "place"))
    subject = Subject(Live(pid=os.getpid(), start_ticks=1), disk, disk)  # the pid is another's now
    assert (await archives.stat_path(subject, "/file", to_send=True)).size == 4
    parts: list[bytes] = []

    async def send(data: bytes) -> None:
        parts.append(data)

    async def receive() -> bytes:
        return b""

    await archives.send_path(subject, "/file", send)
    with tarfile.open(fileobj=io.BytesIO(b"".join(parts))) as tar:
        assert tar.getnames() == ["file"]
    with pytest.raises(Conflict, match="just stopped"):
        await archives.receive_path(subject.view, "/", receive, keep_kinds=True)


def test_a_mount_is_seen_at_a_link_to_what_is_not_there_yet(tmp_path: Path) -> None:
    for name in ("layer", "place", "volume/kept"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "layer/data").symlink_to("/srv/data")
    binds = (Bind(str(tmp_path / "volume"), "/data"),)
    view = Stored(layers=(str(tmp_path / "layer"),), place=str(tmp_path / "place"), binds=binds)
    assert look(view, lambda root: os.listdir(f"/proc/self/fd/{root}/srv/data")) == ["kept"]


def test_no_layer_or_backup_has_a_path_that_could_not_be_unpacked(tmp_path: Path) -> None:
    top = tmp_path / ("я" * 120)
    top.mkdir()
    for _ in range(17):
        (tmp_path / "above").mkdir()
        top.rename(tmp_path / "above" / top.name)
        (tmp_path / "above").rename(top)
    assert put(tmp_path), "`cp` and `export` are for other programs, too"
    with pytest.raises(Invalid, match="longer than 4096 bytes"):
        put_layer(tmp_path)
    fd = os.open(tmp_path, READ_DIRECTORY)
    with pytest.raises(Invalid, match="longer than 4096 bytes"):
        TarOut(len, comes_back=True).add_children(fd)
    os.close(fd)


def test_a_folder_comes_in_with_its_attributes(root: tuple[int, Path], tmp_path: Path) -> None:
    (tmp_path / "source/folder").mkdir(parents=True)
    os.setxattr(tmp_path / "source/folder", "user.a", b"\xff")
    take(root[0], put(tmp_path / "source"))
    assert os.getxattr(root[1] / "folder", "user.a") == b"\xff"


@pytest.mark.parametrize(("mtime", "year"), [(1.7e12, b"9999"), (-1e12, b"0001"), (-1, b"1969")])
def test_a_file_of_any_time_can_be_described(mtime: float, year: bytes) -> None:
    assert b'"mtime": "' + year in archives.PathStat("a", 0, 0, mtime, "").json()
