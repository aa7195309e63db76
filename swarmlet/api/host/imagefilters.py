"""The filters of `docker images`: which images are listed, and by which of their names. Pure."""

from __future__ import annotations

import string
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import replace
from typing import TypeAlias

from swarmlet.api.calls.exchange import ApiError
from swarmlet.api.calls.filters import Filters, matches_labels, wants_true
from swarmlet.api.host.prunefilters import parse_until
from swarmlet.images.summaries import ImageSummary

Pattern: TypeAlias = Sequence[frozenset[str] | None]

#: The characters of a name that `?` matches.
NO_SLASH = frozenset(string.printable) - {"/"}
NOTHING: frozenset[str] = frozenset()
IMAGE_FILTERS = ("before", "dangling", "label", "reference", "since", "until")


def chooser(
    filters: Filters, created_at: Callable[[str], float], now: float
) -> Callable[[ImageSummary], ImageSummary | None]:
    """Return what gives an image with the names that *filters* mean, or None if they leave it out.

    *created_at* tells when the image of a name or id was made, and raises for one that is not here.
    """
    before = min(
        [created_at(text) for text in filters.get("before", ())]
        + [parse_until(text, now) for text in filters.get("until", ())],
        default=None,
    )
    since = max((created_at(text) for text in filters.get("since", ())), default=None)
    references = set(filters.get("reference", ()))
    patterns = [_read_pattern(text) for text in references if not set(text).isdisjoint("*?[\\")]
    dangling = wants_true(filters, "dangling") if "dangling" in filters else None

    def choose(image: ImageSummary) -> ImageSummary | None:
        if before is not None and image.created_at >= before:
            return None
        if since is not None and image.created_at <= since:
            return None
        if not matches_labels(filters, "label", image.labels):
            return None
        if references:
            # Only these names: a user who pipes the list to `rmi` loses no other.
            image = replace(
                image,
                references=tuple(n for n in image.references if _is_meant(n, patterns, references)),
                repositories=tuple(
                    name
                    for name in image.repositories
                    if _is_meant(name, patterns, references) or image.name_in(name) in references
                ),
            )
            if not (image.references or image.repositories):
                return None
        if dangling is not None and dangling is bool(image.references):
            return None
        return image

    return choose


def newest_first(chosen: Iterable[ImageSummary | None]) -> list[ImageSummary]:
    # A build that adds no layer keeps the time of its base: of those the last to come is first.
    return sorted(filter(None, chosen), key=lambda image: image.created_at)[::-1]


def _is_meant(name: str, patterns: Iterable[Pattern], plain: Container[str] = ()) -> bool:
    """Whether *name* is in *plain* or matches a pattern, with its tag or without, as in Docker."""
    head, colon, tag = name.rpartition(":")
    names = (name, head) if colon and "/" not in tag else (name,)
    return any(text in plain or any(_fits(one, text) for one in patterns) for text in names)


# Go's path.Match, in time that no pattern can stretch.


def _read_pattern(text: str) -> Pattern:
    """Return the characters that may stand at each place; None for `*`. Raises ApiError."""
    rest = list(reversed(text))
    pattern: list[frozenset[str] | None] = []
    try:
        while rest:
            char = rest.pop()
            if char == "*":
                pattern.append(None)
            elif char == "?":
                pattern.append(NO_SLASH)
            elif char == "[":
                pattern.append(_read_group(rest))
            else:
                pattern.append(frozenset(rest.pop() if char == "\\" else char))
    except IndexError:  # it ends in the middle
        raise ApiError(400, f"filters.reference: {text!r}: syntax error in pattern") from None
    return pattern


def _read_group(rest: list[str]) -> frozenset[str]:
    """`a-z]` or `^0-9]`; raises IndexError."""
    if negated := rest[-1] == "^":
        rest.pop()
    members: set[str] = set()
    while rest[-1] != "]" or not members:
        first = last = _read_member(rest)
        if rest[-1] == "-":
            rest.pop()
            last = _read_member(rest)
        members |= {char for char in NO_SLASH if first <= char <= last}
        members.add(first)
    rest.pop()
    return NO_SLASH - members if negated else frozenset(members)


def _read_member(rest: list[str]) -> str:
    char = rest.pop()
    if char in "-]":
        raise IndexError(char)
    return rest.pop() if char == "\\" else char


def _fits(pattern: Pattern, text: str) -> bool:
    at = place = 0
    star, tried = -1, 0  # the last `*`, and where the text behind what it stands for begins
    while at < len(text):
        wanted = pattern[place] if place < len(pattern) else NOTHING
        if wanted is None:
            star, tried = place, at
            place += 1
        elif text[at] in wanted:
            at, place = at + 1, place + 1
        elif star >= 0 and text[tried] != "/":
            tried += 1
            at, place = tried, star + 1
        else:
            return False
    return all(wanted is None for wanted in pattern[place:])
