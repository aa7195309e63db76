"""Hosts with a real systemd reboot one after the other, while a client buys."""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.e2e.client import Client, Place
from tests.e2e.cluster import CLEAR_TEXT, Swarm, a_few_at_once
from tests.e2e.test_failover import SERVER, wait_for
from tests.e2e.test_membership import SERVE
from tests.lab import Host, Lab, eventually, systemd
from tests.setup.test_install import words

pytestmark = [
    pytest.mark.level5,
    pytest.mark.costly,
    pytest.mark.skipif(not systemd.PROGRAM.exists(), reason="no systemd on this machine"),
]
SWARMLET = "env", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", "swarmlet"


async def install(host: Host) -> None:
    init = await systemd.boot(host)
    (more := host.folder / "units/swarmlet.service.d").mkdir()
    (more / "lab.conf").write_text(f"[Service]\nStandardOutput=append:{host.log}\n")
    own = "--name", host.name, "--advertise", host.address, *words(host, "/containers")
    await init.run(*SWARMLET, "install", *own)


async def firmware(host: Host, boots: list[str]) -> None:
    while True:
        await systemd.wait_for_reboot(host)
        boots.append(host.name)
        await systemd.boot(host)


async def test_all_hosts_reboot_and_no_request_fails() -> None:
    async with Lab(3) as lab, trio.open_nursery() as nursery:
        s, (h1, h2, h3), boots = Swarm(lab), lab.hosts, list[str]()
        await a_few_at_once(install, s.hosts)
        await h1.run("swarmlet", "init", *CLEAR_TEXT)
        await s.join(h2, "manager")
        token = await s.token("manager")
        await h3.run("swarmlet", "join", "--witness", "--token", token, f"{h1.address}:7947")
        await eventually(s.voters, until=lambda count: count == 3)
        await s.load_busybox()
        shop = Place("shop", f"{h1.address.rpartition('.')[0]}.100")
        await h1.run("swarmlet", "floating-ip", "add", shop.address)
        mount = "--mount=src=data,dst=/data,volume-opt=copies=2,volume-opt=size=64m"
        await s.create("db", mount, "--update-monitor=1s", command=("sh", "-c", SERVER))
        web = "--replicas=2", "--publish=8080:80", "--update-monitor=1s"
        await s.create("web", *web, command=("sh", "-c", SERVE))
        await wait_for(h1, "healthy")

        h2.outside("/run/reboot-required").touch()
        client = Client(lab.dialer(), [shop], 8080, every=0.1)
        for host in s.hosts:
            nursery.start_soon(firmware, host, boots)
        nursery.start_soon(client.run)
        started = await h1.run("swarmlet", "node", "reboot", "--all", "--detach")
        assert "db: paused while volume data moves" in started.stdout

        async def state() -> dict:
            return json.loads((await h2.api("GET", "/swarmlet/reboot")).body)

        await eventually(lambda: len(boots), until=lambda count: count == 3, within=600, every=1)
        await eventually(state, until=lambda it: it.get("Phase") == "complete", within=300, every=1)
        assert sorted(boots) == ["h1", "h2", "h3"]
        assert (client.failures, client.answered > 50) == ([], True)
        assert Counter(await s.hosts_of("web")) == {"h1": 1, "h2": 1}
        assert (await wait_for(h1, "healthy"))["Health"] == "healthy"
        said = await h1.run("swarmlet", "exec", "db", "cat", "/data/starts")
        assert len(said.stdout.split()) >= 2
        assert "reboot" not in (await h1.run("swarmlet", "status", check=False)).stdout
        even = await h1.run("swarmlet", "service", "rebalance")
        assert even.stdout == "No move would spread better.\n"
        nursery.cancel_scope.cancel()
        client.dialer.close()


def open_window(more: str) -> str:
    begin, end = (datetime.now(UTC) + timedelta(hours=hours) for hours in (-1, 1))
    return f'maintenance: {{window: "{begin:%H:%M}-{end:%H:%M}", time_zone: UTC, {more}}}'


async def test_a_host_that_cannot_reboot_halts_whoever_asks_and_takes_tasks_again() -> None:
    async with Lab(3) as lab:
        h1, h2, hub = lab.hosts
        s, refusal = Swarm(lab, (h1, h2)), "node h2 cannot reboot: its init system is not systemd"
        h2.outside("/run/reboot-required").touch()
        await s.form(1)
        await s.load_busybox()
        await s.create("web", "--replicas=2", "--update-monitor=1s")

        async def status() -> str:
            return (await h1.run("swarmlet", "status", check=False)).stdout

        async def spread() -> list[str]:
            return sorted(await s.hosts_of("web"))

        halted = await h1.run("swarmlet", "node", "reboot", "h2", check=False)
        assert (halted.code, refusal in halted.stderr, await spread()) == (1, True, ["h1", "h1"])
        assert "a rolling reboot is halted" in await status()
        await h1.run("swarmlet", "node", "reboot", "--cancel")
        assert "halted" not in await status()
        moved = await h1.run("swarmlet", "service", "rebalance", "web")
        assert moved.stdout.endswith("web: moved 1 task\n")
        assert await spread() == ["h1", "h2"]

        await Swarm(lab, [hub]).form(1)
        await hub.run("swarmlet", "fleet", "init", "--address", hub.address)
        token = (await hub.run("swarmlet", "fleet", "token", "-q")).stdout.strip()
        await h1.run("swarmlet", "fleet", "join", token, "--name", "shop")
        await eventually(
            partial(hub.run, "swarmlet", "fleet", "inspect", "shop"),
            until=lambda said: "a reboot of h2" in said.stdout,
        )
        halted = await hub.run("swarmlet", "fleet", "reboot", "--required", check=False)
        assert (halted.code, f"shop: {refusal}" in halted.stderr) == (1, True), halted


async def test_a_site_reboots_and_rebalances_within_its_window() -> None:
    async with Lab(2) as lab:
        h1, h2 = lab.hosts
        s = Swarm(lab)
        h2.outside("/run/reboot-required").touch()
        await s.form(1)
        await s.load_busybox()
        await s.create("web", "--replicas=2", "--update-monitor=1s")
        apply = partial(h1.run, "swarmlet", "site", "apply", "-f", "-")

        await apply(stdin=open_window("reboot: true"))
        await eventually(
            partial(h1.run, "swarmlet", "node", "reboot", check=False),
            until=lambda said: "node h2 cannot reboot" in said.stderr,
        )
        assert await s.hosts_of("web") == ["h1", "h1"]
        await apply(stdin=open_window("reboot: true, rebalance: true"))
        await eventually(partial(s.hosts_of, "web"), until=lambda on: sorted(on) == ["h1", "h2"])
