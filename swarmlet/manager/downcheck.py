"""Confirms that a silent node is down: the leader and a few other nodes try to reach it."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

import trio

from swarmlet.cluster.session import Probe, Reach
from swarmlet.manager.sessions import Session
from swarmlet.model import Node, NodeId

#: Nodes that are asked to reach one that this leader cannot hear.
WITNESSES = 3
#: A confirmation is two rounds, of a second each on a LAN.
ROUNDS = 2
#: A round in times of one try to reach the node: the witnesses' word has its way to go, too.
ROUND_TRIES = 1.25

#: Tries to reach a node from here: a ping over UDP and a TCP connection.
ReachNode = Callable[[NodeId, str, int], Awaitable[Reach]]


class Confirmer:
    """The witnesses are among the nodes that have *sessions* at that moment."""

    def __init__(
        self,
        own: NodeId,
        sessions: Mapping[NodeId, Session],
        reach: ReachNode,
        reach_within: Callable[[NodeId], float],
        rng: random.Random,
    ) -> None:
        self._own = own
        self._sessions = sessions
        self._reach = reach
        self._reach_within = reach_within
        self._rng = rng
        self._probes: dict[int, tuple[NodeId, trio.MemorySendChannel[Reach]]] = {}
        self._probe_number = 0

    async def try_to_reach(self, row: Node, verdicts: set[Reach]) -> None:
        """Add to *verdicts* what each finds, so that one who fails takes nothing away."""
        for _ in range(ROUNDS):
            with trio.move_on_after(ROUND_TRIES * self._reach_within(row.id)):
                await self._reach_from_anywhere(row, verdicts)
                if verdicts == {Reach.SILENT}:
                    await trio.sleep_forever()  # the rest of this round
            if verdicts != {Reach.SILENT}:
                break

    async def _reach_from_anywhere(self, row: Node, verdicts: set[Reach]) -> None:
        """Add what this leader and a few witnesses find; the first that reaches it ends this."""
        witnesses = [n for n in self._sessions if n not in (row.id, self._own)]
        chosen = self._rng.sample(sorted(witnesses), k=min(WITNESSES, len(witnesses)))
        async with trio.open_nursery() as nursery:

            async def take(ask: Callable[[], Awaitable[Reach]]) -> None:
                verdict = await ask()
                verdicts.add(verdict)
                if verdict is Reach.ALIVE:
                    nursery.cancel_scope.cancel()

            facts = row.facts
            nursery.start_soon(take, partial(self._reach, row.id, facts.address, facts.port))
            for witness in chosen:
                nursery.start_soon(take, partial(self._ask, witness, row))

    async def _ask(self, witness: NodeId, row: Node) -> Reach:
        """Let *witness* try to reach a node, and return what it found."""
        session = self._sessions.get(witness)
        if session is None:
            return Reach.SILENT
        self._probe_number += 1
        number = self._probe_number
        send, receive = trio.open_memory_channel[Reach](1)
        self._probes[number] = (witness, send)
        session.probes[number] = Probe(number, row.id, row.facts.address, row.facts.port)
        session.has_probes.ring()
        try:
            with send, receive:
                return await receive.receive()
        finally:
            session.probes.pop(number, None)
            del self._probes[number]

    def probed(self, witness: NodeId, number: int, reach: Reach) -> None:
        asked, send = self._probes.get(number, (None, None))
        if asked == witness and send is not None:
            with suppress(trio.WouldBlock, trio.BrokenResourceError):  # twice, or too late
                send.send_nowait(reach)
