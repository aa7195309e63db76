"""Compiles and runs users' regular expressions: name filters, and `--log-opt env-regex`.

They are written for Go, which matches in linear time. Python may try for years on `^([A-Z_]+)*_ID$`
and a name of 40 letters, and no other thread runs meanwhile. Only a signal interrupts it.
"""

from __future__ import annotations

import re
import signal
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

#: Processor time for one expression and all its texts. A usual one takes 1 ms for 1,000.
SECONDS_MAX = 0.25
#: Of a text that is searched. Python looks for signals only every few thousand steps, and one
#: step may read the whole text: on a megabyte, `\w*+!` is interrupted after 11 seconds.
CHARACTERS_MAX = 1024
#: Classes such as `[[:digit:]]`, which Go's expressions have and Python's take for some letters.
CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "ascii": r"\x00-\x7f",
    "blank": r"\t ",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r"\t-\r ",
    "upper": "A-Z",
    "word": "0-9A-Za-z_",
    "xdigit": "0-9A-Fa-f",
}
#: An expression of nothing but a name.
_PLAIN = re.compile(r"(\^?)([\w/.-]*)(\$?)")


class BadExpression(ValueError):
    """What is wrong with it, as the end of a sentence."""


def matching(expression: str, texts: Iterable[str]) -> set[str]:
    """Return those of *texts* in which *expression* is found. Raises BadExpression."""
    if plain := _PLAIN.fullmatch(expression):  # tools ask for hundreds of names at once
        if "." not in plain[2]:
            return _holding(plain[1], plain[2], plain[3], texts)
        texts = _holding("", max(plain[2].split("."), key=len), "", texts)  # as names of tasks
    written = re.sub(r"\[:([a-z]+):\]", lambda match: CLASSES.get(match[1], match[0]), expression)
    try:
        with _limited():
            search = re.compile(written).search
            return {text for text in texts if search(text, 0, CHARACTERS_MAX)}
    except (re.error, RecursionError, OverflowError) as exc:
        raise BadExpression(f"is not a regular expression ({exc})") from None
    except TimeoutError:
        raise BadExpression("takes too long to match (avoid a repetition within another)") from None


def _holding(begins: str, word: str, ends: str, texts: Iterable[str]) -> set[str]:
    if begins and ends:
        return {word} if word in texts else set()
    if begins:
        return {text for text in texts if text.startswith(word)}
    return {text for text in texts if (text.endswith(word) if ends else word in text)}


@contextmanager
def _limited() -> Iterator[None]:
    """Raise TimeoutError in the block after SECONDS_MAX. Only the main thread can have that."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    due: float | None = time.thread_time() + SECONDS_MAX

    def look(*_: object) -> None:
        nonlocal due
        # The timer also counts the time of other threads.
        if due is not None and time.thread_time() >= due:
            due = None
            raise TimeoutError

    # The handler stays: without one, a signal that is still on its way would end the process.
    signal.signal(signal.SIGVTALRM, look)
    signal.siginterrupt(signal.SIGVTALRM, False)
    signal.setitimer(signal.ITIMER_VIRTUAL, SECONDS_MAX, SECONDS_MAX / 10)
    try:
        yield
    finally:
        due = None
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
