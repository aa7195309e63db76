"""Touches paths that lead to a file server only from threads of their own, since it may hang.

A thread that asks for a file there may never come back. So each server has threads of its own,
and a caller that is cancelled leaves its thread behind. Finding a path's server asks no server.
"""

from __future__ import annotations

import hashlib
import logging
import os
import select
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

import trio

from swarmlet.engine.volumes import filesystems
from swarmlet.files.durable import write_atomically
from swarmlet.runtime.mounttable import Line, mount_of, mounts_around, read_mountinfo
from swarmlet.runtime.spec import ContainerSpec
from swarmlet.runtime.subpath import LINKS_MAX
from swarmlet.runtime.values import changed
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import Batcher, run_until

logger = logging.getLogger(__name__)

#: File systems that must list a directory in time before it is used.
PROBED = ("nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.sshfs", "fuse.glusterfs")
#: Others with a server, of any subtype. A healthy one may need minutes for a list, as of a bucket.
UNPROBED = ("fuse", "fuseblk", "virtiofs", "9p", "afs", "lustre", "autofs")
#: How long a server is waited for without a word.
SILENT_SECONDS = 3.0
#: Threads that prepare mounts on one server.
TOUCHING_MAX = 20
#: How long a reading of the table is used at most: no event tells of a rename above a mount.
READING_SECONDS = 1.0


def has_server(mount: Line) -> bool:
    return mount.fstype in PROBED or mount.fstype.partition(".")[0] in UNPROBED


def follow(path: str, mounts: list[Line]) -> tuple[str, Line | None]:
    """Return where *path* leads, and the last mount of a server on the way. Sync.

    Links that are on a server are not followed.
    """
    reached, left, links, served = "/", path.split("/")[::-1], 0, None
    while left:
        step, target = os.path.normpath(os.path.join(reached, left.pop())), ""
        if (mount := mount_of(step, mounts)) and has_server(mount):
            served = mount
        elif served is None:
            with suppress(OSError, ValueError):
                target = os.readlink(step)
        if target and links < LINKS_MAX:
            links += 1
            left += reversed(target.split("/"))
            step = "/" if target.startswith("/") else reached
        reached = step
    return reached, served


class _Reading(NamedTuple):
    mountinfo: str
    mounts: list[Line]
    good_until: float


_last = trio.lowlevel.RunVar[_Reading | None]("mounts", None)


@cache
def _changes() -> select.poll:
    """Has an event if something was mounted or unmounted since it was last asked."""
    changes = select.poll()
    changes.register(os.open("/proc/self/mountinfo", os.O_RDONLY), select.POLLPRI)
    return changes


async def _read_mounts(_: object) -> dict[None, _Reading]:
    last, now = _last.get(), trio.current_time()
    if _changes().poll(0) or last is None or last.good_until < now:
        _last.set(None)  # the event is used up, also if this is cancelled
        mountinfo = await trio.to_thread.run_sync(read_mountinfo)
        last = _Reading(mountinfo, mounts_around("", mountinfo), now + READING_SECONDS)
        _last.set(last)
    return {None: last}


#: Containers that start together share a look: the kernel's table grows with their number.
_mounts = Batcher[None, _Reading](_read_mounts)


async def shared_mountinfo() -> str:
    """Return the table of mounts, with all that was mounted before this call."""
    return (await _mounts.ask(()))[None].mountinfo


async def servers_of(paths: Sequence[str], *, below: bool = False) -> dict[str, Line]:
    """Return the mounts of servers that *paths* lead to, by path; also those *below* them."""
    mounts = (await _mounts.ask(()))[None].mounts if paths else []
    served = list(filter(has_server, mounts))

    def find() -> dict[str, Line]:
        found = {}
        for path in paths:
            real, mount = follow(path, mounts)
            if mount is not None:
                found[path] = mount
            if below:
                found |= {
                    one.target: one for one in served if Path(one.target).is_relative_to(real)
                }
        return found

    return await trio.to_thread.run_sync(find) if served else {}


