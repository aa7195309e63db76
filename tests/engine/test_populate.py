"""New volumes, which begin with what their image has at their place."""

from __future__ import annotations

import errno
import multiprocessing
import os
import shutil
import subprocess
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from swarmlet.agent.taskconfig import point_of
from swarmlet.agent.taskvolumes import clear_volumes, prepare_task_mounts
from swarmlet.engine.files import rootfs
from swarmlet.engine.records import ContainerConfig
from swarmlet.engine.volumes import populate
from swarmlet.engine.volumes.mounts import volume_in_place
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import ACCESS, ALL, Mount, MountType
from swarmlet.util.unusable import UnusableTemplate

POWER_CUT = 9  # an exit code


def fill(image: Path, data: Path, *, cut_at: str = "") -> None:
    """Fill *data* from /srv of *image*; the power goes when *cut_at* is called the second time."""
    calls = 0

    def look(_: object, work: object) -> None:
        root = os.open(image, rootfs.PATH_DIRECTORY)
        work(root)
        os.close(root)

    def cut(act: object) -> object:
        def call(*arguments: object) -> object:
            nonlocal calls
            calls += 1
            if calls == 2:
                os._exit(POWER_CUT)
            return act(*arguments)

        return call

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(populate, "look", look)
        if cut_at == "copy":
            patch.setattr(populate, "_copy_file", cut(populate._copy_file))
        elif cut_at == "move":
            patch.setattr(os.path, "lexists", cut(os.path.lexists))
        populate.fill_volume(rootfs.Stored(layers=(str(image),), place=""), "/srv", data)


async def prepare(asked: list[Mount], volumes: Volumes, image: str = "/") -> None:
    config = ContainerConfig(image="box", mounts=tuple(map(point_of, asked)))
    await prepare_task_mounts(volumes, "t1.0", asked, config, (image,))


def test_a_file_with_several_names_is_one_file_in_the_volume_too(tmp_path: Path) -> None:
    served, data = tmp_path / "image/srv", tmp_path / "data"
    (served / "a/b").mkdir(parents=True)
    data.mkdir()
    (served / "a/b/one").write_text("linked")
    (served / "other").write_text("linked")
    for name in ("two", "a/three", "../outside"):
        (served / name).hardlink_to(served / "a/b/one")
    fill(served.parent, data)
    assert (data / "two").read_text() == "linked"
    assert (data / "two").samefile(data / "a/b/one")
    assert [(data / name).stat().st_nlink for name in ("a/three", "other")] == [3, 1]


async def test_a_bind_whose_source_is_not_here_is_named(tmp_path: Path) -> None:
    asked = [Mount(type=MountType.BIND, target="/x", source=one) for one in (str(tmp_path), "/no")]
    with pytest.raises(UnusableTemplate, match="bind source path does not exist: /no;"):
        await prepare(asked, Volumes(tmp_path))


async def test_a_part_of_a_volume_of_a_pod_is_made_but_never_outside(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path / "volumes")
    data, outside = tmp_path / "volumes" / "t1-files" / "_data", tmp_path / "outside"
    outside.mkdir()

    async def mount(part: str, access: str) -> None:
        options: dict[str, Any] = {"labels": {ACCESS: access}, "subpath": part, "no_copy": True}
        asked = [Mount(type=MountType.VOLUME, target="/x", source="t1-files", **options)]
        await prepare(asked, volumes)

    await mount("a/b", ALL)
    assert (data / "a" / "b").stat().st_mode & 0o777 == 0o777
    (data / "link").symlink_to(outside)
    with pytest.raises(OSError, match="symbolic link"):
        await mount("link/c", ALL)
    assert not list(outside.iterdir())
    await mount("d", "1001")
    assert ((data / "d").stat().st_gid, data.stat().st_gid) == (1001, 1001)
    data.chmod(0o755)
    for part in ("", "e"):  # one that is in use keeps its mode
        await mount(part, ALL)
        assert data.stat().st_mode & 0o777 == 0o755
    shutil.rmtree(data)
    data.mkdir(mode=0o700)  # as an image or an init container leaves it for a database
    await mount("", ALL)
    assert data.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("cut_at", ["copy", "move"])
def test_a_power_cut_leaves_no_volume_half_filled(tmp_path: Path, cut_at: str) -> None:
    image, data = tmp_path / "image", tmp_path / "data"
    (image / "srv").mkdir(parents=True)
    (image / "srv").chmod(0o750)
    data.mkdir()
    for name in "abc":
        (image / "srv" / name).write_text(name)
    process = multiprocessing.get_context("spawn").Process(
        target=fill, args=(image, data), kwargs={"cut_at": cut_at}
    )
    process.start()
    process.join()
    assert process.exitcode == POWER_CUT
    fill(image, data)
    assert {path.name: path.read_text() for path in data.iterdir()} == {n: n for n in "abc"}
    assert data.stat().st_mode & 0o777 == 0o750
    (data / "b").unlink()
    fill(image, data)
    assert sorted(os.listdir(data)) == ["a", "c"]


