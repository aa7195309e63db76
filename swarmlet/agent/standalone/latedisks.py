"""Disks of /etc/fstab or of mount units that are not mounted: they are late, or missing.

The init does not wait for those with `nofail`, as most disks on USB have it, nor does it start us
after the shares of file servers. Whoever came first would find the empty folder below, and a
database would start without its data.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.agent.booting import is_booting
from swarmlet.agent.errors import BadVolume
from swarmlet.agent.standalone.servers import follow
from swarmlet.runtime.mounttable import mounts_around, read_mountinfo

logger = logging.getLogger(__name__)

FSTAB, UNITS = Path("/etc/fstab"), Path("/etc/systemd/system")
LOOK_EVERY = 0.5


def places_in(fstab: str) -> list[str]:
    """Return where something is mounted at boot: fstab(5). Pure."""
    found = []
    for line in fstab.splitlines():
        match line.split():
            case [source, place, _, *more] if not source.startswith("#") and place.startswith("/"):
                options = more[0].split(",") if more else []
                if "noauto" not in options or "x-systemd.automount" in options:
                    found.append(re.sub(r"\\([0-7]{3})", lambda it: chr(int(it[1], 8)), place))
    return found


def place_of_unit(name: str) -> str:
    """A mount unit is named after its place: systemd.unit(5), "String escaping". Pure."""
    path = os.fsencode(name.rpartition(".")[0]).replace(b"-", b"/")
    plain = re.sub(rb"\\x([0-9a-f]{2})", lambda it: bytes([int(it[1], 16)]), path)
    return "/" + os.fsdecode(plain).strip("/")


def _listed() -> list[str]:
    """Units count if a target wants them: those of a device come only when it is plugged in."""
    units = (one for kind in ("wants", "requires") for one in UNITS.glob(f"*.target.{kind}/*mount"))
    found = [place_of_unit(unit.name) for unit in units if unit.exists()]
    with suppress(OSError):  # a host need not have the file
        found += places_in(os.fsdecode(FSTAB.read_bytes()))
    return found


def missing_disk(paths: Sequence[str], *, below: bool = False) -> str:
    """Return where a disk is missing that holds one of *paths*, or is *below* one; or "". Sync."""
    with suppress(OSError):
        listed = _listed()
        mounts = mounts_around("", read_mountinfo()) if listed else []
        places = {follow(place, mounts)[0] for place in listed} - {one.target for one in mounts}
        for place in sorted(places - {"/"}):  # a chroot's table has no root
            for path in (Path(follow(one, mounts)[0]) for one in paths):
                if path.is_relative_to(place) or (below and Path(place).is_relative_to(path)):
                    return place
    return ""


async def late_disk(paths: Sequence[str], *, below: bool = False) -> str:
    """As missing_disk(), from the event loop."""
    if not paths:
        return ""
    return await trio.to_thread.run_sync(lambda: missing_disk(paths, below=below))


async def wait_for_disks(paths: Sequence[str], tell: Callable[[str], None]) -> None:
    """Return once *paths* have their disks, however long that takes; *tell* hears which is late."""
    told = ""
    while place := await late_disk(paths):
        if place != told:
            logger.warning("waiting for a disk place=%s", place)
            tell(f"waiting for a disk: {advice_for_disk(place)}")
            told = place
        await trio.sleep(LOOK_EVERY)


async def wait_during_boot(paths: Sequence[str], *, below: bool = False) -> str:
    """Wait only while the host boots; return the place of a disk that is still missing."""
    if (place := await late_disk(paths, below=below)) and is_booting():
        logger.warning("waiting for a disk place=%s", place)
        while (place := await late_disk(paths, below=below)) and is_booting():  # noqa: ASYNC110
            await trio.sleep(LOOK_EVERY)
    return place


async def require_disks(paths: Sequence[str]) -> None:
    """For a caller that a client waits for. Raises BadVolume if a disk does not come."""
    if place := await wait_during_boot(paths):
        raise BadVolume(advice_for_disk(place))


def advice_for_disk(place: str) -> str:
    return (
        f"{FSTAB} or a mount unit has a disk for {place}, which is not mounted: mount it, or "
        "remove its line or unit"
    )
