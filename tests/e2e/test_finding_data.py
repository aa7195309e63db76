"""On real nodes, a service gets its data, or the change that would lose it is refused."""

import json
from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_bindings import said
from tests.lab import eventually

pytestmark = pytest.mark.level5

#: Each task notes its start and its end, which takes a second, so an overlap of two would show.
PROGRAM = (
    "echo start >> /data/log; trap 'sleep 1; echo end >> /data/log; exit' TERM; "
    "while true; do sleep 0.1; done"
)


def compose(name="db", volume="data", **more):
    quick = {"update_config": {"monitor": "100ms"}, "rollback_config": {"monitor": "100ms"}}
    usual = {"image": "busybox", "pull_policy": "never", "deploy": quick}
    db = {**usual, "command": ["sh", "-c", PROGRAM], "volumes": [f"{volume}:/data"], **more}
    backup = {
        **usual,
        "command": "sleep 999",
        "init": True,
        "depends_on": [name],
        "volumes": [f"{volume}:/saved:ro"],
        "deploy": {**quick, "placement": {"constraints": ["node.hostname==h2"]}},
        **more,
    }
    return json.dumps({"services": {name: db, "backup": backup}, "volumes": {volume: {}}})


async def test_a_stack_keeps_one_volume_and_one_writer_through_its_changes():
    async with swarm(workers=1) as site:
        h1, h2 = site.hosts

        async def deploy(text, *options):
            words = "swarmlet", "stack", "deploy", "--detach", *options, "-c", "-", "shop"
            done = await h1.run(*words, stdin=text, check=False)
            return done.stderr if done.code else ""

        async def wait_for_log(*lines):
            read = partial(said, h1, "exec", "shop_backup", "cat", "/saved/log")
            await eventually(read, until=lambda text: text.split() == list(lines))

        await site.create("busy", "--replicas", "2", "--constraint", "node.hostname==h2")
        assert not await deploy(compose())
        await wait_for_log("start")

        assert "--share-volumes shop_db" in await said(h1, "service", "scale", "shop_db=2")
        assert "If it was renamed, add --prune" in await deploy(compose("pg"))
        assert not await deploy(compose("pg"), "--prune")
        await wait_for_log("start", "end", "start")

        refusal = await deploy(compose("pg", "new"))
        assert "its files in volume shop_data on node h2" in refusal
        assert "`--start-empty shop_data`" in refusal
        assert await deploy(compose("pg", "new", **{"x-swarmlet": {"start_empty": ["new"]}}))
        await wait_for_log("start", "end", "start")
        assert not await deploy(compose("pg", "new", **{"x-swarmlet": {"start_empty": ["data"]}}))
        await wait_for_log("start")
        await h1.run("swarmlet", "stack", "rollback", "shop")
        await wait_for_log("start", "end", "start", "end", "start")

        # Any client but swarmlet's own is warned, and leaves a note.
        row = json.loads((await h1.api("GET", "/services/shop_pg")).body)
        row["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] = "other"
        path = f"/services/shop_pg/update?version={row['Version']['Index']}"
        spec = json.dumps(row["Spec"]).encode()
        (warning,) = json.loads((await h1.api("POST", path, spec)).body)["Warnings"]
        assert "gets the empty volume other at /data" in warning
        assert "empty volume in place of shop_data" in await said(h1, "status")
        accept = "--detach", "--start-empty", "shop_data", "--share-volumes", "--replicas", "2"
        await h1.run("swarmlet", "service", "update", *accept, "shop_pg")
        assert "empty volume" not in await said(h1, "status")

        await h2.run("swarmlet", "run", "--rm", "-v", "made:/v", "busybox", "touch", "/v/file")
        await site.create("reader", "--detach", "--mount", "source=made,target=/v,readonly")
        await eventually(partial(said, h1, "exec", "reader", "ls", "/v"), until="file\n".__eq__)
        await h1.run("swarmlet", "run", "--rm", "-v", "made:/v", "busybox", "touch", "/v/other")
        create = "service", "create", "--mount", "source=made,target=/v", "busybox"
        assert "volume made has files on nodes h1, h2; choose" in await said(h1, *create)


async def test_a_directory_binds_its_replica_and_a_file_does_not():
    async with swarm(workers=1) as site:
        h1 = site.first
        (directory := site.lab.folder / "db").mkdir()
        (file := directory / "settings").touch()
        await h1.run("swarmlet", "node", "update", "--availability", "pause", "h1")
        sources = {"db": directory, "file": file, "cache": directory}
        for name, source in sources.items():
            opts_out = ("--movable-mounts", "/data") * (name == "cache")
            mount = f"type=bind,source={source},target=/data"
            await site.create(name, "--detach", "--mount", mount, *opts_out)
            await site.wait_running(name, 1)
        bindings = partial(h1.api, "GET", "/swarmlet/bindings")
        await eventually(bindings, until=lambda answer: json.loads(answer.body))
        await h1.run("swarmlet", "node", "update", "--availability", "active", "h1")
        warning = await said(h1, "node", "update", "--availability", "drain", "h2")
        assert f"active again: its data is on this node: {directory}\n" in warning
        for name in ("file", "cache"):
            await eventually(partial(site.hosts_of, name), until=["h1"].__eq__)
        waits = f"db.1 waits for volume {directory} on node h2 (availability drain)"
        await eventually(partial(said, h1, "service", "ls"), until=lambda text: waits in text)
        await h1.run("swarmlet", "service", "update", "--detach", "--abandon-data", "db")
        await eventually(partial(site.hosts_of, "db"), until=["h1"].__eq__)
