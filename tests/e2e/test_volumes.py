"""Volumes of tasks: a new one begins with what the image has at its place."""

from __future__ import annotations

import json
import shutil
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from swarmlet.engine.files.archives import ARCHIVES_MAX
from tests.e2e.cluster import swarm
from tests.lab import Host, eventually, silent

pytestmark = pytest.mark.level5

SSHFS = Path(__file__).parents[2] / "build/sshfs"


async def test_a_new_volume_has_what_the_image_has_there() -> None:
    async with swarm(1, 0) as s:
        host = s.first
        mount = "type=volume,src=site,dst=/var/www"
        empty = "type=volume,src=bare,dst=/var/www,volume-nocopy"
        for name, wanted in (("full", mount), ("bare", empty)):
            await s.create(name, "--mount", wanted, "--stop-grace-period", "1s")
            await s.running(name)
        data = host.state_dir / "volumes"
        assert (data / "site/_data/index.html").read_text().strip() == "It works."
        assert list((data / "bare/_data").iterdir()) == []
        # What is in it already stays.
        (data / "site/_data/index.html").write_text("mine\n")
        await host.run("swarmlet", "service", "update", "--force", "full")
        assert (data / "site/_data/index.html").read_text() == "mine\n"
        assert "site" in (await host.run("swarmlet", "volume", "ls", "-q")).stdout.split()


async def test_a_volume_of_a_service_is_what_its_options_say() -> None:
    async with swarm(1, 0) as s:
        host = s.first
        data = Path(s.lab.folder) / "data"
        data.mkdir()
        (data / "old").write_text("kept\n")
        options = f"volume-opt=type=none,volume-opt=o=bind,volume-opt=device={data}"
        mount = f"type=volume,src=disk,dst=/disk,volume-label=a=b,{options}"
        script = ("sh", "-c", "cat /disk/old; echo new > /disk/new; sleep 1000")
        await s.create("web", "--mount", mount, command=script)
        await eventually((data / "new").read_text)
        await eventually(
            lambda: host.run("swarmlet", "service", "logs", "--raw", "web"),
            until=lambda done: "kept" in done.stdout,
        )
        shown = json.loads((await host.run("swarmlet", "volume", "inspect", "disk")).stdout)[0]
        assert (shown["Labels"], shown["Options"]["device"]) == ({"a": "b"}, str(data))
        place = host.state_dir / "volumes/disk/_data"
        assert (await host.run("cat", str(place / "new"))).stdout == "new\n"
        await host.run("swarmlet", "service", "rm", "web")
        gone = await eventually(
            lambda: host.run("ls", str(place)), until=lambda done: done.stdout == ""
        )
        assert gone.code == 0
        assert (data / "old").exists()

        # One that cannot be mounted fails its task, with the kernel's reason and no password.
        missing = mount.replace(str(data), "/nosuch").replace("src=disk", "src=other")
        await refused(host, "bad", missing, "(bind) cannot be mounted: No such file")
        share = "type=volume,src=share,dst=/d,volume-opt=type=cifs,volume-opt=device=//127.0.0.1/d"
        share += ',"volume-opt=o=username=site,password=not-his"'
        # This kernel knows no CIFS, or nobody serves it here.
        reason = "volume share (cifs) cannot be mounted: "
        assert "not-his" not in await refused(host, "guest", share, reason)
        assert "not-his" not in host.log.read_text()


async def refused(host: Host, name: str, mount: str, reason: str) -> str:
    """Have a service whose *mount* fails, and return what `service ps` says with the *reason*."""
    create = ("swarmlet", "service", "create", "-d", "--name", name, "--mount", mount)
    await host.run(*create, "--no-resolve-image", "busybox", "true")
    listing = ("swarmlet", "service", "ps", "--no-trunc", name)
    said = await eventually(lambda: host.run(*listing), until=lambda done: reason in done.stdout)
    return said.stdout


async def test_a_task_writes_where_owners_cannot_be_mapped() -> None:
    """On an overlay, say, the root of a user namespace would be nobody."""
    async with swarm(1, 0) as s:
        host = s.first
        base = Path(s.lab.folder)
        for name in ("lower", "upper", "work", "merged"):
            (base / name).mkdir()
        layers = f"lowerdir={base}/lower,upperdir={base}/upper,workdir={base}/work"
        await host.run("mount", "-t", "overlay", "overlay", "-o", layers, f"{base}/merged")
        # All of a tree is mapped or nothing, so the folder above it is the same case.
        mount = f"type=bind,src={base},dst=/x"
        script = ("sh", "-c", "echo a > /x/plain && echo b > /x/merged/file; sleep 1000")
        await s.create("web", "--mount", mount, command=script)
        await eventually(lambda: (base / "upper/file").exists(), until=bool)


