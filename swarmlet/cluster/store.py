"""Store: the replicated state behind Raft. Readers look at it, writers propose changes to it.

A shell: Raft applies entries here, in order, from one place; readers get the immutable state of
that moment. Nothing else writes.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Iterator
from typing import Protocol

import trio

from raft.machine import Committed, Dropped, Unknown
from raft.messages import ServerId
from swarmlet.cluster.state import (
    SCHEMA,
    STEP_BYTES_MAX,
    Applied,
    Change,
    ClusterState,
    Conflict,
    Verdict,
    apply,
    decode_snapshot_in_steps,
    encode_snapshot,
)
from swarmlet.model import Table
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted

logger = logging.getLogger(__name__)

#: Seconds that a writer waits for a quorum.
PROPOSE_TIMEOUT = 10.0
COMMAND_FORMAT = b"\x01"


class ChangeConflict(Exception):
    """Another change of the same objects came first: look again and compute again."""


class ChangeTooLarge(Exception):
    """It does not fit into an entry of the log; nothing of it was done."""


class NotLeader(Exception):
    """This manager does not lead; *leader* may, if one is known."""

    def __init__(self, reason: str, leader: ServerId | None) -> None:
        super().__init__(reason)
        self.leader = leader


class OutcomeUnknown(Exception):
    """The leader was lost on the way: the change may still come, or never."""


class Log(Protocol):
    """What the store needs of Raft (raft.Replica)."""

    async def propose(
        self,
        command: bytes,
        *,
        timeout: float,  # noqa: ASYNC109 (running out is an outcome)
    ) -> Committed | Dropped | Unknown: ...


class Store:
    """The state as of the last applied entry, and the way to change it."""

    def __init__(self) -> None:
        self._state = ClusterState()
        self._changed = trio.Event()
        self._log: Log | None = None
        self._unsettled: int | None = None  # the term of a change that may yet be applied
        #: Of the objects that were deleted, but for tasks: they are many, and small.
        self.freed_bytes = 0
        #: For how long the log's disk has been nearly full; None if it is not.
        self.seconds_short_of_space: Callable[[], float | None] = lambda: None
        #: Bytes by which changes have grown the state since then (manager/diskspace.py).
        self.overdraft = 0

    # What Raft calls.

    def apply(self, index: int, position: int, term: int, command: bytes) -> Verdict:
        try:
            if command[:1] != COMMAND_FORMAT:
                raise BadMessage(f"command format {command[:1].hex()}")
            change = unpack_untrusted(Change, memoryview(command)[1:])
        except BadMessage as exc:
            # Refused alike on every manager, for the bytes are the same everywhere.
            return Conflict(f"unreadable change: {exc}")
        state, verdict = apply(self._state, change, index=index, entry_term=term)
        if isinstance(verdict, Applied):
            gone = (
                self._state.find(d.table, d.id) for d in change.deletes if d.table is not Table.TASK
            )
            self.freed_bytes += sum(len(pack(row)) for row in gone if row is not None)
        self._adopt(state)
        return verdict

    def digest(self) -> int:
        return self._state.digest

    def snapshot(self) -> Iterator[bytes]:
        return encode_snapshot(self._state)

    def restore(self, index: int, pieces: Iterator[bytes]) -> None:
        for _ in self.restore_in_steps(index, pieces):
            pass

    def restore_in_steps(self, index: int, pieces: Iterator[bytes]) -> Iterator[None]:
        for state in decode_snapshot_in_steps(pieces):
            if state is None:
                yield
            else:
                self._adopt(dataclasses.replace(state, index=index))
        logger.info("state restored index=%d", index)

    # Readers.

    @property
    def state(self) -> ClusterState:
        return self._state

    async def wait_beyond(self, index: int) -> None:
        """Return as soon as the state is newer than *index*."""
        while self._state.index <= index:
            await self._changed.wait()
        await trio.lowlevel.checkpoint()

    # Writers.

    def is_unsettled(self, term: int) -> bool:
        """Whether a change of that *term* may yet be applied, though its writer has given up."""
        return self._unsettled == term

    def attach(
        self, log: Log, seconds_short_of_space: Callable[[], float | None] = lambda: None
    ) -> None:
        self._log = log
        self.seconds_short_of_space = seconds_short_of_space

    async def propose(
        self,
        change: Change,
        *,
        time_limit: float = PROPOSE_TIMEOUT,
        bytes_max: int = STEP_BYTES_MAX,
    ) -> int:
        """Commit *change* and return the index it has; its effect is in the state by then.

        Raises:
            ChangeConflict: a guard failed, or an earlier change came late; nothing of it was done.
            ChangeTooLarge: make the texts in it shorter.
            NotLeader: nothing of it was done.
            OutcomeUnknown: it may have been done, or may yet be.
        """
        command = COMMAND_FORMAT + pack(change)
        if len(command) > bytes_max:
            raise ChangeTooLarge(
                f"the change has {len(command)} bytes, and at most {bytes_max} are allowed: the "
                "environment, the labels or the options in it are too long (an update also keeps "
                "what it replaces); put large things into an image or a volume"
            )
        if change.term == self._unsettled:
            # Both may take the same name, address or slot, which no guard notices. The log keeps
            # its order: after an empty change the state has the earlier one, or never will.
            await self._commit(
                COMMAND_FORMAT + pack(Change(term=change.term)), change.term, time_limit
            )
            self._unsettled = None
            raise ChangeConflict("an earlier change may have come late")
        try:
            return await self._commit(command, change.term, time_limit)
        except OutcomeUnknown, trio.Cancelled:
            self._unsettled = change.term
            raise

    async def _commit(self, command: bytes, term: int, time_limit: float) -> int:
        assert self._log is not None, "no log is attached"
        outcome = await self._log.propose(command, timeout=time_limit)
        match outcome:
            case Committed(result=Applied(index)):
                return index
            case Committed(result=Conflict()) if term and outcome.term != term:
                # To compute it again would not help: its writer belongs to that term.
                raise NotLeader("a new leader was elected meanwhile", None)
            case Committed(result=Conflict(reason)):
                raise ChangeConflict(reason)
            case Dropped():
                raise NotLeader(outcome.reason, outcome.leader)
            case Unknown():
                raise OutcomeUnknown(outcome.reason)
            case _:
                raise AssertionError(f"a store does not answer {outcome!r}")

    def _adopt(self, state: ClusterState) -> None:
        """Make *state* the present one.

        Raises:
            BadMessage: all other managers have a newer release, and may write what this one would
                misunderstand.
        """
        if state.cluster is not None and state.cluster.level > SCHEMA:
            raise BadMessage(f"its records are of level {state.cluster.level}, not {SCHEMA}")
        self._state = state
        self._changed.set()
        self._changed = trio.Event()
