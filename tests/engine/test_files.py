"""Files in and out of containers, images made of them, with the stock docker client."""

from __future__ import annotations

import io
import json
import os
import tarfile
import time
from functools import partial
from pathlib import Path

import pytest

from swarmlet.images.tarstream import DEPTH_MAX
from tests.engine.box import both_clients, box
from tests.images.making import tar_of
from tests.lab import eventually

pytestmark = pytest.mark.level5

HOST_SECRET = "the host's own"


@both_clients
async def test_cp_carries_files_folders_and_links_both_ways(client: str, tmp_path: Path) -> None:
    source = tmp_path / "source"
    (source / "inner").mkdir(parents=True)
    (source / "inner" / "big").write_bytes(os.urandom(3 << 20))
    (source / "run.sh").write_text("echo hi\n")
    (source / "run.sh").chmod(0o750)
    (source / "link").symlink_to("run.sh")
    (source / "inner" / "chain").symlink_to("../link")
    async with box(client) as b:
        await b.docker("create", "--name", "still", "busybox", "true")
        await b.docker(
            "run", "-d", "--name", "live", "-v", "data:/data", "busybox", "sleep", "1000"
        )
        for name in ("still", "live"):
            await b.docker("cp", str(source), f"{name}:/srv")
            back = tmp_path / f"back-{name}"
            await b.docker("cp", f"{name}:/srv", str(back))
            assert (back / "inner" / "big").read_bytes() == (source / "inner" / "big").read_bytes()
            assert (back / "run.sh").stat().st_mode & 0o777 == 0o750
            assert os.readlink(back / "link") == "run.sh"
            # The content alone, one file to another name, and a stream.
            dot = "./" if name == "live" else "."
            await b.docker("cp", f"{source}/{dot}", f"{name}:/tmp")
            await b.docker("cp", str(source / "run.sh"), f"{name}:/etc/other")
            into = tmp_path / f"into-{name}"
            into.mkdir()
            await b.docker("cp", f"{name}:/tmp/{dot}", str(into))
            assert sorted(p.name for p in into.iterdir()) == ["inner", "link", "run.sh"]
            assert "echo hi" in (await b.docker("cp", f"{name}:/etc/other", "-")).stdout
            # What a link leads to in the end, under the link's name.
            await b.docker("cp", "-L", f"{name}:/srv/inner/chain", str(into))
            assert (into / "chain").read_text() == "echo hi\n"
        assert await b.out("exec", "live", "sh", "/srv/link") == "hi"
        # A volume is the container's at its place, running or not.
        await b.docker("cp", str(source / "run.sh"), "live:/data/in-volume")
        assert (b.host.state_dir / "volumes" / "data" / "_data" / "in-volume").exists()
        said = await b.refused("cp", "live:/nosuch", "-")
        assert "Could not find the file /nosuch in container live" in said
        for more in ((), ("-L",)):
            assert "No such container: nosuch" in await b.refused("cp", *more, "nosuch:/x", "-")
        await b.docker("exec", "live", "ln", "-s", "loop", "/loop")
        assert "Could not find the file" in await b.refused("cp", "live:/loop/x", "-")
        assert "not a directory" in await b.refused("cp", "live:/etc/passwd/", "-")
        said = await b.refused("cp", str(source / "run.sh"), "live:/nosuch/folder/")
        assert "no such" in said
        await b.docker("run", "-d", "--name", "fixed", "--read-only", "busybox", "sleep", "1000")
        said = await b.refused("cp", str(source / "run.sh"), "fixed:/etc/x")
        assert "Read-only file system" in said


