"""What the processes of a host cost: memory, processor time and bytes sent to the disk."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.lab import Host

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class Account:
    """The sum over the programs of a host: daemon and helpers, not what is in containers."""

    processes: int = 0
    resident_bytes: int = 0
    proportional_bytes: int = 0  # shared pages divided by their users (PSS)
    written_bytes: int = 0  # caused to be written to the disk
    cpu_seconds: Mapping[int, float] = field(default_factory=dict)  # by pid

    def cpu_since(self, before: Account) -> float:
        """Return the seconds used since *before*. A process that has ended counts for nothing."""
        earlier = before.cpu_seconds
        return sum(max(now - earlier.get(pid, 0.0), 0.0) for pid, now in self.cpu_seconds.items())


def account(*hosts: Host) -> Account:
    pids = [process.pid for host in hosts for process in host.processes() if not process.nested]
    memory = [memory_of(pid) for pid in pids]
    return Account(
        processes=len(pids),
        resident_bytes=sum(resident for resident, _ in memory),
        proportional_bytes=sum(proportional for _, proportional in memory),
        written_bytes=sum(written_by(pid) for pid in pids),
        cpu_seconds={pid: cpu_of(pid) for pid in pids},
    )


def fields_of(path: str) -> dict[str, int]:
    """The `name: number` lines of a file in /proc; none of a process that is gone."""
    found = {}
    with contextlib.suppress(OSError):
        for line in Path(path).read_text().splitlines():
            words = line.replace(":", " ").split()
            if len(words) > 1 and words[1].isdigit():
                found[words[0]] = int(words[1])
    return found


def memory_of(pid: int) -> tuple[int, int]:
    fields = fields_of(f"/proc/{pid}/smaps_rollup")
    return fields.get("Rss", 0) * 1024, fields.get("Pss", 0) * 1024


def written_by(pid: int) -> int:
    return fields_of(f"/proc/{pid}/io").get("write_bytes", 0)


def cpu_of(pid: int) -> float:
    """Exact, from the scheduler's own account of a process, threads that have ended included."""
    # clock_getcpuclockid(3), which Python lacks: the kernel's number of another process's clock.
    clock = (~pid << 3) | 2
    try:
        return time.clock_gettime(clock)
    except OSError:
        return 0.0


def size_of(folder: Path) -> int:
    """Bytes that a folder takes up on the disk."""
    return sum(
        os.lstat(os.path.join(root, name)).st_blocks * 512
        for root, _, names in os.walk(folder)
        for name in names
    )
