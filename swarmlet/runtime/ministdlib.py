"""Small substitutes for `contextlib`, `functools`, `re` and `signal`, which take long to import.

`swarmlet-oci` starts again for each call of an engine, and a container begins as a copy of the
process that makes it: with `enum`, `collections` and what else comes along, they were a quarter of
a call. Type checkers see the originals, and so does whoever needs more than is here.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal as signal
    from contextlib import contextmanager as contextmanager
    from contextlib import suppress as suppress
    from functools import cache as cache
    from typing import Any
else:
    # The part of `signal` that is written in C: signals are plain numbers.
    import _signal as signal  # noqa: F401 (for others)

    class suppress:  # noqa: N801 (as in contextlib)
        def __init__(self, *kinds: type[BaseException]) -> None:
            self._kinds = kinds

        def __enter__(self) -> None:
            pass

        def __exit__(self, kind: Any, *_: object) -> bool:
            return kind is not None and issubclass(kind, self._kinds)

    def contextmanager(function: Any) -> Any:
        return lambda *values, **named: _Block(function(*values, **named))

    def cache(function: Any) -> Any:
        known: dict[Any, Any] = {}

        def remembering(*values: Any) -> Any:
            if values not in known:
                if len(known) >= REMEMBERED_MAX:
                    known.clear()
                known[values] = function(*values)
            return known[values]

        return remembering

    class _Block:
        def __init__(self, steps: Any) -> None:
            self._steps = steps

        def __enter__(self) -> Any:
            return next(self._steps)

        def __exit__(self, kind: Any, failure: Any, trace: Any) -> bool:
            if failure is None:
                next(self._steps, None)
                return False
            try:
                self._steps.throw(failure)
            except StopIteration:
                return True
            except BaseException as raised:
                if raised is failure:
                    return False
                raise
            raise RuntimeError("a block goes on after a failure in it")


#: What a function under `cache` remembers; then it forgets them all.
REMEMBERED_MAX = 64

LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"


def consists_of(text: str, characters: str) -> bool:
    """Whether *text* is one or more of *characters*."""
    return bool(text) and not text.strip(characters)


def fits(pattern: str, text: str) -> bool:
    """Whether all of *text* fits the regular expression; loads `re`, so for what is rare."""
    import re

    return re.fullmatch(pattern, text) is not None
