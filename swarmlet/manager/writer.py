"""Writes a user's change against the newest state, and only once if the request is repeated.

A change carries the id of the request that asked for it into the state, with what was made, in one
entry (Raft thesis, section 6.3). So the next leader knows whether an earlier try was carried
out, though its answer was lost. The oldest requests are forgotten by the changes that come after,
so that nothing is ever written for that alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias

from swarmlet.cluster.state import CHANGE_BYTES_MAX, ClusterState, Draft
from swarmlet.cluster.store import ChangeConflict, ChangeTooLarge, NotLeader, OutcomeUnknown
from swarmlet.manager import diskspace, levels
from swarmlet.manager.errors import (
    Conflicting,
    ControlError,
    Exhausted,
    TooLarge,
    Unavailable,
    Unclear,
)
from swarmlet.manager.leadership import Leadership
from swarmlet.model import Request, Table
from swarmlet.model.objects import SINCE

#: How often a writer that was not first computes its change again.
ATTEMPTS_MAX = 5
#: Requests that are remembered, and seconds for which they are: no try comes that much later.
REQUESTS_MAX: Final = 1000
REQUEST_LIFE: Final = 900.0
#: Requests that one change forgets: it must fit into an entry.
FORGOTTEN_MAX: Final = 8

#: Gets the draft of a user's change and the time, and adds the entries of the history to it.
Recorder: TypeAlias = Callable[[Draft, float], None]


class Unchanged(Exception):
    """A write has found that *row* is as it should be. Nothing goes into the log then."""

    def __init__(self, row: Any) -> None:
        self.row = row


class Writer:
    """Writes in one term of leadership; with a *request*, the one change that it asks for."""

    def __init__(
        self, leadership: Leadership, request: str = "", record: Recorder | None = None
    ) -> None:
        self._leadership = leadership
        self._request = request
        self._record = record

    def skip_history(self) -> None:
        """The change is a program's reaction to load, and nothing that a user has decided."""
        self._record = None

    def find_made(self, *, repeated: bool, after: int = 0) -> str | None:
        """Return what an earlier try of the request made, None if there was none.

        *repeated*: one was sent, and its outcome is not known.
        *after*: an index of the log that was committed before the first try; 0 if none is known.

        Raises:
            Unclear: so many requests came since that it may have been forgotten.
        """
        requests = self._leadership.store.state.rows(Table.REQUEST)
        if found := requests.get(self._request):
            made: str = found.made
            return made
        if repeated and len(requests) >= REQUESTS_MAX:
            # Requests are forgotten in the order of the log: all after this one are still here.
            oldest = min(requests.values(), key=lambda request: request.version)
            if oldest.version > after and oldest.created_at > self._leadership.now() - REQUEST_LIFE:
                raise Unclear("the change may have been made or not; look before you repeat it")
        return None

    async def write[T](
        self, write: Callable[[ClusterState, Draft], T], *, bytes_max: int = CHANGE_BYTES_MAX
    ) -> tuple[T, int]:
        """Let *write* fill a draft against the state, and commit it; again if it conflicts.

        Returns what *write* did, and the index of the change. What it returns is remembered with
        the request: a text as it is, of an object the id.
        """
        leadership = self._leadership
        for _ in range(ATTEMPTS_MAX):
            async with leadership.writing:
                try:
                    # Else what is made now would count as older than what was made before.
                    await leadership.follow_time()
                    state = leadership.store.state
                    if self._request in state.rows(Table.REQUEST):
                        raise ControlError("another try of the same request was carried out first")
                    draft = Draft(state)
                    result = write(state, draft)
                    levels.check_tables(state, draft)
                    self._check_room(draft)
                    if self._record and levels.has(state, SINCE[Table.HISTORY]):
                        self._record(draft, leadership.now())
                    if self._request:
                        self._remember(state, draft, result)
                    return result, await leadership.commit(draft, bytes_max=bytes_max)
                except Unchanged as found:
                    return found.row, found.row.version
                except ChangeConflict:
                    continue
                except ChangeTooLarge as exc:
                    raise TooLarge(str(exc)) from exc
                except Exhausted as exc:
                    raise Conflicting(str(exc)) from exc
                except NotLeader as exc:
                    raise Unavailable(
                        f"the change was not made: {exc}; mend that, or try again in a moment"
                    ) from exc
                except OutcomeUnknown as exc:
                    raise Unclear(
                        f"the change may or may not have been made ({exc}); look before you "
                        "repeat it"
                    ) from exc
        raise Unavailable("others changed the same thing again and again; try again")

    def _check_room(self, draft: Draft) -> None:
        store = self._leadership.store
        full = diskspace.full_disks(self._leadership.view, store.seconds_short_of_space())
        store.overdraft = diskspace.charge(draft, store.overdraft, full) if full else 0

    def _remember(self, state: ClusterState, draft: Draft, result: Any) -> None:
        now = self._leadership.now()
        made = result if isinstance(result, str) else result.id
        draft.put(Request(id=self._request, made=made, created_at=now, updated_at=now))
        remembered = sorted(state.rows(Table.REQUEST).values(), key=lambda row: row.version)
        surplus = len(remembered) + 1 - REQUESTS_MAX
        for number, request in enumerate(remembered[:FORGOTTEN_MAX]):
            if number < surplus or request.created_at <= now - REQUEST_LIFE:
                draft.delete(request)
