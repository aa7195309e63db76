"""What does a WebAssembly module cost beside a program in a container?

Both write a line and end, through the runtime, called in this process. A third is the engine alone:
a process that loads what the runtime has compiled of the module, and runs it without a container.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import wasmtime

from scripts.benchmarks.accounts import MIB
from scripts.benchmarks.container import root_files, whole_life
from scripts.benchmarks.report import OURS, Report
from tests.runtime.lab import Lab, wait_for_output
from tests.runtime.modules import GREET, LOOP

RUNS, RUNS_QUICK = 50, 5
WAIT = "echo hello; exec sleep 1000"
#: As runtime/wasm/engine.py does it, with the same library.
ALONE = """
import sys
sys.path.append(sys.argv[1])
import wasmtime
config = wasmtime.Config()
config.memory_init_cow = False
engine = wasmtime.Engine(config)
module = wasmtime.Module.deserialize_file(engine, sys.argv[2])
store, linker, wasi = wasmtime.Store(engine), wasmtime.Linker(engine), wasmtime.WasiConfig()
linker.define_wasi()
wasi.inherit_stdout()
store.set_wasi(wasi)
linker.instantiate(store, module).exports(store)["_start"](store)
"""


async def measure(report: Report, side: str, *, quick: bool) -> None:
    base = Path(tempfile.mkdtemp(prefix="swarmlet-bench-"))
    lab = Lab(base, root_files(base / "layer"))
    (lab.layer / "hello.wasm").write_bytes(GREET)
    (lab.layer / "loop.wasm").write_bytes(LOOP)
    line, idle = lab.spec("echo", "hello"), lab.spec("sh", "-c", WAIT)
    if side == OURS:
        line, idle = lab.spec("/hello.wasm"), lab.spec("/loop.wasm")
    try:
        async with lab.supervisor() as supervisor:
            for number in range(RUNS_QUICK if quick else RUNS):
                began = time.perf_counter()
                await whole_life(supervisor, "line", line)
                seconds = time.perf_counter() - began
                which = "again" if number else "the first time"
                report.add(side, f"start to exit, {which}", "ms", 1000 * seconds)
                if side == OURS:
                    (compiled,) = (lab.state_dir / "modules").iterdir()
                    report.add(side, "the engine alone", "ms", 1000 * run_alone(compiled))
            await supervisor.create("idle", idle, start=True)
            await wait_for_output(supervisor, "idle", "hello")
            (stats,) = await supervisor.stats(["idle"])
            memory = (stats.group.memory_usage_bytes or 0) / MIB
            report.add(side, "memory of one that runs", "MiB", memory)
            await supervisor.remove("idle", force=True)
    finally:
        lab.clean()
        shutil.rmtree(base, ignore_errors=True)


def run_alone(compiled: Path) -> float:
    """Return the seconds that a process takes."""
    packages = str(Path(wasmtime.__file__).parents[1])
    command = [sys.executable, "-IS", "-c", ALONE, packages, str(compiled)]
    began = time.perf_counter()
    done = subprocess.run(command, check=True, capture_output=True)
    assert done.stdout == b"hello\n"
    return time.perf_counter() - began
