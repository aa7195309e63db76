"""What the ingress counts of one service's requests, and tells its daemon for /metrics. Pure."""

from __future__ import annotations

from bisect import bisect_left
from typing import Any, Final

#: The upper bounds of the histogram, in seconds.
BUCKETS: Final = 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0
CLASSES: Final = "1xx", "2xx", "3xx", "4xx", "5xx"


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
