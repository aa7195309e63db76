"""What a runtime without a daemon remembers: one directory a container, below `--root`.

Sync. Half of the calls of an engine only look here, so what the others need is imported by them.
Files of a container:

    state.json   what `state` shows, and the names of its groups; written whole, then renamed
    config.json  the document as it was when the container was made
    start        the socket at which its first process waits; there until it was started
    unborn       the name of that socket until the process is in its root
    notify/      has the socket for sd_notify, if it is run with NOTIFY_SOCKET
    root/        where its root is mounted, in its own mount namespace
"""

from __future__ import annotations

import fcntl
import os

from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.ministdlib import contextmanager, suppress
from swarmlet.runtime.pids import read_stat
from swarmlet.runtime.values import named_value
from swarmlet.util.plainjson import dumps, loads
lazy from swarmlet.runtime.cgroups import driver
lazy from swarmlet.runtime.hoststeps import make_directory
lazy from swarmlet.runtime.oci.config import read_config

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from swarmlet.runtime.cgroups import Driver
    from swarmlet.runtime.host import Host
    from swarmlet.runtime.oci.config import Config

#: Of the OCI runtime specification that is understood.
VERSION = "1.2.0"
STATE, CONFIG, START, UNBORN = "state.json", "config.json", "start", "unborn"
NOTIFY = "notify"
#: What `start` says there.
GO = b"go"
#: The parent of groups of containers for which the engine names none.
DEFAULT_PARENT = "swarmlet-oci"
#: A container's root, where that is mounted in another's namespace: the path of that, its inode.
Mounted = tuple[str, str, int] | tuple[()]


@named_value
class Record:
    """One container; *pid* is 0 before its process is there."""

    id: str
    bundle: str
    parent: str  # of its groups, from the root of each hierarchy
    group: str
    created: str  # RFC 3339
    owner: str = ""
    pid: int = 0
    start_ticks: int = 0
    unified: str = ""  # the path of its cgroup2
    mounted: Mounted = ()

    @property
    def alive(self) -> bool:
        """Whether the first process is there and no zombie."""
        if not self.pid:
            return False
        with suppress(OSError):
            fields = read_stat(self.pid)
            return int(fields[19]) == self.start_ticks and fields[0] not in ("Z", "X")
        return False

    def driver(self, host: Host) -> Driver:
        return driver(host, self.parent)


class Store:
    """The records below *root*."""

    def __init__(self, root: str) -> None:
        self.root = root
        # Read once: a document never changes.
        self._documents: dict[str, Any] = {}
        self._configs: dict[str, Config] = {}

    def folder(self, container_id: str) -> str:
        return f"{self.root}/{container_id}"

    def make(self, container_id: str) -> str:
        """Make the directory of a new container; FileExistsError if there is one."""
        make_directory(self.root, 0o711)
        folder = self.folder(container_id)
        os.mkdir(folder)
        # The root of a user namespace, who has no rights here, passes through to root/.
        os.chmod(folder, 0o711)
        os.mkdir(f"{folder}/root")
        os.chmod(f"{folder}/root", 0o755)
        return folder

    def keep(self, record: Record, document: object, config: Config) -> None:
        """Keep the document of a new container, which was read as *config*."""
        _write(f"{self.folder(record.id)}/{CONFIG}", document)
        self._documents[record.id], self._configs[record.id] = document, config
        self.write(record)

    def write(self, record: Record) -> None:
        folder = self.folder(record.id)
        _write(f"{folder}/{STATE}", vars(record))

    def read(self, container_id: str) -> Record:
        try:
            value = _read(f"{self.folder(container_id)}/{STATE}")
            return Record(**value)
        except OSError, ValueError, TypeError:
            raise _missing(container_id) from None

    def document(self, record: Record) -> dict[str, Any]:
        """Return the document, which was found good when the container was made."""
        if record.id not in self._documents:
            try:
                self._documents[record.id] = _read(f"{self.folder(record.id)}/{CONFIG}")
            except FileNotFoundError:  # deleted since its record was read
                raise _missing(record.id) from None
        found: dict[str, Any] = self._documents[record.id]
        return found

    def config(self, record: Record) -> Config:
        if record.id not in self._configs:
            self._configs[record.id] = read_config(self.document(record), record.bundle)
        return self._configs[record.id]

    def names(self) -> list[str]:
        try:
            return sorted(entry.name for entry in os.scandir(self.root) if entry.is_dir())
        except FileNotFoundError:
            return []

    def status(self, record: Record, *, ignore_paused: bool = False) -> str:
        """creating, created, running, paused or stopped (runtime.md, "State")."""
        if not record.pid:
            return "creating"
        if not record.alive:
            return "stopped"
        if os.path.exists(f"{self.folder(record.id)}/{UNBORN}"):
            return "creating"
        # First: a process that is frozen before the start would never answer it.
        with suppress(OSError), open(f"{record.unified}/cgroup.events") as events:
            if "frozen 1" in events.read() and not ignore_paused:
                return "paused"
        return "created" if os.path.exists(f"{self.folder(record.id)}/{START}") else "running"

    @contextmanager
    def locked(self, container_id: str) -> Iterator[None]:
        """Exclude other calls that change the same container."""
        try:
            fd = os.open(self.folder(container_id), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        except FileNotFoundError:
            raise _missing(container_id) from None
        try:
            fcntl.flock(fd, fcntl.LOCK_EX)
            if not _is_at(fd, self.folder(container_id)):  # deleted, and perhaps made again
                raise _missing(container_id)
            yield
        finally:
            os.close(fd)


def state_of(record: Record, status: str, annotations: Any) -> dict[str, Any]:
    """Return the state as the specification has it (runtime.md, "State")."""
    return {
        "ociVersion": VERSION,
        "id": record.id,
        "status": status,
        "pid": record.pid if status != "stopped" else 0,
        "bundle": record.bundle,
        "annotations": dict(annotations),
        "created": record.created,
        "owner": record.owner,
    }


def _missing(container_id: str) -> NoSuchContainer:
    # What podman and containerd look for, to tell this from a failure.
    return NoSuchContainer(container_id, f"container does not exist: {container_id}")


def _is_at(fd: int, path: str) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), os.stat(path))
    except FileNotFoundError:
        return False


def _write(path: str, value: object) -> None:
    fd = os.open(f"{path}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with open(fd, "w") as file:
        file.write(dumps(value))
    os.replace(f"{path}.new", path)


def _read(path: str) -> Any:
    with open(path, "rb") as file:
        return loads(file.read())
