"""How `swarmlet-oci` makes a process: create, and exec.

Sync, in a process with one thread that makes the child as a zygote does, and ends: its caller
(conmon, a shim) inherits the child. A failed `create` leaves nothing behind.
"""

from __future__ import annotations

import marshal
import os
import select
import stat

from swarmlet.fields.errors import SpecError
from swarmlet.files.memfd import memory_file
from swarmlet.runtime import syscalls
from swarmlet.runtime.cgroupfiles import read_if_there, without_missing_groups
from swarmlet.runtime.channels import STREAM, Channel, recv_fd, send_fds
from swarmlet.runtime.child import MASTER, READY
from swarmlet.runtime.cloning import Newborn, bear, make_namespace, unshare_time
from swarmlet.runtime.failures import RuntimeFailure, of_step
from swarmlet.runtime.ministdlib import signal, suppress
from swarmlet.runtime.mounts import MountPoint
from swarmlet.runtime.oci import bundleplan
from swarmlet.runtime.oci.bundlechild import HOOKS, BundleChild, state_file
from swarmlet.runtime.oci.config import Config, read_config
from swarmlet.runtime.oci.filters import filter_of
from swarmlet.runtime.oci.lifecycle import (
    MESSAGE_BYTES_MAX,
    OWN_MOUNTS,
    Runtime,
    in_engines_words,
    now,
    short_path,
)
from swarmlet.runtime.oci.records import (
    DEFAULT_PARENT,
    NOTIFY,
    START,
    UNBORN,
    Mounted,
    Record,
    state_of,
)
from swarmlet.runtime.oci.steps import CheckCommand, MountCopy
from swarmlet.runtime.plan import Clone, map_text
from swarmlet.runtime.rootfs import KINDS
from swarmlet.runtime.specparts import Process
from swarmlet.runtime.steps import JoinCgroup, wire
from swarmlet.runtime.values import changed, named_value
from swarmlet.util.plainjson import dumps, loads

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from typing import Any

    from swarmlet.runtime.host import Host

#: Bytes of a config.json.
CONFIG_BYTES_MAX = 16 << 20
MARSHAL_VERSION = 4
#: Milliseconds between two looks at whether a pause has frozen the process of an exec.
LOOK_AGAIN_MS = 100


@named_value
class RunOptions:
    """What the caller of create, run or exec wants beside the document."""

    console_socket: str = ""
    pid_file: str = ""
    preserve_fds: int = 0
    #: how many of these are sockets of systemd's
    listening: int = 0
    keyring: bool = True
    pivot: bool = True
    #: an exec in a paused container waits for `resume`
    ignore_paused: bool = False
    #: takes a terminal's master when there is no console socket
    on_master: Callable[[int], None] | None = None
    #: we stay in the foreground, and our caller listens to sd_notify
    notify: bool = False
    #: another call will start it
    waits_alone: bool = False


def load(bundle: str) -> object:
    """Return what is in the bundle's config.json."""
    path = f"{bundle}/config.json"
    try:
        with open(path, "rb") as file:
            data = file.read(CONFIG_BYTES_MAX + 1)
    except OSError as failure:
        raise SpecError(path, failure.strerror or "cannot be read") from None
    if len(data) > CONFIG_BYTES_MAX:
        raise SpecError(path, f"is larger than {CONFIG_BYTES_MAX} bytes")
    try:
        return loads(data)
    except ValueError as failure:
        raise SpecError(path, f"is not JSON: {failure}") from None


