"""The functions of Go's templates, and those that Docker's client adds. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

from swarmlet.docker.printf import CHARACTERS_MAX, as_text, printf

IN_PAGES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;", "'": "&#39;"})


def _json(value: Any) -> str:
    return json.dumps(_data_of(value), ensure_ascii=False, separators=(",", ":"))


def _data_of(value: Any) -> Any:
    """A row's functions are no part of what it shows."""
    if isinstance(value, Mapping):
        return {key: _data_of(each) for key, each in value.items() if not callable(each)}
    return [_data_of(each) for each in value] if isinstance(value, list) else value


def _truncate(value: Any, length: int) -> str:
    return as_text(value)[:length]


def _index(value: Any, *keys: Any) -> Any:
    for key in keys:
        if value is None and isinstance(key, str):
            value = {}  # JSON has null for a map that Go never filled
        value = value.get(key, "") if isinstance(value, Mapping) else value[key]
    return value


def _slice(value: Any, first: int = 0, end: int | None = None) -> Any:
    end = len(value) if end is None else end
    if not 0 <= first <= end <= len(value):
        raise ValueError(f"{first} to {end} is not within the {len(value)} that there are")
    return value[first:end]


def _pad(value: Any, before: int, behind: int) -> str:
    text = as_text(value)
    return f"{' ' * before}{text}{' ' * behind}" if text else ""


def _print(*values: Any) -> str:
    """A blank stands between two values of which neither is a text."""
    made = [as_text(value) for value in values[:1]]
    for before, value in pairwise(values):
        made += ("" if isinstance(before, str) or isinstance(value, str) else " ", as_text(value))
    return "".join(made)


def _title(value: Any) -> str:
    return re.sub(r"\b\w", lambda first: first[0].upper(), as_text(value))


def _urlquery(*values: Any) -> str:
    from urllib.parse import quote_plus  # few templates need it

    return quote_plus(_print(*values), errors="surrogateescape")


def _first(*values: Any, wanted: bool) -> Any:
    """The first that is true, or with *wanted* false the first that is not; else the last."""
    return next((value for value in values if bool(value) is wanted), values[-1])


def join(texts: Sequence[str], separator: str) -> str:
    if len(separator) * len(texts) > CHARACTERS_MAX:
        raise ValueError("the result is too long")
    return separator.join(texts)


def _js(*values: Any) -> str:
    def escaped(sign: str) -> str:
        if sign in "\\'\"":
            return f"\\{sign}"
        return sign if sign.isprintable() and sign not in "<>&=" else f"\\u{ord(sign):04X}"

    return "".join(map(escaped, _print(*values)))


#: As Callable[..., Any], mypy cannot infer the lambdas of this table.
FUNCTIONS: dict[str, Any] = {
    "and": lambda *values: _first(*values, wanted=False),
    "or": lambda *values: _first(*values, wanted=True),
    "ge": lambda left, right: left >= right,
    "gt": lambda left, right: left > right,
    "le": lambda left, right: left <= right,
    "lt": lambda left, right: left < right,
    "printf": printf,
    "eq": lambda left, *rights: any(left == right for right in rights),
    "html": lambda *values: _print(*values).translate(IN_PAGES),
    "index": _index,
    "join": lambda items, separator: join([as_text(item) for item in items or ()], separator),
    "js": _js,
    "json": _json,
    "len": lambda value: 0 if value is None else len(value),
    "lower": lambda value: as_text(value).lower(),
    "ne": lambda left, right: left != right,
    "not": lambda value: not value,
    "pad": _pad,
    "print": _print,
    "println": lambda *values: " ".join(as_text(value) for value in values) + "\n",
    "slice": _slice,
    "split": lambda text, separator: text.split(separator),
    "title": _title,
    "truncate": _truncate,
    "upper": lambda value: as_text(value).upper(),
    "urlquery": _urlquery,
}
