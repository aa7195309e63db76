"""Splits and expands the words of a Dockerfile: quotes, escapes and $VARIABLE.

Pure. The same words are in `--change` of an import or a commit. The forms are those of
`docker/dockerfile:1`: ${NAME}, :- - :+ + :? ?, the prefixes # and ##, the suffixes % and %%, and
the replacements / and //.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import field, replace
from itertools import chain

from swarmlet.images.errors import BadChange
from swarmlet.util.records import dataclass

#: Forms in one another, such as ${A:-${B:-c}}.
DEPTH_MAX = 20
#: Characters that come of one text: a variable in itself must not fill the memory.
EXPANDED_MAX = 1 << 20
#: Characters that come of all texts of a build: each use of a variable is a copy of its value.
BUDGET_MAX = 32 << 20
#: Characters of a value in which a pattern with wildcards is replaced: the time is their square.
REPLACED_MAX = 4096
#: Characters of a pattern, and what matching one character spends of the budget.
PATTERN_MAX = 4096
MATCH_COST = 8

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*|[0-9]+")
_OWN = re.compile(r"[0-9]+|[@*#?$!-]")
#: One character of a pattern; a wildcard behind a backslash is a character like others.
_SIGN = re.compile(r"\\[*?\\]|.", re.DOTALL)


@dataclass(slots=True)
class Budget:
    """Counts the characters that instructions come to, for all who share it."""

    spent: int = 0

    def spend(self, characters: int) -> None:
        """Raises BadChange."""
        self.spent += characters
        if self.spent > BUDGET_MAX:
            raise BadChange(
                f"with their variables the instructions come to more than {BUDGET_MAX} characters;"
                " put long values into files"
            )


@dataclass(slots=True)
class Words:
    """Reads words with *variables*; *used* are the names that were asked for.

    *escape* is a backslash, or the backtick of `# escape=`.
    """

    variables: Mapping[str, str]
    escape: str = "\\"
    used: set[str] = field(default_factory=set)
    is_strict: bool = True  # whether ${NAME:?} fails
    budget: Budget = field(default_factory=Budget)

    def split(self, text: str, given: Container[str] = ()) -> Iterator[str]:
        """Yield the words of *text* without their quotes. Raises BadChange.

        In NAME=DEFAULT with a name that is *given*, variables may be missing: nobody needs it.
        """
        at = 0
        while at < len(text):
            if text[at].isspace():
                at += 1
                continue
            name = _NAME.match(text, at)
            reader = replace(self, is_strict=False) if name and name[0] in given else self
            word, at = reader._read(text, at, stops=" \t\r\n\v\f")
            yield word

    def whole(self, text: str) -> str:
        """Return *text* as one word, blanks included. Raises BadChange."""
        return self._read(text, 0)[0]

    def content(self, text: str) -> str:
        """Return the *text* of a file in a heredoc: quotes are characters like others there."""
        return self._read(text, 0, quotes="")[0]

    def _read(
        self,
        text: str,
        at: int,
        *,
        stops: str = "",
        quotes: str = "'\"",
        depth: int = 0,
        is_pattern: bool = False,
    ) -> tuple[str, int]:
        """Read until one of *stops* outside of quotes; return what was meant, and where it ends."""
        if depth > DEPTH_MAX:
            raise BadChange(f"more than {DEPTH_MAX} variables in one another")
        out: list[str] = []
        size, quote, opened = 0, "", at
        while at < len(text):
            char = text[at]
            if not quote and char in stops:
                break
            at += 1
            if char == quote:
                quote = ""
                continue
            if not quote and char in quotes:
                quote, opened = char, at
                continue
            if char == self.escape and quote != "'" and at < len(text):
                # Inside of double quotes only what is special there loses its escape.
                special = f'"${self.escape}' if quote else ("$" + self.escape if not quotes else "")
                piece = text[at] if not special or text[at] in special else char + text[at]
                if is_pattern and piece in ("*", "?", "\\"):
                    piece = f"\\{piece}"
                at += 1
            elif char == "$" and quote != "'":
                piece, at = self._variable(text, at, depth)
            else:
                piece = char
            out.append(piece)
            size += len(piece)
            _check_length(size)
        if quote:
            raise BadChange(f"a {quote} is not closed: {text[opened - 1 : opened + 20]}")
        self.budget.spend(size)
        return "".join(out), at

    def _variable(self, text: str, at: int, depth: int) -> tuple[str, int]:
        """Return the value of what stands behind the dollar before *at*, and where it ends."""
        braced = text.startswith("{", at)
        match = _NAME.match(text, at + braced)
        if match is None:
            if braced:
                raise BadChange("${ needs the name of a variable behind it")
            # A shell's own parameters, such as $$ and $1, have no value here.
            own = _OWN.match(text, at)
            return ("", own.end()) if own else ("$", at)
        name = match[0]
        self.used.add(name)
        value = self.variables.get(name)
        if not braced:
            return value or "", match.end()
        at = match.end()
        if text.startswith("}", at):
            return value or "", at + 1
        for form in (":-", ":+", ":?", "-", "+", "?", "##", "#", "%%", "%", "//", "/"):
            if text.startswith(form, at):
                return self._modified(text, at + len(form), name, value, form, depth)
        if at >= len(text):
            raise BadChange(f"${{{name} is not closed")
        raise BadChange(f"${{{name}{text[at]}…: {text[at]!r} is not a modifier; :- :+ # % / are")

    def _modified(
        self, text: str, at: int, name: str, value: str | None, form: str, depth: int
    ) -> tuple[str, int]:
        ends = "/}" if form in ("/", "//") else "}"
        word, at = self._read(text, at, stops=ends, depth=depth + 1, is_pattern=form[0] in "#%/")
        pattern = self._pattern(word, value or "") if form[0] in "#%/" else []
        other = ""
        if form in ("/", "//") and text.startswith("/", at):
            other, at = self._read(text, at + 1, stops="}", depth=depth + 1)
        if not text.startswith("}", at):
            raise BadChange(f"${{{name}{form} is not closed")
        is_set = bool(value) if form.startswith(":") else value is not None
        found = value or ""
        match form[-1]:
            case "-":
                found = found if is_set else word
            case "+":
                found = word if is_set else ""
            case "?":
                if not is_set and self.is_strict:
                    raise BadChange(f"{name}: {word or 'is not set'}")
            case "#":
                found = found[_prefix(pattern, found, self.budget, longest=form == "##") :]
            case "%":
                end = _prefix(pattern[::-1], found[::-1], self.budget, longest=form == "%%")
                found = found[: len(found) - end]
            case _:
                found = _replace(found, pattern, other, self.budget, every=form == "//")
        return found, at + 1

    def _pattern(self, word: str, value: str) -> list[str]:
        """Return the characters of the pattern *word*, for which *value* is about to be copied."""
        if len(word) > PATTERN_MAX:
            raise BadChange(f"a pattern has at most {PATTERN_MAX} characters")
        self.budget.spend(len(value))
        return _SIGN.findall(word)


def _check_length(characters: int) -> None:
    if characters > EXPANDED_MAX:
        raise BadChange(f"the text is longer than {EXPANDED_MAX} characters")


def _prefix(pattern: Sequence[str], text: str, budget: Budget, *, longest: bool) -> int:
    """Return how many characters the shortest or longest beginning has that *pattern* matches."""
    found = 0
    for end in _ends(pattern, text, budget):
        found = end
        if not longest:
            break
    return found


def _ends(pattern: Sequence[str], text: str, budget: Budget) -> Iterator[int]:
    """Yield where a match of *pattern* (* and ? are wildcards) from the start of *text* may end.

    All ways are followed at once, a bit for each, so no pattern takes longer than its length.
    """
    budget.spend(len(pattern) * MATCH_COST)
    stars = sum(1 << at for at, char in enumerate(pattern) if char == "*")
    any_one = sum(1 << at for at, char in enumerate(pattern) if char == "?")
    same: dict[str, int] = {}
    for at, char in enumerate(pattern):
        if char not in ("*", "?"):
            same[char[-1]] = same.get(char[-1], 0) | 1 << at
    whole = 1 << len(pattern)

    def skip_stars(states: int) -> int:
        while more := (states & stars) << 1 & ~states:
            states |= more
        return states

    states = skip_stars(1)
    for end, char in enumerate(chain(text, [""])):
        budget.spend(MATCH_COST)
        if states & whole:
            yield end
        taken = states & (any_one | same.get(char, 0))
        states = skip_stars(taken << 1 | states & stars)
        if not states:
            return


def _replace(text: str, pattern: Sequence[str], other: str, budget: Budget, *, every: bool) -> str:
    if not pattern:
        return text
    if not set(pattern) & set("*?"):
        plain = "".join(char[-1] for char in pattern)
        count = text.count(plain) if every else int(plain in text)
        _check_length(len(text) + count * (len(other) - len(plain)))
        return text.replace(plain, other, count)
    if len(text) > REPLACED_MAX:
        raise BadChange(f"a pattern is replaced in at most {REPLACED_MAX} characters")
    out, at = [], 0
    while at < len(text):
        length = _prefix(pattern, text[at:], budget, longest=True)
        if length:
            out.append(other)
            at += length
            if every:
                continue
            break
        out.append(text[at])
        at += 1
    _check_length(sum(map(len, out)))
    return "".join(out) + text[at:]