class Maker(Runtime):
    def create(self, container_id: str, bundle: str, run_options: RunOptions) -> Record:
        """Make the container up to "created"."""
        check_root()
        document = load(bundle)
        config = read_config(document, bundle)
        folder = self.store.folder(container_id)
        notifies = False
        if run_options.notify:
            from swarmlet.runtime.oci.notifying import add_socket

            if notifies := add_socket(document, config, folder):
                config = read_config(document, bundle)
        # The kernel mounts nothing on a link.
        config = changed(config, root=os.path.realpath(config.root))
        config = changed(config, mounts=tuple(map(link_or_mount, config.mounts)))
        if bundleplan.own_users(config):
            config = changed(config, missing_devices=tuple(missing_devices(config)))
        check_host(config)
        check_terminal(config.process, run_options)
        parent, _, group = (config.cgroups_path or f"{DEFAULT_PARENT}/{container_id}").rpartition(
            "/"
        )
        record = Record(
            id=container_id,
            bundle=bundle,
            parent=parent,
            group=group,
            created=now(),
            owner=str(os.getuid()),
        )
        driver = record.driver(self.host)
        record = changed(record, unified=driver.unified(group))
        mounted = shared_mount(config)
        seccomp = self._filter(config, config.process)
        made = bundleplan.bundle_plan(
            config,
            self.host,
            driver,
            group,
            folder,
            seccomp,
            keyring=run_options.keyring,
            pivot=run_options.pivot,
            sockets=run_options.listening,
        )
        # Before the cleanup below, which kills what is in the group. A taken id has its own words.
        if not os.path.exists(folder):
            check_group(record)
        try:
            self.store.make(container_id)
        except FileExistsError:
            text = f"container {container_id} already exists"
            raise RuntimeFailure(container_id, text, advice="delete it first") from None
        with self.store.locked(container_id):
            try:
                self.store.keep(record, document, config)
                if notifies:
                    os.mkdir(f"{folder}/{NOTIFY}")
                return self._bear(record, config, made, run_options, mounted)
            except BaseException:
                with suppress(RuntimeFailure):
                    record = self.store.read(container_id)  # says whether its root is mounted
                self._remove(record)
                # They undo what earlier hooks did, and no `delete` will find the container.
                self._call_late(record, "poststop", config, "stopped")
                raise

    def _bear(
        self,
        record: Record,
        config: Config,
        made: bundleplan.BundlePlan,
        run_options: RunOptions,
        mounted: Mounted,
    ) -> Record:
        trees = self._prepare(record, made.prepare)
        map_mounts(config, trees)
        folder = self.store.folder(record.id)
        listener = listen(folder)
        if config.time:
            enter_time(config)
        child, said = conversation(
            record.id,
            made.clone,
            record.driver(self.host).unified(record.group),
            plan_file(made.birth, made.launch, made.clone, wait=True),
            trees=trees,
            run_options=run_options,
            listener=listener.fileno(),
        )
        record = changed(record, pid=child.pid, start_ticks=child.start_ticks)
        for message in said:
            match message:
                case bytes() as word if word == HOOKS:
                    # Not earlier: until now what is mounted at the root's path is the engine's.
                    record = changed(record, mounted=mounted)
                    self.store.write(record)
                    state = state_of(record, "creating", config.annotations)
                    data = dumps(state).encode()
                    for kind in ("prestart", "createRuntime"):
                        self._call(record, kind, config, data, child.pidfd)
                    with state_file(data) as file:
                        send_fds(child.channel, [HOOKS], [file.fileno()])
                case bytes() as word if word == READY:
                    break
                case int() as master:
                    give_master(master, run_options)
                case dict() as failed:
                    raise self._failure(record, failed, [*made.birth, *made.launch])
        listener.close()
        self.store.write(record)
        # Only now is it "created": an exec before would find the host's files.
        os.rename(f"{folder}/{UNBORN}", f"{folder}/{START}")
        write_pid(run_options.pid_file, record.pid)
        return record

    def _filter(self, config: Config, process: Process | None) -> bytes | None:
        if not config.seccomp:
            return None
        held = process.capabilities.bounding if process else ()
        return filter_of(self.store.root, config.seccomp, self.host, held)

    def _failure(self, record: Record, failed: dict[str, Any], steps: Sequence[Any]) -> Exception:
        kills = record.driver(self.host).oom_kills(record.group)
        if kills:
            text = "the memory limit killed the container before it could start"
            return RuntimeFailure(record.id, text, advice="raise linux.resources.memory.limit")
        return failure_of(record.id, failed, steps)

    # Further processes.

    def execute(
        self,
        container_id: str,
        process: Process,
        run_options: RunOptions,
        subgroups: Mapping[str, str],
    ) -> Newborn:
        """Run *process* in the container, also before its start; return when execve succeeded.

        *subgroups* are groups below the container's for it, by controller; "" stands for all.
        """
        record = self.store.read(container_id)
        status = self.store.status(record, ignore_paused=run_options.ignore_paused)
        if status not in ("created", "running"):
            text = f"cannot exec in a container that is {status}"
            raise RuntimeFailure(container_id, text)
        held = process.capabilities
        if status == "created" and "CAP_SYS_PTRACE" in (*held.bounding, *held.permitted):
            # The process that waits has all capabilities and no filter yet.
            text = "cannot exec with CAP_SYS_PTRACE in a container that is created"
            raise RuntimeFailure(container_id, text, advice="start it first")
        check_terminal(process, run_options)
        config = self.store.config(record)
        driver = record.driver(self.host)
        seccomp = self._filter(config, process)
        first, launch = bundleplan.exec_plan(
            config, process, self.host, driver, record.group, seccomp, record.pid
        )
        first = in_subgroups(without_missing_groups(first), subgroups, self.host)
        if "" in subgroups:
            unified = existing_group(driver.unified(record.group) + subgroups[""])
        else:
            unified = driver.unified_of(record.group, record.pid)
        pidfd = self._pidfd(record)
        clone = Clone(flags=0)
        child, said = conversation(
            container_id,
            clone,
            unified,
            plan_file(first, launch, clone, wait=False),
            trees=[],
            run_options=run_options,
            target=pidfd,
        )
        os.close(pidfd)
        try:
            while True:
                if not run_options.ignore_paused:
                    self._wait_unless_paused(record, child.channel)
                match next(said, None):
                    case int() as master:
                        give_master(master, run_options)
                    case dict() as failed:
                        raise failure_of(container_id, failed, [*first, *launch])
                    case None:
                        break
            write_pid(run_options.pid_file, child.pid)
        except OSError, RuntimeFailure:
            # The caller learns of a failure, and could not find the process to end it.
            syscalls.pidfd_send_signal(child.pidfd, signal.SIGKILL)
            os.waitpid(child.pid, 0)
            raise
        return child

    def _wait_unless_paused(self, record: Record, channel: Channel) -> None:
        """Wait for the next message of an exec's process, which a pause may freeze before.

        A lock against pauses would let one exec that hangs keep them out for ever.
        """
        poll = select.poll()
        poll.register(channel, select.POLLIN)
        while not poll.poll(LOOK_AGAIN_MS):
            # In this order: it may have executed its command just before the pause.
            if self.store.status(record) == "paused" and not poll.poll(0):
                raise RuntimeFailure(record.id, "cannot exec in a container that is paused")


