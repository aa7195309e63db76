"""The subset of Go's text/template that Docker's users write. Pure.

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
    {{urlquery .Name}} {{html .Name}}      for a URL, for a page
    {{/* a comment */}}
    {{- ... -}}                            trims the white space beside it

What is not in this list raises TemplateError, as does a field that does not exist, unless it is
one that documents have at times (absent.py).
"""

from __future__ import annotations

import json
import math
import re
from binascii import a2b_base64
from collections import ChainMap
from collections.abc import Callable, Generator, Iterator, Mapping
from itertools import pairwise
from typing import Any, TypeAlias

from swarmlet.docker.absent import BELOW, BESIDE, MAPS, SOMETIMES
from swarmlet.quickclass import dataclass


class TemplateError(Exception):
    """The template cannot be understood, or does not fit what it is given."""


class Encoded(str):
    """Bytes as JSON has them, in base64. `printf "%s"` shows what they say, as with Go's."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Text:
    text: str


@dataclass(frozen=True, slots=True)
class Show:
    pipe: Pipe


@dataclass(frozen=True, slots=True)
class Assign:
    name: str
    pipe: Pipe
    is_new: bool


@dataclass(frozen=True, slots=True)
class Jump:
    keyword: str  # break or continue


@dataclass(frozen=True, slots=True)
class Block:
    """if, range or with."""

    keyword: str
    names: tuple[str, ...]  # variables that it sets: an item's, or its key's and its own
    pipe: Pipe
    body: tuple[Part, ...]
    otherwise: tuple[Part, ...]


Part: TypeAlias = Text | Show | Assign | Jump | Block
#: A word of an action: a literal, a path into "." or a variable, or a pipe and a path into that.
Operand: TypeAlias = tuple[str, Any]
Pipe: TypeAlias = tuple[tuple[Operand, ...], ...]
#: Variables by name; "" is the whole, which a template calls $.
Scope: TypeAlias = ChainMap[str, Any]
Functions: TypeAlias = Mapping[str, Callable[..., Any]]

#: `}}` ends nothing within a comment or quotes. No group is possessive: before 3.11.5 Python
#: matches those wrongly.
ACTION = re.compile(
    r"""\{\{ (-(?=\s))? (
        \s*+ /\*.*?\*/ \s*+
      | (?!\s*+/\*) (?: [^"`}-]++ | [}-] | "(?:[^"\\]|\\.)*" | `[^`]*+` )*?
    ) ((?<=\s)-)? \}\}""",
    re.DOTALL | re.VERBOSE,
)
WORD = re.compile(
    r"""\s*(?:
        (?P<text>"(?:[^"\\]|\\.)*"|`[^`]*`)
      | (?P<number>-?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?)
      | (?P<path>\$\w*(?:\.\w+)*|(?:\.\w+)+|\.)
      | (?P<name>\w+)
      | (?P<pipe>\|)
      | (?P<open>\()
      | \)(?P<close>(?:\.\w+)*)
    )\s*""",
    re.VERBOSE,
)
SETS = re.compile(r"\s*\$(\w+)(?:\s*,\s*\$(\w+))?\s*:=")
ASSIGNS = re.compile(r"\$(\w+)\s*(:?)=")
KEYWORD = re.compile(r"(if|range|with|else\s+if|else)\b\s*")
ESCAPE = re.compile(
    r"\\(?:x([0-7][0-9a-fA-F])|u(?![dD][89a-fA-F])([0-9a-fA-F]{4})|(0[0-7]{2})|(.))"
)
ESCAPES = {"t": "\t", "n": "\n", "r": "\r"}
CONSTANTS = {"true": True, "false": False, "nil": None}
IN_PAGES = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&#34;", "'": "&#39;"})
#: Deeper than templates are nested by hand.
DEPTH_MAX = 20
#: Python refuses to read some thousands of them.
DIGITS_MAX = 100
#: The daemon fills in users' templates, whose variables must not fill its memory.
VARIABLES_MAX, VARIABLE_CHARACTERS_MAX = 50, 1 << 20


class Template:
    def __init__(self, text: str, functions: Functions | None = None) -> None:
        """*functions* may be used in it, else FUNCTIONS. Raises TemplateError."""
        self._functions = FUNCTIONS if functions is None else functions
        self._tokens = _tokenize(text)
        self._position = self._variables = self._ranges = 0
        self._parts, ending = self._parse(0)
        if ending:
            raise TemplateError(f"{{{{{ending}}}}} ends nothing")

    def render(self, value: Any) -> str:
        """Raises TemplateError for a field that *value* does not have."""
        return "".join(self.pieces(value))

    def pieces(self, value: Any) -> Iterator[str]:
        """What render joins, with a piece, if only an empty one, for each step: a caller that
        counts them can end a template that has no end."""
        return _render(self._parts, value, ChainMap({"": value}))

    def _parse(self, depth: int) -> tuple[tuple[Part, ...], str]:
        """Parse up to an `end` or `else`, which is returned, or to the end of the text."""
        if depth > DEPTH_MAX:
            raise TemplateError("nested too deep")
        parts: list[Part] = []
        while self._position < len(self._tokens):
            token = self._tokens[self._position]
            self._position += 1
            if isinstance(token, Text):
                parts.append(token)
                continue
            keyword, rest = _split_keyword(token)
            if token == "end" or keyword.startswith("else"):
                return tuple(parts), token
            if keyword:
                parts.append(self._parse_block(keyword, rest, depth))
            elif token in ("break", "continue"):
                if not self._ranges:
                    raise TemplateError(f"{{{{{token}}}}} is in no range")
                parts.append(Jump(token))
            elif (match := ASSIGNS.match(token)) is not None:
                self._variables += bool(match[2])
                if self._variables > VARIABLES_MAX:
                    raise TemplateError(f"more than {VARIABLES_MAX} variables")
                pipe = _parse_pipe(token[match.end() :], self._functions)
                parts.append(Assign(match[1], pipe, is_new=bool(match[2])))
            elif not (token.startswith("/*") and token.endswith("*/")):
                parts.append(Show(_parse_pipe(token, self._functions)))
        return tuple(parts), ""

    def _parse_block(self, keyword: str, rest: str, depth: int) -> Block:
        names: tuple[str, ...] = ()
        if (match := SETS.match(rest)) is not None:
            names = tuple(name for name in match.groups() if name)
            rest = rest[match.end() :]
        pipe = _parse_pipe(rest, self._functions)
        self._ranges += keyword == "range"
        body, ending = self._parse(depth + 1)
        self._ranges -= keyword == "range"
        otherwise: tuple[Part, ...] = ()
        following, condition = _split_keyword(ending)
        if ending == "else":
            otherwise, ending = self._parse(depth + 1)
        elif following == "else if":
            # It ends with the same {{end}}.
            otherwise = (self._parse_block("if", condition, depth + 1),)
            ending = "end"
        if ending != "end":
            raise TemplateError(f"{{{{{keyword}}}}} has no {{{{end}}}}")
        return Block(keyword, names, pipe, body, otherwise)


def _split_keyword(action: str) -> tuple[str, str]:
    """The keyword that begins *action*, or "", and what follows: `if(eq 1 1)` needs no blank."""
    match = KEYWORD.match(action)
    return (" ".join(match[1].split()), action[match.end() :]) if match else ("", action)


def _tokenize(text: str) -> list[Text | str]:
    tokens: list[Text | str] = []
    position, trims = 0, False
    while (start := text.find("{{", position)) >= 0:
        if (match := ACTION.match(text, start)) is None:
            raise TemplateError("{{ without }}, or with a quote or comment that does not end")
        before = text[position:start]
        before = before.lstrip() if trims else before
        tokens.append(Text(before.rstrip() if match[1] else before))
        tokens.append(match[2].strip())
        position, trims = match.end(), bool(match[3])
    rest = text[position:]
    tokens.append(Text(rest.lstrip() if trims else rest))
    return tokens


def _parse_pipe(text: str, functions: Functions) -> Pipe:
    pipe, position, _ = _parse_commands(text, 0, 0, functions)
    if position < len(text):
        raise TemplateError(f"{{{{{text}}}}} has a ) too many")
    return pipe


def _parse_commands(
    text: str, position: int, depth: int, functions: Functions
) -> tuple[Pipe, int, str]:
    """Up to the end or a closing parenthesis: the pipe, where it ended, the path behind that."""
    if depth > DEPTH_MAX:
        raise TemplateError("nested too deep")
    commands: list[list[Operand]] = [[]]
    path, closed = "", False
    while position < len(text) and not closed:
        match = WORD.match(text, position)
        if match is None:
            raise TemplateError(f"{{{{{text}}}}} cannot be read at {text[position:]!r}")
        position = match.end()
        kind = str(match.lastgroup)
        word = match[kind]
        if kind == "close":
            if not depth:
                raise TemplateError(f"{{{{{text}}}}} has a ) too many")
            path, closed = word, True
        elif kind == "open":
            inner, position, behind = _parse_commands(text, position, depth + 1, functions)
            commands[-1].append(("inner", (inner, behind)))
        elif kind == "pipe":
            commands.append([])
        else:
            commands[-1].append(_operand(kind, word))
    if depth and not closed:
        raise TemplateError(f"{{{{{text}}}}} has a ( too many")
    if not all(commands):
        raise TemplateError(f"{{{{{text}}}}} is empty")
    for command in commands:
        for index, (kind, word) in enumerate(command):
            if kind != "name":
                continue
            if index or word not in functions:
                known = ", ".join(sorted(functions))
                raise TemplateError(f"function {word!r} is not known; known are {known}")
            command[index] = ("function", (word, functions[word]))
    return tuple(tuple(command) for command in commands), position, path


def _operand(kind: str, word: str) -> Operand:
    if kind == "text":
        return "literal", _unquote(word)
    if kind == "number":
        if len(word) > DIGITS_MAX or math.isinf(float(word)):
            raise TemplateError(f"{word[:40]} is too large a number")
        return "literal", int(word) if word.lstrip("-").isdecimal() else float(word)
    if kind == "name" and word in CONSTANTS:
        return "literal", CONSTANTS[word]
    return kind, word


def _unquote(word: str) -> str:
    if word.startswith("`"):
        return word[1:-1]
    return ESCAPE.sub(_unescape, word[1:-1])


def _unescape(match: re.Match[str]) -> str:
    byte, point, octal, sign = match.groups()
    if sign:
        return ESCAPES.get(sign, sign)
    return chr(int(octal, 8) if octal else int(byte or point, 16))


def _render(parts: tuple[Part, ...], dot: Any, scope: Scope) -> Generator[str, None, str]:
    """Returns the keyword of the Jump that has ended it early, if any."""
    scope = scope.new_child()
    for part in parts:
        jump = ""
        match part:
            case Jump(keyword):
                jump = keyword
            case Text(text):
                yield text
            case Show(pipe):
                yield _text(_evaluate(pipe, dot, scope))
            case Assign(name, pipe, is_new):
                yield ""
                known = next((one for one in scope.maps if is_new or name in one), None)
                if known is None:
                    raise TemplateError(f"there is no variable ${name}")
                known[name] = value = _evaluate(pipe, dot, scope)
                if isinstance(value, str | list) and len(value) > VARIABLE_CHARACTERS_MAX:
                    raise TemplateError(f"${name} is too long")
            case Block("range", names, pipe, body, otherwise):
                items = _items(_evaluate(pipe, dot, scope))
                for key, item in items:
                    yield ""
                    if (yield from _render(body, item, _set(scope, names, key, item))) == "break":
                        break
                if not items:
                    jump = yield from _render(otherwise, dot, scope)
            case Block(keyword, names, pipe, body, otherwise):
                yield ""
                value = _evaluate(pipe, dot, scope)
                inner = _set(scope, names[:1], None, value)
                if value:
                    jump = yield from _render(body, value if keyword == "with" else dot, inner)
                else:
                    jump = yield from _render(otherwise, dot, inner)
        if jump:
            return jump
    return ""


def _items(value: Any) -> list[tuple[Any, Any]]:
    """What a range goes through, with keys or places."""
    if isinstance(value, Mapping):
        return [(key, value[key]) for key in sorted(value)]
    if not isinstance(value, list | tuple | type(None)):
        raise TemplateError(f"range over {_text(value)[:40]!r}, which is not a list")
    return list(enumerate(value or ()))


def _set(scope: Scope, names: tuple[str, ...], key: Any, value: Any) -> Scope:
    if not names:
        return scope
    values = (value,) if len(names) == 1 else (key, value)
    return scope.new_child(dict(zip(names, values, strict=True)))


def _evaluate(pipe: Pipe, dot: Any, scope: Scope) -> Any:
    values: list[Any] = []  # what the pipe hands to the next command, as its last argument
    for command in pipe:
        (kind, word), *rest = command
        # `and .Args (index .Args 0)`: what follows the answer is not looked at.
        decisive = {"and": False, "or": True}.get(word[0]) if kind == "function" else None
        arguments = []
        for operand in rest:
            arguments.append(_value(operand, dot, scope))
            if bool(arguments[-1]) is decisive:
                break
        if kind == "function":
            values = [_call(*word, *arguments, *values)]
        else:
            value = _value((kind, word), dot, scope)
            if callable(value):
                value = _call(str(word), value, *arguments, *values)
            elif arguments or values:
                raise TemplateError(f"{word!r} is not a function and takes no argument")
            values = [value]
    return values[0]


def _call(name: str, function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except (TypeError, ValueError, LookupError, AttributeError, OverflowError) as exc:
        raise TemplateError(f"{name}: {exc}") from None


def _value(operand: Operand, dot: Any, scope: Scope) -> Any:
    kind, word = operand
    if kind == "literal":
        return word
    if kind == "inner":
        inner, path = word
        value = _evaluate(inner, dot, scope)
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
        is_map = walked.endswith(MAPS) and isinstance(value, Mapping)
        value = value.get(name) if is_map else _field(value, name, walked)
        walked += f".{name}"
    return value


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
    raise TemplateError(f"{_text(value)[:40]!r} has no field {name!r}")


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    if value is None:
        return "<no value>"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Mapping):
        inner = " ".join(f"{key}:{_text(value[key])}" for key in sorted(value))
        return f"map[{inner}]"
    if isinstance(value, list | tuple):
        return "[" + " ".join(_text(item) for item in value) + "]"
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e21:
        return str(int(value))  # as Go writes it
    return str(value)


def _json(value: Any) -> str:
    return json.dumps(_data_of(value), ensure_ascii=False, separators=(",", ":"))


def _data_of(value: Any) -> Any:
    """A row's functions are no part of what it shows."""
    if isinstance(value, Mapping):
        return {key: _data_of(each) for key, each in value.items() if not callable(each)}
    return [_data_of(each) for each in value] if isinstance(value, list) else value


def _truncate(value: Any, length: int) -> str:
    return _text(value)[:length]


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
    text = _text(value)
    return f"{' ' * before}{text}{' ' * behind}" if text else ""


def _print(*values: Any) -> str:
    """A blank stands between two values of which neither is a text."""
    made = [_text(value) for value in values[:1]]
    for before, value in pairwise(values):
        made += ("" if isinstance(before, str) or isinstance(value, str) else " ", _text(value))
    return "".join(made)


def _title(value: Any) -> str:
    return re.sub(r"\b\w", lambda first: first[0].upper(), _text(value))


def _urlquery(*values: Any) -> str:
    from urllib.parse import quote_plus  # few templates need it

    return quote_plus(_print(*values), errors="surrogateescape")


def _first(*values: Any, wanted: bool) -> Any:
    """The first that is true, or with *wanted* false the first that is not; else the last."""
    return next((value for value in values if bool(value) is wanted), values[-1])


def _printf(text: str, *values: Any) -> str:
    """%s, %v, %t, %d, %f, %q and %%, with Go's widths: `%-9.3s`. Raises ValueError for others."""
    text = re.sub(r"%(-?[\d.]*)[vt]", r"%\1s", text)
    shown = iter(values)

    def place(match: re.Match[str]) -> str:
        if match[0] == "%%":
            return "%"
        if match[0][-1] not in "sdfq":
            raise ValueError(f"{match[0]!r} is not known; known are %s, %v, %t, %d, %f, %q and %%")
        value = next(shown, "")
        if isinstance(value, Encoded):
            value = a2b_base64(value).decode(errors="replace")
        if match[0].endswith("q"):
            return json.dumps(_text(value), ensure_ascii=False)
        return match[0] % (value if match[0][-1] in "df" else _text(value))

    return re.sub(r"%(?:%|-?\d{0,3}(?:\.\d{1,3})?[sdfq]|.?)", place, text)


#: As Callable[..., Any], mypy cannot infer the lambdas of this table.
FUNCTIONS: dict[str, Any] = {
    "and": lambda *values: _first(*values, wanted=False),
    "or": lambda *values: _first(*values, wanted=True),
    "ge": lambda left, right: left >= right,
    "gt": lambda left, right: left > right,
    "le": lambda left, right: left <= right,
    "lt": lambda left, right: left < right,
    "printf": _printf,
    "eq": lambda left, *rights: any(left == right for right in rights),
    "html": lambda *values: _print(*values).translate(IN_PAGES),
    "index": _index,
    "join": lambda items, separator: separator.join(_text(item) for item in items or ()),
    "json": _json,
    "len": lambda value: 0 if value is None else len(value),
    "lower": lambda value: _text(value).lower(),
    "ne": lambda left, right: left != right,
    "not": lambda value: not value,
    "pad": _pad,
    "print": _print,
    "println": lambda *values: " ".join(_text(value) for value in values) + "\n",
    "slice": _slice,
    "split": lambda text, separator: text.split(separator),
    "title": _title,
    "truncate": _truncate,
    "upper": lambda value: _text(value).upper(),
    "urlquery": _urlquery,
}