@both_clients
async def test_cp_of_a_root_brings_volumes_and_nothing_of_the_kernels(
    client: str, tmp_path: Path
) -> None:
    async with box(client) as b:
        await b.docker(
            "run", "-d", "--name", "live", "-v", "data:/data", "busybox", "sleep", "1000"
        )
        await b.docker("exec", "live", "touch", "/data/file", "/dev/shm/own")
        root = tmp_path / "root"
        await b.docker("cp", "live:/", str(root))
        assert os.listdir(root / "data") == ["file"]
        assert (root / "bin" / "busybox").exists()
        assert [os.listdir(root / name) for name in ("dev", "proc", "sys")] == [[], [], []]
        await b.docker("cp", "live:/dev/shm/own", str(root))
        assert (root / "own").exists()
        for path in ("/proc/cpuinfo", "/sys"):  # an empty file and an empty folder would come
            assert "made up by the kernel" in await b.refused("cp", f"live:{path}", str(root))
        await b.docker("exec", "live", "sh", "-c", "mkfifo /pipe; mknod /null c 1 3")
        for _ in range(2):  # the second takes the first one's place
            await b.docker("cp", "live:/pipe", str(root))
            assert (root / "pipe").is_fifo()
        assert "is a device node" in await b.refused("cp", "live:/null", str(root))
        assert "device" in await b.refused("cp", str(root / "own"), "live:/null")
        assert "mounted there" in await b.refused("cp", str(root / "own"), "live:/etc/hosts")
        assert "localhost" in await b.out("exec", "live", "cat", "/etc/hosts")


async def test_a_path_need_not_be_utf_8(tmp_path: Path) -> None:
    odd = "caf\udce9"
    (tmp_path / odd).mkdir()
    (tmp_path / "menu").write_text("tea")
    async with box() as b:
        await b.docker("create", "--name", "still", "busybox", "true")
        await b.docker("cp", str(tmp_path / odd), "still:/")
        await b.docker("cp", str(tmp_path / "menu"), f"still:/{odd}")
        await b.docker("cp", f"still:/{odd}/menu", str(tmp_path / "back"))
        assert (tmp_path / "back").read_text() == "tea"
        for call in ("changes", "archive?path=/caf%E9/none"):
            assert rb"/caf\ufffd/" in (await b.host.api("GET", f"/containers/still/{call}")).body


async def test_a_container_leads_no_copy_out_of_its_root(tmp_path: Path) -> None:
    """CVE-2018-15664: links that the container made, and swaps while it is copied."""
    async with box() as b:
        target = b.host.state_dir / "host-file"
        target.write_text(HOST_SECRET)
        swap = (
            f"mkdir /real; echo own > /real/host-file; ln -s {target.parent} /out;"
            f"mkdir -p {target.parent}; echo own > {target};"
            f"while :; do ln -sfn {target.parent} /swap; ln -sfn /real /swap; done"
        )
        await b.docker("run", "-d", "--name", "evil", "busybox", "sh", "-c", swap)
        await eventually(partial(b.docker, "exec", "evil", "test", "-L", "/swap"))
        for turn in range(20):
            done = await b.docker("cp", "-L", "evil:/swap/host-file", "-", check=False)
            assert HOST_SECRET not in done.stdout
            (tmp_path / "mine").write_text(f"turn {turn}")
            await b.docker("cp", str(tmp_path / "mine"), "evil:/swap/host-file", check=False)
            assert target.read_text() == HOST_SECRET
        said = (await b.docker("cp", "evil:/out/host-file", "-")).stdout
        assert "own" in said or "turn" in said


async def test_hostile_archives_are_refused_and_stay_inside() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "one", "busybox", "sleep", "1000")
        outside = b.host.state_dir / "outside"
        for entries in (
            [("../../../outside", tarfile.REGTYPE, "")],
            [("link", tarfile.SYMTYPE, str(outside.parent)), ("link/outside", tarfile.REGTYPE, "")],
            [("hard", tarfile.LNKTYPE, f"../../../..{outside.parent}/local/networks")],
            [("node", tarfile.BLKTYPE, "")],
        ):
            done = await b.put_archive("one", "/tmp", archive(entries))
            assert done.code or "message" in done.stdout or entries[0][1] == tarfile.SYMTYPE, done
            assert not outside.exists()
        assert "cannot be read" in (await b.put_archive("one", "/tmp", b"no tar" * 200)).stdout
        done = await b.put_archive("one", "/tmp/nosuch", archive([]))
        assert "Could not find the file" in done.stdout
        assert "not a directory" in (await b.put_archive("one", "/etc/passwd", archive([]))).stdout
        assert await b.state("one") == "running"


def archive(entries: list[tuple[str, bytes, str]]) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, kind, link in entries:
            info = tarfile.TarInfo(name)
            info.type, info.linkname = kind, link
            tar.addfile(info)
    return out.getvalue()


