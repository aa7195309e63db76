"""The first minutes after a boot, in which disks, programs and other hosts may still come."""

from __future__ import annotations

import time
from contextlib import suppress

from swarmlet.runtime.pids import seconds_since, start_ticks

#: From the init's start. systemd waits 90 s for a device or the network, and as long for a mount.
BOOT_SECONDS = 180.0


def boot_seconds_left() -> float:
    with suppress(OSError):
        return max(0.0, BOOT_SECONDS - seconds_since(start_ticks(1)))
    return 0.0


def is_booting() -> bool:
    return boot_seconds_left() > 0


def booted_at() -> float:
    """Return when this host booted, in Unix time. It moves with the clock when that is set."""
    with suppress(OSError):
        ticks = start_ticks(1)
        return time.time() - seconds_since(ticks)
    return time.time() - seconds_since(0)
