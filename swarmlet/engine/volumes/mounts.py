"""Mounts a volume for its first user and unmounts it after the last, and checks bind sources.

A shell around store.py, for what takes long: a server that does not answer holds up only the
containers that need its volume.
"""

from __future__ import annotations

import errno
import logging
import math
import os
import re
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

import trio

from swarmlet.docker.wellknown import is_docker_socket
from swarmlet.engine.devices import device_paths
from swarmlet.engine.errors import Conflict, Invalid, MissingSource, NoSuch
from swarmlet.engine.host import is_booting
from swarmlet.engine.records import BY_OTHERS, ContainerRecord, MountKind, MountPoint
from swarmlet.engine.volumes import filesystems
from swarmlet.engine.volumes.fileservers import follow, servers_of, touch, wait_for_servers
from swarmlet.engine.volumes.options import REPLICATED
from swarmlet.engine.volumes.replicated import Obstacle
from swarmlet.engine.volumes.store import Volumes, advice_for_unknown
from swarmlet.runtime.mounttable import is_shared, mounts_around, read_mountinfo
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import Notifier, run_long, wait_any

logger = logging.getLogger(__name__)

# Disks of /etc/fstab or of mount units that are not mounted: they are late, or missing.
#
# The init does not wait for those with `nofail`, as most disks on USB have it, nor does it start us
# after the shares of file servers. Whoever came first would find the empty directory below, and a
# database would start without its data.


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


#: Seconds that a client waits for a replicated volume that is about to be mounted.
MOUNTING_SECONDS = 60.0


async def wait_for_replicated(
    volumes: Volumes, name: str, tell: Callable[[str], None] | None = None, *, is_due: bool = False
) -> bool:
    """Return whether *name* means a replicated volume, which is then mounted at this instant.

    With *tell*, which hears the reason, this waits for as long as it takes. Without, it raises
    BadVolume. The swarm's record of a volume that *is_due* is waited for, too.
    """
    table, obstacle, told = volumes.replicated, None, ""
    with trio.move_on_after(math.inf if tell else MOUNTING_SECONDS):
        while True:
            since = table.changed.rung
            id_, is_local = await trio.to_thread.run_sync(volumes.look_up, name)
            if is_local or not (id_ or is_due or name in table.by_name):
                return False
            if name in table.by_name:
                if (obstacle := table.obstacle(name)) is None:
                    return True
            elif is_due:
                obstacle = Obstacle(f"volume {name} has not been created by a manager yet")
            else:  # the name of one that was just removed is released in a moment
                is_brief = id_ in table.by_id and not volumes.keepers(name)
                obstacle = Obstacle(advice_for_unknown(name), is_brief)
            if tell is None and not obstacle.is_brief:
                raise BadVolume(obstacle.text)
            if tell is not None and obstacle.text != told:
                tell(f"waiting: {(told := obstacle.text)}")
            with trio.move_on_after(math.inf if name in table.by_name else LOOK_EVERY):
                await table.changed.wait_beyond(since)
    raise BadVolume(obstacle.text if obstacle else f"volume {name} is not mounted")


async def wait_until_mounted(
    volumes: Volumes, record: ContainerRecord, until: Callable[[], Awaitable[None]]
) -> bool:
    """Wait for the replicated volumes of a container; return False if *until* returns first.

    At boot they come after the containers, and a start that failed would use up a restart.
    """
    names = await trio.to_thread.run_sync(
        lambda: [name for name in volumes_of(record) if volumes.is_replicated(name)]
    )

    async def wait() -> None:
        while names:
            tell = partial(logger.info, "local container waits id=%s reason=%s", record.id)
            await wait_for_replicated(volumes, names[-1], tell)
            names.pop()

    if names:
        await wait_any([wait, until])
    return not names


#: Two backups of one volume, or two copies out of one container, are two users.
_visits = count(1)


async def mount_volumes(volumes: Volumes, names: Iterable[str], user: str) -> bool:
    """Have the volumes *names* in their places for *user*, until it leaves them.

    Returns whether one of them is more than a directory: that one has just answered.
    Raises BadVolume, OSError.
    """
    found = False
    for name in names:
        # Held only once it is mounted: its unmount waits for those that hold it.
        if name in volumes.replicated.by_name and await wait_for_replicated(volumes, name):
            volumes.hold(name, user)
            found = True
            continue
        volumes.hold(name, user)
        source = await trio.to_thread.run_sync(volumes.file_system, name)
        if source is None:
            continue
        if source is REPLICATED:
            raise BadVolume(advice_for_unknown(name))
        found = True
        volumes.ask(name)
        if source.device.startswith("/"):  # a directory of the host, or an image of a disk
            await require_disks([source.device])
        async with volumes.turn(name):  # a server that does not answer holds up no other volume
            if not volumes.is_mounted(name):
                try:
                    await filesystems.mount(name, source, volumes.data(name))
                finally:
                    volumes.note_mounts()  # also after a cancellation
                continue
        # Outside the turn, so that its users share a look. It stays mounted: *user* holds it.
        await filesystems.look(filesystems.named(name, source), volumes.data(name))
    return found


