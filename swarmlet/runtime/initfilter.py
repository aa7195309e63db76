"""The filter of system calls of a container's init: the few that it makes, and no others.

Pure. The container's own filter is for the command, and may forbid what an init needs. Numbers are
those of <asm/unistd.h>; what is not here gets EPERM.
"""

from __future__ import annotations

import re

from swarmlet.runtime import bpf

#: uname's machine: AUDIT_ARCH of <linux/audit.h>, and the calls.
_CALLS = {
    "x86_64": (
        0xC000003E,
        "mmap 9 mprotect 10 munmap 11 brk 12 rt_sigaction 13 rt_sigprocmask 14 rt_sigreturn 15 "
        "mremap 25 madvise 28 getpid 39 wait4 61 kill 62 rt_sigtimedwait 128 futex 202 "
        "restart_syscall 219 exit_group 231",
    ),
    "aarch64": (
        0xC00000B7,
        "exit_group 94 futex 98 restart_syscall 128 kill 129 rt_sigaction 134 rt_sigprocmask 135 "
        "rt_sigtimedwait 137 rt_sigreturn 139 getpid 172 brk 214 munmap 215 mremap 216 mmap 222 "
        "mprotect 226 madvise 233 wait4 260",
    ),
}
_KILL_PROCESS, _ERRNO, _ALLOW, _EPERM = 0x80000000, 0x00050000, 0x7FFF0000, 1


def init_filter(machine: str) -> bytes:
    audit, calls = _CALLS[machine]
    numbers = [int(number) for number in re.findall(r" (\d+)", calls)]
    refused = _ERRNO | _EPERM
    table = bpf.Architecture(
        audit=audit,
        calls=dict.fromkeys(numbers, _ALLOW),
        default=refused,
        unknown=refused,
        newest=max(numbers),
        wide=True,
        offset=0,
    )
    return bpf.assemble([table], _KILL_PROCESS)
