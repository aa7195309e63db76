"""`RUN --mount`: prepares a step's mounts, and says which of them count for its cache key.

Trio.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Protocol

import trio

from swarmlet.build import fileops
from swarmlet.build.copying import Transfer
from swarmlet.build.errors import BuildError
from swarmlet.build.instructions import Mount, MountKind, Run
from swarmlet.build.plan import Stage
from swarmlet.build.request import BuildRequest
from swarmlet.build.sshagent import forward, open_agent
from swarmlet.build.worker import FileWorker
from swarmlet.engine.files.rootfs import Folder, Stored
from swarmlet.engine.records import MountKind as PointKind
from swarmlet.engine.records import MountPoint
from swarmlet.files.trees import remove_tree
from swarmlet.runtime.spec import File
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

#: Where Docker's builder has them.
SECRETS = "/run/secrets"
AGENT_SOCKET = "/run/buildkit/ssh_agent.{}"
#: Where a heredoc is that names its own interpreter.
SCRIPT = "/dev/pipes/script"


class Around(Protocol):
    """What a solver lends."""

    @property
    def context(self) -> Path: ...

    @property
    def hands(self) -> FileWorker: ...

    @property
    def request(self) -> BuildRequest: ...

    def new_folder(self, kind: str) -> Path: ...

    def view(self, stage: Stage, name: str) -> AbstractAsyncContextManager[Stored | Folder]: ...

    async def digest(self, transfers: tuple[Transfer, ...]) -> str: ...


@dataclass(frozen=True, slots=True)
class Looked:
    """A mount, and what it takes from where."""

    mount: Mount
    transfer: Transfer | None = None


@dataclass(frozen=True, slots=True)
class Mounts:
    """*key*: the same means that a command sees the same files."""

    items: tuple[Looked, ...]
    key: str
    script: str = ""


@dataclass(frozen=True, slots=True)
class Mounted:
    points: tuple[MountPoint, ...]
    files: tuple[File, ...]
    env: tuple[str, ...]
    variables: tuple[str, ...]  # secrets


class Caches:
    """The directories of `type=cache`, which stay from build to build. One for all builds."""

    def __init__(self, folder: Path, discard: Callable[[Path], object] = remove_tree) -> None:
        """*discard* takes a directory from its place, while no build can begin with any cache."""
        self._folder = folder
        self._discard = discard
        self._users: dict[str, int] = {}
        self._claims: Counter[str] = Counter()
        self._changed = Notifier()
        #: Held while a directory is made or removed: commands that share one may begin together.
        self.making = trio.Lock()

    @asynccontextmanager
    async def claim(self, runs: Sequence[tuple[Run, bool]]) -> AsyncIterator[None]:
        """Hold the caches of a build's commands; each comes with whether to empty them first.

        What another build holds stays: its next command may need what its last one left there.
        """
        caches = [
            (_name_of(mount), is_anew)
            for run, is_anew in runs
            for mount in run.mounts
            if mount.kind is MountKind.CACHE
        ]
        if stale := {name for name, is_anew in caches if is_anew}:
            async with self.making:
                for path in self.idle():
                    if _name_at(path) in stale and not self._claims[_name_at(path)]:
                        await trio.to_thread.run_sync(self._discard, path)
        claims = Counter(name for name, _ in caches)
        self._claims += claims
        try:
            yield
        finally:
            self._claims -= claims

    @asynccontextmanager
    async def use(
        self, mounts: Sequence[Mount], seeds: Mapping[Mount, str] | None = None
    ) -> AsyncIterator[dict[Mount, Path]]:
        """Give the folders of one command: a locked one when it is free, a private one to it alone.

        All are taken at once, or two commands could each hold what the other waits for.
        *seeds* are digests of what caches begin with: with other files it is another cache.
        """
        names = {mount: _name_of(mount) for mount in mounts}
        for mount, seed in (seeds or {}).items():
            names[mount] += f"-{seed}"
        while any(m.sharing == "locked" and self._users.get(name) for m, name in names.items()):
            await self._changed.wait()
        for mount, name in names.items():
            number = 0
            while mount.sharing == "private" and self._users.get(names[mount]):
                number += 1
                names[mount] = f"{name}-{number}"
        with ExitStack() as stack:
            for name in names.values():
                stack.enter_context(self._using(name))
            yield {mount: self._folder / name for mount, name in names.items()}

    @contextmanager
    def _using(self, name: str) -> Iterator[None]:
        self._users[name] = self._users.get(name, 0) + 1
        try:
            yield
        finally:
            self._users[name] -= 1
            self._changed.ring()

    def idle(self) -> list[Path]:
        """Those that no build has now."""
        if not self._folder.is_dir():
            return []
        unused = (path for path in self._folder.iterdir() if not self._users.get(path.stem))
        return [path for path in unused if not self._claims[_name_at(path)]]


class Mounter:
    def __init__(self, around: Around, caches: Caches) -> None:
        self._around = around
        self._caches = caches

    async def describe(self, run: Run, name: Callable[[str], Awaitable[str]]) -> str:
        """Say what the mounts of *run* bring, by the names of the stages and images that it is in.

        "" if one of those has no name yet.
        """
        known = []
        for mount in run.mounts:
            content = ""
            if mount.kind in (MountKind.BIND, MountKind.CACHE) and mount.origin:
                if not (content := await name(mount.origin)):
                    return ""
                content += mount.source
            elif mount.kind is MountKind.BIND:
                content = await self._around.digest((self._of_context(mount),))
            known.append([str(replace(mount, origin="", source="")), content])
        return json.dumps(known)

    def _of_context(self, mount: Mount) -> Transfer:
        return Transfer(
            origin=Folder(str(self._around.context)), sources=(mount.source or ".",), target="/"
        )

    async def look(self, stage: Stage, run: Run, stack: AsyncExitStack) -> Mounts:
        """Find out what the mounts of *run* bring; what *stack* holds must stay until its end."""
        items, known = [], []
        for mount in run.mounts:
            transfer = None
            if mount.kind is MountKind.BIND or (mount.kind is MountKind.CACHE and mount.origin):
                transfer = self._of_context(mount)
                if mount.origin:
                    origin = await stack.enter_async_context(self._around.view(stage, mount.origin))
                    transfer = replace(transfer, origin=origin, names_owners=True)
            content = ""
            if transfer is not None:
                content = await self._around.digest((transfer,))
            items.append(Looked(mount, transfer))
            known.append([str(replace(mount, origin="", source="")), content])
        return Mounts(tuple(items), json.dumps(known), run.line if run.is_script else "")

    @asynccontextmanager
    async def mount(self, mounts: Mounts) -> AsyncIterator[Mounted]:
        """Within the block all of it is there. Raises BuildError."""
        points: list[MountPoint] = []
        files: list[File] = []
        env: list[str] = []
        variables: list[str] = []
        if mounts.script:
            path = str(self._around.new_folder("script") / "script")
            await self._around.hands.call(fileops.write_script, path, mounts.script)
            points.append(_bind(Mount(target=SCRIPT, read_only=True), path))
        async with AsyncExitStack() as stack:
            wanted = [item.mount for item in mounts.items if item.mount.kind is MountKind.CACHE]
            seeds = {
                item.mount: await self._around.digest((item.transfer,))
                for item in mounts.items
                if item.mount in wanted and item.transfer is not None
            }
            caches = await stack.enter_async_context(self._caches.use(wanted, seeds))
            for item in mounts.items:
                mount = item.mount
                match mount.kind:
                    case MountKind.BIND:
                        assert item.transfer is not None
                        points.append(_bind(mount, await self._lay_out(mount, item.transfer)))
                    case MountKind.CACHE:
                        folder = caches[mount]
                        words = (str(folder), mount.mode, mount.uid, mount.gid, item.transfer)
                        async with self._caches.making:
                            await self._around.hands.call(fileops.open_cache, *words)
                        points.append(_bind(mount, str(folder)))
                    case MountKind.TMPFS:
                        point = MountPoint(
                            kind=PointKind.TMPFS, target=mount.target, size_bytes=mount.size
                        )
                        points.append(point)
                    case MountKind.SECRET:
                        content = await self._find_secret(mount)
                        if content is not None and mount.variable:
                            text = content.decode(errors="surrogateescape")
                            variables.append(f"{mount.variable}={text}")
                        if content is not None and (mount.target or not mount.variable):
                            files.append(_file_of(mount, content))
                    case MountKind.SSH:
                        if socket := await self._find_agent(mount, stack):
                            target = mount.target or AGENT_SOCKET.format(len(env))
                            env.append(f"SSH_AUTH_SOCK={target}")
                            points.append(
                                MountPoint(kind=PointKind.BIND, source=socket, target=target)
                            )
            yield Mounted(tuple(points), tuple(files), tuple(env), tuple(variables))

    async def _lay_out(self, mount: Mount, transfer: Transfer) -> str:
        """Return a path of the host's with the files. Of the context those themselves, if the
        command cannot write to them."""
        if mount.read_only and not mount.origin:
            return await self._around.hands.call(fileops.path_of, transfer)
        folder = self._around.new_folder("bind")
        return await self._around.hands.call(fileops.lay_out, transfer, str(folder))

    async def _find_secret(self, mount: Mount) -> bytes | None:
        id_ = _id_of(mount)
        content = await self._around.request.find_secret(id_)
        if content is None and mount.required:
            advice = f"give it with --secret id={id_},src=FILE"
            raise BuildError(f"secret {id_}: not found; {advice}")
        return content

    async def _find_agent(self, mount: Mount, stack: AsyncExitStack) -> str:
        """Return the socket of the SSH agent; "" if there is none and none is required."""
        id_, request = mount.id or "default", self._around.request
        socket = request.agents.get(id_, "")
        is_dressed = bool(mount.uid or mount.gid) or mount.mode is not None
        if socket and is_dressed:  # the user's own socket must stay as it is
            folder = self._around.new_folder("agent")
            socket = await stack.enter_async_context(open_agent(folder, partial(forward, socket)))
        elif not socket and request.ask_agent is not None:
            folder = self._around.new_folder("agent")
            socket = await stack.enter_async_context(request.ask_agent(id_, folder))
        if not socket and mount.required:
            raise BuildError(f"SSH agent {id_}: not found; give it with --ssh {id_}")
        if socket and is_dressed:
            try:
                os.chown(socket, mount.uid, mount.gid)
                os.chmod(socket, 0o666 if mount.mode is None else mount.mode)
            except (OSError, OverflowError) as error:
                raise BuildError(f"SSH agent {id_}: {error}") from None
        return socket


def _name_at(folder: Path) -> str:
    """Return the name of the cache that *folder* belongs to."""
    return folder.stem.partition("-")[0]


def _name_of(cache: Mount) -> str:
    """As with BuildKit, one id with another owner, mode or first content is another cache."""
    name = cache.id or os.path.normpath(cache.target)
    mode = fileops.CACHE_MODE if cache.mode is None else cache.mode
    if cache.uid or cache.gid or mode != fileops.CACHE_MODE or cache.origin:
        name = json.dumps([name, cache.uid, cache.gid, mode, cache.origin, cache.source])
    return hashlib.sha256(name.encode()).hexdigest()[:32]


def _bind(mount: Mount, source: str) -> MountPoint:
    return MountPoint(
        kind=PointKind.BIND, source=source, target=mount.target, read_only=mount.read_only
    )


def _id_of(mount: Mount) -> str:
    return mount.id or mount.source or mount.target.rpartition("/")[2]


def _file_of(mount: Mount, content: bytes) -> File:
    return File(
        path=mount.target or f"{SECRETS}/{_id_of(mount)}",
        content=content,
        uid=mount.uid,
        gid=mount.gid,
        mode=0o400 if mount.mode is None else mount.mode,
    )
