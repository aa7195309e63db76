"""COPY and ADD on real files: what gets where, whose it is, and what leads nowhere."""

from __future__ import annotations

import errno
import io
import os
import signal
import stat
import subprocess
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import trio

from swarmlet.build import copying, fileops
from swarmlet.build.buildkit import filesync as files
from swarmlet.build.buildkit.protocol import session
from swarmlet.build.copying import Transfer
from swarmlet.build.errors import BuildError
from swarmlet.build.worker import WorkerPool
from swarmlet.engine.files.rootfs import Folder, Stored
from tests.build.yard import Yard

pytestmark = pytest.mark.level4


@pytest.fixture
def context(tmp_path: Path) -> Path:
    """Files as a project has them."""
    root = tmp_path / "context"
    for name in ("a.txt", "b.txt", "src/x.c", "src/deep/y.c", "src/deep/y.o", "src/z.o"):
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
        os.chown(path, 5, 5)
    (root / "src" / "link").symlink_to("x.c")
    (root / "out").symlink_to("/etc/hostname")
    return root


@pytest.fixture
def disk(tmp_path: Path) -> Stored:
    layer = tmp_path / "layer"
    (layer / "etc").mkdir(parents=True)
    (layer / "etc" / "passwd").write_text("root:x:0:0::/:\nme:x:7:8::/:\n")
    (layer / "usr" / "lib").mkdir(parents=True)
    (layer / "lib").symlink_to("usr/lib")
    (tmp_path / "place").mkdir()
    return Stored(
        layers=(str(layer),), place=str(tmp_path / "place"), upper=str(tmp_path / "upper")
    )


def copy(context: Path, disk: Stored, *sources: str, target: str, **more: Any) -> list[str]:
    """Copy, and return the files that the layer has."""
    file = Path(disk.upper).with_name("layer.tar.gz")
    file.unlink(missing_ok=True)
    transfer = Transfer(origin=Folder(str(context)), sources=sources, target=target, **more)
    packed = fileops.copy([transfer], disk, str(file), None)
    assert packed is not None
    assert packed.layer.size == file.stat().st_size
    with tarfile.open(file) as tar:
        return [entry.name for entry in tar if not entry.isdir()]


def test_large_files_come_whole_and_a_failure_of_the_second_thread_is_told(
    context: Path, disk: Stored, monkeypatch: pytest.MonkeyPatch
) -> None:
    contents = {f"large{n}": os.urandom(3 * copying.COPY_BYTES + n) for n in range(6)}
    for name, content in contents.items():
        (context / name).write_bytes(content)
        (context / name).chmod(0o751)
    assert copy(context, disk, "large*", target="/") == list(contents)
    for name, content in contents.items():
        made = Path(disk.upper, name)
        assert (made.read_bytes(), stat.S_IMODE(made.stat().st_mode)) == (content, 0o751)

    def no_room(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "sendfile", no_room)
    with pytest.raises(OSError, match="No space left"):
        copy(context, disk, "large0", target="/again")


