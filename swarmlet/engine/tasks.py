"""What can still be read of a task's container that has ended (agent/exited.py keeps it).

What is gone is refused: the files of the image would pass for it.
"""

from __future__ import annotations

import os
from pathlib import PurePosixPath

from swarmlet.engine.errors import Conflict
from swarmlet.engine.volumes.store import Volumes
from swarmlet.runtime.state import ContainerState, Status

USE_A_VOLUME = "give its service a named volume for files that must stay"


def require_files(state: ContainerState, layer: str) -> None:
    """Raise Conflict if its own *layer* is gone, or the image below."""
    if state.exit is None:
        return
    is_given_up = state.status is Status.REMOVING or (state.is_reduced and state.files is None)
    if is_given_up or not os.path.isdir(layer):
        raise Conflict(f"container {state.id} has ended, and only its log is kept; {USE_A_VOLUME}")
    if not all(map(os.path.isdir, state.spec.root.layers)):
        raise Conflict(f"container {state.id} has ended, and its image was removed")


def require_writable(state: ContainerState) -> None:
    if state.is_reduced:
        raise Conflict(f"container {state.id} has ended, and its files can only be read")


def require_volumes(state: ContainerState, path: str, volumes: Volumes) -> None:
    """Raise Conflict if *path* is in a volume that it has no more, or has one below it."""
    asked = PurePosixPath("/", os.path.normpath(path).lstrip("/"))
    for mount in state.files.mounts if state.files else ():
        target = PurePosixPath(mount.target)
        if mount.type == "volume" and (asked.is_relative_to(target) or asked in target.parents):
            name = PurePosixPath(mount.source).parent.name
            text = f"container {state.id} has ended, and its volume at {target}"
            if (volume := volumes.find(name)) is None:
                raise Conflict(f"{text} was removed; the other paths can be copied")
            if volume.options.get("device") and not volumes.is_mounted(name):
                backup = f"swarmlet volume backup -o {name}.tar {name}"
                raise Conflict(f"{text} is not mounted; `{backup}` reads it")
