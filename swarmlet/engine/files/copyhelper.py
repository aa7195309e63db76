"""Copies to and from a file server, each in a process of its own.

The daemon must not have a server's file open. Each of its children, and each thread that takes
descriptors of its own, would close a duplicate, and FUSE asks the server at every close: with a
frozen one nothing could be mounted or connected any more. An open directory does no such harm.

Sync: call it in one of the server's threads (fileservers.py).
"""

from __future__ import annotations

import errno
import pickle
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import cast

from swarmlet import VERSION
from swarmlet.runtime import syscalls as linux

#: Seconds between two looks at whether the copy is still wanted.
LOOK_AGAIN = 0.05
#: The exit code of a process that finds another release installed, and does nothing.
UPGRADED = 3
_PROGRAM = f"""
import sys
sys.path[:0] = sys.argv[2:3]
sys.path += sys.argv[3:]
from swarmlet import VERSION
if VERSION != sys.argv[1]:
    sys.exit({UPGRADED})
from swarmlet.engine.files.copyhelper import main
main()
"""


def in_process[T](work: Callable[..., T], go_on: Callable[[], None], *files: int) -> T:
    """Call *work* with the descriptors *files* in a new process; it goes there by pickle.

    Raises what *work* does, and OSError. If *go_on* raises, the process is killed: from then on it
    begins nothing new, though its end, and with it this call, may still wait for the server.
    """
    go_on()
    root = str(Path(__file__).parents[3])
    with subprocess.Popen(
        [sys.executable, "-IS", "-X", "utf8", "-c", _PROGRAM, VERSION, root, *sys.path],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        pass_fds=files,
    ) as process:
        try:
            said = _ask(process, pickle.dumps((work, files)), go_on)
        finally:
            process.kill()
    if process.returncode == UPGRADED:  # until its restart the daemon has to do it itself
        return work(*files)
    if process.returncode:
        raise OSError(errno.EIO, "the process of the copy has ended: is there too little memory?")
    result, failure = pickle.loads(said)
    if failure is not None:
        raise failure
    return cast(T, result)


def _ask(process: subprocess.Popen[bytes], question: bytes, go_on: Callable[[], None]) -> bytes:
    assert process.stdin is not None
    with suppress(BrokenPipeError):  # its exit code says why
        process.stdin.write(question)
    while True:
        with suppress(subprocess.TimeoutExpired):
            return process.communicate(timeout=LOOK_AGAIN)[0]
        go_on()


def main() -> None:
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)  # the next daemon would not know of it
    work, files = pickle.load(sys.stdin.buffer)
    result = failure = None
    try:
        result = work(*files)
    except Exception as exc:
        failure = exc
    pickle.dump((result, failure), sys.stdout.buffer)
