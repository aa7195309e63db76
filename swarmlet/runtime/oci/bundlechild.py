"""The child of a bundle: what it does beside the steps that all containers have.

As child.py: it imports nothing after the fork, and there is one method for each step of steps.py.
There is no zygote to stay connected to: the process that makes the container exits once it is
"created". So the child waits at an inherited listening socket, and `swarmlet-oci start` connects:

| from | message | then |
| --- | --- | --- |
| child | `hooks` | namespaces are there: the runtime calls prestart and createRuntime |
| runtime | a file with the state, JSON | the child goes on, and gives it to hooks of its own |
| child | `ready` | birth is done: the maker leaves |
| start | connects, `go` | the child launches |
| child | a failure, or end of file | that step failed; or execve succeeded |

A child of `create` tells `start` only of a hook that failed. Any other failure is its own end, with
the reason in its output, as with runc: podman takes one whose `start` failed for still waiting.
"""

from __future__ import annotations

import errno
import os
import select
import stat

from swarmlet.files.memfd import memory_file
from swarmlet.runtime import defaults, syscalls
from swarmlet.runtime.channels import Channel, pair, recv_fd, send_fds
from swarmlet.runtime.child import READY, Child
from swarmlet.runtime.linux import EXIT_FAILED, LaunchError
from swarmlet.runtime.ministdlib import signal, suppress
from swarmlet.runtime.mounttable import mounts_in, read_mountinfo
from swarmlet.runtime.oci.mounts import VIEWS
from swarmlet.runtime.oci.records import GO

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any, BinaryIO

    from swarmlet.runtime.oci.steps import HookCall

HOOKS = b"hooks"
#: As shells end for a command that is there, but cannot be executed.
EXIT_CANNOT_RUN = 126
#: How much of the end of a hook's output its failure tells.
OUTPUT_BYTES_MAX = 1024


class HookFailure(OSError):
    """A hook ended badly; the text is for the user."""


