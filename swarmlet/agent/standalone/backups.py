"""The backup of a volume: its files as they all were at one moment.

A shell around snapshot.py. The containers that can write to the volume are paused only while the
last changes are copied to the node's own disk, so nothing that the client does keeps them paused.
"""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from swarmlet.agent.standalone import archives, snapshot
from swarmlet.agent.standalone.archives import Send
from swarmlet.agent.standalone.errors import Conflict
from swarmlet.agent.standalone.rootfs import Folder
from swarmlet.agent.standalone.servers import touch
from swarmlet.agent.standalone.volumefill import settle
from swarmlet.agent.standalone.volumes import GOING, Volumes
from swarmlet.files.trees import remove_all
from swarmlet.runtime.freezer import standing_still
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.waiting import run_long, run_until

#: Seconds without progress after which paused containers are resumed and the backup fails. The
#: kernel takes 45 to break the lease that a paused file server has on a file.
STALL_SECONDS = 60.0
#: A live copy that took longer than this is repeated once, since much may have changed meanwhile.
QUICK_SECONDS = 2.0
#: How often the paused copy is tried if containers start to write in the middle of it.
TRIES_MAX = 3


class _Disturbed(Conflict):
    """A container that can write to the volume has run when none should."""


async def send_backup(
    volumes: Volumes,
    supervisor: Supervisor,
    name: str,
    send: Send,
    *,
    users: Collection[str],
    may_pause_throughout: bool,
) -> None:
    """Send the archive of the volume *name*, which is mounted. Raises Conflict, Invalid, OSError.

    A volume without *users* is read directly. So is one for whose snapshot there is no room, if
    nothing writes to it now or its writers *may_pause_throughout*.
    """
    data = volumes.data(name)
    if users or writers_of(supervisor, data):
        try:
            return await _send_snapshot(volumes, supervisor, data, send)
        except snapshot.NoRoom as exc:
            if writers_of(supervisor, data) and not may_pause_throughout:
                raise Conflict(
                    f"it is in use, and {exc.strerror}: make room, or give --pause to "
                    "keep its containers paused for the whole backup"
                ) from None
    await _while_paused(supervisor, data, partial(archives.send_volume, data), send)


async def _send_snapshot(volumes: Volumes, supervisor: Supervisor, data: Path, send: Send) -> None:
    view = Folder(str(data))
    await touch([view.path], partial(settle, data))
    # By its name, the next daemon removes it if this one is killed.
    scratch = Path(tempfile.mkdtemp(GOING, ".backup-", volumes.folder))
    try:
        live = partial(archives.send_from, view, partial(snapshot.copy_live, view, scratch))
        began = trio.current_time()
        await live(_discard)
        if trio.current_time() - began > QUICK_SECONDS:
            await live(_discard)
        last = partial(archives.send_from, view, partial(snapshot.copy_paused, view, scratch))
        for tries_left in reversed(range(TRIES_MAX)):
            try:
                await _while_paused(supervisor, data, last, _discard)
                break
            except _Disturbed:
                if not tries_left:
                    raise
        write = partial(snapshot.write_archive, scratch)
        await archives.send_from(Folder(str(scratch)), write, send)
    finally:
        with trio.CancelScope(shield=True):
            await run_long(partial(remove_all, scratch))


async def _discard(progress: bytes) -> None:
    await trio.lowlevel.checkpoint()


async def _while_paused(
    supervisor: Supervisor, data: Path, copy: Callable[[Send], Awaitable[None]], send: Send
) -> None:
    """Run *copy* while no container can write to *data*. Raises Conflict, also if it stalls."""
    scope, is_disturbed = trio.CancelScope(), False
    has_paused = bool(writers_of(supervisor, data))

    def note_progress() -> None:
        if has_paused:
            scope.deadline = trio.current_time() + STALL_SECONDS

    async def send_on(piece: bytes) -> None:
        await send(piece)
        note_progress()

    def look() -> None:
        nonlocal is_disturbed
        if any(state.status is Status.RUNNING for state in writers_of(supervisor, data)):
            is_disturbed = True
            scope.cancel()

    async def watch() -> None:
        async with supervisor.subscribe() as changes:
            look()
            async for _ in changes:
                look()

    async def copy_all() -> None:
        note_progress()
        with scope:
            await copy(send_on)
        look()

    async with at_rest(supervisor, data):
        await run_until(copy_all, watch)
    if is_disturbed:
        raise _Disturbed("a container began to write to the volume during its backup: try again")
    if scope.cancelled_caught:
        raise Conflict(f"the backup stalled for {STALL_SECONDS:g} s; its containers are resumed")


@asynccontextmanager
async def at_rest(supervisor: Supervisor, data: Path) -> AsyncIterator[None]:
    """Within the block the containers that could write to the volume at *data* are paused."""
    async with AsyncExitStack() as stack:
        for state in writers_of(supervisor, data):
            await stack.enter_async_context(standing_still(supervisor, state.id))
        yield


def writers_of(supervisor: Supervisor, data: Path) -> list[ContainerState]:
    """Return the containers with a process that have *data*, or a part of it, mounted writable."""
    return [
        state
        for state in supervisor.containers.values()
        if state.status.alive
        and any(
            not mount.readonly and Path(mount.source).is_relative_to(data)
            for mount in state.spec.mounts
        )
    ]
