"""Full and failing disks, at the edge a matter of time, end nothing but what has to write to them.

What is tried at each change that the daemon makes takes a few of them; SWARMLET_STEPS=0-999 all.
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.engine.box import Box, box
from tests.engine.test_crashes import RUN
from tests.lab import eventually
from tests.lab.crashes import FEW, picture, picture_at_rest, start_dying
from tests.seeds import some_of

pytestmark = pytest.mark.level5


async def test_containers_end_start_and_go_on_a_full_disk() -> None:
    async with box("swarmlet") as b:
        host = b.host
        await b.docker("run", "--rm", "busybox", "true")  # unpacks the image
        await b.docker("run", "-d", "--name", "before", "busybox", "sleep", "1000")
        await host.stop_daemon()
        # A disk of its own, with room for little more than the state.
        size = int((await host.run("du", "-sk", str(host.state_dir))).stdout.split()[0]) + 1000
        script = f"mount -t tmpfs -o size={size}k none /mnt && cp -a {host.state_dir}/. /mnt/"
        await host.run("sh", "-c", f"{script} && mount --move /mnt {host.state_dir}")
        await host.start_daemon()
        await host.wait_ready()
        assert "was copied while containers ran" in host.last_words(200)
        await b.docker("run", "-d", "--name", "short", "busybox", "sleep", "1000")
        policy = ("--restart", "unless-stopped")
        await b.docker("run", "-d", "--name", "hog", *policy, "busybox", "sleep", "1000")
        running = set(host.main_pids())  # the next one comes and goes
        assert len(running) == 3
        await b.docker("run", "-d", "--name", "again", "--restart", "always", "busybox", "cat")
        await b.docker("network", "create", "yard")
        fill = f"cat /dev/zero >> {host.state_dir}/ballast; true"
        await host.run("sh", "-c", fill)
        await b.restart_daemon()
        assert running <= set(host.main_pids())
        await b.docker("kill", "short", "before")
        await b.wait_state("short", "exited")
        await b.docker("rm", "-f", "short", "before", "again")
        await eventually(lambda: b.names("-a"), until=lambda names: names == ["hog"])
        for words in (("stop", "-t0", "hog"), ("rename", "hog", "pig"), ("network", "rm", "yard")):
            await host.run("sh", "-c", fill)
            await b.docker(*words)
        await host.run("sh", "-c", fill)
        await b.restart_daemon()
        assert (await b.names("-a"), await b.names()) == (["pig"], [])
        assert (await host.api("GET", "/networks/yard")).status == 404
        # Without spare files it is stored once there is room.
        await host.run("sh", "-c", f"rm {host.state_dir}/local/spares/*; {fill}")
        await b.docker("rename", "pig", "culprit")
        await host.run("rm", f"{host.state_dir}/ballast")
        await b.docker("run", "--rm", "busybox", "true")
        stored = f"grep -l culprit {host.state_dir}/local/containers/*/record; true"
        await eventually(lambda: host.run("sh", "-c", stored), until=lambda done: done.stdout)
        await b.restart_daemon()
        assert (await b.names("-a"), await b.names()) == (["culprit"], [])


class Refused(Exception):
    """The daemon said no, and why."""


async def ask(b: Box, method: str, target: str, body: object = None) -> Any:
    answer = await b.host.api(method, target, json.dumps(body).encode() if body else b"")
    if answer.status >= 400:
        raise Refused(answer.body.decode())
    return json.loads(answer.body) if answer.body else None


async def a_life(b: Box) -> None:
    """Of two containers: one is removed by hand, the other goes by itself."""
    passing = {"Image": "busybox", "Cmd": ["true"], "HostConfig": {"AutoRemove": True}}
    name = (await ask(b, "POST", "/containers/create", passing))["Id"]
    await ask(b, "POST", f"/containers/{name}/start")
    name = (await ask(b, "POST", "/containers/create", RUN))["Id"]
    await ask(b, "POST", f"/containers/{name}/start")
    await ask(b, "POST", f"/containers/{name}/restart?t=0")
    await ask(b, "DELETE", f"/containers/{name}?force=1&v=1")


async def refusal_of_a_life(b: Box) -> str:
    try:
        await a_life(b)
    except Refused as refusal:
        return str(refusal)
    return ""


@pytest.mark.parametrize(
    ("failure", "words"), [("ENOSPC", "No space left"), ("EROFS", "Read-only file system")]
)
@pytest.mark.costly
async def test_a_disk_that_refuses_from_any_moment_on(failure: str, words: str) -> None:
    async with box() as b:
        host = b.host
        await b.docker("network", "create", "shop")
        always = ("--name", "neighbour", "--network", "shop", "--restart", "always")
        await b.docker("run", "-d", *always, "busybox", "sleep", "100000")
        [neighbour] = host.main_pids()
        folder = host.folder / "dying"
        armed = folder / "armed"
        await host.stop_daemon()
        await start_dying(host, folder)

        async def names() -> list[str]:
            return [name for name in await b.names("-a") if name != "neighbour"]

        await a_life(b)
        await eventually(names, until=lambda found: not found)
        before = await picture_at_rest(host)
        armed.write_text("-1")
        await a_life(b)
        count = int((folder / "changes").read_text())
        for change in some_of(count, FEW):
            print(f"refused from change {change} of {count} on", flush=True)
            armed.write_text(f"{change} {failure}")
            refusal = await refusal_of_a_life(b)
            assert not refusal or words in refusal
            assert neighbour in host.main_pids()
            armed.unlink()  # the disk is well again
            for name in await names():
                await b.docker("rm", "-fv", name, check=False)  # it may just be going by itself
            await a_life(b)
        # What a read-only disk has kept of a failed creation goes when the daemon starts.
        await b.restart_daemon()

        async def differences() -> list[str]:
            return sorted(before ^ await picture(host))

        await eventually(differences, until=lambda found: not found)
        assert host.main_pids() == [neighbour]
