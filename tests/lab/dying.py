"""A program: the daemon, killed before the nth change that it makes to its host, or refused it.

`python tests/lab/dying.py FOLDER daemon --option…` is `swarmlet daemon --option…` that counts its
changes while the file FOLDER/armed is there, into FOLDER/changes. What is in it says what comes of
them:

    12         it kills itself before change 12; never with -1
    12 EROFS   from change 12 on its disk, which is its state folder, refuses every one so

While FOLDER/unanswered is there it kills itself as soon as a change of the cluster that somebody
asked for is committed, before anybody is told; that removes the file.

A change is what Python's own audit events (PEP 578) tell: a file opened for writing, a rename, a
removal, a message to the kernel (netlink) or to another process on this host, a program started.
So no step has to be known here, and none that is added later is forgotten.
"""

from __future__ import annotations

import errno
import mmap
import os
import runpy
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

GROWING = {f"os.{name}" for name in ("mkdir", "link", "symlink")}
NAMES = "rename remove rmdir chmod chown truncate setxattr"
OF_FILES = GROWING | {f"os.{name}" for name in NAMES.split()}
CHANGES = OF_FILES | {"os.posix_spawn", "subprocess.Popen"}
MESSAGES = {"socket.sendto", "socket.sendmsg"}
WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


def changes_the_host(event: str, arguments: tuple[Any, ...]) -> bool:
    if event == "open":
        return bool(arguments[2] & WRITING)
    if event in MESSAGES:
        return arguments[0].family in (socket.AF_UNIX, socket.AF_NETLINK)
    return event in CHANGES


def changed_file(event: str, arguments: tuple[Any, ...]) -> str:
    """Where the file is, or comes to be; one opened in a folder's descriptor has its name only."""
    path = str(arguments[event in ("os.link", "os.symlink", "os.rename")])
    if path.startswith("/") or event == "open" or arguments[-1] < 0:
        return path
    return f"{os.readlink(f'/proc/thread-self/fd/{arguments[-1]}')}/{path}"


def refuse(event: str, arguments: tuple[Any, ...], disk: str, code: int) -> None:
    """Raise what a disk says to a change of one of its files."""
    refused = {"open", *(GROWING if code == errno.ENOSPC else OF_FILES)}
    if event in refused and changed_file(event, arguments).startswith(disk):
        raise OSError(code, os.strerror(code), arguments[0])


def heed_changes(folder: Path, disk: str) -> None:
    armed = str(folder / "armed")
    (folder / "changes").write_bytes(b"%9d" % 0)
    with open(folder / "changes", "r+b") as file:
        # By memory, since some threads have descriptors of their own.
        count = mmap.mmap(file.fileno(), 9)
    made, orders = 0, ""

    def heed(event: str, arguments: tuple[Any, ...]) -> None:
        nonlocal made, orders
        if not changes_the_host(event, arguments):
            return
        try:
            fd = os.open(armed, os.O_RDONLY)
        except FileNotFoundError:
            orders = ""
            return
        found = os.read(fd, 100).decode()
        os.close(fd)
        if not found:
            return  # it is just being written
        if found != orders:
            made, orders = 0, found
        change, _, failure = orders.partition(" ")
        made += 1
        if failure:
            if made > int(change):
                refuse(event, arguments, disk, getattr(errno, failure))
        elif made > int(change) >= 0:
            os.kill(os.getpid(), signal.SIGKILL)
        count[:] = b"%9d" % made

    sys.addaudithook(heed)


def die_before_the_answer(request: Path) -> None:
    from swarmlet.manager.writer import Writer

    write = Writer.write

    def heed() -> None:
        if request.exists():
            request.unlink()  # the next leader has it as well
            os.kill(os.getpid(), signal.SIGKILL)

    async def write_and_die(self: Any, change: Any, **options: Any) -> Any:
        done = await write(self, change, **options)
        heed()
        return done

    Writer.write = write_and_die


def run_daemon(words: list[str], *, prepare: Callable[[], None]) -> None:
    """Be `swarmlet` with *words*, and what `swarmlet daemon` executes in this very process."""

    def become(_: str, argv: list[str]) -> None:
        prepare()
        sys.argv = argv[2:]
        runpy.run_module("swarmlet.daemon", run_name="__main__", alter_sys=True)
        sys.exit()

    os.execv = become
    sys.argv = ["swarmlet", *words]
    runpy.run_module("swarmlet.cli.main", run_name="__main__")


def main() -> None:
    folder, *words = sys.argv[1:]
    Path(folder).mkdir(exist_ok=True)

    def prepare() -> None:
        heed_changes(Path(folder), words[words.index("--state-dir") + 1])
        die_before_the_answer(Path(folder, "unanswered"))

    run_daemon(words, prepare=prepare)


if __name__ == "__main__":
    main()
