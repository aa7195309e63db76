"""Commands as data: which flags and arguments each takes, and the function that does it.

A module declares its commands with `command`, `option` and `argument`, which look like click's.
entry.py reads plain lines by these records at once; main.py makes click's commands of them for
everything else. Imports nothing: loading click takes longer than `docker ps`.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from swarmlet.cli.app import App


class Parsed:
    """A value that the function *read* makes of its text, or refuses with a ValueError."""

    def __init__(self, read: Callable[[str], Any], name: str) -> None:
        self.read = read
        self.name = name


class Choice:
    """One of a few words; with *or_empty* also "", which leaves the choice to the daemon."""

    def __init__(self, *words: str, or_empty: bool = False) -> None:
        self.words = words
        self.or_empty = or_empty

    def read(self, text: str) -> str:
        if text not in self.words and (text or not self.or_empty):
            raise ValueError(text)
        return text


class Between:
    """A number from *low* to *high*, None for no bound. Whole if *low* is not a float."""

    def __init__(self, low: float, high: float | None = None) -> None:
        self.low = low
        self.high = high
        self.kind: Callable[[str], float] = float if isinstance(low, float) else int

    def read(self, text: str) -> float:
        number = self.kind(text)
        if not self.low <= number or (self.high is not None and number > self.high):
            raise ValueError(text)
        return number


class File:
    """A file that click opens, "-" being standard input."""

    def __init__(self, mode: str) -> None:
        self.mode = mode


class Option:
    """One flag of a command, by all its names.

    *off* is the name that takes a switch back. *bare* is the value of a flag that may stand
    without one. *refusal* says why a flag of Docker's does not work here.
    """

    def __init__(
        self,
        *words: str,
        help: str = "",  # noqa: A002 (click's name)
        type: Any = str,  # noqa: A002
        default: Any = ...,
        multiple: bool = False,
        is_flag: bool = False,
        bare: str = "",
        required: bool = False,
        hidden: bool = False,
        metavar: str = "",
        refusal: str = "",
        group: str = "",
    ) -> None:
        texts = [word.partition("/") for word in words if word.startswith("-")]
        self.flags = tuple(on for on, _, _ in texts)
        self.off = tuple(off for _, _, off in texts if off)
        given = [word for word in words if not word.startswith("-")]
        longs = [flag for flag in self.flags if flag.startswith("--")] or [*self.flags]
        #: what the function calls the value
        self.name = given[0] if given else longs[0].lstrip("-").replace("-", "_").lower()
        self.help = help
        self.type = type
        self.many = multiple
        self.is_switch = is_flag or bool(self.off)
        self.default = default
        if default is ...:
            self.default = () if multiple else False if self.is_switch else None
        self.bare = bare
        self.required = required
        self.hidden = hidden or bool(refusal)
        self.metavar = metavar
        self.refusal = refusal
        self.group = group


def value_in(word: str) -> str:
    """What a short flag has in its own word: 80 of `-p80` and of `-p=80`, as Docker reads them."""
    return word[2:].removeprefix("=") or word[2:]


class Argument:
    """What stands without a name on the line.

    One may be left out if it has a *default* or is not *required*, several unless they are.
    """

    def __init__(
        self,
        name: str,
        *,
        metavar: str = "",
        type: Any = str,  # noqa: A002 (click's name)
        nargs: int = 1,
        default: str | None = None,
        required: bool | None = None,
    ) -> None:
        self.name = name
        self.metavar = metavar or name.upper()
        self.type = type
        self.many = nargs == -1
        self.default = default
        if required is None:
            required = not self.many and default is None
        self.required = required


class Command:
    """*act* gets the App first if *wants_app*, and the values by their names."""

    def __init__(
        self,
        act: Callable[..., Any],
        *,
        help: str = "",  # noqa: A002 (click's name)
        options_first: bool = False,
        any_options: bool = False,
        help_flags: tuple[str, ...] = ("-h", "--help"),
    ) -> None:
        self.act = act
        self.help = help or act.__doc__ or ""
        #: what follows the first argument belongs to another program
        self.options_first = options_first
        #: unknown options, too
        self.any_options = any_options
        self.help_flags = help_flags
        self.wants_app: bool = getattr(act, "wants_app", False)
        params = getattr(act, "params", [])[::-1]  # the decorator next to the function came first
        self.options: list[Option] = [param for param in params if isinstance(param, Option)]
        self.arguments: list[Argument] = [p for p in params if isinstance(p, Argument)]
        #: Refuses a daemon that the command cannot work with; table.py sets it.
        self.check: Callable[[App], None] = lambda app: None

    def call(self, app: App, values: dict[str, Any]) -> Any:
        self.check(app)
        return self.act(app, **values) if self.wants_app else self.act(**values)


def command(**settings: Any) -> Callable[[Callable[..., Any]], Command]:
    """Make a Command of a function and of what `option` and `argument` say above it."""
    return lambda function: Command(function, **settings)


def option[F: Callable[..., Any]](*words: str, **settings: Any) -> Callable[[F], F]:
    return declared(Option(*words, **settings))


def argument[F: Callable[..., Any]](name: str, **settings: Any) -> Callable[[F], F]:
    return declared(Argument(name, **settings))


def declared[F: Callable[..., Any]](param: Option | Argument) -> Callable[[F], F]:
    def add(function: F) -> F:
        params: list[Option | Argument] = function.__dict__.setdefault("params", [])
        params.append(param)
        return function

    return add


def add_options[F: Callable[..., Any]](*given: Option) -> Callable[[F], F]:
    """Options that are data, in their order."""

    def add(function: F) -> F:
        for one in reversed(given):
            declared(one)(function)
        return function

    return add


def pass_app[F: Callable[..., Any]](function: F) -> F:
    """Give the function the App as its first argument."""
    function.__dict__["wants_app"] = True
    return function


def refused_option[F: Callable[..., Any]](*words: str, reason: str) -> Callable[[F], F]:
    """An option that Docker has and we do not: known by name, and refused with *reason*."""
    return option(*words, multiple=True, refusal=reason)


def refused_flag[F: Callable[..., Any]](*words: str, reason: str) -> Callable[[F], F]:
    """As refused_option, for one that takes no value."""
    return option(*words, is_flag=True, refusal=reason)


#: Docker's scripts may name its default. With `=false` they ask for signatures, and are refused.
no_content_trust = option(
    "--disable-content-trust/--content-trust",
    default=True,
    refusal="content trust is not supported: images are verified by digest",
)