# Making a child.


def in_subgroups(birth: Sequence[Any], subgroups: Mapping[str, str], host: Host) -> list[Any]:
    """Return *birth* with *subgroups* in place of the groups of cgroup v1 that it joins."""
    steps, unused = [], set(subgroups) - {""}
    for step in birth:
        if isinstance(step, JoinCgroup):
            hierarchy = next(h for h in host.hierarchies if step.path.startswith(f"{h.path}/"))
            unused -= set(hierarchy.controllers)
            paths = [subgroups[name] for name in ("", *hierarchy.controllers) if name in subgroups]
            step = JoinCgroup(existing_group(step.path + paths[0])) if paths else step
        steps.append(step)
    if unused:
        raise SpecError("--cgroup", f"the container has no group of cgroup v1 for {min(unused)!r}")
    return steps


def existing_group(path: str) -> str:
    if not os.path.isdir(path):
        raise SpecError("--cgroup", f"there is no group {path}; make it first")
    return path


def conversation(
    container_id: str,
    clone: Clone,
    cgroup: str,
    plan_fd: int,
    *,
    trees: list[int],
    run_options: RunOptions,
    listener: int = -1,
    target: int = -1,
) -> tuple[Newborn, Iterator[Any]]:
    """Bear the child; return it, and what it says: bytes, a failure, or a terminal's master.

    The iterator ends with the child's end of file.
    """
    kept = tuple(range(3, 3 + run_options.preserve_fds))

    def kind(*values: Any, **named: Any) -> BundleChild:
        above = 3 + run_options.preserve_fds
        return BundleChild(
            *values,
            listener=listener,
            kept_above=above,
            waits_alone=run_options.waits_alone,
            **named,
        )

    above = (*kept, *([listener] if listener >= 0 else []))
    try:
        child = bear(
            dict(vars(clone)),
            cgroup,
            plan_fd,
            trees=trees,
            streams=[0, 1, 2],
            target_pidfd=target,
            kind=kind,
            kept=above,
        )
    except OSError as failure:
        subject = failure.filename if isinstance(failure.filename, str) else ""
        text = failure.strerror or str(failure)
        text = f"{subject}: {text}" if subject and subject not in text else text
        raise RuntimeFailure(container_id, text, errno=failure.errno or 0) from None
    finally:
        for fd in (plan_fd, *trees):
            os.close(fd)
    return child, _said_by(container_id, child.channel, born=target >= 0)


