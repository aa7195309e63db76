"""File systems of volumes: mounted at the volume's directory, and taken away again.

Each time by a process of its own (mounthelper.py), since what a server does not answer can only be
killed: the caller can be cancelled, and waits no longer than TIMEOUT.
"""

from __future__ import annotations

import errno
import json
import math
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import trio

from swarmlet.engine.volumes.options import FileSystem
from swarmlet.runtime.mounttable import mounts_below, read_mountinfo
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import Batcher

#: Seconds that a server has to answer, and that the kernel has to let go of one.
TIMEOUT = 30.0
#: Seconds that a killed process usually needs at most; it is not waited for any longer.
DEATH_SECONDS = 1.0
#: How a version of NFS is asked for (nfs(5)).
_VERSIONS = ("nfsvers=", "vers=", "v3", "v4")
_PROGRAM = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from swarmlet.engine.volumes.mounthelper import main; main()"
)
#: The places that somebody waits to have looked at. Each has its own line: its server may be gone.
_looks: WeakValueDictionary[Path, Batcher[Path, OSError]] = WeakValueDictionary()
_reaches: WeakValueDictionary[Path, Batcher[Path, None]] = WeakValueDictionary()


async def mount(name: str, source: FileSystem, place: Path) -> None:
    """Mount the volume *name* at *place*. Raises BadVolume with the kernel's reason."""
    try:
        await _do(
            "mount",
            place,
            fstype=source.type,
            device=source.device,
            flags=source.flags,
            data=source.data,
        )
    except OSError as failure:
        reason = failure.strerror or str(failure)
        if failure.errno == errno.ENODEV:
            reason += f" (this kernel has no file system {source.type}; is its module installed?)"
        elif source.type == "nfs" and not any(word.startswith(_VERSIONS) for word in source.data):
            reason += " (without nfsvers= in its options the kernel asks for version 3)"
        raise BadVolume(f"{named(name, source)} cannot be mounted: {reason}") from failure


async def look(what: str, place: Path) -> None:
    """Return once *what*, which is mounted at *place*, has answered. Raises BadVolume.

    Those who ask together share a process: hundreds of tasks may start at once.
    """
    looks = _looks.setdefault(place, Batcher(_failures_at))
    failure: OSError | None = _no_answer()
    with trio.move_on_after(TIMEOUT + DEATH_SECONDS):  # the wait for the look before counts
        failure = (await looks.ask([place])).get(place)
    if failure is not None:
        reason = failure.strerror or str(failure)
        raise BadVolume(f"{what} cannot be read: {reason}") from failure


async def reach(place: Path) -> None:
    """Return once the file system has said anything about *place*, however long that takes.

    A thread that waits for FUSE would survive the daemon's death, with its lock and its ports.
    """
    await _reaches.setdefault(place, Batcher(_reached)).ask([place])


async def _reached(places: set[Path]) -> dict[Path, None]:
    (place,) = places
    with suppress(OSError):  # whoever uses the place says what is wrong with it
        await _do("reach", place, time_limit=math.inf)
    return {}


def _no_answer() -> TimeoutError:
    return TimeoutError(errno.ETIMEDOUT, f"no answer within {TIMEOUT:g} s")


async def _failures_at(places: set[Path]) -> dict[Path, OSError]:
    (place,) = places
    try:
        await _do("look", place)
    except OSError as failure:
        return {place: failure}
    return {}


async def unmount(place: Path) -> None:
    """Take away all that is mounted at *place*: from here on it is the directory that it was.

    Raises OSError.
    """
    try:
        await _do("unmount", place)
    except TimeoutError:
        # It is gone from here at once; to say good-bye to its server may take for ever.
        if place in mounted_below(place.parent):
            raise


def mounted_below(folder: Path) -> set[Path]:
    """The places below *folder* where something is mounted, with *folder* written as it is."""
    real = os.path.realpath(folder) + "/"  # the kernel's paths have no links
    return {folder / place.removeprefix(real) for place in mounts_below(real, read_mountinfo())}


def named(name: str, source: FileSystem) -> str:
    """Without its device: viewers read errors, and do not see the options of a volume."""
    return f"volume {name} ({source.type or 'bind'})"


async def _do(what: str, place: Path, *, time_limit: float = 0.0, **more: Any) -> None:
    """Have the program do it. Raises OSError; TimeoutError after *time_limit*, or else TIMEOUT."""
    asked = json.dumps({"do": what, "place": str(place), **more}).encode()
    root = str(Path(__file__).parents[3])
    process = await trio.lowlevel.open_process(
        [sys.executable, "-I", "-S", "-X", "utf8", "-c", _PROGRAM, root],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={"PATH": os.defpath, "LANG": "C.UTF-8"},
    )
    assert process.stdin is not None
    assert process.stdout is not None
    said = b""
    try:
        with trio.move_on_after(time_limit or TIMEOUT) as scope:
            with suppress(trio.BrokenResourceError):  # it died, and says why
                async with process.stdin:
                    await process.stdin.send_all(asked)
            async for part in process.stdout:
                said += part
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.stdout.aclose()
            with trio.move_on_after(DEATH_SECONDS):
                await process.wait()
        if process.returncode is None:
            trio.lowlevel.spawn_system_task(process.wait)
    if scope.cancelled_caught:
        raise _no_answer()
    try:
        answer = json.loads(said)
    except ValueError:
        raise OSError(0, said.decode(errors="replace").strip()[-500:] or "killed") from None
    if answer:
        raise OSError(*answer)
