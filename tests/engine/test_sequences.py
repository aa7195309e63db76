"""Everyday commands in orders that nobody plans, and that leave no container stuck."""

from __future__ import annotations

import random

import pytest

from swarmlet.engine.names import new_network_id
from tests.engine.box import box
from tests.lab import eventually

SLEEPS = ("--stop-signal", "KILL", "busybox", "sleep", "1000")


def test_a_word_is_never_the_beginning_of_a_networks_id() -> None:
    rng = random.Random(1)
    assert all(new_network_id(rng)[0].isdecimal() for _ in range(100))


@pytest.mark.level5
async def test_on_this_hosts_own_networks() -> None:
    async with box() as b:
        await b.docker("network", "create", "--subnet", "10.61.0.0/24", "yard")
        fixed = ("--network", "yard", "--ip", "10.61.0.2")
        await b.docker("run", "-d", "--name", "web", *fixed, *SLEEPS)
        said = await b.refused("run", "-d", "--name", "twin", *fixed, *SLEEPS, code=125)
        assert "Address already in use" in said
        await b.docker("restart", "web")
        await b.docker("stop", "web")
        other = await b.out("run", "--rm", "--network", "yard", "busybox", "hostname", "-i")
        assert other == "10.61.0.3", "a stopped container's address is not given to just anybody"

        await b.docker("network", "rm", "yard")
        await b.docker("network", "create", "--subnet", "10.62.0.0/24", "yard")
        assert "is not in the subnet 10.62.0.0/24" in await b.refused("start", "web")

        await b.docker("create", "--name", "late", "-p", "8080:80", "busybox", "httpd", "-f")
        await b.docker("network", "disconnect", "bridge", "late")
        await b.docker("start", "late")
        await b.docker("network", "connect", "yard", "late")
        ask = ("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", "http://127.0.0.1:8080/")
        await eventually(lambda: b.host.run(*ask, check=False), until=lambda r: r.stdout == "404")

        await b.docker("run", "-d", "--name", "db", "-v", "first:/data", *SLEEPS)
        await b.docker("run", "-d", "--name", "app", "--link", "db", "-v", "last:/data", *SLEEPS)
        await b.docker("network", "connect", "yard", "app")
        await b.docker("network", "disconnect", "bridge", "app")
        await b.docker("restart", "app")

        await b.docker(
            "create", "--name", "both", "--volumes-from=db", "--volumes-from=app", *SLEEPS
        )
        assert [mount["Name"] for mount in (await b.inspect("both"))["Mounts"]] == ["last"]


@pytest.mark.level5
async def test_on_networks_of_the_swarm() -> None:
    async with box() as b:
        await b.swarmlet("init")
        create = ("network", "create", "-d", "overlay", "--attachable")
        for name in ("front", "back"):
            await b.docker(*create, name)
        await b.docker("create", "--name", "app", "--network", "front", *SLEEPS)
        await b.docker("network", "rm", "front")
        await b.docker(*create, "front")
        for name in ("front", "back"):
            await b.docker("network", "connect", name, "app")
        await b.docker("start", "app")

        await b.swarmlet("leave", "--force")
        await b.docker("network", "connect", "bridge", "app")
        for name in ("front", "back"):
            await b.docker("network", "disconnect", name, "app")
        assert list((await b.inspect("app"))["NetworkSettings"]["Networks"]) == ["bridge"]
        await b.docker("restart", "app")
