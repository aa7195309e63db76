"""What the running kernel has, and why it may lack something, in words for the administrator."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import cache
from pathlib import Path

FOLDER = Path("/lib/modules")
#: Since then NAT lets TCP look for the socket again when it has changed a connection's port.
UNDOES_EARLY_DEMUX = (6, 7)
#: Since then an interface counts the frames that eBPF puts there, which `stats` shows.
COUNTS_SHORTCUTS = (6, 7)


def reason(folder: Path = FOLDER, release: str = "") -> str:
    """Return what to do so that the kernel finds its modules, or "" if they are where they belong.

    An upgrade removes those of the kernel that still runs. A kernel that has all built in has no
    directory at all.
    """
    release = release or os.uname().release
    if (folder / release).is_dir() or not folder.is_dir() or not any(folder.iterdir()):
        return ""
    return f"the modules of the running kernel {release} are gone, since it was upgraded: reboot"


def is_since(version: tuple[int, int], release: str) -> bool:
    """Whether a kernel of *release* is that *version* or a later one."""
    numbers = re.match(r"(\d+)\.(\d+)", release)
    return numbers is not None and (int(numbers[1]), int(numbers[2])) >= version


@cache
def has_module(name: str) -> bool:
    """Whether the running kernel has the module *name* built in, loaded or at hand."""
    if Path("/sys/module", name).exists():
        return True
    for listing in ("modules.builtin", "modules.dep"):
        with suppress(OSError):
            if f"/{name}.ko" in (FOLDER / os.uname().release / listing).read_text():
                return True
    return False
