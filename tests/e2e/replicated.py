"""Two hosts and a witness with databases on a replicated volume, and what may happen to them.

The state directory of each host is a file system of its own, which a power cut shuts down without
a flush. So what was not flushed is really lost, also of the Raft log and the assignment.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
import struct
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from swarmlet.engine.volumes.diskhelper import EXT4_IOC_SHUTDOWN
from swarmlet.runtime.mounttable import mounts_in, read_mountinfo
from tests.e2e.cluster import CLEAR_TEXT, Swarm, a_few_at_once
from tests.lab import Host, Lab, eventually

EXT4_GOING_FLAGS_NOLOGFLUSH = 2
DISK_BYTES = 2 << 30
#: Debian's PostgreSQL, if it is installed. SQLite is always used.
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
DATABASES = ("sqlite", "postgres") if POSTGRES else ("sqlite",)
#: Each database commits rows for ever, and appends the key of each to a file outside of the volume
#: once its commit has returned. The task ends at the first error.
LOAD = r"""
life=$(cat /proc/sys/kernel/random/uuid)
rows() {
    n=0
    while :; do
        for _ in 1 2 3 4 5; do
            n=$((n + 1))
            echo "insert into t values ('$life-$n'); select '$life-$n';"
        done
        /bin/busybox usleep 40000
    done
}
commit() {
    name=$1; shift
    echo >> /acks/$name
    { echo "create table if not exists t (k text primary key);"; rows; } | "$@" >> /acks/$name
    echo "$name has ended" >> /acks/errors
}
sqlite3 /data/sqlite.db 'pragma journal_mode=wal'
commit sqlite sqlite3 -bail -cmd 'pragma synchronous=full' \
    -cmd '.timeout 60000' /data/sqlite.db 2>> /acks/errors &
if [ -n "$PG" ]; then
    if [ ! -d /data/pg ]; then
        $PG/initdb -NU postgres /data/new && sync -f /data && mv /data/new /data/pg
    fi
    rm -f /data/pg/postmaster.pid
    $PG/postgres -D /data/pg -k /tmp -c listen_addresses= -c shared_buffers=16MB \
        -c max_wal_size=48MB -c min_wal_size=32MB -c client_min_messages=error &
    until $PG/pg_isready -q -h /tmp -U postgres; do /bin/busybox usleep 100000; done
    commit postgres $PG/psql -qAtX -h /tmp -U postgres -v ON_ERROR_STOP=1 2>> /acks/errors &
