"""Evaluates Go's text/template over JSON documents, with the functions that Docker adds. Pure.

For `--format`, and in services: environment, host name, mounts, secrets and configs.

    {{.ID}} {{.Spec.Name}} {{$.Name}}      fields; of a list or map also {{index .Labels "a"}}
    {{json .}} {{upper .Name}} {{lower .}} {{title .}} {{len .}} {{join .Args " "}}
    {{println .}} {{print .}} {{truncate .ID 4}} {{split .Name "."}} {{eq .Role "manager"}}
    {{slice .ID 0 4}} {{pad .Name 1 2}}    pad: spaces before and behind what is not empty
    {{.Label "a"}}                         fields that are functions
    {{printf "%s:%d %.1f" .Name .Count 0.5}}; and, or, not, ne, lt, le, gt, ge
    {{.Name | upper | json}}               pipes
    {{range .Args}}...{{else}}...{{end}}   {{if .Error}}...{{else if .Name}}...{{end}}
    {{with .Spec}}...{{end}}               {{range $key, $value := .Labels}}...{{end}}
    {{(index .Ports "80/tcp").HostPort}}   parentheses
    {{$name := .Name}} {{$name = "x"}}     variables, known up to the {{end}} of their block
    {{break}} {{continue}}                 within a range
    {{range 3}}...{{end}}                  {{with .A}}...{{else with .B}}...{{end}}
    {{define "a"}}...{{end}}               {{template "a" .Spec}}; {{block "a" .}}...{{end}} is both
    {{urlquery .Name}} {{html .Name}}      for a URL, for a page; js: for a script
    {{/* a comment */}}
    {{- ... -}}                            trims the white space beside it

What is not in this list raises TemplateError, as does a field that does not exist, unless it is
one that documents have at times (omitempty.py). templateparser.py reads the text, and
template.py has the functions.
"""

from __future__ import annotations

import json
import math
import re
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, TypeAlias
lazy from urllib.parse import quote_plus

from swarmlet.docker.omitempty import BELOW, BESIDE, MAPS, SOMETIMES
from swarmlet.docker.printf import CHARACTERS_MAX, as_text, printf
from swarmlet.docker.templateparser import (
    Assign,
    Block,
    Call,
    Functions,
    Jump,
    Operand,
    Parts,
    Pipe,
    Show,
    TemplateError,
    Text,
    read_template,
)
from swarmlet.util.records import dataclass

# The functions of Go's templates, and those that Docker's client adds.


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


__all__ = ["Budget", "Template", "TemplateError"]

#: Variables by name; "" is the whole, which a template calls $.
Scope: TypeAlias = ChainMap[str, Any]

#: Of blocks and of templates that call templates, together. Python's own stack ends at 1000.
DEPTH_MAX = 200
VARIABLE_CHARACTERS_MAX = 1 << 20
#: Work is counted in characters that functions read or write. A step takes as long as so many.
STEP = 20


@dataclass(slots=True)
class Budget:
    """What is left to the renderings that share it: characters to make, and work (see STEP)."""

    length: float = math.inf
    work: float = math.inf


class Template:
    def __init__(self, text: str, functions: Functions = FUNCTIONS) -> None:
        """*functions* may be used in it. Raises TemplateError."""
        self._parts, self._defined = read_template(text, functions)

    def render(self, value: Any, budget: Budget | None = None) -> str:
        """Raises TemplateError for a field that *value* does not have, and beyond the *budget*."""
        run = _Run(self._defined, budget or Budget())
        run.render(self._parts, value, ChainMap({"": value}), 0)
        return "".join(run.made)


