"""Parses YAML and JSON into a document with line numbers, and writes YAML. Pure.

Plain words are read by YAML 1.2, as Docker's programs do: `yes` and `on` are text, `22:22` is a
port and not 1342, `0644` is octal. A key that stands twice is refused: one of the two is a mistake.
"""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

import yaml

from swarmlet.files.textfiles import NotText, decode, slip_in
from swarmlet.stack.document import Budget, Items, Map, Place, Real, Unreadable, Whole

#: Levels of maps and lists, also by aliases. The schemas of custom resources have about 40.
DEPTH_MAX = 100
TOO_DEEP = f"is nested too deeply: more than {DEPTH_MAX} levels"
#: A longer number is text. Python refuses to print one of thousands of digits.
DIGITS_MAX = 1000
YAML = "tag:yaml.org,2002:"
TRUTH = {"true": True, "false": False}
RESET, OVERRIDE = "!reset", "!override"
#: Between documents of JSON that follow each other without a mark, as kubectl and jq write them.
NEXT = re.compile(r"(?<=\})(\s*\n)(?=\{)")
#: JSON may write an emoji as two escapes, which YAML does not know. Or a backslash, to pass over.
PAIR = re.compile(r"\\\\|\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}")
#: What YAML takes for the end of a line, besides the usual ones.
BREAKS = re.compile("[\x85\u2028\u2029]")


class Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
    """Parses into events; what plain words mean is below."""

    yaml_implicit_resolvers: dict[str, Any] = {}  # noqa: RUF012


