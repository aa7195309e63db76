"""The daemon is killed before each change that it makes to its host: what was answered holds.

A few of the changes, chosen by the run's seed; SWARMLET_STEPS=0-999 takes every one of them.
"""

from __future__ import annotations

import os
from typing import Any

import pytest

from tests.engine.box import box
from tests.engine.test_upgrade import zygotes
from tests.lab import eventually
from tests.lab.crashes import call, for_each_change, wait_containers

pytestmark = pytest.mark.level5
SCALE = int(os.environ.get("SWARMLET_SCALE", "1"))
SERVE = ["sh", "-c", "echo born >> /data/lives; echo here > /tmp/index.html; exec httpd -f -h /tmp"]
DATA = {"Type": "volume", "Source": "data", "Target": "/data"}
RUN = {
    "Image": "busybox",
    "Cmd": SERVE,
    "HostConfig": {
        "Mounts": [DATA, {"Type": "volume", "Target": "/scratch"}],
        "NetworkMode": "shop",
        "Memory": 64 << 20,
        "PortBindings": {"80/tcp": [{"HostPort": "8080"}]},
    },
}
SERVICE = {
    "Name": "web",
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox",
            "Command": SERVE,
            "Mounts": [DATA],
            "StopGracePeriod": 0,
        },
        "Networks": [{"Target": "shop"}],
    },
    "Mode": {"Replicated": {"Replicas": 1}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
}


@pytest.mark.costly
async def test_a_container_run_by_hand_is_whole_or_gone() -> None:
    async with box() as b:
        host = b.host
        await b.docker("network", "create", "shop")
        await b.docker("volume", "create", "data")
        await b.docker("run", "-d", "--network", "shop", "busybox", "sleep", "100000")
        done: dict[str, Any] = {}

        async def scenario() -> None:
            done.clear()
            await call(host, "POST", "/containers/create?name=by-hand", RUN)
            done["created"] = True
            await call(host, "POST", "/containers/by-hand/start")
            done["pid"] = 0
            done["pid"] = (await call(host, "GET", "/containers/by-hand/json"))["State"]["Pid"]
            await call(host, "POST", "/commit?container=by-hand&repo=copy", {})
            await call(host, "POST", "/containers/by-hand/update", {"Memory": 32 << 20})
            done["pausing"] = True
            await call(host, "POST", "/containers/by-hand/pause")
            done["paused"] = True
            await call(host, "POST", "/containers/by-hand/unpause")
            del done["pausing"], done["paused"]
            done["stopping"] = True
            await call(host, "POST", "/containers/by-hand/stop?t=0")
            done["removing"] = True
            await call(host, "DELETE", "/containers/by-hand?v=1")
            done["removed"] = True

        async def after() -> None:
            found = await call(host, "GET", "/containers/json?all=1")
            states = {one["State"] for one in found if one["Names"] == ["/by-hand"]}
            assert len(found) == 1 + len(states)
            if "removed" in done:
                assert not states
            elif "created" in done and "removing" not in done:
                assert states, "a container that was answered for is lost"
            if "pid" in done and "stopping" not in done:
                state = (await call(host, "GET", "/containers/by-hand/json"))["State"]
                assert state["Running"], state
                assert state["Pid"] == done["pid"] or not done["pid"]
                # Nobody is paused by a commit that was cut off.
                assert "paused" in done or "pausing" in done or not state["Paused"]
            if states:  # the daemon may just be finishing its removal
                answer = await host.api("DELETE", "/containers/by-hand?force=1&v=1")
                assert answer.status in (204, 404), answer.body
            # Name, port and address are free, and the volume is the user's.
            await call(host, "POST", "/containers/create?name=by-hand", RUN)
            await call(host, "POST", "/containers/by-hand/start")
            await eventually(lambda: b.ask(8080), until=lambda said: said == "here")
            await call(host, "DELETE", "/containers/by-hand?force=1&v=1")

        await for_each_change(host, scenario, after)
        assert "born" in (host.state_dir / "volumes/data/_data/lives").read_text()