fi
wait
"""


class Site(Swarm):
    """h1 and h2 have the copies of the volume `data`, and h3 is the witness."""

    @property
    def boxes(self) -> list[Host]:
        return self.hosts[:2]

    @property
    def acks(self) -> Path:
        return self.lab.folder / "acks"

    def other(self, box: Host) -> Host:
        return next(one for one in self.boxes if one is not box)

    async def start(self, host: Host) -> None:
        """Mount the disk of a host that has booted, and start its daemon."""
        disk = host.folder / "disk"
        if not disk.exists():
            with disk.open("wb") as file:
                file.truncate(DISK_BYTES)
            await host.run("mke2fs", "-qt", "ext4", "-m", "0", str(disk))
        await host.run("mount", "-o", "loop,noinit_itable", str(disk), str(host.state_dir))
        await host.start_daemon()
        await host.wait_ready()

    async def power_on(self, *hosts: Host) -> None:
        async def one(host: Host) -> None:
            await host.boot()
            await self.start(host)

        await a_few_at_once(one, hosts)

    async def cut_power(self, *hosts: Host) -> None:
        for host in hosts:
            await host.network.silence(host.number)
            _signal((process.pid for process in host.processes()), signal.SIGSTOP)
        for host in hosts:
            root = os.open(host.outside(host.state_dir), os.O_RDONLY)
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
            os.close(root)
        await a_few_at_once(Host.kill, hosts)

    async def run_databases(self, *more: str) -> None:
        self.acks.mkdir(mode=0o777)
        self.acks.chmod(0o777)
        binds = [path for path in ("/usr", "/lib", "/lib64") if os.path.exists(path)]  # noqa: ASYNC240
        options = [f"--mount=type=bind,src={path},dst={path},readonly" for path in binds]
        options += [f"--mount=type=bind,src={self.acks},dst=/acks", "--mount=src=data,dst=/data"]
        options += ["--user", "nobody", "--env", f"PG={POSTGRES or ''}"]
        volume = "--mount=src=data,dst=/data,volume-opt=copies=2,volume-opt=size=256m"
        await self.create("first", volume, command=("sleep", "999"))
        await run_with_volume(self.writer(), "data", "chown nobody /data")
        await self.first.run("swarmlet", "service", "rm", "first")
        await eventually(self.writer().main_pids, until=lambda pids: not pids)
        await self.create("db", *options, *more, command=("sh", "-c", LOAD))
        await self.wait_for_commits()

    def writer(self) -> Host:
        """The one host that has the volume mounted."""
        found = [box for box in self.boxes if box.running and is_mounted(box)]
        assert len(found) == 1, f"it is mounted on {[box.name for box in found]}"
        return found[0]

    def acknowledged(self, database: str) -> set[str]:
        with suppress(FileNotFoundError):
            return set((self.acks / database).read_text().rpartition("\n")[0].split())
        return set()

    async def wait_for_commits(self, *databases: str) -> None:
        before = {name: len(self.acknowledged(name)) for name in databases or DATABASES}
        await eventually(
            lambda: [
                name for name, count in before.items() if len(self.acknowledged(name)) <= count
            ],
            until=lambda stalled: not stalled,
            within=240,
            every=0.1,
        )

    def errors(self) -> str:
        return (self.acks / "errors").read_text()

    async def container(self) -> str:
        (found,) = (await self.writer().run("swarmlet", "ps", "-q")).stdout.split()
        return found

    async def wait_in_sync(self) -> None:
        """Until the last record that each host has taken names both copies."""

        def counts() -> list[str]:
            logs = (box.log.read_text() for box in self.boxes)
            return [re.findall(r"copies_in_sync=(\d)", log)[-1] for log in logs]

        await eventually(counts, until=lambda found: found == ["2", "2"], within=120)

    async def check(self) -> int:
        """Every acknowledged row is there, the copies are equal and clean. Returns the rows."""
        await self.wait_for_commits()
        await self.wait_in_sync()
        writer, rows = await eventually(self.writer), 0
        queries = {
            "sqlite": (
                *("sqlite3", "-cmd", ".timeout 60000", "/data/sqlite.db"),
                "select k from t; pragma integrity_check",
            ),
            "postgres": (
                *(f"{POSTGRES}/psql", "-qAtX", "-h", "/tmp", "-U", "postgres"),
                *("-c", "select k from t", "-c", "select 'ok'"),
            ),
        }
        container = await self.container()
        for database in DATABASES:
            acknowledged = self.acknowledged(database)
            said = (await writer.run("swarmlet", "exec", container, *queries[database])).stdout
            assert said.split()[-1] == "ok", said[-1000:]
            assert not acknowledged - set(said.split()), f"{database} has lost rows"
            rows += len(acknowledged)
        await self._check_copies(writer)
        return rows

    async def _check_copies(self, writer: Host) -> None:
        place, scratch = str(writer.state_dir / "volumes/data/_data"), str(self.lab.folder / "copy")
        await writer.run("fsfreeze", "--freeze", place)
        try:
            await trio.run_process(["cp", "--sparse=always", copy_of(writer), scratch])
            await trio.run_process(["cmp", scratch, copy_of(self.other(writer))])
        finally:
            with trio.CancelScope(shield=True):
                await writer.run("fsfreeze", "--unfreeze", place)
        await writer.run("e2fsck", "-p", scratch)  # files that are open and deleted
        await writer.run("e2fsck", "-fn", scratch)


@asynccontextmanager
async def site(*options: str) -> AsyncIterator[Site]:
    """*options* are for the service of the databases."""
    async with Lab(3) as lab:
        scenario = Site(lab)
        h1, h2, witness = lab.hosts
        try:
            await a_few_at_once(scenario.start, lab.hosts)
            await h1.run("swarmlet", "init", *CLEAR_TEXT)
            join = "swarmlet", "join", h1.address, "--token", await scenario.token("manager")
            await h2.run(*join)
            await witness.run(*join, "--witness")
            await load_busybox(scenario, h1, h2)
            await scenario.run_databases(*options)
            yield scenario
        except BaseException:
            print(scenario.logs())
            with trio.move_on_after(10, shield=True), suppress(OSError, AssertionError):
                print(await witness.run("swarmlet", "service", "ps", "--no-trunc", "db"))
            raise


async def load_busybox(swarm: Swarm, first: Host, second: Host) -> None:
    """Give both hosts the same image: two imports would have two digests."""
    await swarm.load_busybox(first)
    archive = str(swarm.lab.folder / "image.tar")
    await first.run("swarmlet", "image", "save", "-o", archive, "busybox")
    await second.run("swarmlet", "image", "load", "-i", archive)


async def run_with_volume(host: Host, name: str, script: str, at: str = "/data") -> str:
    words = "run", "--rm", "--network=none", "-v", f"{name}:{at}", "busybox", "sh", "-c", script
    return (await host.run("swarmlet", *words)).stdout


def is_mounted(host: Host, name: str = "data") -> bool:
    place = str(host.state_dir / "volumes" / name / "_data")
    return any(one.target == place for one in mounts_in(read_mountinfo(host.pid)))


def copy_of(host: Host) -> Path:
    (found,) = host.outside(host.state_dir).glob("replicated/*/data")
    return found


def storage_pids(host: Host) -> list[int]:
    return [one.pid for one in host.processes() if "-Pm swarmlet.storage" in one.command]


def signal_storage(host: Host, number: int) -> None:
    _signal(storage_pids(host), number)


def _signal(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
