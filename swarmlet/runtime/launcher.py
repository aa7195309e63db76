"""The last steps before execve, the same for a container and an exec.

Stdlib only, and nothing is imported late: it runs in a clone of the zygote (child.py says what that
means). `Launcher` has the steps of `Plan.launch`; child.py adds those of the birth.
"""

from __future__ import annotations

import errno
import os
import posixpath
import stat

from swarmlet.runtime import channels, syscalls
from swarmlet.runtime.accounts import GROUP, PASSWD, entries_of
from swarmlet.runtime.linux import (
    ALL_SIGNALS,
    EXIT_FAILED,
    LaunchError,
    Linux,
    other_machine,
    program_name,
    rlimit_number,
)
from swarmlet.runtime.ministdlib import signal, suppress
from swarmlet.util.plainjson import dumps

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing costs the zygote half a megabyte
    from collections.abc import Sequence
    from typing import Any, NoReturn

    from swarmlet.runtime.wasm.engine import Code
    from swarmlet.runtime.wasm.wasmtimecli import Program

#: Bytes of /etc/passwd or /etc/group that are read: the image wrote them.
ACCOUNTS_BYTES_MAX = 1 << 20
#: Groups that a user may be in (NGROUPS_MAX).
GROUPS_MAX = 65_536


class Launcher:
    """The state that steps of one birth share. *pidfd* is the container to enter, for an exec."""

    #: whether the user's main group is one of the additional ones, too. As in Docker: a process
    #: that left it by setgid would else pass a file's "not for this group" (CVE-2022-36109)
    adds_own_group = True

    def __init__(
        self,
        kernel: Linux,
        channel: channels.Channel,
        *,
        streams: list[int] | None = None,
        trees: dict[str, int] | None = None,
        pidfd: int = -1,
    ) -> None:
        self.kernel = kernel
        self.channel = channel
        self.pidfd = pidfd
        self.streams = streams or []  # descriptors for 0, 1, 2
        self.terminal = -1  # the slave, when there is a terminal
        self.trees = trees or {}  # detached mounts, by slot
        self.uid = self.gid = 0
        self.groups: list[int] = []
        self.home = "/"
        self.kept_above = 3  # from this descriptor on nothing is left to the command
        self.capabilities = (0, 0, 0)  # effective, permitted, inheritable
        self.module: Code | None = None  # what load_module found
        self.program: Program | None = None  # what runs it where there is no package

    def perform(self, steps: list[Any], *, first: int = 0) -> None:
        """Do *steps* in order; a failure is reported with its index and ends the process."""
        for index, (name, parameters) in enumerate(steps, first):
            try:
                getattr(self, name)(*parameters)
            except OSError as failure:
                path = failure.filename if isinstance(failure.filename, str) else ""
                text = failure.strerror or os.strerror(failure.errno or 0)
                self.report(index, failure.errno or 0, text, path)
            except BaseException as bug:
                self.report(index, 0, f"{type(bug).__name__}: {bug}", "")

    def report(self, step: int, code: int, text: str, path: str) -> None:
        for most in (2048, 1024, 400):  # in JSON a character takes up to 12 bytes
            message = {"step": step, "errno": code, "text": text[:most], "path": path[: most // 2]}
            if len(data := dumps(message).encode()) < channels.REPORT_BYTES_MAX:
                break
        try:
            self.channel.send(data)
        finally:  # the container's filter may forbid it to say more
            os._exit(EXIT_FAILED)

    # Launch.

    def set_rlimit(self, type: str, soft: int, hard: int) -> None:  # noqa: A002
        try:
            self.kernel.setrlimit(rlimit_number(type), (soft, hard))
        except (ValueError, PermissionError) as failure:
            # CPython: "not allowed to raise maximum limit" is a ValueError.
            raise OSError(errno.EPERM, f"setrlimit {type} {soft}:{hard}: {failure}") from None

    def resolve_user(self, user: str, group: str, additional_groups: list[str]) -> None:
        accounts = self._accounts(PASSWD)
        groups = self._accounts(GROUP)
        self._resolve_identity(user, accounts)
        if group:
            self.gid = self._resolve_group(group, groups)
        else:
            # As initgroups(3): the groups that name the user as a member.
            names = {entry[0] for entry in accounts if entry[2] == str(self.uid)}
            members = (entry for entry in groups if names & set(entry[3].split(",")))
            self.groups = [int(entry[2]) for entry in members if entry[2].isdecimal()]
        self.groups += [self._resolve_group(name, groups) for name in additional_groups]
        if self.adds_own_group:
            self.groups.insert(0, self.gid)
        self.groups = list(dict.fromkeys(self.groups))
        if len(self.groups) > GROUPS_MAX:
            raise OSError(errno.EINVAL, f"a user can be in {GROUPS_MAX} groups at most")

    def take_stdio(self) -> None:
        for fd in dict.fromkeys(self.streams[1:] if self.terminal < 0 else self.streams):
            if self.terminal < 0 and stat.S_ISCHR(self.kernel.stat(fd).st_mode):
                continue  # the host's /dev/null or a terminal of the caller's is not the user's
            # So that the user may open /dev/stdout again; a file or socket given by an exec's
            # caller may refuse, and then that is the caller's own choice.
            try:
                self.kernel.fchown(fd, self.uid, -1 if self.terminal >= 0 else self.gid)
            except OSError as failure:
                if failure.errno not in (errno.EPERM, errno.EROFS, errno.EINVAL):
                    raise
        if self.terminal >= 0:
            self.kernel.take_terminal(self.terminal)
        for number, fd in enumerate(self.streams):
            self.kernel.dup2(fd, number, inheritable=True)

    def change_directory(self, path: str) -> None:
        try:
            self.kernel.chdir(path)
        except PermissionError:
            # As with runc, a user may start in a directory that only root can enter: `-u 1000` for
            # an image with WORKDIR /root. The change of user has left root's capabilities
            # permitted.
            _, permitted, inheritable = self.kernel.capget()
            self.kernel.capset(permitted, permitted, inheritable)
            self.kernel.chdir(path)
        # CVE-2024-21626: a working directory that is outside of the root has no path here.
        if not self.kernel.getcwd().startswith("/"):
            raise OSError(errno.EACCES, "the working directory lies outside of the root", path)

    def drop_bounding(self, keep: int, last: int) -> None:
        prctl = self.kernel.prctl
        for number in range(last + 1):
            if not keep >> number & 1:
                prctl(syscalls.PR_CAPBSET_DROP, number)

    def become_user(self, umask: int) -> None:
        self.kernel.umask(umask)
        # Capabilities are taken away by set_capabilities, not by the change of user.
        self.kernel.prctl(syscalls.PR_SET_KEEPCAPS, 1)
        self.kernel.setgroups(self.groups)
        self.kernel.setresgid(self.gid, self.gid, self.gid)
        self.kernel.setresuid(self.uid, self.uid, self.uid)

    def set_capabilities(
        self,
        effective: int,
        permitted: int,
        inheritable: int,
        ambient: list[int],
        until_execve: int = 0,
    ) -> None:
        self.capabilities = (effective, permitted, inheritable)
        self.kernel.capset(effective | until_execve, permitted | until_execve, inheritable)
        self.kernel.prctl(syscalls.PR_CAP_AMBIENT, syscalls.PR_CAP_AMBIENT_CLEAR_ALL)
        for number in ambient:
            self.kernel.prctl(syscalls.PR_CAP_AMBIENT, syscalls.PR_CAP_AMBIENT_RAISE, number)

    def set_no_new_privileges(self) -> None:
        self.kernel.prctl(syscalls.PR_SET_NO_NEW_PRIVS, 1)

    def enter_profile(self, profile: str) -> None:
        for path in ("/proc/self/attr/apparmor/exec", "/proc/self/attr/exec"):
            try:
                fd = self.kernel.open(path, os.O_WRONLY | os.O_CLOEXEC)
            except FileNotFoundError:
                continue  # the first one came with Linux 5.1
            try:
                # CVE-2019-16884: a volume of the image may cover /proc: then nothing is confined.
                if not self.kernel.is_proc(fd):
                    text = "something is mounted over /proc, so no AppArmor profile can be entered"
                    raise OSError(errno.EPERM, text, path)
                self.kernel.write(fd, f"exec {profile}".encode())
            except FileNotFoundError:
                text = f"the profile {profile} is not loaded on this host; use apparmor_parser"
                raise OSError(errno.ENOENT, text, path) from None
            finally:
                self.kernel.close(fd)
            return
        raise OSError(errno.ENOENT, "this kernel has no AppArmor", profile)

    def restrict_paths(self, handled: int, rules: list[tuple[str, int]]) -> None:
        # The program that runs a module has no path here, and so would be below none of the rules.
        given = [] if self.program is None else self.program.rules()
        opened = []
        for path, rights in rules:
            fd = self.kernel.open(path, os.O_PATH | os.O_CLOEXEC)
            folder = stat.S_ISDIR(self.kernel.stat(fd).st_mode)
            opened.append((fd, rights if folder else rights & syscalls.LANDLOCK_OF_FILES))
        self.kernel.landlock(handled, [*opened, *given])
        for fd, _ in opened:
            self.kernel.close(fd)

    def become_init(self, seccomp: bytes | None = None) -> None:
        # Blocked before the fork: none is lost, and the init takes each when it waits for one.
        self.kernel.pthread_sigmask(signal.SIG_SETMASK, ALL_SIGNALS)
        # Before the command can look. By the name `init`, Ansible would believe in systemd.
        syscalls.set_process_title("init", comm="docker-init")
        pid = self.kernel.fork()
        if pid:
            # As execve leaves them: only root keeps any.
            be_init(pid, (0, 0, 0) if self.uid else self.capabilities, seccomp)
        # In the init's group the command would get `kill 0` and a terminal's ^C twice.
        self.kernel.setpgid(0, 0)
        if self.terminal >= 0:
            self.kernel.tcsetpgrp(self.terminal, self.kernel.getpid())
        self.kernel.pthread_sigmask(signal.SIG_SETMASK, ())

    def run_module(
        self, paths: list[str], args: list[str], env: list[str], seccomp: bytes | None
    ) -> None:
        variables = self._variables(env)
        if self.program is not None:
            words, variables = self.program.command(paths, args, variables)
            self._become(words[0], words, variables, seccomp, self.program.descriptors)
        from swarmlet.runtime.wasm import engine

        code = engine.load(self.module, paths)
        self._stay(args[0], seccomp)
        run = engine.begin(code, args, variables)
        self.channel.close()
        os._exit(run())

    def run_machine(
        self,
        qemu: list[str],
        network: list[str],
        setup: dict[str, Any],
        plan: bytes,
        seccomp: bytes | None,
    ) -> None:
        from swarmlet.runtime.vm import monitor

        self._stay("machine", seccomp)
        os._exit(monitor.run(qemu, network, setup, plan, self.channel.close))

    def ask_machine(self, plan: bytes, seccomp: bytes | None) -> None:
        from swarmlet.runtime.vm import monitor

        self._stay("machine-exec", seccomp)
        os._exit(monitor.ask(plan, self.channel.close))

    def execute(self, args: list[str], env: list[str], seccomp: bytes | None = None) -> None:
        variables = self._variables(env)
        path = self._find(args[0], variables.get("PATH", ""))
        self._become(path, args, variables, seccomp)

    # What steps share.

    def _variables(self, env: list[str]) -> dict[str, str]:
        variables = dict(entry.split("=", 1) for entry in env)
        variables["HOME"] = variables.get("HOME") or self.home  # as runc: an empty one is not set
        return variables

    def _become(
        self,
        path: str,
        args: list[str],
        variables: dict[str, str],
        seccomp: bytes | None,
        given: Sequence[int] = (),
    ) -> NoReturn:
        """Execute the program at *path*, which gets the descriptors *given*. Raises LaunchError."""
        # CVE-2024-21626 and whatever comes next: nothing of the zygote's is open after execve.
        self.kernel.close_range(self.kept_above, 0xFFFFFFFF, syscalls.CLOSE_RANGE_CLOEXEC)
        for fd in given:
            self.kernel.set_inheritable(fd, True)
        head = b""
        if seccomp is not None:
            # Now, since the filter may forbid to look at what execve refuses.
            head = _head(self.kernel, path)
            self.kernel.load_seccomp(seccomp)
        try:
            self.kernel.execve(path, args, variables)
        except OSError as failure:
            if failure.errno == errno.E2BIG:
                text = _too_long(args, variables)
            else:
                head = head or _head(self.kernel, path)
                text = _explain(head, program_name(args[0]), failure.errno or 0)
            raise LaunchError(failure.errno, text, path) from None

    def _stay(self, command: str, seccomp: bytes | None) -> None:
        """Do what execve would, for a command that this process is itself.

        Close what is not the command's, and leave rights to root alone. It executes nothing that
        could gain any, and so can be below a filter without them.
        """
        spoken = self.channel.fileno()
        self.kernel.close_range(self.kept_above, spoken - 1, 0)
        self.kernel.close_range(spoken + 1, 0xFFFFFFFF, 0)
        self.kernel.capset(*((0, 0, 0) if self.uid else self.capabilities))
        self.kernel.prctl(syscalls.PR_SET_NO_NEW_PRIVS, 1)
        syscalls.set_process_title(posixpath.basename(command))
        if seccomp is not None:
            self.kernel.load_seccomp(seccomp)

    def _write_file(self, path: str, value: bytes) -> None:
        fd = self.kernel.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            self.kernel.write(fd, value)
        except OSError as failure:
            failure.filename = path
            raise
        self.kernel.close(fd)

    def _accounts(self, path: str) -> list[list[str]]:
        """Return the lines of an account file of the image, split; none when it has none."""
        try:
            fd = self.kernel.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            return []
        try:
            found = self.kernel.stat(fd)
            if not stat.S_ISREG(found.st_mode):
                return []
            size = min(found.st_size, ACCOUNTS_BYTES_MAX)
            text = b""
            while len(text) < size and (chunk := self.kernel.read(fd, size - len(text))):
                text += chunk
        finally:
            self.kernel.close(fd)
        return entries_of(path, text.decode(errors="replace"))

    def _resolve_identity(self, user: str, accounts: list[list[str]]) -> None:
        entry = next((line for line in accounts if line[0] == user), None)
        if entry is None and user.isdecimal():
            entry = next((line for line in accounts if line[2] == user), None)
            if entry is None:
                self.uid = int(user)
                return
        if entry is None or not (entry[2].isdecimal() and entry[3].isdecimal()):
            text = f"unable to find user {user}: no matching entries in passwd file"
            raise LaunchError(errno.ENOENT, text, PASSWD)
        self.uid, self.gid, self.home = int(entry[2]), int(entry[3]), entry[5] or "/"

    def _resolve_group(self, group: str, groups: list[list[str]]) -> int:
        entry = next((line for line in groups if line[0] == group), None)
        if entry is not None and entry[2].isdecimal():
            return int(entry[2])
        if group.isdecimal():
            return int(group)
        text = f"unable to find group {group}: no matching entries in group file"
        raise LaunchError(errno.ENOENT, text, GROUP)

    def _find(self, command: str, search: str) -> str:
        """Return the path of *command*, as execvp(3) would find it."""
        if "/" in command:
            return command
        denied = False
        for folder in search.split(":") if command else ():
            path = posixpath.join(folder or ".", command)
            try:
                mode = self.kernel.stat(path).st_mode
            except OSError:
                continue
            if stat.S_ISREG(mode) and self.kernel.access(path, os.X_OK):
                return path
            denied = True
        shown = program_name(command)
        if denied:
            text = f'command "{shown}" is in the image, but this user may not execute it'
            raise LaunchError(errno.EACCES, text, command)
        raise LaunchError(errno.ENOENT, f'command "{shown}" not found in the image', command)


def be_init(command: int, capabilities: tuple[int, int, int], seccomp: bytes | None) -> None:
    """Be the first process of a container until *command* has ended. Never returns.

    As tini and catatonit: a signal that this process gets is the command's, and what has lost its
    parent in the container is reaped here.
    """
    try:
        # The channel among them: the end of file says that the command was executed.
        syscalls.close_range(3, 0xFFFFFFFF, 0)
        syscalls.capset(*capabilities)
        if seccomp is not None:
            syscalls.prctl(syscalls.PR_SET_NO_NEW_PRIVS, 1)
            syscalls.load_seccomp(seccomp)
        while True:
            number = signal.sigwait(ALL_SIGNALS)
            if number != signal.SIGCHLD:
                with suppress(ProcessLookupError):
                    os.kill(command, number)
                continue
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == command:
                    code = os.waitstatus_to_exitcode(status)
                    # A signal's name does not outlive an init: a shell's code tells it.
                    os._exit(128 - code if code < 0 else code)
                if pid == 0:
                    break
    finally:
        os._exit(EXIT_FAILED)


def _head(kernel: Linux, path: str) -> bytes:
    """Return the first bytes of the file *path*; none if it cannot be read."""
    try:
        fd = kernel.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        return kernel.read(fd, 256)
    except OSError:
        return b""
    finally:
        kernel.close(fd)


def _too_long(args: list[str], variables: dict[str, str]) -> str:
    """Say what is too much for execve(2), which limits each word and the sum."""
    sizes = {f'the variable "{name}"': len(value) for name, value in variables.items()}
    sizes["an argument"] = max(map(len, args))
    longest = max(sizes, key=sizes.__getitem__)
    return (
        f"the environment and the arguments are too long for the kernel: {longest} has "
        f"{sizes[longest]} characters of {sum(sizes.values())}; put long values into a file, such "
        "as a config"
    )


def _explain(head: bytes, command: str, code: int) -> str:
    """Say why execve(2) refused the file that begins with *head*."""
    if code == errno.ENOENT:
        if head.startswith(b"#!") and head.partition(b"\n")[0].endswith(b"\r"):
            return (
                f'command "{command}" has Windows line endings (CRLF), and the kernel takes the '
                "carriage return for part of the interpreter's name: save it with Unix line "
                "endings, as `dos2unix` does"
            )
        if head.startswith(b"#!"):
            interpreter = head[2:].split(b"\n")[0].split()[:1]
            name = interpreter[0].decode(errors="replace") if interpreter else ""
            return f'command "{command}" needs {name}, which is not in the image'
        if head.startswith(b"\x7fELF"):
            return f'command "{command}" needs a dynamic loader that is not in the image'
        return f'command "{command}" not found in the image'
    if code == errno.ENOEXEC:
        if other := other_machine(head):
            return f'command "{command}" is {other}'
        if head.startswith((b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff")):
            return (
                f'command "{command}" begins with a byte-order mark, which hides its #! line from '
                "the kernel: save it as UTF-8 without one"
            )
        return f'command "{command}" is not a program for this kernel; is its #! line missing?'
    if code == errno.EACCES:
        return f'command "{command}" is not executable, or this user may not execute it'
    return f'command "{command}" cannot be executed: {os.strerror(code)}'
