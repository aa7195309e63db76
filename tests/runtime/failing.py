"""A program: the zygote, in which one function raises when it is called next.

RUN_DIR/armed says which and what: `swarmlet.runtime.zygote:Zygote._end KeyError`. While it says `-`
the functions that are called are listed in RUN_DIR/called. Stdlib only, as the zygote.
"""

from __future__ import annotations

import os
import sys
from types import FrameType
from typing import Any

from tests.faults import Faults, is_step, name_of
from tests.runtime import dying

BOOTSTRAP = (
    "import sys; sys.path.insert(0, sys.argv[1]); "
    "from tests.runtime.failing import main; sys.exit(main(sys.argv[2]))"
)


def fail_when_armed(run_dir: str) -> None:
    from swarmlet.runtime.zygote import Zygote

    armed, listed = f"{run_dir}/armed", f"{run_dir}/called"
    zygote, faults, turn = os.getpid(), Faults(), Zygote._turn

    def heed(frame: FrameType, event: str, argument: Any) -> None:
        if event != "call" or os.getpid() != zygote or not is_step(name_of(frame)):
            return
        try:
            with open(armed) as file:
                orders = file.read()
        except FileNotFoundError:
            return
        if orders == "-":
            if name_of(frame) not in faults.called:
                faults.heed(frame, event, argument)
                with open(listed, "a") as file:
                    file.write(f"{name_of(frame)}\n")
        elif orders.startswith(f"{name_of(frame)} "):
            os.unlink(armed)
            faults.arm(*orders.split())
            faults.heed(frame, event, argument)

    def heed_and_turn(self: Zygote) -> None:
        sys.setprofile(heed)  # again: what it raises ends it
        turn(self)

    Zygote._turn = heed_and_turn


def main(run_dir: str) -> int:
    return dying.main(run_dir, fail_when_armed)