async def test_a_tasks_own_volume_is_not_removed_under_a_backup(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    for name in ("t1-0", "t1-1"):
        volumes.create(name, labels={}, options={}, anonymous=True)
    async with volume_in_place(volumes, "t1-0", "backup"):
        await clear_volumes(volumes, "t1")
    assert list(volumes.all()) == ["t1-0"]


@pytest.mark.parametrize(
    ("owner", "step"),
    [(populate, "_copy_file"), (populate, "sync_file_system"), (os.path, "lexists")],
)
def test_two_nodes_fill_one_volume_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: object, step: str
) -> None:
    """The second node does all its work while the first is at *step*."""
    image, data = tmp_path / "image", tmp_path / "data"
    data.mkdir()
    for name in "abc":
        (image / "srv" / name).mkdir(parents=True)
        (image / "srv" / name / "file").write_text(name)
    monkeypatch.setattr(populate, "_turn_of", nullcontext)  # nodes share no lock
    monkeypatch.setattr(populate, "sync_file_system", lambda _: None)
    act = getattr(owner, step)

    def meet(*arguments: object) -> object:
        monkeypatch.setattr(owner, step, act)
        result = act(*arguments)
        fill(image, data)
        return result

    monkeypatch.setattr(owner, step, meet)
    fill(image, data)
    assert {path.name: (path / "file").read_text() for path in data.iterdir()} == {
        name: name for name in "abc"
    }


def test_a_link_in_a_volume_is_not_taken_for_a_copy(tmp_path: Path) -> None:
    data, outside = tmp_path / "data", tmp_path / "outside"
    data.mkdir()
    outside.mkdir()
    (outside / "file").touch()
    (data / populate.COPIED).symlink_to(outside)
    fill(tmp_path, data)
    assert os.listdir(outside) == ["file"]


def test_no_mode_is_set_through_a_link_in_a_fifos_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    image, data, outside = tmp_path / "image", tmp_path / "data", tmp_path / "outside"
    (image / "srv").mkdir(parents=True)
    data.mkdir()
    os.mkfifo(image / "srv/pipe", 0o700)
    outside.touch(0o600)
    monkeypatch.setattr(populate, "sync_file_system", lambda _: None)
    monkeypatch.setattr(
        os, "mkfifo", lambda name, _, dir_fd: os.symlink(outside, name, dir_fd=dir_fd)
    )
    with populate.refusing_to_be_filled():  # newer kernels refuse a mode for a link
        fill(image, data)
    assert outside.stat().st_mode & 0o777 == 0o600


def test_a_late_node_leaves_a_volume_alone_that_is_in_use_by_now(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    image, data = tmp_path / "image", tmp_path / "data"
    (image / "srv").mkdir(parents=True)
    (image / "srv/sample").touch()
    data.mkdir(0o700)
    monkeypatch.setattr(populate, "sync_file_system", lambda _: (data / "table").touch())
    fill(image, data)
    assert (os.listdir(data), data.stat().st_mode & 0o777) == (["table"], 0o700)


def leave_half_copy(data: Path, host: str) -> None:
    """Do to *data* what a daemon on *host* does that is killed while it copies."""

    def write(folder: int) -> None:
        os.mkdir("half", dir_fd=folder)
        shutil.copytree(data, data.with_name("left"))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "uname", lambda: SimpleNamespace(nodename=host))
        patch.setattr(populate, "sync_file_system", lambda _: None)
        patch.setattr(populate, "_copy_tree", lambda _, target, *__: write(target))
        fill(data.parent, data)
    shutil.rmtree(data)
    data.with_name("left").rename(data)


@pytest.mark.parametrize(("is_shared", "left"), [(False, 0), (True, 1)])
def test_half_copies_do_not_pile_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_shared: bool, left: int
) -> None:
    """On a server another host's may be in the making."""
    data = tmp_path / "data"
    data.mkdir()
    (tmp_path / "srv").mkdir()
    monkeypatch.setattr(os.path, "ismount", lambda _: is_shared)
    for host in ("another", *[os.uname().nodename] * 3):
        leave_half_copy(data, host)
    assert len(list(data.rglob("half"))) == left + 1
    fill(tmp_path, data)
    assert len(list(data.rglob("half"))) == left


@pytest.mark.parametrize("files", [[], ["table"]])
def test_a_half_copy_goes_though_there_is_nothing_to_copy(tmp_path: Path, files: list[str]) -> None:
    data = tmp_path / "data"
    (data / populate.COPYING).mkdir(parents=True)
    (tmp_path / "srv").mkdir()
    for name in (f"{populate.COPYING}/of-an-older-release", *files):
        (data / name).touch()
    fill(tmp_path, data)
    assert os.listdir(data) == files


def test_a_copy_in_the_making_is_not_taken_for_one_that_was_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / "data"
    data.mkdir()
    monkeypatch.setattr(populate, "sync_file_system", lambda _: fill(tmp_path, data))
    assert populate.make_copy(data, lambda folder: os.mkdir("restored", dir_fd=folder))