async def test_diff_export_and_commit_say_what_a_container_changed(tmp_path: Path) -> None:
    async with box() as b:
        script = "echo new > /new; rm /etc/group; echo x >> /etc/passwd; mkdir /d; echo 1 > /d/f"
        await b.docker("run", "--name", "work", "busybox", "sh", "-c", script)
        changes = (await b.out("diff", "work")).splitlines()
        expected = ["A /d", "A /d/f", "A /new", "C /etc", "C /etc/passwd", "D /etc/group"]
        assert sorted(changes) == expected
        await b.docker("create", "--name", "idle", "busybox", "true")
        assert await b.out("diff", "idle") == ""
        for command, what in (("export", "work"), ("save", "busybox")):
            # Whatever the umask and an earlier file allow: others may not read all that it holds.
            file = tmp_path / f"{command}.tar"
            file.touch()
            file.chmod(0o644)
            await b.host.run("sh", "-c", f"umask 0; swarmlet {command} -o {file} {what}")
            assert (tarfile.is_tarfile(file), file.stat().st_mode & 0o777) == (True, 0o600)
        await b.docker("export", "-o", str(tmp_path / "root.tar"), "work")
        with tarfile.open(tmp_path / "root.tar") as tar:
            names = tar.getnames()
            assert "new" in names
            assert "etc/group" not in names
            assert not [name for name in names if name.startswith(("proc/", "sys/"))]
        id_ = await b.out(
            "commit", "-m", "a word", "-a", "me", "-c", 'CMD ["cat", "/new"]', "work", "made:1"
        )
        shown = await b.inspect("made:1")
        assert shown["Id"] == id_
        await b.docker("cp", "work:/new", str(tmp_path))
        await b.docker("run", "-dt", "--name", "tty", "busybox", "sh")
        resize = "http://docker/containers/tty/resize?h=30&w=90"
        await b.host.run(
            "curl", "-fsXPOST", "--unix-socket", str(b.host.run_dir / "swarmlet.sock"), resize
        )
        span = ("--since", "10m", "--until", str(int(time.time()) + 1))
        told = await b.out("events", *span, "--format", "{{.Action}} {{.Actor.Attributes.name}}")
        assert {"tag made:1", "export work", "archive-path work"} < set(told.splitlines())
        size = "{{.Actor.Attributes.height}} {{.Actor.Attributes.width}}"
        assert await b.out("events", *span, "-f", "event=resize", "--format", size) == "30 90"
        assert (shown["Comment"], shown["Author"]) == ("a word", "me")
        steps = await b.out("history", "--no-trunc", "--format", "{{.CreatedBy}}", "made:1")
        assert "cat /new" not in steps  # it is to run; the container did something else
        cut = ("history", "--format", "{{.CreatedBy}}", "made:1")
        assert (await b.swarmlet(*cut)).stdout.strip() == await b.out(*cut)
        assert "…" in await b.out(*cut)
        assert await b.out("run", "--rm", "made:1") == "new"
        assert await b.out("run", "--rm", "made:1", "ls", "/etc", "/d") not in ("", "group")
        lacks = await b.docker("run", "--rm", "made:1", "cat", "/etc/group", check=False)
        assert lacks.code == 1
        # One of a container that runs, which goes on afterwards; and one of that.
        await b.docker("run", "-d", "--name", "live", "made:1", "sleep", "1000")
        await b.docker("exec", "live", "sh", "-c", "echo two > /new; rm -r /d")
        id_ = await b.out("commit", "live", "made:2")
        span = (*span[:3], str(int(time.time()) + 1))
        which = (*span, "-f", "event=commit", "-f", "container=live")
        event = json.loads(await b.out("events", *which, "--format", "{{json .Actor.Attributes}}"))
        assert (event["comment"], event["imageID"], event["imageRef"]) == ("", id_, "made:2")
        assert await b.state("live") == "running"
        assert await b.out("run", "--rm", "--entrypoint", "cat", "made:2", "/new") == "two"
        assert (await b.docker("run", "--rm", "made:2", "ls", "/d", check=False)).code == 1
        said = await b.refused("commit", "-c", "NONSENSE x", "work", "made:3")
        assert "NONSENSE" in said
        assert "made" in await b.out("image", "ls")
        said = await b.refused("rmi", "made:1")
        assert "(live) is using its referenced image" in said


