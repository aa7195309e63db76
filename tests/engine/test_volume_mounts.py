"""What a volume's options mean, and who keeps its file system mounted."""

from __future__ import annotations

import socket
import threading
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import trio
import trio.testing

from swarmlet.api.convert.service import read_service_spec, write_service_spec
from swarmlet.engine.errors import Conflict, NoSuch
from swarmlet.engine.volumes import fileservers, filesystems, mounthelper
from swarmlet.engine.volumes.fileservers import wait_for_servers
from swarmlet.engine.volumes.mounts import mount_volumes, remove_volume
from swarmlet.engine.volumes.options import FileSystem, masked, read_options, read_size
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import ServiceSpec
from swarmlet.runtime import syscalls as linux
from swarmlet.stack.exportnote import completed
from swarmlet.util.recordfile import read_record
from swarmlet.util.unusable import BadVolume

TMPFS = {"type": "tmpfs", "device": "tmpfs"}


@pytest.mark.parametrize(
    ("options", "meant"),
    [
        ({}, None),
        ({"size": "10G"}, None),
        (
            {"type": "none", "o": "bind,ro", "device": "/srv/data"},
            FileSystem("", "/srv/data", linux.MS_BIND | linux.MS_RDONLY, ()),
        ),
        (
            {"type": "nfs", "o": "addr=nas,rw,nfsvers=4,noatime", "device": ":/export"},
            FileSystem("nfs", ":/export", linux.MS_NOATIME, ("addr=nas", "nfsvers=4")),
        ),
        ({"type": "", "o": "bind", "device": "/srv"}, FileSystem("", "/srv", linux.MS_BIND, ())),
        ({**TMPFS, "o": "size=64m"}, FileSystem("tmpfs", "tmpfs", 0, ("size=64m",))),
    ],
)
def test_options_are_those_of_mount(options: dict[str, str], meant: FileSystem | None) -> None:
    assert read_options(options) == meant


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"mountpoint": "/srv"}, "'mountpoint' is not known; there are type, device, o, size"),
        ({"device": "/srv"}, "type: is missing"),
        ({"type": "nfs"}, "device: is missing"),
        ({"type": "none", "device": "/srv"}, "needs o=bind"),
        ({"type": "none", "o": "bind", "device": "/srv/../etc"}, "not an absolute path"),
        ({"type": "none", "o": "bind,uid=5", "device": "/srv"}, "'uid' does not go with bind"),
        ({"type": "../x", "device": "x"}, "not a type of file system"),
        ({**TMPFS, "size": "1g"}, "size: goes with a directory only"),
        ({"size": "much"}, "'much' is not a size"),
    ],
)
def test_what_cannot_be_meant_is_refused(options: dict[str, str], said: str) -> None:
    with pytest.raises(BadVolume, match=said):
        read_options(options)


def test_a_size_is_in_dockers_words() -> None:
    assert [read_size({"size": text}) for text in ("10G", "64mb", "1048576")] == [
        10 << 30,
        64 << 20,
        1 << 20,
    ]


