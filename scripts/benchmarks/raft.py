"""How many writes a second, how late, how soon again after a leader's death, in what memory?

Three servers on this machine, on loopback addresses of their own, against three of etcd, asked
by the same client (load.py) in the same run. Both sync every write to the disk on a majority.
Ours is tests/raft/node.py: everything that a manager has between its port and its disk, mutual
TLS between the servers and a sealed log included; etcd speaks plain TCP to its peers and writes
its log unsealed, as it does by default. Both take their clients' requests without TLS.

On a machine with other work to do, processor time is the figure to compare, and --rounds takes both
sides in turns. docs/benchmarks.md has the results.

A start is measured after the same writes to both: each begins behind what it has put aside of them.
Both also start with a log of 100,000 entries and no snapshot. For ours that is the worst case,
which only a disk without room for one can bring about: there is one every 20,000 entries.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from pathlib import Path

import trio

from scripts.benchmarks.accounts import MIB, cpu_of, memory_of, size_of
from scripts.benchmarks.load import GET, PUT, Found, until_accepted
from scripts.benchmarks.raft_sides import (
    Servers,
    etcd_version,
    make_servers,
    server_after_writes,
    server_without_snapshot,
)
from scripts.benchmarks.report import OURS, Report
from tests.lab import LabError

ROOT = Path(__file__).parent.parent.parent
VALUE_BYTES = 256
WRITERS = (1, 8, 64, 256)
READERS = (1, 64, 256)
SECONDS, SECONDS_QUICK = 8.0, 2.0
KILLS, KILLS_QUICK = 40, 3
#: What can be measured on its own.
PARTS = ("rates", "snapshot", "failover", "recovery")
#: Part of their time that the clients may have a processor before they count as the limit.
CLIENTS_BUSY = 0.8
#: A state of 50 MB, in values that fit into a frame of HTTP/2.
BIG_VALUE_BYTES, BIG_VALUES = 10_000, 5_000
ATTEMPTS = 3
#: Seconds after which a restarted cluster counts as failed.
TIMEOUT = 300.0


async def measure(
    report: Report, side: str, *, quick: bool, long: bool = False, part: str | None = None
) -> None:
    """Args: *part* is one of PARTS; *long* is about the number of writes in the last one."""
    if part not in (None, *PARTS):
        raise LabError(f"--part {part}: it is one of {', '.join(PARTS)}")
    if side != OURS and (version := f"{side} is {etcd_version()}") not in report.remarks:
        report.remark(version)
    await trio.to_thread.run_sync(_measure, report, side, quick, long, part)


def _measure(report: Report, side: str, quick: bool, long: bool, part: str | None) -> None:
    with tempfile.TemporaryDirectory(prefix="swarmlet-bench-") as name:
        folder = Path(name)
        if part in (None, "rates"):
            with make_servers(side, folder / "rates", 3) as servers:
                rates(report, servers, SECONDS_QUICK if quick else SECONDS)
        if part in (None, "snapshot"):
            with make_servers(side, folder / "snapshot", 3) as servers:
                snapshot_while_writing(report, servers, 5.0 if quick else 10.0)
        if part in (None, "failover"):
            for preset in ("default", "lan") if side == OURS else ("default",):
                with make_servers(side, folder / preset, 3, preset=preset) as servers:
                    failover(report, servers, KILLS_QUICK if quick else KILLS, preset)
        if part in (None, "recovery"):
            for writes in (100_000, 1_000_000) if long else (100_000,):
                recovery(report, side, folder / f"log-{writes}", writes)


def load(
    servers: Servers,
    operation: str,
    *,
    clients: int,
    seconds: float,
    keys: int = 10_000,
    value_bytes: int = VALUE_BYTES,
) -> Found:
    """Load the leader from a process of its own; again, if another server leads meanwhile."""
    for _ in range(ATTEMPTS):
        found = Found.of(loading(servers, operation, clients, seconds, keys, value_bytes))
        if found.errors < len(found.taken):
            return found
    raise AssertionError(f"{servers.side}: no leader stays for {seconds:g} s")


def loading(
    servers: Servers,
    operation: str,
    clients: int,
    seconds: float,
    keys: int = 10_000,
    value_bytes: int = VALUE_BYTES,
) -> subprocess.Popen[str]:
    host, port = servers.leader().address
    numbers = [clients, seconds, keys, value_bytes]
    return subprocess.Popen(
        [sys.executable, "-m", "scripts.benchmarks.load", servers.kind, host, str(port), operation]
        + [str(number) for number in numbers],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
    )


def rates(report: Report, servers: Servers, seconds: float) -> None:
    side = servers.side
    load(servers, PUT, clients=8, seconds=1.0)  # what is made on first use
    for operation, verb, numbers in ((PUT, "write", WRITERS), (GET, "read", READERS)):
        for clients in numbers:
            used = servers_cpu(servers)
            found = load(servers, operation, clients=clients, seconds=seconds)
            used = servers_cpu(servers) - used
            what = f"{verb}, {clients} client{'s' * (clients > 1)}"
            if found.errors:
                report.remark(f"{side}: {found.errors} errors in {what}")
            if found.processor > CLIENTS_BUSY * found.seconds:
                report.remark(f"{side}: the clients were the limit in {what}")
            report.add(side, what, "/s", found.rate, better="more")
            report.add(side, f"{what}: p50", "ms", found.percentile(50) * 1000)
            report.add(side, f"{what}: p99", "ms", found.percentile(99) * 1000)
            # This hardly depends on what else the machine does.
            cost = used / len(found.taken) * 1e6
            report.add(side, f"{what}: processor time of the three", "us", cost)
    resident = [memory_of(server.pid)[0] / MIB for server in servers.members]
    proportional = [memory_of(server.pid)[1] / MIB for server in servers.members]
    report.add(side, "memory after that, the largest of three (RSS)", "MiB", max(resident))
    report.add(side, "memory after that, the largest of three (PSS)", "MiB", max(proportional))


def servers_cpu(servers: Servers) -> float:
    """Return the processor seconds that the servers have taken so far."""
    return sum(cpu_of(member.pid) for member in servers.members)


def snapshot_while_writing(report: Report, servers: Servers, seconds: float) -> None:
    """Have a state of 50 MB copied while clients write; they must not notice."""
    side = servers.side
    servers.fill(BIG_VALUES, BIG_VALUE_BYTES)
    before = load(servers, PUT, clients=64, seconds=seconds)
    writing = loading(servers, PUT, 64, seconds)
    time.sleep(0.5)
    began = time.monotonic()
    servers.snapshot()
    report.add(side, "snapshot of a 50 MB state", "s", time.monotonic() - began)
    found = Found.of(writing)
    what = "write, 64 clients, 50 MB state"
    report.add(side, f"{what}: p99 without a snapshot", "ms", before.percentile(99) * 1000)
    report.add(side, f"{what}: p99 with one", "ms", found.percentile(99) * 1000)
    report.add(side, f"{what}: longest with one", "ms", found.percentile(100) * 1000)
    largest = max(memory_of(server.pid)[0] / MIB for server in servers.members)
    report.add(side, "memory with a 50 MB state (RSS)", "MiB", largest)


def failover(report: Report, servers: Servers, kills: int, preset: str) -> None:
    """From kill -9 of the leader until a survivor accepts a write."""
    taken = []
    for _ in range(kills):
        leader = servers.leader()
        survivors = [server for server in servers.members if server is not leader]
        time.sleep(0.5)
        began = time.monotonic()
        leader.end()
        until_accepted(servers.kind, [server.address for server in survivors])
        taken.append(time.monotonic() - began)
        leader.start()
        servers.wait_whole()
    taken.sort()
    what = "leader killed until the next write"
    if preset != "default":
        what = f"{what}, {preset} preset"
    report.add(servers.side, f"{what}: median", "s", taken[len(taken) // 2])
    report.add(servers.side, f"{what}: longest of {kills}", "s", taken[-1])


def recovery(report: Report, side: str, folder: Path, writes: int) -> None:
    """One server that was asked for so many writes, of 256 bytes each, starts again."""
    asked = server_after_writes(side, folder / "asked", writes, VALUE_BYTES)
    start(report, asked, folder / "asked", f"start after {writes:,} writes")
    bare = server_without_snapshot(side, folder / "bare", writes, VALUE_BYTES)
    start(report, bare, folder / "bare", f"start with {writes:,} entries and no snapshot")


def start(report: Report, servers: Servers, folder: Path, what: str) -> None:
    """Start the one server, whose files are in *folder*, and wait until it takes a write."""
    server = servers.members[0]
    report.add(servers.side, f"{what}: on the disk", "MiB", size_of(folder) / MIB)
    began = time.monotonic()
    server.start()
    try:
        until_accepted(servers.kind, [server.address], within=TIMEOUT)
        report.add(servers.side, f"{what}: until it writes", "s", time.monotonic() - began)
        report.add(servers.side, f"{what}: memory (RSS)", "MiB", memory_of(server.pid)[0] / MIB)
    finally:
        servers.end()
