"""The backup of a volume and its restore, without a daemon: all of it, or a failure."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import stat
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from swarmlet.engine.errors import Conflict, Invalid
from swarmlet.engine.files import archives, tarin, tarout
from swarmlet.engine.files.rootfs import Folder
from swarmlet.engine.volumes import backup as snapshot
from swarmlet.engine.volumes import populate
from swarmlet.files.acls import ACL_XATTRS, acls_of
from tests.engine.test_archives import put, tree

pytestmark = pytest.mark.level4  # owners are set, which takes the host's root


@pytest.fixture
def source(tmp_path: Path) -> Path:
    (tmp_path / "source" / "db").mkdir(parents=True)
    for name in ("a", "db/table"):
        (tmp_path / "source" / name).write_text(name)
    (tmp_path / "source" / "link").symlink_to("a")
    return tmp_path / "source"


@pytest.fixture
def target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(populate, "sync_file_system", lambda _: None)  # it can take seconds
    (tmp_path / "target").mkdir()
    return tmp_path / "target"


async def backup(data: Path) -> bytes:
    parts: list[bytes] = []

    async def send(part: bytes) -> None:
        parts.append(part)

    await archives.send_volume(data, send)
    return b"".join(parts)


async def restore(data: Path, archive: bytes, meanwhile: Callable[[], None] = lambda: None) -> int:
    parts = iter([archive])

    async def receive() -> bytes:
        meanwhile()
        return next(parts, b"")

    return await archives.receive_volume(data, receive)


def top_of(data: Path) -> tuple[int, int, int]:
    found = data.stat()
    return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)


async def test_the_volumes_own_folder_keeps_its_owner_and_mode(source: Path, target: Path) -> None:
    os.chown(source, 472, 473)
    os.chmod(source, 0o2750)
    await restore(target, await backup(source))
    assert (top_of(target), tree(target)) == ((472, 473, 0o2750), tree(source))


async def test_an_older_backup_leaves_that_folder_as_it_is(source: Path, target: Path) -> None:
    os.chown(target, 5, 6)
    os.chmod(target, 0o775)
    await restore(target, put(source))
    assert (top_of(target), tree(target)) == ((5, 6, 0o775), tree(source))


async def test_whiteouts_come_back_and_devices_do_not(source: Path, target: Path) -> None:
    os.mknod(source / "deleted", stat.S_IFCHR, 0)
    wanted = tree(source)
    os.mknod(source / "null", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.mknod(source / "block", stat.S_IFBLK | 0o600, 0)
    assert await restore(target, await backup(source)) == 2
    assert tree(target) == wanted


async def test_a_volume_may_have_more_files_than_a_copy(
    source: Path, target: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tarin, "ENTRIES_MAX", 2)
    await restore(target, await backup(source))
    assert tree(target) == tree(source)


async def test_nothing_is_left_of_an_archive_that_is_cut_off(source: Path, target: Path) -> None:
    archive = await backup(source)
    for size in range(0, len(archive) - 512, 512):
        with pytest.raises(Invalid, match="the archive cannot be read"):
            await restore(target, archive[:size])
        assert not tree(target)


async def test_a_restore_is_on_the_disk_when_it_ends(
    source: Path, target: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(populate, "sync_file_system", synced.append)
    monkeypatch.setattr(archives, "sync_folder", synced.append)
    await restore(target, await backup(source))
    assert synced == [target, target]


async def test_a_restore_is_not_mixed_with_other_files(source: Path, target: Path) -> None:
    with pytest.raises(Conflict, match="meanwhile"):
        await restore(target, await backup(source), (target / "a").touch)
    assert os.listdir(target) == ["a"]


@pytest.mark.parametrize("code", [errno.EACCES, errno.ESTALE, errno.ETIMEDOUT])
@pytest.mark.parametrize(
    ("call", "path"), [("open", "db"), ("open", "db/table"), ("readlink", "link")]
)
async def test_a_backup_fails_of_what_it_cannot_read(
    source: Path, monkeypatch: pytest.MonkeyPatch, code: int, call: str, path: str
) -> None:
    act = getattr(os, call)

    def fail(name: str, *more: Any, **named: Any) -> Any:
        if name == Path(path).name:
            raise OSError(code, os.strerror(code))
        return act(name, *more, **named)

    with monkeypatch.context() as patch:
        patch.setattr(os, call, fail)
        with pytest.raises(OSError, match=f"{os.strerror(code)}: '{path}'"):
            await backup(source)


def cut_off_move(data: Path) -> None:
    """Leave *data* as a daemon does that is killed when it has moved in one file of a copy."""
    (data / populate.COPIED).mkdir()
    for name in ("db", "link"):
        (data / name).rename(data / populate.COPIED / name)


async def test_a_backup_finishes_a_move_that_was_cut_off(source: Path, target: Path) -> None:
    wanted = tree(source)
    cut_off_move(source)
    await restore(target, await backup(source))
    assert tree(source) == tree(target) == wanted


async def test_an_older_backup_of_such_a_volume_is_restored(source: Path, target: Path) -> None:
    wanted = tree(source)
    cut_off_move(source)
    await restore(target, put(source))
    assert tree(target) == wanted


async def test_a_backup_lacks_the_half_copy_of_another_node(
    source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os.path, "ismount", lambda _: True)
    (source / populate.COPYING / "half").mkdir(parents=True)
    assert populate.COPYING.encode() not in await backup(source)


async def test_extended_attributes_come_back_but_for_overlayfss_redirects(
    source: Path, target: Path
) -> None:
    wanted = {
        "db": ["trusted.overlay.opaque", "user.mark", "user.overlay.opaque"],
        "a": ["user.mark", "user.overlay.origin"],
    }
    for name, keys in wanted.items():
        for key in (*keys, "trusted.overlay.redirect"):
            os.setxattr(source / name, key, b"y")
    await restore(target, await backup(source))
    for name, keys in wanted.items():
        assert [os.getxattr(target / name, key) for key in keys] == [b"y"] * len(keys)
        assert "trusted.overlay.redirect" not in os.listxattr(target / name)


@pytest.fixture
def leased(source: Path) -> Iterator[int]:
    """The file "a", open and with a lease as Samba takes them."""
    with open(source / "a", "ab") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored; SIGIO would end us
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield file.fileno()


async def test_a_backup_waits_for_a_lease_and_has_what_its_holder_wrote(
    source: Path, target: Path, leased: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def give_up(_: float) -> None:
        os.write(leased, b" and what was cached")
        fcntl.fcntl(leased, fcntl.F_SETLEASE, fcntl.F_UNLCK)

    monkeypatch.setattr(tarout, "time", SimpleNamespace(sleep=give_up))
    await restore(target, await backup(source))
    assert (target / "a").read_text() == "a and what was cached"


async def test_a_backup_does_not_wait_for_ever(
    source: Path, leased: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tarout, "LEASES_SECONDS_MAX", 0.02)
    with pytest.raises(BlockingIOError, match="'a'"):
        await backup(source)


async def test_small_files_are_not_sent_one_by_one(tmp_path: Path) -> None:
    for number in range(2000):
        (tmp_path / str(number)).write_text("x")
    sizes: list[int] = []

    async def send(part: bytes) -> None:
        sizes.append(len(part))

    await archives.send_volume(tmp_path, send)
    assert sum(sizes) > 2000 * 1024
    assert len(sizes) < 100


def test_a_copy_is_kept_where_an_open_folder_shows_no_new_names(
    target: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on btrfs."""
    listdir = os.listdir

    def write(folder: int) -> None:
        os.mkdir("db", dir_fd=folder)
        monkeypatch.setattr(os, "listdir", lambda at: [] if at == folder else listdir(at))

    assert populate.make_copy(target, write)
    assert (target / populate.COPIED / "db").is_dir()