def paths_behind(volumes: Volumes, names: Iterable[str]) -> list[str]:
    """Return the host's directories and disk images that the volumes *names* mount. Sync."""
    found = []
    for name in names:
        with suppress(BadVolume):  # mounting it will say so
            if (source := volumes.file_system(name)) and source.device.startswith("/"):
                found.append(source.device)
    return found


async def remove_volume(
    volumes: Volumes, name: str, users: Callable[[], Collection[str]] = tuple
) -> int:
    """Remove the volume and return its size. Raises Conflict if it has *users*, NoSuch, OSError.

    Whoever holds it, as a backup does, is a user too. What is mounted there stays as it is: only
    the directory goes.
    """

    def check() -> None:
        if found := sorted({*users(), *volumes.users(name)}):
            raise Conflict(f"remove {name}: volume is in use - [{', '.join(found)}]")

    if name in volumes.replicated.by_name and volumes.is_replicated(name):
        raise Conflict(f"remove {name}: it is a replicated volume, which a manager removes")
    check()  # without waiting for a server that does not answer
    async with volumes.turn(name):
        check()
        await _unmount(volumes, name)
        check()
        with trio.CancelScope(shield=True):
            volumes.condemn(name)
            try:
                size = await run_long(partial(volumes.remove, name))
            except FileNotFoundError:
                raise NoSuch("volume", name) from None
            except OSError as exc:
                if exc.errno != errno.EBUSY:
                    raise
                raise Conflict(f"remove {name}: volume is in use - {exc.strerror}") from exc
    return size


async def remove_anonymous(
    volumes: Volumes, record: ContainerRecord, others: Callable[[str], Collection[str]]
) -> list[str]:
    """Remove and return a container's volumes without a name, but for those that *others* have."""
    removed = []
    for point in record.config.mounts:
        if point.anonymous:
            with suppress(Conflict, NoSuch):
                await remove_volume(volumes, point.source, partial(others, point.source))
                removed.append(point.source)
    return removed


async def _unmount(volumes: Volumes, name: str) -> None:
    """The caller has the volume's turn. Raises OSError."""
    volumes.note_mounts()
    if volumes.is_mounted(name):
        await filesystems.unmount(volumes.data(name))
        volumes.note_mounts()


async def unmount_idle(volumes: Volumes, supervisor: Supervisor, left: Notifier) -> None:
    """Unmount volumes after their last user, for ever; *left* rings when one may have gone."""

    async def watch() -> None:
        async with supervisor.subscribe() as changes:
            async for _ in changes:
                left.ring()

    async def unmount(name: str, uses: int) -> None:
        async with volumes.turn(name):
            try:
                if volumes.is_idle(name, uses):
                    await _unmount(volumes, name)
                    logger.info("volume unmounted name=%s", name)
            except OSError as exc:
                # It stays mounted until the next volume is left, which harms no container.
                logger.warning("volume not unmounted name=%s reason=%s", name, exc)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        while True:
            since = left.rung
            # Few hosts have such volumes: without one the containers need not be searched.
            idle = volumes.idle(all_in_use(supervisor, volumes)) if volumes.idle(()) else {}
            for name, uses in idle.items():
                if not volumes.is_busy(name):
                    nursery.start_soon(unmount, name, uses)
            await left.wait_beyond(since)


def volumes_of(record: ContainerRecord) -> list[str]:
    """Return the names of a container's volumes."""
    return [point.source for point in record.config.mounts if point.kind is MountKind.VOLUME]


def takes_image(point: MountPoint) -> bool:
    """Whether it is a volume that begins with the files of the image. A borrowed one does not."""
    return point.kind is MountKind.VOLUME and not point.no_copy and point.asked != BY_OTHERS


def awaits_image(volumes: Volumes, record: ContainerRecord, name: str) -> bool:
    """Whether this start is to fill the volume *name*, if that is empty. Sync. Raises BadVolume.

    As in Docker that is done once: later its owner, and that it is empty, are somebody's choice.
    """
    source = volumes.file_system(name)
    if source is None:
        return not (record.filled or record.started_at)
    # It was not mounted at the creation, and a tmpfs is new at each mount.
    return not record.started_at or source.type == "tmpfs"


def host_paths(volumes: Volumes, points: Iterable[MountPoint]) -> list[str]:
    """Return where the binds and volumes among *points* are on this host."""
    return [
        p.source if p.kind is MountKind.BIND else str(volumes.data(p.source) / p.subpath)
        for p in points
        if p.kind in (MountKind.BIND, MountKind.VOLUME)
    ]


async def may_wait(volumes: Volumes, record: ContainerRecord) -> bool:
    """Whether the container's start needs a server, a late disk, or a volume that is mounted."""
    for name in volumes_of(record):
        with suppress(BadVolume):  # the start will say so
            if await trio.to_thread.run_sync(volumes.file_system, name):
                return True
    paths = host_paths(volumes, record.config.mounts)
    return bool(await late_disk(paths) or await servers_of([*paths, *device_paths(record.config)]))