async def test_a_move_that_was_cut_off_is_finished_for_a_mount_without_copy(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("files", labels={}, options={})
    data = volumes.data("files")
    (data / populate.COPIED / "restored").mkdir(parents=True)
    asked = [Mount(type=MountType.VOLUME, target="/x", source="files", no_copy=True)]
    await prepare(asked, volumes)
    assert os.listdir(data) == ["restored"]


@pytest.mark.parametrize(
    ("part", "options", "found"),
    [
        ("empty", {}, ["page"]),
        ("empty", {"no_copy": True}, []),
        ("empty", {"labels": {ACCESS: ALL}}, []),  # a pod's
        ("file", {}, []),
        ("missing", {}, []),
    ],
)
async def test_an_empty_part_of_a_volume_is_filled(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    part: str,
    options: dict[str, Any],
    found: list[str],
) -> None:
    volumes = Volumes(tmp_path / "volumes")
    data = volumes.data(volumes.create("files", labels={}, options={}).name)
    (data / "empty").mkdir()
    (data / "file").touch()
    (tmp_path / "image/srv").mkdir(parents=True)
    (tmp_path / "image/srv/page").touch()
    image = rootfs.Folder(str(tmp_path / "image"))
    monkeypatch.setattr(populate, "look", lambda _, work: rootfs.look(image, work))
    asked = [Mount(type=MountType.VOLUME, target="/srv", source="files", subpath=part, **options)]
    await prepare(asked, volumes, image.path)
    assert (sorted(os.listdir(data)), os.listdir(data / "empty")) == (["empty", "file"], found)


def test_a_fill_of_a_part_that_was_cut_off_is_finished_for_who_mounts_it(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    data = volumes.data(volumes.create("files", labels={}, options={}).name)
    (data / "part" / populate.COPIED / "page").mkdir(parents=True)
    populate.settle(data, "missing")
    populate.settle(data, "part")
    assert os.listdir(data / "part") == ["page"]


def test_an_image_is_mounted_only_if_it_may_have_the_folder(tmp_path: Path) -> None:
    for folder in ("base/run/app", "base/var", "top/var", "data"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "top/var/run").symlink_to("/run")
    view = rootfs.Stored(layers=(f"{tmp_path}/base", f"{tmp_path}/top"), place="")
    for path in ("/run/app", "/var/run/app"):
        assert not rootfs.surely_lacks(view, path)
    assert not rootfs.surely_lacks(populate.with_directory(view, "/new/work", "/new"), "/new")
    populate.fill_volume(view, "/var/lib/db", tmp_path / "data")  # a mount at "" would fail


@pytest.fixture
def places(tmp_path: Path) -> tuple[Path, Path]:
    """/srv of an image, with a folder and a file in it, and an empty volume."""
    served, data = tmp_path / "image/srv", tmp_path / "data"
    (served / "folder").mkdir(parents=True)
    (served / "file").write_text("text")
    data.mkdir()
    return served, data


def test_holes_of_a_file_take_no_room_in_the_volume(places: tuple[Path, Path]) -> None:
    served, data = places
    with open(served / "file", "wb") as file:
        for at in (1 << 20, 4 << 20):
            file.seek(at)
            file.write(b"data")
        file.truncate(8 << 20)
    fill(served.parent, data)
    assert (data / "file").stat().st_blocks < 1000
    assert (data / "file").read_bytes() == (served / "file").read_bytes()


def test_folders_keep_their_attributes_as_files_do(places: tuple[Path, Path]) -> None:
    served, data = places
    for path in served.iterdir():
        os.setxattr(path, "user.a", b"1")
    fill(served.parent, data)
    assert [os.getxattr(path, "user.a") for path in data.iterdir()] == [b"1", b"1"]


def test_a_volume_whose_server_refuses_the_images_files_is_named(caplog) -> None:
    for name, code in ("read-only", errno.EROFS), ("squashed", errno.EPERM):
        with populate.refusing_to_be_filled(name):
            raise OSError(code, "no")
    assert caplog.messages == ["volume not filled from its image name=squashed reason=[Errno 1] no"]


@pytest.mark.level4
def test_a_volume_that_knows_no_attributes_gets_the_files(places: tuple[Path, Path]) -> None:
    served, data = places
    os.setxattr(served / "file", "user.a", b"1")
    subprocess.run(["mount", "-t", "ramfs", "none", data], check=True)
    try:
        with populate.refusing_to_be_filled():
            fill(served.parent, data)
        assert (data / "file").read_text() == "text"
    finally:
        subprocess.run(["umount", "--lazy", data], check=True)


def test_a_filling_with_empty_files_can_be_given_up(places: tuple[Path, Path]) -> None:
    served, data = places
    (served / "file").write_text("")
    with pytest.raises(TimeoutError):
        populate.fill_volume(rootfs.Folder(str(served)), "/", data, Mock(side_effect=TimeoutError))
    assert not os.listdir(data)