async def test_the_deepest_tree_that_is_committed_runs() -> None:
    path = "d/" * DEPTH_MAX
    async with box() as b:
        make = f"mkdir -p {path} && echo found > {path}file"
        await b.docker("run", "--name", "deep", "busybox", "sh", "-c", make)
        await b.docker("commit", "deep", "deep:1")
        assert await b.out("run", "--rm", "deep:1", "cat", f"{path}file") == "found"
        await b.docker("rmi", "deep:1")


async def test_a_tree_too_deep_for_recursion_is_measured_and_removed_but_not_copied() -> None:
    deep = "i=0; while [ $i -lt 1500 ]; do mkdir d && cd d; i=$((i+1)); done; echo made"
    async with box() as b:
        assert await b.out("run", "--name", "deep", "busybox", "sh", "-c", deep) == "made"
        assert len((await b.out("diff", "deep")).splitlines()) > 100
        await b.docker("system", "df")
        assert "nested deeper than 256" in await b.refused("commit", "deep", "deep:1")
        await b.docker("rm", "deep")
        assert await b.names("-a") == []
        assert not list((b.host.state_dir / "local" / "containers").iterdir())


async def test_a_task_with_users_of_its_own_owns_what_is_copied_in(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("copied")
    os.chown(tmp_path / "mine", 5, 6)
    async with box() as b:
        await b.swarmlet("init")
        await b.swarmlet("service", "create", "--name", "web", "busybox", "sleep", "1000")
        name = (await b.names())[0]
        assert await b.out("exec", name, "cut", "-c", "1-22", "/proc/self/uid_map") != ""
        await b.docker("cp", str(tmp_path / "mine"), f"{name}:/etc/mine")
        assert await b.out("exec", name, "stat", "-c", "%u %g", "/etc/mine") == "5 6"
        await b.docker("exec", name, "sh", "-c", "echo own > /own; chown 7 /own")
        listing = f"docker cp {name}:/own - | tar -t -v --numeric-owner"
        assert "7/0" in (await b.host.run("sh", "-c", listing)).stdout
        assert "A /own" in await b.out("diff", name)
        await b.docker("commit", name, "made")
        assert await b.out("run", "--rm", "made", "stat", "-c", "%u", "/own", "/etc/mine") == "7\n5"
        config = (await b.inspect("made"))["Config"]
        assert (config["Cmd"], config["Entrypoint"]) == (["sleep", "1000"], None)
        assert (config["User"], config["WorkingDir"]) == ("", "")
        assert await b.out("top", name) != ""


#: Deletes and makes again what its image has, and ends when it is told to.
CHANGES = (
    "rm -r /d /etc/group; mkdir /d; echo new > /d/new; chmod 4711 /bin/busybox; chown 5:6 /d/new;"
    "ln /d/new /d/again; mkfifo /pipe; echo own > /data/own;"
    "trap exit TERM; touch /done; while :; do sleep 0.1; done"
)


async def test_a_container_says_the_same_of_its_files_running_and_stopped(tmp_path: Path) -> None:
    """And with users of the host's, of its own, and as a task."""
    (tmp_path / "f").write_text("of the host")
    async with box() as b:
        before = "mkdir /d; echo old > /d/old"
        await b.docker("run", "--name", "base", "busybox", "sh", "-c", before)
        await b.docker("commit", "base", "image")
        command = ("image", "sh", "-c", CHANGES)
        mounts = ("-v", "data:/data", "-v", f"{tmp_path}/f:/etc/new/f")
        await b.swarmlet("run", "-d", "--name", "host", *mounts, *command)
        await b.swarmlet("run", "-d", "--name", "own", "--userns", "private", *mounts, *command)
        await b.swarmlet("init")
        volume, bind = "source=data,target=/data", f"source={tmp_path}/f,target=/etc/new/f"
        asked = ("--mount", f"type=volume,{volume}", "--mount", f"type=bind,{bind}")
        await b.swarmlet("service", "create", "--name", "web", *asked, *command)
        (task,) = set(await b.names()) - {"host", "own"}
        for name in ("host", "own", task):
            look = partial(b.docker, "exec", name, "ls", "/done", check=False)
            await eventually(look, until=lambda done: done.code == 0)

        async def said(name: str) -> list[str]:
            questions = (
                f"diff {name}",
                f"export {name} | tar tv --numeric-owner --full-time",
                f"export {name} | tar x -O d/again data",
                f"cp {name}:/d - | tar tv --numeric-owner",
                f"cp {name}:/data/own - | tar x -O",
                f"cp {name}:/etc/new/f - | tar x -O",
                f"cp {name}:/etc/hosts - | tar x -O",
            )
            return [(await b.host.run("sh", "-c", f"docker {q}")).stdout for q in questions]

        running = {name: await said(name) for name in ("host", "own", task)}
        for changes, listing, content, folder, own, bound, hosts in running.values():
            assert {"D /d/old", "A /d/new", "D /etc/group", "C /bin/busybox"} <= {
                *changes.splitlines()
            }
            assert "d/old" not in listing
            assert "5/6" in folder
            assert (content, own, bound) == ("new\n", "own\n", "of the host")
            assert "localhost" in hosts
        for name in ("host", "own"):
            await b.docker("stop", name)
            assert await said(name) == running[name]


async def test_who_only_looks_at_a_created_container_changes_nothing_in_it(tmp_path: Path) -> None:
    (tmp_path / "f").write_text("x")
    async with box() as b:
        mounts = ("-v", f"{tmp_path}/f:/etc/new/f", "-v", "data:/new/data")
        await b.docker("create", "--name", "one", *mounts, "busybox", "cat", "/etc/g")
        assert "root" in (await b.docker("cp", "one:/etc/passwd", "-")).stdout
        assert "x" in (await b.docker("cp", "one:/etc/new/f", "-")).stdout
        await b.docker("export", "-o", str(tmp_path / "root.tar"), "one")
        assert await b.out("diff", "one") == ""
        await b.docker("cp", str(tmp_path / "f"), "one:/etc/g")
        assert await b.out("start", "-a", "one") == "x"
        # A root that is to be read only is so before its start, and its volumes are not.
        await b.docker("create", "--name", "fixed", "--read-only", *mounts, "busybox", "true")
        said = await b.refused("cp", str(tmp_path / "f"), "fixed:/etc/g")
        assert "Read-only file system" in said
        await b.docker("cp", str(tmp_path / "f"), "fixed:/new/data/g")
        # A name that an image cannot hold is refused, and not taken for a deletion.
        await b.docker("run", "--name", "two", "busybox", "touch", "/etc/.wh.passwd")
        assert "/etc/.wh.passwd: in an image" in await b.refused("commit", "two", "image")
        # The files that a start brings are there before it, also if the image has no /etc.
        (tmp_path / "bare.tar").write_bytes(tar_of(("a", b"a")))
        await b.docker("import", str(tmp_path / "bare.tar"), "bare")
        await b.docker("create", "--name", "bare", "bare", "/a")
        await b.docker("cp", "bare:/etc", str(tmp_path))
        found = {path.name: path.read_text() for path in (tmp_path / "etc").iterdir()}
        assert found == {"hostname": "", "hosts": "", "resolv.conf": ""}
        assert await b.out("diff", "bare") == ""
        await b.docker("cp", str(tmp_path / "f"), "bare:/g")
        assert await b.out("diff", "bare") == "A /g"
        await b.docker("cp", str(tmp_path / "f"), "bare:/etc/hosts")
        await b.docker("cp", "bare:/etc/hosts", str(tmp_path))
        assert (tmp_path / "hosts").read_text() == "x"


@both_clients
async def test_cp_archive_gives_files_to_the_containers_user(client: str, tmp_path: Path) -> None:
    (tmp_path / "a").touch()
    os.chown(tmp_path / "a", 1234, 99)
    async with box(client) as b:
        await b.docker("run", "-d", "--name", "it", "--user", "77:88", "busybox", "sleep", "1000")
        await b.docker("cp", str(tmp_path / "a"), "it:/plain")
        await b.docker("cp", "-a", str(tmp_path / "a"), "it:/given")
        owners = await b.out("exec", "it", "stat", "-c", "%u:%g", "/plain", "/given")
        assert owners.split() == ["1234:99", "77:88"]
        for flags, owner in (((), 0), (("-a",), 77)):
            await b.swarmlet("cp", *flags, "it:/given", str(tmp_path / str(owner)))
            assert (tmp_path / str(owner)).stat().st_uid == owner
