"""A folder whose server does not answer, as of an NFS server that has gone away.

`python -m tests.lab.silent FOLDER [TYPE]` mounts an empty file system there by FUSE. Whoever looks
for the name `silence` in it waits in the kernel, out of reach of signals, until this process ends.
It prints a line for each of them: before it has read the question, a signal still ends the wait.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
import sys

from swarmlet.runtime import syscalls as linux

#: <linux/fuse.h>: the heads of question and answer, and the version that is spoken.
QUESTION, ANSWER = struct.Struct("=IIQQIIIHH"), struct.Struct("=IiQ")
VERSION, QUESTION_BYTES = (7, 31), 1 << 17
#: FUSE_PARALLEL_DIROPS: who waits for an answer keeps nobody else waiting.
TOGETHER = 1 << 18


def attributes() -> bytes:
    """Of the folder, good for an hour: struct fuse_attr_out."""
    numbers = struct.pack("=6Q", 1, 0, 0, 0, 0, 0)
    more = struct.pack("=10I", 0, 0, 0, stat.S_IFDIR | 0o777, 2, 0, 0, 0, 4096, 0)
    return struct.pack("=QII", 3600, 0, 0) + numbers + more


def answer(operation: int, words: bytes) -> tuple[int, bytes] | None:
    """Return an error's number and a text; None: silence."""
    match operation:
        case 26:  # INIT
            return 0, struct.pack("=4I2H2I2H8I", *VERSION, 0, TOGETHER, 0, 0, 4096, 1, *[0] * 10)
        case 3:  # GETATTR
            return 0, attributes()
        case 28 | 44:  # READDIR, READDIRPLUS: it is empty
            return 0, b""
        case 1 if words != b"silence\0":  # LOOKUP
            return errno.ENOENT, b""
        case 1 | 2 | 36 | 42:  # the others are what nobody waits for
            return None
    return errno.ENOSYS, b""


def main(folder: str, fstype: str = "fuse") -> None:
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other"
    linux.mount("silent", folder, fstype, 0, options)
    while True:
        question = os.read(device, QUESTION_BYTES)
        _, operation, number, *_ = QUESTION.unpack_from(question)
        if (said := answer(operation, question[QUESTION.size :])) is not None:
            code, text = said
            os.write(device, ANSWER.pack(ANSWER.size + len(text), -code, number) + text)
        elif operation == 1:
            print("silent", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
