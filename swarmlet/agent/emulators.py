"""Whether containers can run programs for another processor on this host. Sync."""

from __future__ import annotations

from pathlib import Path

#: Where the kernel has what runs programs for other processors, and what qemu calls those.
EMULATORS = Path("/proc/sys/fs/binfmt_misc")
FILE_SYSTEMS = Path("/proc/filesystems")
QEMU = {"amd64": "x86_64", "386": "i386", "arm64": "aarch64", "loong64": "loongarch64"}
#: Those that nodes have, and so images in a swarm.
OF_NODES = ("amd64", "arm64")


def is_emulated(architecture: str) -> bool:
    """It has to be an emulator that the kernel keeps open (flag F): containers do not see the
    host's files."""
    try:
        # With systemd a look into the folder would load the kernel's module.
        if "binfmt_misc" not in FILE_SYSTEMS.read_text():
            return False
        name = QEMU.get(architecture, architecture)
        said = (EMULATORS / f"qemu-{name}").read_text().splitlines()
    except OSError:
        return False
    return "enabled" in said and any(
        line.startswith("flags:") and "F" in line.removeprefix("flags:") for line in said
    )


def emulated() -> tuple[str, ...]:
    """Return the architectures of other nodes whose images run here, too."""
    return tuple(filter(is_emulated, OF_NODES))
