"""Deployments that the leader carries out, beside killed callers, lost leaders and migrations."""

import json
import re
import signal

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_stack_revisions import IMAGE, history, stack
from tests.lab import eventually

pytestmark = pytest.mark.level5


def compose(version, *, command="sleep 999", migration="true", monitor="1s"):
    """Each migration fails if it runs a second time."""
    deploy = {"update_config": {"monitor": monitor}, "restart_policy": {"delay": "100ms"}}
    usual = {"image": IMAGE, "pull_policy": "never", "stop_grace_period": "100ms"}
    migrate = {"command": ["sh", "-c", f"{migration} && mkdir /data/{version}"], "restart": "no"}
    till = {"command": ["sh", "-c", command], "environment": {"V": version}, "deploy": deploy}
    till["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
    services = {"migrate": usual | migrate | {"volumes": ["data:/data"]}, "till": usual | till}
    return json.dumps({"services": services, "volumes": {"data": {}}})


async def version(host):
    return (await host.run("swarmlet", "exec", "shop_till", "sh", "-c", "echo $V")).stdout.strip()


async def test_a_rollback_gets_back_past_a_migration_and_names_the_backup(tmp_path):
    file = tmp_path / "compose.yaml"
    (tmp_path / "password").write_text("a long password")
    async with swarm(workers=0) as s:
        h1 = s.first
        await h1.run("swarmlet", "tag", "busybox", IMAGE)

        async def deploy(text, *flags, **options):
            file.write_text(text)
            return await stack(h1, "deploy", "-c", str(file), *flags, "shop", **options)

        await deploy(compose("a"))
        said = await deploy(compose("b"), "--backup-first", check=False)
        assert (said.code, "since the backup has failed" in said.stderr) == (1, True), said
        assert await history(h1) == ["deployed: deploy"]
        password = f"--password-file={tmp_path / 'password'}"
        await h1.run(
            "swarmlet", "backup", "schedule", f"--to={tmp_path}/repo", "--allow-root-disk", password
        )

        crash = "echo no such column; echo giving up >&2; exit 3"
        said = await deploy(compose("b", command=crash), "--atomic", "--backup-first", check=False)
        assert (said.code, "is back at revision 1" in said.stderr) == (1, True), said
        assert "Migrations are not undone" in said.stderr
        assert "service logs" not in said.stderr
        assert await version(h1) == "a"
        shown = (await stack(h1, "history", "shop")).stdout
        assert re.search(r"shop_till.1 on h1: exit code 3\n +\| no such column\n +\| giving", shown)
        assert (await h1.run("swarmlet", "status", check=False)).code == 0

        (command,) = re.findall(r"swarmlet backup restore-volume .*", said.stderr)
        await h1.run(*command.split())
        words = "run", "--rm", "--volume=shop_data-restored:/data", "busybox", "ls", "/data"
        assert (await h1.run("swarmlet", *words)).stdout.split() == ["a"]
        assert "Nothing has changed" in (await deploy(compose("a"))).stdout


@pytest.mark.costly
async def test_a_deployment_survives_its_caller_and_its_leader(tmp_path):
    file = tmp_path / "compose.yaml"
    words = "swarmlet", "stack", "deploy", "--atomic", "-c", str(file), "shop"
    async with swarm(managers=3, workers=0) as s:
        h1, h2, _ = s.hosts
        await h1.run("swarmlet", "tag", "busybox", IMAGE)
        await h1.run("swarmlet", "node", "update", "--availability=drain", "h1")
        file.write_text(compose("a"))
        await h2.run(*words)

        async def begin(text):
            file.write_text(text)
            caller = await h2.popen(*words)
            await eventually(lambda: history(h2), until=lambda rows: "deploying" in rows[-1])
            return caller

        caller = await begin(compose("b", migration="sleep 8"))
        caller.send(signal.SIGKILL)
        await h1.kill()
        done = ["deployed: deploy"] * 2
        await eventually(lambda: history(h2), until=lambda rows: rows == done, within=120)
        assert await version(h2) == "b"

        caller = await begin(compose("c", monitor="1h"))
        caller.send(signal.SIGINT)
        assert await caller.wait() == 1
        assert (await history(h2))[2:] == ["interrupted: deploy", "deployed: rollback to 2"]
        assert await version(h2) == "b"