async def wait_for_servers(
    paths: Sequence[str], tell: Callable[[str], None] = lambda _: None
) -> None:
    """Return once each server that one of the host's *paths* is mounted from has answered.

    *tell* gets the name of one that takes long. Raises BadVolume.
    """

    async def name_if_slow(what: str) -> None:
        await trio.sleep(SILENT_SECONDS)
        logger.warning("waiting for a file server path=%s", what)
        tell(f"waiting for {what}, which does not answer")
        await trio.sleep_forever()

    asked = set()
    for path, mount in (await servers_of(paths)).items():
        what, ask = f"{path} ({mount.fstype})", partial(filesystems.reach, Path(path))
        if mount.fstype in PROBED:
            ask = partial(filesystems.look, what, Path(path))
        elif mount.device in asked:  # each question is a process
            continue
        asked.add(mount.device)
        await run_until(ask, partial(name_if_slow, what))


class Threads:
    """*count* threads for each set of servers: work that needs two uses up those of neither."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._pools = WeakValueDictionary[frozenset[str], trio.CapacityLimiter]()

    def of(self, served: Iterable[Line]) -> trio.CapacityLimiter | None:
        """None without a server."""
        if devices := frozenset(mount.device for mount in served):
            return self._pools.setdefault(devices, trio.CapacityLimiter(self._count))
        return None


_touching = Threads(TOUCHING_MAX)
_of_other_mounts = trio.CapacityLimiter(TOUCHING_MAX)


async def threads_for(
    paths: Sequence[str], *, mounted: bool = False
) -> trio.CapacityLimiter | None:
    """Return the threads for work at *paths*; None if any will do.

    A *mounted* volume among them may be of a server whose type is not known here.
    """
    own = _touching.of((await servers_of(paths)).values())
    return own or (_of_other_mounts if mounted else None)


async def touch[T](paths: Sequence[str], work: Callable[[], T]) -> T:
    """Run the short *work*, which looks at *paths*, in a thread."""
    own = await threads_for(paths)
    return await trio.to_thread.run_sync(work, limiter=own, abandon_on_cancel=own is not None)


# Paths in the options of a log that lead to a file server.
#
# The zygote opens them, and while it waits for a server no container of this host is served.


FILES = ("ca", "certificate", "key")
#: Far more than the certificates of all CAs take.
FILE_BYTES_MAX = 4 << 20


async def with_local_paths(spec: ContainerSpec, run_dir: Path) -> ContainerSpec:
    """Return *spec* with copies of such files for TLS. Raises UnusableTemplate, BadVolume."""
    if (server := spec.log.server) is None:
        return spec
    files = {kind: server.tls[kind] for kind in FILES if kind in server.tls}
    paths = [*files.values(), *([server.address] if server.address.startswith("/") else [])]
    served = await servers_of(paths)
    # A host that boots from a server has the zygote's own code there, too.
    if server.address in served and served[server.address].target != "/":
        raise UnusableTemplate("the log's socket is on a file server")
    for kind in [kind for kind, path in files.items() if path in served]:
        await wait_for_servers([files[kind]])
        data = await touch([files[kind]], partial(_read, files[kind]))
        files[kind] = _keep(data, run_dir / "log-tls")
    server = changed(server, tls={**server.tls, **files})
    return changed(spec, log=changed(spec.log, server=server))


def _read(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(FILE_BYTES_MAX)
    except OSError as failure:
        raise UnusableTemplate(
            f"the log driver cannot read a file for TLS: {failure.strerror}"
        ) from None


def _keep(data: bytes, folder: Path) -> str:
    """Named by its content, so that all starts share one copy. A boot removes it."""
    folder.mkdir(mode=0o700, exist_ok=True)
    path = folder / hashlib.sha256(data).hexdigest()
    if not path.exists():
        write_atomically(path, data, sync=False)  # the run directory is in memory
    return str(path)
