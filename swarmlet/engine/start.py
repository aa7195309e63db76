"""Prepares what a container needs before its process is made: files, volumes, devices and a spec.

A shell around build.py. Everything here may be done again: a start that was cut off leaves
directories and volumes, which the next one finds.
"""

from __future__ import annotations

import errno
import logging
import os
import shutil
import socket
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from swarmlet.engine import hostfiles, recordfiles
from swarmlet.engine.container import Container
from swarmlet.engine.devices import HostDevices, check_cpus, device_paths, io_limits
from swarmlet.engine.errors import (
    Conflict,
    Invalid,
    LocalError,
    NoSuch,
    Taken,
)
from swarmlet.engine.files.rootfs import (
    HOST_OWNERS,
    Bind,
    Live,
    Owners,
    Stored,
    Subject,
    look,
)
from swarmlet.engine.hostfiles import HostFiles, edit_or_warn, own_lines, read_host_files
from swarmlet.engine.images import as_bind
from swarmlet.engine.networks.addressing import has_sandbox
from swarmlet.engine.networks.links import Linked, find_linked, links_of, variables
from swarmlet.engine.recordfiles import EPHEMERAL, KEPT, forget, is_ephemeral
from swarmlet.engine.records import (
    BY_OTHERS,
    BY_TMPFS,
    HOST_NETWORK,
    NO_NETWORK,
    OF_CONTAINER,
    ContainerConfig,
    ContainerRecord,
    MountKind,
    MountPoint,
    path_in,
)
from swarmlet.engine.spec import MARK, SpecInputs, build, has_names, mount_of, volume_path
from swarmlet.engine.table import Table, Unstored
from swarmlet.engine.volumes.fileservers import threads_for, touch, wait_for_servers
from swarmlet.engine.volumes.mounts import (
    awaits_image,
    host_paths,
    takes_image,
)
from swarmlet.engine.volumes.prepare import prepare_mounts, prepare_volume, wait_for_sources
from swarmlet.engine.volumes.store import Volumes, check_name
from swarmlet.fields.values import plain_path
from swarmlet.files.spares import Spares
from swarmlet.files.trees import remove_all
from swarmlet.images.errors import BlobNotFound, ImageError
from swarmlet.images.extract import OPAQUE_XATTRS, is_whiteout
from swarmlet.images.peers import complete_image
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.runtime import quota
from swarmlet.runtime import spec as runtime
from swarmlet.runtime.defaults import MACHINE_IMAGE
from swarmlet.runtime.failures import QUOTA_ADVICE
from swarmlet.runtime.rootfs import Place, texts, upper_of
from swarmlet.runtime.spec import ContainerSpec, Mount
from swarmlet.runtime.state import ContainerState
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import run_stoppable

logger = logging.getLogger(__name__)

# Writable layers that a release before 1.0.0 left in parts.
#
# Where the kernel's defaults switch overlayfs' metacopy and redirect_dir on (runtime/overlayfs.py),
# a layer was written that has no content for a file whose mode changed, and for a directory that
# was renamed only where it came from. With both off the kernel refuses to follow such marks. So
# what they stand for is copied into the layer before its container starts again.
#
# Sync: call it in a worker thread, while the container does not run.


PARAMETERS = Path("/sys/module/overlay/parameters")
#: A file without content, a directory whose content is elsewhere.
HOLLOW, MOVED = "trusted.overlay.metacopy", "trusted.overlay.redirect"


def may_be_needed() -> bool:
    """Whether this kernel makes such layers when it is told nothing."""
    names = ("metacopy", "redirect_dir")
    return any((PARAMETERS / n).exists() and (PARAMETERS / n).read_text()[:1] == "Y" for n in names)


