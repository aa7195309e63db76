"""The kernel as a container's first process calls it, behind one class that tests can replace.

Stdlib only, and nothing is imported late: it runs in a clone of the zygote.
"""

from __future__ import annotations

import fcntl
import os
import posixpath
import resource
import struct
import termios

from swarmlet.runtime import channels, syscalls
from swarmlet.runtime.ministdlib import signal

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing costs the zygote half a megabyte
    pass

#: The exit code of a child that failed before execve; shells use it for "not found".
EXIT_FAILED = 127
#: <asm-generic/resource.h>; Python has no name for it.
RLIMIT_LOCKS = 10

#: What an init waits for. SIGKILL and SIGSTOP cannot be, and the kernel leaves them out.
ALL_SIGNALS = frozenset(range(1, signal.NSIG)) - {32, 33}  # the C library's own

#: <linux/elf.h> EM_…
ELF_MACHINES = {
    3: "i386",
    8: "mips",
    21: "ppc64",
    22: "s390x",
    40: "arm",
    62: "x86_64",
    183: "aarch64",
    243: "riscv64",
    258: "loongarch64",
}


def rlimit_number(name: str) -> int:
    return RLIMIT_LOCKS if name == "RLIMIT_LOCKS" else int(getattr(resource, name))


class LaunchError(OSError):
    """The command cannot be run; the text is for the user."""


class Linux:
    """The calls that steps need. In tests a recorder takes its place."""

    open = staticmethod(os.open)
    close = staticmethod(os.close)
    write = staticmethod(os.write)
    read = staticmethod(os.read)
    stat = staticmethod(os.stat)
    mkdir = staticmethod(os.mkdir)
    mknod = staticmethod(os.mknod)
    symlink = staticmethod(os.symlink)
    chmod = staticmethod(os.chmod)
    chown = staticmethod(os.chown)
    fchown = staticmethod(os.fchown)
    chdir = staticmethod(os.chdir)
    chroot = staticmethod(os.chroot)
    getcwd = staticmethod(os.getcwd)
    umask = staticmethod(os.umask)
    setsid = staticmethod(os.setsid)
    dup2 = staticmethod(os.dup2)
    setgroups = staticmethod(os.setgroups)
    setresgid = staticmethod(os.setresgid)
    setresuid = staticmethod(os.setresuid)
    access = staticmethod(os.access)
    set_inheritable = staticmethod(os.set_inheritable)
    set_blocking = staticmethod(os.set_blocking)
    execve = staticmethod(os.execve)
    fork = staticmethod(os.fork)  # noqa: TID251 (a child of the zygote, which has one thread)
    getpid = staticmethod(os.getpid)
    setpgid = staticmethod(os.setpgid)
    tcsetpgrp = staticmethod(os.tcsetpgrp)
    pthread_sigmask = staticmethod(signal.pthread_sigmask)
    setrlimit = staticmethod(resource.setrlimit)
    channel = staticmethod(channels.Channel)
    send_fds = staticmethod(channels.send_fds)
    unshare = staticmethod(syscalls.unshare)
    setns = staticmethod(syscalls.setns)
    mount = staticmethod(syscalls.mount)
    umount = staticmethod(syscalls.umount)
    pivot_root = staticmethod(syscalls.pivot_root)
    open_tree = staticmethod(syscalls.open_tree)
    move_mount = staticmethod(syscalls.move_mount)
    mount_setattr = staticmethod(syscalls.mount_setattr)
    make_file_system = staticmethod(syscalls.make_file_system)
    sethostname = staticmethod(syscalls.sethostname)
    setdomainname = staticmethod(syscalls.setdomainname)
    prctl = staticmethod(syscalls.prctl)
    capget = staticmethod(syscalls.capget)
    capset = staticmethod(syscalls.capset)
    load_seccomp = staticmethod(syscalls.load_seccomp)
    landlock = staticmethod(syscalls.landlock)
    join_session_keyring = staticmethod(syscalls.join_session_keyring)
    close_range = staticmethod(syscalls.close_range)
    is_proc = staticmethod(syscalls.is_proc)

    @staticmethod
    def realpath(path: str) -> str:
        return posixpath.realpath(path)

    @staticmethod
    def islink(path: str) -> bool:
        return posixpath.islink(path)

    @staticmethod
    def ioctl(fd: int, request: int, argument: bytes) -> bytes:
        return fcntl.ioctl(fd, request, argument)

    @staticmethod
    def take_terminal(fd: int) -> None:
        fcntl.ioctl(fd, termios.TIOCSCTTY, 0)


def program_name(command: str) -> str:
    """Return what an error may quote of a command's first word.

    By mistake that may be a whole command line, `NAME=value` or a URL, and viewers read errors.
    """
    start = len(command) - len(command.lstrip())
    for at, sign in enumerate(command[start:], start):
        if sign.isspace() or sign in "=?" or command.startswith("://", at):
            return f"{command[: at + 1]}..."
    return command


def other_machine(head: bytes) -> str:
    """Say for which machine the program is that begins with *head*; "" if it is for this one."""
    if not head.startswith(b"\x7fELF") or len(head) < 20:
        return ""
    # elf(5): e_machine is at byte 18, in the byte order that byte 5 tells.
    (number,) = struct.unpack_from(">H" if head[5] == 2 else "<H", head, 18)
    built_for, here = ELF_MACHINES.get(number, f"machine {number}"), os.uname().machine
    return f"built for {built_for}, this host is {here}" if built_for != here else ""
