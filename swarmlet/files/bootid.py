"""The kernel's boot id. Pids, and data that was not synced, are valid within one boot only."""

from __future__ import annotations


def boot_id() -> str:
    with open("/proc/sys/kernel/random/boot_id", "rb") as file:
        return file.read().decode().strip()
