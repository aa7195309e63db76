"""Dockerfile instructions that alter an image's configuration: in a build, and in the `--change` of
an import or a commit.

Pure. CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, SHELL, STOPSIGNAL, USER, VOLUME,
WORKDIR, with the Dockerfile's quoting and its $VARIABLES: those of the image's own environment, and
in a build its arguments.
"""

from __future__ import annotations

import posixpath
import re
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import ENTRIES_MAX
from swarmlet.images.config import Healthcheck, ImageConfig
from swarmlet.images.errors import BadChange
from swarmlet.images.shellwords import Budget, Words
from swarmlet.util.numerals import parse_duration

SHELL = ("/bin/sh", "-c")
WITH_UNSET = ("ENV", "LABEL", "VOLUME")
#: Characters of an instruction that an error repeats.
SHOWN = 200
#: Characters of one instruction and ports of one EXPOSE, as many as a configuration may have.
CHANGE_LENGTH_MAX = 64 * 1024
PORT_MAX = 65535
PORTS_MAX = ENTRIES_MAX

#: Docker takes an address and a port of the host before it, as in `run -p`, and passes over them.
_PORT = re.compile(
    r"(?:(?:\S*:)?[0-9-]*:)?([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?", re.IGNORECASE
)
_SIGNALS = "|".join(one.name.removeprefix("SIG") for one in signal.Signals)
_SIGNAL = re.compile(
    rf"(?:SIG)?(?:{_SIGNALS}|RTMIN\+[0-9]{{1,2}}|RTMAX-[0-9]{{1,2}})|[1-9]|[1-5][0-9]|6[0-4]",
    re.IGNORECASE,
)
#: The name in `NAME=VALUE`, which may be in quotes and have blanks then.
_NAME = re.compile(r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s="'\\])+""")
#: An exec form with a comment behind it, as far as its last bracket outside of quotes.
_COMMENTED = re.compile(r"""(\[(?:"(?:\\.|[^"\\])*"|[\s,])*\])\s*#.*""")


def apply_changes(config: ImageConfig, changes: Sequence[str]) -> ImageConfig:
    """Return *config* after the instructions *changes*, in order.

    Raises:
        BadChange: Names the instruction and what is wrong with it.
    """
    command, budget = config.cmd, Budget()
    if any(change.strip().partition(" ")[0].upper() == "ENTRYPOINT" for change in changes):
        config = replace(config, cmd=None)  # as in a Dockerfile: it was for the one before
    for change in changes:
        word, _, rest = change.strip().partition(" ")
        try:
            words = Words(variables_of(config), budget=budget)
            config = apply_change(config, word, rest.strip(), words)
        except BadChange as error:
            if word.upper() not in INSTRUCTIONS:
                raise
            raise BadChange(f"{change.strip()[:SHOWN]!r}: {error}") from None
    if config.cmd is None and not config.entrypoint:  # as with Docker, or nothing would be run
        return replace(config, cmd=command)
    return config


def apply_change(config: ImageConfig, word: str, rest: str, words: Words) -> ImageConfig:
    """Return *config* after the instruction *word* with what follows it, read by *words*.

    Raises BadChange.
    """
    if len(rest) > CHANGE_LENGTH_MAX or "\0" in rest:
        raise BadChange(f"{word[:40]!r}… is too long, or has a NUL in it")
    instruction = INSTRUCTIONS.get(word.upper())
    if instruction is None:
        known = ", ".join(sorted(INSTRUCTIONS))
        raise BadChange(f"{word[:40]!r} is not an instruction for an image; these are: {known}")
    if names := unset_by(word, rest, words):
        return _without(config, word.upper(), names)
    if not (rest := take_flags(word, rest)[1]):
        raise BadChange(f"{word.upper()} needs an argument")
    return instruction(config, rest, words)


def take_flags(word: str, rest: str) -> tuple[bool, str]:
    """Return whether the instruction *word* has --unset, and what follows its flags.

    Raises BadChange for any other flag, which would otherwise become a name or a command.
    """
    is_unset = False
    while rest.startswith("--") and word.upper() != "HEALTHCHECK":
        flag, rest = _first(rest)
        if flag == "--":
            break
        name, equals, value = flag.partition("=")
        if name != "--unset" or word.upper() not in WITH_UNSET:
            raise BadChange(f"unknown flag: {name[:40]}")
        if equals and value.lower() not in ("true", "false"):
            raise BadChange(f"--unset is true or false, not {value[:40]!r}")
        is_unset = value.lower() != "false"
    return is_unset, rest