@pytest.mark.parametrize(
    ("sources", "target", "more", "expected"),
    [
        (["a.txt"], "/x", {}, ["x"]),
        (["a.txt"], "/x/", {}, ["x/a.txt"]),
        (["a.txt"], "/x/.", {}, ["x/a.txt"]),
        (["a.txt"], "/x/y/..", {}, ["x/a.txt"]),
        (["a.txt"], "/x/../y", {}, ["y"]),
        (["a.txt"], "/usr", {}, ["usr/a.txt"]),
        (["*.txt"], "/x/", {}, ["x/a.txt", "x/b.txt"]),
        (["src"], "/x", {}, ["x/deep/y.c", "x/deep/y.o", "x/link", "x/x.c", "x/z.o"]),
        (["src/*/y.?"], "/x/", {}, ["x/y.c", "x/y.o"]),
        (["src"], "/x", {"exclude": ("**/*.o", "link")}, ["x/deep/y.c", "x/x.c"]),
        (["src"], "/x", {"exclude": ("src", "deep")}, ["x/link", "x/x.c", "x/z.o"]),
        (["src"], "/x", {"exclude": ("*", "!*.c")}, ["x/x.c"]),
        (["src"], "/x", {"exclude": ("*/*",)}, ["x/link", "x/x.c", "x/z.o"]),
        (["src"], "/x", {"exclude": ("src/deep", "src/*.?")}, ["x/link"]),
        (["src/deep"], "/x", {"exclude": ("src/*/y.o",)}, ["x/y.c"]),
        (["src/d*"], "/x/", {"exclude": ("src/*/y.o",)}, ["x/y.c"]),
        (["src"], "/x", {"exclude": ("**/src/deep", "*/?.?")}, ["x/link"]),
        (["src/./deep"], "/", {"parents": True, "exclude": ("src/deep/y.o",)}, ["deep/y.c"]),
        (["src/./deep/*"], "/", {"parents": True, "exclude": ("src/*/y.o",)}, ["deep/y.c"]),
        (["a.txt", "src/*/y.c"], "/x/", {"exclude": ("src/deep",)}, ["x/a.txt"]),
        (["src"], "/x", {"exclude": ("s*/*", "!s*/deep/y.c")}, ["x/deep/y.c"]),
        (["src"], "/x", {"exclude": ("**/*.?", "!x.c")}, ["x/link", "x/x.c"]),
        (["src"], "/x", {"exclude": ("**/*.?", "!*/x.c")}, ["x/link"]),
        (["/src/deep/*"], "/x/", {"exclude": ("src", "*.o")}, ["x/y.c"]),
        (["src/x.c"], "/x", {"exclude": ("src",)}, ["x"]),
        (["src/*"], "/x/", {"exclude": ("src/deep", "*.?")}, ["x/link"]),
        (["src"], "/", {"parents": True, "exclude": ("*/deep", "*/?.?")}, ["src/link"]),
        (["src/deep/y.c"], "/x/", {"parents": True}, ["x/src/deep/y.c"]),
        (["src/./deep/y.c"], "/x/", {"parents": True}, ["x/deep/y.c"]),
        (["/./src/./deep/y.c"], "/x/", {"parents": True}, ["x/src/deep/y.c"]),
        (["s*/./deep/*.c"], "/x/", {"parents": True}, ["x/deep/y.c"]),
        (["**/./y.c"], "/x/", {"parents": True}, ["x/y.c"]),
        (["src/**/y.c"], "/x/", {"parents": True}, ["x/src/deep/y.c"]),
        (["src/deep"], "/lib", {}, ["usr/lib/y.c", "usr/lib/y.o"]),
        (["src/link"], "/x", {}, ["x"]),
    ],
)
def test_files_get_where_the_reference_says(
    context: Path,
    disk: Stored,
    sources: list[str],
    target: str,
    more: dict[str, Any],
    expected: list[str],
) -> None:
    assert copy(context, disk, *sources, target=target, **more) == expected


def test_places_of_the_runtime_are_copied_like_others(context: Path, disk: Stored) -> None:
    names = ["dev/run.sh", "etc/hosts", "sys/a.c"]
    for name in names:
        (context / "root" / name).parent.mkdir(parents=True)
        (context / "root" / name).write_text(name)
    assert copy(context, disk, "root", target="/") == names
    # What a command leaves there is not its own.
    packed = fileops.pack_run(disk, (), f"{disk.upper}.tar.gz", None)
    assert packed is not None
    assert not packed.tree
    with tarfile.open(packed.path) as tar:
        assert tar.getnames() == ["etc"]


@pytest.mark.parametrize("kind", ["bind", "cache"])
def test_a_mounted_folder_has_its_owner_and_mode(context: Path, tmp_path: Path, kind: str) -> None:
    os.chown(context / "src", 5, 6)
    (context / "src").chmod(0o751)
    source = Transfer(origin=Folder(str(context)), sources=("src",), target="/", names_owners=True)
    folder = tmp_path / kind
    if kind == "bind":
        folder.mkdir(0o700)
        fileops.lay_out(source, str(folder))
    else:
        fileops.open_cache(str(folder), None, 0, 0, source)
    found = folder.stat()
    assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (5, 6, 0o751)


def test_a_mount_behind_a_link_leaves_nothing(disk: Stored) -> None:
    Path(disk.upper, "usr/lib").mkdir(parents=True)
    Path(disk.upper, "usr/lib/token").touch()
    assert fileops.pack_run(disk, ["/lib/token"], f"{disk.upper}.tar.gz", None) is None