for _tag, _pattern, _first in (
    ("bool", r"true|True|TRUE|false|False|FALSE", "tTfF"),
    ("null", r"~|null|Null|NULL|", "~nN\0"),
    ("int", r"[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+", "-+0123456789"),
    ("float", r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", "-+.0123456789"),
    ("merge", r"<<", "<"),
):
    Loader.add_implicit_resolver(
        f"{YAML}{_tag}", re.compile(rf"(?:{_pattern})\Z"), [*_first.replace("\0", ""), ""]
    )


class Dumper(yaml.SafeDumper):
    """Quotes text that PyYAML would write so that it is read as something else.

    That has one of BREAKS, or is a number in YAML 1.2 alone, such as `12e45`.
    """

    def represent_str(self, data: str) -> yaml.ScalarNode:
        others = Loader.yaml_implicit_resolvers.get(data[:1], ())
        style = "'" if any(pattern.match(data) for _, pattern in others) else None
        return self.represent_scalar(f"{YAML}str", data, '"' if BREAKS.search(data) else style)

    def represent_number(self, data: Whole | Real) -> yaml.ScalarNode:
        """As it was written. With the tag that PyYAML would guess, it writes no tag or quotes."""
        tag = self.resolve(yaml.ScalarNode, data.text, (True, False))
        return self.represent_scalar(tag, data.text)


Dumper.add_representer(str, Dumper.represent_str)
Dumper.add_representer(Whole, Dumper.represent_number)
Dumper.add_representer(Real, Dumper.represent_number)


def write_documents(*documents: Any) -> str:
    text: str = yaml.dump_all(documents, Dumper=Dumper, sort_keys=False, allow_unicode=True)
    return text


def _join_pair(found: re.Match[str]) -> str:
    return found[0] if found[0] == "\\\\" else str(json.loads(f'"{found[0]}"'))


def read_documents(
    data: bytes, file: str, budget: Budget | None = None, *, later_key_wins: bool = False
) -> list[Any]:
    """The documents of a file, but for empty ones. Raises Unreadable.

    Files that are kept in memory together share a *budget*. With *later_key_wins* a key may stand
    twice in a map, as it may for kubectl.
    """
    try:
        text = decode(data)
    except NotText as exc:
        raise Unreadable(Place(file, exc.line), str(exc)) from None
    if text.lstrip().startswith("{"):
        text = PAIR.sub(_join_pair, NEXT.sub(r"\1--- ", text))
    try:
        trees = _Reader(text, file, budget or Budget(), later_key_wins).documents()
    except yaml.MarkedYAMLError as exc:
        mark = exc.problem_mark or exc.context_mark
        line = mark.line + 1 if mark else 0
        line, reason = _explain(exc, text, line)
        raise Unreadable(Place(file, line), reason) from None
    except yaml.reader.ReaderError as exc:
        line = text.count("\n", 0, exc.position) + 1 if isinstance(exc.position, int) else 0
        reason = f"has the character {exc.character!r}, which YAML does not allow"
        raise Unreadable(Place(file, line), reason) from None
    return [tree for tree in trees if tree is not None]


def _explain(exc: yaml.MarkedYAMLError, text: str, line: int) -> tuple[int, str]:
    """The line that is wrong, which may be the one before, and what is wrong with it."""
    for number, one in enumerate(text.split("\n")[max(line - 2, 0) : line], max(line - 1, 1)):
        if "\t" in one[: len(one) - len(one.lstrip())]:
            return number, "is indented with a tab; YAML takes blanks only"
        if slip := slip_in(one):
            return number, slip
    problem = " ".join(filter(None, (exc.context, exc.problem)))
    if "maximum nesting depth" in problem:  # the parser reads ahead, and has a limit of its own
        return line, TOO_DEEP
    if "mapping values are not allowed" in problem:
        return (
            line,
            "has a colon too many; check the indentation, and put a text with ': ' in quotes",
        )
    return line, f"is not YAML: {problem}"


class _Node(NamedTuple):
    """A value, with what is needed when an alias or a key refers to it."""

    value: Any
    place: Place
    tag: str | None
    #: How a scalar is written; None for a map or a list.
    text: str | None = None
    #: The levels of maps and lists in it.
    height: int = 0


class _Reader:
    """Builds values from the parser's events, so that a limit stops it before it has read on.

    An alias is the same object as its anchor, but counts as often as it stands.
    """

    def __init__(self, text: str, file: str, budget: Budget, later_key_wins: bool) -> None:
        self._parser = Loader(text)
        self._file = file
        self._budget = budget
        self._later_key_wins = later_key_wins
        #: Each anchor's node, values and characters; None while it is still being read.
        self._anchors: dict[str, tuple[_Node, int, int] | None] = {}

    def documents(self) -> list[Any]:
        found = []
        while (event := self._parser.get_event()) is not None:
            if isinstance(event, yaml.DocumentStartEvent):
                self._anchors.clear()
                found.append(self._read(0).value)
        return found

    def _read(self, depth: int) -> _Node:
        event, budget = self._parser.get_event(), self._budget
        place = Place(self._file, event.start_mark.line + 1)
        if isinstance(event, yaml.AliasEvent):
            return self._alias(str(event.anchor), place, depth)
        values, characters = budget.values, budget.characters
        if event.anchor:
            self._anchors[event.anchor] = None
        if isinstance(event, yaml.ScalarEvent):
            budget.spend(place, 1, len(event.value))
            node = self._scalar(event, place)
        else:
            budget.spend(place, 1)
            _check_depth(depth + 1, place)
            is_map = isinstance(event, yaml.MappingStartEvent)
            if event.tag not in (None, "!", YAML + ("map" if is_map else "seq"), RESET, OVERRIDE):
                raise Unreadable(place, "this tag is not known; put a text with ! first in quotes")
            value, height = self._map(place, depth + 1) if is_map else self._items(place, depth + 1)
            self._parser.get_event()  # its end
            node = _Node(value, place, event.tag, height=height + 1)
        if event.anchor:
            size = budget.values - values, budget.characters - characters
            self._anchors[event.anchor] = node, *size
        return node

    def _alias(self, name: str, place: Place, depth: int) -> _Node:
        if name not in self._anchors:
            raise Unreadable(
                place, "this alias has no anchor before it; put a text with * first in quotes"
            )
        if (anchor := self._anchors[name]) is None:
            raise Unreadable(place, "contains itself by an alias")
        node, values, characters = anchor
        self._budget.spend(place, values, characters)
        _check_depth(depth + node.height, place)
        return node

    def _items(self, place: Place, depth: int) -> tuple[Items, int]:
        items, height = Items(place=place), 0
        while not self._parser.check_event(yaml.SequenceEndEvent):
            node = self._read(depth)
            height = max(height, node.height)
            if node.tag != RESET:
                items.add(node.value, node.place)
        return items, height

    def _map(self, place: Place, depth: int) -> tuple[Map, int]:
        made, height = Map(place=place), 0
        merged: list[Map] = []
        cleared: set[str] = set()
        while not self._parser.check_event(yaml.MappingEndEvent):
            key = self._read(depth)
            if key.text is None:
                raise Unreadable(key.place, "a key must be one word; is there a { } too many?")
            node = self._read(depth)
            if key.tag == f"{YAML}merge":
                merged += self._merged(node.value, key.place)
                height = max(height, node.height - (2 if isinstance(node.value, Items) else 1))
                continue
            if key.text in made.places and not self._later_key_wins:
                before = made.places[key.text].line
                raise Unreadable(key.place, f"{key.text!r} stands here and on line {before}")
            height = max(height, node.height)
            made.put(key.text, node.value, key.place)
            if node.tag in (RESET, OVERRIDE):
                cleared.add(key.text)
            if node.tag == RESET:
                del made[key.text]
        for other in merged:
            cleared.update(name for name in other.cleared if name not in made)
            for name, at in other.places.items():
                if name not in made.places:
                    made.places[name] = at
                    if name in other:
                        made[name] = other[name]
        if cleared:
            made.cleared = frozenset(cleared)
        return made, height

    def _merged(self, value: Any, place: Place) -> list[Map]:
        maps = value if isinstance(value, Items) else [value]
        if not all(isinstance(one, Map) for one in maps):
            raise Unreadable(place, "<< takes what is in other maps; name one, as <<: *name")
        return list(maps)

    def _scalar(self, event: yaml.ScalarEvent, place: Place) -> _Node:
        tag, text = event.tag, event.value
        kind = tag
        if tag is None or tag in ("!", RESET, OVERRIDE):
            kind = self._parser.resolve(yaml.ScalarNode, text, (not event.style, False))
        return _Node(self._value(str(kind), text, place), place, tag or kind, text)

    def _value(self, tag: str, text: str, place: Place) -> Any:
        match tag.removeprefix(YAML):
            case "str" | "merge":
                return text
            case "null":
                return None
            case "bool" if text.lower() in TRUTH:
                return TRUTH[text.lower()]
            case "int":
                return self._whole(text)
            case "float":
                try:
                    return Real(text)
                except ValueError:
                    pass
        raise Unreadable(
            place, "the value does not go with its tag; put a text with ! first in quotes"
        )

    def _whole(self, text: str) -> Any:
        if len(text) > DIGITS_MAX:
            return text
        digits = text.lstrip("+-")
        base = 10
        if len(digits) > 1 and digits[0] == "0":
            base = 16 if digits[1] in "xX" else 8
        try:
            return Whole(int(text, base), text)
        except ValueError:  # such as 0800
            return text


def _check_depth(depth: int, place: Place) -> None:
    if depth > DEPTH_MAX:
        raise Unreadable(place, TOO_DEEP)
