"""Room for requests under way, shared so that a service that hangs leaves some to others. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

#: A service leaves room for one request of others for every so many of its own.
OWN_PER_SPARE = 5


class Room:
    def __init__(self, most: int) -> None:
        self._most = most
        self._under_way: Counter[str] = Counter()

    def why_full(self, service: str) -> str:
        """Return "" if *service* may have one more."""
        own, total = self._under_way[service], self._under_way.total()
        if own < OWN_PER_SPARE * (self._most - total):
            return ""
        return f"{total} requests are under way already, {own} for {service[:70]}; try again later"

    @contextmanager
    def taken(self, service: str) -> Iterator[None]:
        self._under_way[service] += 1
        try:
            yield
        finally:
            self._under_way[service] -= 1
            if not self._under_way[service]:
                del self._under_way[service]