def acl(user: int) -> bytes:
    """As `setfacl -m u:USER:rw` makes it of mode 0600."""
    entries = (1, 6, -1), (2, 6, user), (4, 0, -1), (16, 6, -1), (32, 0, -1)
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


async def test_acls_come_back_and_none_is_inherited_anew(source: Path, target: Path) -> None:
    os.mkfifo(source / "pipe")
    access, default = ACL_XATTRS
    for user, (name, key) in enumerate(
        [("a", access), ("pipe", access), ("db", default), (".", access), (".", default)], 1000
    ):
        os.setxattr(source / name, key, acl(user))
    await restore(target, await backup(source))
    for name in (".", "a", "pipe", "db", "db/table"):
        assert acls_of(target / name) == acls_of(source / name), name
        assert top_of(target / name) == top_of(source / name)


async def test_a_restore_fails_where_acls_cannot_be_kept(source: Path, target: Path) -> None:
    os.setxattr(source / "a", ACL_XATTRS[0], acl(1000))
    await trio.run_process(["mount", "-t", "ramfs", "ramfs", str(target)])
    try:
        with pytest.raises(Invalid, match="the ACL of '/a' cannot be restored"):
            await restore(target, await backup(source))
        assert not tree(target)
    finally:
        await trio.run_process(["umount", str(target)])


async def test_a_snapshot_is_of_the_pause_and_reads_only_what_changed(
    source: Path, target: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (scratch := tmp_path / "scratch").mkdir()
    monkeypatch.setattr(snapshot, "sync_file_system", lambda _: None)
    monkeypatch.setattr(snapshot, "SETTLED_NS", 0)
    (source / "gone").write_text("a journal")
    (source / "shrinks").write_bytes(b"x" * 600_000)
    view = Folder(str(source))
    with open(os.devnull, "wb") as progress:  # noqa: ASYNC230
        snapshot.copy_live(view, scratch, progress.fileno())
        before = (source / "a").stat().st_ctime_ns
        while (source / "a").stat().st_ctime_ns == before:
            (source / "a").write_text("A")  # of the same size
        (source / "gone").unlink()
        (source / "db").rename(source / "moved")
        os.truncate(source / "shrinks", 300_000)
        (source / "second name").hardlink_to(source / "a")
        (source / "empty").touch()
        read, update = set[int](), snapshot._Copier._copy_changed_blocks

        def noting(copier: Any, file: int, copy: int, size: int) -> None:
            read.add(os.fstat(file).st_ino)
            update(copier, file, copy, size)

        monkeypatch.setattr(snapshot._Copier, "_copy_changed_blocks", noting)
        snapshot.copy_paused(view, scratch, progress.fileno())
    assert (source / "moved/table").stat().st_ino not in read
    wanted = await backup(source)
    (source / "a").write_text("after the pause")
    with open(tmp_path / "archive", "wb") as archive:  # noqa: ASYNC230
        snapshot.write_archive(scratch, archive.fileno())
    assert (tmp_path / "archive").read_bytes() == wanted
