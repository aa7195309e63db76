"""`swarmlet status` on real daemons, while things go wrong one after the other."""

from __future__ import annotations

import json

import pytest

from tests.e2e.cluster import swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5


async def problems(host: Host) -> dict[str, str]:
    said = await host.run("swarmlet", "status", "--format", "json", check=False)
    conditions = json.loads(said.stdout)["Conditions"]
    return {one["ID"]: one["Severity"] for one in conditions if one["Severity"] != "note"}


async def wait_for(host: Host, expected: dict[str, str], code: int) -> str:
    """Wait until these are the problems, and return what a person reads then."""
    await eventually(lambda: problems(host), until=lambda found: found == expected)
    said = await host.run("swarmlet", "status", check=False)
    print(f"[{host.name}]$ swarmlet status\n{said.stdout}")
    assert (said.code, said.stderr) == (code, "")
    return said.stdout


async def test_status_names_each_problem_with_its_cause() -> None:
    async with swarm(managers=3, workers=1) as s:
        h1, h2, h3, worker = s.hosts
        await s.create("web", "--mode", "global", command=("sleep", "100000"))
        said = await wait_for(h2, {}, 0)
        assert said.startswith("All is well.")
        assert "3, led by h1; 1 may be lost" in said

        crash = ("sh", "-c", "echo no database; exit 3")
        on_worker = "--constraint", "node.hostname==h4"
        await s.create("app", "--detach", "--restart-delay", "100ms", *on_worker, command=crash)
        said = await wait_for(h2, {"service-crash-loop/app": "critical"}, 2)
        assert "no database" in said
        assert "$ swarmlet service logs --tail 20 app" in said
        assert "no database" not in await wait_for(
            worker, {"service-crash-loop/app": "critical"}, 2
        )
        await h1.run("swarmlet", "service", "rm", "app")

        await h3.kill()
        await eventually(s.nodes, until=lambda nodes: nodes["h3"]["Status"]["State"] == "down")
        said = await wait_for(h1, {"node-down/h3": "warning", "quorum-at-risk": "warning"}, 1)
        assert "Bring h3 back" in said

        await h2.kill()
        lost = {"no-leader": "critical", "node-down/h2": "warning", "node-down/h3": "warning"}
        said = await wait_for(h1, lost, 2)
        assert "swarmlet recover" in said
        assert (await problems(worker))["no-leader"] == "critical"

        await h1.stop_daemon()
        await wait_for(h1, {"no-daemon": "critical"}, 2)
