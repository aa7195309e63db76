"""What the child does between clone3 and execve.

It runs in a clone of the single-threaded zygote, so it imports nothing (every module it needs is
loaded before the fork: after pivot_root there is no library to load from), logs nothing and
touches no descriptor of the zygote but its own. One method for each step of steps.py, of the same
name and parameters; the order is the plan's. Every call goes through `kernel`, so that a test can
record it.

The conversation with the zygote, over one SEQPACKET socket (both ends close-on-exec):

| from | message | then |
| --- | --- | --- |
| zygote | `mapped` | the user namespace has its ids: the birth begins (without one, at once) |
| child | `master` with a descriptor | the zygote keeps it: the terminal's other end |
| child | `ready` | birth is done: the container is "created" |
| zygote | `go` | the child launches; end of file instead: it exits |
| child | `{"step": 7, "errno": 2, "text": …, "path": …}` | that step failed: the child exits |
| child | end of file after `go` | execve succeeded: the container is "running" |
"""

from __future__ import annotations

import errno
import os
import posixpath
import stat
import struct
import sys
import termios

from swarmlet.runtime import channels, overlayfs, syscalls
from swarmlet.runtime.launcher import Launcher
from swarmlet.runtime.linux import EXIT_FAILED, LaunchError
from swarmlet.runtime.ministdlib import suppress
from swarmlet.runtime.subpath import part_of
from swarmlet.util.plainjson import dumps

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing costs the zygote half a megabyte
    from typing import Any

MAPPED, READY, GO, MASTER = b"mapped", b"ready", b"go", b"master"
NULL_DEVICE = os.makedev(1, 3)

# <linux/if.h>, <linux/sockios.h>, <asm-generic/ioctls.h>
SIOCSIFFLAGS = 0x8914
IFF_UP_RUNNING = 0x41
TIOCSPTLCK = 0x40045431
TIOCGPTN = 0x80045430