@pytest.mark.parametrize("loops", [False, True])
def test_a_link_at_a_mounts_place_costs_the_host_nothing(
    context: Path, disk: Stored, loops: bool
) -> None:
    (context / "empty").touch()
    place = str(context) if loops else "/moved"
    link = Path(disk.upper + place)
    link.parent.mkdir(parents=True)
    link.symlink_to(context)
    fileops.pack_run(disk, [f"{place}/empty"], f"{disk.upper}.tar.gz", None)
    assert (context / "empty").exists()


def test_excluded_folder_comes_only_with_what_is_spared_in_it(context: Path, disk: Stored) -> None:
    (context / "src/other").mkdir()
    assert copy(context, disk, "src", target="/", exclude=("*", "!**/y.c")) == ["deep/y.c"]
    assert os.listdir(disk.upper) == ["deep"]


def test_wildcard_may_mean_nothing(context: Path, disk: Stored) -> None:
    assert copy(context, disk, "a.txt", "yarn.lock*", target="/w/") == ["w/a.txt"]
    # A link to a folder around it is not gone into again and again.
    for name in ("one", "two"):
        (context / "src" / "deep" / name).symlink_to("..")
    assert copy(context, disk, "**/x.c", target="/w/") == ["w/a.txt", "w/x.c"]


