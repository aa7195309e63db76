"""Parses one of Go's templates into a tree. template.py says what may be written. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from swarmlet.util.records import dataclass


class TemplateError(Exception):
    """The template cannot be understood, or does not fit what it is given."""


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
    body: Parts
    otherwise: Parts


@dataclass(frozen=True, slots=True)
class Call:
    """Of a template that is defined, with what its dot is."""

    name: str
    pipe: Pipe | None


Part: TypeAlias = Text | Show | Assign | Jump | Block | Call
Parts: TypeAlias = tuple[Part, ...]
#: A word of an action: a literal, a path into "." or a variable, or a pipe and a path into that.
Operand: TypeAlias = tuple[str, Any]
Pipe: TypeAlias = tuple[tuple[Operand, ...], ...]
Functions: TypeAlias = Mapping[str, Callable[..., Any]]

#: `}}` ends nothing within a comment or quotes.
ACTION = re.compile(
    r"""\{\{ (-(?=\s))? (
        \s*+ /\*.*?\*/ \s*+
      | (?!\s*+/\*) (?: [^"`'}-]++ | [}-] | "(?:[^"\\]|\\.)*" | `[^`]*+` | '(?:[^'\\]|\\.)*' )*?
    ) ((?<=\s)-)? \}\}""",
    re.DOTALL | re.VERBOSE,
)
WORD = re.compile(
    r"""\s*(?:
        (?P<text>"(?:[^"\\]|\\.)*"|`[^`]*`)
      | (?P<letter>'(?:[^'\\]|\\.)+')
      | (?P<based>[+-]?0(?:[xX][0-9a-fA-F]+|[oO][0-7]+|[bB][01]+))
      | (?P<number>[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?)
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
KEYWORD = re.compile(r"(if|range|with|define|template|block|else\s+(?:if|with)|else)\b\s*")
NAMED = re.compile(r"""("(?:[^"\\]|\\.)*"|`[^`]*`)\s*""")
ESCAPE = re.compile(
    r"\\(?:x([0-7][0-9a-fA-F])|u(?![dD][89a-fA-F])([0-9a-fA-F]{4})|(0[0-7]{2})|(.))"
)
ESCAPES = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))
CONSTANTS = {"true": True, "false": False, "nil": None}
#: Deeper than templates are nested by hand.
DEPTH_MAX = 20
#: Python refuses to read some thousands of them.
DIGITS_MAX = 100
#: The daemon fills in users' templates, whose variables must not fill its memory.
VARIABLES_MAX = 50


def read_template(text: str, functions: Functions) -> tuple[Parts, dict[str, Parts]]:
    """Return its parts, and those of the templates that it defines. Raises TemplateError."""
    reader = _Reader(text, functions)
    parts, ending = reader.parse(0)
    if ending:
        raise TemplateError(f"{{{{{ending}}}}} ends nothing")
    if missing := reader.called - reader.defined.keys():  # it is another program's, then
        raise TemplateError(f"no template is defined as {min(missing)!r}")
    return parts, reader.defined


class _Reader:
    def __init__(self, text: str, functions: Functions) -> None:
        self.defined: dict[str, Parts] = {}
        self.called: set[str] = set()
        self._functions = functions
        self._tokens = _tokenize(text)
        self._position = self._variables = self._ranges = 0

    def parse(self, depth: int) -> tuple[Parts, str]:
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
            if keyword in ("define", "template", "block"):
                parts += self._parse_named(keyword, rest, depth)
            elif keyword:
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

    def _parse_named(self, keyword: str, rest: str, depth: int) -> list[Call]:
        """A block defines a template and calls it."""
        if (match := NAMED.match(rest)) is None:
            raise TemplateError(f"{{{{{keyword}}}}} needs a name in quotes")
        name, rest = _unquote(match[1]), rest[match.end() :]
        if keyword == "define" and (depth or rest):
            raise TemplateError("{{define}} takes only a name, and stands within nothing else")
        if keyword != "template":
            ranges, self._ranges = self._ranges, 0
            body, ending = self.parse(depth + 1)
            self._ranges = ranges
            if ending != "end":
                raise TemplateError(f"{{{{{keyword}}}}} has no {{{{end}}}}")
            if _is_blank(self.defined.get(name, ())):
                self.defined[name] = body
            elif not _is_blank(body):
                raise TemplateError(f"the template {name!r} is defined twice")
        if keyword == "define":
            return []
        self.called.add(name)
        return [Call(name, _parse_pipe(rest, self._functions) if rest else None)]

    def _parse_block(self, keyword: str, rest: str, depth: int) -> Block:
        names: tuple[str, ...] = ()
        if (match := SETS.match(rest)) is not None:
            names = tuple(name for name in match.groups() if name)
            rest = rest[match.end() :]
        pipe = _parse_pipe(rest, self._functions)
        self._ranges += keyword == "range"
        body, ending = self.parse(depth + 1)
        self._ranges -= keyword == "range"
        otherwise: Parts = ()
        following, condition = _split_keyword(ending)
        if ending == "else":
            otherwise, ending = self.parse(depth + 1)
        elif following in ("else if", "else with"):
            # It ends with the same {{end}}.
            otherwise = (self._parse_block(following.split()[1], condition, depth + 1),)
            ending = "end"
        if ending != "end":
            raise TemplateError(f"{{{{{keyword}}}}} has no {{{{end}}}}")
        return Block(keyword, names, pipe, body, otherwise)


def _is_blank(parts: Parts) -> bool:
    return all(isinstance(part, Text) and not part.text.strip() for part in parts)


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
    if kind == "letter":
        if len(letter := _unquote(word)) != 1:
            raise TemplateError(f'{word[:40]} is not one character; a text stands in "quotes"')
        return "literal", ord(letter)
    if kind in ("number", "based"):
        if len(word) > DIGITS_MAX or (kind == "number" and math.isinf(float(word))):
            raise TemplateError(f"{word[:40]} is too large a number")
        if kind == "based":
            return "literal", int(word, 0)
        return "literal", int(word) if word.lstrip("+-").isdecimal() else float(word)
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