def _said_by(container_id: str, channel: Channel, *, born: bool) -> Iterator[Any]:
    while True:
        data, master = recv_fd(channel, MESSAGE_BYTES_MAX)
        if not data:
            if born:
                return  # execve closed it
            text = "the container's process was killed before it was born"
            raise RuntimeFailure(container_id, text)
        if data.startswith(b"{"):
            yield loads(data)
        elif data == MASTER and master >= 0:
            yield master
        else:
            yield data


def plan_file(first: Sequence[Any], launch: Sequence[Any], clone: Clone, *, wait: bool) -> int:
    if any(isinstance(step, MountCopy) for step in first):
        import shutil  # noqa: F401 (for the child, which is a clone of this process)
    fd = memory_file("plan")
    plan = {
        "birth": wire(first),
        "launch": wire(launch),
        "wait": wait,
        "mapped": bool(clone.uid_map),
    }
    data = memoryview(marshal.dumps(plan, MARSHAL_VERSION))
    while data:
        data = data[os.write(fd, data) :]
    return fd


def listen(folder: str) -> Channel:
    """Return the socket at which the child waits for `start`."""
    listener = Channel()
    with short_path(folder) as path:
        listener.bind(f"{path}/{UNBORN}")
    listener.listen(8)
    return listener


def link_or_mount(mount: MountPoint) -> MountPoint:
    """With copy-symlink a source that is not a link is bound as usual, as by crun."""
    if mount.copies_link and os.path.islink(mount.source):
        return MountPoint(path=mount.path, target=mount.target, link=os.readlink(mount.source))
    return mount


def map_mounts(config: Config, trees: Sequence[int]) -> None:
    """Have the held *trees* of mapped mounts show other owners (mount_setattr(2))."""
    binds = [mount for mount in config.mounts if mount.bind]
    for mount, tree in zip(binds, trees[1:], strict=False):  # the root is first, devices last
        if not mount.uid_mappings:
            continue
        users = make_namespace("user", map_text(mount.uid_mappings), map_text(mount.gid_mappings))
        os.wait()  # the process that made it
        mapped = syscalls.MOUNT_ATTR_IDMAP
        try:
            syscalls.mount_setattr(
                tree, "", attr_set=mapped, recursive=mount.maps_below, userns_fd=users
            )
        except OSError as failure:
            text = f"the owners in {mount.source} cannot be mapped: {failure.strerror}"
            advice = "its file system may have no such mounts"
            raise RuntimeFailure("", f"{mount.path}: {text}", advice=advice) from None
        finally:
            os.close(users)


def enter_time(config: Config) -> None:
    """Have the child born in a time namespace; this process itself stays in its own."""
    if config.time != "private":
        fd = os.open(config.time, os.O_RDONLY | os.O_CLOEXEC)
        syscalls.setns(fd, syscalls.CLONE_NEWTIME)
        os.close(fd)
        return
    unshare_time(config.time_offsets)