def test_what_only_came_to_be_read_is_not_in_the_context(tmp_path: Path) -> None:
    files = {
        "docker/Web": "FROM a",
        "docker/Web.dockerignore": "*\n!src",
        ".dockerignore": "",
        "src/a": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    assert fileops.read_dockerfile(str(tmp_path), "docker/Web", None) == b"FROM a"
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["a", "src"]


def test_dockerfile_may_have_a_small_d(tmp_path: Path) -> None:
    (tmp_path / "dockerfile").write_text("FROM small")
    assert fileops.read_dockerfile(str(tmp_path), "Dockerfile", None) == b"FROM small"
    (tmp_path / "Dockerfile").write_text("FROM capital")
    assert fileops.read_dockerfile(str(tmp_path), "Dockerfile", None) == b"FROM capital"


def test_owner_and_mode_are_as_asked(context: Path, disk: Stored) -> None:
    copy(context, disk, "a.txt", target="/plain")
    copy(context, disk, "a.txt", target="/mine", owner="me", mode="u=rw,go=")
    plain, mine = (os.stat(f"{disk.upper}/{name}") for name in ("plain", "mine"))
    assert (plain.st_uid, plain.st_gid) == (0, 0)
    assert (mine.st_uid, mine.st_gid, stat.S_IMODE(mine.st_mode)) == (7, 8, 0o600)
    copy(context, disk, "a.txt", target="/ours", owner=":8")
    ours = os.stat(f"{disk.upper}/ours")
    assert (ours.st_uid, ours.st_gid) == (0, 8)
    with pytest.raises(BuildError, match="--chown=you: the container's /etc/passwd has no 'you'"):
        copy(context, disk, "a.txt", target="/x", owner="you")


def test_folders_that_are_there_get_owner_and_mode_but_for_the_target(
    context: Path, disk: Stored
) -> None:
    def found(path: str) -> tuple[int, int]:
        status = os.stat(f"{disk.upper}/{path}")
        return status.st_uid, stat.S_IMODE(status.st_mode)

    copy(context, disk, "a.txt", target="/app/deep/")
    copy(context, disk, "src", target="/app", owner="me", mode="770")
    assert (found("app"), found("app/deep")) == ((0, 0o755), (7, 0o770))
    # Where a link leads is another folder than the one that is copied.
    (context / "src/deep").rename(context / "src/lib")
    copy(context, disk, "src", target="/", owner="me")
    assert found("usr/lib")[0] == 0


def test_file_with_two_names_is_one_file(context: Path, disk: Stored) -> None:
    os.link(context / "src/x.c", context / "src/deep/again")
    copy(context, disk, "src", target="/src")
    names = (f"{disk.upper}/src/{name}" for name in ("x.c", "deep/again"))
    assert len({os.stat(name).st_ino for name in names}) == 1
    (context / "more").symlink_to("src")
    assert "y/x.c" in copy(context, disk, "more", "src", target="/y/")


def test_devices_of_an_archive_or_a_context_are_left_out(context: Path, disk: Stored) -> None:
    kinds = {"null": tarfile.CHRTYPE, "again": tarfile.LNKTYPE, "sda": tarfile.BLKTYPE}
    with tarfile.open(context / "root.tar", "w") as tar:
        for name, kind in (kinds | {"plain": tarfile.REGTYPE}).items():
            entry = tarfile.TarInfo(f"dev/{name}")
            entry.type, entry.linkname, entry.devmajor = kind, "dev/null", 1
            tar.addfile(entry)
    assert copy(context, disk, "root.tar", target="/", unpack=True) == ["dev/plain"]
    fileops.open_archive(str(context / "root.tar"), str(context))
    assert os.listdir(context / "dev") == ["plain"]


@pytest.mark.parametrize(
    ("link", "target", "landed"),
    [
        ("/etc/zone", "/lib/a.txt", "etc/zone"),
        ("//etc/zone", "/lib/a.txt", "etc/zone"),
        ("../share/new", "/lib/a.txt", "usr/share/new"),
        ("../share/new", "/lib/a.txt/", "usr/share/new/a.txt"),
        ("../../../../new", "/lib/a.txt", "new"),
        ("/etc/zone", "/lib/", "usr/lib/a.txt"),
    ],
)
def test_file_goes_where_a_link_leads_that_is_named_as_target(
    context: Path, disk: Stored, link: str, target: str, landed: str
) -> None:
    Path(disk.layers[0], "etc/zone").touch()
    Path(disk.layers[0], "usr/lib/a.txt").symlink_to(link)
    assert copy(context, disk, "a.txt", target=target) == [landed]


def test_setgid_gives_its_group_to_new_folders_only(context: Path, disk: Stored) -> None:
    shared = Path(disk.layers[0], "usr")
    os.chown(shared, 0, 50)
    shared.chmod(0o2775)
    copy(context, disk, "a.txt", target="/usr/new/")
    folder = Path(disk.upper, "usr/new").stat()
    assert (folder.st_gid, stat.S_IMODE(folder.st_mode)) == (50, 0o2755)
    assert Path(disk.upper, "usr/new/a.txt").stat().st_gid == 0


def test_folder_is_made_where_a_link_leads(context: Path, disk: Stored) -> None:
    (Path(disk.layers[0]) / "gone").symlink_to("usr/../opt/new")
    assert copy(context, disk, "a.txt", target="/gone/in/") == ["opt/new/in/a.txt"]
    (Path(disk.layers[0]) / "loop").symlink_to("loop")
    with pytest.raises(BuildError, match="/loop cannot be a directory"):
        copy(context, disk, "a.txt", target="/loop/")


@pytest.mark.parametrize("source", ["none", "out", "../layer/etc/passwd"])
def test_what_is_not_in_the_context_is_not_found(context: Path, disk: Stored, source: str) -> None:
    with pytest.raises(BuildError, match=r"not found( in the build context|: it is a symbolic)"):
        copy(context, disk, source, target="/x")


def test_file_is_read_again_only_when_it_has_changed(
    context: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    everything = (Transfer(origin=Folder(str(context)), sources=(".",), target="/"),)
    before = fileops.digest(everything)
    fileops.save_digests(str(tmp_path / "digests"))
    read: list[str] = []
    monkeypatch.setattr(copying, "digests", {})

    def look(_: int, name: str) -> str:
        read.append(name)
        return "other"

    monkeypatch.setattr(copying, "_sum", look)
    fileops.load_digests(str(tmp_path / "digests"))
    assert fileops.digest(everything) == before
    changed = next(path for path in sorted(context.rglob("*")) if path.is_file())
    changed.write_bytes(changed.read_bytes() + b"more")
    assert fileops.digest(everything) != before
    assert read == [changed.name]
    fileops.load_digests(str(tmp_path / "none"))


def test_digest_is_of_content_and_not_of_times(context: Path) -> None:
    def digest(**more: Any) -> str:
        return fileops.digest(
            [Transfer(origin=Folder(str(context)), sources=(".",), target="/", **more)]
        )

    before = digest()
    os.utime(context / "a.txt", (1, 1))
    os.chown(context / "a.txt", 9, 9)
    assert digest() == before
    (context / "src" / "z.o").write_text("other")
    assert digest() != before
    assert digest(exclude=("src/z.o",)) != digest()
    inner = [Transfer(origin=Folder(str(context)), sources=("src",), target="/", exclude=("src",))]
    before = fileops.digest(inner)
    (context / "src" / "z.o").write_text("once more")  # times may be of one tick
    assert fileops.digest(inner) != before


@pytest.mark.parametrize(
    ("source", "marked"), [("a.txt", "a.txt"), ("src", "src/x.c"), ("src", "src/deep")]
)
def test_digest_is_of_the_attributes_that_are_copied(
    context: Path, source: str, marked: str
) -> None:
    transfers = [Transfer(origin=Folder(str(context)), sources=(source,), target="/")]
    before = fileops.digest(transfers)
    os.setxattr(context / marked, "user.overlay.origin", b"1")
    assert fileops.digest(transfers) == before
    os.setxattr(context / marked, "user.mark", b"1")
    first = fileops.digest(transfers)
    os.setxattr(context / marked, "user.mark", b"2")
    assert len({before, first, fileops.digest(transfers)}) == 3


@pytest.mark.parametrize(
    ("names", "complaint"),
    [
        (["d/a"], "c: not found in the build context"),
        (["d/a", "../../b"], "the build context cannot be used: .* leads out"),
    ],
)
async def test_process_takes_the_context_and_says_what_is_wrong(
    tmp_path: Path, names: list[str], complaint: str
) -> None:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        for name in names:
            entry = tarfile.TarInfo(name)
            entry.size = 3
            tar.addfile(entry, io.BytesIO(b"abc"))
    folder = tmp_path / "context"
    folder.mkdir()
    everything = Transfer(origin=Folder(str(folder)), sources=("d", "c"), target="/")

    async def context() -> AsyncIterator[bytes]:
        yield archive.getvalue()

    async def use() -> None:
        async with trio.open_nursery() as nursery, WorkerPool(nursery.start_soon).lend() as hands:
            await hands.receive(context(), str(folder))
            await hands.call(fileops.digest, [everything])

    with pytest.raises(ExceptionGroup) as failed:
        await use()
    assert failed.group_contains(BuildError, match=complaint)
    assert sorted(path.name for path in folder.rglob("*")) == ["a", "d"]


async def test_a_process_serves_the_next_build_unless_something_went_wrong(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pids: list[int] = []

    async def build(lender: WorkerPool, *, fails: bool = False) -> int:
        async with lender.lend() as hands:
            pids.append(hands._process.pid)
            await hands.call(fileops.digest, [])
            if fails:
                raise BuildError("a step failed")
        return pids[-1]

    async def is_there(pid: int) -> bool:
        return await trio.Path(f"/proc/{pid}").exists()

    async with trio.open_nursery() as nursery:
        lender = WorkerPool(nursery.start_soon)
        first = await build(lender)
        assert await build(lender) == first
        with pytest.raises(ExceptionGroup):
            await build(lender, fails=True)
        assert not await is_there(first)
        second = await build(lender)
        os.kill(second, signal.SIGKILL)
        await trio.to_thread.run_sync(os.waitid, os.P_PID, second, os.WEXITED | os.WNOWAIT)
        monkeypatch.setattr("swarmlet.build.worker.SPARE_SECONDS", 0.05)
        third = await build(lender)
        assert third != second
    assert not await is_there(third), "it waits no longer than that"


def test_a_mount_of_a_pattern_is_its_first_match(context: Path, tmp_path: Path) -> None:
    (context / "src/a.txt").symlink_to(context / "b.txt")
    (context / "out").unlink()
    (tmp_path / "bind").mkdir()

    def mount(pattern: str) -> Path:
        source = Transfer(origin=Folder(str(context)), sources=(pattern,), target="/")
        return Path(fileops.lay_out(source, str(tmp_path / "bind")))

    assert mount("*").read_text() == "a.txt"
    with pytest.raises(BuildError, match="matches no file"):
        mount("none*")


def test_parents_keep_their_owners_and_modes(context: Path, disk: Stored) -> None:
    how: dict[str, Any] = {"target": "/to", "parents": True, "names_owners": True}
    source = Transfer(origin=Folder(str(context)), sources=("src/deep/y.c",), **how)
    before = fileops.digest([source])
    os.chown(context / "src", 5, 6)
    (context / "src").chmod(0o750)
    assert fileops.digest([source]) != before
    copy(context, disk, *source.sources, **how)
    found = Path(disk.upper, "to/src").stat()
    assert (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == (5, 6, 0o750)


def test_a_tar_of_the_oldest_format_is_unpacked(context: Path, disk: Stored) -> None:
    subprocess.run(["tar", "--format=v7", "-czf", "old.tgz", "a.txt"], cwd=context, check=True)
    (context / "zeros").write_bytes(bytes(2048))
    assert copy(context, disk, "old.tgz", "zeros", target="/", unpack=True) == ["a.txt", "zeros"]


def test_the_name_of_what_was_brought_is_no_pattern(context: Path, disk: Stored) -> None:
    sources = fileops.bring(str(context), {"list[1]": ""}, [], "/", "", False)
    assert copy(context, disk, *sources, target="/") == ["list[1]"]


@pytest.mark.parametrize(
    ("flag", "mode"), [("--chmod=00600", "600"), ("--chmod=g=u", "664"), ("--chown=root", "644")]
)
async def test_link_with_a_mode_or_a_name_sees_the_image(yard: Yard, flag: str, mode: str) -> None:
    text = f"FROM busybox\nRUN ln -s tmp /to\nCOPY --link {flag} f /to/\nRUN stat -c %a /tmp/f"
    await yard.build(text, {"f": ""})
    assert yard.said.strip() == mode


def test_a_device_that_buildx_lists_does_not_become_a_pipe(tmp_path: Path) -> None:
    device = session["Stat"](path=b"null", mode=files.IS_DEVICE | 0o666)
    (tmp_path / "tar").write_bytes(files._head(files._read_stat(device)) + bytes(1024))
    fileops.open_archive(str(tmp_path / "tar"), str(tmp_path))
    assert not os.listdir(tmp_path)


def test_holes_of_a_file_take_no_room_in_its_copy(context: Path, disk: Stored) -> None:
    os.truncate(context / "a.txt", 8 << 20)
    copy(context, disk, "a.txt", target="/")
    found = Path(disk.upper, "a.txt").stat()
    assert (found.st_size, found.st_blocks < 1000) == (8 << 20, True)


def test_a_link_that_leads_nowhere_is_never_dropped_in_silence(context: Path, disk: Stored) -> None:
    (context / "src/key").symlink_to("/run/secrets/key")
    for source in ("src/*", "src/key"):
        with pytest.raises(BuildError, match="src/key: not found: it is a symbolic link"):
            copy(context, disk, source, target="/to/")
    assert "to/key" not in copy(context, disk, "src/*", target="/to/", exclude=("key",))
    copy(context, disk, "src/*", target="/kept/", parents=True)
    links = [os.readlink(f"{disk.upper}/kept/src/{name}") for name in ("key", "link")]
    assert links == ["/run/secrets/key", "x.c"]


def test_hard_links_are_part_of_the_cache_key(context: Path) -> None:
    transfers = [Transfer(origin=Folder(str(context)), sources=("src",), target="/")]
    os.link(context / "src/x.c", context / "src/twin")
    linked = fileops.digest(transfers)
    (context / "src/twin").unlink()
    (context / "src/twin").write_text("src/x.c")
    apart = fileops.digest(transfers)
    os.link(context / "src/x.c", context / "elsewhere")  # a name that is not copied
    assert linked != apart == fileops.digest(transfers)


def test_many_stars_in_a_source_are_matched_at_once(context: Path, disk: Stored) -> None:
    deep = context.joinpath(*"a" * 40)
    deep.mkdir(parents=True)
    (deep / ("a" * 200)).touch()
    (deep / "b").touch()
    sources = ("**/a/" * 20 + "b", "**/" + "*a" * 40 + "b")
    assert copy(context, disk, *sources, target="/to/") == ["to/b"]
