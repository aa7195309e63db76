"""Tells a disk that hangs from one that is slow.

A volume's thread waits for its disk, so the process's main thread has to notice. A flush can take
long on an SD card that other programs write to, but the card then still completes requests.
"""

from __future__ import annotations

import os
from collections.abc import Callable

#: A thread may wait so many times as long for a disk that completes other writes, and for one of
#: which that cannot be told, such as that of btrfs or ZFS.
BUSY_FACTOR, UNKNOWN_FACTOR = 10, 2
#: Each hang from which a disk recovers doubles the patience with it, up to this factor. So a volume
#: does not fail over back and forth between disks that stall now and then.
RECOVERED_FACTOR_MAX = 8


def completed_writes(device: int) -> int | None:
    """Return a number that rises with each write, discard and flush; None if there is none."""
    try:
        with open(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") as file:
            counts = file.read().split()
    except OSError:
        return None
    return sum(int(counts[at]) for at in (4, 11, 15) if at < len(counts))


class Watchdog:
    """Of one thread. It is looked at in equal intervals."""

    def __init__(self) -> None:
        self.is_hung = False
        self._steps = -1
        self._writes: int | None = None
        self._stuck = self._silent = 0  # looks since the thread, and its disk, have done anything
        self._factor = 1

    def look(self, steps: int, writes: Callable[[], int | None], patience: float) -> None:
        """*steps* rises while the thread works. *patience* is a number of looks."""
        if steps != self._steps:
            if self.is_hung:
                self._factor = min(2 * self._factor, RECOVERED_FACTOR_MAX)
            self._steps, self._stuck, self._silent, self.is_hung = steps, 0, 0, False
            return
        before, self._writes = self._writes, writes()
        self._stuck += 1
        self._silent = self._silent + 1 if self._writes == before else 0
        patience *= self._factor * (UNKNOWN_FACTOR if self._writes is None else 1)
        self.is_hung |= self._silent >= patience or self._stuck >= BUSY_FACTOR * patience
