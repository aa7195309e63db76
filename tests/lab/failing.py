"""A program: the daemon, in which one function raises when it is called for one object.

`python tests/lab/failing.py "victim swarmlet.agent.taskconfig:build KeyError" daemon --option…` is
`swarmlet daemon --option…` with that fault, once.
"""

from __future__ import annotations

import sys
import threading
from pathlib import Path
from types import FrameType
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.faults import Faults, name_of
from tests.lab.dying import run_daemon


def main() -> None:
    orders, *words = sys.argv[1:]
    of, step, kind = orders.split()
    faults = Faults(of)
    faults.arm(step, kind)

    def heed(frame: FrameType, event: str, argument: Any) -> None:
        if event == "call" and name_of(frame) == step:
            faults.heed(frame, event, argument)

    def prepare() -> None:
        threading.setprofile(heed)
        sys.setprofile(heed)

    run_daemon(words, prepare=prepare)


if __name__ == "__main__":
    main()
