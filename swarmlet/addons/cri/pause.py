"""The program that keeps the namespaces of a pod while its containers come and go.

Pure. No image is downloaded for it: it is made here, 200 bytes long. It sleeps, and has the kernel
reap what ends in a process namespace that the pod shares, where it is the first process. As such it
heeds no signal, and is ended by SIGKILL.

    rt_sigaction(SIGCHLD, {SIG_IGN}, NULL, 8)
    for (;;) pause()            ppoll() without an end where there is no pause
"""

from __future__ import annotations

import io
import struct
import tarfile

IMAGE = "swarmlet/pause:1"
CHANGES = ('ENTRYPOINT ["/pause"]', "STOPSIGNAL SIGKILL")
#: {SIG_IGN, no flags, no restorer, no mask}, which the code refers to.
_ACTION = struct.pack("<4Q", 1, 0, 0, 0)
#: machine -> its number in ELF, and the code.
_PROGRAMS = {
    "x86_64": (
        62,
        "b80d000000bf11000000488d351700000031d241ba080000000f05b8220000000f05ebf70f1f4000",
    ),
    "aarch64": (
        183,
        "c81080d2200280d281010010020080d2030180d2010000d4000080d2010080d2"
        "020080d2030080d2040080d2280980d2010000d4f9ffff17",
    ),
}
_BASE, _HEADERS = 0x400000, 64 + 56


def program(machine: str) -> bytes:
    """Return the ELF file for *machine*. Raises KeyError for one that is not known."""
    number, code = _PROGRAMS[machine]
    text = bytes.fromhex(code) + _ACTION
    size = _HEADERS + len(text)
    head = struct.pack(
        "<4s5B7x2HI3QI6H",
        *(b"\x7fELF", 2, 1, 1, 0, 0),  # 64 bits, little endian
        *(2, number, 1),  # a program
        *(_BASE + _HEADERS, 64, 0, 0),
        *(64, 56, 1, 64, 0, 0),
    )
    readable_and_executable = 5
    segment = struct.pack("<2I6Q", 1, readable_and_executable, 0, _BASE, _BASE, size, size, 4096)
    return head + segment + text


def rootfs(machine: str) -> bytes:
    """Return the tar of an image with nothing but the program."""
    data, tar = program(machine), io.BytesIO()
    with tarfile.open(fileobj=tar, mode="w") as archive:
        for name in ("dev", "etc", "proc", "sys"):
            folder = tarfile.TarInfo(name)
            folder.type, folder.mode = tarfile.DIRTYPE, 0o755
            archive.addfile(folder)
        member = tarfile.TarInfo("pause")
        member.mode, member.size = 0o755, len(data)
        archive.addfile(member, io.BytesIO(data))
    return tar.getvalue()
