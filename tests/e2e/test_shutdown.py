"""A host is rebooted or switched off in order: its containers end well, and nobody notices."""

from __future__ import annotations

import json
import os
import signal
import sys
from contextlib import closing
from pathlib import Path

import pytest
import trio

from swarmlet.manager.liveness import SILENCE_MIN, TICK_SECONDS
from swarmlet.setup.install import UNIT
from tests.e2e.client import Crowd, failures_of_a_round
from tests.e2e.cluster import WAITS_FOR_NODE, swarm
from tests.e2e.test_membership import SERVE
from tests.lab import Lab, eventually, systemd
from tests.lab.rootfs import write_rootfs
from tests.setup.test_install import words

pytestmark = pytest.mark.level5

#: Needs its own signal, and some seconds after it.
DATABASE = "trap 'sleep 3; echo closed; exit 0' INT; echo open; sleep 100000 & wait"
ITS_STOP = "--stop-signal", "SIGINT"


def ends_with(code):
    return "sh", "-c", f"trap 'exit {code}' TERM; sleep 100000 & wait"


async def running(manager):
    """The ids of all tasks that run, also those of jobs."""
    tasks = json.loads((await manager.api("GET", "/tasks")).body)
    return {task["ID"] for task in tasks if task["Status"]["State"] == "running"}


async def states_on(host):
    """Of the containers that were run by hand: status, exit code and restarts, by name."""
    listed = json.loads((await host.api("GET", "/containers/json?all=1")).body)
    names = [one["Names"][0][1:] for one in listed if "." not in one["Names"][0]]
    found = json.loads((await host.run("swarmlet", "inspect", *names)).stdout)
    return {
        one["Name"][1:]: (one["State"]["Status"], one["State"]["ExitCode"], one["RestartCount"])
        for one in found
    }


async def test_a_reboot_loses_no_request_and_fails_no_task():
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        web = "--replicas", "2", "--publish", "8080:80", *WAITS_FOR_NODE
        await s.create("web", *web, command=("sh", "-c", SERVE))
        there = "--constraint", "node.hostname==h2", *WAITS_FOR_NODE
        slow = *ITS_STOP, "--stop-grace-period", "1m", "--restart-condition", "none"
        await s.create("db", *there, *slow, command=("sh", "-c", DATABASE))
        await s.create("job", *there, "--mode", "replicated-job", "--detach", command=ends_with(0))
        for name, options, code in [
            ("kept", ("--restart", "unless-stopped"), 0),
            ("undone", ("--restart", "on-failure:1"), 0),
            ("plain", (), 4),
            ("passing", ("--rm",), 0),
        ]:
            run = "swarmlet", "run", "--detach", "--name", name, *options, "busybox"
            await h2.run(*run, *ends_with(code))
        before = await eventually(lambda: running(h1), until=lambda ids: len(ids) == 4)
        await s.ask_until(h1, {task["ID"][:12] for task in await s.running("web")})

        client = Crowd(s.lab.lan, [h1], 8080, 0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.run)
            await h2.shut_down()
            assert "(host shut down)" in (await h1.run("swarmlet", "node", "ls")).stdout
            assert "its host shuts down" in (await h1.run("swarmlet", "service", "ps", "db")).stdout
            answered = client.answered
            await eventually(lambda: client.answered > answered + 200 or client.failures)
            nursery.cancel_scope.cancel()
        assert not client.failures

        await h2.boot()
        await h2.start_daemon()
        await h2.wait_ready()
        await eventually(lambda: running(h1), until=lambda ids: ids == before)
        logs = "swarmlet", "service", "logs", "--raw", "db"
        await eventually(lambda: h1.run(*logs), until=lambda said: said.stdout.count("open") == 2)
        assert "closed" in (await h1.run(*logs)).stdout
        history = (await h1.run("swarmlet", "service", "ps", "--no-trunc", "job")).stdout
        assert "its host was shut down while it ran" in history
        assert "shut down" not in (await h1.run("swarmlet", "node", "ls")).stdout
        runs = "running", 0, 0
        wanted = {"kept": runs, "undone": runs, "plain": ("exited", 4, 0)}
        await eventually(lambda: states_on(h2), until=lambda found: found == wanted)