class _Run:
    """One rendering: what it has made, and what is left to it."""

    def __init__(self, defined: Mapping[str, Parts], budget: Budget) -> None:
        self.made: list[str] = []
        self._defined = defined
        self._left = budget

    def render(self, parts: Parts, dot: Any, scope: Scope, depth: int) -> str:
        """Returns the keyword of the Jump that has ended it early, if any."""
        if depth > DEPTH_MAX:
            raise TemplateError("templates call each other too deep")
        scope = scope.new_child()
        for part in parts:
            self._spend(STEP)
            jump = ""
            match part:
                case Text(text):
                    self._write(text)
                case Show(pipe):
                    self._write(as_text(self._evaluate(pipe, dot, scope)))
                case Jump(keyword):
                    jump = keyword
                case Assign():
                    self._assign(part, dot, scope)
                case Call(name, given):
                    value = self._evaluate(given, dot, scope) if given else None
                    self.render(self._defined[name], value, ChainMap({"": value}), depth + 1)
                case Block("range"):
                    jump = self._range(part, dot, scope, depth + 1)
                case Block(keyword, names, pipe, body, otherwise):
                    value = self._evaluate(pipe, dot, scope)
                    inner = _set(scope, names[:1], None, value)
                    within = value if value and keyword == "with" else dot
                    jump = self.render(body if value else otherwise, within, inner, depth + 1)
            if jump:
                return jump
        return ""

    def _assign(self, part: Assign, dot: Any, scope: Scope) -> None:
        known = next((one for one in scope.maps if part.is_new or part.name in one), None)
        if known is None:
            raise TemplateError(f"there is no variable ${part.name}")
        known[part.name] = value = self._evaluate(part.pipe, dot, scope)
        if isinstance(value, str | list) and len(value) > VARIABLE_CHARACTERS_MAX:
            raise TemplateError(f"${part.name} is too long")

    def _range(self, block: Block, dot: Any, scope: Scope, depth: int) -> str:
        value = self._evaluate(block.pipe, dot, scope)
        if isinstance(value, Mapping):
            self._spend(len(value) * STEP)  # for sorting it, even if a break follows
        is_empty = True
        for key, item in _items(value):
            is_empty = False
            if self.render(block.body, item, _set(scope, block.names, key, item), depth) == "break":
                break
        return self.render(block.otherwise, dot, scope, depth) if is_empty else ""

    def _evaluate(self, pipe: Pipe, dot: Any, scope: Scope) -> Any:
        values: list[Any] = []  # what the pipe hands to the next command, as its last argument
        for command in pipe:
            (kind, word), *rest = command
            # `and .Args (index .Args 0)`: what follows the answer is not looked at.
            decisive = {"and": False, "or": True}.get(word[0]) if kind == "function" else None
            arguments = []
            for operand in rest:
                arguments.append(self._value(operand, dot, scope))
                if bool(arguments[-1]) is decisive:
                    break
            if kind == "function":
                values = [self._call(*word, *arguments, *values)]
            else:
                value = self._value((kind, word), dot, scope)
                if callable(value):
                    value = self._call(str(word), value, *arguments, *values)
                elif arguments or values:
                    raise TemplateError(f"{word!r} is not a function and takes no argument")
                values = [value]
        return values[0]

    def _call(self, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
        self._spend_on(arguments)
        if name == "printf" and arguments and isinstance(arguments[0], str):
            self._spend(arguments[0].count("%") * STEP)
        try:
            result = function(*arguments)
        except (TypeError, ValueError, LookupError, AttributeError, OverflowError) as exc:
            raise TemplateError(f"{name}: {exc}") from None
        self._spend_on(result)
        return result

    def _value(self, operand: Operand, dot: Any, scope: Scope) -> Any:
        kind, word = operand
        self._spend(STEP)
        if kind == "literal":
            return word
        if kind == "inner":
            inner, path = word
            value = self._evaluate(inner, dot, scope)
        else:
            variable, path = "", word
            if word.startswith("$"):
                variable, dot_, rest = word[1:].partition(".")
                path = f"{dot_}{rest}"
                if variable not in scope:
                    raise TemplateError(f"there is no variable ${variable}")
            value = scope[variable] if word.startswith("$") else dot
        walked = ""
        for name in filter(None, path.split(".")):
            self._spend(len(walked) + (len(value) if isinstance(value, Mapping) else 0))
            is_map = walked.endswith(MAPS) and isinstance(value, Mapping)
            value = value.get(name) if is_map else _field(value, name, walked)
            walked += f".{name}"
        return value

    def _write(self, text: str) -> None:
        self._left.length -= len(text)
        if self._left.length < 0:
            raise TemplateError("the result is too long")
        self.made.append(text)

    def _spend(self, work: int) -> None:
        self._left.work -= work
        if self._left.work < 0:
            raise TemplateError("it takes too many steps")

    def _spend_on(self, value: Any) -> None:
        if isinstance(value, str):
            self._spend(len(value))
        elif isinstance(value, Mapping | list | tuple) and self._left.work < math.inf:
            self._spend(len(value) * STEP)
            for item in value.items() if isinstance(value, Mapping) else value:
                self._spend_on(item)


def _items(value: Any) -> Iterable[tuple[Any, Any]]:
    """What a range goes through, with keys or places."""
    if isinstance(value, Mapping):
        return ((key, value[key]) for key in sorted(value))
    if isinstance(value, int) and not isinstance(value, bool):
        return enumerate(range(value))
    if not isinstance(value, list | tuple | type(None)):
        raise TemplateError(f"range over {as_text(value)[:40]!r}, which is not a list")
    return enumerate(value or ())


def _set(scope: Scope, names: tuple[str, ...], key: Any, value: Any) -> Scope:
    if not names:
        return scope
    values = (value,) if len(names) == 1 else (key, value)
    return scope.new_child(dict(zip(names, values, strict=True)))


def _field(value: Any, name: str, walked: str) -> Any:
    """*walked* is the path that has led to *value*."""
    if isinstance(value, Mapping):
        if name in value:
            return value[name]
        if name in SOMETIMES:
            return SOMETIMES[name]
        for sign, absent in BESIDE.items():
            if name in absent and sign in value:
                return absent[name]
        # Docker's client takes the names of Go's fields as well: ID, NanoCPUs, DNS, APIVersion.
        alike = [key for key in value if key.lower() == name.lower()]
        if name[0].isupper() and len(alike) == 1:
            return value[alike[0]]
        for end, absent in BELOW.items():
            if name in absent and walked.endswith(end):
                return absent[name]
        raise TemplateError(f"there is no field {name!r}; there are {', '.join(sorted(value))}")
    if value is None:
        return None
    raise TemplateError(f"{as_text(value)[:40]!r} has no field {name!r}")
