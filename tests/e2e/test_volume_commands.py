"""What users type for replicated volumes, on real daemons."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Completed, Host, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]

COPIES = ("--opt", "copies=2", "--opt", "size=64m")


class Shell:
    def __init__(self, s: Swarm, host: Host) -> None:
        self.swarm, self.host = s, host

    async def __call__(self, *words: str) -> Completed:
        return await self.host.run("swarmlet", *words)

    async def refusal(self, *words: str) -> str:
        said = await self.host.run("swarmlet", *words, check=False)
        assert said.code, said
        return said.stderr

    async def status(self, name: str) -> Any:
        return json.loads((await self("volume", "inspect", name)).stdout)[0]["Status"]

    async def healthy(self, name: str) -> Any:
        return await eventually(
            lambda: self.status(name), until=lambda it: it["Health"] == "healthy", within=60
        )

    async def listed(self, form: str) -> list[str]:
        return (await self("volume", "ls", "--all-nodes", "--format", form)).stdout.splitlines()

    async def node_of(self, service: str) -> str:
        await self.swarm.wait_running(service, 1, on=self.host)
        wanted = ("--filter", "desired-state=running", "--format", "{{.Node}}")
        return (await self("service", "ps", service, *wanted)).stdout.strip()


async def sum_of(host: Host, volume: str) -> str:
    said = await host.run(
        "swarmlet", "run", "--rm", "-v", f"{volume}:/v", "busybox", "md5sum", "/v/rows"
    )
    return said.stdout


async def test_a_volume_is_converted_moved_and_promoted() -> None:
    async with swarm(1, 2) as s:
        h1, h2, h3 = s.hosts
        hosts, run = {"h1": h1, "h2": h2, "h3": h3}, Shell(s, h1)

        assert "needs one" in await run.refusal("volume", "create", "--opt", "copies=2", "x")
        assert "on a manager" in await Shell(s, h2).refusal("volume", "create", *COPIES, "x")
        await h2.run("swarmlet", "volume", "create", "--label", "site=north", "data")
        (h2.state_dir / "volumes/data/_data/rows").write_bytes(os.urandom(3_000_000))
        rows = await sum_of(h2, "data")
        assert "plain volume on node h2" in await run.refusal("volume", "create", *COPIES, "data")

        # The swarm's default takes new names only.
        await run("update", "--volume-copies", "2", "--volume-size", "32m")
        await s.create(
            "db", "--mount", "source=data,target=/data", "--constraint", "node.hostname==h2"
        )
        await s.create("app", "--mount", "source=files,target=/data")
        await run("service", "update", "--constraint-rm", "node.hostname==h2", "db")
        assert await run.listed("{{.Name}} {{.Health}}") == ["data ", "files healthy"]
        await run("volume", "prune", "--all", "--force")
        assert "in use by service app" in await run.refusal("volume", "rm", "files")
        await run("service", "rm", "app")
        assert (await run("volume", "ls", "-q")).stdout == "files\n"
        await run("volume", "rm", "files")

        await run("volume", "update", "--copies", "2", "--size", "64m", "data")
        assert await run.node_of("db") == "h2"
        assert await run.listed("{{.Name}} {{.Labels}} {{.Health}}") == ["data site=north healthy"]
        assert "cannot shrink" in await run.refusal("volume", "update", "--size", "32m", "data")

        (spare,) = hosts.keys() - {one["Node"] for one in (await run.status("data"))["Copies"]}
        await run("volume", "move", "data", spare)
        assert await run.node_of("db") == spare
        assert await sum_of(hosts[spare], "data") == rows
        await run("volume", "move", "data", "h2")

        await run("volume", "update", "--copies", "0", "data")
        assert await run.node_of("db") == "h2"
        assert await run.listed("{{.Name}} {{.Node}} {{.Health}}") == ["data h2 "]
        assert await sum_of(h2, "data") == rows

        # A drain takes all the plain volumes of a replica along.
        await run("update", "--volume-copies", "0")
        await run("service", "update", "--mount-add", "source=wal,target=/wal", "db")
        await eventually(
            lambda: run("service", "inspect", "db"), until=lambda it: it.stdout.count('"wal"') > 1
        )
        await run("node", "update", "--availability", "pause", "h1")
        await run("node", "update", "--availability", "drain", "--move-volumes", "h2")
        assert await run.node_of("db") == "h3"
        assert await run.listed("{{.Name}} {{.Node}}") == ["data h3", "wal h3"]
        assert await sum_of(h3, "data") == rows

        await run("node", "update", "--availability", "active", "h1")
        await run("service", "update", "--mount-rm", "/wal", "db")
        await run("volume", "rm", "--node", "h3", "wal")
        await run(
            "volume", "update", "--copies", "2", "--size", "64m", "--failover", "manual", "data"
        )
        assert await run.node_of("db") == "h3"
        await run.healthy("data")
        await h3.kill()
        await eventually(
            lambda: run("service", "ls"), until=lambda it: "volume promote" in it.stdout, within=60
        )
        assert "this would lose" in await run.refusal("volume", "promote", "data", "h1")
        await run("volume", "promote", "--force", "data", "h1")
        assert await run.node_of("db") == "h1"
        assert await sum_of(h1, "data") == rows


@pytest.mark.skipif(shutil.which("restic") is None, reason="needs restic")
async def test_a_stack_with_a_replicated_volume_comes_back_from_a_backup() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        run, folder = Shell(s, h1), Path(s.lab.folder) / "backups"
        folder.mkdir()
        (folder / "password").write_text("correct horse battery\n")
        (file := folder / "compose.yaml").write_text(
            "services:\n"
            "  db: {image: busybox, init: true, command: sleep 1d, volumes: ['data:/data']}\n"
            "volumes: {data: {driver_opts: {copies: 2, size: 32m}}}\n"
        )
        said = await run("stack", "deploy", "-c", str(file), "shop")
        assert "bound" not in said.stdout + said.stderr
        writer = h1 if await run.node_of("shop_db") == "h1" else h2
        fill = ("-v", "shop_data:/v", "busybox", "sh", "-c", "head -c 99999 /dev/urandom > /v/rows")
        await writer.run("swarmlet", "run", "--rm", *fill)
        rows = await sum_of(writer, "shop_data")
        file.write_text(file.read_text().replace("copies: 2", "copies: 1"))
        await run("stack", "deploy", "-c", str(file), "shop")
        await eventually(lambda: run.status("shop_data"), until=lambda it: len(it["Copies"]) == 1)

        password = ("--password-file", str(folder / "password"))
        await run("backup", "schedule", "--to", str(folder / "r"), *password, "--allow-root-disk")
        await eventually(
            lambda: run.status("shop_data"), until=lambda it: it["LastBackup"], within=90
        )
        await run("image", "save", "--output", str(folder / "image.tar"), "busybox")
        await h1.kill()
        await h2.kill()
        new = await s.lab.add_host()
        await new.start_daemon()
        await new.wait_ready()
        run = Shell(s, new)
        await run("image", "load", "--input", str(folder / "image.tar"))
        await run(
            "backup", "restore-site", "--from", str(folder / "r"), *password, "--replace-nodes"
        )
        await run.node_of("shop_db")
        assert await sum_of(new, "shop_data") == rows
        assert await run.listed("{{.Name}} {{.Health}}") == ["shop_data healthy"]


async def test_one_of_two_hosts_takes_over_at_an_operators_word() -> None:
    async with swarm(2, 0) as s:
        h1, h2 = s.hosts
        run, file = Shell(s, h2), Path(s.lab.folder) / "compose.yaml"
        file.write_text(
            "services:\n"
            "  db: {image: busybox, init: true, command: sleep 1d, volumes: ['data:/data']}\n"
            "volumes: {data: {external: true}}\n"
        )
        await h1.run("swarmlet", "volume", "create", *COPIES, "--opt", "failover=manual", "data")
        await run("stack", "deploy", "-c", str(file), "shop")
        assert await run.node_of("shop_db") == "h1"
        await run("exec", "shop_db", "sh", "-c", "echo 1 > /data/rows; sync /data/rows /data")
        rows = await sum_of(h1, "data")
        await h2.run("swarmlet", "run", "--rm", "busybox", "true")  # which fetches the image
        await h1.kill()
        await eventually(lambda: h2.run("swarmlet", "recover", "--yes", check=False), within=60)
        promote = ("volume", "promote", "data", "self")
        await eventually(lambda: run.refusal(*promote), until=lambda it: "this would lose" in it)
        await run(*promote, "--force")
        await eventually(lambda: run.node_of("shop_db"), until=lambda node: node == "h2", within=90)
        assert await sum_of(h2, "data") == rows
        await h1.boot()
        await h1.start_daemon()
        assert (await run.healthy("data"))["Node"] == "h2"
