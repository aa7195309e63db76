"""Gets the recovery key for a manager whose log is sealed to another machine.

A shell. Any other manager hands the key out, with or without a leader (manager/autolock.py).
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from swarmlet.http.upstream import Broken, fetch
from swarmlet.identity import Locked, MistypedKey, Vault, parse_unlock_key
from swarmlet.identity.machine import has_tpm
from swarmlet.manager.errors import ControlError
from swarmlet.model import NodeId

if TYPE_CHECKING:
    from swarmlet.daemon.node import Node

logger = logging.getLogger(__name__)

#: Seconds between two rounds of questions, and for one answer.
PERIOD, TIMEOUT = 2.0, 10.0
#: Rounds after which the TPM is asked again. It may only have been late or busy at the start.
TPM_ROUNDS = 15
ANSWER_BYTES_MAX = 4096


async def wait_for_key(node: Node, vault: Vault) -> None:
    """Return once *vault* is unlocked."""
    rounds = 0
    while vault.locked:
        async with trio.open_nursery() as nursery:
            for manager in node.managers():
                if manager.node != node.id:
                    nursery.start_soon(_ask, node, manager.node, vault, nursery.cancel_scope)
        rounds += 1
        if rounds % TPM_ROUNDS == 0 and has_tpm():
            await trio.to_thread.run_sync(vault.open_with_machine)
        if vault.locked:
            await trio.sleep(PERIOD)


async def _ask(node: Node, manager: NodeId, vault: Vault, others: trio.CancelScope) -> None:
    """A manager that is away, locked itself, or has another key, is passed over."""
    unanswered = ControlError, OSError, Broken, KeyError, TypeError
    with trio.move_on_after(TIMEOUT), suppress(*unanswered, MistypedKey, Locked):
        stream = await node.calls.dial(manager, looks=True)
        _, document = await fetch(stream, "/swarmlet/raft/key", bytes_max=ANSWER_BYTES_MAX)
        await trio.to_thread.run_sync(vault.unlock, parse_unlock_key(str(document["Key"])))
        logger.info("recovery key received from=%s", node.name_of(manager))
        others.cancel()
