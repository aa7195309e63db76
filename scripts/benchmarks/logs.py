"""What do logs cost: to read, to write, and for those who want something else meanwhile?

Daemons of their own on hosts of the lab. The peer is the same at a tenth of the size: a tenth of
the log, of the lines that are asked for and of the containers that write, so that "ratio" tells how
the cost grows. 10 is in proportion; what does not depend on the size has 1.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import trio

from scripts.benchmarks.accounts import MIB, account, fields_of
from scripts.benchmarks.report import OURS, Report
from scripts.benchmarks.sides import IMAGE, Side, Stopwatch
from swarmlet.runtime.logs.reader import parse_time
from tests.lab import Lab, eventually

#: Lines of 100 bytes, which are 180 in the file.
LINES, LINES_QUICK = 600_000, 100_000
#: A file of a gigabyte.
HUGE_LINES = 5_600_000
WRITERS = 10
#: Of a service, which write that many lines together.
TASKS = 100
#: Of a service on three hosts, and the lines of each.
SPREAD_TASKS, SPREAD_TASKS_QUICK, TASK_LINES = 300, 60, 2000
#: While the others write: starts and execs, one after the other.
RUNS, RUNS_QUICK = 20, 5
TEXT = "0123456789" * 10
#: Between two looks of the user who only wants a list.
LOOK_EVERY = 0.01
#: What that user asks for: a short list, whose own cost does not count much.
LISTS = {"containers": "/containers/json", "services": "/services"}
RECEIVE_BYTES = 256 * 1024


async def measure(report: Report, side: str, *, quick: bool) -> None:
    share = 1 if side == OURS else 10
    lines = (LINES_QUICK if quick else LINES) // share
    async with Lab(1) as lab:
        cluster = Side(lab, OURS)
        await cluster.start(cluster.first)
        await cluster.load_image(cluster.first)
        bench = Bench(report, side, cluster)
        await bench.write(lines)
        await bench.read("the last line", "tail=1")
        await bench.read("the last tenth of the lines", f"tail={lines // 10}")
        await bench.read("the last second", f"since={bench.written_at - 1:.3f}")
        await bench.read("everything", "tail=all")
        await bench.read("everything, with times", "tail=all&timestamps=1")
        await bench.read_cold()
        await bench.command("logs", "writer")
        if not quick:
            await bench.huge(HUGE_LINES // share)
        await bench.read_service(TASKS // share, lines)
        await bench.beside(WRITERS // share, RUNS_QUICK if quick else RUNS)
    async with Lab(3) as lab:
        cluster = Side(lab, OURS)
        await cluster.form()
        tasks = (SPREAD_TASKS_QUICK if quick else SPREAD_TASKS) // share
        await Bench(report, side, cluster).read_spread(tasks)


def _read_from_disk(path: str) -> tuple[int, float]:
    """Return the file's bytes and the seconds to read them. It is left out of the page cache."""
    with open(path, "rb", buffering=0) as file:
        _evict(file.fileno())
        watch = Stopwatch()
        while file.read(RECEIVE_BYTES):
            pass
        seconds = watch.seconds()
        _evict(file.fileno())
        return file.tell(), seconds


def _evict(descriptor: int) -> None:
    """Take a file out of the page cache, which keeps what is not written yet."""
    os.fsync(descriptor)
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def _memory(processes: list[Path], field: str) -> dict[Path, int]:
    """Return a *field* of the status of those *processes* that are still there, in bytes."""
    found = {process: fields_of(str(process / "status")) for process in processes}
    return {process: fields[field] * 1024 for process, fields in found.items() if field in fields}


