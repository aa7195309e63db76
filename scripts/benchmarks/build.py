"""How long do builds take, and how long does an image travel?

On hosts of the lab, `swarmlet build` against `docker build` with BuildKit: the dockerd on the PATH,
with the buildx plugin beside it (Debian 13's packages run on Debian 12, unpacked in a folder that
the PATH names). Both push to Debian's docker-registry on the same host. Seconds are those of the
clock, and next to them the processor's, of client and daemons, which count on a busy machine.

The last rows are the same image on three more hosts: there each node of ours fetches it from the
one that has it, and Docker's pull it from the registry that it was pushed to.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import trio

from scripts.benchmarks.accounts import MIB, fields_of
from scripts.benchmarks.report import OURS, Report
from scripts.benchmarks.sides import Side, Stopwatch
from tests.lab import Host, Lab, eventually

PARTS = ("steps", "files", "context", "travel")
STEPS = 10
FILES, FILES_QUICK = 10_000, 2_000
#: Of the image that travels, and of the large context: of noise, which nothing compresses.
BYTES, BYTES_QUICK = 500_000_000, 50_000_000
CONTEXT_BYTES, CONTEXT_BYTES_QUICK = 1_000_000_000, 100_000_000
FILE_BYTES = 10_000_000
TICKS = os.sysconf("SC_CLK_TCK")
REGISTRY = {
    "version": "0.1",
    "log": {"level": "error"},
    "storage": {"filesystem": {"rootdirectory": "/run/registry"}},
    "http": {"addr": "0.0.0.0:5001"},
}


async def measure(report: Report, side: str, *, quick: bool, part: str = "") -> None:
    parts = part.split(",") if part else PARTS
    if unknown := set(parts) - set(PARTS):
        raise AssertionError(f"no part {', '.join(unknown)}: there are {', '.join(PARTS)}")
    async with Lab(4 if "travel" in parts else 1) as lab:
        for host in lab.hosts if side != OURS else ():
            host.environment["PATH"] = os.environ["PATH"]  # where another dockerd may be
        cluster = Side(lab, side)
        await cluster.form()
        bench = Bench(report, side, cluster)
        if "steps" in parts:
            await bench.steps()
        if "files" in parts:
            await bench.small_files(FILES_QUICK if quick else FILES)
        if "context" in parts:
            await bench.large_context(CONTEXT_BYTES_QUICK if quick else CONTEXT_BYTES)
        if "travel" in parts:
            await bench.travel(BYTES_QUICK if quick else BYTES)


class Bench:
    def __init__(self, report: Report, side: str, cluster: Side) -> None:
        self._report = report
        self._side = side
        self._cluster = cluster
        self._host = cluster.first
        self._folder = Path(cluster.lab.folder)
        self._environment = {}
        if side != OURS:
            program = Path(shutil.which("dockerd") or "/usr/sbin/dockerd")
            plugins = program.parents[1] / "libexec/docker/cli-plugins"
            home = self._folder / "docker"
            home.mkdir()
            (home / "cli-plugins").symlink_to(plugins)
            self._environment = {"DOCKER_CONFIG": str(home), "DOCKER_BUILDKIT": "1"}

    async def _client(self, host: Host, *words: str) -> None:
        name = "swarmlet" if self._side == OURS else "docker"
        await host.run(name, *words, env=self._environment, within=600)

    async def _build(self, row: str, context: Path) -> None:
        async with self._costs(row):
            await self._client(self._host, "build", "-t", f"{context.name}:1", str(context))

    async def steps(self) -> None:
        context = self._folder / "steps"
        context.mkdir()
        lines = ["FROM busybox"]
        lines += [f"RUN seq {n}000 {n}999 > /{n}" for n in range(1, STEPS)]
        (context / "Dockerfile").write_text("\n".join([*lines, "COPY last /last\n"]))
        (context / "last").write_text("first")
        await self._build(f"{STEPS} steps, cold", context)
        (context / "last").write_text("second")
        await self._build("the last file changed", context)
        await self._build("nothing changed", context)

    async def small_files(self, count: int) -> None:
        context, noise = self._folder / "files", random.Random(1)
        for number in range(count):
            path = context / "src" / str(number // 100) / str(number)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(noise.randbytes(400))
        (context / "Dockerfile").write_text("FROM busybox\nCOPY src /src\n")
        await self._build(f"{count} small files, cold", context)
        (context / "src/0/0").write_text("changed")
        await self._build(f"{count} small files, one changed", context)
        await self._build(f"{count} small files, nothing changed", context)

    async def large_context(self, size: int) -> None:
        context, noise = self._folder / "context", random.Random(3)
        context.mkdir()
        for number in range(size // FILE_BYTES):
            (context / str(number)).write_bytes(noise.randbytes(FILE_BYTES))
        (context / "Dockerfile").write_text("FROM busybox\nCOPY . /all\n")
        title = f"context of {size // 1_000_000} MB"
        await self._build(f"{title}, cold", context)
        (context / "0").write_text("changed")
        await self._build(f"{title}, one file changed", context)
        await self._build(f"{title}, nothing changed", context)
        await self._client(self._host, "rmi", "context:1")
        shutil.rmtree(context)

    async def travel(self, size: int) -> None:
        context, noise = self._folder / "large", random.Random(2)
        context.mkdir()
        with (context / "noise").open("wb") as file:
            for _ in range(size // 1_000_000):
                file.write(noise.randbytes(1_000_000))
        (context / "Dockerfile").write_text("FROM busybox\nCOPY noise /noise\n")
        title = f"{size // 1_000_000} MB"
        await self._build(f"{title}: build", context)
        configuration = self._folder / "registry.yml"
        configuration.write_text(json.dumps(REGISTRY))
        registry = await self._host.popen("docker-registry", "serve", str(configuration))
        try:
            name = "127.0.0.1:5001/large:1"
            await self._client(self._host, "tag", "large:1", name)
            async with self._costs(f"{title}: push"):
                await self._client(self._host, "push", name)
            for image in ("large:1", name):
                await self._client(self._host, "rmi", image)
            await self._client(self._host, "builder", "prune", "--force")  # it has the layer, too
            async with self._costs(f"{title}: pull"):
                await self._client(self._host, "pull", name)
        finally:
            await registry.kill()
        await self._spread(title, name)

    async def _spread(self, title: str, name: str) -> None:
        """Have the image on the three other hosts."""
        if self._side != OURS:
            return  # dockerd takes no image from another one
        others = self._cluster.lab.hosts[1:]
        for kept in ("whole", "unpacked"):
            for host in others:
                await host.stop_daemon()
                await host.start_daemon("--keep-images", kept)
                await host.wait_ready()
                await eventually(
                    partial(self._client, host, "run", "--rm", "busybox", "true"),
                    until=lambda _: True,
                )
            await trio.to_thread.run_sync(os.sync)
            row, before = f"{title}: to 3 more hosts, kept {kept}", written_by(others[0])
            async with self._costs(row), trio.open_nursery() as nursery:
                for host in others:
                    nursery.start_soon(self._client, host, "run", "--rm", name, "true")
            self._report.add(
                OURS, f"{row}: written on each", "MB", (written_by(others[0]) - before) / 1e6
            )
            for host in others:
                await self._client(host, "rmi", name)

    @contextlib.asynccontextmanager
    async def _costs(self, row: str) -> AsyncIterator[None]:
        hosts = self._cluster.lab.hosts
        assert self._host.daemon is not None
        daemon = Path(f"/proc/{self._host.daemon.pid}")
        (daemon / "clear_refs").write_text("5")  # proc(5): the peak begins anew
        rest = fields_of(str(daemon / "status"))["VmRSS"]
        watch, used = Stopwatch(), cpu_of_all(hosts)
        yield
        self._report.add(self._side, row, "s", watch.seconds())
        self._report.add(self._side, f"{row}: CPU", "s", cpu_of_all(hosts) - used)
        peak = fields_of(str(daemon / "status"))["VmHWM"]
        self._report.add(self._side, f"{row}: memory above rest", "MiB", (peak - rest) * 1024 / MIB)


def written_by(host: Host) -> int:
    """Bytes that the daemon of *host* has given to the disk."""
    assert host.daemon is not None
    return fields_of(f"/proc/{host.daemon.pid}/io")["write_bytes"]


def cpu_of_all(hosts: list[Host]) -> float:
    """Processor time of all programs of *hosts*, and of the clients that have ended."""
    own = os.times()
    total = own.children_user + own.children_system
    for process in (process for host in hosts for process in host.processes()):
        with contextlib.suppress(OSError):
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            total += sum(map(int, fields[11:15])) / TICKS  # with those of children that ended
    return total
