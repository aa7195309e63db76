"""What is left to read of a task whose containers ended, and when nothing is."""

from __future__ import annotations

import json
import os
import re
from functools import partial
from pathlib import Path
from typing import Any

import msgpack
import pytest

from tests.e2e.cluster import STOPS_SOON, WAITS_FOR_NODE, Swarm, swarm
from tests.lab import Host, eventually, hearing

pytestmark = pytest.mark.level5

UP = ("sh", "-c", "echo up; sleep 999")


async def test_each_end_is_listed_and_its_log_is_read_also_after_a_power_cut() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        words = ("-d", "--constraint", "node.hostname==h2", "--restart-delay", "1s")
        fails_twice = (
            "n=$(cat /seen/n 2>&- || echo 0); echo $((n + 1)) > /seen/n; echo life $n; "
            "[ $n -lt 2 ] && exit 3; exec sleep 1000"
        )
        create = ["service", "create", "--name", "web", "--mount", "source=seen,target=/seen"]
        create += [*words, *STOPS_SOON, *WAITS_FOR_NODE, "busybox", "sh", "-c", fails_twice]
        await h1.run("swarmlet", *create)

        async def past() -> list[dict[str, Any]]:
            rows = sorted(await s.tasks("web"), key=lambda row: str(row["CreatedAt"]))
            return [row for row in rows if row["DesiredState"] == "shutdown"]

        async def log_of(name: str) -> list[str]:
            done = await h1.run("swarmlet", "service", "logs", "--raw", name)
            return [line for line in done.stdout.splitlines() if "life" in line]

        await s.wait_running("web", 1)
        await eventually(past, until=lambda rows: len(rows) == 2)
        codes = [row["Status"]["ContainerStatus"]["ExitCode"] for row in await past()]
        assert codes == [3, 3]
        listed = (await h1.run("docker", "service", "ps", "--no-trunc", "web")).stdout
        assert listed.count("task: non-zero exit (3); last log line: life") == 2, listed
        await eventually(lambda: log_of("web"), until=lambda log: len(log) == 3)
        (image,) = json.loads((await h2.api("GET", "/images/json")).body)
        assert image["Swarmlet"]["UsedBy"] == ["web.1"]
        await h2.reboot()
        await h2.start_daemon()
        await h2.wait_ready()
        rows = await eventually(past, until=lambda rows: len(rows) == 3, within=60)
        for number, row in enumerate(rows):
            assert await log_of(row["ID"][:12]) == [f"life {number}"]
        assert "went down" in rows[2]["Status"]["Err"]
        await eventually(
            lambda: log_of("web"),
            until=lambda log: log == [f"life {number}" for number in range(4)],
        )

        # Who has rolled back reads what the bad version wrote, all of it.
        quick = "swarmlet", "service", "update", "--quiet", "--update-monitor", "100ms"
        await h1.run(*quick, "--args", "sh -c 'seq 100 | sed s/^/life/; exec sleep 1000'", "web")
        (bad,) = await s.running("web")
        await h1.run("swarmlet", "service", "rollback", "--quiet", "web")
        await eventually(lambda: log_of("web"), until=lambda log: "life 4" in log)
        assert len(await log_of(bad["ID"])) == 100
        await h1.run("swarmlet", "service", "rm", "web")
        folder = h2.state_dir / "containers"
        await eventually(lambda: listing(str(folder)), until=lambda names: not names)


async def test_a_task_that_is_kept_for_its_log_keeps_neither_image_nor_volume() -> None:
    async with swarm(1, 0) as s:
        run = s.first.run
        for version in "123":
            recipe = f"FROM busybox\nRUN echo {version} > /v\nCMD cat /v; exec sleep 999\n"
            await run("swarmlet", "build", "--quiet", "--tag", f"app:{version}", "-", stdin=recipe)
        quick = "--quiet", "--no-resolve-image", "--update-monitor", "100ms", *STOPS_SOON
        await run(
            "swarmlet", "service", "create", *quick, "--name=web", "--mount=target=/d", "app:1"
        )
        for version in "23":
            await run("swarmlet", "service", "update", *quick, "--image", f"app:{version}", "web")

        async def pruned() -> list[str]:
            await run("docker", "image", "prune", "--all", "--force")
            return sorted((await run("docker", "images", "--format", "{{.Tag}}")).stdout.split())

        await eventually(pruned, until=lambda tags: tags == ["2", "3"])
        volumes = partial(run, "docker", "volume", "ls", "--quiet")
        await eventually(volumes, until=lambda done: len(done.stdout.split()) == 1)
        refused = await run("docker", "rmi", "app:2", check=False)
        assert "previous version" in refused.stderr, "to remove its container would not help"
        await s.first.stop_daemon()
        await s.first.start_daemon()
        await s.first.wait_ready()
        listed = partial(run, "docker", "ps", "--all", "--format", "{{.Image}} {{.ID}}")
        rows = await eventually(listed, until=lambda done: done.stdout.count("app:") == 3)
        for row in rows.stdout.splitlines():
            image, container = row.split()
            assert (await run("docker", "logs", container)).stdout == f"{image[-1]}\n"


