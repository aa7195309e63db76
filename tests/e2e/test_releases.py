"""An upgrade goes manager by manager, and what only the next release knows waits for the last."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from swarmlet.cluster.state import SCHEMA
from tests.e2e.cluster import swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

NEWER = Path(__file__).parents[1] / "lab" / "newer.py"
RISEN = f"all managers know what this release keeps level={SCHEMA + 1}"


async def upgrade(host: Host) -> None:
    await host.stop_daemon()
    await host.start_daemon(command=[sys.executable, "-P", str(NEWER), *host.daemon_argv()[1:]])
    await host.wait_ready()


async def test_managers_of_two_releases_work_together_until_the_last_is_upgraded() -> None:
    async with swarm(2, 1, image=False) as s:
        h1, h2, _ = s.hosts

        async def works(host: Host, name: str) -> None:
            command = ("swarmlet", "network", "create", "-d", "overlay", name)
            await eventually(
                lambda: host.run(*command, check=False),
                until=lambda done: done.code == 0 or "exists" in done.stderr,
                within=60,
            )

        await upgrade(h2)
        await works(h1, "one")
        await works(h2, "two")
        assert not any(RISEN in host.last_words(1000) for host in (h1, h2))
        await upgrade(h1)
        await eventually(
            lambda: any(RISEN in host.last_words(1000) for host in (h1, h2)), within=60
        )
        await works(h1, "three")
        refused = await h1.run("swarmlet", "node", "promote", "h3", check=False)
        assert "node h3 has an older release of swarmlet" in refused.stderr
        # A way back there is not: it would misread what the others write.
        await h2.stop_daemon()
        await h2.start_daemon()
        await eventually(
            lambda: h2.run("swarmlet", "info", check=False),
            until=lambda done: "Install here what the other managers run" in done.stdout,
        )
        await upgrade(h2)
        await works(h2, "four")
