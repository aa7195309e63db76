"""Interpolates variables such as `${NAME:-default}`, and reads the env files that set
them. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from swarmlet.stack.document import Findings, Items, Map, Path, Place, Spot, text_of

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
LONE_DOLLAR = re.compile(r"\$(?![A-Za-z_{])")
OPERATORS = (":-", ":?", ":+", "-", "?", "+")
KEY = re.compile(r"(?:export[ \t]+)?([\w.\-\[\]]+)[ \t]*(?:([=:])[ \t]*|(?=\n|\Z))")
ESCAPES = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
ESCAPE = re.compile(r"\\([abfnrtv\"\\$]|0[0-7]{0,3})")
#: Maps that a file may have as lists, of `KEY=value` or of names.
WERE_LISTS = ("environment", "labels", "annotations", "sysctls", "args", "networks")


class Missing(ValueError):
    """`${NAME:?why}` and there is none."""


def substitute(text: str, values: Mapping[str, str], unset: Callable[[str], None]) -> str:
    """Put the values in. *unset* hears of names without value and default, which become nothing.

    Raises ValueError.
    """
    made, rest = _until(text, values, unset, closing=False)
    assert not rest
    return made


def _until(
    text: str, values: Mapping[str, str], unset: Callable[[str], None], *, closing: bool
) -> tuple[str, str]:
    """What stands before the end, or before the brace that closes; and what follows."""
    made, opened = "", 0
    while text:
        mark = re.search(r"[${}]" if closing else r"\$", text)
        if mark is None:
            break
        made, text = made + text[: mark.start()], text[mark.end() :]
        if mark[0] == "{":
            # A default may be a template or JSON. A brace without its partner is a mere character.
            made, opened = made + "{", opened + _is_paired(text, opened)
        elif mark[0] == "}":
            if not opened:
                return made, text
            made, opened = made + "}", opened - 1
        elif text.startswith("$"):
            made, text = f"{made}$", text[1:]
        elif text.startswith("{"):
            value, text = _braced(text[1:], values, unset)
            made += value
        elif name := NAME.match(text):
            if name[0] not in values:
                unset(name[0])
            made, text = made + values.get(name[0], ""), text[name.end() :]
        else:
            made += "$"  # as with Compose: `^/shop$`, `$(date)`
    if closing:
        raise ValueError("${ is not closed with }")
    return made + text, ""


def _is_paired(text: str, opened: int) -> bool:
    """Whether *text* closes the brace before it, so many *opened* before that, and the variable."""
    depth = opened + 2
    for brace in re.finditer("[{}]", text):
        depth += 1 if brace[0] == "{" else -1
        if not depth:
            return True
    return False


def _unused(_name: str) -> None:
    """In the place of *unset* within a default that is not used: there nothing is missing."""


def _braced(text: str, values: Mapping[str, str], unset: Callable[[str], None]) -> tuple[str, str]:
    found = NAME.match(text)
    if found is None:
        raise ValueError(f"${{{text[:10]} is not a variable; write $${{ for the two signs")
    name, text = found[0], text[found.end() :]
    value = values.get(name)
    if text.startswith("}"):
        if value is None:
            unset(name)
        return value or "", text[1:]
    operator = next((op for op in OPERATORS if text.startswith(op)), "")
    if not operator:
        raise ValueError(f"${{{name}{text[:10]}: after the name comes }} or one of {OPERATORS}")
    is_there = value is not None if len(operator) == 1 else bool(value)
    # What is not used may have variables that are not set.
    is_used = is_there == (operator[-1] == "+")
    word, text = _until(text[len(operator) :], values, unset if is_used else _unused, closing=True)
    if operator[-1] == "+":
        return word if is_there else "", text
    if is_there:
        return value or "", text
    if operator[-1] == "?" and unset is not _unused:
        raise Missing(f"the variable {name} is missing" + (f": {word}" if word else ""))
    return word, text


def interpolate(tree: Any, values: Mapping[str, str], findings: Findings) -> Any:
    """The tree with the values in its texts. Keys stay as they are."""

    def fill(value: Any, path: Path, place: Place) -> Any:
        match value:
            case Map():
                return value.mapped(lambda key, one, at: fill(one, (*path, key), at))
            case Items():
                made = Items(place=value.place)
                for number, (one, at) in enumerate(value.placed()):
                    made.add(fill(one, (*path, number), at), at)
                made.replaces = value.replaces
                return made
            case str() if "$" in value:
                spot = Spot(value, findings, path, place)

                def unset(name: str) -> None:
                    spot.remark(f"the variable {name} is not set, and taken as empty")

                try:
                    return substitute(value, values, unset)
                except ValueError as exc:
                    spot.refuse(str(exc))
        return value

    return fill(tree, (), getattr(tree, "place", Place("", 0)))


def read_variables(
    text: str,
    known: Mapping[str, str],
    earlier: Mapping[str, str] | None = None,
    remark: Callable[[str], None] = lambda _: None,
) -> dict[str, str]:
    """A `.env` file: `KEY=value`, quotes, comments, `export`, lines that go on within quotes.

    *known* has the variables of the surroundings, which values may name, and which a key alone
    takes its value from. Values may also name those of *earlier* files. *remark* hears of values
    that lose a part. Raises ValueError with the line.
    """
    found: dict[str, str] = {}
    at = 0

    def expand(name: str, value: str) -> str:
        unset: list[str] = []
        made = substitute(value, {**(earlier or {}), **found, **known}, unset.append)
        if unset and LONE_DOLLAR.search(value.replace("$$", "")):
            return value  # a password's hash, as `$2y$10$abc`, which `docker stack` leaves alone
        if unset:  # which one is not said: it may be the end of a password
            remark(
                f"{name} names a variable that is not set, and taken as empty; to keep a $, put "
                "the value in single quotes"
            )
        return made

    while at < len(text):
        if text[at].isspace():
            at += 1
            continue
        end = _line_end(text, at)
        if text[at] == "#":
            at = end
            continue
        line = text.count("\n", 0, at) + 1
        key = KEY.match(text, at)
        if key is None:
            raise ValueError(f"line {line}: {text[at:end][:40]!r} is not KEY=value")
        name, at = key[1], key.end()
        if not key[2]:
            if name in known:
                found[name] = known[name]
            continue
        quote = text[at : at + 1]
        try:
            if quote in ('"', "'") and quote:
                closing = re.compile(rf"(?:[^{quote}\\]|\\.)*{quote}", re.DOTALL)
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
            raise ValueError(f"line {line}: {exc}") from None
    return found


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
