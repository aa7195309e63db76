"""What the prunes have in common: the filters until=, label= and label!=, and the last event."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress

from swarmlet.api.http.call import Call
from swarmlet.api.http.filters import Filters, matches_labels, parse_filters
from swarmlet.docker.times import parse_timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.http.exchange import ApiError, Query
from swarmlet.util.numerals import parse_duration

PRUNE_FILTERS = ("label", "label!", "until")


def read_prune_filters(query: Query, *more: str) -> Filters:
    """Return the filters of a prune, which may have *more*. Raises ApiError, also with no rows."""
    filters = parse_filters(query, (*PRUNE_FILTERS, *more))
    for text in filters.get("until", ()):
        parse_until(text, time.time())
    return filters


def may_prune(filters: Filters, labels: Mapping[str, str], created_at: float) -> bool:
    """Whether something unused with *labels* is meant. Raises ApiError."""
    for text in filters.get("until", ()):
        if created_at > parse_until(text, time.time()):
            return False
    unwanted = filters.get("label!", ())
    if unwanted and all(matches_labels({"label": (text,)}, "label", labels) for text in unwanted):
        return False
    return matches_labels(filters, "label", labels)


def parse_until(text: str, now: float) -> float:
    """A time, or how long ago: `24h`, `-1h`, `2026-01-02T03:04:05`, seconds since 1970.

    As with Docker, a time without a zone is of the daemon's.
    """
    if text[-1:].isalpha():  # 0 is a time
        with suppress(ValueError):
            ago = parse_duration(text.removeprefix("-")) / 1e9
            return now + ago if text.startswith("-") else now - ago
    try:
        return parse_timestamp(text, "until", zone=None)
    except SpecError as exc:
        raise ApiError(400, str(exc)) from None


def tell_prune(call: Call, kind: str, freed: int) -> None:
    """Send the event that Docker ends a prune with."""
    call.node.events.tell(kind, "prune", "", {"reclaimed": str(freed)})
