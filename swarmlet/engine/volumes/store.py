"""The volume store: the named volumes of this host, which outlive containers.

Sync: call it in a worker thread. <directory>/<name>/_data is the volume, <directory>/<name>/volume
its record; one without a record is of a release before 1.0.0, and as good as any.

A volume whose options name a file system is mounted when its first user comes, and unmounted when
its last one has gone (mounts.py). Its users are the containers that there are; `hold`
keeps it until there is one, from before its mount to `leave`.

On a node that has a copy of a replicated volume, a directory reserves its name and is its mount
point. The file `replicated` in it has the volume's id. So even without the swarm's records that
name never gets an empty local volume.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from pathlib import Path

from swarmlet.engine.records import VolumeRecord
from swarmlet.engine.volumes import filesystems
from swarmlet.engine.volumes.options import (
    REPLICATED,
    FileSystem,
    is_masked,
    masked,
    read_options,
    read_size,
)
from swarmlet.engine.volumes.replicated import FOLDER, ReplicatedVolumes
from swarmlet.files.durable import sync_folder, write_atomically
from swarmlet.files.trees import remove_all, size_of
from swarmlet.model import ReplicatedVolume
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.runtime import quota
from swarmlet.util.recordfile import (
    DamagedRecord,
    read_record,
    write_record,
)
from swarmlet.util.texts import shared_labels
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import Turns

RECORD, DATA, MARK = "volume", "_data", "replicated"
NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}\Z")
#: Added to the name of a volume that is being removed.
GOING = ".going"


class Volumes:
    """*left* is called when a user has left a volume."""

    def __init__(self, folder: Path, left: Callable[[], None] = lambda: None) -> None:
        self.folder = folder
        self.replicated = ReplicatedVolumes()
        self._left = left
        self._making = threading.Lock()  # two tasks of a service may need it at the same time
        self._condemned: set[str] = set()
        # What follows is the event loop's.
        self._users: dict[str, set[str]] = defaultdict(set)  # by volume
        #: By task: the volumes that it will use again, though it may have no container just now.
        #: That keeps them from being removed, not from being unmounted.
        self.claims: dict[str, set[str]] = {}
        #: Gives the containers that keep a task's own volume beyond that task. The engine sets it.
        self.keepers: Callable[[str], Collection[str]] = lambda _: ()
        self._uses: dict[str, int] = defaultdict(int)  # how often it was asked for
        self._mounted: set[str] = set()
        self._turns = Turns()

    def turn(self, name: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Within the block nobody else mounts, unmounts or removes the volume."""
        return self._turns.take(name)

    def is_busy(self, name: str) -> bool:
        return self._turns.is_taken(name)

    def data(self, name: str) -> Path:
        return self.folder / name / DATA

    def recover(self) -> None:
        """Finish the removals that were cut off, and find what an earlier daemon has mounted."""
        with contextlib.suppress(OSError):  # for agents that mount it, before there is a volume
            self.folder.mkdir(mode=0o711, parents=True, exist_ok=True)
        if self.folder.is_dir():
            self.note_mounts()
            for path in self.folder.glob(f"*{GOING}"):
                if not filesystems.mounted_below(path):
                    with contextlib.suppress(OSError):
                        remove_all(path)

    def names(self) -> set[str]:
        found = os.listdir(self.folder) if self.folder.is_dir() else ()
        return {name for name in found if not name.endswith(GOING)}

    def all(self, prefix: str = "") -> dict[str, VolumeRecord]:
        """Every volume whose name begins with *prefix*, by name, but for the swarm's own."""
        found = {}
        for name in sorted(name for name in self.names() if name.startswith(prefix)):
            if self.replicated.by_id and self.reserved_for(name) in self.replicated.by_id:
                continue
            if (record := self.find(name)) is not None:
                found[name] = record
        return found

    def _has(self, name: str) -> bool:
        return bool(NAME.match(name)) and (self.folder / name).is_dir()

    def find(self, name: str) -> VolumeRecord | None:
        if (shared := self.replicated.by_name.get(name)) and self.is_replicated(name):
            return _record_of(shared)
        if not self._has(name):
            return None
        with contextlib.suppress(FileNotFoundError):  # removed in this moment
            return self._read(name)
        return None

    def create(
        self,
        name: str,
        *,
        labels: Mapping[str, str],
        options: Mapping[str, str],
        anonymous: bool = False,
    ) -> VolumeRecord:
        """Make the volume, or return the one that is there. Raises BadVolume, OSError.

        A caller that asks for options gets a volume that has them, and no other of that name.
        """
        check_name(name)
        read_options(options)
        with self._making:
            if name in self._condemned:
                with contextlib.suppress(FileNotFoundError):
                    self._set_aside(name)
            if shared := self.replicated.by_name.get(name):
                self._refuse_local(name)
                return _record_of(shared)
            if self.reserved_for(name):
                raise BadVolume(advice_for_unknown(name))
            if asks_for_copies(options):
                raise BadVolume(
                    f"volume {name} has the option copies, so a manager of a swarm must create it "
                    "first, with `swarmlet volume create`"
                )
            return self._create(name, labels, options, anonymous=anonymous)

    def reserved_for(self, name: str) -> str:
        """Return the id of the replicated volume that has reserved *name* here, or ""."""
        try:
            return (self.folder / name / MARK).read_text() if NAME.match(name) else ""
        except FileNotFoundError, NotADirectoryError:
            return ""

    def reserved(self) -> dict[str, str]:
        return {name: id_ for name in self.names() if (id_ := self.reserved_for(name))}

    def look_up(self, name: str) -> tuple[str, bool]:
        """Return `reserved_for`, and whether a local volume has the name."""
        exists = self._has(name)
        id_ = self.reserved_for(name) if exists else ""
        return id_, exists and not id_ and self._has(name)

    def is_replicated(self, name: str) -> bool:
        """Whether *name* means a replicated volume, and no local one has it."""
        id_, is_local = self.look_up(name)
        return bool(id_) or (not is_local and name in self.replicated.by_name)

    def _refuse_local(self, name: str) -> None:
        if self.look_up(name)[1]:
            raise BadVolume(
                f"volume {name} is a replicated volume of the swarm, but this node also has a "
                f"local volume of that name in {self.folder / name}: back that up and remove it"
            )

    def reserve(self, volume: ReplicatedVolume) -> None:
        """Have the directory of a replicated volume. Raises BadVolume, OSError."""
        check_name(volume.name)
        with self._making:
            self._refuse_local(volume.name)
            place = self.folder / volume.name
            if (before := self.reserved_for(volume.name)) == volume.id:
                return
            if before and filesystems.mounted_below(place):
                raise BadVolume(f"an earlier volume {volume.name} is still mounted")
            draft = place if before else self.folder / f".reserved{GOING}"
            self.folder.mkdir(mode=0o711, parents=True, exist_ok=True)
            draft.mkdir(mode=0o711, exist_ok=True)
            write_record(draft / RECORD, _record_of(volume))
            write_atomically(draft / MARK, volume.id.encode())
            draft.rename(place)
            sync_folder(self.folder)

    def release(self, name: str, id_: str) -> bool:
        """Undo `reserve`; False while the volume is mounted there. Raises OSError."""
        with self._making:
            return self._release(name, id_)

    def _release(self, name: str, id_: str) -> bool:
        if id_ and self.reserved_for(name) == id_:
            if filesystems.mounted_below(self.folder / name):
                return False
            remove_all((self.folder / name).rename(self.folder / f"{name}{GOING}"))
        return True

    def _create(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str], *, anonymous: bool
    ) -> VolumeRecord:
        known = self.find(name) if self._is_whole(name) else None
        if known is not None and dict(options) in ({}, known.options, masked(known.options)):
            return known
        if is_masked(options):
            raise BadVolume(
                f"volume {name} has a masked password from `inspect`: give the real one"
            )
        if known is not None and known.options:
            text = f"volume {name} is on this node already, with other options"
            raise BadVolume(f"{text}: use another name, or remove it with `volume rm`")
        if known is not None and _holds_something(self.data(name)):
            text = f"volume {name} is on this node already, a directory with files"
            raise BadVolume(f"{text}: use another name, or move them away from {self.data(name)}")
        record = VolumeRecord(
            name=name,
            created_at=time.time(),
            labels=dict(labels),
            options=dict(options),
            anonymous=anonymous,
        )
        self.folder.mkdir(mode=0o711, parents=True, exist_ok=True)
        place = self.folder / name
        place.mkdir(mode=0o711, exist_ok=True)
        # 0755 whatever the umask is: it is the directory that the container sees.
        self.data(name).mkdir(exist_ok=True)
        self.data(name).chmod(0o755)
        if size := read_size(options):
            try:
                quota.limit([str(self.data(name))], size)
            except OSError as failure:
                remove_all(place)
                raise BadVolume(f"volume option size: {failure.strerror}") from failure
        write_record(place / RECORD, record)
        sync_folder(self.folder)
        return record

    def rename(self, old: str, new: str) -> None:
        """Give a volume another name, if it is still there. Raises OSError.

        A volume that has the name already is kept, with the time added to its name.
        """
        with self._making:
            if not self._has(old):
                return
            if self._has(new):
                self._move(new, f"{new}.{int(time.time())}")
            self._move(old, new)

    def adopt(self, copy: str, name: str, mark: str) -> None:
        """Rename the volume *copy*, and store *mark* with it. Raises BadVolume, OSError."""
        check_name(name)
        with self._making:
            if not self._has(copy) or copy in self._condemned:
                raise BadVolume(f"the copy {copy} was removed meanwhile")
            if name not in self.replicated.by_name:
                self._release(name, self.reserved_for(name))
            if self._has(name):
                raise BadVolume(f"volume {name} is on this node already")
            write_record(self.folder / copy / RECORD, replace(self._read(copy), move_mark=mark))
            self._move(copy, name)

    def _move(self, old: str, new: str) -> None:
        write_record(self.folder / old / RECORD, replace(self._read(old), name=new))
        (self.folder / old).rename(self.folder / new)
        sync_folder(self.folder)
        self.note_mounts()

    def _is_whole(self, name: str) -> bool:
        """Whether it was made to its end: a power cut may come in between.

        The data itself is not looked at: it may be of a server that does not answer.
        """
        with contextlib.suppress(FileNotFoundError):
            return DATA in os.listdir(self.folder / name)
        return False

    def file_system(self, name: str) -> FileSystem | None:
        """What the volume is, if it is not a directory. Raises BadVolume."""
        if self.is_replicated(name):
            return REPLICATED
        if not self._has(name):
            return None
        try:
            record = read_record(self.folder / name / RECORD, VolumeRecord)
        except DamagedRecord as damage:
            # Its empty directory must not stand in for a server's files.
            raise BadVolume(f"volume {name} cannot be used: {damage}") from damage
        return None if record is None else read_options(record.options)

    def damage(self, name: str) -> str:
        """Why the volume's options and labels cannot be read; "" if they can."""
        try:
            read_record(self.folder / name / RECORD, VolumeRecord)
        except DamagedRecord as exc:
            return str(exc)
        return ""

    def hold(self, name: str, user: str) -> None:
        """Have the volume for *user*, from before it is mounted until `leave`."""
        self._users[name].add(user)

    def users(self, name: str) -> Collection[str]:
        return self._users.get(name, ())

    def ask(self, name: str) -> None:
        """Note that the volume's file system is wanted again."""
        self._uses[name] += 1

    def is_mounted(self, name: str) -> bool:
        return name in self._mounted

    def without_mounted(self, paths: Iterable[str]) -> list[str]:
        """Return *paths* but for the mounted volumes, whose servers `mount_volumes` asks."""
        places = {str(self.data(name)) for name in self._mounted}
        return [path for path in paths if path not in places]

    def note_mounts(self) -> None:
        """Look at what is mounted. A replicated volume stays mounted without a user."""
        found = filesystems.mounted_below(self.folder)
        names = {one.parent.name for one in found if one == self.data(one.parent.name)}
        self._mounted = {name for name in names if not self.reserved_for(name)}

    def leave(self, user: str) -> None:
        """*user* has a container now, by which its volumes are in use, or will have none.

        A volume is never idle in between.
        """
        found = [name for name, users in self._users.items() if user in users]
        for name in found:
            self._users[name].remove(user)
            if not self._users[name]:
                del self._users[name]
        if found:
            self._left()

    def idle(self, used: Collection[str]) -> dict[str, int]:
        """What is mounted and neither in *used* nor asked for, with what `is_idle` is told."""
        for name in self._uses.keys() - self._mounted - self._users.keys():
            del self._uses[name]  # a task that fails again and again has new names each time
        return {
            name: self._uses[name]
            for name in self._mounted
            if name not in used and name not in self._users
        }

    def is_idle(self, name: str, uses: int) -> bool:
        """Whether no user has asked for it since `idle` named it."""
        return self._uses[name] == uses

    def condemn(self, name: str) -> None:
        """Say in the event loop, when it was seen to have no user, that `remove` will follow.

        Whoever asks for that name from now on gets a new volume, however late the thread comes.
        """
        self._condemned.add(name)

    def remove(self, name: str) -> int:
        """Remove the volume that was condemned, and return the size of its files.

        Raises OSError, also while it or something in it is mounted: those files are not its own.
        """
        with self._making:
            try:
                if name in self._condemned:
                    self._set_aside(name)
            finally:
                self._condemned.discard(name)
        going = self.folder / f"{name}{GOING}"
        sync_folder(self.folder)
        size = size_of(going / DATA)
        if (going / MARK).exists():  # of a swarm that this host has left, or that has forgotten it
            copy = self.folder.parent / FOLDER / (going / MARK).read_text()
            if NAME.match(copy.name) and copy.name not in (FOLDER, *self.replicated.by_id):
                remove_all(copy)
        remove_all(going)
        return size

    def _set_aside(self, name: str) -> None:
        """Take the name away at once and for good; what is inside may take its time."""
        place = self.folder / name
        if mounted := filesystems.mounted_below(place):
            raise OSError(errno.EBUSY, f"something is mounted at {min(mounted)}: unmount it first")
        if self._read(name).options.get("size"):
            quota.lift(str(self.data(name)))
        place.rename(self.folder / f"{name}{GOING}")
        self._condemned.discard(name)

    def _read(self, name: str) -> VolumeRecord:
        place = self.folder / name
        try:
            record = read_record(place / RECORD, VolumeRecord)
        except DamagedRecord:
            record = None
        if record is not None:
            # Each client that lists volumes holds them until it has read its answer.
            # A power cut in the middle of a rename leaves the new name in the record.
            return replace(record, name=name, labels=shared_labels(record.labels))
        return VolumeRecord(name=name, created_at=place.stat().st_mtime)


def _record_of(volume: ReplicatedVolume) -> VolumeRecord:
    options = {"copies": str(volume.copies)}
    return VolumeRecord(
        name=volume.name, created_at=volume.created_at, labels=volume.labels, options=options
    )


def advice_for_unknown(name: str) -> str:
    return (
        f"volume {name} is a replicated volume, and this node has no swarm that knows it; "
        f"`swarmlet volume adopt {name}` on a manager takes it over, and "
        f"`swarmlet volume rm {name}` deletes what is left of it here"
    )


def _holds_something(folder: Path) -> bool:
    return folder.is_dir() and any(folder.iterdir())


def check_name(name: str) -> None:
    if not NAME.match(name) or name.endswith(GOING):
        raise BadVolume(
            f"{name!r} is not a name for a volume: letters, digits, '_', '.' and '-', at most 200; "
            "a directory of the host is given by its whole path"
        )