async def test_a_site_that_is_switched_off_moves_no_task():
    """However long the leader's own containers take."""
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.create("web", "--replicas", "2")
        before = {task["ID"] for task in await s.running("web")}
        slow = "--detach", "--name", "slow", "--stop-timeout=-1"
        await h1.run("swarmlet", "run", *slow, "busybox", "sleep", "1000")
        h1.daemon.send(signal.SIGPWR)
        await eventually(s.nodes, until=lambda nodes: "Host" in nodes["h1"]["Status"])
        refused = await h1.run("swarmlet", "run", "busybox", "true", check=False)
        assert "this host is shutting down" in refused.stderr
        await h2.kill()
        await eventually(lambda: "node is kept" in h1.last_words(1000))
        await s.create("late", "--detach")
        await eventually(
            lambda: s.tasks("late"),
            until=lambda tasks: tasks and "shutting down" in tasks[0]["Status"].get("Err", ""),
        )
        assert {task["ID"] for task in await s.tasks("web")} == before
        await h1.run("swarmlet", "kill", "slow", check=False)
        assert await h1.daemon.wait() == 0


async def test_a_locked_manager_stops_its_tasks_in_order():
    async with swarm(1, 0) as s:
        (h1,) = s.hosts
        slow = *ITS_STOP, "--stop-grace-period", "1m"
        await s.create("db", *slow, command=("sh", "-c", DATABASE))
        await h1.run("swarmlet", "update", "--autolock")
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        assert "locked" in (await h1.run("swarmlet", "info")).stdout
        await h1.shut_down()
        (log,) = h1.state_dir.glob("containers/*/*.log")
        assert "closed" in log.read_text()


@pytest.mark.skipif(not systemd.PROGRAM.exists(), reason="no systemd on this machine")
async def test_systemd_waits_for_the_containers_when_it_shuts_down(tmp_path):
    async with Lab(1) as lab:
        (host,) = lab.hosts
        init = await systemd.boot(host)
        (more := host.folder / "units" / f"{UNIT.name}.d").mkdir()
        (more / "short.conf").write_text("[Service]\nTimeoutStopSec=8\n")
        swarmlet = "env", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", "swarmlet"
        await init.run(*swarmlet, "install", "--name", host.name, *words(host, "/swl"))
        await init.run(*swarmlet, "image", "import", str(write_rootfs(tmp_path / "tar")), "busybox")
        run = *swarmlet, "run", "--detach"
        await init.run(*run, "--name", "db", *ITS_STOP, "busybox", "sh", "-c", DATABASE)
        await init.run(*run, "--name", "deaf", "--stop-timeout", "9", "busybox", "sleep", "1000")
        await init.run("systemctl", "start", "shutdown.target")
        assert await init.show(UNIT.name, "Result") == "success", "not `timeout`"
        await init.run("systemctl", "start", UNIT.name)
        assert (await init.run(*swarmlet, "logs", "db")).stdout == "open\nclosed\n"
        codes = await init.run(*swarmlet, "inspect", "-f", "{{.State.ExitCode}}", "db", "deaf")
        assert codes.stdout.split() == ["0", "137"]


async def test_uninstall_lets_a_container_close_its_files(tmp_path):
    async with swarm(1, 0) as s:
        options = "--detach", "--name", "db", "--volume", f"{tmp_path}:/data", *ITS_STOP
        await s.first.run(
            "swarmlet", "run", *options, "busybox", "sh", "-c", f"exec >/data/said; {DATABASE}"
        )
        await eventually((tmp_path / "said").read_text)
        await s.first.uninstall()
        assert (tmp_path / "said").read_text() == "open\nclosed\n"


async def test_a_site_that_is_switched_on_waits_for_its_slower_hosts():
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await s.create("web", "--replicas", "2", "--publish", "8080:80")
        before = await running(h1)
        for host in s.hosts:
            await host.kill()
        await h1.boot()
        await h1.start_daemon()
        await eventually(lambda: "may be booting" in h1.last_words(1000))
        await eventually(s.nodes, until=lambda n: n["h2"]["Status"]["State"] == "disconnected")
        await trio.sleep(1.5 * SILENCE_MIN * TICK_SECONDS)
        with closing(s.lab.dialer()) as dialer:  # meanwhile no client is sent there
            await eventually(lambda: failures_of_a_round(dialer, [h1], 8080), until=lambda f: not f)
        assert len(await running(h1)) == 1
        await h2.boot()
        await h2.start_daemon()
        await s.wait_nodes_ready()
        await eventually(lambda: running(h1), until=lambda ids: ids == before)


async def test_the_next_leader_hears_that_the_last_one_has_shut_down():
    async with swarm(3, 0, image=False) as s:
        await s.first.shut_down()
        status = (await s.nodes(on=s.hosts[1]))["h1"]["Status"]
        assert (status["State"], status["Host"]) == ("disconnected", "shut down")
