"""Patterns of paths: .dockerignore, `COPY --exclude` and the wildcards of COPY's sources.

Pure. Go's filepath.Match, with ** for any number of folders where Docker has it. The command line
imports this, so it takes next to nothing.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence

from swarmlet.build.errors import BuildError
from swarmlet.files.textfiles import NotText, decode

WILD = frozenset("*?[")
IGNORE_FILE = ".dockerignore"


class BadPattern(BuildError, ValueError):
    """What is wrong with the pattern."""


def translate(pattern: str) -> str:
    """Return the regular expression of *pattern*. Raises BadPattern."""
    out, at = [], 0
    while at < len(pattern):
        char = pattern[at]
        at += 1
        if char == "*" and pattern.startswith("*", at):
            at += 1
            if pattern.startswith("/", at):
                at += 1
                out.append("(?:.*/)?")
            else:
                out.append(".*")
        elif char == "*":
            out.append("[^/]*")
        elif char == "?":
            out.append("[^/]")
        elif char == "[":
            piece, at = _translate_set(pattern, at)
            out.append(piece)
        elif char == "\\":
            if at >= len(pattern):
                raise BadPattern(f"{pattern!r} ends with a backslash")
            out.append(re.escape(pattern[at]))
            at += 1
        else:
            out.append(re.escape(char))
    return "".join(out)


def _translate_set(pattern: str, at: int) -> tuple[str, int]:
    """`[a-z]`, `[^a]`: what stands behind the bracket before *at*, and where it ends."""
    negated = pattern.startswith("^", at)
    at += negated
    members: list[str] = []
    while at < len(pattern) and (pattern[at] != "]" or not members):
        is_range = pattern[at] == "-" and members and pattern[at + 1 : at + 2] not in ("", "]")
        if pattern[at] == "\\":
            at += 1
        if at >= len(pattern):
            break
        members.append("-" if is_range else re.escape(pattern[at]))
        at += 1
    if at >= len(pattern):
        raise BadPattern(f"a [ is not closed in {pattern!r}")
    found = f"(?!/)[{'^' if negated else ''}{''.join(members)}]"
    try:
        re.compile(found)
    except re.error:
        raise BadPattern(f"the set of characters in {pattern!r} is not one") from None
    return found, at + 1


class Rule:
    """No dataclass: to load those takes the command line as long as all of its own modules."""

    __slots__ = ("is_exception", "matches", "text")

    def __init__(self, text: str, matches: re.Pattern[str], is_exception: bool) -> None:
        self.text = text
        self.matches = matches
        self.is_exception = is_exception


class Ignored:
    """What a list of patterns leaves out: of those that match a path or its folders the last one
    counts."""

    def __init__(self, patterns: Iterable[str]) -> None:
        """Raises BadPattern."""
        self.rules = [_rule(pattern) for pattern in patterns]
        self._exceptions = [rule.text for rule in self.rules if rule.is_exception]

    def __bool__(self) -> bool:
        return bool(self.rules)

    def leaves_out(self, path: str) -> bool:
        """Whether *path*, relative to the context, is left out."""
        left_out = False
        for rule in self.rules:
            if rule.is_exception is left_out and rule.matches.fullmatch(path):
                left_out = not left_out
        return left_out

    def may_spare_below(self, folder: str) -> bool:
        """Whether something in *folder*, which is left out, may be an exception."""
        return any(set(text) & WILD or text.startswith(f"{folder}/") for text in self._exceptions)


class Excluded(Ignored):
    """What `COPY --exclude` leaves out, by the paths that files get in the target, as in BuildKit.

    A pattern also counts from the root that they are taken from, where *start* stands before those
    paths: Dockerfiles keep secrets out that way. Not so one that would leave nothing: of stars
    alone, or for the folder that the source has *named*.
    """

    def __init__(self, patterns: Iterable[str], start: str, named: str) -> None:
        super().__init__(patterns)
        self._start = start
        self._from_root = [
            rule
            for rule in self.rules
            if rule.is_exception or (rule.text.strip("*/") and not rule.matches.fullmatch(named))
        ]

    def leaves_out(self, path: str) -> bool:
        if super().leaves_out(path):
            return True
        for rule in reversed(self._from_root):
            if rule.is_exception and rule.matches.fullmatch(path):
                return False
            if rule.matches.fullmatch(posixpath.join(self._start, path)):
                return not rule.is_exception
        return False

    def may_spare_below(self, folder: str) -> bool:
        whole = posixpath.join(self._start, folder)
        return super().may_spare_below(folder) or super().may_spare_below(whole)


def _rule(pattern: str) -> Rule:
    is_exception = pattern.startswith("!")
    text = _plain(pattern).removeprefix("!")
    return Rule(text, re.compile(f"{translate(text)}(?:/.*)?", re.DOTALL), is_exception)


def read_ignore_file(data: bytes) -> Ignored:
    """Return what a .dockerignore says. Raises BadPattern."""
    return Ignored(read_patterns(data))


def read_patterns(data: bytes) -> list[str]:
    """Return the patterns as BuildKit's clients take them, relative to the context."""
    try:
        lines = decode(data, "surrogateescape").splitlines()
    except NotText as error:
        raise BadPattern(f"the ignore file cannot be read: {error}") from None
    found = (_plain(line.strip()) for line in lines if not line.startswith("#"))
    return [pattern for pattern in found if pattern not in ("", "!", ".", "!.")]


def _plain(pattern: str) -> str:
    mark = "!" if pattern.startswith("!") else ""
    return mark + posixpath.normpath(pattern.removeprefix("!").strip()).lstrip("/")


def dockerfile_names(dockerfile: str) -> Sequence[str]:
    """The names that *dockerfile* may have, the first that is there counts."""
    folder, name = posixpath.split(dockerfile)
    small = (posixpath.join(folder, "dockerfile"),) if name == "Dockerfile" else ()
    return (dockerfile, *small)


def ignore_files(dockerfile: str) -> Sequence[str]:
    """The names that a .dockerignore may have for *dockerfile*, the first that is there counts."""
    return (f"{dockerfile}{IGNORE_FILE}", IGNORE_FILE)
