"""Docker's `filters=` of list calls: {"name": {"value": true}} or {"name": ["value"]}.

Values of one filter are alternatives, different filters must all hold. A regular expression is
matched against the clock (docker/regexps.py).
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Mapping
from typing import TypeAlias

from swarmlet.docker.regexps import BadExpression, matching
from swarmlet.fields.jsontext import parse_json
from swarmlet.http.exchange import ApiError, Query

Filters: TypeAlias = Mapping[str, tuple[str, ...]]

#: The host's networks and the swarm's are listed by one call.
NETWORK_FILTERS = ("dangling", "driver", "id", "label", "name", "scope", "type")

VALUES_MAX = 1000
#: Processor time for all expressions of one filter, while nobody else is served.
PATTERNS_SECONDS_MAX = 1.0
YES_NO = frozenset({"1", "true", "0", "false"})
#: What `stack rm "$UNSET"` asks for. It must not find all stacks.
NAMELESS_STACK = "com.docker.stack.namespace="


def parse_filters(query: Query, known: Iterable[str], *, strict: bool = True) -> Filters:
    """Return those of *query* that are *known*. Raises ApiError for another one, if *strict*."""
    text = query.text("filters")
    if text in ("", "null"):  # Go's word for a map that was never filled
        return {}
    try:
        document = parse_json(text)
    except ValueError:
        raise ApiError(400, "filters: not JSON") from None
    if not isinstance(document, dict):
        raise ApiError(400, 'filters: not an object such as {"name": ["web"]}')
    allowed = sorted(known)
    filters = {}
    for name, values in document.items():
        if name not in allowed:
            if not strict:
                continue
            shown = ", ".join(word for word in allowed if not word.startswith("_"))
            raise ApiError(400, f"invalid filter '{name[:60]}'; known here are {shown}")
        # As with Docker, a filter without values is none.
        if values is not None and (chosen := _values(name, values)):
            filters[name] = chosen
    return filters


def _values(name: str, values: object) -> tuple[str, ...]:
    if isinstance(values, dict):
        # Docker goes by the keys: a prune with {"label": {"a": false}} must not take everything.
        chosen = [key for key, wanted in values.items() if wanted is not False or key not in YES_NO]
    elif isinstance(values, list):
        chosen = values
    else:
        raise ApiError(400, f"filters.{name}: not a list")
    if len(chosen) > VALUES_MAX or not all(isinstance(value, str) for value in chosen):
        raise ApiError(400, f"filters.{name}: not a list of at most {VALUES_MAX} texts")
    return tuple(chosen)


def in_lower_case(filters: Filters, *names: str) -> Filters:
    """Return *filters* with the values of *names* in lower case: Docker takes any."""
    return {
        name: tuple(value.lower() for value in values) if name in names else values
        for name, values in filters.items()
    }


def check_values(filters: Filters, patterns: Mapping[str, str]) -> None:
    """Raise ApiError for a value that nothing can have. *patterns* are regular expressions."""
    for name, pattern in patterns.items():
        for value in filters.get(name, ()):
            if not re.fullmatch(pattern, value):
                raise ApiError(400, f"invalid filter '{name}={value[:40]}'")


def matches_prefix(filters: Filters, name: str, *texts: str) -> bool:
    """Whether one of *texts* begins as the filter says; True without such a filter."""
    if name not in filters:
        return True
    return any(text.startswith(filters[name]) for text in texts)


def with_pattern[T](
    filters: Filters, name: str, rows: list[T], texts_of: Callable[[T], Iterable[str]]
) -> list[T]:
    """Return the *rows* with a text that is, or holds, what the regular expression says, as
    Docker's names do. Raises ApiError."""
    if name not in filters:
        return rows
    texts = {text for row in rows for text in texts_of(row)}
    found = set(filters[name])
    due = time.thread_time() + PATTERNS_SECONDS_MAX
    for expression in filters[name]:
        if time.thread_time() > due:
            raise ApiError(400, f"filters.{name}: so many expressions take too long to match")
        try:
            found |= matching(expression, texts) if texts else set()
        except BadExpression as exc:
            text = f"filters.{name}: {expression[:60]!r} {exc}; write for example {name}=^web"
            raise ApiError(400, text) from None
    return [row for row in rows if not found.isdisjoint(texts_of(row))]


def matches_exactly(filters: Filters, name: str, text: str) -> bool:
    return name not in filters or text in filters[name]


def matches_labels(filters: Filters, name: str, labels: Mapping[str, str]) -> bool:
    """Labels are not alternatives: each that was given must be there, `key` or `key=value`."""
    for wanted in filters.get(name, ()):
        key, separator, value = wanted.partition("=")
        if key not in labels or (separator and labels[key] != value):
            return False
    return True


def matches_swarm_labels(filters: Filters, name: str, labels: Mapping[str, str]) -> bool:
    """As matches_labels(), but in the lists of a swarm Docker reads `key=` as `key`."""
    for wanted in filters.get(name, ()):
        key, _, value = wanted.partition("=")
        if key not in labels or ((value or wanted == NAMELESS_STACK) and labels[key] != value):
            return False
    return True


def wants_true(filters: Filters, name: str) -> bool:
    """Whether the filter is there and says yes. Raises ApiError for one that says neither."""
    if name not in filters:
        return False
    values = set(filters[name])
    if not values <= YES_NO:
        text = ", ".join(sorted(values))[:60]
        raise ApiError(400, f"invalid filter '{name}={text}': write {name}=true or {name}=false")
    return not values.isdisjoint({"1", "true"})
