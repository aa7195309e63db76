"""Dumps the stack of each Trio task and thread, to find out why a command hangs."""

from __future__ import annotations

import sys
import threading
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator
from types import FrameType

from trio.lowlevel import Task, current_root_task


def whereabouts() -> str:
    """Return all stacks; equal ones once, with their number.

    They have no values: those may be secrets, and this text goes into bug reports.
    """
    stacks = Counter(("tasks", _lines(task.iter_await_frames())) for task in _tasks())
    # Not by faulthandler: it reads the frames of threads while they change, and may crash.
    for thread, frame in sys._current_frames().items():
        if thread != threading.get_ident():
            stacks["threads", _lines(reversed(list(traceback.walk_stack(frame))))] += 1
    return "\n".join(f"{kind}: {count}\n{lines}" for (kind, lines), count in stacks.most_common())


def _tasks() -> Iterator[Task]:
    found = list(filter(None, [current_root_task()]))
    while found:
        yield (task := found.pop())
        found += (child for nursery in task.child_nurseries for child in nursery.child_tasks)


def _lines(frames: Iterable[tuple[FrameType, int]]) -> str:
    return "\n".join(
        f"  {module}:{line} in {frame.f_code.co_qualname}"
        for frame, line in frames
        if not (module := frame.f_globals.get("__name__", "")).startswith("trio._core")
    )