class BundleChild(Child):
    """*listener* is where `start` connects; -1 for a process that launches at once.

    Descriptors below *kept_above* are left to the command. One that *waits_alone* is started by
    another call.
    """

    adds_own_group = False  # config.json says all groups

    def __init__(
        self,
        *arguments: Any,
        listener: int,
        kept_above: int,
        waits_alone: bool = False,
        **more: Any,
    ) -> None:
        super().__init__(*arguments, **more)
        self.listener = listener
        self.kept_above = kept_above
        self._waits_alone = waits_alone
        self._speaks_for_itself = False
        self.state = b"{}"
        self._root_folder = -1
        self.of_sockets: dict[str, str] = {}

    def report(self, step: int, code: int, text: str, path: str) -> None:
        if not self._speaks_for_itself:
            super().report(step, code, text, path)
        try:
            where = f": {path}" if path and path not in text else ""
            os.write(2, f"swarmlet-oci: {text}{where}\n".encode(errors="replace"))
        finally:
            os._exit(EXIT_FAILED if code == errno.ENOENT else EXIT_CANNOT_RUN)

    def synchronize(self) -> None:
        self.channel.send(HOOKS)
        _, fd = recv_fd(self.channel, len(HOOKS))
        if fd < 0:
            os._exit(EXIT_FAILED)
        with open(fd, "rb") as file:
            self.state = file.read()

    def call_hooks(self, kind: str, hooks: list[HookCall], folder: str = ".") -> None:
        for hook in hooks:
            call_quietly(kind, hook, self.state, folder)

    def call_start_hooks(self, hooks: list[HookCall], seccomp: bytes | None) -> None:
        def spawn(path: str, args: Sequence[str], variables: dict[str, str], stdin: int) -> int:
            pid = self.kernel.fork()
            if pid == 0:
                try:
                    self.kernel.dup2(stdin, 0)
                    self._become(path, [*args], variables, seccomp)
                except OSError as failure:
                    os.write(2, f"{failure.strerror}\n".encode())
                finally:
                    os._exit(EXIT_FAILED)
            return pid

        self._speaks_for_itself = False
        for hook in hooks:
            call_hook("startContainer", hook, self.state, spawn)
        self._speaks_for_itself = self._waits_alone

    def enter_mounts(self, path: str) -> None:
        fd = self.kernel.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        self.kernel.setns(fd, syscalls.CLONE_NEWNS)
        self.kernel.close(fd)

    def change_root(self, root: str) -> None:
        self.kernel.chdir(root)
        os.chroot(".")
        self.kernel.chdir("/")
        self.kernel.umask(0)

    def visit_root(self, root: str) -> None:
        # In a socket: an image's link to /proc/self/fd would lead out by an open descriptor.
        sender, self._way_back = pair()
        with sender:
            for path in "/", ".":
                fd = self.kernel.open(path, os.O_PATH | os.O_CLOEXEC)
                send_fds(sender, [path.encode()], [fd])
                self.kernel.close(fd)
        self._umask = self.kernel.umask(0)
        self.change_root(root)

    def leave_root(self) -> None:
        with self._way_back:
            root, folder = (recv_fd(self._way_back, 1)[1] for _ in range(2))
        os.fchdir(root)
        os.chroot(".")
        os.fchdir(folder)
        for fd in root, folder:
            self.kernel.close(fd)
        self.kernel.umask(self._umask)

    def find_root(self, path: str) -> None:
        with suppress(PermissionError):  # below a directory of a user who has no id here
            self._root_folder = self.kernel.open(path, os.O_PATH | os.O_CLOEXEC)

    def enter_root(self, spare: str) -> None:
        tree, target = self.trees.pop("root"), spare
        if self._root_folder >= 0:
            os.fchdir(self._root_folder)
            self.kernel.close(self._root_folder)
            target = "."
        self.kernel.move_mount(tree, target)
        os.fchdir(tree)
        self.kernel.close(tree)

    def move_root(self, root: str) -> None:
        self.kernel.chdir(root)
        inside = f"{self.kernel.getcwd()}/"
        # The host's mounts stay below the new root. While a whole proc or sysfs is among them, the
        # kernel lets a user namespace mount another, in which nothing is masked.
        views = {
            mount.target
            for mount in mounts_in(read_mountinfo())
            if mount.fstype in VIEWS and mount.root == "/" and not mount.target.startswith(inside)
        }
        # First, or it might go with a mount that it is in. Paths still begin at the host's root.
        self.kernel.mount(".", "/", "", syscalls.MS_MOVE, "")
        for target in views:
            self._unmount_way_to(target)
        # A user namespace cannot unmount what it has inherited, but it can cover it.
        for target in sorted(views, reverse=True):
            with suppress(FileNotFoundError):
                self.kernel.mount("tmpfs", target, "tmpfs", syscalls.MS_RDONLY, "size=4k")
        self.change_root(".")

    def _unmount_way_to(self, target: str) -> None:
        """Unmount all that is at *target* or at a directory above it, where it may hide another."""
        way = ""
        for name in target.split("/")[1:]:
            way += f"/{name}"
            with suppress(OSError):  # nothing more is there, or it is not ours to take
                while True:
                    self.kernel.umount(way, syscalls.MNT_DETACH)

    def enter_beside(self, flags: int, pid: int) -> None:
        root = self.kernel.open(f"/proc/{pid}/root", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self.enter_container(flags)
        os.fchdir(root)
        self.kernel.close(root)
        self.change_root(".")

    def make_view(self, slot: str, source: str, fstype: str, attributes: int, data: str) -> None:
        words = (word.partition("=") for word in data.split(",") if word)
        options = [("source", source), *((key, text) for key, _, text in words)]
        self.trees[slot] = self.kernel.make_file_system(fstype, attributes, options)

    def mount_tmpfs(self, source: str, target: str, flags: int, data: str) -> None:
        try:
            mode = stat.S_IMODE(self.kernel.stat(target).st_mode)
        except FileNotFoundError:
            # No mode to keep: the kernel's own lets all write.
            self.ensure_directory(target, 0o755)
        else:
            data = f"mode={mode:o},{data}"  # of two the later counts
        self.mount(source, target, "tmpfs", flags, data)

    def mount_copy(self, target: str, flags: int, data: str) -> None:
        flags_of_tmpfs = flags & ~syscalls.MS_RDONLY
        if not os.path.exists(target):
            self.mount_tmpfs("tmpfs", target, flags, data)
            return
        before = os.open(target, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        found = os.fstat(before)
        self.mount("tmpfs", target, "tmpfs", flags_of_tmpfs, data)
        # By the working directory, since there may be no /proc yet to name a descriptor by.
        os.fchdir(before)
        os.close(before)
        copy_folder(".", target)
        self.kernel.chdir("/")
        if "mode=" not in data:
            self.kernel.chmod(target, stat.S_IMODE(found.st_mode))
        if "uid=" not in data:
            self.kernel.chown(target, found.st_uid, found.st_gid)
        if flags != flags_of_tmpfs:
            self.mount("", target, "", flags | syscalls.MS_REMOUNT, data)

    def copy_link(self, target: str, link: str) -> None:
        self.ensure_directory(os.path.dirname(target), 0o755)
        self.make_link(target, link)
        if not os.path.islink(target) or os.readlink(target) != link:
            text = f"cannot copy a link to {target}: the container has something else there"
            raise LaunchError(errno.EEXIST, text, target)

    def change_mount(self, target: str, attributes: int, cleared: int, below: int) -> None:
        here = syscalls.AT_FDCWD
        self.kernel.mount_setattr(here, target, attr_set=attributes, attr_clear=cleared)
        self.kernel.mount_setattr(here, target, attr_set=below, recursive=True)

    def open_terminal(self, rows: int, columns: int, console: bool) -> None:
        super().open_terminal(rows, columns, console)
        # An engine reads the output of `create` until EOF, and this process would keep it open.
        for number in range(3):
            self.kernel.dup2(self.terminal, number)

    def mask_paths(self, paths: list[str]) -> None:
        # With no mount on /dev it is the image's, which could show anything in place of a secret.
        if not self._is_null("/dev/null"):
            text = "/dev/null of the image is not the null device: mount a tmpfs on /dev"
            raise LaunchError(errno.EPERM, text, "/dev/null")
        super().mask_paths(paths)

    def check_command(self, args: list[str], env: list[str]) -> None:
        variables = dict(entry.split("=", 1) for entry in env)
        command = args[0]
        path = self._find(command, variables.get("PATH", defaults.PATH))
        try:
            mode = self.kernel.stat(path).st_mode
        except FileNotFoundError:
            text = f'command "{command}" not found in the image'
            raise LaunchError(errno.ENOENT, text, path) from None
        except OSError:
            return  # the container's user may have access where this root has none
        if not (stat.S_ISREG(mode) and self.kernel.access(path, os.X_OK)):
            raise LaunchError(errno.EACCES, f'command "{command}" is not executable', path)

    def tell_of_sockets(self, count: int) -> None:
        # Only this process knows its number in a PID namespace that it shares.
        self.of_sockets = {"LISTEN_FDS": str(count), "LISTEN_PID": str(self.kernel.getpid())}

    def _variables(self, env: list[str]) -> dict[str, str]:
        return self.of_sockets | super()._variables(env)

    def wait_for_start(self) -> None:
        # The first process of a PID namespace gets only the signals that it handles.
        for number in signal.SIGTERM, signal.SIGINT, signal.SIGQUIT:
            signal.signal(number, lambda got, _: os._exit(128 + got))
        self.channel.send(READY)
        with Channel(fileno=self.listener) as listener:
            while True:
                channel = listener.accept()
                # An interrupted `start` has sent nothing: wait for the next one.
                if channel.recv(16) == GO:
                    break
                channel.close()
        self.channel.close()
        self.channel, self._speaks_for_itself = channel, self._waits_alone
        # For the hooks of the start (runtime.md, "State").
        self.state = self.state.replace(b'"status": "creating"', b'"status": "created"', 1)


def copy_folder(source: str, target: str) -> None:
    """Copy what is in *source* into *target*: files of every kind, with their owners."""
    import shutil  # loaded by plan_file(): there is no library here any more

    for name in os.listdir(source):
        old, new = f"{source}/{name}", f"{target}/{name}"
        found = os.lstat(old)
        if stat.S_ISDIR(found.st_mode):
            os.mkdir(new)
            copy_folder(old, new)
        elif stat.S_ISLNK(found.st_mode):
            os.symlink(os.readlink(old), new)
        elif stat.S_ISREG(found.st_mode):
            shutil.copyfile(old, new)
        else:
            try:
                os.mknod(new, found.st_mode, found.st_rdev)
            except PermissionError:
                continue  # a user namespace can make no device
        try:
            os.lchown(new, found.st_uid, found.st_gid)
        except OSError as failure:
            if failure.errno != errno.EINVAL:  # an owner who has no id in this user namespace
                raise
        # After the owner, whose change clears set-id bits and capabilities.
        shutil.copystat(old, new, follow_symlinks=False)


def state_file(state: bytes) -> BinaryIO:
    """Return a file to read *state* from: annotations may be too long for a message or a pipe."""
    file = os.fdopen(memory_file("state"), "wb")
    file.write(state)
    file.seek(0)
    return file


def call_quietly(kind: str, hook: HookCall, state: bytes, folder: str, first: int = -1) -> None:
    """Run a *hook* of the host's in *folder*; only its failure tells what it wrote.

    Our own streams are the container's, and engines show their users nothing but the failure.
    """

    def spawn(path: str, args: Sequence[str], variables: dict[str, str], stdin: int) -> int:
        actions = [(os.POSIX_SPAWN_DUP2, fd, n) for n, fd in enumerate((stdin, output, output))]
        # As runc and crun: a hook that names no variables has ours, and with them a PATH.
        return os.posix_spawn(path, [*args], variables or os.environ, file_actions=actions)

    # No pipe: it could fill up, or break under a daemon that the hook has started.
    output = memory_file("hook")
    before = os.open(".", os.O_PATH | os.O_CLOEXEC)
    try:
        with suppress(FileNotFoundError):  # a bundle may be removed before its container
            os.chdir(folder)
        call_hook(kind, hook, state, spawn, first)
    except HookFailure as failure:
        start = max(0, os.fstat(output).st_size - OUTPUT_BYTES_MAX)
        if words := os.pread(output, OUTPUT_BYTES_MAX, start).decode(errors="replace").split():
            failure.strerror = f"{failure.strerror}: {' '.join(words)}"
        raise
    finally:
        os.fchdir(before)
        os.close(before)
        os.close(output)


def call_hook(
    kind: str, hook: HookCall, state: bytes, spawn: Callable[..., int], first: int = -1
) -> None:
    """Run *hook* with *state* on its standard input; raise HookFailure unless it exits with 0.

    *first* is a pidfd of the container's process, if the hook is to be killed when that ends.
    """
    path, arguments, environment, seconds = hook
    variables = dict(entry.split("=", 1) for entry in environment)
    with state_file(state) as given:
        try:
            pid = spawn(path, arguments or (path,), variables, given.fileno())
        except OSError as failure:
            text = f"{kind} hook {path}: {failure.strerror}"
            raise HookFailure(failure.errno, text, path) from None
    _await(kind, path, pid, seconds, first)


def _await(kind: str, path: str, pid: int, seconds: float, first: int) -> None:
    pidfd = syscalls.pidfd_open(pid)
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    if first >= 0:
        poll.register(first, select.POLLIN)
    ended: dict[int, int] = {}
    try:
        ended = dict(poll.poll(seconds * 1000 if seconds else None))
    finally:
        if pidfd not in ended:
            syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
        os.close(pidfd)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if not ended:
        raise HookFailure(
            errno.ETIMEDOUT, f"{kind} hook {path}: took more than {seconds:g} s", path
        )
    if first in ended:
        raise HookFailure(errno.ECANCELED, f"{kind} hook {path}: the container was killed", path)
    if code:
        how = f"exit {code}" if code > 0 else f"killed by signal {-code}"
        raise HookFailure(errno.ECANCELED, f"{kind} hook {path}: {how}", path)
