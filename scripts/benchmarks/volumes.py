"""How fast is a volume with two copies, beside a plain directory and GlusterFS?

All copies are on this machine and talk over loopback, ours with TLS and GlusterFS without. The
candidates take turns within each round, since the speed of a machine drifts. In the second part
each copy has a disk of its own, which adds 4 ms to each flush.
"""

from __future__ import annotations

import os
import re
import select
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from scripts.benchmarks.report import OURS, Report
from swarmlet.storage.disk import PlainFile
from swarmlet.storage.fuse import FuseFile
from swarmlet.storage.protocol import Data
from tests.storage.rig import MIB, FuseMount, Rig, in_own_mounts, run, until

PLAIN, GLUSTER = "plain", "GlusterFS"
ROUNDS, SECONDS = 5, 2
VOLUME_BYTES, DISK_BYTES = 2048 * MIB, 3072 * MIB
FLUSH_SECONDS = 0.004
#: For one step of setting up PostgreSQL, which takes minutes on GlusterFS on a busy machine.
SETUP_SECONDS = 600
#: GlusterFS refuses bricks on 127.0.0.1. This address exists only in the benchmark's namespace.
ADDRESS = "192.0.2.1"


class SlowDisk:
    """A fuse.Device whose flush takes 4 ms, and does not depend on the machine's own disk."""

    def __init__(self, path: str) -> None:
        self._file = PlainFile(os.open(path, os.O_RDWR | os.O_CREAT))
        self.size = DISK_BYTES
        self._file.resize(self.size)

    def read(self, offset: int, length: int) -> bytes:
        return self._file.read(offset, length)

    def write(self, offset: int, data: Data) -> None:
        self._file.write(offset, data)

    def trim(self, offset: int, length: int) -> None:
        self._file.punch(offset, length)

    def flush(self) -> int:
        time.sleep(FLUSH_SECONDS)
        return 0

    def is_flushed(self, position: int) -> bool:
        return True


def serve_slow_disk(path: str, fd: str, memory_fd: str) -> None:
    file = FuseFile(int(fd), int(memory_fd))
    file.resume(SlowDisk(path))
    while not file.is_unmounted:
        select.select([file.fd], [], [])
        file.serve()


@contextmanager
def disk(path: Path, *, is_slow: bool) -> Iterator[Path]:
    if not is_slow:
        path.mkdir()
        yield path
        return
    mount = FuseMount(path, None)
    argv = [sys.executable, "-m", __name__, f"{path}.image", *map(str, mount.fds)]
    with subprocess.Popen(argv, pass_fds=mount.fds) as server:
        try:
            run("mkfs.ext4", "-q", "-Elazy_itable_init=0,lazy_journal_init=0", mount.attach())
            yield mount.mount()
        finally:
            try:
                mount.close()
            finally:
                server.kill()


@contextmanager
def ours(base: Path, disks: list[Path]) -> Iterator[tuple[Path, list[int]]]:
    rig = Rig(base, 2, VOLUME_BYTES)
    for node, its_disk in zip(rig.nodes, disks, strict=True):
        node.directory = its_disk / "copy"
    with rig:
        mount = rig.format()
        yield mount.directory, [node.pid for node in rig.nodes]
        rig.nodes[0].release(mount)


@contextmanager
def gluster(base: Path, disks: list[Path]) -> Iterator[Path]:
    mounted = base / "gluster"
    mounted.mkdir()
    with ExitStack() as stack:
        for private in ("/var/lib/glusterd", "/var/log/glusterfs", "/run/gluster"):
            Path(private).mkdir(exist_ok=True)
            run("mount", "-ttmpfs", "none", private)
            stack.callback(run, "umount", "--lazy", private)
        daemon = stack.enter_context(subprocess.Popen(["glusterd", "--no-daemon"]))
        stack.callback(daemon.terminate)
        volume = ["gluster", "--mode=script", "volume"]
        until(lambda: subprocess.run([*volume, "list"], capture_output=True).returncode == 0)
        bricks = [f"{ADDRESS}:{it}/brick" for it in disks]
        run(*volume, "create", "bench", "replica", 2, *bricks, "force")
        run(*volume, "start", "bench")
        stack.callback(run, *volume, "stop", "bench")
        run("mount", "-tglusterfs", f"{ADDRESS}:/bench", mounted)
        stack.callback(run, "umount", "--lazy", mounted)
        yield mounted


