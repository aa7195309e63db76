"""A program: the zygote, killed before the nth call that it makes of the kernel.

It is what `client` starts in the zygote's place (same arguments), and counts while RUN_DIR/armed is
there, which says n; with -1 it only counts, a byte for each in RUN_DIR/calls. A call is one of a
function in C that asks the kernel, or of swarmlet.runtime.syscalls: so no step has to be known,
and none that is added later is forgotten. Stdlib only, as the zygote.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

BOOTSTRAP = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from tests.runtime.dying import main; sys.exit(main(sys.argv[2]))"
)
ASKING = {"posix", "_socket", "socket", "select", "fcntl"}


def asks_the_kernel(frame: FrameType, event: str, function: Any) -> bool:
    if event == "call":
        return bool(frame.f_globals["__name__"] == "swarmlet.runtime.syscalls")
    if event != "c_call":
        return False
    owner = getattr(function, "__self__", None)
    return function.__module__ in ASKING or type(owner).__module__ in ASKING


def die_when_armed(run_dir: str) -> None:
    armed = f"{run_dir}/armed"
    calls = os.open(f"{run_dir}/calls", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC)
    made = last = 0

    def heed(frame: FrameType, event: str, function: Any) -> None:
        nonlocal made, last
        if os.getpid() != zygote or not asks_the_kernel(frame, event, function):
            return
        try:
            with open(armed, "rb") as file:
                found = file.read()
        except FileNotFoundError:
            return
        if not found:
            return  # it is just being written, and an error here would end the profile
        wanted = int(found)
        if wanted != last:
            made, last = 0, wanted
        if made == last:
            try:
                os.unlink(armed)  # the next zygote lives
            except FileNotFoundError:
                return  # the test has taken it back, and counts on this one
            os.kill(zygote, signal.SIGKILL)
        made += 1
        os.write(calls, b".")

    zygote = os.getpid()
    sys.setprofile(heed)


def main(run_dir: str, prepare: Callable[[str], None] = die_when_armed) -> int:
    """Be the zygote; its loop begins with *prepare*."""
    from swarmlet.runtime import zygote

    run = zygote.Zygote.run

    def prepare_and_run(self: zygote.Zygote) -> None:
        prepare(run_dir)
        run(self)

    zygote.Zygote.run = prepare_and_run
    return zygote.main(run_dir)