def make_whole(disk: Stored) -> None:
    """Copy into the writable layer of *disk* what it only refers to. Raises OSError."""
    files, folders = _marked(disk.upper)
    if not files and not folders:
        return

    def copy(root: int) -> None:
        top = f"/proc/self/fd/{root}"
        for path in files:
            _copy_up(f"{top}{path}")
        moved = [path for folder in folders for path in _below(f"{top}{folder}")]
        # Overlayfs copies each name of a file by itself, and those may be anywhere.
        linked = _hard_links(moved)
        names = _hard_links(_below(top)) if linked else {}
        for path in moved:
            _copy_up(path)
        for inode, (first, *_) in linked.items():
            for path in names[inode]:
                _link_again(first, path)

    look(replace(disk, binds=(), whole=False), copy, writes=True)
    for folder in folders:
        for place, _, names in os.walk(f"{disk.upper}{folder}"):
            for name in names:
                if is_whiteout(os.lstat(f"{place}/{name}")):
                    os.unlink(f"{place}/{name}")
            os.setxattr(place, OPAQUE_XATTRS[0], b"y")
            if MOVED in os.listxattr(place):
                os.removexattr(place, MOVED)


def _marked(upper: str) -> tuple[list[str], list[str]]:
    """Return the paths in *upper* of hollow files and of moved directories."""
    files, folders = [], []
    for place, names, others in os.walk(upper):
        below = place.removeprefix(upper)
        folders += [f"{below}/{name}" for name in names if _has(f"{place}/{name}", MOVED)]
        files += [f"{below}/{name}" for name in others if _has(f"{place}/{name}", HOLLOW)]
    return files, folders


def _below(folder: str) -> Iterator[str]:
    for place, names, others in os.walk(folder):
        yield from (f"{place}/{name}" for name in (*names, *others))


def _hard_links(paths: Iterable[str]) -> dict[tuple[int, int], list[str]]:
    """Return those of *paths* whose file has several names, by that file."""
    links: dict[tuple[int, int], list[str]] = {}
    for path in paths:
        found = os.lstat(path)
        if found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode):
            links.setdefault((found.st_dev, found.st_ino), []).append(path)
    return links


def _link_again(first: str, path: str) -> None:
    """Make *path* a name of the file *first*, in one step. Its directory keeps its times."""
    if os.path.samestat(os.lstat(first), os.lstat(path)):
        return
    folder = os.path.dirname(path)
    before, fresh = os.stat(folder), f"{folder}/.{os.urandom(8).hex()}"
    os.link(first, fresh, follow_symlinks=False)
    os.replace(fresh, path)
    os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))


def _has(path: str, mark: str) -> bool:
    return not os.path.islink(path) and mark in os.listxattr(path, follow_symlinks=False)


def _copy_up(path: str) -> None:
    """Overlayfs copies a file when it is opened to be written, and the rest when it is changed."""
    found = os.lstat(path)
    if stat.S_ISREG(found.st_mode):
        os.close(os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC))
    os.utime(path, ns=(found.st_atime_ns, found.st_mtime_ns), follow_symlinks=False)


# The files of a container that shares the network of another one.
#
# As in Docker both have the same /etc/hosts and /etc/resolv.conf: what a VPN's client writes there
# holds for all.


#: In /etc, and in the supervisor's directory of a container.
NET_FILES = ("hosts", "resolv.conf")


def with_files_of(spec: ContainerSpec, theirs: ContainerSpec, folder: Path) -> ContainerSpec:
    """Return *spec* with the files of the container of *theirs*, which has *folder*."""
    # The copies lie below the mounts. A virtual machine needs them: it has another resolver.
    spec = replace(spec, hosts=theirs.hosts, resolv_conf=theirs.resolv_conf)
    if spec.is_machine or theirs.is_machine:
        return spec
    bound = {mount.target: mount for mount in theirs.mounts if mount.type == "bind"}
    shared = []
    for name in NET_FILES:
        target = f"/etc/{name}"
        mount = bound.get(target) or Mount(target=target, source=str(folder / name))
        if os.path.exists(mount.source):
            shared.append(replace(mount, readonly=mount.readonly or spec.root.readonly))
    # First, so that the user's own mounts are on top.
    return replace(spec, mounts=(*shared, *spec.mounts))