class Kernel:
    """Mounts and unmounts nothing; what is told to `hang` does not return."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.mounted: set[Path] = set()
        self.hangs: set[str] = set()

    async def mount(self, name: str, _: FileSystem, place: Path) -> None:
        self.calls.append(f"mount {name}")
        if name in self.hangs:
            await trio.sleep_forever()
        self.mounted.add(place)

    async def look(self, what: str, _: Path) -> None:
        self.calls.append(f"look {what}")

    async def reach(self, place: Path) -> None:
        self.calls.append(f"reach {place}")

    async def unmount(self, place: Path) -> None:
        self.calls.append(f"unmount {place.parent.name}")
        self.mounted.discard(place)

    def mounted_below(self, folder: Path) -> set[Path]:
        return {place for place in self.mounted if folder in place.parents}


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    made = Kernel()
    for name in ("mount", "look", "reach", "unmount", "mounted_below"):
        monkeypatch.setattr(filesystems, name, getattr(made, name))
    return made


async def test_it_is_mounted_for_the_first_and_idle_after_the_last(
    tmp_path: Path, kernel: Kernel
) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("fast", labels={}, options=TMPFS)
    volumes.create("plain", labels={}, options={})
    assert not await mount_volumes(volumes, ["plain"], "one")
    assert await mount_volumes(volumes, ["plain", "fast"], "one")
    assert await mount_volumes(volumes, ["fast"], "two")
    assert volumes.idle(()) == {}
    volumes.leave("one")
    assert volumes.idle(()) == {}, "the other one asked for it"
    volumes.leave("two")
    assert volumes.idle({"fast"}) == {}, "a container has it"
    [(name, uses)] = volumes.idle(()).items()
    assert volumes.is_idle(name, uses)
    await mount_volumes(volumes, ["fast"], "three")
    volumes.leave("three")
    assert not volumes.is_idle(name, uses), "asked for again before it was unmounted"
    assert kernel.calls == ["mount fast", *["look volume fast (tmpfs)"] * 2]
    await remove_volume(volumes, "fast")
    assert kernel.calls[3:] == ["unmount fast"]
    assert volumes.find("fast") is None
    assert (volumes.idle(()), volumes._uses) == ({}, {})


async def test_what_is_mounted_is_never_removed(tmp_path: Path, kernel: Kernel) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("nas", labels={}, options=TMPFS)
    kernel.mounted.add(volumes.data("nas"))
    (volumes.data("nas") / "precious").touch()
    volumes.condemn("nas")
    with pytest.raises(OSError, match="something is mounted at"):
        volumes.remove("nas")
    assert (volumes.data("nas") / "precious").exists()


@pytest.mark.level4
async def test_no_mounted_file_is_removed_though_a_link_leads_to_the_volumes(
    tmp_path: Path,
) -> None:
    served = tmp_path / "served"
    served.mkdir()
    (served / "precious").touch()
    (tmp_path / "link").symlink_to(tmp_path)
    volumes = Volumes(tmp_path / "link" / "volumes")
    volumes.create("nas", labels={}, options={"type": "none", "o": "bind", "device": str(served)})
    volumes.create("plain", labels={}, options={})
    inner = volumes.data("plain") / "nas" / "_data"
    inner.mkdir(parents=True)
    try:
        await mount_volumes(volumes, ["nas"], "one")
        volumes.leave("one")
        mounthelper.mount(str(inner), "", str(served), linux.MS_BIND, ())
        assert volumes.is_mounted("nas")
        await remove_volume(volumes, "nas")
        assert not volumes.is_mounted("nas")
        with pytest.raises(Conflict, match=f"something is mounted at {inner}"):
            await remove_volume(volumes, "plain")
        assert (served / "precious").exists()
    finally:
        for place in filesystems.mounted_below(tmp_path):
            mounthelper.unmount(str(place))


def test_a_record_is_read_once_to_learn_the_file_system(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("data", labels={}, options=TMPFS)
    with patch("swarmlet.engine.volumes.store.read_record", wraps=read_record) as read:
        assert volumes.file_system("data") == read_options(TMPFS)
    assert read.call_count == 1


def test_lists_of_volumes_share_their_labels(tmp_path):
    volumes = Volumes(tmp_path)
    volumes.create("data", labels={"a": "long"}, options={})
    assert volumes.all()["data"].labels["a"] is volumes.all()["data"].labels["a"]


def test_who_asks_for_a_volume_that_is_being_removed_gets_one_that_stays(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("data", labels={}, options={})
    (volumes.data("data") / "old").write_text("123")
    volumes.condemn("data")
    volumes.create("data", labels={}, options={})
    (volumes.data("data") / "new").touch()
    assert volumes.remove("data") == 3
    assert [path.name for path in tmp_path.glob("*/_data/*")] == ["new"]


async def test_a_user_who_comes_while_a_removal_waits_keeps_the_volume(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("data", labels={}, options={})

    async def remove() -> None:
        with pytest.raises(Conflict, match=r"in use - \[backup\]"):
            await remove_volume(volumes, "data")

    async with trio.open_nursery() as nursery, volumes.turn("data"):
        nursery.start_soon(remove)
        await trio.testing.wait_all_tasks_blocked()
        await mount_volumes(volumes, ["data"], "backup")
    volumes.leave("backup")
    await remove_volume(volumes, "data")
    with pytest.raises(NoSuch):
        await remove_volume(volumes, "data")


def test_another_volume_of_that_name_is_not_taken_for_it(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("empty", labels={}, options={})
    assert volumes.create("empty", labels={}, options=TMPFS).options == TMPFS
    assert volumes.create("empty", labels={}, options={}).options == TMPFS, "whatever it is"
    volumes.create("full", labels={}, options={})
    (volumes.data("full") / "file").touch()
    for name, options in (("full", TMPFS), ("empty", {**TMPFS, "o": "size=1m"})):
        with pytest.raises(BadVolume, match=f"volume {name} is on this node already"):
            volumes.create(name, labels={}, options=options)


def test_who_gets_a_volume_gets_it_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two tasks of a service may come at the same time, or the second after a power cut."""
    volumes, mkdir, whole = Volumes(tmp_path / "volumes"), Path.mkdir, []

    def want() -> None:
        volumes.create("d", labels={}, options={})
        whole.append(volumes.data("d").is_dir())

    second = threading.Thread(target=want)

    def mkdir_slowly(path: Path, *args: Any, **more: Any) -> None:
        mkdir(path, *args, **more)
        if path.name == "d" and not second.ident:
            second.start()
            second.join(0.2)

    monkeypatch.setattr(Path, "mkdir", mkdir_slowly)
    want()
    second.join()
    volumes.data("d").rmdir()
    want()
    assert whole == [True] * 3


