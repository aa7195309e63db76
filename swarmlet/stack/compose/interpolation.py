"""Interpolates variables such as `${NAME:-default}`, and reads the env files that set
them. Pure.
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import Any

from swarmlet.stack.document import (
    LENGTH_MAX,
    TOO_LONG,
    Budget,
    Findings,
    Items,
    Map,
    Path,
    Place,
    Spot,
    text_of,
)

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
NESTING_MAX = 50
DOLLAR, DOLLAR_OR_BRACE = re.compile(r"\$"), re.compile(r"[${}]")
#: Blank lines and comments of an env file.
BLANK = re.compile(r"(?:\s++|#[^\n]*+)*+")
LONE_DOLLAR = re.compile(r"\$(?![A-Za-z_{])")
OPERATORS = (":-", ":?", ":+", "-", "?", "+")
KEY = re.compile(r"(?:export[ \t]+)?([\w.\-\[\]]+)[ \t]*(?:([=:])[ \t]*|(?=\n|\Z))")
ESCAPES = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
ESCAPE = re.compile(r"\\([abfnrtv\"\\$]|0[0-7]{0,3})")
#: Maps that a file may have as lists, of `KEY=value` or of names.
WERE_LISTS = ("environment", "labels", "annotations", "sysctls", "args", "networks")


class Missing(ValueError):
    """`${NAME:?why}` and there is none."""


def substitute(
    text: str,
    values: Mapping[str, str],
    unset: Callable[[str], None],
    used: Callable[[str], None] = lambda _: None,
) -> str:
    """Put the values in. *unset* hears of names without value and default, which become nothing.

    *used* hears of all other names that are looked up. Raises ValueError.
    """
    return _Substitution(text, values, unset, used).run() if "$" in text else text


class _Substitution:
    """Reads one text from left to right, once."""

    def __init__(
        self,
        text: str,
        values: Mapping[str, str],
        unset: Callable[[str], None],
        used: Callable[[str], None],
    ) -> None:
        self._text = text
        self._values = values
        self._unset = unset
        self._used = used
        self._at = 0
        self._parts: list[str] = []
        self._length = 0

    def run(self) -> str:
        if len(self._text) > 2 * LENGTH_MAX:  # each `$` of a result may be written as two
            raise ValueError(TOO_LONG)
        self._word(0, is_used=True)
        return "".join(self._parts)

    def _add(self, part: str, is_used: bool) -> None:
        if is_used:
            self._length += len(part)
            if self._length > LENGTH_MAX:
                raise ValueError(TOO_LONG)
            self._parts.append(part)

    def _word(self, depth: int, *, is_used: bool) -> None:
        """Read to the end of the text, or within *depth* variables to the brace that closes one.

        A default that is not used adds nothing, and may name variables that are not set.
        """
        if depth > NESTING_MAX:
            raise ValueError(f"has variables within variables more than {NESTING_MAX} deep")
        text, opened = self._text, 0
        while mark := (DOLLAR_OR_BRACE if depth else DOLLAR).search(text, self._at):
            self._add(text[self._at : mark.start()], is_used)
            self._at = mark.end()
            if mark[0] == "$":
                self._dollar(depth, is_used)
                continue
            if mark[0] == "{":
                # A default may be a template or JSON. A brace without its partner is a character.
                opened += self._closed_after[mark.start()] >= opened + 2
            elif opened:
                opened -= 1
            else:
                return
            self._add(mark[0], is_used)
        if depth:
            raise ValueError("${ is not closed with }")
        self._add(text[self._at :], is_used)

    @cached_property
    def _closed_after(self) -> dict[int, int]:
        """For the position of each `{`, how many open braces the text after it closes."""
        found, closed = {}, 0
        for at in reversed([brace.start() for brace in re.finditer("[{}]", self._text)]):
            if self._text[at] == "}":
                closed += 1
            else:
                found[at], closed = closed, max(closed - 1, 0)
        return found

    def _dollar(self, depth: int, is_used: bool) -> None:
        if self._text.startswith("{", self._at):
            self._at += 1
            self._braced(depth, is_used)
        elif name := NAME.match(self._text, self._at):
            self._at = name.end()
            self._variable(name[0], is_used)
        else:  # `$$`, or as with Compose a lone one: `^/shop$`, `$(date)`
            self._at += self._text.startswith("$", self._at)
            self._add("$", is_used)

    def _variable(self, name: str, is_used: bool) -> None:
        if is_used:  # a site of a fleet gets the variables that are looked up
            (self._used if name in self._values else self._unset)(name)
            self._add(self._values.get(name, ""), is_used)

    def _braced(self, depth: int, is_used: bool) -> None:
        text = self._text
        if (found := NAME.match(text, self._at)) is None:
            raise ValueError("${ is not followed by a variable; write $${ for the two signs")
        name, rest = found[0], text[found.end() : found.end() + 2]
        operator = next((op for op in ("}", *OPERATORS) if rest.startswith(op)), "")
        if not operator:
            raise ValueError(f"after ${{ and a name comes }} or one of {OPERATORS}")
        self._at = found.end() + len(operator)
        if operator == "}":
            self._variable(name, is_used)
            return
        if is_used:
            self._used(name)
        value, first = self._values.get(name) if is_used else None, len(self._parts)
        is_there = value is not None if len(operator) == 1 else bool(value)
        self._word(depth + 1, is_used=is_used and is_there == (operator[-1] == "+"))
        if is_there and operator[-1] != "+":
            self._add(value or "", is_used)
        elif is_used and operator[-1] == "?":
            why = "".join(self._parts[first:])
            raise Missing(f"the variable {name} is missing" + (f": {why}" if why else ""))


def interpolate(
    tree: Any,
    values: Mapping[str, str],
    findings: Findings,
    budget: Budget,
    note: Callable[..., None] = lambda *_, **__: None,
) -> Any:
    """The tree with the values in its texts. Keys stay as they are. Raises Unreadable.

    *note* is Inputs.note_lookup.
    """

    def fill(value: Any, path: Path, place: Place) -> Any:
        match value:
            case Map():
                return value.mapped(lambda key, one, at: fill(one, (*path, key), at))
            case Items():
                made = Items(place=value.place)
                for number, (one, at) in enumerate(value.placed()):
                    made.add(fill(one, (*path, number), at), at)
                return made
            case str() if "$" in value:
                spot = Spot(value, findings, path, place)

                def unset(name: str) -> None:
                    spot.remark(f"the variable {name} is not set, and taken as empty")
                    note(spot, name, is_unset=True)

                budget.spend(place, value.count("$"))
                try:
                    filled = substitute(value, values, unset, partial(note, spot))
                except ValueError as exc:
                    spot.refuse(str(exc))
                    filled = value
                budget.spend(place, 0, max(len(filled) - len(value), 0))
                return filled
        return value

    return fill(tree, (), getattr(tree, "place", Place("", 0)))


def read_variables(
    text: str,
    known: Mapping[str, str],
    earlier: Mapping[str, str] | None = None,
    incomplete: Callable[[str], None] = lambda _: None,
    spend: Callable[[int, int], None] = lambda _values, _characters: None,
) -> dict[str, str]:
    """A `.env` file: `KEY=value`, quotes, comments, `export`, lines that go on within quotes.

    *known* has the variables of the environment, which values may name, and which a key alone
    takes its value from. Values may also name those of *earlier* files. *incomplete* hears of
    keys whose values lose a part, and *spend* of the size of each. Raises ValueError with the line.
    """
    found: dict[str, str] = {}
    layers: list[Any] = [known, found, earlier or {}]
    values = ChainMap(*layers)
    at = 0

    def failure(start: int, reason: object) -> ValueError:
        return ValueError(f"line {text.count('\n', 0, start) + 1}: {reason}")

    def expand(name: str, value: str) -> str:
        unset: list[str] = []
        spend(value.count("$"), 0)
        made = substitute(value, values, unset.append)
        spend(0, len(made))
        if unset and LONE_DOLLAR.search(value.replace("$$", "")):
            return value  # a password's hash, as `$2y$10$abc`, which `docker stack` leaves alone
        if unset:
            incomplete(name)
        return made

    while (start := _after_blanks(text, at)) < len(text):
        spend(1, 0)
        key = KEY.match(text, start)
        if key is None:
            raise failure(start, "it is not KEY=value")
        name, at = key[1], key.end()
        if not key[2]:
            if name in known:
                found[name] = known[name]
            continue
        quote = text[at : at + 1]
        try:
            if quote in ('"', "'") and quote:
                closing = re.compile(rf"(?:[^{quote}\\]|\\.)*+{quote}", re.DOTALL)
                if (quoted := closing.match(text, at + 1)) is None:
                    raise ValueError(f"the quote {quote} is not closed")
                value, at = quoted[0][:-1], quoted.end()
                if quote == '"':
                    found[name] = expand(name, ESCAPE.sub(_unescape, value))
                else:
                    found[name] = value.replace("\\'", "'")
            else:
                end = _line_end(text, at)
                value, at = text[key.end(2) : end], end  # a comment has a blank before it
                found[name] = expand(name, re.split(r"\s#", value, maxsplit=1)[0].strip())
        except ValueError as exc:
            raise failure(start, exc) from None
    return found


def write_variables(variables: Mapping[str, str]) -> str:
    """Return the `.env` file in which read_variables() finds exactly these."""
    quoted = (re.sub(r'[\\"$]', r"\\\g<0>", value) for value in variables.values())
    lines = (f'{name}="{text}"\n' for name, text in zip(variables, quoted, strict=True))
    return "".join(lines).replace("\r", r"\r")


def _after_blanks(text: str, at: int) -> int:
    blanks = BLANK.match(text, at)
    return blanks.end() if blanks else at


def _line_end(text: str, at: int) -> int:
    end = text.find("\n", at)
    return len(text) if end < 0 else end


def _unescape(match: re.Match[str]) -> str:
    sign = match[1]
    if sign == "$":
        return "$$"  # and so the dollar stays one
    if sign[0] == "0":
        return chr(int(sign, 8))
    return ESCAPES.get(sign, sign)


def escaped(value: Any) -> Any:
    """A document in which no value is taken for a variable. Keys never are."""
    if isinstance(value, dict):
        return {key: escaped(one) for key, one in value.items()}
    if isinstance(value, list):
        return [escaped(one) for one in value]
    return value.replace("$", "$$") if isinstance(value, str) else value


def unfilled(value: Any, name: str = "") -> Any:
    """A document whose variables can be filled in later: keys that have some are a list again."""
    if isinstance(value, list):
        return [unfilled(one) for one in value]
    if not isinstance(value, dict):
        return value
    is_flat = not any(isinstance(one, dict | list) for one in value.values())
    if name in WERE_LISTS and is_flat and any("$" in key for key in value):
        return [key if one is None else f"{key}={text_of(one)}" for key, one in value.items()]
    return {key: unfilled(one, key) for key, one in value.items()}
