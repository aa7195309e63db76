"""What this host uses of its CPUs, memory, disk and network: now, and over the last day.

The history is in memory only, so it is empty when the daemon starts.
"""

from __future__ import annotations

import os
import time
from array import array
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.engine.host import disk_space
from swarmlet.util.hostmemory import memory_bytes
from swarmlet.util.records import dataclass

STEP_SECONDS, STEPS = 60.0, 24 * 60
#: What the history has for each step. CPU is in cores, and the network's figures are per second.
SERIES = ("Time", "CPU", "MemoryBytes", "DiskBytes", "ReceivedBytes", "SentBytes")
#: Interfaces whose traffic stays on the host, or also passes one of the others.
INNER_INTERFACES = ("swl-", "veth", "docker", "br-")


@dataclass(frozen=True, slots=True, kw_only=True)
class HostUsage:
    at: float = 0.0  # Unix time
    monotonic: float = 0.0
    cpus: int = 0
    cpu_seconds: float = 0.0  # that all CPUs have worked since the boot
    memory_bytes: int = 0
    memory_available_bytes: int = 0
    disk_bytes: int = 0  # of the file system that has the state directory
    disk_available_bytes: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0


def read_usage(state_dir: str) -> HostUsage:
    """Sync: call it in a worker thread. Raises OSError."""
    with open("/proc/stat") as file:
        user, nice, system, _, _, interrupts, soft = map(int, file.readline().split()[1:8])
    received, sent = _traffic()
    free, size = disk_space(state_dir)
    return HostUsage(
        at=time.time(),
        monotonic=time.monotonic(),
        cpus=os.cpu_count() or 1,
        cpu_seconds=(user + nice + system + interrupts + soft) / os.sysconf("SC_CLK_TCK"),
        memory_bytes=memory_bytes(),
        memory_available_bytes=memory_bytes("MemAvailable"),
        disk_bytes=size,
        disk_available_bytes=free,
        received_bytes=received,
        sent_bytes=sent,
    )


def _traffic() -> tuple[int, int]:
    """Count only hardware if there is any, since a bridge or a VLAN repeats its traffic."""
    counters = {}
    for line in Path("/proc/net/dev").read_text(errors="replace").splitlines()[2:]:
        name, _, rest = line.strip().rpartition(":")
        if name != "lo" and not name.startswith(INNER_INTERFACES):
            fields = rest.split()
            counters[name] = int(fields[0]), int(fields[8])
    hardware = [name for name in counters if os.path.exists(f"/sys/class/net/{name}/device")]
    chosen = [counters[name] for name in hardware or counters]
    return sum(received for received, _ in chosen), sum(sent for _, sent in chosen)


class UsageHistory:
    """The last STEPS readings, in 70 KB."""

    def __init__(self) -> None:
        self._values = array("d")
        self._last: HostUsage | None = None

    async def run(self, state_dir: str) -> None:
        while True:
            with suppress(OSError):  # no file descriptor is left: the next step covers the gap
                self.add(await trio.to_thread.run_sync(read_usage, state_dir))
            await trio.sleep(STEP_SECONDS)

    def add(self, now: HostUsage) -> None:
        before, self._last = self._last, now
        if before is None or (seconds := now.monotonic - before.monotonic) <= 0:
            return
        row = (
            round(now.at),
            round(max(0.0, now.cpu_seconds - before.cpu_seconds) / seconds, 3),
            now.memory_bytes - now.memory_available_bytes,
            now.disk_bytes - now.disk_available_bytes,
            # The counters fall when an interface is removed.
            round(max(0, now.received_bytes - before.received_bytes) / seconds),
            round(max(0, now.sent_bytes - before.sent_bytes) / seconds),
        )
        self._values.extend(row)
        del self._values[: -STEPS * len(SERIES)]

    def series(self, steps: int = STEPS) -> dict[str, list[float]]:
        """Return the last *steps* of each of SERIES, the oldest value first."""
        values = self._values[-max(steps, 1) * len(SERIES) :]
        return {name: values[n :: len(SERIES)].tolist() for n, name in enumerate(SERIES)}

    def capacity(self) -> dict[str, int]:
        """Return the most that some of SERIES can be."""
        last = self._last or HostUsage()
        return {"CPU": last.cpus, "MemoryBytes": last.memory_bytes, "DiskBytes": last.disk_bytes}