def unset_by(word: str, rest: str, words: Words) -> list[str]:
    """Return the variables, labels or volumes that `--unset` removes. Raises BadChange."""
    is_unset, rest = take_flags(word, rest)
    if not is_unset:
        return []
    is_volume = word.upper() == "VOLUME"
    names = list(_paths(rest, words) if is_volume else words.split(rest))
    if not names or not all(names):
        raise BadChange("--unset needs a name")
    if not is_volume and any("=" in name for name in names):
        raise BadChange("--unset takes names without values")
    return names


def _without(config: ImageConfig, word: str, names: Sequence[str]) -> ImageConfig:
    gone = set(names)
    if word == "ENV":
        env = (one for one in config.env if one.partition("=")[0] not in gone)
        return replace(config, env=tuple(env))
    if word == "LABEL":
        return replace(config, labels={k: v for k, v in config.labels.items() if k not in gone})
    gone = set(map(posixpath.normpath, names))
    volumes = (path for path in config.volumes if posixpath.normpath(path) not in gone)
    return replace(config, volumes=tuple(volumes))


# Instructions, each (configuration, the text behind the word, its reader) -> configuration.
def _cmd(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    return replace(config, cmd=_command(config, rest))


def _entrypoint(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    return replace(config, entrypoint=_command(config, rest))


def _env(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    # The entries stay the very same texts: a build keeps the environment of each command.
    env = {one.partition("=")[0]: one if "=" in one else f"{one}=" for one in config.env}
    for key, value in _pairs(rest, words):
        if not key:
            raise BadChange("a variable needs a name")
        env[key] = f"{key}={value}"
    return replace(config, env=tuple(env.values()))


def _expose(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    ports, count = set(config.exposed_ports), 0
    # A variable may hold several ports.
    for word in " ".join(words.split(rest)).split():
        match = _PORT.fullmatch(word)
        if match is None:
            raise BadChange(f"{word!r} is not a port; write 80, 53/udp or 8000-8010")
        first = int(match[1])
        last = int(match[2] or first)
        if not 0 < first <= last <= PORT_MAX:
            raise BadChange(f"{word!r} is not a range of ports from 1 to {PORT_MAX}")
        if (count := count + last - first + 1) > PORTS_MAX:
            raise BadChange(f"more than {PORTS_MAX} ports are named")
        protocol = (match[3] or "tcp").lower()
        ports |= {f"{port}/{protocol}" for port in range(first, last + 1)}
    return replace(config, exposed_ports=tuple(sorted(ports)))


def _healthcheck(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    numbers: dict[str, int] = {}
    while rest.startswith("--"):
        option, rest = _first(rest)
        name, equals, value = option.removeprefix("--").partition("=")
        field, value = name.replace("-", "_"), value.strip("'\"")
        if not equals or field not in Healthcheck.__dataclass_fields__ or field == "test":
            raise BadChange(f"{option!r} is not an option of a health check")
        if field == "retries":
            if not value.isdecimal() or len(value) > 6:
                raise BadChange(f"{value!r} is not a number of retries")
            numbers[field] = int(value)
        else:
            numbers[field] = _duration(value)
    word, rest = _first(rest)
    if word.upper() == "NONE" and not rest:
        return replace(config, healthcheck=Healthcheck(("NONE",)))
    if word.upper() != "CMD" or not rest:
        raise BadChange("write HEALTHCHECK CMD and a command, or HEALTHCHECK NONE")
    listed = json_list(rest)
    test = ("CMD", *listed) if listed is not None else ("CMD-SHELL", rest)
    return replace(config, healthcheck=Healthcheck(test, **numbers))


def _label(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    return replace(config, labels=dict(config.labels) | dict(_pairs(rest, words)))


def _onbuild(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    return replace(config, on_build=(*config.on_build, rest))


def _shell(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    listed = json_list(rest)
    if not listed:
        raise BadChange('write it as a list: SHELL ["/bin/bash", "-c"]')
    return replace(config, shell=listed)


def _stopsignal(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    name = _one(rest, words)
    if not _SIGNAL.fullmatch(name):
        raise BadChange(f"{name!r} is not a signal")
    return replace(config, stop_signal=name)


def _user(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    is_unset = "$" in rest and not words.whole(rest)  # an ARG without a value: root, as with Docker
    return replace(config, user="" if is_unset else _one(rest, words))


def _volume(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    return replace(config, volumes=tuple(sorted({*config.volumes, *_paths(rest, words)})))


def _paths(rest: str, words: Words) -> tuple[str, ...]:
    listed = json_list(rest)
    paths = tuple(words.split(rest) if listed is None else map(words.content, listed))
    if not all(path.strip() for path in paths):
        raise BadChange("a volume needs a path")
    return paths


def _workdir(config: ImageConfig, rest: str, words: Words) -> ImageConfig:
    if not (folder := words.whole(rest)) and "$" not in rest:
        raise BadChange("the name of the directory is empty")
    path = posixpath.join("/", config.working_dir, folder)
    return replace(config, working_dir="/" + posixpath.normpath(path).lstrip("/"))


Instruction: TypeAlias = Callable[[ImageConfig, str, Words], ImageConfig]
INSTRUCTIONS: Mapping[str, Instruction] = {
    "CMD": _cmd,
    "ENTRYPOINT": _entrypoint,
    "ENV": _env,
    "EXPOSE": _expose,
    "HEALTHCHECK": _healthcheck,
    "LABEL": _label,
    "ONBUILD": _onbuild,
    "SHELL": _shell,
    "STOPSIGNAL": _stopsignal,
    "USER": _user,
    "VOLUME": _volume,
    "WORKDIR": _workdir,
}


# Words.
def _command(config: ImageConfig, rest: str) -> tuple[str, ...]:
    """The exec form is a JSON list; anything else is a line for the shell."""
    listed = json_list(rest)
    return listed if listed is not None else (*(config.shell or SHELL), rest)


def json_list(rest: str) -> tuple[str, ...] | None:
    """Return the exec form that *rest* is; None if it is not a list of texts."""
    if not rest.startswith("["):
        return None
    try:
        commented = _COMMENTED.fullmatch(rest)
        listed = parse_json(commented[1] if commented else rest)
    except ValueError:
        return None
    if not isinstance(listed, list) or not all(isinstance(item, str) for item in listed):
        return None
    if any("\0" in item for item in listed):
        raise BadChange("a NUL in an argument")
    return tuple(listed)


def _first(text: str) -> tuple[str, str]:
    word, *rest = text.split(None, 1)
    return word, rest[0].strip() if rest else ""


def _one(rest: str, words: Words) -> str:
    found = list(words.split(rest))
    if len(found) != 1 or not found[0]:
        raise BadChange(f"one argument is wanted, {len(found)} are there")
    return found[0]


def is_old_pair(rest: str) -> bool:
    """Whether ENV or LABEL has one name, a blank, and the value behind it."""
    name = _NAME.match(rest)
    return name is not None and rest[name.end() : name.end() + 1].isspace()


def _pairs(rest: str, words: Words) -> Iterator[tuple[str, str]]:
    """`a=1 b="x y"`, or the older `a 1 and all the rest`."""
    if is_old_pair(rest) and (name := _NAME.match(rest)):
        yield words.whole(name[0]), words.whole(rest[name.end() :].strip())
        return
    for word in words.split(rest):
        key, equals, value = word.partition("=")
        if not equals:
            raise BadChange(f"{word!r} has no value; write {word}=VALUE")
        yield key, value


def said_by(word: str, rest: str, words: Words) -> list[str]:
    """Return what follows the instruction *word*, with values for variables. Raises BadChange."""
    if names := unset_by(word, rest, words):
        return ["--unset", *names]
    _, rest = take_flags(word, rest)
    if word in ("ENV", "LABEL"):
        return [f"{key}={value}" for key, value in _pairs(rest, words)]
    listed = json_list(rest) if word == "VOLUME" else None
    return list(map(words.content, listed)) if listed else [words.whole(rest)]


def variables_of(config: ImageConfig) -> dict[str, str]:
    """The environment of the image, by name."""
    return dict(variable.partition("=")[::2] for variable in config.env)


def _duration(text: str) -> int:
    try:
        return parse_duration(text)
    except ValueError as exc:
        raise BadChange(str(exc)) from None