@pytest.mark.skipif(
    not (shutil.which("bindfs") and Path("/dev/fuse").exists()), reason="needs bindfs and FUSE"
)
async def test_a_task_writes_to_a_file_system_by_fuse() -> None:
    async with swarm(1, 0) as s:
        base = Path(s.lab.folder)
        for name in ("real", "mounted"):
            (base / name).mkdir()
        await s.first.run("bindfs", f"{base}/real", f"{base}/mounted")
        mount = f"type=bind,src={base}/mounted,dst=/x"
        await s.create("web", "--mount", mount, command=("sh", "-c", "touch /x/file; sleep 1000"))
        await eventually(lambda: (base / "real/file").exists(), until=bool)
        assert (base / "real/file").stat().st_uid == 0


@pytest.mark.skipif(
    not ((SSHFS / "sshfs").exists() and Path("/dev/fuse").exists()),
    reason="needs FUSE, and the sshfs that scripts/test unpacks",
)
async def test_binds_on_a_network_file_system() -> None:
    async with swarm(1, 0) as s:
        h1, base = s.first, Path(s.lab.folder)
        served, mounted = base / "served", base / "mounted"
        for folder in (served, mounted):
            folder.mkdir()
        # SFTP over plain TCP: SSH around it would change nothing for the mount.
        serve = f"echo $$ > {base}/pid; exec busybox nc -l -p 2222 -e {SSHFS}/sftp-server"
        await h1.popen("sh", "-c", serve)
        options = "directport=2222,allow_other,dir_cache=no,attr_timeout=0,entry_timeout=0"
        mount = f"{SSHFS}/sshfs", "-o", options, f"{h1.address}:{served}", str(mounted)
        await eventually(lambda: h1.run(*mount, check=False), until=lambda done: not done.code)

        bind = "--mount", f"type=bind,src={mounted},dst=/x"
        await s.create("web", "--no-resolve-image", "--update-monitor", "100ms", *bind)
        await h1.run("swarmlet", "exec", "web", "sh", "-c", "echo hi > /x/file; chown 5 /x/file")
        assert (served / "file").stat().st_uid == 5
        run, script = ("swarmlet", "run", "--rm"), "cat /x/file; rm /x/file"
        done = await h1.run(
            *run, "-v", f"{mounted}:/x:ro", "busybox", "sh", "-c", script, check=False
        )
        assert (done.stdout, "Read-only" in done.stderr) == ("hi\n", True)

        # A server that does not answer holds up only those who need it, and only so long.
        await h1.run("sh", "-c", f"kill -STOP $(cat {base}/pid)")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(h1.run, *run, *bind, "busybox", "touch", "/x/late")
            unread = "ss", "-Htn", "state", "established", "sport = 2222"
            await eventually(
                lambda: h1.run(*unread), until=lambda done: done.stdout.split()[0] != "0"
            )
            await h1.run(*run, "busybox", "true", within=20)
            await h1.run("swarmlet", "diff", "web.1", within=20)
            await h1.run("sh", "-c", f"kill -CONT $(cat {base}/pid)")
        assert (served / "late").exists()


@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="this kernel has no FUSE")
async def test_a_crowd_that_waits_for_a_silent_server_holds_up_nobody_else() -> None:
    async with swarm(1, 0) as s:
        h1, link = s.first, Path(s.lab.folder) / "link"
        await h1.run("swarmlet", "volume", "create", "above")
        folder = Path(json.loads((await h1.api("GET", "/volumes/above")).body)["Mountpoint"], "nas")
        await trio.Path(folder).mkdir()
        link.symlink_to(folder)
        server = await h1.popen(
            sys.executable, silent.__file__, str(folder), env={"PYTHONSAFEPATH": "1"}
        )
        await eventually(h1.outside(folder).is_mount, until=bool)
        for name, options in (("user", ("-v", "above:/x")), ("other", ())):
            await h1.run(
                "swarmlet", "run", "-d", "--name", name, *options, "busybox", "sleep", "999"
            )

        async def ask(method: str, target: str, body: bytes = b"") -> None:
            answer = await h1.api(method, target, body, within=20)
            assert answer.status < 400, answer.body

        async def give_up(method: str, target: str) -> None:
            with suppress(OSError):
                await h1.api(method, target, within=1)

        hangs = f"{link}/silence"
        device = {"PathOnHost": hangs, "PathInContainer": "/dev/d", "CgroupPermissions": "r"}
        hosts: list[dict[str, object]] = [{"Binds": [f"{hangs}:/x:rslave"]}]
        hosts += [{"Devices": [device]} for _ in range(41)]
        async with trio.open_nursery() as nursery:
            for number, host in enumerate(hosts):
                asked = {
                    "Image": "busybox",
                    "Cmd": ["true"],
                    "HostConfig": {**host, "NetworkMode": "none"},
                }
                await ask("POST", f"/containers/create?name=c{number}", json.dumps(asked).encode())
                nursery.start_soon(give_up, "POST", f"/containers/c{number}/start")
            for _ in range(ARCHIVES_MAX):
                nursery.start_soon(give_up, "GET", "/containers/user/archive?path=/x/nas/silence")
        bind = "--no-resolve-image", "--mount", f"type=bind,src={hangs},dst=/x"
        await s.create("crowd", "--detach", "--replicas", "41", *bind)
        server.send(signal.SIGSTOP)  # from now on it lists no folder either

        await ask("POST", "/containers/c0/stop")
        await ask("GET", "/containers/other/archive?path=/etc/hosts")
        await ask("GET", "/system/df")
        await h1.run("swarmlet", "run", "--rm", "-v", "new:/x", "busybox", "true", within=20)
        await h1.run("swarmlet", "rm", "-f", "c1", "user", within=20)
        await h1.run("swarmlet", "service", "rm", "crowd", within=20)
        await server.kill()
        await h1.run("umount", "-l", str(folder))