async def test_a_failure_can_be_read_after_scaling_to_0_and_holds_no_port_or_volume() -> None:
    async with swarm(1, 0) as s:
        run = s.first.run
        options = "-d", "--restart-condition=none", "--mount=source=data,target=/d"
        port = "--publish=mode=host,published=8080,target=80"
        await s.create("web", *options, port, command=("sh", "-c", "seq 20; exit 3"))
        listed = partial(run, "docker", "service", "ps", "--no-trunc", "web")
        await eventually(listed, until=lambda done: "non-zero exit (3)" in done.stdout)
        await eventually(lambda: run("docker", "run", "--rm", "-p8080:80", "busybox", "true"))
        await run("docker", "service", "scale", "web=0")
        await eventually(lambda: run("docker", "volume", "rm", "data"))
        (task,) = await s.tasks("web")
        assert (task["DesiredState"], task["Status"]["State"]) == ("shutdown", "failed")
        log = await run("docker", "service", "logs", "--raw", "web")
        assert log.stdout.split() == [str(number + 1) for number in range(20)]
        await run("swarmlet", "service", "rm", "web")
        folder = s.first.state_dir / "containers"
        await eventually(lambda: listing(str(folder)), until=lambda names: not names)


async def listing(folder: str) -> list[str]:
    return os.listdir(folder)


async def check_without_copy(host: Host, name: str, options: tuple[str, ...]) -> None:
    """Only the server and who is attached get the output."""
    options = (*options, "--name", name, "--log-opt", "cache-disabled=true")
    id_ = (await host.run("docker", "create", *options, "busybox", "echo", "up")).stdout.strip()
    before = await host.run("docker", "logs", name, check=False)
    assert (await host.run("docker", "start", "--attach", name)).stdout == "up\n"
    for refused in (before, await host.run("swarmlet", "logs", name, check=False)):
        assert "configured logging driver does not support reading" in refused.stderr
    assert (await host.run("find", str(host.state_dir), "-name", f"{id_}-json.log*")).stdout == ""


async def check_log_servers(s: Swarm, folder: Path) -> None:
    """Two containers and a task, each with a server of its own."""
    host, options = s.first, {}
    for driver, protocol, port in (
        ("gelf", "udp", 12201),
        ("fluentd", "tcp", 24224),
        ("syslog", "tcp", 514),
    ):
        await host.popen(
            "python", "-P", hearing.__file__, protocol, str(port), str(folder / driver)
        )
        await eventually((folder / driver).exists)
        address = f"{driver}-address={protocol}://127.0.0.1:{port}"
        options[driver] = ("--log-driver", driver, "--log-opt", address, "--log-opt", "tag=shop")
    await host.run("docker", "run", "--name", "gelf", *options["gelf"], "busybox", "echo", "up")
    assert (await host.run("docker", "logs", "gelf")).stdout == "up\n"
    await check_without_copy(host, "syslog", options["syslog"])
    of_task = *options["fluentd"], "--log-opt", "tag={{.ImageFullID}}"
    await s.create("far", "-d", "--constraint", "node.hostname==h1", *of_task, command=UP)

    async def heard(driver: str, end: bytes) -> bytes:
        return await eventually((folder / driver).read_bytes, until=lambda data: data.endswith(end))

    entry = json.loads(await heard("gelf", b"}"))
    assert (entry["short_message"], entry["_container_name"], entry["_tag"]) == (
        "up",
        "gelf",
        "shop",
    )
    created = await host.run("docker", "inspect", "-f", "{{.Created}}", "gelf")
    assert (entry["_command"], entry["_created"]) == ("echo up", created.stdout.strip())
    assert re.fullmatch(rb"<30>.* shop\[\d+\]: up\n", await heard("syslog", b"\n"))
    tag, _, record = msgpack.unpackb(await heard("fluentd", b"up"))
    assert (record["log"], record["source"]) == ("up", "stdout")
    assert record["container_name"].startswith("/far.1.")
    shown = await host.run(
        "docker", "inspect", "-f", "{{.Id}} {{.Image}}", record["container_name"]
    )
    assert shown.stdout.split() == [record["container_id"], tag]


async def test_logs_have_the_details_and_reach_the_servers_that_their_options_name(
    tmp_path: Path,
) -> None:
    async with swarm(1, 1) as s:
        options = ("--log-driver", "json-file", "--log-opt", "env=SITE", "--env", "SITE=hall 2")
        await s.create("web", "--mode", "global", *options, command=UP)
        logs = partial(s.first.run, "swarmlet", "service", "logs", "--raw", "web")
        await eventually(logs, until=lambda done: done.stdout == "up\nup\n")
        for client in ("docker", "swarmlet"):
            shown = (await s.first.run(client, "service", "logs", "--details", "web")).stdout
            assert ["SITE=hall 2" in line for line in shown.splitlines()] == [True, True], shown
        await check_log_servers(s, tmp_path)
