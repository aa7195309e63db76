"""The words of a command line, as runc's: flags with one or two dashes, values after "=" or next.

Pure. argparse would take a fifth of the time that a start may take.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


class UsageError(ValueError):
    """The command line is invalid; the text says why."""


class Options(dict[str, str]):
    """What was given, by the long name; a flag without a value is "true"."""

    def flag(self, name: str, default: bool = False) -> bool:
        value = self.get(name, "true" if default else "false")
        if value not in ("true", "false"):
            raise UsageError(f"--{name}: must be true or false, not {value!r}")
        return value == "true"

    def number(self, name: str, default: int) -> int:
        value = self.get(name, "")
        if not value:
            return default
        try:
            return int(value)
        except ValueError:
            raise UsageError(f"--{name}: must be a whole number, not {value!r}") from None

    def all(self, name: str) -> list[str]:
        """Every value of a flag that may be given again."""
        value = self.get(name)
        return value.split("\0") if value else []


def parse(
    words: Sequence[str],
    flags: Mapping[str, str],
    *,
    many: frozenset[str] = frozenset(),
    anywhere: bool = False,
) -> tuple[Options, list[str]]:
    """Return the options in front of *words*, or *anywhere* among them, and the other words.

    *flags* maps each spelling to "name" or, where a value follows, "name=".
    """
    options = Options()
    rest = list(words)
    others: list[str] = []
    while rest and (word := rest.pop(0)) != "--":
        if not word.startswith("-") or word == "-":
            others.append(word)
            if anywhere:
                continue
            break
        spelling, equals, value = word.partition("=")
        meaning = flags.get(spelling.lstrip("-"))
        if meaning is None:
            raise UsageError(f"there is no option {spelling}")
        name = meaning.rstrip("=")
        if not equals:
            value = "true"
            if meaning.endswith("="):
                if not rest:
                    raise UsageError(f"--{name} needs a value")
                value = rest.pop(0)
        options[name] = f"{options[name]}\0{value}" if name in many and name in options else value
    return options, others + rest
