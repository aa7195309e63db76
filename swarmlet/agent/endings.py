"""Tasks that end take turns: hundreds at once would keep all other work of the daemon waiting.

A shell. Each service is a group in the lines, and a slow task keeps its turn only so long.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeAlias

import trio

from swarmlet.agent.lifecycle import DRAIN_SECONDS, LINGER_SECONDS
from swarmlet.agent.network import HostNetwork, NetworkFailed
from swarmlet.agent.readiness import wait_delivered, wait_unused
from swarmlet.cluster.session import ServiceView, TaskAssignment
from swarmlet.model import HOST_NETWORK
from swarmlet.runtime.state import ContainerState
from swarmlet.util.waiting import FairTurns

#: Tasks at one step of their end. A start takes a hundred rounds of the loop, and in each of
#: them every one of these has its turn.
ENDING_AT_ONCE = 8
#: Sandboxes that one pass of the network takes away. A new container waits for two passes.
PARTING_AT_ONCE = 32
#: Seconds after which one that is slow to stop, to lose its network, or to be cleared away lets
#: the next begin.
STOPPING_TURN, PARTING_TURN, TIDYING_TURN = 0.05, 15.0, 1.0
#: Seconds that a network outlasts its task at most: TCP repeats a segment three times in them. A
#: client that has vanished costs all of them, and the task's successor may be waiting.
DELIVERY_SECONDS = 2.0

Work: TypeAlias = Callable[[], Awaitable[object]]


class Endings:
    def __init__(self, network: HostNetwork) -> None:
        self._network = network
        # Apart, so that ends are reported close together: each report costs a new assignment.
        self._stopping, self._tidying = FairTurns(ENDING_AT_ONCE), FairTurns(ENDING_AT_ONCE)
        self._parting = FairTurns(PARTING_AT_ONCE)

    async def stop(self, service: str, work: Work) -> None:
        await self._stopping.begin(service, work, STOPPING_TURN)

    async def note(self, service: str, work: Work) -> None:
        await self._stopping.begin(service, work, TIDYING_TURN)

    async def deliver(self, service: str, netns: str) -> None:
        """Let the kernel repeat what was lost of an ended task's last answers.

        Once the network is gone, a client that only waits would not even be reset.
        """

        async def work() -> None:
            with trio.move_on_after(DELIVERY_SECONDS):
                await wait_delivered(Path(netns))

        if netns.startswith("/") and Path(netns).exists():  # noqa: ASYNC240 (in memory)
            await self._stopping.begin(service, work, STOPPING_TURN)

    async def part(self, service: str, task: str, report: Work) -> None:
        """Take the network of *task* away.

        Its *report* is within the turn: upon that the leader takes the task's endpoints away.
        """

        async def work() -> None:
            await report()
            self._network.detach(task)
            with trio.move_on_after(PARTING_TURN), suppress(NetworkFailed):
                await self._network.wait_attached(task)  # until it is as wished: gone

        await self._parting.begin(service, work, PARTING_TURN)

    async def tidy(self, service: str, work: Work) -> None:
        await self._tidying.begin(service, work, TIDYING_TURN)


async def let_clients_leave(
    task: TaskAssignment,
    service: ServiceView | None,
    container: ContainerState | None,
    *,
    was_ready: bool,
    pids: Callable[[], list[int]] | None = None,
) -> None:
    """Return when a task that is to stop may be given its signal. *pids* gives its processes."""
    is_dnsrr = service is not None and not all(network.address for network in service.networks)
    if was_ready and (is_dnsrr or task.template.drain):
        await trio.sleep(LINGER_SECONDS)
    elif task.endpoints and not task.drained:
        await trio.sleep(DRAIN_SECONDS)
    if task.template.drain and container is not None:
        with trio.move_on_after(task.template.drain):
            await wait_unused(
                container, pids if task.template.network_mode == HOST_NETWORK else None
            )