async def test_a_server_that_does_not_answer_holds_nobody_up(
    tmp_path: Path, kernel: Kernel
) -> None:
    kernel.hangs.add("far")
    volumes = Volumes(tmp_path)
    for name in ("far", "near"):
        volumes.create(name, labels={}, options=TMPFS)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mount_volumes, volumes, ["far"], "one")
        await trio.testing.wait_all_tasks_blocked()
        await mount_volumes(volumes, ["near"], "two")
        nursery.cancel_scope.cancel()
    volumes.leave("one")
    await remove_volume(volumes, "far")


async def test_the_server_of_a_folder_is_asked_before_a_thread_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kernel: Kernel
) -> None:
    mountinfo = "1 0 0:1 / /mnt/nas rw - nfs4 a:/ rw\n2 0 0:2 / /s3 rw - fuse.s3fs b rw\n"
    monkeypatch.setattr(fileservers, "read_mountinfo", lambda: mountinfo)
    (tmp_path / "link").symlink_to("/mnt/nas")
    (tmp_path / "loop").symlink_to("loop")
    served = ["/mnt/nas/data", "/srv/../mnt//nas", f"{tmp_path}/link/data"]
    await wait_for_servers([*served, "/srv", "/s3", "/s3/more", f"{tmp_path}/loop"])
    assert kernel.calls == [*(f"look {path} (nfs4)" for path in served), "reach /s3"]


async def test_those_with_one_folder_share_a_look_and_wait_for_no_other_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mountinfo = "1 0 0:1 / /dead rw - nfs4 a:/ rw\n2 0 0:2 / /my\\040nas rw - cifs //b/c rw\n"
    monkeypatch.setattr(fileservers, "read_mountinfo", lambda: mountinfo)
    volumes = Volumes(tmp_path)
    monkeypatch.setattr(volumes, "file_system", lambda _: read_options(TMPFS))
    monkeypatch.setattr(volumes, "is_mounted", lambda _: True)
    looked: list[Path] = []
    refused: list[str] = []
    given_up = trio.Event()

    async def without_a_thread(work: Any, *arguments: object) -> Any:
        return work(*arguments)

    async def do(_: str, place: Path) -> None:
        looked.append(place)
        if place == Path("/dead"):
            await given_up.wait()
            raise TimeoutError("no answer")
        await trio.testing.wait_all_tasks_blocked()

    async def wait_in_vain(folder: str) -> None:
        with pytest.raises(BadVolume, match=f"{folder} .nfs4. cannot be read: no answer"):
            await wait_for_servers([folder])
        refused.append(folder)

    monkeypatch.setattr(trio.to_thread, "run_sync", without_a_thread)
    monkeypatch.setattr(filesystems, "_do", do)
    async with trio.open_nursery() as nursery:
        async with trio.open_nursery() as answered:
            for number in range(20):
                nursery.start_soon(wait_in_vain, "/dead")
                answered.start_soon(wait_for_servers, ["/my nas/all"])
                answered.start_soon(mount_volumes, volumes, ["shared"], f"user{number}")
        given_up.set()
    assert len(refused) == 20
    assert set(looked) == {Path("/dead"), Path("/my nas/all"), volumes.data("shared")}
    assert max(map(looked.count, looked)) <= 2, "one for the first, one for those that came later"


