"""Exchanges of tables: when, with whom, how many at a time, and what each side says.

Pure. One runs in every period, and one soon after each join, death and farewell: a rumour that was
lost would else wait for the next period (memberlist's push/pull has that tail).
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from swarmlet.swim.antientropy import bucket_count, differing, frames, size_of_frame
from swarmlet.swim.config import HANDSHAKE_BYTES, Config, ticks
from swarmlet.swim.dissemination import Budget
from swarmlet.swim.events import OpenSync
from swarmlet.swim.membership import Membership
from swarmlet.swim.messages import DIGEST_BYTES, Record, State, SyncDigest, SyncRecords
from swarmlet.swim.userevents import UserEvents

#: Exchanges of ours that may run at a time.
RUNNING_MAX = 3
#: Ticks after a join at which the new table is compared again: what was told to the seed
#: meanwhile may have missed us.
AFTER_JOIN = (ticks(1), ticks(5))


class Exchanges:
    def __init__(
        self,
        *,
        membership: Membership,
        user_events: UserEvents,
        budget: Budget,
        config: Config,
        rng: random.Random,
    ) -> None:
        self._membership = membership
        self._user_events = user_events
        self._budget = budget
        self._config = config
        self._rng = rng
        self._running = 0
        self._due = [rng.randint(1, config.sync_period)]
        self._opened_at = -config.sync_extra

    def configure(self, config: Config) -> None:
        self._config = config
        latest = self._membership.now + config.sync_period
        self._due = [min(due, latest) for due in self._due]

    # When, and with whom.

    def tick(self) -> list[OpenSync]:
        now = self._membership.now
        if not any(due <= now for due in self._due):
            return []
        self._due = [due for due in self._due if due > now]
        table = self._membership.table
        if not self._due:
            period = self._config.sync_ticks(table.live)
            # A tenth of jitter keeps members that started together apart.
            self._due = [now + period + self._rng.randint(0, period // 10)]
        peers = table.sample(self._rng, 1, lambda record: record.state is State.ALIVE)
        return [OpenSync(peer.member, peer.address) for peer in peers]

    def waits(self) -> list[int]:
        """Return in how many ticks each thing that waits is due."""
        return [due - self._membership.now for due in self._due]

    def soon(self) -> None:
        """Have one extra exchange: a member joined or died."""
        now, extra = self._membership.now, self._config.sync_extra
        self._plan(max(now + self._rng.randint(0, extra), self._opened_at + extra))

    def joined(self) -> None:
        self._due += [self._membership.now + after for after in AFTER_JOIN]

    def _plan(self, due: int) -> None:
        if not any(planned <= due for planned in self._due):
            self._due.append(due)

    # How many.

    def admit(self) -> bool:
        """Count one exchange more, if there may be one; if only bytes are missing, plan it."""
        if self._running >= RUNNING_MAX:
            return False
        wait = self._budget.ticks_in_debt
        if wait:
            self._plan(self._membership.now + wait)
            return False
        self._budget.owe(HANDSHAKE_BYTES + size_of_frame(self.digest()))
        self._running += 1
        self._opened_at = self._membership.now
        return True

    def ended(self) -> None:
        self._running -= 1

    # What is said.

    def digest(self) -> SyncDigest:
        """Return the message that opens an exchange of ours."""
        table = self._membership.table
        own = self._membership.to_record(self._membership.own)
        return SyncDigest(own, table.digests(bucket_count(len(table))))

    def answer(self, digest: SyncDigest) -> Iterator[SyncRecords]:
        """Return our side of the exchange that *digest* opens."""
        count = len(digest.digests) // DIGEST_BYTES
        buckets = differing(self._membership.table.digests(count), digest.digests)
        return frames(self._records(buckets, count), buckets, self._user_events.clock)

    def rest(self, digest: SyncDigest, buckets: bytes) -> Iterator[SyncRecords]:
        """Return our records in the *buckets* that the answer to *digest* named."""
        return frames(self._records(buckets, len(digest.digests) // DIGEST_BYTES))

    def _records(self, buckets: bytes, count: int) -> list[Record]:
        held = self._membership.table.in_buckets(buckets, count)
        return [self._membership.to_record(record) for record in held]
