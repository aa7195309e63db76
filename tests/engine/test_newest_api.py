"""What Docker's API has gained since 1.50, asked for as its clients ask."""

from __future__ import annotations

import json
import time
from functools import partial
from typing import Any
from urllib.parse import quote

import pytest

from tests.e2e.cluster import swarm
from tests.engine.box import Box, box
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5


async def get(host: Host, target: str) -> Any:
    answer = await host.api("GET", target)
    assert answer.status == 200, answer.body
    return json.loads(answer.body)


async def counts(host: Host, network: str) -> dict[str, tuple[int, int]]:
    subnets = (await get(host, f"/v1.57/networks/{network}"))["Status"]["IPAM"]["Subnets"]
    return {name: (one["IPsInUse"], one["DynamicIPsAvailable"]) for name, one in subnets.items()}


async def check_umask(b: Box) -> None:
    check = ("--health-cmd", "umask", "--health-interval", "100ms", "--annotation", "team=web")
    for runtime in ("swarmlet", "crun"):
        options = ("-d", "--name", runtime, "--runtime", runtime, "--umask", "027", *check)
        await b.swarmlet("run", *options, "busybox", "sh", "-c", "umask; exec sleep 1000")
        assert await b.out("exec", "-u", "1000", runtime, "sh", "-c", "umask") == "0027"
        found = await eventually(
            partial(b.inspect, runtime), until=lambda c: c["State"]["Health"]["Log"]
        )
        assert found["State"]["Health"]["Log"][0]["Output"].strip() == "0027"
        said = await eventually(partial(b.out, "logs", runtime))
        assert (found["HostConfig"]["Umask"], said) == (0o27, "0027")
    run = ("run", "--rm", "--umask")
    assert (await b.swarmlet(*run, "0", "busybox", "sh", "-c", "umask")).stdout == "0000\n"
    assert "not a umask" in (await b.swarmlet(*run, "1777", "busybox", "true", check=False)).stderr


async def check_events(b: Box) -> None:
    await b.docker("restart", "-t", "0", "crun")
    await b.docker("stop", "-t", "0", "crun")
    filters = quote(json.dumps({"event": ["die"], "container": ["crun"]}))

    async def read(version: str, accept: str) -> tuple[str, list[str]]:
        url = f"http://d/v{version}/events?since=1&until={time.time()}&filters={filters}"
        curl = (
            "curl",
            "-s",
            "--unix-socket",
            f"{b.host.run_dir}/swarmlet.sock",
            "-w",
            "%{content_type}",
        )
        said = await b.host.run(*curl, "-H", f"Accept: {accept}", url)
        *lines, form = said.stdout.split("\n")
        return form, lines

    def restarting(lines: list[str]) -> list[str | None]:
        return [json.loads(line)["Actor"]["Attributes"].get("restarting") for line in lines]

    form, lines = await read("1.57", "text/html, application/json-seq;q=0.9")
    assert (form, {line[0] for line in lines}) == ("application/json-seq", {"\x1e"})
    assert restarting([line[1:] for line in lines]) == ["true", None]
    form, lines = await read("1.50", "*/*")
    assert (form, restarting(lines)) == ("application/json", [None, None])


async def check_disk(b: Box) -> None:
    await b.docker("run", "--name", "writer", "-v", "data:/d", "busybox", "cp", "/bin/sh", "/d")
    new = await get(b.host, "/v1.57/system/df")
    assert new["ImageUsage"]["TotalSize"] == new["LayersSize"] > 0
    assert (new["ContainerUsage"]["TotalCount"], new["ContainerUsage"]["ActiveCount"]) == (3, 1)
    size = new["Volumes"][0]["UsageData"]["Size"]
    await b.docker("rm", "writer")
    verbose = await get(b.host, "/v1.52/system/df?type=volume&verbose=1")
    assert [volume["Name"] for volume in verbose["VolumeUsage"].pop("Items")] == ["data"]
    sums = {"TotalCount": 1, "ActiveCount": 0, "TotalSize": size, "Reclaimable": size}
    assert verbose == {"VolumeUsage": sums}


async def test_of_one_host() -> None:
    async with box() as b:
        await check_umask(b)
        await check_events(b)
        await check_disk(b)
        subnets = (
            "--subnet",
            "10.9.0.0/24",
            "--ip-range",
            "10.9.0.128/25",
            "--gateway",
            "10.9.0.1",
        )
        await b.docker("network", "create", *subnets, "--ipv6", "--subnet", "fd09::/48", "yard")
        await b.docker("run", "-d", "--network", "yard", "busybox", "sleep", "1000")
        found = await counts(b.host, "yard")
        assert found == {"10.9.0.0/24": (4, 126), "fd09::/48": (3, 2**64 - 1)}

        filters = quote(json.dumps({"annotation": ["team=web"]}))
        (row,) = await get(b.host, f"/v1.57/containers/json?filters={filters}")
        assert (row["Names"], row["Health"]["Status"]) == (["/swarmlet"], "healthy")
        assert await get(b.host, "/v1.57/images/busybox/attestations") == []
        assert (await b.host.api("GET", "/v1.57/images/nosuch/attestations")).status == 404


async def test_of_a_swarm() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        subnets = ("--subnet", "10.9.0.0/24", "--ipv6", "--subnet", "fd09::/104")
        await h1.run("docker", "network", "create", "-d", "overlay", *subnets, "shop")
        await s.create("web", "--network", "shop", "--replicas", "2")
        # The subnet's own address, broadcast where there is one, gateway, virtual IP, two tasks.
        assert await counts(h2, "shop") == {"10.9.0.0/24": (6, 250), "fd09::/104": (5, 2**24 - 5)}

        await h1.run("docker", "tag", "busybox", "localhost/box")

        async def create(name: str, **resources: Any) -> tuple[Any, Any]:
            task = {"ContainerSpec": {"Image": "localhost/box"}, "Resources": resources}
            spec = {"Name": name, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 0}}}
            made = await h1.api("POST", "/v1.57/services/create", json.dumps(spec).encode())
            shown = (await get(h1, f"/services/{name}"))["Spec"]["TaskTemplate"]["Resources"]
            return json.loads(made.body)["Warnings"], shown.get("SwapBytes")

        assert await create("a", MemorySwappiness=0, Limits={"MemoryBytes": 1 << 26}) == (None, 0)
        (warning,), swap = await create("b", MemorySwappiness=60)
        assert (warning.startswith("MemorySwappiness discarded"), swap) == (True, None)