class Bench:
    def __init__(self, report: Report, side: str, cluster: Side) -> None:
        self._report = report
        self._side = side
        self._cluster = cluster
        self._host = cluster.first
        self.written_at = 0.0
        self._file = ""

    def _add(self, row: str, unit: str, value: float) -> None:
        self._report.add(self._side, row, unit, value)

    async def _run(self, name: str, script: str) -> None:
        log = {"Type": "json-file", "Config": {"max-size": "2g"}}
        body = {
            "Image": IMAGE,
            "Cmd": ["sh", "-c", script],
            "HostConfig": {"NetworkMode": "none", "LogConfig": log},
        }
        await self._call("POST", f"/containers/create?name={name}", body)
        await self._call("POST", f"/containers/{name}/start")

    async def _call(self, method: str, target: str, body: Any = None) -> Any:
        return await self._cluster.call(self._host, method, target, body)

    async def write(self, lines: int) -> None:
        """Have a container write the log that is read."""
        async with self._costs("writing it"):
            await self._run("writer", f"yes {TEXT} | head -n {lines}; sleep 2; echo over")
            await self._call("POST", "/containers/writer/wait")
        document = await self._call("GET", "/containers/writer/json")
        self.written_at = parse_time(document["State"]["FinishedAt"]).timestamp()
        self._file = document["LogPath"]

    async def huge(self, lines: int) -> None:
        """A container writes a gigabyte as fast as it can, and that is read."""
        watch = Stopwatch()
        async with self._costs("writing a gigabyte"):
            await self._run("huge", f"yes {TEXT} | head -n {lines}")
            await self._call("POST", "/containers/huge/wait")
            self._add("writing a gigabyte: time", "s", watch.seconds())
        watch = Stopwatch()
        await self.read("the gigabyte", "tail=all", "containers/huge")
        self._add("logs: the gigabyte: time", "s", watch.seconds())
        await self._call("DELETE", "/containers/huge")

    async def command(self, *words: str) -> None:
        """The client's side: it must not be the slower one."""
        script = f"swarmlet {' '.join(words)} > /dev/null && times"
        done = await self._host.run("sh", "-c", script, within=300)
        # The last line is of the shell's children: user and system, each as 0m0.01s.
        times = [word.rstrip("s").split("m") for word in done.stdout.split()[-2:]]
        seconds = sum(60 * int(minutes) + float(rest) for minutes, rest in times)
        self._add(f"swarmlet {' '.join(words[:-1])}: CPU of the command", "s", seconds)

    async def read_cold(self) -> None:
        """The whole log when none of it is in memory, beside a plain read of its file."""
        size, seconds = _read_from_disk(self._file)
        megabytes = size / 1e6
        self._add_rate("its file, read from the disk", megabytes / seconds)
        watch = Stopwatch()
        await self._receive("containers/writer", "tail=all")
        self._add_rate("logs: everything, from the disk", megabytes / watch.seconds())

    def _add_rate(self, row: str, value: float) -> None:
        self._report.add(self._side, row, "MB/s", value, better="more")

    async def read_service(self, tasks: int, lines: int) -> None:
        await self._host.run("swarmlet", "init")
        await self._create(tasks, lines // tasks)
        await self.read("of a service's tasks", "details=1", "services/many")
        await self.command("service", "logs", "many")
        await self._host.run("swarmlet", "leave", "--force", within=300)

    async def read_spread(self, tasks: int) -> None:
        await self._create(tasks, TASK_LINES)
        await self.read("on three hosts, the last lines", "details=1&tail=1", "services/many")
        await self.read("on three hosts, everything", "details=1", "services/many")

    async def _create(self, tasks: int, lines: int) -> None:
        """Return when the tasks of a service have written so many lines each."""
        script = f"yes {TEXT} | head -n {lines - 1}; echo over; exec sleep 1000"
        create = ("service", "create", "--no-resolve-image", "--stop-grace-period", "0s")
        options = ("--name", "many", "--replicas", str(tasks), IMAGE, "sh", "-c", script)
        await self._host.run("swarmlet", *create, *options, within=300)
        await eventually(
            lambda: self._host.run("swarmlet", "service", "logs", "--raw", "--tail", "1", "many"),
            until=lambda done: done.stdout == "over\n" * tasks,
        )

    async def read(self, row: str, query: str, what: str = "containers/writer") -> None:
        async with self._costs(f"logs: {row}", what.partition("/")[0]):
            await self._receive(what, query)

    async def _receive(self, what: str, query: str) -> None:
        target = f"/{what}/logs?stdout=1&stderr=1&{query}"
        request = f"GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        async with await trio.open_unix_socket(str(self._host.socket)) as stream:
            await stream.send_all(request.encode())
            while await stream.receive_some(RECEIVE_BYTES):
                pass

    @contextlib.asynccontextmanager
    async def _costs(self, row: str, listed: str = "containers") -> AsyncIterator[None]:
        """Note the time of all hosts, the first one's memory above rest, another user's wait."""
        ours = [Path(f"/proc/{one.pid}") for one in self._host.processes() if not one.nested]
        for process in ours:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a passing helper
                (process / "clear_refs").write_text("5")  # proc(5): the peak begins anew
        rest, hosts = _memory(ours, "VmRSS"), self._cluster.lab.hosts
        before, waits = account(*hosts), [0.0]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._look, LISTS[listed], waits)
            yield
            nursery.cancel_scope.cancel()
        self._add(f"{row}: CPU", "s", account(*hosts).cpu_since(before))
        above = sum(peak - rest[process] for process, peak in _memory(ours, "VmHWM").items())
        self._add(f"{row}: memory above rest", "MiB", above / MIB)
        self._add(f"{row}: longest wait for a list", "ms", max(waits) * 1000)

    async def _look(self, target: str, waits: list[float]) -> None:
        while True:
            watch = Stopwatch()
            await self._call("GET", target)
            waits.append(watch.seconds())
            await trio.sleep(LOOK_EVERY)

    async def beside(self, writers: int, runs: int) -> None:
        """Start containers while others write short lines as fast as they can."""
        for number in range(writers):
            await self._run(f"short{number}", "yes")
        await self._run("idle", "sleep 1000")
        for _ in range(runs):
            watch = Stopwatch()
            await self._run("started", "true")
            self._add("beside writers: create and start", "ms", watch.seconds() * 1000)
            await self._call("DELETE", "/containers/started?force=1")
            watch = Stopwatch()
            made = await self._call("POST", "/containers/idle/exec", {"Cmd": ["true"]})
            await self._call("POST", f"/exec/{made['Id']}/start", {"Detach": True})
            self._add("beside writers: exec", "ms", watch.seconds() * 1000)
        for number in range(writers):
            await self._call("DELETE", f"/containers/short{number}?force=1")