def shared_mount(config: Config) -> Mounted:
    """Return where the root will be mounted, unless that is in a namespace of its own."""
    if bundleplan.has_own(config):
        return ()
    namespace = OWN_MOUNTS if config.mount_namespace == "host" else config.mount_namespace
    if not os.path.exists(namespace):
        raise SpecError("linux.namespaces", f"there is no mount namespace at {namespace}")
    return config.root, namespace, os.stat(namespace).st_ino


def missing_devices(config: Config) -> Iterator[int]:
    """Yield the index of each device at whose path the host has none, or another."""
    for index, device in enumerate(config.devices):
        wanted = KINDS[device.type], os.makedev(device.major, device.minor)
        with suppress(OSError):
            found = os.stat(device.path)
            if (stat.S_IFMT(found.st_mode), found.st_rdev) == wanted:
                continue
        if device.type != "p":
            yield index


def check_root() -> None:
    """Refuse a user who may not set device rules, as in rootless podman."""
    with open("/proc/self/uid_map") as file:
        whole = file.read().split() == ["0", "0", str(2**32 - 1)]
    if os.geteuid() or not whole:
        text = "only the host's root can make containers with swarmlet-oci"
        raise RuntimeFailure("", text, advice="take crun or runc for rootless ones")


def check_host(config: Config) -> None:
    if not os.path.isdir(config.root):
        raise SpecError("root.path", f"{config.root} is not a directory")
    names = ("pid", "network", "ipc", "uts", "user", "cgroup")
    paths = [(name, getattr(config.namespaces, name)) for name in names]
    for name, path in (*paths, ("time", config.time)):
        if path.startswith("/") and not os.path.exists(path):
            raise SpecError("linux.namespaces", f"there is no {name} namespace at {path}")
    if config.time and not os.path.exists("/proc/self/ns/time"):
        raise SpecError("linux.namespaces", "this kernel has no time namespaces")


def check_group(record: Record) -> None:
    """Refuse a group with processes, as runc does: they would get these limits, and this end."""
    if "populated 1" in read_if_there(f"{record.unified}/cgroup.events"):
        text = f"the container's cgroup is not empty: {record.unified}"
        raise RuntimeFailure(record.id, text, advice="give it a linux.cgroupsPath of its own")


def check_terminal(process: Process | None, run_options: RunOptions) -> None:
    if process is None:
        return
    if process.terminal and not run_options.console_socket and run_options.on_master is None:
        raise SpecError("process.terminal", "a terminal needs --console-socket when detached")
    if not process.terminal and run_options.console_socket:
        raise SpecError("process.terminal", "must be true where --console-socket is given")


def give_master(master: int, run_options: RunOptions) -> None:
    """Hand the terminal's other end to the console socket, or to the caller that waits."""
    if not run_options.console_socket:
        assert run_options.on_master is not None
        run_options.on_master(master)
        return
    try:
        with Channel(STREAM) as console:
            console.connect(run_options.console_socket)
            send_fds(console, [b"/dev/ptmx"], [master])
    except OSError as failure:
        text = f"--console-socket {run_options.console_socket}: {failure.strerror}"
        raise RuntimeFailure("", text) from None
    finally:
        os.close(master)


def write_pid(path: str, pid: int) -> None:
    if path:
        with open(f"{path}.new", "w") as file:
            file.write(str(pid))
        os.replace(f"{path}.new", path)


def failure_of(container_id: str, failed: dict[str, Any], steps: Sequence[Any]) -> RuntimeFailure:
    index, code, text, path = (failed[n] for n in ("step", "errno", "text", "path"))
    step = steps[index] if 0 <= index < len(steps) else None
    if step is None or isinstance(step, CheckCommand):  # which speaks for itself
        failure = RuntimeFailure(container_id, text, errno=code, path=path)
    else:
        failure = of_step(container_id, step, code, text, path)
    failure.text = in_engines_words(failure.text, code)
    return failure