async def test_who_comes_during_a_look_at_a_dead_server_waits_no_longer(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    async def do(*_: object) -> None:
        await trio.sleep(filesystems.TIMEOUT)
        raise TimeoutError("no answer")

    async def look_in_vain(at: float) -> None:
        await trio.sleep(at)
        with (
            trio.fail_after(filesystems.TIMEOUT + 2),
            pytest.raises(BadVolume, match="no answer"),
        ):
            await filesystems.look("the share", Path("/dead"))

    monkeypatch.setattr(filesystems, "_do", do)
    async with trio.open_nursery() as nursery:
        for at in (0, 1):
            nursery.start_soon(look_in_vain, at)


def test_a_comma_in_a_password_is_written_twice() -> None:
    words = "username=u,password=a,,b=c,ro"
    found = read_options({"type": "cifs", "device": "//nas/x", "o": words})
    assert found is not None
    assert found.data == ("username=u", "password=a,,b=c")


def test_a_server_is_told_by_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    def find(name: str, *_: object, **__: object) -> list[tuple[object, ...]]:
        asked.append(name)
        six = (socket.AF_INET6, 1, 6, "", ("fd00::1", 0))
        return [six, (socket.AF_INET, 1, 6, "", ("10.0.0.1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", find)
    for fstype, device, data in (
        ("nfs", ":/x", ["addr=nas", "vers=4"]),
        ("nfs", "nas:/x", ["vers=4"]),
        ("cifs", "//nas/x", ["vers=4"]),
    ):
        assert mounthelper.with_address(fstype, device, data) == ["vers=4", "addr=10.0.0.1"]
    assert asked == ["nas"] * 3
    assert mounthelper.with_address("tmpfs", "tmpfs", ["size=1m"]) == ["size=1m"]


async def test_the_kernel_says_what_is_wrong_with_an_option(tmp_path: Path) -> None:
    source = FileSystem("tmpfs", "tmpfs", 0, ("sise=64m",))
    with pytest.raises(BadVolume, match="Unknown parameter 'sise'"):
        await filesystems.mount("fast", source, tmp_path)


def test_no_part_of_a_password_is_said(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        linux, "refusal_of", lambda _, options: f"Unknown parameter '{options[-1][0]}'"
    )
    said = mounthelper.refusal("cifs", "//nas/x", ["username=u", "password=se", "cret"])
    assert "cret" not in said
    assert "a comma in a password is written twice" in said
    assert "'uzer'" in mounthelper.refusal("cifs", "//nas/x", ["uzer=u"])


@pytest.mark.level4
async def test_starts_share_a_reading_of_the_mounts_until_those_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fileservers, "READING_SECONDS", 3600)
    # Several, since other tests may mount something meanwhile.
    readings = [await fileservers.shared_mountinfo() for _ in range(20)]
    assert len(set(map(id, readings))) < len(readings)
    linux.mount("tmpfs", str(tmp_path), "tmpfs", 0, "")
    try:
        assert str(tmp_path) in await fileservers.shared_mountinfo()
    finally:
        linux.umount(str(tmp_path), linux.MNT_DETACH)


def test_a_password_is_not_shown_and_survives_being_sent_back(tmp_path: Path) -> None:
    def spec_with(password: str) -> ServiceSpec:
        options = {"type": "cifs", "device": "//nas/x", "o": f"username=u,password={password},ro"}
        driver = {"DriverConfig": {"Options": options}}
        mount = {"Type": "volume", "Source": "share", "Target": "/d", "VolumeOptions": driver}
        container = {"Image": "busybox", "Mounts": [mount]}
        return read_service_spec({"Name": "web", "TaskTemplate": {"ContainerSpec": container}})

    spec = spec_with("se,,cret")
    shown = completed(write_service_spec(spec))
    assert "cret" not in str(shown)
    assert read_service_spec(write_service_spec(spec), spec).task == spec.task
    assert shown != completed(write_service_spec(spec_with("another"))), "a deployment sees that"

    options, volumes = spec.task.container.mounts[0].driver_options, Volumes(tmp_path)
    volumes.create("share", labels={}, options=options)
    assert volumes.create("share", labels={}, options=masked(options)).options == options
    with pytest.raises(BadVolume, match="masked password"):
        volumes.create("new", labels={}, options=masked(options))
