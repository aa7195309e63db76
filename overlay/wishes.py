"""What callers ask of the reconciler's loop. All calls until it takes a wish up share that one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from overlay.parts import Parts
from overlay.plan import Operation
from overlay.topology import Topology


@dataclass(slots=True)
class Wish:
    """What is asked of the loop, and the callers that wait for it.

    *topology* is the one to reach, None for the one that is wanted already; *everything* asks for
    a look at the whole kernel.
    """

    topology: Topology | None = None
    gives_way: Callable[[], bool] = lambda: False
    is_awaited: Callable[[], bool] = lambda: False
    everything: bool = False
    again: bool = False  # a second look at the host, for what was changed during the first
    done: trio.Event = field(default_factory=trio.Event)
    parts: Parts | None = None  # designed once for all of its steps
    operations: list[Operation] = field(default_factory=list)
    error: Exception | None = field(
        default_factory=lambda: RuntimeError("the reconciler was stopped meanwhile")
    )

    async def wait(self) -> None:
        """Return when it is granted, or raise why it is not."""
        await self.done.wait()
        if self.error is not None:
            raise self.error
