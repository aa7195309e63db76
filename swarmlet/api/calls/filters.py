"""Docker's `filters=` of list calls: {"name": {"value": true}} or {"name": ["value"]}.

Pure. Values of one filter are alternatives, different filters must all hold.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import TypeAlias

from swarmlet.api.calls.exchange import ApiError, Query
from swarmlet.fields.jsontext import parse_json

Filters: TypeAlias = Mapping[str, tuple[str, ...]]

VALUES_MAX = 1000
YES_NO = frozenset({"1", "true", "0", "false"})
#: Classes such as `[[:digit:]]`, which Go's expressions have and Python's take for some letters.
CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "ascii": r"\x00-\x7f",
    "blank": r"\t ",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r"\t-\r ",
    "upper": "A-Z",
    "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}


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


def matches_pattern(filters: Filters, name: str, *texts: str) -> bool:
    """Whether one of *texts* is, or holds, what the regular expression says, as Docker's names do.

    Only for clients on this host: an expression can be made to take for ever. Raises ApiError.
    """
    if name not in filters:
        return True
    try:
        return any(
            value == text or re.search(_as_python(value), text)
            for value in filters[name]
            for text in texts
        )
    except re.error as exc:
        text = f"filters.{name}: not a regular expression ({exc}); write for example {name}=^web"
        raise ApiError(400, text) from None


def _as_python(pattern: str) -> str:
    return re.sub(r"\[:([a-z]+):\]", lambda match: CLASSES.get(match[1], match[0]), pattern)


def matches_exactly(filters: Filters, name: str, text: str) -> bool:
    return name not in filters or text in filters[name]


def matches_labels(filters: Filters, name: str, labels: Mapping[str, str]) -> bool:
    """Labels are not alternatives: each that was given must be there, `key` or `key=value`."""
    for wanted in filters.get(name, ()):
        key, separator, value = wanted.partition("=")
        if key not in labels or (separator and labels[key] != value):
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
