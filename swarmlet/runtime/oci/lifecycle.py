"""The life of a container that `swarmlet-oci` has made: start, state, kill, delete and the rest.

Sync. Each raises RuntimeFailure or SpecError with what, why and what to do. An engine calls several
of them for each container, so what only some need is imported by them.
"""

from __future__ import annotations

import errno
import os
import sys
import time
lazy import select

from swarmlet.files.trees import remove_tree
from swarmlet.runtime import syscalls
from swarmlet.runtime.channels import Channel
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure
from swarmlet.runtime.ministdlib import contextmanager, signal, suppress
from swarmlet.runtime.oci.records import DEFAULT_PARENT, GO, START, Record, Store, state_of
from swarmlet.runtime.steps import KillCgroup, RemoveCgroup, RemoveTree
from swarmlet.util.plainjson import dumps, loads
lazy from swarmlet.runtime import cgroupfiles, cgroups, hoststeps
lazy from swarmlet.runtime.host import probe
lazy from swarmlet.runtime.oci import bundleplan
lazy from swarmlet.runtime.oci.bundlechild import HookFailure, call_quietly
lazy from swarmlet.runtime.oci.reports import stats_event
lazy from swarmlet.runtime.oci.updating import plan_update

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from typing import Any

    from swarmlet.fields.reader import Field
    from swarmlet.runtime.host import Host
    from swarmlet.runtime.oci.config import Config

MESSAGE_BYTES_MAX = 1 << 16
#: Where the mounts are of a bundle that names no namespace for them.
OWN_MOUNTS = "/proc/self/ns/mnt"


class Runtime:
    def __init__(self, store: Store) -> None:
        self.store = store
        self._host: Host | None = None

    @property
    def host(self) -> Host:
        if self._host is None:
            self._host = probe()
        return self._host

    def _prepare(self, record: Record, steps: Sequence[Any]) -> list[int]:
        try:
            return hoststeps.execute(list(steps))
        except hoststeps.StepFailure as failed:
            raise failed.explained(record.id) from failed.failure

    def _config_with(self, kind: str, record: Record) -> Config | None:
        """Return the config if it has hooks of that *kind*, which few have: it is slow to read."""
        hooks = self.store.document(record).get("hooks") or {}
        return self.store.config(record) if hooks.get(kind) else None

    def _call_late(self, record: Record, kind: str, config: Config | None, status: str) -> None:
        """Call hooks whose failure is only a warning, since the operation is done."""
        if config is not None:
            state = dumps(state_of(record, status, config.annotations)).encode()
            with warning(record.id):
                self._call(record, kind, config, state)

    def _call(
        self, record: Record, kind: str, config: Config, state: bytes, pidfd: int = -1
    ) -> None:
        first: HookFailure | None = None
        for call in bundleplan.calls(config.hooks.get(kind, ())):
            try:
                call_quietly(kind, call, state, record.bundle, pidfd)
            except HookFailure as failure:
                first = first or failure
                if kind not in ("poststart", "poststop"):  # runtime.md of VERSION, Lifecycle
                    break
        if first is not None:
            raise RuntimeFailure(record.id, first.strerror or str(first))

    # Life.

    def start(self, container_id: str) -> None:
        """Let the created container execute its command; return when it has, or has ended."""
        with self.store.locked(container_id):
            record = self.store.read(container_id)
            status = self.store.status(record)
            if status != "created":
                text = f"cannot start a container that is {status}"
                raise RuntimeFailure(container_id, text)
            config = self._config_with("poststart", record)
            folder = self.store.folder(container_id)
            failed = ask_to_start(folder)
            with suppress(FileNotFoundError):
                os.unlink(f"{folder}/{START}")
            if failed is not None:
                raise failure_at_launch(container_id, failed)
        self._call_late(record, "poststart", config, "running")

    def state(self, container_id: str) -> dict[str, Any]:
        record = self.store.read(container_id)
        document = self.store.document(record)
        state = state_of(record, self.store.status(record), document.get("annotations") or {})
        return state | {"rootfs": os.path.join(record.bundle, document["root"]["path"])}

    def kill(self, container_id: str, number: int, *, everything: bool = False) -> None:
        record = self.store.read(container_id)
        driver = record.driver(self.host)
        if everything:
            if number == signal.SIGKILL:
                driver.kill(record.group)
                return
            for pid in driver.processes(record.group):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
            return
        if not record.alive:
            # The words that podman and containerd look for.
            raise RuntimeFailure(container_id, "container not running")
        pidfd = self._pidfd(record)
        try:
            if number == signal.SIGKILL:
                # Also what is frozen, or in no PID namespace that ends with its first process.
                driver.kill(record.group)
            syscalls.pidfd_send_signal(pidfd, number)
        except ProcessLookupError:
            pass
        finally:
            os.close(pidfd)

    def _pidfd(self, record: Record) -> int:
        try:
            pidfd = syscalls.pidfd_open(record.pid)
        except ProcessLookupError:
            raise RuntimeFailure(record.id, "container not running") from None
        if not record.alive:
            os.close(pidfd)
            raise RuntimeFailure(record.id, "container not running")
        return pidfd

    def delete(self, container_id: str, *, force: bool = False) -> None:
        try:
            self._delete(container_id, force)
        except NoSuchContainer:
            if not force:
                raise

    def _delete(self, container_id: str, force: bool) -> None:
        if force:
            # A create or start that hangs, as in a hook, has the lock until its process ends.
            with suppress(RuntimeFailure):
                self.kill(container_id, signal.SIGKILL)
        with self.store.locked(container_id):
            try:
                record = self.store.read(container_id)
                config = self._config_with("poststop", record)
            except NoSuchContainer:
                if force:  # what a create or a delete left that was cut off
                    remove_tree(self.store.folder(container_id))
                raise
            status = self.store.status(record)
            # As runc and crun: what never ran may go at once.
            if status not in ("stopped", "creating", "created") and not force:
                text = f"cannot delete container {container_id} that is not stopped: {status}"
                raise RuntimeFailure(container_id, text, advice="kill it first, or use --force")
            self._remove(record)
        self._call_late(record, "poststop", config, "stopped")

    def _remove(self, record: Record) -> None:
        driver = record.driver(self.host)
        steps: list[Any] = [KillCgroup(driver.unified(record.group))]
        steps += [RemoveCgroup(path) for path in driver.all_paths(record.group)]
        if record.parent == DEFAULT_PARENT:
            steps += driver.prunes()
        self._prepare(record, steps)
        if record.mounted:
            unmount(*record.mounted)
        # Last: by the record the next `delete` finishes one that was cut off.
        self._prepare(record, [RemoveTree(self.store.folder(record.id))])

    def freeze(self, container_id: str, *, frozen: bool) -> None:
        with self.store.locked(container_id):
            record = self.store.read(container_id)
            status = self.store.status(record)
            if status not in (("running", "created") if frozen else ("paused",)):
                done = "pause" if frozen else "resume"
                raise RuntimeFailure(container_id, f"cannot {done} a container that is {status}")
            record.driver(self.host).freeze(record.group, frozen=frozen)

    def processes(self, container_id: str) -> list[int]:
        record = self.store.read(container_id)
        return record.driver(self.host).processes(record.group)

    def events(self, container_id: str, seconds: float) -> Iterator[dict[str, Any]]:
        """Yield statistics every *seconds* and each kill for lack of memory, until its end."""
        record = self.store.read(container_id)
        driver = record.driver(self.host)
        with open(self._pidfd(record), "rb") as first:
            kills, ended = driver.oom_kills(record.group), False
            while not ended:
                try:
                    stats = driver.read_stats(record.group)
                except FileNotFoundError:
                    return  # deleted meanwhile
                yield stats_event(container_id, stats)
                ended = bool(select.select([first], [], [], seconds)[0])
                before, kills = kills, driver.oom_kills(record.group)
                for _ in range(before, kills):
                    yield {"type": "oom", "id": container_id}

    def update(self, container_id: str, asked: Field) -> None:
        """Change the limits that *asked* names, of the running container."""
        record = self.store.read(container_id)
        if not record.alive:
            raise RuntimeFailure(container_id, "container not running")
        driver = record.driver(self.host)
        with self.store.locked(container_id):
            new, writes = plan_update(asked, driver, record.group)
            self._prepare(record, driver.groups(record.group, new, more=cgroups.COUNTED))
            late = driver.joins(record.group, new, more=cgroups.COUNTED)
            cgroupfiles.move_processes(driver.unified(record.group), late)
            try:
                cgroupfiles.apply_limits(writes)
            except OSError as failure:
                text = f"{failure.filename}: {failure.strerror}"
                raise RuntimeFailure(container_id, text) from None


