"""A leader finds out that one of its managers leads a swarm of its own.

After `recover` the lost managers may come back after all, and elect one of them: of two managers
the first does so alone. Nothing is undone here. Both sides may have changes that were confirmed,
and only an operator knows which side is to stay.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress

import trio

from swarmlet.api.calls.upstream import Broken, fetch
from swarmlet.daemon.autoscaling import Dial
from swarmlet.manager.errors import ControlError
from swarmlet.model import NodeId

logger = logging.getLogger(__name__)

#: Seconds between two looks. A leader that was only replaced has found that out by the second.
PERIOD = 10.0
ANSWER_BYTES_MAX = 1 << 20


class Rivals:
    """Runs while this manager leads. *silent* names the managers that Raft does not hear."""

    def __init__(self, silent: Callable[[], Mapping[NodeId, str]], dial: Dial) -> None:
        self._silent = silent
        self._dial = dial
        #: What an operator has to know and do; "" while this is the only leader.
        self.warning = ""

    async def run(self) -> None:
        before: set[str] = set()
        while True:
            await trio.sleep(PERIOD)
            leading = {name for id_, name in self._silent().items() if await self._leads(id_)}
            rival, before = min(leading & before, default=""), leading
            warning = _warning(rival) if rival else ""
            if warning and warning != self.warning:
                logger.error("two leaders reason=%s", warning)
            self.warning = warning

    async def _leads(self, node: NodeId) -> bool:
        """Only a leader answers another node's question about the cluster."""
        with trio.move_on_after(PERIOD), suppress(ControlError, OSError, Broken):
            stream = await self._dial(node)
            status, _ = await fetch(stream, "/swarmlet/cluster", bytes_max=ANSWER_BYTES_MAX)
            return status == 200
        return False


def _warning(rival: str) -> str:
    return (
        f"there are two swarms now, and each runs the services: {rival} went on alone after "
        "`swarmlet recover`. Choose one to keep. On each node of the other, run `swarmlet leave "
        "--force`, and join it again"
    )
