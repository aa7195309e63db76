"""`fleet upgrade` with real packages under systemd. One site has a router, and one a worker."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import CLEAR_TEXT, a_few_at_once
from tests.e2e.test_fleet import start, wait_for
from tests.e2e.test_fleet_deploy import received
from tests.e2e.test_remote import Desk
from tests.lab import Lab, eventually, packaged, systemd
from tests.lab.packaged import REFUSES, Packages

pytestmark = [
    pytest.mark.level5,
    pytest.mark.costly,
    pytest.mark.skipif(not systemd.PROGRAM.exists(), reason="scripts/test brings systemd"),
]
UPGRADE = "swarmlet fleet upgrade --waves 1,100% --soak 1s --monitor 1s"
SECONDS = 400


async def own_upgrade(host):
    answer = await host.api("GET", "/swarmlet/upgrade")
    return json.loads(answer.body) if answer.status == 200 else None


async def test_sites_are_upgraded_in_waves_and_go_back() -> None:
    async with Lab(4, behind=1) as lab:
        first, b, worker_of_b, a = lab.hosts
        packages = Packages(Path(lab.folder) / "packages")
        program = packages.become("1.0")

        async def install(host):
            await (await packaged.boot(host)).run(program, "install")

        await a_few_at_once(install, [a, b, worker_of_b])
        await start(first)
        for host in first, a, b:
            await host.run("swarmlet", "init", *CLEAR_TEXT)
        token = (await b.run("swarmlet", "token", "worker", "-q")).stdout.strip()
        await worker_of_b.run("swarmlet", "join", "--token", token, f"{b.address}:7947")
        hub = Desk(first)
        del first.environment["SWARMLET_HOST"]
        await hub(f"swarmlet fleet init --address {first.address}")
        token = (await hub("swarmlet fleet token -q")).strip()
        for host, name in (a, "a"), (b, "b"):
            await host.run("swarmlet", "fleet", "join", token, "--name", name)
        await wait_for(first, a="well", b="warning")  # it would not survive the loss of its manager

        async def wait_versions(*wanted):
            async def versions():
                said = await hub("swarmlet fleet ls --format '{{.Name}}={{.Version}}'")
                return tuple(sorted(said.splitlines()))

            await eventually(versions, until=lambda found: found == wanted, within=SECONDS, every=1)

        async def nodes_of_b():
            said = await hub("swarmlet --site b node ls --format '{{.EngineVersion}}'")
            return said.split()

        # A bad package halts at the first site, which goes back.
        bad = packages.archive("1.1", daemon=REFUSES)
        assert await hub(f"{UPGRADE} --plan {bad}") == "Version: 1.1\nWave 1:  a\nWave 2:  b\n"
        said = await hub(f"{UPGRADE} {bad}", code=1, within=SECONDS)
        assert f"the rollout of 1.1 is halted: a: {a.name}: " in said
        await eventually(
            partial(own_upgrade, a), until=lambda one: one and one["Phase"] == "rolled back"
        )
        assert await own_upgrade(b) is None
        assert "rollout of swarmlet is halted" in await hub("swarmlet status; true")

        # A good one. Its transfer is cut, and the second site is off until it is complete.
        good = packages.archive("2.0")
        size, before = (await trio.Path(good).stat()).st_size, await received(a)
        await hub(f"{UPGRADE} --detach --bandwidth {size // 8} --soak 1h {good}")
        await eventually(partial(received, a), until=lambda now: now > before + size / 2)
        await b.kill()
        await hub("kill -9 $(pgrep -f 'addons.flee[t] hub')")
        await wait_versions("a=2.0", "b=")
        assert await received(a) - before < 1.3 * size, "the transfer has begun again"
        await eventually(
            partial(hub, "swarmlet --site a upgrade"),
            until=lambda said: "when the fleet's upgrade is complete" in said,
        )
        said = await hub(f"{UPGRADE} {good}", within=SECONDS)
        assert "complete: 1 deployed, 1 offline" in said
        await eventually(partial(own_upgrade, a), until=lambda one: one["FinalizesAt"])
        assert "$ swarmlet --site a upgrade" in await hub("swarmlet --site a status")
        await b.boot()
        await packaged.boot(b)
        await wait_versions("a=2.0", "b=2.0")
        assert await nodes_of_b() == ["2.0", "2.0"]
        assert "none is downgraded" in await hub(f"{UPGRADE} {bad}", code=1)

        await hub("swarmlet fleet rollout rollback swarmlet", within=300)
        await wait_versions("a=1.0", "b=1.0")
        assert await nodes_of_b() == ["1.0", "1.0"]
