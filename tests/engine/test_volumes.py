"""Volumes that are more than a folder: mounted for their first user, unmounted after the last."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from swarmlet.engine.volumes.store import RECORD
from swarmlet.identity.vault import TRUST
from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5

BIND = ("-o", "type=none", "-o", "o=bind", "-o")


async def mounts(b: Box) -> list[str]:
    """Names of the volumes that are mounted on the host."""
    table = (await b.host.run("cat", "/proc/self/mountinfo")).stdout
    places = [line.split()[4] for line in table.splitlines()]
    return sorted(p.split("/")[-2] for p in places if "/volumes/" in p)


async def wait_mounts(b: Box, *names: str) -> None:
    await eventually(lambda: mounts(b), until=lambda found: found == list(names))


async def test_a_file_system_is_there_while_somebody_uses_it() -> None:
    async with box() as b:
        data = Path(b.lab.folder) / "data"
        data.mkdir()
        (data / "old").write_text("kept\n")
        await b.docker("volume", "create", *BIND, f"device={data}", "disk")
        await b.docker("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "fast")
        await b.docker("volume", "create", "plain")
        assert await mounts(b) == [], "nobody uses them yet"

        volumes = ("-v", "disk:/disk", "-v", "fast:/fast", "-v", "plain:/plain")
        script = "cat /disk/old; echo shared > /fast/x; echo new > /disk/new; sleep 1000"
        await b.docker("run", "-d", "--name", "one", *volumes, "busybox", "sh", "-c", script)
        assert await mounts(b) == ["disk", "fast"]
        await eventually(lambda: b.out("logs", "one"), until=lambda said: said == "kept")
        await eventually((data / "new").read_text)
        assert await b.out("run", "--rm", *volumes, "busybox", "cat", "/fast/x") == "shared"
        assert await mounts(b) == ["disk", "fast"], "the other one uses them still"

        # Another daemon knows who uses them, and a power cut leaves nobody.
        await b.restart_daemon()
        assert await mounts(b) == ["disk", "fast"]
        assert await b.out("run", "--rm", *volumes, "busybox", "cat", "/fast/x") == "shared"
        await b.docker("stop", "-t", "0", "one")
        await wait_mounts(b)
        assert (data / "new").read_text() == "new\n"

        # The files of a container that rests are those of its volumes.
        assert await b.out("cp", "one:/disk/new", str(data.with_name("copy"))) == ""
        assert data.with_name("copy").read_text() == "new\n"
        await wait_mounts(b)
        await b.docker("start", "one")
        await b.host.reboot()
        await b.host.start_daemon()
        await b.host.wait_ready()
        assert await mounts(b) == []
        await b.docker("start", "one")
        assert await mounts(b) == ["disk", "fast"]

        # To remove a volume takes nothing from what was mounted there.
        await b.docker("rm", "-f", "one")
        await b.docker("volume", "rm", "disk", "fast", "plain")
        assert (data / "old").read_text() == "kept\n"
        assert await mounts(b) == []


async def test_what_cannot_be_is_said() -> None:
    async with box() as b:
        for options, words in (
            (("-o", "o=bind"), "volume option type: is missing"),
            ((*BIND, "device=relative"), "is not an absolute path"),
            (("-o", "kind=x"), "'kind' is not known; there are type, device, o, size"),
            (("-o", "size=much"), "'much' is not a size"),
            (("-d", "nosuch"), "'nosuch' is not supported"),
        ):
            assert words in await b.refused("volume", "create", *options, "wrong")
        assert await b.out("volume", "ls", "-q") == ""

        await b.docker("volume", "create", *BIND, "device=/nosuch", "gone")
        said = await b.refused("run", "-v", "gone:/x", "busybox", "true", code=125)
        assert "(bind) cannot be mounted: No such file or directory" in said
        # A folder with files never stands in for what was asked.
        await b.docker("run", "--rm", "-v", "site:/var/www", "busybox", "true")
        mount = "type=volume,source=site,target=/x,volume-opt=type=tmpfs,volume-opt=device=tmpfs"
        said = await b.refused("run", "--mount", mount, "busybox", "true", code=125)
        assert "volume site is on this node already, a directory with files" in said


async def test_a_volume_is_saved_and_made_again() -> None:
    async with box() as b:
        script = "mkdir /d/a; echo one > /d/a/f; chown 7:8 /d/a/f; ln -s a/f /d/l; mkfifo /d/p"
        script += "; chown 5:6 /d"
        await b.docker("run", "--name", "one", "-v", "data:/d", "busybox", "sh", "-c", script)
        run = b.host.run
        await run("sh", "-c", "swarmlet volume backup data -o $HOME/data.tar --pause")
        await run("sh", "-c", "swarmlet volume restore copy $HOME/data.tar")
        look = "stat -c %u:%g /d; ls -ln /d /d/a; cat /d/l"
        was, made = [
            await b.out("run", "--rm", "-v", f"{name}:/d", "busybox", "sh", "-c", look)
            for name in ("data", "copy")
        ]
        assert made == was
        assert made.endswith("one")
        # What a restore leaves that is killed at its end is moved in by whoever comes next.
        cut_off = "ls -A /d; mkdir /d/.swarmlet-copied; mv /d/a /d/.swarmlet-copied"
        for _ in range(2):
            seen = await b.out(
                "run", "--rm", "-v", "copy:/d:nocopy", "busybox", "sh", "-c", cut_off
            )
            assert seen.split() == ["a", "l", "p"]
        refused = await run("sh", "-c", "swarmlet volume restore copy $HOME/data.tar", check=False)
        assert "holds files already" in refused.stderr
        await run("test", "-d", f"{b.host.state_dir}/volumes/copy/_data/a")
        # Of an archive that breaks off nothing is left.
        cut = "head -c 700 $HOME/data.tar | swarmlet volume restore half -"
        assert (await run("sh", "-c", cut, check=False)).code == 1
        assert "half" not in await b.out("volume", "ls", "-q")
        devices = "tar -C /dev -c null | swarmlet volume restore devices -"
        assert (
            "device nodes are not restored: 1 left out" in (await run("sh", "-c", devices)).stderr
        )


async def test_volumes_have_the_files_of_the_image_before_the_first_start() -> None:
    async with box() as b:
        script = "mkdir /data; echo old > /data/old; chown 5:6 /data"
        await b.docker("run", "--name", "maker", "busybox", "sh", "-c", script)
        await b.docker("commit", "-c", "VOLUME /data", "maker", "app")
        await b.docker("create", "--name", "holder", "app")
        lent = ("run", "--rm", "--volumes-from", "holder", "busybox")
        assert await b.out(*lent, "cat", "/data/old") == "old"

        # What is copied in does not keep them out, also where the volume has to be mounted.
        new, disk = Path(b.lab.folder) / "new", Path(b.lab.folder) / "disk"
        new.touch()
        disk.mkdir()
        await b.docker("volume", "create", *BIND, f"device={disk}", "disk")
        for name in ("plain", "disk"):
            look = ("sh", "-c", "ls /data; stat -c %u /data")
            await b.docker("create", "--name", name, "-v", f"{name}:/data", "app", *look)
            await b.docker("cp", str(new), f"{name}:/data/")
            assert (await b.out("start", "-a", name)).split() == ["new", "old", "5"]


async def test_damaged_files_cost_no_data_and_the_host_can_leave_its_swarm() -> None:
    async with box() as b:
        await b.docker("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "fast")
        words = ("--restart", "always", "--stop-signal", "KILL", "busybox", "sleep", "1000")
        await b.docker("run", "-d", "--name", "user", "-v", "fast:/fast", *words)
        await b.docker("stop", "user")
        await b.docker("network", "create", "yard")
        await b.docker("run", "-d", "--name", "web", "--network", "yard", "-p", "8080:80", *words)
        talk = ("busybox", "sh", "-c", "echo said; exec sleep 1000")
        rotten = await b.out("run", "-d", "--name", "rotten", *words[:4], *talk)
        unnamed = await b.out("create", "busybox", "true")
        await eventually(lambda: b.out("logs", "rotten"))
        await b.host.stop_daemon()
        state = b.host.state_dir
        records = [state / "local" / "containers" / id_ / "record" for id_ in (rotten, unnamed)]
        for path in records:
            path.write_bytes(b"rot")
        (state / "local" / "networks").write_bytes(bytes(100))
        (state / "volumes" / "fast" / RECORD).write_text("{}")
        of_swarm = ("node.json", "detour", "wireguard", "agent.db", "identity/" + TRUST)
        for name in of_swarm:  # as a repair of the file system may leave them
            (state / name).unlink(missing_ok=True)
            (state / name / "found").mkdir(parents=True)
        await b.host.start_daemon()
        await b.host.wait_ready()
        warnings = await b.out("info", "--format", "{{.Warnings}}")
        assert "networks are lost" in warnings
        assert "container rotten" in warnings
        await b.docker("system", "df", "-v")
        listed = await b.out("ps", "-as", "--no-trunc", "--format", "{{.Names}} {{.Status}}")
        assert len(re.findall(r"^(rotten|damaged-).* Exited .*put a copy back", listed, re.M)) == 2
        assert "put a copy back" in await b.out("inspect", "-f", "{{.State.Error}}", "rotten")
        assert await b.out("logs", "rotten") == "said"
        for words_ in (("start", "rotten"), ("rename", unnamed, "new"), ("export", "rotten")):
            assert "put a copy back" in await b.refused(*words_)
        for call in ("diff", "commit", "top", "stop", "kill", "wait"):
            done = await b.docker(*call.split(), unnamed, check=False)
            assert "a bug" not in done.stderr, call
        await b.docker("run", "--rm", "busybox", "true")  # the host's network bears with "web"
        await b.docker("network", "create", "yard")
        await b.docker("restart", "web")
        await b.docker("exec", "web", "ping", "-c1", "web")
        await b.docker("rm", "-f", "web")
        assert "put a copy back" in await b.refused("start", "user")
        await b.docker("rm", "-f", "user")
        await b.docker("container", "prune", "-f")
        await b.docker("image", "prune", "-f")
        assert [path.read_bytes() for path in records] == [b"rot", b"rot"]
        await b.docker("rm", "rotten", unnamed[:12])
        assert not any(path.parent.exists() for path in records)
        prune = "volume", "prune", "-f", "--filter", "all=true"
        assert "nothing was pruned" in await b.refused(*prune)  # its services may need them
        await b.swarmlet("leave", "--force")
        await b.docker(*prune)
        assert await b.out("volume", "ls", "-q") == "fast"
        assert not [name for name in of_swarm if (state / name).exists()]


async def test_a_new_volume_has_the_working_directory() -> None:
    async with box() as b:
        job = ("-w", "/var/www/job", "-v", "work:/var/www:ro", "busybox")
        await b.docker("create", "--name", "job", *job, "stat", "-c", "%a", ".")
        listed = await b.out("run", "--rm", "-v", "work:/work", "busybox", "ls", "/work")
        assert listed.split() == ["index.html", "job"]
        assert await b.out("start", "-a", "job") == "755"
