"""Values as Go's package fmt writes them. Pure.

Where Go prints a complaint such as `%!d(string=a)`, this raises ValueError; but `%s`, `%t` and `%q`
take any value, `%d` and `%f` any number, and a value that is missing is an empty text.
"""

from __future__ import annotations

import re
from binascii import a2b_base64
from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.util.records import dataclass

#: Of what one function makes: widths and `%[1]s` make much of little.
CHARACTERS_MAX = 1 << 22
WIDTH_MAX = 999
VERB = re.compile(
    r"%([-+# 0]*)(?:\[(\d{1,3})\])?(\*|\d{1,4})?(?:\.(\*|\d{0,4}))?(?:\[(\d{1,3})\])?(.?)",
    re.DOTALL,
)
KNOWN = "vstqTdboOxXcUeEfFgG"
PREFIXES = {"b": "0b", "o": "0", "x": "0x", "X": "0X"}
ESCAPES = dict(zip("\a\b\f\n\r\t\v\\", "abfnrtv\\", strict=True))
TYPES = {str: "string", bool: "bool", int: "int", float: "float64", type(None): "<nil>"}


class Encoded(str):
    """Bytes as JSON has them, in base64. `printf "%s"` shows what they say, as with Go's."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Verb:
    letter: str
    flags: str
    width: int
    precision: int | None


def as_text(value: Any) -> str:
    if isinstance(value, str):
        return value
    if value is None:
        return "<no value>"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Mapping):
        inner = " ".join(f"{key}:{as_text(value[key])}" for key in sorted(value))
        return f"map[{inner}]"
    if isinstance(value, list | tuple):
        return "[" + " ".join(as_text(item) for item in value) + "]"
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e21:
        return str(int(value))  # as Go writes it
    return str(value)


def printf(text: str, *values: Any) -> str:
    made, length = [], 0
    for piece in _pieces(text, values):
        made.append(piece)
        length += len(piece)
        if length > CHARACTERS_MAX:
            raise ValueError("the result is too long")
    return "".join(made)


def _pieces(text: str, values: tuple[Any, ...]) -> Iterator[str]:
    taken = position = 0

    def take(index: str | None = None) -> Any:
        nonlocal taken
        taken = int(index) if index else taken + 1
        return values[taken - 1] if 0 < taken <= len(values) else ""

    def number(word: str | None) -> int:
        found = take() if word == "*" else int(word or 0)
        if not isinstance(found, int) or abs(found) > WIDTH_MAX:
            raise ValueError(f"a width or precision is a number up to {WIDTH_MAX}")
        return found

    for match in VERB.finditer(text):
        yield text[position : match.start()]
        position = match.end()
        flags, first, wide, precise, index, letter = match.groups()
        if letter == "%":
            yield "%"
            continue
        if not letter or letter not in KNOWN:
            raise ValueError(f"{match[0]!r} is not known; known are %{', %'.join(KNOWN)} and %%")
        taken = int(first) - 1 if first else taken
        width = number(wide)
        precision = None if precise is None else max(number(precise), 0)
        verb = Verb(letter, flags + "-" * (width < 0), abs(width), precision)
        yield from _whole(take(index), verb)
    yield text[position:]


def _whole(value: Any, verb: Verb) -> Iterator[str]:
    """A verb is for each item of a list or a map."""
    if verb.letter == "T":
        other = "map[string]interface {}" if isinstance(value, Mapping) else "[]interface {}"
        yield _padded(
            "[]uint8" if isinstance(value, Encoded) else TYPES.get(type(value), other), verb
        )
    elif isinstance(value, Mapping):
        yield "map["
        for place, key in enumerate(sorted(value)):
            yield f"{' ' if place else ''}{_single(key, verb)}:"
            yield from _whole(value[key], verb)
        yield "]"
    elif isinstance(value, list | tuple):
        yield "["
        for place, item in enumerate(value):
            yield " " if place else ""
            yield from _whole(item, verb)
        yield "]"
    else:
        yield _single(value, verb)


def _single(value: Any, verb: Verb) -> str:
    letter = verb.letter
    if isinstance(value, int | float) and not isinstance(value, bool):
        if letter in "eEfFgG" or (letter == "v" and isinstance(value, float)):
            return _fraction(value, verb)
        if letter == "d" or (letter in "vboOxX" and isinstance(value, int)):
            return _integer(int(value), verb)
        if letter in "cU" and isinstance(value, int):
            sign = chr(value) if 0 <= value < 0x110000 and value >> 11 != 0x1B else "\ufffd"
            return _padded(sign if letter == "c" else f"U+{value:04X}", verb)
    if letter in "xX" and isinstance(value, str):
        is_encoded = isinstance(value, Encoded)
        data = a2b_base64(value) if is_encoded else value.encode(errors="surrogateescape")
        data, prefix = data[: verb.precision], "0x" * ("#" in verb.flags and bool(data))
        digits = data.hex(" ").replace(" ", f" {prefix}") if " " in verb.flags else data.hex()
        return _padded(prefix + digits if letter == "x" else (prefix + digits).upper(), verb)
    if letter not in "vstq":
        raise ValueError(f"%{letter} is not for {as_text(value)[:40]!r}")
    if isinstance(value, Encoded):
        value = a2b_base64(value).decode(errors="replace")
    text = as_text(value)[: verb.precision]
    if letter == "q" or (letter == "v" and "#" in verb.flags and isinstance(value, str)):
        text = _quoted(text, verb)
    return _padded(text, verb)


def _integer(value: int, verb: Verb) -> str:
    letter = {"v": "d", "O": "o"}.get(verb.letter, verb.letter)
    sign, digits = _sign(value, verb), format(abs(value), letter)
    if verb.precision is not None:
        digits = digits.zfill(verb.precision)
    elif "0" in verb.flags and "-" not in verb.flags:
        digits = digits.zfill(verb.width - len(sign))
    prefix = "0o" if verb.letter == "O" else ""
    if "#" in verb.flags and not (letter == "o" and digits.startswith("0")):
        prefix += PREFIXES.get(letter, "")
    return _padded(sign + prefix + digits, verb, " ")


def _fraction(value: float, verb: Verb) -> str:
    letter, size = verb.letter.replace("v", "g"), abs(value)
    if verb.precision is not None or letter not in "gG":
        digits = format(size, f".{6 if verb.precision is None else verb.precision}{letter}")
    elif verb.letter == "v":
        digits = as_text(size)
    else:  # as few digits as tell it from every other number
        needed = next((n for n in range(1, 17) if float(f"{size:.{n}g}") == size), 17)
        form = f".{needed - 1}e" if size >= 1e6 else f".{max(needed, 6)}g"
        digits = format(size, form.upper() if letter == "G" else form)
    sign = _sign(value, verb)
    if "0" in verb.flags and "-" not in verb.flags:
        digits = digits.zfill(verb.width - len(sign))
    return _padded(sign + digits, verb)


def _sign(value: float, verb: Verb) -> str:
    if value < 0:
        return "-"
    return "+" if "+" in verb.flags and verb.letter != "v" else " " * (" " in verb.flags)


def _quoted(text: str, verb: Verb) -> str:
    def escaped(sign: str) -> str:
        point = ord(sign)
        if sign == '"' or sign in ESCAPES:
            return f"\\{ESCAPES.get(sign, sign)}"
        if sign.isprintable() and (point < 0x80 or "+" not in verb.flags):
            return sign
        if point < 0x80:
            return f"\\x{point:02x}"
        return f"\\u{point:04x}" if point < 0x10000 else f"\\U{point:08x}"

    if verb.letter == "q" and "#" in verb.flags and text.isprintable() and "`" not in text:
        return f"`{text}`"
    return '"' + "".join(map(escaped, text)) + '"'


def _padded(text: str, verb: Verb, filler: str = "") -> str:
    if "-" in verb.flags:
        return text.ljust(verb.width)
    return text.rjust(verb.width, filler or ("0" if "0" in verb.flags else " "))
