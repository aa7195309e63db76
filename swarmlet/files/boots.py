"""Which boot of the kernel this is: what was not synced, and any pid, holds in this one alone."""

from __future__ import annotations


def boot_id() -> str:
    with open("/proc/sys/kernel/random/boot_id", "rb") as file:
        return file.read().decode().strip()
