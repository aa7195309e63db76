"""Notice a state folder that was copied in a way that loses data, while the original may be there.

Sync. Each daemon writes into its lock file which folder it runs in, and gives the file an extended
attribute. A copy takes that note along.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from swarmlet.files.boots import boot_id
from swarmlet.runtime.pids import is_same_process
from swarmlet.runtime.state import read_state

#: Of the same class as the attributes by which overlayfs hides what a layer has removed.
ATTRIBUTE = "trusted.swarmlet"


def check_copy(lock: Path, layers: Path) -> str:
    """Return a warning if the folder of *lock* is such a copy. *layers*: its unpacked images."""
    folder = lock.parent
    with suppress(OSError):  # a full or damaged disk must not keep the daemon from starting
        found = folder.stat()
        here = f"{found.st_dev}:{found.st_ino}"
        has_attribute = ATTRIBUTE in os.listxattr(lock)
        match lock.read_text(errors="replace").split():
            case [boot, place, _] if boot == boot_id() and place != here and _any_runs(folder):
                return (
                    f"{folder} was copied while containers ran, and they still write to the "
                    "original: run `systemctl disable swarmlet`, reboot, and copy it again"
                )
            case [_, _, "marked"] if not has_attribute and any(layers.glob("*")):
                return (
                    f"{folder} was copied without extended attributes, so files that images and "
                    "containers had removed would be back: copy it again with `cp -a` or `rsync "
                    f"-aHAX`; if the original is gone, remove {layers} and create the containers "
                    "again"
                )
        is_marked = has_attribute or _mark(lock)
        lock.write_text(f"{boot_id()} {here} {'marked' if is_marked else 'plain'}\n")
    return ""


def _mark(lock: Path) -> bool:
    try:
        with lock.open("rb") as file:
            os.setxattr(file.fileno(), ATTRIBUTE, b"y")
            os.fsync(file.fileno())  # or a power cut might leave the note without it
    except OSError:
        return False
    return True


def _any_runs(folder: Path) -> bool:
    for place in folder.glob("containers/*"):
        state = read_state(str(place))
        with suppress(OSError):
            if state and state.status.alive and is_same_process(state.pid, state.start_ticks):
                return True
    return False
