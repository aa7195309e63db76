"""The deployments that one leader carries out, and what their callers are shown of them.

None of it is stored. A deployment becomes a revision (stacks.py) only at its first change, so one
that is refused or changes nothing writes nothing. The next leader takes up those whose revisions
are unfinished and have their submissions.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import trio

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import Conflicting
from swarmlet.model import DeployState, StackRevision, Table
from swarmlet.model.users import Caller, UserRole, Via
from swarmlet.util.waiting import Notifier

#: Deployments under way, and the compressed bytes of their submissions together.
RUNNING_MAX, BYTES_MAX = 64, 128 << 20
#: Ended ones whose callers can still read their outcome, and the events that each keeps.
ENDED_MAX, EVENTS_MAX = 64, 5000
#: Seconds after its last question until a caller counts as gone.
CALLER_SECONDS: Final = 4.0


class Deployment:
    """*submission* is empty for a rollback, and *number* is 0 until it has a revision."""

    def __init__(
        self, stack: str, id_: str, submission: bytes, author: Caller | None, number: int = 0
    ) -> None:
        self.stack, self.id, self.submission = stack, id_, submission
        self.author, self.number = author, number
        #: Only the leader's process gets it. Calls that carry it count as the author's.
        self.token = secrets.token_hex(16)
        self.attempt = 1
        #: Whether all is changed, so that only the verdict remains.
        self.is_applied = False
        self.is_detached = False
        #: One that changes nothing has a revision, too, if the last one was not seen to work.
        self.has_changed = bool(number)
        #: Why it is to end early: one of the reasons in model/stacks.py.
        self.stop = ""
        self.outcome: Mapping[str, Any] | None = None
        self.asked_at = 0.0
        self.changed = Notifier()
        self._events: deque[Any] = deque(maxlen=EVENTS_MAX)
        self._count = 0
        self._epoch = secrets.token_hex(4)

    def add_events(self, events: Sequence[Any]) -> None:
        self._events += events
        self._count += len(events)
        self.has_changed |= any(isinstance(one, dict) and "Change" in one for one in events)
        self.changed.ring()

    @property
    def cursor(self) -> str:
        return f"{self._epoch}.{self._count}"

    def events_since(self, cursor: str) -> list[Any]:
        """All of them for a cursor of another leader."""
        epoch, _, count = cursor.partition(".")
        seen = int(count) if epoch == self._epoch and count.isdecimal() and len(count) < 10 else 0
        return list(self._events)[max(0, len(self._events) - (self._count - seen)) :]

    @property
    def has_caller(self) -> bool:
        is_recent = trio.current_time() - self.asked_at < CALLER_SECONDS
        return is_recent and not (self.is_detached and self.is_applied)


def id_of(row: StackRevision) -> str:
    return row.deployment or str(row.number)


def is_resumable(row: StackRevision) -> bool:
    """Whether any leader can carry the revision to its end."""
    return row.state is DeployState.DEPLOYING and bool(row.submission or row.restores is not None)


class Deployments:
    def __init__(self) -> None:
        self._all: dict[tuple[str, str], Deployment] = {}
        #: Notified when the leader's process has one more to begin.
        self.added = Notifier()

    def find(self, stack: str, id_: str) -> Deployment | None:
        return self._all.get((stack, id_))

    def running(self, stack: str = "") -> Iterator[Deployment]:
        found = (one for one in self._all.values() if one.outcome is None)
        return (one for one in found if stack in ("", one.stack))

    def with_token(self, token: str) -> Deployment | None:
        return next((one for one in self.running() if one.token == token), None) if token else None

    def submit(self, new: Deployment) -> None:
        """Raises Conflicting."""
        sizes = [len(one.submission) for one in (*self.running(), new)]
        if len(sizes) > RUNNING_MAX or sum(sizes) > BYTES_MAX:
            raise Conflicting("too many stacks are being deployed; try again when one has ended")
        new.asked_at = trio.current_time()
        self._add(new)

    def resume(self, state: ClusterState) -> None:
        """Take up the rollbacks, and the deployments that an earlier leader has begun."""
        for row in filter(is_resumable, state.rows(Table.STACK_REVISION).values()):
            if (known := self.find(row.stack, id_of(row))) is None or known.outcome is not None:
                self._add(
                    Deployment(row.stack, id_of(row), row.submission, _author_of(row), row.number)
                )
            else:
                known.number = row.number

    def try_again(self, deployment: Deployment) -> None:
        deployment.attempt += 1
        self.added.ring()

    def end(self, deployment: Deployment, outcome: Mapping[str, Any]) -> None:
        deployment.outcome, deployment.submission = outcome, b""
        deployment.changed.ring()
        ended = [key for key, one in self._all.items() if one.outcome is not None]
        for key in ended[:-ENDED_MAX]:
            if self._all[key] is not deployment:
                del self._all[key]

    def _add(self, new: Deployment) -> None:
        self._all[new.stack, new.id] = new
        self.added.ring()


def _author_of(row: StackRevision) -> Caller | None:
    return Caller(row.by, UserRole.ADMIN, Via(row.via), row.detail) if row.via in Via else None