def unmount(root: str, namespace: str, inode: int) -> None:
    """Take *root* away with all that is mounted below, in the *namespace* where it is."""
    try:
        fd = os.open(namespace, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return  # it ended, and its mounts with it
    if os.fstat(fd).st_ino == inode:
        child, pidfd = syscalls.clone3(0)
        if child == 0:
            with suppress(OSError):  # the engine may have taken it away
                syscalls.setns(fd, syscalls.CLONE_NEWNS)
                syscalls.umount(root, syscalls.MNT_DETACH)
            os._exit(0)
        os.close(pidfd)
        os.waitpid(child, 0)
    os.close(fd)


@contextmanager
def short_path(folder: str) -> Any:
    """A path of *folder* that fits in sockaddr_un, whose 108 bytes an engine's ids exceed."""
    fd = os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def ask_to_start(folder: str) -> dict[str, Any] | None:
    """Let the waiting child launch; return its failure, None when it executed its command."""
    with Channel() as channel:
        with short_path(folder) as path:
            channel.connect(f"{path}/{START}")
        channel.send(GO)
        try:
            data = channel.recv(MESSAGE_BYTES_MAX)
        except ConnectionResetError:
            data = b""
        return dict(loads(data)) if data else None


def failure_at_launch(container_id: str, failed: dict[str, Any]) -> RuntimeFailure:
    """Return the failure of a launch, whose steps speak for themselves."""
    code, text, path = failed["errno"], failed["text"], failed["path"]
    if path and path not in text:
        text = f"{text}: {path}"
    return RuntimeFailure(container_id, in_engines_words(text, code), errno=code, path=path)


def in_engines_words(text: str, code: int) -> str:
    """Engines know a missing command (exit 127) and a refused one (126) by the error's text."""
    said = {errno.ENOENT: "no such file or directory", errno.EACCES: "permission denied"}.get(code)
    return f"{text}: {said}" if said and said not in text.lower() else text


@contextmanager
def warning(container_id: str) -> Any:
    """Say a failure, and go on: what was asked for is done."""
    try:
        yield
    except RuntimeFailure as failure:
        print(f"swarmlet-oci: warning: container {container_id}: {failure}", file=sys.stderr)


def now() -> str:
    at = time.time()
    whole = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(at))
    return f"{whole}.{int(at % 1 * 1e9):09d}Z"