def network_beside(pid: str, netns: str) -> str:
    """Name *netns* by the process whose PID namespace is at *pid*, if that process is in it.

    By that the supervisor knows that the users who own the network own the processes as well.
    """
    folder = pid.rpartition("/")[0]
    with suppress(OSError):  # it has ended, and the start will say so
        if folder and netns.startswith("/") and os.path.samefile(netns, f"{folder}/net"):
            return f"{folder}/net"
    return netns


# A container's log between two runs: the supervisor's directory goes away with each. Sync.


class SavedLog:
    def __init__(self, id_: str, safe: Path, of_run: Path) -> None:
        self._safe = safe
        self._of_run = of_run
        #: Where the log is while the supervisor knows of no run: a start may have failed.
        self.path = safe / f"{id_}-json.log"

    def save(self) -> None:
        """Take the log out of the directory of the last run."""
        # Those that share its network have the NET_FILES mounted, so the next run must use them.
        for name in (f"{self.path.name}*", *NET_FILES):
            for path in self._of_run.glob(name):
                self._safe.mkdir(mode=0o700, exist_ok=True)
                shutil.move(path, self._safe / path.name)  # each may be a disk of its own

    def exists(self) -> bool:
        """Whether an earlier run left one."""
        return self._safe.is_dir()

    def restore(self) -> None:
        """Put it where the next run goes on writing it.

        It stays saved too: the supervisor removes the directory of a run that could not be made.
        """
        self._of_run.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._safe.iterdir():
            target = self._of_run / path.name
            if path.name in NET_FILES:
                shutil.move(path, target)
            else:
                target.unlink(missing_ok=True)
                try:
                    target.hardlink_to(path)
                except OSError as exc:
                    if exc.errno != errno.EXDEV:
                        raise
                    shutil.copy2(path, target)

    def drop(self) -> None:
        """The next run is made, and has the log."""
        for path in self._safe.iterdir():
            path.unlink()
        self._safe.rmdir()


RESOLVER_ADDRESS = "127.0.0.11"
UPPER, LOG_FOLDER, VIEW_FOLDER = "upper", "log", "view"


