"""Refusals have Docker's words where clients and scripts search for them."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def lacking(b: Box, expected: dict[str, str]) -> dict[str, str]:
    """Type each command, which must fail; return what those said that lack their words."""
    found = {}
    for command, words in expected.items():
        done = await b.docker(*command.split(), check=False)
        if not done.code or words not in done.stderr:
            found[command] = done.stderr
    return found


async def test_refusals_of_containers_images_and_networks() -> None:
    async with box() as b:
        await b.docker("network", "create", "--subnet", "10.5.0.0/30", "tiny")
        for options in ("web --read-only --network tiny", "frozen"):
            await b.docker("run", "-d", "--name", *options.split(), "busybox", "sleep", "1000")
        await b.docker("pause", "frozen")
        id_ = await b.out("images", "-q", "busybox")
        run = "run --rm --network tiny"
        expected = {
            "pause frozen": "is already paused",
            "exec frozen true": "is paused, unpause the container before exec",
            "cp /etc/passwd web:/": "container rootfs is marked read-only",
            "rmi busybox": 'unable to remove repository reference "busybox" (must force)',
            f"rmi -f {id_}": "(cannot be forced) - image is being used by running container",
            f"rmi {id_}": ", and 1 more); remove",
            "history UPPER": "invalid reference format",
            f"{run} busybox true": "no available IPv4 addresses",
            f"{run} --ip 10.5.0.2 busybox true": "Address already in use",
            "run --rm --gpus all busybox true": "could not select device driver",
            "import /etc/passwd": "Error response from daemon",  # a status, not a line of progress
            "swarm join --token x 127.0.0.1": "invalid join token",
        }
        assert await lacking(b, expected) == {}
        # A name with a space arrives with an escape, and is quoted as it was typed.
        invalid = "Invalid container name (a b), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        for call, status, words in (
            ("GET /containers/a%20b/json", 404, "No such container: a b"),
            ("GET /containers/a%20b/logs?stdout=1", 404, "No such container: a b"),
            ("POST /containers/a%20b/start", 404, "No such container: a b"),
            ("DELETE /containers/a%20b", 404, "No such container: a b"),
            ("GET /exec/a%20b/json", 404, "No such exec instance: a b"),
            ("POST /containers/create?name=a%20b", 400, invalid),
            ("POST /containers/web/rename?name=a+b", 400, invalid),
        ):
            method, target = call.split()
            body = b'{"Image": "busybox", "Cmd": ["true"]}' if "create" in target else b""
            answer = await b.host.api(method, target, body)
            assert (answer.status, words in answer.body.decode()) == (status, True), call
        await b.docker("swarm", "init", "--advertise-addr", b.host.address)
        assert "You are attempting to leave the swarm" in await b.refused("swarm", "leave")


async def test_a_container_that_waits_for_its_restart_says_so() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "again", "--restart", "always", "busybox", "false")

        async def is_between_two_runs() -> bool:
            commands = ("exec again true", "top again")
            return not await lacking(b, dict.fromkeys(commands, "is restarting, wait until"))

        await b.wait_state("again", "restarting")
        await eventually(is_between_two_runs)


async def test_fields_that_scripts_read_without_looking() -> None:
    async with box() as b:
        await b.docker("run", "-d", "--name", "db", "busybox", "sleep", "1000")
        await b.docker("create", "--name", "web", "--link", "db:store", "busybox", "true")
        assert await b.names("--no-trunc") == ["db,web/store"]
        found = await b.inspect("db")
        assert found["NetworkSettings"]["SecondaryIPAddresses"] is None
        assert (found["HostConfig"]["CpuCount"], found["HostConfig"]["ConsoleSize"]) == (0, [0, 0])

        async def get(path: str) -> Any:
            return json.loads((await b.host.api("GET", path)).body)

        stats = await get("/containers/db/stats?stream=0&one-shot=1")
        assert stats["blkio_stats"]["io_serviced_recursive"] is None
        assert (await get("/v1.38/images/busybox/json"))["ContainerConfig"]["Volumes"] is None
        assert (await get("/v1.49/images/busybox/json"))["Config"]["Tty"] is False
        assert "Tty" not in (await get("/v1.50/images/busybox/json"))["Config"]
        assert "ContainerConfig" not in await get("/images/busybox/json")
        socket = ("--unix-socket", str(b.host.run_dir / "swarmlet.sock"))
        as_compose = (
            "curl",
            "-A",
            "docker-compose/1.29.2",
            *socket,
            "http://d/images/busybox/json",
        )
        assert "ContainerConfig" in (await b.host.run(*as_compose)).stdout
        assert len(await get("/v1.38/images/json?filter=busybox")) == 1
        assert await get("/v1.38/images/json?filter=other") == []
        calls = [f"/containers/db/{call}" for call in ("start", "stop?t=0", "stop", "start")]
        assert [(await b.host.api("POST", call)).status for call in calls] == [304, 204, 304, 204]
