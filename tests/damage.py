"""What a worn card makes of a file."""

from __future__ import annotations

from pathlib import Path

DAMAGES = ("empty", "zeros", "half", "list", "folder", "unreadable")


def damage(path: Path, how: str) -> None:
    data = path.read_bytes()
    path.unlink()
    if how == "folder":
        path.mkdir()
    elif how == "unreadable":
        path.symlink_to("/proc/self/mem")  # nothing is at a reader's address 0: a real EIO
    else:
        half = data[: len(data) // 2]
        path.write_bytes(
            {"empty": b"", "zeros": bytes(len(data)), "half": half, "list": b"[]"}[how]
        )