class Starter:
    """*find* gives the container that another one names; it raises NoSuch. *find_task* gives that
    of a task by its whole id."""

    def __init__(
        self,
        *,
        images: ImageStore,
        volumes: Volumes,
        folder: Path,
        runtime_folder: Path,
        netns_of: Callable[[str], str],
        bridge_address_of: Callable[[str], str],
        addresses_of: Callable[[ContainerRecord], tuple[str, ...]],
        host_name: str,
        host_gateway: str,
        table: Table,
        find_task: Callable[[str], ContainerState | None],
        program_of: Callable[[str], str],
        users_refused: Callable[[str], str],
        spares: Spares | None = None,
    ) -> None:
        self._images = images
        self._volumes = volumes
        self._folder = folder  # of the containers' records
        self._runtime_folder = runtime_folder  # of the supervisor's containers
        self._netns_of = netns_of
        self._bridge_address_of = bridge_address_of
        self._addresses_of = addresses_of
        self._host_name = host_name
        self._host_gateway = host_gateway
        self._table = table
        self._find_task = find_task
        self._program_of = program_of  # of a runtime by its name
        self._users_refused = users_refused  # why its containers have no users of their own
        self._spares = spares
        self.unstored = Unstored(table, self.write)

    def place(self, record: ContainerRecord) -> Path:
        return self._folder / record.id

    def upper(self, record: ContainerRecord) -> str:
        return str(self.place(record) / UPPER)

    def upper_of_task(self, state: ContainerState) -> str:
        place = Place(id=state.id, state=str(self._runtime_folder / state.id), run="")
        return upper_of(state.spec, place)[0]

    async def layers(self, image: str) -> tuple[str, ...]:
        """The image's layers, base first, unpacked. Raises ImageError."""
        if not self._images.is_unpacked(Digest(image)):
            with suppress(BlobNotFound):  # unpack() names what is missing
                await complete_image(self._images, image)
        layers = await self._images.unpack(Digest(image))
        return tuple(str(path) for path in reversed(layers))

    async def prepare(
        self,
        record: ContainerRecord,
        layers: tuple[str, ...],
        tell: Callable[[str], None] = lambda _: None,
    ) -> None:
        """Have volumes and the sources of binds there, and new volumes filled from the image.

        *tell* gets what it waits for, if that takes long.

        Raises:
            Invalid: a source cannot be had.
            OSError: the disk said no.
        """
        if may_be_needed() and record.config.userns != "private":
            await trio.to_thread.run_sync(lambda: make_whole(self._disk(record, layers)))
        await wait_for_servers(device_paths(record.config), tell)
        if points := record.config.mounts:
            if record.wanted:  # it comes back by itself, and no client waits for an answer
                await wait_for_sources(self._volumes, points, tell)
            await prepare_mounts(
                self._volumes,
                points,
                user=record.id,
                image=partial(self._image, record, layers),
                directory=record.config.directory,
                awaits_image=partial(awaits_image, self._volumes, record),
                tell=tell,
            )

    async def fill_volumes(self, record: ContainerRecord, *, mounted: bool = False) -> bool:
        """Fill its empty volumes from the image: the plain ones, or those that are *mounted* now.

        Before its first start others may take them, and `cp` may write there. What goes wrong is
        left for the start to find and report: then this returns False.
        """
        left = list(filter(takes_image, record.config.mounts))
        for point in tuple(left):
            with suppress(ImageError, BadVolume, OSError):
                source = await trio.to_thread.run_sync(self._volumes.file_system, point.source)
                if (source is not None) == mounted:
                    layers = await self.layers(record.image)
                    image, directory = partial(self._image, record, layers), record.config.directory
                    work = partial(prepare_volume, self._volumes, point, image, directory)
                    paths = host_paths(self._volumes, [point])
                    await wait_for_servers(self._volumes.without_mounted(paths))
                    await run_stoppable(work, await threads_for(paths, mounted=mounted))
                left.remove(point)
        return not left

    def _image(self, record: ContainerRecord, layers: tuple[str, ...]) -> Stored:
        return Stored(layers=layers, place=self.view_place(record))

    async def spec(
        self,
        record: ContainerRecord,
        layers: tuple[str, ...],
        points: Iterable[MountPoint],
        host_devices: HostDevices,
    ) -> runtime.ContainerSpec:
        """Return what the supervisor shall make; *points* are the container's mounts, in place.

        Raises LocalError, UnusableTemplate, SpecError.
        """
        links = [self._linked(record, link) for link in links_of(record)]
        config = replace(
            record.config,
            hosts=(*record.config.hosts, *(link.hosts for link in links)),
            env=(*(v for link in links for v in variables(record, link)), *record.config.env),
        )
        record = record.changed(config=config)
        limits, host = await touch(
            device_paths(config), lambda: (io_limits(config.limits), read_host_files())
        )
        config = host_devices.added_to(config)
        record = record.changed(config=config)
        own = has_sandbox(record)
        netns, pid = self._netns(record), self._namespace(config.pid, "pid")
        around = SpecInputs(
            layers=layers,
            upper=self.upper(record),
            fleeting=is_ephemeral(record),
            netns=network_beside(pid, netns) if config.userns == "private" else netns,
            joins_network=bool(config.network_of),
            addresses=self._addresses_of(record) if own else (),
            resolver=RESOLVER_ADDRESS if own else "",
            knows_names=has_names(record.config),
            host_name=self._host_name,
            host_gateway=self._host_gateway,
            host=host,
            ipc=self._namespace(config.ipc, "ipc"),
            pid=pid,
            time=self._namespace(config.time or "host", "time"),
            shm_of=self._namespace(config.ipc, "mnt")
            if config.ipc.startswith(OF_CONTAINER)
            else "",
            mounts=(
                *(mount_of(m, str(self._volumes.folder)) for m in points),
                *host_devices.mounts,
            ),
            devices=host_devices.devices,
            io=limits,
            annotations={MARK: record.name},
            runtime=self._program_of(config.runtime),
        )
        if not config.network_of:
            return build(record, around)
        # As in Docker, a shared network comes with its names, and with that of the host.
        other = self._running(config.network_of, "network")
        names = replace(config, hostname=other.spec.hostname, domainname=other.spec.domainname)
        spec = build(record.changed(config=names), around)
        folder = self._runtime_folder / other.id
        theirs = replace(other.spec, hosts=other.spec.hosts or host.hosts)  # without_host_names
        return await trio.to_thread.run_sync(with_files_of, spec, theirs, folder)

    def _netns(self, record: ContainerRecord) -> str:
        mode = record.config.network
        if mode == HOST_NETWORK:
            return "host"
        if mode == NO_NETWORK:
            return "private"
        if path := path_in(mode):
            return path
        if not record.config.network_of:
            return self._netns_of(record.id)
        other = self._running(record.config.network_of, "network")
        if other.spec.namespaces.network == HOST_NETWORK:
            return HOST_NETWORK
        if MARK in other.spec.annotations and has_sandbox(self._table.find(other.id).record):
            return self._netns_of(other.id)
        return f"/proc/{other.pid}/ns/net"

    def _namespace(self, mode: str, kind: str) -> str:
        if mode.startswith(OF_CONTAINER):
            other = self._running(mode.removeprefix(OF_CONTAINER), kind)
            if kind == "ipc" and other.spec.is_machine:
                raise Conflict("cannot join the ipc namespace of a virtual machine")
            return f"/proc/{other.pid}/ns/{kind}"
        return path_in(mode) or (HOST_NETWORK if mode == HOST_NETWORK else "private")

    def _running(self, reference: str, kind: str) -> ContainerState:
        if (task := self._find_task(reference)) is not None and task.status.running:
            return task
        try:
            other = self._table.find(reference)
        except NoSuch:
            raise Conflict(
                f"cannot join the {kind} namespace of container {reference[:SHORT_ID]}, which is "
                "gone: create this container again, to share that of another one"
            ) from None
        if not other.runs or other.state is None:
            raise Conflict(
                f"cannot join the {kind} namespace of container {other.name}, which is not "
                "running: start that one first"
            )
        return other.state

    def subject(
        self, container: Container, layers: tuple[str, ...], points: Iterable[MountPoint]
    ) -> Subject:
        """The files of the container as they are now; *points* are its mounts, in place."""
        record, state = container.record, container.state
        disk = self._disk(record, layers)
        mounts = [mount_of(point, str(self._volumes.folder)) for point in points]
        seen = replace(disk, read_only=record.config.read_only)
        if not record.started_at:
            seen = replace(seen, directory=record.config.directory, awaits_start=True)
        rest = self._at_rest(seen, state, mounts)
        live = _live(state) if container.runs and state is not None else None
        return Subject(live or rest, rest, disk)

    def _disk(self, record: ContainerRecord, layers: tuple[str, ...]) -> Stored:
        return Stored(
            layers=layers,
            place=self.view_place(record),
            upper=self.upper(record),
            own_users=record.config.userns == "private",
        )

    def subject_of_task(self, state: ContainerState) -> Subject:
        """The files of a container that the agent made."""
        spec, empty = state.spec, self._runtime_folder / state.id / VIEW_FOLDER
        empty.mkdir(mode=0o700, parents=True, exist_ok=True)
        disk = Stored(
            layers=spec.root.layers,
            place=str(empty),
            upper=self.upper_of_task(state),
            own_users=spec.own_users,
        )
        mounts = (state.files or spec).mounts
        rest = self._at_rest(replace(disk, read_only=spec.root.readonly), state, mounts)
        return Subject(_live(state) if state.status.running else rest, rest, disk)

    def _at_rest(
        self, disk: Stored, state: ContainerState | None, mounts: Iterable[runtime.Mount]
    ) -> Stored:
        """What the processes of a stopped container saw, as far as it is still there: volumes,
        binds, and /etc/hosts with its like."""
        binds = [
            Bind(mount.source, mount.target, mount.readonly, mount.subpath)
            for mount in mounts
            if mount.type != "tmpfs"
        ]
        if state is not None:
            folder = self._runtime_folder / state.id
            binds[:0] = [
                Bind(str(folder / name), path, covers_link=True)
                for name, path, _ in texts(state.spec)
            ]
        # As at a start: shallow ones first, of two for one path the user's is on top.
        binds.sort(key=lambda bind: bind.target.count("/"))
        return replace(disk, binds=tuple(binds))

    def view_place(self, record: ContainerRecord) -> str:
        """Where its files are looked at. The first call writes to the disk: make it in a thread."""
        place = self.place(record) / VIEW_FOLDER
        if not place.is_dir():
            place.mkdir(mode=0o700, parents=True, exist_ok=True)
        return str(place)

    # At creation.

    def all_mounts(
        self, config: ContainerConfig, new_name: Callable[[], str]
    ) -> tuple[MountPoint, ...]:
        """What was asked for, what other containers lend, and a volume for each that the image
        declares. Raises LocalError."""
        mounts = {plain_path(point.target): point for point in config.mounts}
        if len(mounts) < len(config.mounts):
            targets = [plain_path(point.target) for point in config.mounts]
            twice = next(target for target in targets if targets.count(target) > 1)
            raise Invalid(f"Duplicate mount point: {twice}")
        for text in reversed(config.volumes_from):  # as with Docker, the last one counts
            for point in lent(self._table.find(text.partition(":")[0]).record.config.mounts, text):
                mounts.setdefault(plain_path(point.target), point)
        for target in map(volume_path, config.volumes):
            mounts.setdefault(target, MountPoint(kind=MountKind.VOLUME, target=target))
        return tuple(_named(point, new_name) for point in mounts.values())

    async def check_storage(self, config: ContainerConfig) -> None:
        """Refuse a size that the disk cannot limit. Raises Invalid."""
        folder = str(self._folder)
        if config.storage_bytes and await trio.to_thread.run_sync(quota.is_missing, folder):
            raise Invalid(
                f"--storage-opt size: the file system of {folder} has no project quota; "
                f"{QUOTA_ADVICE}"
            )

    def check(self, record: ContainerRecord) -> None:
        """Refuse what no start could do. Raises LocalError, UnusableTemplate, SpecError."""
        for link in record.config.links:
            self._table.find(link.partition(":")[0])
        config = record.config
        check_cpus(config.limits)
        if config.userns == "private":
            if refused := self._users_refused(config.runtime):
                raise Invalid(f"--userns private: {refused}")
            if config.privileged:
                raise Invalid("--privileged is over the host, which --userns private takes away")
        for point in record.config.mounts:
            if point.kind is MountKind.VOLUME:
                try:
                    check_name(point.source)
                except BadVolume as exc:
                    raise Invalid(str(exc)) from exc
        points = (as_bind(point, "/") for point in config.mounts)
        around = SpecInputs(
            layers=("/",),
            upper="/",
            fleeting=False,
            netns="host" if record.config.network == HOST_NETWORK else "private",
            addresses=(),
            resolver="",
            host_name=self._host_name,
            host_gateway=self._host_gateway,
            host=HostFiles(),
            ipc=HOST_NETWORK if record.config.ipc == HOST_NETWORK else "private",
            mounts=tuple(mount_of(m, str(self._volumes.folder)) for m in points),
            runtime=self._program_of(record.config.runtime),
        )
        build(record, around)

    # The log goes from one run to the next, as one set of files with one bound.

    def saved_log(self, record: ContainerRecord) -> SavedLog:
        return SavedLog(
            record.id, self.place(record) / LOG_FOLDER, self._runtime_folder / record.id
        )

    async def store(self, record: ContainerRecord, *, asked: bool = False) -> None:
        """Keep the record: now, or when the disk has room for it.

        Only what a user has *asked* for gets a spare: a crash loop would use them all up.
        """
        try:
            await self.write(record, self._spares if asked else None)
        except OSError as exc:
            logger.warning("local container not stored id=%s reason=%s", record.id, exc)
            self.unstored.add(record.id)

    async def write(self, record: ContainerRecord, spares: Spares | None = None) -> None:
        """Raises OSError."""
        await trio.to_thread.run_sync(recordfiles.keep, self.place(record), record, spares)

    async def follow_networks(self, container: Container, before: Sequence[str]) -> None:
        """Bring the files of a running container up to its networks; it had the addresses *before*.

        With `--dns` and no network with names, or with the network none, it has asked other servers
        than ours until now.
        """
        record, state = container.record, container.state
        if state is None or not container.runs:
            return
        old, new = (
            own_lines(addresses, state.spec.hostname, record.config.domainname)
            for addresses in (before, self._addresses_of(record))
        )
        await self._edit(record, "hosts", partial(hostfiles.with_lines, old=old, new=new))
        if state.spec.is_machine:
            return  # it cannot reach our resolver's address, and QEMU keeps the servers it had
        if has_names(record.config) if record.config.dns else not before:
            change = partial(hostfiles.with_resolver, resolver=RESOLVER_ADDRESS)
            await self._edit(record, "resolv.conf", change)
        if has_names(record.config):
            change = partial(hostfiles.with_names_first, resolver=RESOLVER_ADDRESS)
            await self._edit(record, "resolv.conf", change)

    async def follow_links(self, record: ContainerRecord, started: Container) -> None:
        """Give a running container the new address of *started*, if it is linked to that."""
        for link in record.config.links:
            with suppress(LocalError):  # that one does not run, or is gone
                if (linked := self._linked(record, link)).name == started.name:
                    await self._edit(record, "hosts", linked.put_into)

    def _linked(self, record: ContainerRecord, link: str) -> Linked:
        return find_linked(record, link, self._table, self._bridge_address_of)

    async def _edit(self, record: ContainerRecord, name: str, change: Callable[[str], str]) -> None:
        await edit_or_warn(self._runtime_folder / record.id / name, change)

    def log_path(self, record: ContainerRecord) -> Path:
        return self._runtime_folder / record.id / f"{record.id}-json.log"

    def remove(self, record: ContainerRecord) -> None:
        """Remove the container's files, and its record last."""
        if record.config.storage_bytes:
            quota.lift(self.upper(record))
        place = self.place(record)
        for path in place.iterdir() if place.is_dir() else ():
            if path.name not in (KEPT, EPHEMERAL):
                remove_all(path)
        forget(place)
        self.remove_leftovers(place)

    def remove_leftovers(self, place: Path) -> None:
        if place.is_dir():
            remove_all(place)


