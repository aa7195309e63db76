"""The volumes of all nodes, as a manager lists, copies and removes them."""

from __future__ import annotations

import os
import signal
import struct
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.lab import Completed, eventually

pytestmark = pytest.mark.level5

FORMAT = "{{.Name}}|{{.Node}}|{{.Size}}|{{.InUse}}|{{.Services}}|{{.Status}}"
#: In the kernel's format: the owner, user 70, the group, the mask and others.
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 5, 70, 4, 5, -1, 16, 5, -1, 32, 0, -1)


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


async def test_a_volume_moves_with_its_service_and_loses_nothing() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        old, new = (host.state_dir / "volumes/orders/_data" for host in (h2, h1))

        async def swarmlet(*words: str, check: bool = True) -> Completed:
            return await h1.run("swarmlet", *words, check=check)

        async def status() -> str:
            return (await swarmlet("service", "ls", "--format", "{{.Replicas}} {{.Status}}")).stdout

        # Each row is confirmed outside the volume after it was written.
        outside = Path(s.lab.folder) / "confirmed"
        outside.mkdir()
        write = "echo $HOSTNAME >> /data/rows; echo $HOSTNAME >> /out/rows; sleep 0.05"
        loop = f'trap stop=1 TERM; while [ -z "$stop" ]; do {write}; done'
        await swarmlet("node", "update", "--availability", "pause", "h1")
        await h2.run("swarmlet", "volume", "create", "--label", "site=north", "orders")
        await s.create(
            "db",
            *("--mount", "source=orders,target=/data"),
            *("--mount", f"type=bind,source={outside},target=/out", "--movable-mounts", "/out"),
            command=("sh", "-c", loop),
        )
        (old / "big").write_bytes(big := os.urandom(20_000_000))
        os.setxattr(old / "big", "user.kind", b"table")
        os.link(old / "big", old / "hard")
        (old / "soft").symlink_to("big")
        for path in (old, old / "big"):
            os.chown(path, 70, 71)
            path.chmod(0o2750)
        os.setxattr(old, "system.posix_acl_default", ACL)

        async def refusal(name: str = "orders") -> str:
            return (await swarmlet("volume", "move", name, "h1", check=False)).stderr

        assert "availability pause" in await refusal()
        await swarmlet("node", "update", "--availability", "active", "h1")
        await swarmlet("volume", "create", "orders")
        assert "has a volume orders already" in await refusal()
        await swarmlet("volume", "rm", "orders")
        await h2.run(
            "swarmlet", "volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "ram"
        )
        assert "has a type or a device" in await refusal("ram")
        await h2.run("swarmlet", "volume", "rm", "ram")
        await h2.run("swarmlet", "create", "--name", "own", "-v", "orders:/x", "busybox", "true")
        assert "containers outside services" in await refusal()
        await h2.run("swarmlet", "rm", "own")

        moved = await swarmlet("volume", "move", "orders", "h1")
        assert not old.exists(), moved.stderr
        await eventually(status, until=lambda text: text.strip() == "1/1")
        await eventually(lambda: len(set((new / "rows").read_text().split())) == 2)
        confirmed = (outside / "rows").read_text()
        assert (new / "rows").read_text().startswith(confirmed)
        assert (new / "soft").read_bytes() == big
        assert (new / "soft").is_symlink()
        assert os.getxattr(new, "system.posix_acl_default") == ACL
        assert (new / "hard").samefile(new / "big")
        assert os.getxattr(new / "big", "user.kind") == b"table"
        for found in (new.stat(), (new / "big").stat()):
            assert (found.st_uid, found.st_gid, found.st_mode & 0o7777) == (70, 71, 0o2750)
        listed = await swarmlet("volume", "ls", "--all-nodes", "--format", "{{.Node}} {{.Labels}}")
        assert listed.stdout == "h1 site=north\n"

        # And back at once, to a worker that may still remember the replica.
        await swarmlet("volume", "move", "orders", "h2")
        await eventually(lambda: len(set((old / "rows").read_text().split())) == 3)
        confirmed = (outside / "rows").read_text()
        assert (old / "rows").read_text().startswith(confirmed)
        assert not new.exists()
