"""Every change is made once, and answered, though the leader dies before it can answer."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.e2e.test_recovery import raft
from tests.lab import Host, eventually
from tests.lab.crashes import start_dying

pytestmark = pytest.mark.level5

#: By its digest, since no node has an image; and nobody is to run it.
SERVICE = {
    "Name": "web",
    "TaskTemplate": {"ContainerSpec": {"Image": "busybox@sha256:" + 64 * "0"}},
    "Mode": {"Replicated": {"Replicas": 0}},
}


async def find_leader(s: Swarm) -> Host | None:
    """The one that leads, once it has the two others."""
    for host in s.hosts:
        state = await raft(host)
        if state["Role"] == "leader" and state["Voters"] == 3:
            return host
    return None


@pytest.mark.costly
async def test_a_leader_that_dies_between_commit_and_answer_is_not_noticed() -> None:
    async with swarm(3, 0, image=False) as s:
        folder = Path(s.lab.folder)
        await eventually(lambda: find_leader(s), within=60)
        for host in s.hosts:
            await host.stop_daemon()
            await start_dying(host, folder)

        async def call(method: str, target: str, document: object = None) -> Any:
            """Ask a follower; the leader is killed as soon as it has made the change."""
            leader = await eventually(lambda: find_leader(s), within=60)
            assert leader is not None
            asked = next(host for host in s.hosts if host is not leader)
            (folder / "unanswered").touch()
            body = json.dumps(document).encode() if document is not None else b""
            answer = await asked.api(method, target, body)
            assert answer.status < 300, (method, target, answer.body)
            # That one, or the next, if there was an election just then.
            dead = await eventually(lambda: [h for h in s.hosts if h.daemon and h.daemon.code])
            for host in dead:
                assert host.daemon is not None
                assert host.daemon.code == -9
                await start_dying(host, folder)
            return json.loads(answer.body) if answer.body else None

        async def look(target: str) -> Any:
            return json.loads((await s.first.api("GET", target)).body)

        await call("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})
        made = await call("POST", "/services/create", SERVICE)
        (web,) = await look("/services")
        assert web["ID"] == made["ID"]
        spec = {**SERVICE, "Labels": {"a": "b"}}
        await call("POST", f"/services/web/update?version={web['Version']['Index']}", spec)
        assert (await look("/services/web"))["Spec"]["Labels"] == {"a": "b"}
        node = (await look("/nodes"))[0]
        spec = {**node["Spec"], "Labels": {"rack": "1"}}
        await call("POST", f"/nodes/{node['ID']}/update?version={node['Version']['Index']}", spec)
        assert (await look(f"/nodes/{node['ID']}"))["Spec"]["Labels"] == {"rack": "1"}
        await call("DELETE", "/services/web")
        assert await look("/services") == []
