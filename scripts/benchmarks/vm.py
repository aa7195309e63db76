"""What does a virtual machine cost beside a plain container of the same image?

Both through the runtime, called in this process. Without KVM the machine is emulated, and the
figures say little about a machine with it; a remark says so.
"""

from __future__ import annotations

import shutil
import tempfile
import time
from pathlib import Path

import trio

from scripts.benchmarks.accounts import MIB
from scripts.benchmarks.container import root_files, whole_life
from scripts.benchmarks.report import OURS, Report
from swarmlet.runtime.defaults import EMULATED, MACHINE
from swarmlet.runtime.external.programs import has_kvm
from swarmlet.runtime.vm.boot import made
from tests.runtime.lab import Lab, output

RUNS, RUNS_QUICK = 5, 1
#: A loop of a shell, which tells the seconds that it took by the machine's own clock.
WORK = """read a _ < /proc/uptime; i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done
read b _ < /proc/uptime; echo $a $b"""
KERNEL = Path(__file__).parents[2] / "build/machines/kernel"


async def measure(report: Report, side: str, *, quick: bool) -> None:
    base = Path(tempfile.mkdtemp(prefix="swarmlet-bench-"))
    lab = Lab(base, root_files(base / "layer"))
    runtime = ""
    if side == OURS:
        runtime = MACHINE if has_kvm() else EMULATED
        if runtime == EMULATED:
            report.remark("no KVM here: start and speed are those of emulation")
        state = lab.state_dir / "machines"
        state.mkdir(parents=True)
        if KERNEL.exists():
            (state / "kernel").symlink_to(KERNEL)
        folder, _ = await trio.to_thread.run_sync(made, state)
        size = sum(file.stat().st_size for file in folder.iterdir()) / MIB
        report.add(side, "size beside the image, once a node", "MiB", size)
    try:
        async with lab.supervisor() as supervisor:
            for _ in range(RUNS_QUICK if quick else RUNS):
                began = time.perf_counter()
                await whole_life(supervisor, "true", lab.spec("true", runtime=runtime))
                report.add(side, "start to exit of true", "s", time.perf_counter() - began)
            await supervisor.create("idle", lab.spec("sleep", "1000", runtime=runtime), start=True)
            (stats,) = await supervisor.stats(["idle"])
            memory = (stats.group.memory_usage_bytes or 0) / MIB
            report.add(side, "memory of one that sleeps", "MiB", memory)
            await supervisor.remove("idle", force=True)
            await supervisor.create("work", lab.spec("sh", "-c", WORK, runtime=runtime), start=True)
            await supervisor.wait("work")
            first, last = map(float, (await output(supervisor, "work")).split())
            report.add(side, "a loop of 200,000 turns in a shell", "s", last - first)
            await supervisor.remove("work")
    finally:
        lab.clean()
        shutil.rmtree(base, ignore_errors=True)
