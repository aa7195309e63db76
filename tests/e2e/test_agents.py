"""Containers that look after others: agents with the node's folders, and updaters."""

from __future__ import annotations

import json
from functools import partial

import pytest

from tests.e2e.cluster import STOPS_SOON, swarm
from tests.engine.box import LIBRARIES

pytestmark = pytest.mark.level5

IDLE = ("busybox", "sleep", "1000")


async def test_an_agent_has_the_nodes_folders_and_an_updater_copies_what_runs():
    async with swarm(1, 0) as s:
        (h1,) = s.hosts
        docker = partial(h1.run, "docker")
        await docker("network", "create", "-d", "overlay", "--attachable", "wide")
        await docker("network", "create", "-d", "bridge", "near")
        binds = {folder: folder for folder in (*LIBRARIES, "/usr/lib")}
        binds |= {"/usr/bin/curl": "/curl", h1.run_dir: "/r", f"{h1.state_dir}/volumes": "/v"}
        mounts = [f"--mount=type=bind,src={src},dst={dst},ro" for src, dst in binds.items()]
        await docker(
            "service", "create", "-q", "--name=agent", "--network=wide", *STOPS_SOON, *mounts, *IDLE
        )
        task = (await docker("ps", "--format={{.Names}}")).stdout.strip()
        ping = "/curl", "-sS", "--unix-socket", "/r/swarmlet.sock", "d/_ping"
        assert (await docker("exec", task, *ping)).stdout == "OK"
        await docker("rm", "-f", task)
        refused = await docker("create", "--name", task, *IDLE, check=False)
        assert "already in use" in refused.stderr, "the task comes back by that name"

        async def post(path, body):
            return await h1.api("POST", f"/v1.25{path}", json.dumps(body).encode())

        async def endpoint(container, network):
            (shown,) = json.loads((await docker("inspect", container)).stdout)
            return shown["NetworkSettings"]["Networks"][network]

        await docker("run", "-d", "--name=old", "--network=wide", "--network=near", *IDLE)
        for first, second in ("wide", "near"), ("near", "wide"):
            copied = {"EndpointsConfig": {first: await endpoint("old", first)}}
            body = {"Image": IDLE[0], "Cmd": IDLE[1:], "NetworkingConfig": copied}
            body["HostConfig"] = {"NetworkMode": first}
            new = json.loads((await post("/containers/create", body)).body)["Id"]
            body = {"Container": new, "EndpointConfig": await endpoint("old", second)}
            assert (await post(f"/networks/{second}/connect", body)).status == 200
            log_path = partial(docker, "inspect", "-f", "{{.LogPath}}", new)
            assert (await log_path()).stdout == "\n"
            await docker("start", new)
            assert (await log_path()).stdout.endswith("-json.log\n")