async def test_a_read_only_task_writes_to_the_volumes_of_its_image() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first
        script = "mkdir -p /data /lib/db; echo old > /data/old; chown 5 /data /lib/db"
        await h1.run("swarmlet", "run", "--name", "maker", "busybox", "sh", "-c", script)
        await h1.run("swarmlet", "commit", "-c", "VOLUME /data /lib/db", "maker", "busybox")
        await h1.run("swarmlet", "rm", "maker")
        await s.create("db", "--read-only", "--user", "5", "--mount", "source=kept,target=/lib")
        script = "touch /data/new /lib/db/new; ls /data"
        assert (await h1.run("swarmlet", "exec", "db", "sh", "-c", script)).stdout == "new\nold\n"
        await h1.run("swarmlet", "service", "rm", "db")
        prune = "sh", "-c", "swarmlet volume prune --force >/dev/null; swarmlet volume ls --quiet"
        await eventually(lambda: h1.run(*prune), until=lambda done: done.stdout == "kept\n")
        await h1.run("swarmlet", "run", "--rm", "-v", "kept:/k", "busybox", "ls", "/k/db/new")


async def test_each_container_of_a_cache_has_new_volumes_where_its_image_says() -> None:
    async with swarm(1, 0) as s:
        h1 = s.first

        async def said(*words: str) -> list[str]:
            return (await h1.run("docker", *words)).stdout.split()

        async def running() -> list[str]:
            return await said("ps", "--quiet", "--no-trunc")

        async def volumes() -> dict[str, str]:
            (container,) = await eventually(running)
            shown = json.loads((await h1.api("GET", f"/containers/{container}/json")).body)
            assert [mount["Target"] for mount in shown["HostConfig"]["Mounts"]] == ["/link"]
            return {mount["Destination"]: mount["Name"] for mount in shown["Mounts"]}

        script = "mkdir -p /data /lib/db; touch /data/old /file; ln -s lib/db /link"
        await said("run", "--name", "maker", "busybox", "sh", "-c", script)
        await said("tag", "busybox", "localhost/plain")
        await said("commit", "-c", "VOLUME /data /etc /run /lib/db /file", "maker", "busybox")
        await said("rm", "maker")
        await h1.run("sh", "-c", "echo hush | swarmlet secret create key -")
        mount = "--mount", "source=kept,target=/link", "--offline", "move"
        await s.create("db", "--detach", *mount, "--secret", "key", "--restart-delay", "10ms")
        first = await volumes()
        assert list(first) == ["/data", "/etc", "/link", "/run"]
        script = "touch /data/new /lib/db/new; grep -q $(hostname) /etc/hosts; cat /run/secrets/key"
        assert await said("exec", *await running(), "sh", "-ec", script) == ["hush"]
        (container,) = await running()
        borrow = "run", "--rm", "--volumes-from", container, "localhost/plain", "sh", "-c"
        assert await said(*borrow, "cat /run/secrets/key; ls /data") == ["new", "old"]

        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        assert await volumes() == first
        assert set(await said("volume", "ls", "--quiet")) == set(first.values())

        await said("kill", container)
        await eventually(running, until=lambda ids: ids not in ([], [container]))
        second = await volumes()
        script = "ls /data; ls /lib/db"
        assert await said("exec", *await running(), "sh", "-c", script) == ["old", "new"]
        assert set(await said("volume", "ls", "--quiet")) == set(second.values())
        await said("service", "rm", "db")
        await eventually(lambda: said("volume", "ls", "-q"), until=lambda names: names == ["kept"])


async def test_a_service_that_is_made_again_goes_to_the_node_with_its_data() -> None:
    options = ("--mount", "type=volume,src=data,dst=/data")
    on_h2 = ("--constraint", "node.hostname==h2")
    async with swarm(1, 1) as s:
        await s.create("db", *options, *on_h2)
        await s.create("other", *on_h2)
        await s.first.run("swarmlet", "service", "rm", "--detach", "db")
        await s.create("db", *options)
        assert await s.hosts_of("db") == ["h2"]
