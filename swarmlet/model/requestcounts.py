"""What the ingress counts of one service's requests, and tells its daemon. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from typing import Any, Final

#: The upper bounds of the histogram, in seconds.
BUCKETS: Final = 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0
CLASSES: Final = "1xx", "2xx", "3xx", "4xx", "5xx"
#: Seconds over which errors are counted: for a busy service, and for one with few requests.
WINDOWS: Final = 30, 300
#: Seconds within which the counts of RecentErrors are added up.
STEP_SECONDS: Final = 5.0


class RequestCounts:
    __slots__ = "buckets", "classes", "seconds"

    def __init__(self) -> None:
        self.classes = [0] * len(CLASSES)
        self.buckets = [0] * (len(BUCKETS) + 1)  # not cumulative; the last one has no bound
        self.seconds = 0.0

    def add(self, status: int, seconds: float) -> None:
        """A client that left without an answer has *status* 0, and counts as nginx's 499 does."""
        self.classes[3 if status < 100 else 4 if status >= 500 else status // 100 - 1] += 1
        self.buckets[bisect_left(BUCKETS, seconds)] += 1
        self.seconds += seconds

    def write(self) -> list[float]:
        return [*self.classes, *self.buckets, self.seconds]

    @classmethod
    def read(cls, document: Any) -> RequestCounts:
        """Raises ValueError, TypeError."""
        counts = cls()
        *numbers, seconds = document
        if len(numbers) != len(counts.classes) + len(counts.buckets):
            raise ValueError("these are not counts of requests")
        counts.classes = list(map(int, numbers[: len(CLASSES)]))
        counts.buckets = list(map(int, numbers[len(CLASSES) :]))
        counts.seconds = float(seconds)
        return counts


class RecentErrors:
    """How many of a service's latest requests were answered with 5xx."""

    __slots__ = "_steps", "_totals"

    def __init__(self, counts: RequestCounts) -> None:
        """*counts* are of an unknown time: the ingress may be older than its daemon."""
        self._totals = sum(counts.classes), counts.classes[-1]
        self._steps: deque[tuple[float, int, int]] = deque(maxlen=int(WINDOWS[-1] / STEP_SECONDS))

    def update(self, counts: RequestCounts, now: float) -> None:
        before, self._totals = self._totals, (sum(counts.classes), counts.classes[-1])
        is_same_step = self._steps and now - self._steps[-1][0] < STEP_SECONDS
        at, requests, errors = self._steps.pop() if is_same_step else (now, 0, 0)
        requests, errors = (
            requests + self._totals[0] - before[0],
            errors + self._totals[1] - before[1],
        )
        self._steps.append((at, requests, errors))

    def windows(self, now: float) -> list[tuple[int, int]]:
        """The requests and the errors within each of WINDOWS."""
        within = ([step for step in self._steps if now - step[0] < seconds] for seconds in WINDOWS)
        return [
            (sum(step[1] for step in steps), sum(step[2] for step in steps)) for steps in within
        ]
