"""The consistency check: the leader compares the digests of the state machines.

Pure. Equal logs make equal states, unless a bug, a bad snapshot or a bad memory is in between; and
then it goes unnoticed until another server leads (etcd 3.5.0 to 3.5.2 had that). So the leader
names in its heartbeats an index that no server has passed yet, every server takes the digest of its
state machine just there, and followers answer with it.

What most voters have is right. A follower that has something else is told so, and takes the
leader's state in place of its own; a leader that has something else lets another one lead. Without
a majority for any digest (of two voters, say) there is no telling which state is right: the leader
only reports it.

Once all have answered for the newest entry there is nothing to compare: an idle cluster is silent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from raft.messages import ServerId
from raft.values import dataclass

#: Heartbeats that a comparison waits for answers. Servers that are away or of an older
#: release give none.
ROUNDS_MAX: Final = 10
#: Heartbeats between two tries to give a server the right state, at most: a few minutes.
PAUSE_MAX: Final = 512


# Traces (trace.py).
@dataclass(frozen=True, slots=True)
class StateDiffers:
    """The state machine of *server* is not what most have at *index*."""

    server: ServerId
    index: int


@dataclass(frozen=True, slots=True)
class StateDisputed:
    """The state machines differ at *index*, and no majority has the same."""

    index: int
    digests: tuple[tuple[ServerId, int], ...]


@dataclass(frozen=True, slots=True)
class StateReplaced:
    """A leader's state has taken the place of the wrong one here."""


class Comparison:
    """What a leader knows of the digests at *index*; one at a time, 0: none is under way."""

    def __init__(self) -> None:
        self.index = 0
        self.settled = 0  # up to here there is nothing to compare any more
        self.digests: dict[ServerId, int] = {}
        #: Whose state is wrong, and the least index of a state that may take its place.
        self.odd: dict[ServerId, int] = {}
        #: Followers that were given one lately: for which index, and in which round of heartbeats.
        self._mended: dict[ServerId, tuple[int, int]] = {}
        self._round = self._began = 0
        #: Until which round a server is given no state, and how often it did not get it.
        self._pauses: dict[ServerId, tuple[int, int]] = {}

    def next_round(self, committed: int) -> bool:
        """Note that heartbeats go out; say if a comparison at *committed* begins with them."""
        self._round += 1
        if self.index and self._round - self._began > ROUNDS_MAX:
            self._settle()
        if self.index or committed <= self.settled:
            return False
        self.index, self.digests, self._began = committed, {}, self._round
        return True

    def admitted(self, server: ServerId, index: int) -> None:
        """*server* says that its state was wrong at *index*; maybe it said so long ago."""
        mended, since = self._mended.get(server, (0, 0))
        if index > mended or self._round - since > ROUNDS_MAX:
            self.odd.setdefault(server, index)

    def may_give(self, server: ServerId) -> bool:
        """Say if the right state may go to *server* now, after tries that have failed."""
        return self._round >= self._pauses.get(server, (0, 0))[0]

    def refused(self, server: ServerId, index: int) -> None:
        """*server* did not get the state: try one from *index* on, later each time.

        An older release may not be able to read it, however often it is sent.
        """
        failures = self._pauses.get(server, (0, 0))[1] + 1
        self._pauses[server] = self._round + min(2**failures, PAUSE_MAX), failures
        self.odd[server] = index

    def mended(self, server: ServerId) -> None:
        """*server* has another state now; compare again, though no entry may have come."""
        self._pauses.pop(server, None)
        self._mended[server] = self.odd.pop(server), self._round
        self.index, self.settled = 0, 0

    def is_asked(self, server: ServerId) -> bool:
        return bool(self.index) and server not in self.digests

    def answer(
        self,
        server: ServerId,
        digest: int,
        *,
        voters: Collection[ServerId],
        asked: Iterable[ServerId],
    ) -> int | None:
        """Take the digest of *server*; return the one that most *voters* have, if there is one.

        *asked* are those whose answers are to be expected.
        """
        self.digests[server] = digest
        given = Counter(self.digests[voter] for voter in voters if voter in self.digests)
        right, count = given.most_common(1)[0] if given else (0, 0)
        found = right if 2 * count > len(voters) else None
        if found is not None:
            for other, theirs in self.digests.items():
                if theirs != found:
                    self.odd[other] = self.index
                else:
                    self.odd.pop(other, None)
        if all(other in self.digests for other in asked):
            self._settle()
        return found

    @property
    def disputed(self) -> bool:
        """The last answers differ."""
        return len(set(self.digests.values())) > 1

    def _settle(self) -> None:
        self.settled, self.index = max(self.settled, self.index), 0
