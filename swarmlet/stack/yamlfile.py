"""Parses YAML and JSON into a document with line numbers, and writes YAML. Pure.

Plain words are read by YAML 1.2, as Docker's programs do: `yes` and `on` are text, `22:22` is a
port and not 1342, `0644` is octal. A key that stands twice is refused: one of the two is a mistake.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import yaml

from swarmlet.files.textfiles import NotText, decode, slip_in
from swarmlet.stack.document import Items, Map, Place, Real, Unreadable, Whole

#: Values after all aliases are followed: ten lines can ask for billions.
VALUES_MAX = 200_000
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
    """Reads nodes; what plain words mean is below."""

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


def read_documents(data: bytes, file: str) -> list[Any]:
    """The documents of a file, but for empty ones. Raises Unreadable."""
    try:
        text = decode(data)
    except NotText as exc:
        raise Unreadable(Place(file, exc.line), str(exc)) from None
    if text.lstrip().startswith("{"):
        text = PAIR.sub(_join_pair, NEXT.sub(r"\1--- ", text))
    try:
        nodes = [node for node in _compose(text) if node is not None]
        trees = [_Reader(file).read(node) for node in nodes]
    except yaml.MarkedYAMLError as exc:
        mark = exc.problem_mark or exc.context_mark
        line = mark.line + 1 if mark else 0
        line, reason = _explain(exc, text, line)
        raise Unreadable(Place(file, line), reason) from None
    except yaml.reader.ReaderError as exc:
        line = text.count("\n", 0, exc.position) + 1 if isinstance(exc.position, int) else 0
        reason = f"has the character {exc.character!r}, which YAML does not allow"
        raise Unreadable(Place(file, line), reason) from None
    except RecursionError:
        raise Unreadable(Place(file, 0), "is nested too deeply") from None
    return [tree for tree in trees if tree is not None]


def read_yaml(data: bytes, file: str) -> Any:
    """The one document of a file; an empty Map if there is none. Raises Unreadable."""
    documents = read_documents(data, file)
    if len(documents) > 1:
        raise Unreadable(_place_of(documents[1], file), "a second document; give it a file")
    return documents[0] if documents else Map(place=Place(file, 1))


def _place_of(tree: Any, file: str) -> Place:
    place = getattr(tree, "place", None)
    return place if isinstance(place, Place) else Place(file, 0)


def _compose(text: str) -> Iterator[Any]:
    loader = Loader(text)
    try:
        while loader.check_node():
            yield loader.get_node()
    finally:
        loader.dispose()


def _explain(exc: yaml.MarkedYAMLError, text: str, line: int) -> tuple[int, str]:
    """The line that is wrong, which may be the one before, and what is wrong with it."""
    for number, one in enumerate(text.split("\n")[max(line - 2, 0) : line], max(line - 1, 1)):
        if "\t" in one[: len(one) - len(one.lstrip())]:
            return number, "is indented with a tab; YAML takes blanks only"
        if slip := slip_in(one):
            return number, slip
    problem = " ".join(filter(None, (exc.context, exc.problem)))
    if "mapping values are not allowed" in problem:
        return (
            line,
            "has a colon too many; check the indentation, and put a text with ': ' in quotes",
        )
    return line, f"is not YAML: {problem}"


class _Reader:
    """Turns nodes into values, each once however many aliases it has."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._made: dict[int, tuple[Any, int]] = {}
        self._open: set[int] = set()

    def read(self, node: yaml.Node) -> Any:
        return self._read(node)[0]

    def place(self, node: yaml.Node) -> Place:
        return Place(self._file, node.start_mark.line + 1)

    def _read(self, node: yaml.Node) -> tuple[Any, int]:
        """The value, and how many are in it."""
        key = id(node)
        if key in self._made:
            return self._made[key]
        if key in self._open:
            raise Unreadable(self.place(node), "contains itself by an alias")
        self._open.add(key)
        made: tuple[Any, int]
        match node:
            case yaml.MappingNode():
                made = self._map(node)
            case yaml.SequenceNode():
                made = self._items(node)
            case _:
                assert isinstance(node, yaml.ScalarNode)
                made = self._scalar(node), 1
        if made[1] > VALUES_MAX:
            text = f"has more than {VALUES_MAX} values when its aliases are followed"
            raise Unreadable(self.place(node), text)
        self._open.discard(key)
        self._made[key] = made
        return made

    def _items(self, node: yaml.SequenceNode) -> tuple[Items, int]:
        self._check_tag(node, "seq")
        items, count = Items(place=self.place(node)), 1
        for child in node.value:
            value, size = self._read(child)
            items.add(value, self.place(child))
            count += size
        items.replaces = node.tag == OVERRIDE
        return items, count

    def _map(self, node: yaml.MappingNode) -> tuple[Map, int]:
        self._check_tag(node, "map")
        made, count = Map(place=self.place(node)), 1
        merged: list[Map] = []
        for name, child in node.value:
            place = self.place(name)
            if not isinstance(name, yaml.ScalarNode):
                raise Unreadable(place, "a key must be one word; is there a { } too many?")
            value, size = self._read(child)
            count += size
            if name.tag == f"{YAML}merge":
                merged += self._merged(value, place)
                continue
            if name.value in made or name.value in made.resets:
                before = made.places[name.value].line
                raise Unreadable(place, f"{name.value!r} stands here and on line {before}")
            made.put(name.value, value, place)
            if child.tag == RESET:
                made.resets.add(name.value)
        for key in made.resets:
            del made[key]
        for other in merged:
            for key, value in other.items():
                if key not in made:
                    made.put(key, value, other.place_of(key))
        made.replaces = node.tag == OVERRIDE
        return made, count

    def _merged(self, value: Any, place: Place) -> list[Map]:
        maps = value if isinstance(value, Items) else [value]
        if not all(isinstance(one, Map) for one in maps):
            raise Unreadable(place, "<< takes what is in other maps; name one, as <<: *name")
        return list(maps)

    def _check_tag(self, node: yaml.Node, own: str) -> None:
        if node.tag not in (f"{YAML}{own}", RESET, OVERRIDE):
            raise Unreadable(self.place(node), f"the tag {_short(node.tag)} is not known")

    def _scalar(self, node: yaml.ScalarNode) -> Any:
        tag, text = node.tag, node.value
        if tag in (RESET, OVERRIDE):
            tag = Loader("").resolve(yaml.ScalarNode, text, (True, False))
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
        raise Unreadable(self.place(node), f"{text[:40]!r} does not go with {_short(tag)}")

    def _whole(self, text: str) -> Any:
        digits = text.lstrip("+-")
        base = 10
        if len(digits) > 1 and digits[0] == "0":
            base = 16 if digits[1] in "xX" else 8
        try:
            return Whole(int(text, base), text)
        except ValueError:  # 0800, or thousands of digits: no number
            return text


def _short(tag: str) -> str:
    return tag.replace(YAML, "!!")
