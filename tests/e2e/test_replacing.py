"""`join --replace` and `node add --replace` on real daemons."""

from __future__ import annotations

import json

import pytest

from tests.e2e import test_rolling_upgrade as packaged
from tests.e2e.cluster import Swarm
from tests.lab import Lab, eventually
from tests.seeds import IS_LONG

pytestmark = [pytest.mark.level5, pytest.mark.costly]


async def test_a_blank_host_replaces_a_dead_manager_and_gets_its_copy() -> None:
    async with Lab(4) as lab:
        h1, h2, h3, blank = lab.hosts
        s = Swarm(lab, [h1, h2, h3])
        await blank.start_daemon()
        await s.form(3)
        await s.load_busybox()
        await h1.run("swarmlet", "node", "update", "--label-add", "till=2", "h2")
        rows = "--mount=src=rows,dst=/rows,volume-opt=copies=3,volume-opt=size=32m"
        await s.create("db", rows, command=("sleep", "9999"))
        plain = "--constraint=node.hostname==h2", "--mount=src=notes,dst=/notes"
        await s.create("till", *plain, command=("sleep", "9999"))

        async def in_sync() -> set[str]:
            answer = await h1.api("GET", "/swarmlet/replicated-volumes/rows")
            copies = json.loads(answer.body)["Status"]["Copies"]
            return {one["NodeID"] for one in copies if one["State"] == "in sync"}

        await eventually(in_sync, until=lambda nodes: len(nodes) == 3)
        join = (
            "swarmlet",
            "join",
            "--replace",
            "h2",
            "--token",
            await s.token("manager"),
            h1.address,
        )
        assert "node h2 is up" in (await blank.run(*join, check=False)).stderr
        old = (await s.nodes())["h2"]["ID"]
        await h2.kill()
        await eventually(s.nodes, until=lambda nodes: nodes["h2"]["Status"]["State"] == "down")

        joined = await blank.run(*join)
        assert "as a manager, in place of h2" in joined.stdout
        assert "only the old h2 has the data of till.1 in notes" in joined.stderr
        await blank.reboot()
        await blank.start_daemon()
        await blank.wait_ready()
        await s.wait_nodes_ready()
        nodes = await s.nodes()
        assert sorted(nodes) == ["h1", "h2", "h3"]
        assert (new := nodes["h2"]["ID"]) != old
        assert nodes["h2"]["Spec"]["Labels"] == {"till": "2"}
        assert (await blank.run("swarmlet", "info", "-f", "{{.Name}}")).stdout == "h2\n"
        everybody = {node["ID"] for node in nodes.values()}
        await eventually(in_sync, until=everybody.__eq__)
        await h1.run("swarmlet", "service", "update", "--abandon-data", "till.1")
        assert [task["NodeID"] for task in await s.wait_running("till", 1)] == [new]

        # It has the old node's vote: the swarm survives the loss of another manager.
        await eventually(s.voters, until=lambda count: count == 3)
        await h3.kill()
        await eventually(lambda: blank.run("swarmlet", "network", "create", "-d", "overlay", "n"))


@packaged.pytestmark[-1]
@pytest.mark.skipif(not IS_LONG, reason="takes minutes: --long")
async def test_node_add_replaces_a_dead_witness_and_can_be_repeated() -> None:
    async with packaged.site(3) as s:
        _, h2, blank = s.hosts
        await s.typed("node", "add", "--witness", "--label", "till=2", packaged.root_at(h2))
        add = "node", "add", "--replace", "h2", packaged.root_at(blank)
        assert "node h2 is up" in (await s.typed(*add, check=False)).stderr
        assert not blank.outside("/opt/swarmlet").exists()
        await h2.kill()
        await eventually(s.nodes, until=lambda nodes: nodes["h2"]["Status"]["State"] == "down")
        for _ in range(2):
            assert (await s.typed(*add)).stdout == "h2 is a witness of this swarm\n"
        nodes = await s.nodes()
        assert sorted(nodes) == ["h1", "h2"]
        assert nodes["h2"]["Status"]["Addr"] == blank.address
        assert nodes["h2"]["Spec"]["Labels"] == {"till": "2"}
