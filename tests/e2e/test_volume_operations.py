"""Moves and conversions go on without their command and their leader, and can be given up."""

from __future__ import annotations

import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]

#: Each row is confirmed outside the volume. The task ends only while /out/may-stop exists.
WRITER = (
    'trap stop=1 TERM; until [ -n "$stop" -a -e /out/may-stop ]; do '
    "echo $HOSTNAME >> /data/rows; echo $HOSTNAME >> /out/rows; sleep 0.1; done"
)


class Database:
    """The service db with the volume data, which begins on h2."""

    def __init__(self, s: Swarm) -> None:
        self.swarm, self.outside = s, Path(s.lab.folder) / "confirmed"
        self.table = os.urandom(1_000_000)

    async def create(self) -> None:
        s, h2 = self.swarm, self.swarm.hosts[1]
        self.outside.mkdir()
        await h2.run("swarmlet", "volume", "create", "data")
        (h2.state_dir / "volumes/data/_data/table").write_bytes(self.table)
        await s.create(
            "db",
            *("--mount", "source=data,target=/data", "--stop-grace-period", "5m"),
            *(
                "--mount",
                f"type=bind,source={self.outside},target=/out",
                "--movable-mounts",
                "/out",
            ),
            command=("sh", "-c", WRITER),
        )

    async def get(self, path: str) -> Any:
        answer = await self.swarm.first.api("GET", path)
        return json.loads(answer.body) if answer.status == 200 else None

    async def wait_for(self, until: Any) -> Any:
        """Return the newest operation once *until* accepts it."""
        rows = await eventually(
            lambda: self.get("/swarmlet/volume-operations"),
            until=lambda rows: rows and until(rows[-1]),
            within=120,
        )
        return rows[-1]

    async def start(self, *words: str) -> Any:
        """Start a command, and return it when it waits for the task to stop."""
        (self.outside / "may-stop").unlink(missing_ok=True)
        command = await self.swarm.first.popen("swarmlet", "volume", *words)
        await self.wait_for(lambda it: it["State"] == "running" and "stopping" in str(it["Notes"]))
        return command

    async def kill_leader(self) -> None:
        nodes = await self.swarm.nodes()
        leader = next(h for h in self.swarm.hosts if nodes[h.name]["ManagerStatus"].get("Leader"))
        await leader.stop_daemon(signal.SIGKILL)
        await leader.start_daemon()
        await leader.wait_ready()

    def let_stop(self) -> None:
        (self.outside / "may-stop").touch()

    async def check(self, state: str, host: Host, *, copies: int = 0) -> None:
        """The service runs on *host* with all its rows, and no other volume is left."""
        self.let_stop()
        ended = await self.wait_for(lambda it: it["State"] not in ("running", "cancelling"))
        assert (ended["State"], ended["Error"]) == (state, "")
        await self.swarm.wait_running("db", 1)
        assert await self.swarm.hosts_of("db") == [host.name]
        listed = (await self.get("/swarmlet/nodes/volumes"))["Volumes"]
        found = [(row["Name"], row["Node"], len(row.get("Copies", ()))) for row in listed]
        assert found == [("data", host.name, copies)]
        confirmed = (self.outside / "rows").read_text()
        copy = "cp /v/table /v/rows /out/copy"
        mounts = "-v", "data:/v", "-v", f"{self.outside}/copy:/out/copy"
        await host.run("swarmlet", "run", "--rm", *mounts, "busybox", "sh", "-c", copy)
        assert (self.outside / "copy/table").read_bytes() == self.table
        assert (self.outside / "copy/rows").read_text().startswith(confirmed)


async def test_moves_and_conversions_are_interrupted() -> None:
    async with swarm(3, 0) as s:
        (h1, h2, h3), db = s.hosts, Database(s)
        await db.create()

        command = await db.start("move", "data", "h3")
        await command.kill()
        busy = await h1.run("swarmlet", "volume", "move", "data", "h1", check=False)
        assert "a move to node h3 is under way" in busy.stderr
        await h1.run("swarmlet", "volume", "move", "--cancel", "data", "h3")
        await db.check("cancelled", h2)

        replicate = "update", "--copies", "2", "--size", "64m", "data"
        command = await db.start(*replicate)
        command.send(signal.SIGINT)
        assert await command.wait() == 130
        await db.check("cancelled", h2)

        command = await db.start(*replicate)
        await db.kill_leader()
        await db.check("done", h2, copies=2)
        assert await command.wait() == 0

        command = await db.start("update", "--copies", "0", "data")
        await command.kill()
        await db.kill_leader()
        await db.check("done", h2)

        # The leader dies in the middle of the copy, which a slow link makes last.
        await s.lab.delay(h3, 0.01, bits=16e6)
        command = await db.start("move", "data", "h3")
        await command.kill()
        db.table = os.urandom(8_000_000)
        (h2.state_dir / "volumes/data/_data/table").write_bytes(db.table)
        db.let_stop()
        await db.wait_for(lambda it: it["Copied"])
        await db.kill_leader()
        await db.check("done", h3)
