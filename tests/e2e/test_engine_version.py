"""Which version the daemon gives to programs that were written for Docker. Level 5."""

from __future__ import annotations

import json

import pytest

from swarmlet import VERSION
from swarmlet.api.http.router import DOCKER_VERSION
from tests.lab import Lab

pytestmark = pytest.mark.level5


async def test_docker_s_clients_get_the_version_that_is_set_and_ours_its_own() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        refused = await host.run("swarmlet", "daemon", "--engine-version", "29", check=False)
        assert "'29' is not a version such as 29.0.0" in refused.stderr
        await host.start_daemon("--engine-version", "29.0.0")
        await host.wait_ready()
        for path, field in ("/version", "Version"), ("/info", "ServerVersion"):
            assert json.loads((await host.api("GET", path)).body)[field] == "29.0.0"
        for command, format_ in ("version", "{{.Server.Version}}"), ("info", "{{.ServerVersion}}"):
            said = await host.run("swarmlet", command, "--format", format_)
            assert said.stdout.strip() == VERSION
        await host.stop_daemon()
        await host.start_daemon()
        await host.wait_ready()
        said = await host.run("docker", "version", "--format", "{{.Server.Version}}")
        assert said.stdout.strip() == DOCKER_VERSION
        await host.run("swarmlet", "init")
        assert VERSION in (await host.run("swarmlet", "node", "ls")).stdout
