"""Machines without a battery: they boot years behind, work, and then hear what time it is."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import Any

import pytest

from swarmlet.runtime.logs.reader import parse_time
from tests.e2e.cluster import Swarm, a_few_at_once
from tests.lab import Host, Lab, eventually

pytestmark = pytest.mark.level5
#: A program: the daemon whose clock is off by the seconds that stand in a file.
OFF = """
import os, runpy, sys, time

clock, true = sys.argv.pop(1), time.time
time.time = lambda: true() + float(open(clock).read())
time.time_ns = lambda: int(time.time() * 1e9)

def become(_, argv):
    sys.argv = argv[2:]
    runpy.run_module("swarmlet.daemon", run_name="__main__", alter_sys=True)
    sys.exit()

os.execv = become
sys.argv = ["swarmlet", *sys.argv[1:]]
runpy.run_module("swarmlet.cli.main", run_name="__main__")
"""
YEARS = 25 * 365 * 86400.0


async def start(host: Host, *, off: float) -> None:
    set_clock(host, off=off)
    program = [sys.executable, "-Pc", OFF, str(host.folder / "clock")]
    await host.start_daemon(command=[*program, *host.daemon_argv()[1:]])
    await host.wait_ready()


def set_clock(host: Host, *, off: float) -> None:
    # By a rename: the daemon reads it at any moment.
    (host.folder / "clock.new").write_text(str(off))
    (host.folder / "clock.new").rename(host.folder / "clock")


async def wait_led(s: Swarm, hosts: Sequence[Host]) -> None:
    """Until a manager leads that has a session of each of *hosts*."""
    names = {host.name for host in hosts}

    def ready(nodes: dict[str, Any]) -> bool:
        leads = any(node.get("ManagerStatus", {}).get("Leader") for node in nodes.values())
        up = {name for name, node in nodes.items() if node["Status"]["State"] == "ready"}
        return leads and names <= up

    await eventually(lambda: listed(s), until=ready)


async def listed(s: Swarm) -> dict[str, Any]:
    """The nodes by name; none while nobody leads."""
    answer = await s.first.api("GET", "/nodes")
    if answer.status != 200:
        return {}
    return {node["Description"]["Hostname"]: node for node in json.loads(answer.body)}


@pytest.mark.costly
async def test_managers_that_were_off_past_the_end_of_their_certificates_elect_and_renew() -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        try:
            await a_few_at_once(partial(start, off=0.0), lab.hosts)
            await s.first.run("swarmlet", "init", "--cert-expiry", "1h")
            await s.join(lab.hosts[1], "manager")
            await eventually(partial(s.token, "manager", lab.hosts[1]))  # it knows the leader
            await s.join(lab.hosts[2], "manager", at=lab.hosts[1])  # which asks the leader
            assert await s.voters() == 3
            await wait_led(s, lab.hosts)
            up: list[Host] = lab.hosts
            # The third one misses that the others have new keys, and is the same manager to them.
            for off, hosts in (
                (3 * 3600.0, lab.hosts[:2]),
                (2 * 365 * 86400.0, lab.hosts),
                (-time.time(), lab.hosts),
            ):
                for host in up:
                    await host.stop_daemon(9)
                await a_few_at_once(partial(start, off=off), hosts)
                await wait_led(s, hosts)
                await s.first.run("swarmlet", "network", "create", f"at{off:.0f}")
                up = hosts
        except BaseException:
            print(s.logs())
            raise


async def test_a_wrong_clock_is_named_and_disturbs_nobody() -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        h1, h2, h3 = lab.hosts
        try:
            await a_few_at_once(partial(start, off=0.0), lab.hosts)
            await h1.run("swarmlet", "init")
            for host in (h2, h3):
                await s.join(host, "worker")
            await s.load_busybox()
            await s.create("web", "--mode", "global", command=("sh", "-c", "echo hi; sleep 1000"))
            await eventually(
                lambda: h1.run("swarmlet", "service", "logs", "web"),
                until=lambda done: done.stdout.count("| hi") == len(lab.hosts),
            )

            async def wrong() -> dict[str, str]:
                nodes = (await h1.run("swarmlet", "node", "ls", "--format", "json")).stdout
                rows = [json.loads(line) for line in nodes.splitlines()]
                return {r["Hostname"]: r["Status"] for r in rows if r["Status"] != "Ready"}

            async def created(name: str) -> float:
                """By how many seconds a new object's time is ahead of the true one."""
                await h1.run("swarmlet", "network", "create", name)
                answer = await h1.api("GET", f"/networks/{name}")
                return parse_time(json.loads(answer.body)["Created"]).timestamp() - time.time()

            # To h3 all certificates have ended, and it is asked and answered as before.
            set_clock(h3, off=2 * 365 * 86400)
            expected = {"h3": "Ready (clock 2 years ahead)"}
            await eventually(wrong, until=lambda found: found == expected)
            logs = (await h1.run("swarmlet", "service", "logs", "web")).stdout
            assert sorted(line.rpartition("@")[2] for line in logs.splitlines()) == [
                f"{host.name} | hi" for host in lab.hosts
            ]
            set_clock(h3, off=0)

            # The leader's own: the others know better.
            await eventually(wrong, until=lambda found: not found)
            set_clock(h1, off=86400)
            assert abs(await created("during")) < 60
            expected = {"h1": "Ready (clock 24 hours ahead)"}
            await eventually(wrong, until=lambda found: found == expected)
            for host in (h2, h3):  # it is alone now, and nobody knows better
                await host.stop_daemon(9)
            await eventually(lambda: created(f"n{time.time_ns()}"), until=lambda off: off > 80000)
            set_clock(h1, off=0)
            assert abs(await created("after")) < 60
            networks = json.loads((await h1.api("GET", "/networks")).body)
            times = [parse_time(network["Created"]).timestamp() for network in networks]
            assert max(times) < time.time() + 60
        except BaseException:
            print(s.logs())
            raise


async def pids(s: Swarm, service: str) -> dict[str, Any]:
    """Of what has reported to this leader."""
    found = {t["ID"]: t["Status"]["ContainerStatus"] for t in await s.running(service)}
    return {task: status["PID"] for task, status in found.items() if status["PID"]}


@pytest.mark.costly
async def test_a_swarm_founded_long_ago_a_minute_ago() -> None:
    async with Lab(3) as lab:
        s = Swarm(lab)
        h1, h2, h3 = lab.hosts
        try:
            await start(h1, off=-YEARS)
            await start(h2, off=-YEARS)
            await h1.run("swarmlet", "init")
            await s.join(h2, "worker")
            await s.load_busybox()
            await s.create("web", "--replicas", "2", "--offline", "pin")
            before = await pids(s, "web")
            assert len(before) == 2

            set_clock(h1, off=0)  # one hears the time earlier than the other
            await s.create("between", "--mode", "global")
            assert len(await s.running("between")) == 2
            set_clock(h2, off=0)
            await start(h3, off=0)
            await s.join(h3, "worker")
            await s.create("after", "--mode", "global")
            assert len(await s.running("after")) == 3
            assert await pids(s, "web") == before

            # They boot in the past again, the worker first.
            for host in (h2, h1):
                await host.stop_daemon(9)
                await start(host, off=-YEARS)
                await eventually(lambda: pids(s, "web"), until=lambda found: found == before)
            await s.create("again", "--mode", "global")
            await s.wait_running("again", 3)
            for host in (h1, h2):
                set_clock(host, off=0)
            await s.create("last", "--mode", "global")
            assert len(await s.running("last")) == 3
            assert await pids(s, "web") == before
        except BaseException:
            print(s.logs())
            raise
