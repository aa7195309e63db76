"""JSON for programs that live for milliseconds, without the package `json`.

That package loads `re`, and with it takes as long as all else that `swarmlet ps` does. What does
the work in it is a part of CPython written in C, which is called here directly; where there is no
such part, `json` itself is. A test compares the two.
"""

from __future__ import annotations

lazy import json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class _Reading:
    """What the scanner asks for: json.JSONDecoder's defaults."""

    strict = True
    object_hook = object_pairs_hook = array_hook = None
    parse_float = parse_constant = float
    parse_int = int


def _refuse(value: object) -> Any:
    raise TypeError(f"{type(value).__name__} has no form in JSON")


try:
    from _json import encode_basestring_ascii, make_encoder, make_scanner

    _scan: Any = make_scanner(_Reading)  # type: ignore[arg-type]

    def _encoder(colon: str, comma: str) -> Any:
        return make_encoder(
            None, _refuse, encode_basestring_ascii, None, colon, comma, False, False, True
        )

    _encode, _encode_tight = _encoder(": ", ", "), _encoder(":", ",")
except ImportError, TypeError, AttributeError:  # another Python than CPython, or a later one
    _scan = None


def loads(text: bytes) -> Any:
    """Raises ValueError."""
    if _scan is not None:
        whole = text.decode().strip(" \t\r\n")
        try:
            value, end = _scan(whole, 0)
            if end == len(whole):
                return value
        except StopIteration, SystemError:
            pass  # SystemError: of a class in the package, which is not loaded

    return json.loads(text)  # which also says what is wrong


def dumps(value: Any, *, tight: bool = False) -> str:
    """*tight*: without spaces, as Docker's client prints it. Raises ValueError, TypeError."""
    if _scan is None:
        return json.dumps(value, separators=(",", ":") if tight else None)
    return "".join((_encode_tight if tight else _encode)(value, 0))