async def test_a_container_outlives_daemon_and_zygote_again_and_again() -> None:
    async with box() as b:
        host = b.host
        await b.docker("network", "create", "shop")
        await call(host, "POST", "/containers/create?name=by-hand", RUN)
        await call(host, "POST", "/containers/by-hand/start")
        await eventually(lambda: b.ask(8080), until=lambda said: said == "here")
        [pid] = host.main_pids()
        for number in range(4 * SCALE):
            if number % 4 != 3:
                await host.stop_daemon(15 if number % 2 else 9)
            if number % 4 > 1:
                # What it has forked for a command has its name, too.
                [zygote] = await eventually(lambda: zygotes(b), until=lambda pids: len(pids) == 1)
                os.kill(zygote, 9)
            if number % 4 != 3:
                await host.start_daemon()
                await host.wait_ready()
            assert host.main_pids() == [pid]
            assert await eventually(lambda: b.ask(8080)) == "here"
            # The new zygote is its keeper: it can be entered.
            said = await eventually(lambda: b.out("exec", "by-hand", "cat", "/data/lives"))
            assert said == "born"
        await call(host, "POST", "/containers/by-hand/stop?t=0")
        state = (await call(host, "GET", "/containers/by-hand/json"))["State"]
        assert (state["Status"], state["ExitCode"]) == ("exited", 137)


@pytest.mark.costly
async def test_a_service_gets_its_task_and_loses_it() -> None:
    async with box() as b:
        host = b.host
        await b.swarmlet("init")
        await b.docker("network", "create", "-d", "overlay", "shop")
        sleep = ("busybox", "sleep", "100000")
        await b.docker("service", "create", "--name", "neighbour", "--network", "shop", *sleep)
        done: dict[str, bool] = {}

        async def services() -> list[str]:
            found = await call(host, "GET", "/services")
            return [name for one in found if (name := one["Spec"]["Name"]) != "neighbour"]

        async def scenario() -> None:
            done.clear()
            await call(host, "POST", "/services/create", SERVICE)
            done["created"] = True
            await wait_containers(host, 2)
            done["removing"] = True
            await call(host, "DELETE", "/services/web")
            done["removed"] = True
            await wait_containers(host, 1)

        async def after() -> None:
            # A manager that has just begun leads in a moment.
            names = await eventually(services, until=lambda _: True)
            if "removed" in done:
                assert not names
            elif "created" in done and "removing" not in done:
                assert names == ["web"]
            if not names:
                await wait_containers(host, 1)  # the task of one that was removed answers as well
                await call(host, "POST", "/services/create", SERVICE)
            await eventually(lambda: b.ask(8080), until=lambda said: said == "here")
            assert len(host.main_pids()) == 2
            await call(host, "DELETE", "/services/web")
            await wait_containers(host, 1)

        await for_each_change(host, scenario, after)


@pytest.mark.costly
async def test_a_swarm_of_one_begins_and_ends() -> None:
    async with box() as b:
        host = b.host
        await b.docker("network", "create", "shop")
        await b.docker("run", "-d", "--network", "shop", "busybox", "sleep", "100000")
        done: dict[str, bool] = {}

        async def state() -> str:
            swarm = (await call(host, "GET", "/info"))["Swarm"]
            assert not swarm["Error"], swarm
            return str(swarm["LocalNodeState"])

        async def scenario() -> None:
            done.clear()
            await call(host, "POST", "/swarm/init", {})
            done["begun"] = True
            await call(host, "GET", "/nodes")
            done["leaving"] = True
            await call(host, "POST", "/swarm/leave?force=1")
            done["left"] = True

        async def after() -> None:
            found = await eventually(state, until=lambda state: state != "pending")
            if "left" in done:
                assert found == "inactive"
            elif "begun" in done and "leaving" not in done:
                assert found == "active", "a swarm that was answered for is lost"
            if found == "active":
                await call(host, "POST", "/swarm/leave?force=1")
            await scenario()

        await for_each_change(host, scenario, after)
