"""Faults for tests: any function of ours raises when it is called next for one object.

So no step has to be known here, and none that is added later is forgotten: the first run of a test
lists the functions that were called on behalf of the object, and each of the next ones has one of
them fail. The interpreter's profile function raises in the frame that begins, so a function fails
as if by its first line, whether it is a coroutine, a generator or a plain one.

Stdlib only: the zygote uses it, too.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from opcode import opmap
from types import FrameType
from typing import Any


def _group() -> Exception:
    return ExceptionGroup("two things", [ExceptionGroup("", [KeyError("x")]), OSError(5, "I/O")])


#: What a step may raise. Each call makes a new one.
KINDS: dict[str, Callable[[], Exception]] = {
    "OSError": lambda: OSError(5, "Input/output error"),
    "ValueError": lambda: ValueError("a wrong value"),
    "KeyError": lambda: KeyError("missing"),
    "AssertionError": lambda: AssertionError("an invariant"),
    "RecursionError": lambda: RecursionError("too deep"),
    "MemoryError": MemoryError,
    "ExceptionGroup": _group,
}


def name_of(frame: FrameType) -> str:
    """`swarmlet.agent.worker:Worker._prepare`, of the function that runs in *frame*."""
    return f"{frame.f_globals.get('__name__', '')}:{frame.f_code.co_qualname}"


#: In the place of our modules, and below them all in a real daemon.
DOUBLES, DAEMON = "tests.doubles", "tests.lab.dying"


#: Its threads have descriptors of their own (overlay/fdthread.py). A socket that such a thread
#: leaves open is closed later by another one, in which the number is another file: Trio's, for
#: example. No fault of the world does so, for Python's own close() lets go of the number first.
CLOSER = "overlay.rtnetlink:NetlinkSocket.close"


def is_step(name: str) -> bool:
    """Whether it is a function of ours: no comprehension, nor what opens and closes a block."""
    ours = name.startswith(("swarmlet.", "overlay.", f"{DOUBLES}:"))
    return ours and not name.endswith((">", "__enter__", "__exit__")) and name != CLOSER


def begins(frame: FrameType) -> bool:
    """Whether *frame* is at its start: the profiler is also told when a coroutine goes on.

    A fault there would drop what it awaits in mid-step, such as the end of a nursery. No real one
    does that.
    """
    operation, where = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
    return operation == opmap["RESUME"] and where & 3 == 0


def concerns(frame: FrameType | None, of: str) -> bool:
    """Whether *frame*, or who called it, names the object whose id or name has *of* in it.

    What the test itself calls is the test's.
    """
    found = False
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module == DAEMON:
            return found  # what is beyond has the name in any case
        if module.startswith("tests.") and module != DOUBLES:
            return False
        for value in () if found else list(frame.f_locals.values()):
            names = value, getattr(value, "id", ""), getattr(value, "name", "")
            found = found or any(isinstance(name, str) and of in name for name in names)
        frame = frame.f_back
    return found


class Faults:
    """The profile function of this process. *of*: the object that is concerned; "": any."""

    def __init__(self, of: str = "") -> None:
        self.of = of
        self.called: dict[str, None] = {}  # in their order
        self.step = ""  # what fails next
        self.kind = ""
        self.raised = False

    def arm(self, step: str, kind: str) -> None:
        self.step, self.kind, self.raised = step, kind, False

    def heed(self, frame: FrameType, event: str, _: Any) -> None:
        if event != "call" or self.raised:
            return
        if self.step and not self.step.endswith(frame.f_code.co_qualname):
            return  # as for almost every call, so this is asked first
        if not is_step(name := name_of(frame)) or (self.step and name != self.step):
            return
        if not begins(frame) or (self.of and not concerns(frame, self.of)):
            return
        self.called[name] = None
        if self.step:
            self.raised = True
            raise KINDS[self.kind]()


@contextmanager
def heeding(faults: Faults) -> Iterator[None]:
    """Within the block every function of this process passes by *faults*, new threads' as well."""
    threading.setprofile(faults.heed)
    sys.setprofile(faults.heed)
    try:
        yield
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
