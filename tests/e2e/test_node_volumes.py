"""The volumes of all nodes, as a manager lists, copies and removes them."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.lab import Completed, eventually

pytestmark = pytest.mark.level5

FORMAT = "{{.Name}}|{{.Node}}|{{.Size}}|{{.InUse}}|{{.Services}}|{{.Status}}"


async def test_a_manager_reaches_the_volumes_of_every_node() -> None:
    async with swarm(1, 2) as s:
        h1, h2, h3 = s.hosts
        folder = Path(s.lab.folder) / "archives"
        folder.mkdir()
        archive = str(folder / "orders.tar")

        async def volume(*words: str, check: bool = True) -> Completed:
            return await h1.run("swarmlet", "volume", *words, check=check)

        async def listed() -> list[str]:
            return (await volume("ls", "--all-nodes", "--format", FORMAT)).stdout.splitlines()

        mount = "source=orders,target=/data"
        await s.create("db", "--mount", mount, "--constraint", "node.hostname==h2")
        rows = os.urandom(20_000_000)  # more than the sockets on the way can hold
        (h2.state_dir / "volumes/orders/_data/rows").write_bytes(rows)
        assert await listed() == ["orders|h2|20MB|yes|db|"]
        assert (await volume("ls", "-q")).stdout == ""

        await volume("backup", "--node", "h2", "orders", "--output", archive)
        await volume("restore", "--node", "h3", "orders", archive)
        assert (h3.state_dir / "volumes/orders/_data/rows").read_bytes() == rows
        assert await listed() == ["orders|h2|20MB|yes|db|", "orders|h3|20MB|no||"]
        again = await volume("restore", "--node", "h3", "orders", archive, check=False)
        assert "node h3: volume orders holds files already" in again.stderr
        shown = await volume("inspect", "--node", "h3", "--format", "{{.Mountpoint}}", "orders")
        assert shown.stdout.strip() == str(h3.state_dir / "volumes/orders/_data")

        refused = await h2.run("swarmlet", "volume", "rm", "--node", "h3", "orders", check=False)
        assert "not a swarm manager" in refused.stderr
        assert "is in use" in (await volume("rm", "--node", "h2", "orders", check=False)).stderr
        assert (await volume("rm", "--node", "", "orders", check=False)).code == 2
        await volume("rm", "--node", "h3", "orders")
        assert (await volume("ls", "--node", "h3", "-q")).stdout == ""

        # The node dies in the middle of a copy to another node: neither end reports success.
        copy = (
            "{ swarmlet volume backup --node h2 orders -o -; echo backup $? >&2; } | "
            f"{{ dd bs=64k count=4 iflag=fullblock; cat {folder}/go; cat; }} | "
            "swarmlet volume restore --node h3 half -; echo restore $? >&2"
        )
        os.mkfifo(folder / "go")

        async def kill_the_source() -> None:
            await eventually((h3.state_dir / "volumes/half").exists)
            await h2.stop_daemon(signal.SIGKILL)
            await h1.run("sh", "-c", f": > {folder}/go")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill_the_source)
            said = (await h1.run("sh", "-c", copy)).stderr
        assert {"backup 1", "restore 1"} <= set(said.splitlines()), said
        assert not (h3.state_dir / "volumes/half").exists()

        await h2.kill()
        await eventually(listed, until=lambda found: found == ["orders|h2|N/A|N/A|db|node down"])
        assert "node h2 is down" in (await volume("ls", "--all-nodes", "-q")).stderr
        lost = await volume("backup", "--node", "h2", "orders", "-o", f"{folder}/x", check=False)
        assert "node h2 is down" in lost.stderr
        assert sorted(path.name for path in folder.iterdir()) == ["go", "orders.tar"]
