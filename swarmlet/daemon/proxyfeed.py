"""Tells this node's proxies the routes and the tasks, and hears how far they have followed.

A follower gets a line of JSON with the whole table (proxytable.py) whenever that changes. It
answers with the version up to which it sends nothing more to the tasks that have left. Until then
this node does not report the assignment as applied, so the leader lets those tasks run on
(manager/draining.py). The ingress also sends the counts of its requests.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import trio

from swarmlet.http.exchange import as_json
from swarmlet.model.requestcounts import RecentErrors, RequestCounts
from swarmlet.util.httpstream import FAULTS

#: Seconds between two tables: at least, and so many times what it took to make the last one.
PAUSE_SECONDS, PAUSE_FACTOR = 0.005, 4
#: Of a follower's line.
LINE_BYTES_MAX = 4096
#: Whose requests are counted.
SERVICES_MAX = 1000


class Follower:
    """One proxy. *tell* is called when it has followed further."""

    def __init__(self, name: str, tell: Callable[[], None], *, is_ingress: bool = False) -> None:
        self.name, self._tell, self.is_ingress = name, tell, is_ingress
        #: Why it does not serve; "" if it does, and None until it has said.
        self.error: str | None = None
        self.counts: dict[str, RequestCounts] = {}  # by service
        self.recent: dict[str, RecentErrors] = {}
        self._sent = self._confirmed = 0
        self._unsent: int | None = None  # what was applied before the changes that no table has yet
        self._marks: deque[tuple[int, int]] = deque()  # a version, and what was applied before it

    def note_change(self, applied: int) -> None:
        if self._unsent is None:
            self._unsent = applied

    def limit(self, applied: int) -> int:
        """Return how much of *applied* this follower has applied as well."""
        held = self._marks[0][1] if self._marks else self._unsent
        return applied if held is None else min(applied, held)

    async def serve(
        self,
        stream: trio.abc.Stream,
        look: Callable[[], tuple[dict[str, Any] | None, Callable[[], Awaitable[None]]]],
    ) -> None:
        """Until either side ends. *look* returns the table or None, and a wait for news."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._listen, stream, nursery.cancel_scope)
            last = None
            with suppress(*FAULTS):
                while True:
                    began = trio.current_time()
                    table, wait_changed = look()
                    is_new = table is not None and table != last
                    self._sent += is_new
                    if self._unsent is not None:
                        if not self._marks or self._marks[-1][0] != self._sent:
                            self._marks.append((self._sent, self._unsent))
                        self._unsent = None
                        self._release()
                    line = as_json({**table, "Version": self._sent}) if table and is_new else b""
                    took = trio.current_time() - began
                    if line:
                        last = table
                        await stream.send_all(line + b"\n")
                    await trio.sleep(max(PAUSE_SECONDS, PAUSE_FACTOR * took))
                    await wait_changed()
            nursery.cancel_scope.cancel()

    async def _listen(self, stream: trio.abc.Stream, scope: trio.CancelScope) -> None:
        pending = b""
        with suppress(*FAULTS, ValueError, LookupError, TypeError):
            while len(pending) < LINE_BYTES_MAX and (piece := await stream.receive_some(4096)):
                *lines, pending = (pending + piece).split(b"\n")
                for news in map(json.loads, lines):
                    self._hear(news)
        scope.cancel()

    def _hear(self, news: Any) -> None:
        if "Counts" not in news:
            self._confirmed = int(news["Version"])
            self.error = None if news["Error"] is None else str(news["Error"])
            self._release()
        elif news["Counts"] is None:
            self.counts.pop(news["Service"], None)
            self.recent.pop(news["Service"], None)
        elif len(self.counts) < SERVICES_MAX or news["Service"] in self.counts:
            service, counts = str(news["Service"]), RequestCounts.read(news["Counts"])
            self.counts[service] = counts
            if service not in self.recent:
                self.recent[service] = RecentErrors(counts)
            self.recent[service].update(counts, trio.current_time())

    def _release(self) -> None:
        if self._marks and self._marks[0][0] <= self._confirmed:
            while self._marks and self._marks[0][0] <= self._confirmed:
                self._marks.popleft()
            self._tell()
