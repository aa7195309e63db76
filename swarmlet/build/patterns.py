"""Patterns of paths: .dockerignore, `COPY --exclude` and the wildcards of COPY's sources.

Pure. Go's filepath.Match, with ** for any number of directories where Docker has it. The command
line imports this, so it takes next to nothing.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence

from swarmlet.build.errors import BuildError
from swarmlet.files.textfiles import NotText, decode

WILD = frozenset("*?[")
IGNORE_FILE = ".dockerignore"
DOCKERFILE_BYTES_MAX = 4 << 20
#: Characters of one pattern, and bytes and patterns of an ignore file.
PATTERN_LENGTH_MAX = 4096
IGNORE_BYTES_MAX = DOCKERFILE_BYTES_MAX
PATTERNS_MAX = 50_000

#: Tokens for `*`, for `**`, and for the choice to skip the next two.
_STAR, _ANY, _FORK = "star", "any", "fork"
#: `**/`: nothing, or anything that ends with a slash.
_DIRECTORIES = [_FORK, _ANY, "/"]


class BadPattern(BuildError, ValueError):
    """What is wrong with the pattern."""


class Pattern:
    """Matches a path, or a directory above it, in time that is linear in the path's length.

    A regular expression would backtrack for hours on `*a*a*a…b`. Here all ways through the pattern
    are followed at once: bit N of an integer says that the first N tokens can have matched.
    """

    __slots__ = ("_any", "_end", "_forks", "_literal", "_sets", "_stars", "_takes", "_texts")

    def __init__(self, pattern: str) -> None:
        """Raises BadPattern."""
        if len(pattern) > PATTERN_LENGTH_MAX:
            raise BadPattern(f"{pattern[:40]!r}… is longer than {PATTERN_LENGTH_MAX} characters")
        tokens = _read_tokens(pattern)
        bits: dict[str, int] = {}
        for at, token in enumerate(tokens):
            bits[token] = bits.get(token, 0) | 1 << at
        self._end = 1 << len(tokens)
        self._any, self._forks = bits.pop(_ANY, 0), bits.pop(_FORK, 0)
        self._stars = bits.pop(_STAR, 0) | self._any
        self._texts = {token: mask for token, mask in bits.items() if len(token) == 1}
        self._sets = [(re.compile(token), mask) for token, mask in bits.items() if len(token) > 1]
        self._takes: dict[str, int] = {}  # the tokens that match a character, once it was seen
        # Most paths are ruled out at once, because they lack the pattern's longest plain text.
        self._literal = _longest_text(tokens)

    def matches(self, path: str) -> bool:
        if self._literal not in f"/{path}/":
            return False
        stars, forks, takes = self._stars, self._forks, self._takes
        states = 1
        for char in f"{path}/":
            if taken := states & forks:
                states |= taken << 1 | taken << 3
            states |= (states & stars) << 1
            if char == "/" and states & self._end:
                return True
            if char not in takes:
                in_sets = sum(mask for members, mask in self._sets if members.match(char))
                takes[char] = self._texts.get(char, 0) | in_sets
            states = (states & takes[char]) << 1 | states & (self._any if char == "/" else stars)
            if not states:
                break
        return False


def _longest_text(tokens: list[str]) -> str:
    """Return a text that each matching path contains, with a slash added at both of its ends."""
    padded, texts = ["/", *tokens, "/"], [""]
    for at, token in enumerate(padded):
        # `a**/b` matches `ab`, so the slash of `**/` is certain only if another one precedes it.
        is_optional = padded[max(at - 2, 0) : at + 1] == _DIRECTORIES and padded[at - 3] != "/"
        if len(token) > 1 or is_optional:
            texts.append("")
        else:
            texts[-1] += token
    return max(texts, key=len)


def _read_tokens(pattern: str) -> list[str]:
    """Return plain characters, regular expressions for one character, _STAR, _ANY and _FORK.

    Stars that add nothing to those before them are dropped, so at most one follows a `**/`.
    """
    tokens: list[str] = []
    at = 0
    while at < len(pattern):
        char = pattern[at]
        at += 1
        if char == "*":
            stars = [_STAR]
            if pattern.startswith("*", at):
                stars = _DIRECTORIES if pattern.startswith("*/", at) else [_ANY]
                at += 2 if stars == _DIRECTORIES else 1
            if stars != [_STAR] and tokens[-3:] == _DIRECTORIES:
                del tokens[-3:]
            if tokens[-1:] != [_ANY]:
                tokens += stars
        elif char == "?":
            tokens.append("[^/]")
        elif char == "[":
            members, at = _translate_set(pattern, at)
            tokens.append(members)
        elif char == "\\":
            if at >= len(pattern):
                raise BadPattern(f"{pattern!r} ends with a backslash")
            tokens.append(pattern[at])
            at += 1
        else:
            tokens.append(char)
    return tokens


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

    def __init__(self, pattern: str) -> None:
        self.text = _plain(pattern).removeprefix("!")
        self.matches = Pattern(self.text).matches
        self.is_exception = pattern.startswith("!")


class Ignored:
    """What a list of patterns leaves out: of those that match a path or its folders the last one
    counts."""

    def __init__(self, patterns: Iterable[str]) -> None:
        """Raises BadPattern."""
        self.rules = [Rule(pattern) for pattern in patterns]
        self._exceptions = [rule.text for rule in self.rules if rule.is_exception]

    def __bool__(self) -> bool:
        return bool(self.rules)

    def leaves_out(self, path: str) -> bool:
        """Whether *path*, relative to the context, is left out."""
        left_out = False
        for rule in self.rules:
            if rule.is_exception is left_out and rule.matches(path):
                left_out = not left_out
        return left_out

    def may_spare_below(self, folder: str) -> bool:
        """Whether something in *folder*, which is left out, may be an exception."""
        return any(set(text) & WILD or text.startswith(f"{folder}/") for text in self._exceptions)


class Excluded(Ignored):
    """What `COPY --exclude` leaves out, by the paths that files get in the target, as in BuildKit.

    A pattern also counts from the root that they are taken from, where *start* stands before those
    paths: Dockerfiles keep secrets out that way. Not so one that would leave nothing: of stars
    alone, or for the directory that the source has *named*.
    """

    def __init__(self, patterns: Iterable[str], start: str, named: str) -> None:
        super().__init__(patterns)
        self._start = start
        self._from_root = [
            rule
            for rule in self.rules
            if rule.is_exception or (rule.text.strip("*/") and not rule.matches(named))
        ]

    def leaves_out(self, path: str) -> bool:
        if super().leaves_out(path):
            return True
        for rule in reversed(self._from_root):
            if rule.is_exception and rule.matches(path):
                return False
            if rule.matches(posixpath.join(self._start, path)):
                return not rule.is_exception
        return False

    def may_spare_below(self, folder: str) -> bool:
        whole = posixpath.join(self._start, folder)
        return super().may_spare_below(folder) or super().may_spare_below(whole)


def read_ignore_file(data: bytes) -> Ignored:
    """Return what a .dockerignore says. Raises BadPattern."""
    return Ignored(read_patterns(data))


def read_patterns(data: bytes) -> list[str]:
    """Return the patterns as BuildKit's clients take them, relative to the context."""
    if len(data) > IGNORE_BYTES_MAX:
        raise BadPattern(f"the ignore file is larger than {IGNORE_BYTES_MAX >> 20} MiB")
    try:
        lines = decode(data, "surrogateescape").splitlines()
    except NotText as error:
        raise BadPattern(f"the ignore file cannot be read: {error}") from None
    found = (_plain(line.strip()) for line in lines if not line.startswith("#"))
    patterns = [pattern for pattern in found if pattern not in ("", "!", ".", "!.")]
    if len(patterns) > PATTERNS_MAX:
        raise BadPattern(f"the ignore file has more than {PATTERNS_MAX} patterns")
    return patterns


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
