"""Documents with one field, or a few, that hold what nobody would write.

A base document is first completed: whatever field its converter asks for is there, if only as null,
so that no field is forgotten when one is added. Then fields get values of the wrong type, empty,
huge, negative and odd ones, drawn from a seed.
"""

from __future__ import annotations

import copy
import random
import re
from collections.abc import Callable, Iterator
from typing import Any, TypeAlias

import pytest

from swarmlet.fields.reader import Fields

#: Where a value is: keys of objects and positions in lists.
Place: TypeAlias = tuple[str | int, ...]

TEXTS = (
    "", " ", "x", "0", "1", "-1", "1e9", "é", "\0", "a\0b", "\n", "a\nb", "\t", "\ud800", "\x7f",
    ".", "..", "/", "//", "/a/../../b", "/a//b", "a" * 64, "a" * 300, "a" * 100_000, "a b", "a=b",
    "=", "=a", "a=", ":", "a:b", "a:b:c:d", "80/tcp", "80-70/udp", "{{.Node.Hostname}}", "{{", "}}",
    "{{.Nobody}}", "%s", "$(id)", "`id`", "'", '"', "\\", "--help", "*", "true", "none", "host",
    "bridge", "default", "unconfined", "10.0.0.0/8", "0.0.0.0/0", "255.255.255.255", "::1", "1.2.3",
    "127.0.0.1", "224.0.0.1", "10.128.0.0/29", "1" * 5000, "SIGKILL", "SIGNOPE", "99", "[]", "{}",
    "null", "\u202eabc", "😀", "node.role==manager", "node.id!=", "1s", "1h1m", "²", "ro", "rw,Z",
)  # fmt: skip
NUMBERS = (
    0, 1, -1, 2, 3, 7, 80, 511, 65_535, 65_536, 10_001, 2**31 - 1, 2**31, 2**32, 2**53 + 1, 2**62,
    2**63 - 1, 2**63, -(2**63), -(2**63) - 1, 2**64, 10**40, 0.5, -0.5, 1.0, 1e308, 1e-308, 1e18,
)  # fmt: skip
OTHERS: tuple[Any, ...] = (
    None, True, False, [], [None], [0], [""], ["x"], [[]], [{}], ["x", "x"], [1, "a"], {},
    {"": ""}, {"a": None}, {"a": {}}, {"a": "b"}, {"a": 1}, {"a\0": "b"}, {"a" * 300: "b"},
    {"80/tcp": {}}, {"80/tcp": [{}]}, ["a"] * 2000, {str(n): "" for n in range(2000)},
)  # fmt: skip
ODD = (*TEXTS, *NUMBERS, *OTHERS)

#: Objects with so much in them that their name says nothing.
GROUPS = {"TaskTemplate", "ContainerSpec", "HostConfig", "Spec"}
#: Fields that refusals speak of in other words.
ALIKE = {"Source": "volume", "Command": "args", "IPRange": "ip range"}
#: Parts of names that are in many of them.
VAGUE = {"add", "config", "mode", "options", "name", "type", "host"}


def values_in(document: Any, place: Place = ()) -> Iterator[tuple[Place, Any]]:
    """Every value at any depth, with its place."""
    if place:
        yield place, document
    items: Any = ()
    if isinstance(document, dict):
        items = document.items()
    elif isinstance(document, list):
        items = enumerate(document)
    for key, value in items:
        yield from values_in(value, (*place, key))


def put(document: Any, place: Place, value: Any) -> None:
    for key in place[:-1]:
        document = document[key]
    document[place[-1]] = value


def asked_of(document: Any, read: Callable[[Any], object]) -> list[tuple[str, str]]:
    """The fields that *read* asks for in *document*: the path of an object, and a name."""
    asked: list[tuple[str, str]] = []
    whole = Fields.take

    def take(self: Fields, name: str) -> Any:
        asked.append((self.path, name))
        return whole(self, name)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Fields, "take", take)
        read(copy.deepcopy(document))
    return asked


def completed(document: Any, read: Callable[[Any], object]) -> Any:
    """Return *document* with null for each field that *read* asks for and it has not."""
    full = copy.deepcopy(document)
    for path, name in asked_of(document, read):
        target = full
        for key in re.findall(r"[^.\[\]]+", path):
            target = target[int(key)] if isinstance(target, list) else target.get(key)
            if target is None:  # a part of the document that is left out as a whole
                break
        else:
            target.setdefault(name, None)
    return full


def mutations(
    document: Any, rng: random.Random, count: int
) -> Iterator[tuple[Any, dict[Place, Any]]]:
    """Yield *count* variants of *document*, or all for 0, each with what was put where."""
    usual = dict(values_in(document))
    everywhere = list(usual)
    if not count:
        for place in everywhere:
            for value in ODD:
                yield _variant(document, {place: value})
        return
    for _ in range(count):
        place = rng.choice(everywhere)
        places = {place: _odd_value(usual[place], rng)}
        if rng.random() < 0.2:
            place = rng.choice(everywhere)
            if not any(place[: len(p)] == p or p[: len(place)] == place for p in places):
                places[place] = _odd_value(usual[place], rng)
        yield _variant(document, places)


def _odd_value(usual: Any, rng: random.Random) -> Any:
    """Mostly one of the right type: others are refused at once."""
    alike = [value for value in ODD if type(value) is type(usual)]
    return rng.choice(alike if alike and rng.random() < 0.7 else ODD)


def _variant(document: Any, places: dict[Place, Any]) -> tuple[Any, dict[Place, Any]]:
    variant = copy.deepcopy(document)
    for place, value in places.items():
        put(variant, place, copy.deepcopy(value))
    return variant, places


def names_one_of(message: str, places: dict[Place, Any]) -> bool:
    """Whether a refusal says what is wrong: the field, in Docker's words or ours, or its value."""
    said = message.lower()
    names = {key for place in places for key in place[-4:-1] if isinstance(key, str)} - GROUPS
    names |= {str(place[-1]) for place in places}
    parts = {word.lower() for name in names for word in re.findall(r"[A-Z]*[a-z0-9]+|[A-Z]+", name)}
    words = {word.rstrip("s") for word in parts - VAGUE if len(word) > 2}
    words |= {name.lower() for name in names}
    words |= {alike for name, alike in ALIKE.items() if name in names}
    values = {str(text).lower() for value in places.values() for text in _texts_in(value)}
    return any(word in said for word in words) or any(
        repr(value) in said or (2 < len(value) < 60 and value in said) for value in values
    )


def _texts_in(value: Any) -> Iterator[str]:
    if isinstance(value, dict | list):
        for item in value:
            yield from _texts_in(item)
    elif isinstance(value, str):
        yield value
    elif value is None:  # in a list it is the empty text
        yield ""