@asynccontextmanager
async def volume_in_place(volumes: Volumes, name: str, user: str) -> AsyncIterator[Path]:
    """Yield the volume's directory, with its file system mounted if it has one."""
    user = f"{user} #{next(_visits)}"
    try:
        await mount_volumes(volumes, [name], user)
        yield volumes.data(name)
    finally:
        volumes.leave(user)


def all_in_use(supervisor: Supervisor, volumes: Volumes) -> set[str]:
    """Return the volumes of all containers that have a process."""
    return set(_in_use(supervisor.containers.values(), volumes.folder))


def _in_use(states: Iterable[ContainerState], folder: Path) -> Iterator[str]:
    """Volumes of containers that have a process."""
    below = f"{folder}/"
    for state in states:
        for mount in state.spec.mounts if state.status.alive else ():
            if mount.type == "volume" and mount.source.startswith(below):
                yield mount.source.removeprefix(below).partition("/")[0]


@asynccontextmanager
async def mounted(volumes: Volumes, record: ContainerRecord) -> AsyncIterator[None]:
    """Within the block the volumes of a container that may rest are in their places."""
    user = f"files of {record.id} #{next(_visits)}"
    try:
        await mount_volumes(volumes, volumes_of(record), user)
        yield
    finally:
        volumes.leave(user)


async def has_binds_to_fill(volumes: Volumes, record: ContainerRecord) -> bool:
    """Whether a volume that takes the image's files is a directory of the host, and all its volumes
    can be mounted without waiting for a server or a disk. Raises BadVolume."""
    if not (taking := {point.source for point in record.config.mounts if takes_image(point)}):
        return False
    sources = await trio.to_thread.run_sync(
        lambda: {name: volumes.file_system(name) for name in volumes_of(record)}
    )
    binds = {name: one.device for name, one in sources.items() if one and not one.type}
    if taking.isdisjoint(binds):
        return False
    if any(one and one.type not in ("", "tmpfs") for one in sources.values()):
        return False
    paths = list(binds.values())
    return not (await late_disk(paths) or await servers_of(paths))


def propagation_notices(points: Iterable[MountPoint]) -> list[str]:
    """Return a warning for each bind that asks for the host's later mounts and will get none."""
    slaves = [point for point in points if point.propagation in ("slave", "rslave")]
    mountinfo = read_mountinfo() if slaves else ""
    mounts = mounts_around("", mountinfo)
    return [
        f"path {point.source} is not on a shared or slave mount, so what the host mounts there "
        "later does not reach the container; make it one with `mount --make-rshared`"
        for point in slaves
        if not is_shared(follow(point.source, mounts)[0], mountinfo, or_slave=True)
    ]


def pinning_notices(points: Iterable[MountPoint], volumes: str) -> list[str]:
    """Return a warning for each bind that Docker would make rslave, and that is private here."""
    return [
        f"what is mounted below {point.source} stays in use while the container runs, also if the "
        "host unmounts it; add rslave to follow the host (later mounts are then writable), or "
        "rprivate to keep it so"
        for point in points
        if point.holds_volumes(volumes) and not point.propagation_beside(volumes)
    ]


def sharing_refused(source: str, propagation: str) -> str:
    """Return why a bind of *source* cannot have this *propagation*; "" if it can.

    Without a shared mount below it the container's own mounts would not reach the host, in silence.
    """
    if propagation not in ("shared", "rshared"):
        return ""
    if is_shared(os.path.realpath(source), read_mountinfo()):
        return ""
    return (
        f"path {source} is not on a shared mount, as bind-propagation={propagation} needs; make it "
        "one with `mount --make-rshared`, or use rslave"
    )


# The directories and files of the host that a container binds: there, made, or refused.


async def check_sources(points: Iterable[MountPoint]) -> None:
    """Refuse binds whose sources must be there and are not. Raises Invalid, BadVolume."""
    binds = [point for point in points if point.kind is MountKind.BIND and not point.make_source]
    await wait_for_servers([point.source for point in binds])
    for point in binds:
        await touch([point.source], partial(check_source, point))


def check_source(point: MountPoint) -> None:
    """Have the source of a bind there, if it may be made. Raises Invalid."""
    _make_source(point)
    if refused := sharing_refused(point.source, point.propagation):
        raise Invalid(refused)


def _make_source(point: MountPoint) -> None:
    source = Path(point.source)
    if source.exists() or is_docker_socket(point.source):  # see runtime/supervisor.py
        return
    if not point.make_source:
        raise MissingSource(
            f'invalid mount config for type "bind": bind source path does not exist: {point.source}'
        )
    try:
        source.mkdir(parents=True)
    except OSError as exc:
        text = f"the source {point.source} of a mount cannot be made: {exc.strerror}"
        raise Invalid(f"{text}; make it, or name another") from exc
