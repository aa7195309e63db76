"""Modes of files as chmod(1) has them: 755, u+x, go=r,a+X. Pure."""

from __future__ import annotations

import re

from swarmlet.util.numerals import is_number

_CLAUSE = re.compile(r"([ugoa]*)((?:[-+=](?:[ugo]|[rwxXst]*))+)")
_ACTION = re.compile(r"([-+=])([ugo]|[rwxXst]*)")
_SHIFTS = {"u": 6, "g": 3, "o": 0}
_BITS = {"r": 4, "w": 2, "x": 1}


def is_mode(text: str) -> bool:
    if re.fullmatch(r"0*[0-7]{1,4}", text):
        return True
    return all(_CLAUSE.fullmatch(clause) for clause in text.split(","))


def apply_mode(text: str, mode: int, *, is_folder: bool) -> int:
    """Return what *mode* becomes by *text*, for which is_mode() holds."""
    if is_number(text):
        return int(text, 8)
    for clause in text.split(","):
        match = _CLAUSE.fullmatch(clause)
        assert match is not None, text
        who = match[1].replace("a", "ugo") or "ugo"
        for action, letters in _ACTION.findall(match[2]):
            mode = _act(mode, who, action, letters, is_folder=is_folder)
    return mode


def _act(mode: int, who: str, action: str, letters: str, *, is_folder: bool) -> int:
    if "X" in letters and (is_folder or mode & 0o111):
        letters += "x"
    bits = sum(_BITS[letter] for letter in set(letters) & set(_BITS))
    if letters in _SHIFTS:  # g=u
        bits = mode >> _SHIFTS[letters] & 7
    given = sum(bits << _SHIFTS[one] for one in set(who))
    given |= 0o1000 if "t" in letters else 0
    if "s" in letters:
        given |= (0o4000 if "u" in who else 0) | (0o2000 if "g" in who else 0)
    if action == "-":
        return mode & ~given
    if action == "=":
        mode &= ~sum(7 << _SHIFTS[one] for one in set(who))
    return mode | given
