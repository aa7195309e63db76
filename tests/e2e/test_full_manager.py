"""A manager whose log is on a small file system: it accepts deletions, and gets the space back."""

from __future__ import annotations

import base64
import itertools
import json
import os

import pytest

from tests.e2e.cluster import swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

DISK_MIB = 48
NAMES = (f"c{number}" for number in itertools.count())


async def create(host: Host, size: int) -> str:
    """Create a config, and return why that was refused; "" if it was not."""
    spec = {"Name": next(NAMES), "Data": base64.b64encode(os.urandom(size)).decode()}
    answer = await host.api("POST", "/configs/create", json.dumps(spec).encode())
    return "" if answer.status == 201 else answer.body.decode()


async def fill(host: Host) -> None:
    """Create configs until not even a small one is accepted."""
    for _ in range(200):
        refusal = await create(host, 900_000) and await create(host, 20_000)
        if refusal:
            break
    assert "is full; free space there" in refusal


async def remove_all(host: Host) -> None:
    ids = (await host.run("swarmlet", "config", "ls", "-q")).stdout.split()
    await host.run("swarmlet", "config", "rm", *ids)


async def test_a_manager_with_a_full_disk_accepts_deletions_and_gets_its_space_back() -> None:
    async with swarm(1, 0, image=False) as s:
        h1 = s.first
        log = h1.state_dir / "raft"
        await h1.stop_daemon()
        script = f"mount -t tmpfs -o size={DISK_MIB}m,mode=700 none /mnt && cp -a {log}/. /mnt/"
        await h1.run("sh", "-c", f"{script} && mount --move /mnt {log}")
        await h1.start_daemon()
        await h1.wait_ready()
        await eventually(lambda: create(h1, 1), until=lambda refusal: not refusal)

        async def free_mib() -> int:
            return int((await h1.run("df", "-m", "--output=avail", str(log))).stdout.split()[1])

        # The log itself fills the disk. What was accepted survives a restart.
        await fill(h1)
        stored = (await h1.run("swarmlet", "config", "ls", "-q")).stdout
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        listing = ("swarmlet", "config", "ls", "-q")
        await eventually(lambda: h1.run(*listing, check=False), until=lambda x: x.stdout == stored)
        await remove_all(h1)
        await eventually(free_mib, until=lambda free: free >= DISK_MIB // 3)
        await eventually(lambda: create(h1, 900_000), until=lambda refusal: not refusal)

        # Another program takes all that is left, and after that whatever becomes free.
        for _ in range(4):
            await eventually(lambda: create(h1, 900_000), until=lambda refusal: not refusal)
        hog = await h1.popen(
            "sh", "-c", f"while :; do cat /dev/zero >> {log}/hog 2>/dev/null; sleep 0.05; done"
        )
        await eventually(free_mib, until=lambda free: free == 0)
        await fill(h1)
        # It has its name there once it has reported its disk, as every manager does.
        await eventually(lambda: create(h1, 900_000), until=lambda text: "manager h1" in text)
        await remove_all(h1)
        await hog.kill()
        await h1.run("rm", f"{log}/hog")
        await eventually(lambda: create(h1, 900_000), until=lambda refusal: not refusal)