def _live(state: ContainerState) -> Live:
    # In a virtual machine's container QEMU has a root around the image's.
    folder = MACHINE_IMAGE if state.spec.is_machine else ""
    return Live(state.pid, state.start_ticks, _owners(state.spec), folder)


def _owners(spec: runtime.ContainerSpec) -> Owners:
    """Return which ids its users have on the host."""
    if not (spec.own_users and spec.uid_mappings):
        return HOST_OWNERS
    return Owners(spec.uid_mappings[0].host_id, spec.uid_mappings[0].size)


def _named(point: MountPoint, new_name: Callable[[], str]) -> MountPoint:
    if point.kind is MountKind.VOLUME and not point.source:
        return replace(point, source=new_name(), anonymous=True)
    return point


def lent(mounts: Iterable[MountPoint], text: str) -> list[MountPoint]:
    """Return *mounts* as `--volumes-from` *text* takes them. Raises Invalid."""
    modes = set(text.partition(":")[2].split(","))
    if unknown := modes - {"", "ro", "rw", "z", "Z"}:
        raise Invalid(f"--volumes-from {text}: {min(unknown)!r} is not ro or rw")
    return [
        replace(point, read_only=point.read_only or "ro" in modes, asked=BY_OTHERS)
        for point in mounts
        if not point.asked.startswith(BY_TMPFS)  # as in Docker, that is not a volume
    ]


def check_address(address: str) -> None:
    """Raises Taken if this host has not got the *address* that a port is to be published on."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            raise Taken(
                f"this host has no address {address}; publish on one that `ip address` shows, "
                "or on all of them, with the port alone"
            ) from None
