"""Parses a Dockerfile into instructions, each with its flags, heredocs and line.

Pure. As the reference of `docker/dockerfile:1` has it: parser directives, an escape of the user's
choice, lines that go on with comments between them, heredocs. What an instruction means is in
instructions.py.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import field, replace
lazy import difflib

from swarmlet.build.errors import DOCKERFILE, DockerfileError
from swarmlet.build.patterns import DOCKERFILE_BYTES_MAX
from swarmlet.files.textfiles import NotText, decode
from swarmlet.util.records import dataclass

#: Instructions in a Dockerfile: far above use.
INSTRUCTIONS_MAX = 10_000
#: Flags of one instruction.
FLAGS_MAX = 1000

INSTRUCTIONS = (
    "ADD", "ARG", "CMD", "COPY", "ENTRYPOINT", "ENV", "EXPOSE", "FROM", "HEALTHCHECK", "LABEL",
    "MAINTAINER", "ONBUILD", "RUN", "SHELL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR",
)  # fmt: skip
#: Those whose --flags are for the builder. HEALTHCHECK's are read with the rest of it.
WITH_FLAGS = ("ADD", "COPY", "FROM", "RUN")
WITH_HEREDOCS = ("ADD", "COPY", "RUN")
#: The newest version of `docker/dockerfile` whose reference is read here.
SYNTAX = (1, 20)

_DIRECTIVE = re.compile(r"#\s*([A-Za-z][A-Za-z0-9]*)\s*=\s*+(.+)")
_HEREDOC = re.compile(r"[0-9]*<<(-?)([^<]+)")
_RAW_WORD = re.compile(r"""(?:[^\s"']|"[^"]*"|'[^']*'|["'])+""")
#: `<< NAME`, or else a whole word, so that none is found between quotes.
_APART = re.compile(rf"([0-9]*<<-?)\s+(?!-)({_RAW_WORD.pattern})|{_RAW_WORD.pattern}")
#: Also as a mirror of Docker Hub has it. Like BuildKit, it ignores what follows a blank.
_SYNTAX = re.compile(r"(?:\S+/)?docker/dockerfile(?:-upstream)?(?::([\w.-]+))?(?:@\S+)?(?: .*)?")


@dataclass(frozen=True, slots=True)
class Heredoc:
    """A text in the Dockerfile itself. One whose name was in quotes is taken as it is."""

    name: str
    content: str
    expands: bool = True


@dataclass(frozen=True, slots=True)
class Flag:
    name: str
    value: str  # "" for one without a value
    place: tuple[int, int]


@dataclass(frozen=True, slots=True)
class Instruction:
    """One instruction. *text* is it in one line, as the history of images shows it."""

    word: str
    rest: str
    line: int
    last: int
    flags: tuple[Flag, ...] = ()
    heredocs: tuple[Heredoc, ...] = ()
    text: str = ""
    places: tuple[tuple[int, int, int], ...] = ()  # offset in the text -> line and column
    file: str = DOCKERFILE  # that it is in, as its user calls it

    def fail(self, why: str, place: tuple[int, int] | None = None) -> DockerfileError:
        """Return the error to raise about this instruction, or about *place* in it."""
        line, column = place or (self.line, self.place(0)[1])
        return DockerfileError(why, line, column, max(self.last, line), self.file)

    def place(self, offset: int) -> tuple[int, int]:
        """Return line and column of what stands at *offset* of the text."""
        at = bisect_right(self.places, offset, key=lambda place: place[0])
        start, line, column = self.places[at - 1] if at else (0, self.line, 1)
        return line, column + offset - start

    def place_of(self, word: str) -> tuple[int, int]:
        """Return where *word* stands, or where the instruction does."""
        return self.place(max(0, self.text.find(word)))


@dataclass(frozen=True, slots=True)
class Dockerfile:
    text: str
    instructions: tuple[Instruction, ...]
    escape: str = "\\"
    warnings: tuple[str, ...] = ()
    checks: str = ""  # `skip=NAME,NAME;error=true`, or `skip=all`
    file: str = DOCKERFILE


def read_dockerfile(data: bytes, file: str = DOCKERFILE) -> Dockerfile:
    """Return what *data* says, which its user calls *file*. Raises DockerfileError."""
    if len(data) > DOCKERFILE_BYTES_MAX:
        raise DockerfileError(f"it is longer than {DOCKERFILE_BYTES_MAX >> 20} MiB", 1, file=file)
    try:
        lines = decode(data).split("\n")
    except NotText as error:
        raise DockerfileError(f"it {error.cause}", error.line, file=file) from None
    directives, warnings = _read_directives(lines, file)
    escape = directives.get("escape", "\\")
    found = []
    for instruction in read_instructions(lines, escape, file=file):
        found.append(instruction)
        if len(found) > INSTRUCTIONS_MAX:
            raise instruction.fail(f"it has more than {INSTRUCTIONS_MAX} instructions")
    if not found:
        raise DockerfileError("file with no instructions", 1, file=file)
    checks = directives.get("check", "")
    return Dockerfile("\n".join(lines), tuple(found), escape, tuple(warnings), checks, file)


def _read_directives(lines: Sequence[str], file: str) -> tuple[dict[str, str], list[str]]:
    """Return the parser directives, which stand before all else, and what to warn of."""
    found: dict[str, str] = {}
    warnings: list[str] = []
    for number, line in enumerate(lines, 1):
        match = _DIRECTIVE.fullmatch(line.strip())
        name = match[1].lower() if match else ""
        if match is None or name not in ("syntax", "escape", "check"):
            break
        if name in found:
            text = f"only one {name} parser directive can be used"
            raise DockerfileError(text, number, file=file)
        found[name] = match[2]
        if name == "escape" and match[2] not in ("\\", "`"):
            text = f"invalid ESCAPE '{match[2]}'. Must be ` or \\"
            raise DockerfileError(text, number, file=file)
        if name == "syntax":
            warnings += _check_syntax(match[2], number, file)
    return found, warnings


def _check_syntax(text: str, line: int, file: str) -> list[str]:
    match = _SYNTAX.fullmatch(text)
    if match is None:
        why = f"syntax {text}: only docker/dockerfile is understood, and it is built in"
        raise DockerfileError(why, line, file=file)
    version = tuple(int(part) for part in re.findall(r"\d+", (match[1] or "").partition("-")[0]))
    if version[:2] <= SYNTAX:
        return []
    ours = ".".join(map(str, SYNTAX))
    return [f"{file}:{line}: syntax {text} is newer than {ours}, which is what is read here"]


def read_instructions(
    lines: Sequence[str], escape: str, first: int = 1, *, file: str = DOCKERFILE
) -> Iterator[Instruction]:
    """Yield the instructions in *lines*, of which the first has the number *first* in *file*."""
    goes_on = re.compile(rf"(?:^|[^{re.escape(escape)}]){re.escape(escape)}[ \t]*$")
    last_at: dict[str, int] = {}  # where each line stands last; few Dockerfiles need it
    at = 0
    while at < len(lines):
        if _is_idle(lines[at]):
            at += 1
            continue
        begin, parts = at, _Parts()
        while at < len(lines):
            line = lines[at]
            at += 1
            if at - 1 > begin and _is_idle(line):
                continue
            match = goes_on.search(line)
            kept = line[: line.rindex(escape)] if match else line
            parts.add(kept, first + at - 1, is_first=at - 1 == begin)
            if match is None:
                break
        if not parts.text.strip():
            continue  # an escape alone, with nothing to go on with
        instruction = _read_one(parts, first + begin, first + at - 1, escape, file)
        if _may_have_heredocs(instruction):
            last_at = last_at or {line.strip(): number for number, line in enumerate(lines)}
            instruction = replace(instruction, rest=_close_up(instruction.rest, last_at, at))
        heredocs = []
        for name, chomps, expands in _heredocs(instruction):
            content, at = _read_heredoc(lines, at, name, chomps, instruction)
            heredocs.append(Heredoc(name, content, expands))
        if heredocs:
            instruction = Instruction(
                instruction.word,
                instruction.rest,
                instruction.line,
                first + at - 1,
                instruction.flags,
                tuple(heredocs),
                instruction.text,
                instruction.places,
                file,
            )
        yield instruction


@dataclass(slots=True)
class _Parts:
    """The pieces of an instruction that goes over several lines."""

    pieces: list[str] = field(default_factory=list)
    length: int = 0
    places: list[tuple[int, int, int]] = field(default_factory=list)

    @property
    def text(self) -> str:
        return "".join(self.pieces)

    def add(self, piece: str, line: int, *, is_first: bool) -> None:
        column = 1
        if is_first:
            column += len(piece) - len(piece.lstrip())
            piece = piece.lstrip()
        self.places.append((self.length, line, column))
        self.pieces.append(piece)
        self.length += len(piece)


def _is_idle(line: str) -> bool:
    line = line.strip()
    return not line or line.startswith("#")


def _read_one(parts: _Parts, line: int, last: int, escape: str, file: str) -> Instruction:
    text = parts.text.rstrip()
    word, *rest = text.split(None, 1)
    places = tuple(parts.places)
    instruction = Instruction(
        word.upper(), rest[0] if rest else "", line, last, (), (), text, places, file
    )
    if instruction.word not in INSTRUCTIONS:
        hint = ""
        if near := difflib.get_close_matches(instruction.word, INSTRUCTIONS, n=1):
            hint = f"; did you mean {near[0]}?"
        elif places[0][2] > 1:  # it is indented
            hint = f"; if it belongs to the line above, that has to end with {escape}"
        raise instruction.fail(f"unknown instruction: {word[:80]}{hint}")
    if not instruction.rest and instruction.word not in ("CMD", "ENTRYPOINT"):
        raise instruction.fail(f"{instruction.word} requires at least one argument")
    if instruction.word not in WITH_FLAGS:
        return instruction
    flags, left = _read_flags(instruction, escape)
    return Instruction(instruction.word, left, line, last, flags, (), text, places, file)


def _read_flags(instruction: Instruction, escape: str) -> tuple[tuple[Flag, ...], str]:
    flags: list[Flag] = []
    rest = instruction.rest
    offset = len(instruction.text) - len(rest)
    while rest.startswith("--"):
        raw, length = _flag_word(rest, escape)
        place = instruction.place(offset)
        left = rest[length:].lstrip()
        offset += len(rest) - len(left)
        rest = left
        if raw == "--":
            break
        name, _, value = raw.removeprefix("--").partition("=")
        flags.append(Flag(name, value, place))
        if len(flags) > FLAGS_MAX:
            raise instruction.fail(f"{instruction.word} has more than {FLAGS_MAX} flags")
    return tuple(flags), rest


def _flag_word(text: str, escape: str) -> tuple[str, int]:
    """Return the first word without its quotes, and how long it was with them."""
    out, quote, at = [], "", 0
    while at < len(text):
        char = text[at]
        if not quote and char.isspace():
            break
        if char == quote:
            quote = ""
        elif not quote and char in "'\"":
            quote = char
        elif char == escape and at + 1 < len(text) and quote != "'":
            at += 1
            out.append(text[at])
        else:
            out.append(char)
        at += 1
    return "".join(out), at


def _may_have_heredocs(instruction: Instruction) -> bool:
    text, word = instruction.rest, instruction.word
    if word == "ONBUILD":
        word = text.split(None, 1)[0].upper()
    return word in WITH_HEREDOCS and "<<" in text


def _close_up(text: str, last_at: Mapping[str, int], at: int) -> str:
    """Make `<<NAME` of `<< NAME` if a line from *at* on ends it.

    Else it may be a shift, as in $((1 << 2)).
    """

    def close(match: re.Match[str]) -> str:
        if match[1] and last_at.get(_unquoted(match[2]), -1) >= at:
            return match[1] + match[2]
        return match[0]

    return _APART.sub(close, text)


def _unquoted(name: str) -> str:
    return name.replace('"', "").replace("'", "")


def _heredocs(instruction: Instruction) -> Iterator[tuple[str, bool, bool]]:
    """Yield name, whether tabs go, and whether variables count, of the heredocs that begin here."""
    if not _may_have_heredocs(instruction):
        return
    for raw in _RAW_WORD.findall(instruction.rest):
        match = _HEREDOC.fullmatch(raw)
        if match is None:
            continue
        name = _unquoted(match[2])
        yield name, bool(match[1]), name == match[2]


def _read_heredoc(
    lines: Sequence[str], at: int, name: str, chomps: bool, instruction: Instruction
) -> tuple[str, int]:
    content: list[str] = []
    while at < len(lines):
        line = lines[at]
        at += 1
        shown = line.lstrip("\t") if chomps else line
        if shown == name:
            return "".join(f"{line}\n" for line in content), at
        content.append(shown)
    why = f"unterminated heredoc: no line is {name}"
    if name in map(str.strip, content):
        why += " alone; one has spaces beside it"
    raise instruction.fail(why, instruction.place_of("<<"))