class Child(Launcher):
    """The steps of the birth, from the clone to "created"."""

    # Birth.

    def join_cgroup(self, path: str) -> None:
        # "tasks", not "cgroup.procs": moving one thread, oneself, takes no lock of the whole kernel
        # (kernel/cgroup/cgroup.c, cgroup_procs_write_start), and this process has one thread. The
        # other file took 13 ms at the median on a loaded machine, this one a tenth.
        self._write_file(f"{path}/tasks", b"0")

    def load_module(
        self,
        packages: list[str],
        program: str,
        search: str,
        folder: str,
        layers: list[str],
        paths: list[str],
        threads: int = 0,
    ) -> None:
        sys.path += packages
        pools = {}
        if 0 < threads < len(os.sched_getaffinity(0)):
            pools = dict.fromkeys(("RAYON_NUM_THREADS", "TOKIO_WORKER_THREADS"), str(threads))
        # Both now: after pivot_root there is no library.
        if "/" not in program:
            try:
                from swarmlet.runtime.wasm import engine
            except ImportError:
                pass
            else:
                os.environ.update(pools)
                self.module = engine.prepare(self.kernel, folder, layers, paths)
                return
        from swarmlet.runtime.wasm import wasmtimecli

        self.program = wasmtimecli.prepare(
            self.kernel, program, search, folder, layers, paths, pools
        )

    def load_monitor(self) -> None:
        """Import it now: after pivot_root there is no library."""
        from swarmlet.runtime.vm import monitor  # noqa: F401

    def enter_container(self, flags: int) -> None:
        self.kernel.setns(self.pidfd, flags)

    def unshare(self, flags: int) -> None:
        self.kernel.unshare(flags)

    def new_session(self, keyring: bool) -> None:
        self.kernel.setsid()
        if keyring:
            self.kernel.join_session_keyring()

    def open_stdio(self, stdin: str, stdout: str, stderr: str) -> None:
        # Read-write: a FIFO that the container itself can read never breaks with SIGPIPE while
        # the zygote is away, it only fills.
        self.streams = [
            self.kernel.open(stdin, os.O_RDONLY | os.O_CLOEXEC) if stdin else self.streams[0],
            self.kernel.open(stdout, os.O_RDWR | os.O_CLOEXEC),
            self.kernel.open(stderr, os.O_RDWR | os.O_CLOEXEC),
        ]

    def replace_null(self) -> None:
        self.streams = [self._new_null() if self._is_null(fd) else fd for fd in self.streams]

    def open_null(self, as_input: bool) -> None:
        for number, fd in enumerate(self.streams):
            if (as_input and number == 0) or self._is_null(fd):
                try:
                    self.streams[number] = self._inner_null()
                except OSError:
                    # The root of a user namespace can make none, but does not own the host's.
                    with suppress(PermissionError):
                        self.streams[number] = self._new_null()

    def _is_null(self, file: int | str) -> bool:
        found = self.kernel.stat(file)
        return stat.S_ISCHR(found.st_mode) and found.st_rdev == NULL_DEVICE

    def _inner_null(self) -> int:
        """Open /dev/null, where the container may have put anything. Raises OSError."""
        flags = os.O_NOFOLLOW | os.O_CLOEXEC
        folder = self.kernel.open("/dev", flags | os.O_PATH | os.O_DIRECTORY)
        try:
            flags |= os.O_RDWR | os.O_NONBLOCK | os.O_NOCTTY
            fd = self.kernel.open("null", flags, dir_fd=folder)
        finally:
            self.kernel.close(folder)
        if not self._is_null(fd):
            self.kernel.close(fd)
            raise OSError(errno.ENODEV, "not the null device", "/dev/null")
        self.kernel.set_blocking(fd, True)
        return fd

    def _new_null(self) -> int:
        """Open a null device that no path leads to."""
        memory = self.kernel.make_file_system("tmpfs", 0)
        try:
            self.kernel.mknod("null", stat.S_IFCHR, NULL_DEVICE, dir_fd=memory)
            self.kernel.chmod("null", 0o666, dir_fd=memory)
            return self.kernel.open("null", os.O_RDWR | os.O_CLOEXEC, dir_fd=memory)
        finally:
            self.kernel.close(memory)

    def set_propagation(self, flags: int) -> None:
        self.kernel.mount("", "/", "", flags, "")

    def enter_folder(self, path: str) -> None:
        self.kernel.chdir(path)

    def become_root(self) -> None:
        self.kernel.setgroups([])
        self.kernel.setresgid(0, 0, 0)
        self.kernel.setresuid(0, 0, 0)

    def clone_tree(self, slot: str, source: str, recursive: bool, subpath: str = "") -> None:
        flags = syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC
        flags |= syscalls.AT_RECURSIVE if recursive else 0
        with part_of(source, subpath) as path:
            self.trees[slot] = self.kernel.open_tree(path, flags)

    def set_tree(self, slot: str, attributes: int, propagation: int, recursive: bool) -> None:
        self.kernel.mount_setattr(
            self.trees[slot],
            "",
            attr_set=attributes,
            propagation=propagation,
            recursive=recursive,
        )

    def make_tree(self, slot: str, fstype: str, attributes: int) -> None:
        self.trees[slot] = self.kernel.make_file_system(fstype, attributes)

    def place_tree(self, slot: str, target: str) -> None:
        fd = self.trees.pop(slot)
        self.kernel.move_mount(fd, target)
        self.kernel.close(fd)

    def attach_tree(self, slot: str, target: str, covers_link: bool = False) -> None:
        self._refuse_linked_view(target)
        fd = self.trees.pop(slot)
        is_folder = stat.S_ISDIR(self.kernel.stat(fd).st_mode)
        if not (covers_link and self.kernel.islink(target)):
            target = self.kernel.realpath(target)  # inside the root, also if a link dangles
            if is_folder:
                self.ensure_directory(target, 0o755)
            else:
                self.ensure_file(target)
        try:
            self.kernel.move_mount(fd, target)
        except OSError:
            # move_mount(2) says EINVAL for many things: looked at only now, since most go well.
            if stat.S_ISDIR(self.kernel.stat(target).st_mode) == is_folder:
                raise
            here, there = ("directory", "file") if is_folder else ("file", "directory")
            # Not "is a directory": at those words Docker's client exits as if the command were one.
            text = f"cannot mount a {here} on the {there} {target} in the container"
            raise LaunchError(errno.ENOTDIR, text, target) from None
        self.kernel.close(fd)

    def place_namespace(self, slot: str, target: str) -> None:
        self.ensure_file(target)
        self.kernel.mount(f"/proc/self/fd/{self.trees[slot]}", target, "", syscalls.MS_BIND, "")

    def mount(self, source: str, target: str, fstype: str, flags: int, data: str) -> None:
        self._refuse_linked_view(target)
        self.kernel.mount(source, target, fstype, flags, data)

    def _refuse_linked_view(self, target: str) -> None:
        # CVE-2023-28642: AppArmor guards the kernel's files by their paths.
        if target in ("/proc", "/sys") and self.kernel.realpath(target) != target:
            text = "is a link in the image, and must be an ordinary directory"
            raise LaunchError(errno.ENOTDIR, f"{target} {text}", target)

    def mount_overlay(
        self,
        layers: list[str],
        upper: str,
        work: str,
        target: str,
        user_xattrs: bool,
        volatile: bool,
        users: str = "",
    ) -> None:
        if users:
            self._mount_within(users, layers, upper, work, target, user_xattrs, volatile)
            return
        # By descriptor: mount(2) takes one page of options, in which 128 layer paths do not fit,
        # and a path may hold the ':' and ',' that overlayfs splits at.
        flags = os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
        folders = [self.kernel.open(path, flags) for path in (upper, work, *reversed(layers))]
        up, at_work, *lowers = [f"/proc/self/fd/{fd}" for fd in folders]
        # "volatile": or each container's end would write back the whole file system of *upper*.
        data = overlayfs.mount_options(
            lowers, up, at_work, user_xattrs=user_xattrs, volatile=volatile
        )
        self.kernel.mount("overlay", target, "overlay", 0, data)
        for fd in folders:
            self.kernel.close(fd)

    def pivot_root(self, root: str) -> None:
        self.kernel.chdir(root)
        # pivot_root(2), NOTES: "." twice stacks the old root on the new one, and needs no
        # directory.
        self.kernel.pivot_root(".", ".")
        self.kernel.umount(".", syscalls.MNT_DETACH)
        self.kernel.chdir("/")
        self.kernel.umask(0)

    def ensure_directory(self, path: str, mode: int) -> None:
        try:
            self.kernel.stat(path)
        except FileNotFoundError:
            try:
                self.kernel.mkdir(path, mode)
                self.kernel.chmod(path, mode)
            except FileNotFoundError:
                if not self._ensure_parent(path):
                    raise
                self.ensure_directory(path, mode)
            except FileExistsError:
                target = self.kernel.realpath(path)  # of a dangling link
                if target != path:
                    self.ensure_directory(target, mode)

    def ensure_file(self, path: str, mode: int = 0o644) -> None:
        try:
            self.kernel.stat(path)
        except FileNotFoundError:
            try:
                self.kernel.mknod(path, stat.S_IFREG | mode)
            except FileNotFoundError:
                if not self._ensure_parent(path):
                    raise
                self.ensure_file(path, mode)
            except FileExistsError:
                self.ensure_file(self.kernel.realpath(path), mode)  # of a dangling link
            except OSError as failure:
                failure.filename = path  # os.mknod() leaves it out
                raise

    def _ensure_parent(self, path: str) -> bool:
        """Return whether it was missing. In /proc nothing can be made, with the same error."""
        parent = posixpath.dirname(path)
        try:
            self.kernel.stat(parent)
        except FileNotFoundError:
            self.ensure_directory(parent, 0o755)
            return True
        return False

    def make_folder(self, path: str, mode: int) -> None:
        self.kernel.mkdir(path, mode)

    def make_node(self, path: str, mode: int, major: int, minor: int, uid: int, gid: int) -> None:
        umask = self.kernel.umask(0)
        try:
            self.kernel.mknod(path, mode, os.makedev(major, minor))
        except FileNotFoundError:
            self.ensure_directory(posixpath.dirname(path), 0o755)
            self.kernel.mknod(path, mode, os.makedev(major, minor))
        except FileExistsError:
            return
        finally:
            self.kernel.umask(umask)
        if uid or gid:
            self.kernel.chown(path, uid, gid)

    def make_link(self, path: str, target: str) -> None:
        with suppress(FileExistsError):
            self.kernel.symlink(target, path)

    def write_secret(self, path: str, content: bytes, uid: int, gid: int, mode: int) -> None:
        fd = self.kernel.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        left = memoryview(content)
        while left:
            left = left[self.kernel.write(fd, left) :]
        self.kernel.close(fd)
        self.kernel.chown(path, uid, gid)
        self.kernel.chmod(path, mode)

    def write_document(
        self,
        path: str,
        document: dict[str, Any],
        root: str,
        user: str,
        group: str,
        additional_groups: list[str],
    ) -> None:
        outside = self.kernel.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        # Inside, so that no link of the image leads to the host's accounts.
        self.kernel.chroot(root)
        self.kernel.chdir("/")
        try:
            self.resolve_user(user, group, additional_groups)
        finally:
            self.kernel.chdir(outside)
            self.kernel.chroot(".")
            self.kernel.close(outside)
        process = document.get("process", document)
        ids = {"uid": self.uid, "gid": self.gid, "additionalGids": self.groups}
        process["user"] = process.get("user", {}) | ids
        if not any(entry.startswith("HOME=") for entry in process["env"]):
            process["env"].append(f"HOME={self.home}")
        left = memoryview(dumps(document).encode())
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        fd = self.kernel.open(path, flags, 0o600)
        while left:
            left = left[self.kernel.write(fd, left) :]
        self.kernel.close(fd)
        # The directories that it makes for mounts are for everyone in the container. For an exec it
        # makes none, and runc 1.1.5 passes on its own umask in the place of the document's.
        self.kernel.umask(process["user"].get("umask", 0o022) if process is document else 0o022)

    def set_sysctl(self, name: str, value: str) -> None:
        self._write_file(f"/proc/sys/{name.replace('.', '/')}", value.encode())

    def set_oom_score(self, value: int) -> None:
        path = "/proc/self/oom_score_adj"
        fd = self.kernel.open(path, os.O_RDONLY | os.O_CLOEXEC)
        current = self.kernel.read(fd, 16)
        self.kernel.close(fd)
        # Lowering needs CAP_SYS_RESOURCE; writing what is there already must not.
        if current.strip() != str(value).encode():
            self._write_file(path, str(value).encode())

    def mask_paths(self, paths: list[str]) -> None:
        nothing = ""  # the first directory that is masked: the others show the same
        for path in paths:
            kind = self._kind(path)
            if kind == stat.S_IFDIR and not nothing:
                self.kernel.mount("tmpfs", path, "tmpfs", syscalls.MS_RDONLY, "size=4k")
                nothing = path
            elif kind:
                source = nothing if kind == stat.S_IFDIR else "/dev/null"
                self.kernel.mount(source, path, "", syscalls.MS_BIND, "")

    def make_readonly(self, paths: list[str]) -> None:
        for path in paths:
            if self._kind(path):
                self.kernel.mount(path, path, "", syscalls.MS_BIND | syscalls.MS_REC, "")
                self.kernel.mount_setattr(
                    syscalls.AT_FDCWD,
                    path,
                    attr_set=syscalls.MOUNT_ATTR_RDONLY,
                    recursive=True,
                )

    def make_root_readonly(self) -> None:
        self.kernel.mount_setattr(syscalls.AT_FDCWD, "/", attr_set=syscalls.MOUNT_ATTR_RDONLY)

    def set_hostname(self, name: str) -> None:
        self.kernel.sethostname(name)

    def set_domainname(self, name: str) -> None:
        self.kernel.setdomainname(name)

    def loopback_up(self) -> None:
        request = struct.pack("16sh22x", b"lo", IFF_UP_RUNNING)
        with self.kernel.channel() as interface:  # any socket knows the interfaces (netdevice(7))
            self.kernel.ioctl(interface.fileno(), SIOCSIFFLAGS, request)

    def open_terminal(self, rows: int, columns: int, console: bool) -> None:
        flags = os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC
        master = self.kernel.open("/dev/ptmx", flags)
        self.kernel.ioctl(master, TIOCSPTLCK, struct.pack("i", 0))
        (number,) = struct.unpack("i", self.kernel.ioctl(master, TIOCGPTN, struct.pack("i", 0)))
        path = f"/dev/pts/{number}"
        self.terminal = self.kernel.open(path, flags)
        size = struct.pack("HHHH", rows, columns, 0, 0)
        self.kernel.ioctl(self.terminal, termios.TIOCSWINSZ, size)
        self.streams = [self.terminal] * 3
        if console:
            self.ensure_file("/dev/console")
            self.kernel.mount(path, "/dev/console", "", syscalls.MS_BIND, "")
        self.kernel.send_fds(self.channel, [MASTER], [master])
        self.kernel.close(master)

    def wait_for_start(self) -> None:
        """Say that the birth is done, and return when the command is to be executed."""
        self.channel.send(READY)
        if self.channel.recv(16) != GO:
            os._exit(EXIT_FAILED)

    # What steps share.

    def _mount_within(self, users: str, *overlay: Any) -> None:
        """Mount *overlay* as the root of the user namespace in the slot *users*.

        A file system belongs to the user namespace of the process that mounts it, and no process
        can leave one again: so a fork enters it, and hands the mount over.
        """
        target = overlay[3]
        ours, theirs = channels.pair()
        pid = self.kernel.fork()
        if pid == 0:
            self.kernel.setns(self.trees[users], syscalls.CLONE_NEWUSER)
            self.kernel.unshare(syscalls.CLONE_NEWNS)
            self.become_root()
            self.mount_overlay(*overlay)
            flags = syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC
            self.kernel.send_fds(theirs, [READY], [self.kernel.open_tree(target, flags)])
            os._exit(0)
        theirs.close()
        _, tree = channels.recv_fd(ours, 16)
        ours.close()
        os.waitpid(pid, 0)
        if tree < 0:
            os._exit(EXIT_FAILED)  # the fork has said why, on the channel that both have
        self.kernel.move_mount(tree, target)
        self.kernel.close(tree)

    def _kind(self, path: str) -> int:
        # Asked first: an exception costs more than the answer, and most paths are missing.
        if not self.kernel.access(path, os.F_OK):
            return 0
        return stat.S_IFMT(self.kernel.stat(path).st_mode)


def run(child: Child, plan: dict[str, Any]) -> None:
    """Be the child: birth, "ready", wait for "go", launch. Never returns.

    With `plan["wait"]` false (an exec) there is no "go" to wait for, with `plan["mapped"]` false no
    "mapped".
    """
    birth, launch = plan["birth"], plan["launch"]
    if plan["mapped"] and child.channel.recv(16) != MAPPED:
        os._exit(EXIT_FAILED)
    child.perform(birth)
    if plan["wait"]:
        child.wait_for_start()
    child.perform(launch, first=len(birth))
    os._exit(EXIT_FAILED)
