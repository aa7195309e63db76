"""The first minutes after a boot, in which disks, programs and other hosts may still come."""

from __future__ import annotations

import os
import time
from contextlib import suppress

from swarmlet.runtime.pids import start_ticks

#: From the init's start. systemd waits 90 s for a device or the network, and as long for a mount.
BOOT_SECONDS = 180.0


def boot_seconds_left() -> float:
    with suppress(OSError):
        began = start_ticks(1) / os.sysconf("SC_CLK_TCK")
        return max(0.0, began + BOOT_SECONDS - time.clock_gettime(time.CLOCK_BOOTTIME))
    return 0.0


def is_booting() -> bool:
    return boot_seconds_left() > 0
