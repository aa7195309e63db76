"""`node add` and `upgrade` with real packages, a real systemd in each host, and OpenSSH."""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from swarmlet.cluster.state import SCHEMA
from tests.e2e.cluster import CLEAR_TEXT, Swarm
from tests.e2e.traffic import traffic
from tests.lab import Completed, Host, Lab, eventually, packaged, sshd, systemd
from tests.lab.packaged import HANGS, SWARMLET, Packages, versions_on
from tests.seeds import IS_LONG

pytestmark = [
    pytest.mark.level5,
    pytest.mark.costly,
    pytest.mark.skipif(
        not all(map(Path.exists, (systemd.PROGRAM, sshd.OPENSSH, sshd.SUDO))),
        reason="scripts/test brings systemd, OpenSSH and sudo",
    ),
]
#: Three hosts unpack a Python each, under traffic, and beside other labs get a tenth of a core.
SECONDS = 1200.0
RAISED = f"keeps level={SCHEMA + 1}"


class Site(Swarm):
    """h1 has version 1.0 and a swarm of its own. The others have only sshd."""

    packages: Packages
    inits: list[systemd.Systemd]

    async def typed(self, *words: str, check: bool = True, stdin: str = "") -> Completed:
        enter = self.inits[0].enter()
        return await self.first.run(
            *enter, SWARMLET, *words, check=check, stdin=stdin, within=SECONDS
        )

    async def upgrade(self, *words: str, check: bool = True) -> Completed:
        return await self.typed("upgrade", "--monitor=1s", *words, check=check)

    async def status(self):
        answer = await self.first.api("GET", "/swarmlet/upgrade")
        assert answer.status == 200, answer.body
        return json.loads(answer.body)

    async def versions(self) -> list[str]:
        nodes = await self.nodes()
        return [nodes[name]["Description"]["Engine"]["EngineVersion"] for name in sorted(nodes)]

    def has_raised_level(self) -> bool:
        return any(RAISED in host.log.read_text() for host in self.hosts)


@asynccontextmanager
async def site(hosts: int, *init: str) -> AsyncIterator[Site]:
    async with Lab(hosts) as lab:
        s = Site(lab)
        s.packages = Packages(Path(lab.folder) / "packages")
        s.inits = [await packaged.boot(host) for host in lab.hosts]
        await sshd.connect(*s.inits)
        await s.inits[0].run(s.packages.become("1.0"), "install")
        await s.typed("init", *CLEAR_TEXT, *init)
        yield s


def root_at(host: Host) -> str:
    return f"root@{host.address}"


async def test_nodes_are_added_over_ssh_and_upgrade_under_load() -> None:
    async with site(3, "--autolock") as s:
        _, h2, h3 = s.hosts
        add = "node", "add", "--manager", root_at(h2), f"admin@{h3.address}:22"
        half = await s.typed(*add, stdin="wrong\n", check=False)
        assert (half.code, half.stdout) == (1, "h2 is a manager of this swarm\n"), half
        assert "sudo refuses" in half.stderr
        added = await s.typed(*add, "--label", "zone=it's $far", stdin=f"{sshd.PASSWORD}\n")
        assert f"{root_at(h2)}: copying" not in added.stderr
        for name in ("h2", "h3"):
            assert (await s.nodes())[name]["Spec"]["Labels"] == {"zone": "it's $far"}
        assert not any("SWL1" in host.log.read_text() for host in s.hosts)
        await eventually(s.voters, until=lambda count: count == 3)

        newer = s.packages.archive("2.0", level=SCHEMA + 1)
        plan = await s.upgrade("--plan", newer)
        assert [line.split()[0] for line in plan.stdout.splitlines()[2:]] == ["h2", "h3", "h1"]
        await s.load_busybox()
        # Unpacking takes the CPU from the one httpd, whose listen queue holds nine connections.
        async with traffic(s, every=0.01 if IS_LONG else 0.1):
            done = await s.upgrade(newer)
        assert "Upgraded to 2.0" in done.stdout, done
        assert await s.versions() == ["2.0"] * 3
        assert "upgrade to 2.0 is not finalized" in (await s.typed("status", check=False)).stdout
        older = await s.inits[1].run(s.packages.become("1.5"), "install")
        assert "upgrade to 2.0 is not finalized" in older.stdout

        await s.typed("upgrade", "--rollback")
        assert await s.versions() == ["1.0"] * 3
        assert not s.has_raised_level()


async def test_a_single_node_survives_bad_packages_and_is_finalized() -> None:
    async with site(1) as s:
        wrong = f"/swarmlet/upgrade/packages/sha256:{'0' * 64}?size=3"
        assert b"does not have the digest" in (await s.first.api("PUT", wrong, b"abc")).body

        hanging = s.packages.archive("1.1", daemon=HANGS)
        failed = await s.upgrade("--timeout=1s", hanging, check=False)
        assert failed.code == 1
        assert "h1: the new daemon was not healthy within 1 seconds" in failed.stderr, failed
        assert "went back to 1.0" in failed.stderr
        assert "upgrade to 1.1 is halted" in (await s.typed("status", check=False)).stdout
        assert "halted" in (await s.typed("upgrade", "--finalize", check=False)).stderr

        await s.upgrade(s.packages.archive("2.0", level=SCHEMA + 1))
        assert (await s.status())["FinalizesAt"]
        await s.first.api("POST", "/swarmlet/upgrade/hold", b'{"Hold": true}')
        assert (await s.status())["FinalizesAt"] is None
        assert not s.has_raised_level()
        await s.typed("upgrade", "--finalize")
        await eventually(s.has_raised_level)
        assert list((s.first.state_dir / "packages").iterdir()) == []
        assert versions_on(s.first) == ["1.0", "2.0"], "the zygote still runs from the first"
        assert "cannot be undone" in (await s.typed("upgrade", "--rollback", check=False)).stderr


@pytest.mark.skipif(not IS_LONG, reason="takes minutes: --long")
async def test_a_power_cut_a_node_that_is_off_a_witness_and_pip() -> None:
    async with site(4) as s:
        _, h2, h3, h4 = s.hosts
        await s.typed("node", "add", root_at(h2))
        await s.typed("node", "add", "--witness", root_at(h3))
        await s.inits[3].run(str(Path(sys.executable).with_name("swarmlet")), "install")
        await s.join(h4, "manager")
        await eventually(s.voters, until=lambda count: count == 3)

        newer = s.packages.archive("2.0")
        await s.typed("upgrade", "--detach", "--monitor=10m", newer)
        await eventually(s.versions, until=lambda found: found[1] == "2.0", within=SECONDS)
        await h2.reboot()
        await packaged.boot(h2)
        status = await eventually(
            s.status, until=lambda one: one["Halted"], within=SECONDS, every=1
        )
        assert status["Halted"].startswith("h2: the upgrade was interrupted")
        await eventually(s.versions, until=lambda found: found[:3] == ["1.0"] * 3)

        await h2.kill()
        done = await s.upgrade(newer)
        assert "h2 does not answer. It catches up" in done.stdout, done
        assert "h4 was installed by pip" in done.stdout
        await h2.boot()
        await packaged.boot(h2)
        await eventually(s.versions, until=lambda found: found[:3] == ["2.0"] * 3, within=SECONDS)