@contextmanager
def postgresql(directory: Path, sockets: Path) -> Iterator[Callable[[int], float]]:
    """Yield what runs pgbench with so many clients, and returns transactions a second."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "env", "-C/"]
    data = directory / "postgresql"
    for path in (data, sockets):
        path.mkdir(mode=0o700)
        shutil.chown(path, "postgres")
    run(*user, programs / "initdb", "--no-sync", data, within=SETUP_SECONDS)
    control = [*user, programs / "pg_ctl", "-D", data, "-l", sockets / "log"]
    run(*control, "-o", f"-k {sockets} -h ''", "start")
    try:
        pgbench = [*user, programs / "pgbench", "-h", sockets]
        run(*pgbench, "--initialize", "--scale=8", within=SETUP_SECONDS)
        run("sync", "-f", directory)

        def rate(clients: int) -> float:
            said = run(*pgbench, "--no-vacuum", f"--client={clients}", f"--time={SECONDS}")
            return float(re.findall(r"tps = ([\d.]+)", said)[0])

        yield rate
    finally:
        run(*control, "--mode=fast", f"--timeout={SETUP_SECONDS}", "stop", within=SETUP_SECONDS)


def small_files(directory: Path) -> float:
    """Return how many files a second are created, looked at and deleted."""
    began, count = time.perf_counter(), 0
    while (seconds := time.perf_counter() - began) < SECONDS:
        paths = [directory / f"small-{number}" for number in range(200)]
        for path in paths:
            path.write_bytes(b"x" * 1000)
        for path in paths:
            path.stat()
            path.unlink()
        count += len(paths)
    return count / seconds


def sequential_write(directory: Path, mebibytes: int = 256) -> float:
    piece, began = os.urandom(MIB), time.perf_counter()
    with (directory / "large").open("wb", buffering=0) as file:
        for _ in range(mebibytes):
            file.write(piece)
        os.fsync(file.fileno())
    seconds = time.perf_counter() - began
    (directory / "large").unlink()
    run("sync", "-f", directory)
    return mebibytes / seconds


def resident_mebibytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / MIB


@in_own_mounts
def compare(report: Report, rounds: int, *, is_slow: bool) -> None:
    os.unshare(os.CLONE_NEWNET)
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")
    with ExitStack() as stack:
        base = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="swarmlet-bench-")))
        base.chmod(0o755)
        disks = [stack.enter_context(disk(base / f"disk{n}", is_slow=is_slow)) for n in range(5)]
        volume, pids = stack.enter_context(ours(base, disks[1:3]))
        places = {PLAIN: disks[0], OURS: volume}
        if shutil.which("glusterd"):
            places[GLUSTER] = stack.enter_context(gluster(base, disks[3:]))
        else:
            report.remark("no glusterd on this machine: GlusterFS is not measured")
        databases = {
            side: stack.enter_context(postgresql(place, base / f"sockets-{side}"))
            for side, place in places.items()
        }
        which = ", 4 ms flushes" if is_slow else ""
        rows: dict[tuple[str, str], Callable[[str], float]] = {
            (f"pgbench, 1 client{which}", "/s"): lambda side: databases[side](1),
            (f"pgbench, 8 clients{which}", "/s"): lambda side: databases[side](8),
        }
        if not is_slow:
            rows["small files", "/s"] = lambda side: small_files(places[side])
            rows["sequential write", "MiB/s"] = lambda side: sequential_write(places[side])
        for (name, unit), rate in rows.items():
            for _ in range(rounds):
                rates = {side: rate(side) for side in places}
                for peer in [side for side in places if side != OURS]:
                    for side in (OURS, peer):
                        report.add(side, f"{name} / {peer}", unit, rates[side], better="more")
        if not is_slow:
            for role, pid in zip(("writer", "replica"), pids, strict=True):
                report.add(OURS, f"memory of the {role}", "MiB", resident_mebibytes(pid))


async def measure(report: Report, side: str, *, quick: bool) -> None:
    if side == OURS:  # and its peers, in turns
        for is_slow in (False, True):
            compare(report, 1 if quick else ROUNDS, is_slow=is_slow)


if __name__ == "__main__":
    serve_slow_disk(*sys.argv[1:])
