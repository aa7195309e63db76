"""A parsed file in which each value knows its line, and the errors and warnings found in it.

Pure. A Map is a dict and an Items a list, so whatever takes those takes them. Numbers keep how they
were written, for a version 1.10 is not 1.1.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import field
from itertools import islice
from typing import Any, NamedTuple

from swarmlet.util.records import dataclass

Path = tuple[str | int, ...]


class Place(NamedTuple):
    file: str
    line: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}"


NOWHERE = Place("", 0)


class Map(dict[str, Any]):
    """*places* has the line of each key. *cleared* has the keys that are tagged `!reset` or
    `!override`, for which the values of earlier files do not count.
    """

    def __init__(self, values: Mapping[str, Any] | None = None, place: Place = NOWHERE) -> None:
        super().__init__(values or {})
        self.place = place
        self.places: dict[str, Place] = dict.fromkeys(self, place)
        self.cleared: frozenset[str] = frozenset()

    def put(self, key: str, value: Any, place: Place) -> None:
        self[key] = value
        self.places[key] = place

    def place_of(self, key: str) -> Place:
        return self.places.get(key, self.place)

    def mapped(self, change: Callable[[str, Any, Place], Any]) -> Map:
        """The same with other values."""
        made = Map(place=self.place)
        for key, value in self.items():
            made.put(key, change(key, value, self.place_of(key)), self.place_of(key))
        made.cleared = self.cleared
        return made


class Items(list[Any]):
    """*places* has the line of each entry. *cleared* is that of a Map that was made a list."""

    def __init__(self, values: Iterable[Any] = (), place: Place = NOWHERE) -> None:
        super().__init__(values)
        self.place = place
        self.places: list[Place] = [place] * len(self)
        self.cleared: frozenset[str] = frozenset()

    def add(self, value: Any, place: Place) -> None:
        self.append(value)
        self.places.append(place)

    def placed(self) -> Iterator[tuple[Any, Place]]:
        return zip(self, self.places, strict=True)

    def mapped(self, change: Callable[[Any, Place], Iterable[Any]]) -> Items:
        """The same with none, one or several values for each."""
        made = Items(place=self.place)
        for value, place in self.placed():
            for one in change(value, place):
                made.add(one, place)
        made.cleared = self.cleared
        return made


class Whole(int):
    """A whole number, and how it was written."""

    text: str

    def __new__(cls, value: int, text: str) -> Whole:
        made = super().__new__(cls, value)
        made.text = text
        return made


class Real(float):
    """Another number, and how it was written."""

    text: str

    def __new__(cls, text: str) -> Real:
        made = super().__new__(cls, text)
        made.text = text
        return made


def text_of(value: Any) -> str:
    """A scalar as its user wrote it; truth is `true` and `false`, nothing is the empty text."""
    if isinstance(value, Whole | Real):
        return value.text
    if isinstance(value, bool):
        return "true" if value else "false"
    return "" if value is None else str(value)


def plain(value: Any) -> Any:
    """The value without line numbers, as json and yaml can write it."""
    if isinstance(value, Mapping):
        return {str(key): plain(one) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [plain(one) for one in value]
    if isinstance(value, Whole):
        return int(value)
    return float(value) if isinstance(value, Real) else value


def path_text(path: Path) -> str:
    """`services.web.ports[0]`"""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text


@dataclass(frozen=True)
class Finding:
    """Something wrong with a file. If it does not refuse the file, it is only said."""

    place: Place
    path: str
    text: str
    refuses: bool = True

    def __str__(self) -> str:
        where = str(self.place) if self.place.line else self.place.file
        return ": ".join(filter(None, (where, self.path, self.text)))


class Unreadable(Exception):
    """There is no use in reading on."""

    def __init__(self, place: Place, text: str, path: str = "") -> None:
        super().__init__(text)
        self.finding = Finding(place, path, text)


#: What the files of one command may hold together once everything in them is expanded. Aliases,
#: variables and `extends` each let ten lines ask for billions.
VALUES_MAX = 500_000
CHARACTERS_MAX = 64 << 20
#: Characters of one value with its variables filled in. No config or service can be larger.
LENGTH_MAX = 1 << 20
TOO_LONG = f"is longer than {LENGTH_MAX:,} characters once its variables are filled in"
#: How many files may include each other in a row, and how many services refer to each other.
CHAIN_MAX = 50


class Budget:
    """Counts what the files of one command expand to."""

    def __init__(self) -> None:
        self.values = 0
        self.characters = 0

    @property
    def is_spent(self) -> bool:
        return self.values > VALUES_MAX or self.characters > CHARACTERS_MAX

    def spend(self, place: Place, values: int, characters: int = 0) -> None:
        """Raises Unreadable, with *place*, once a limit is passed."""
        self.values += values
        self.characters += characters
        if self.is_spent:
            has_many = self.values > VALUES_MAX
            limit = f"{VALUES_MAX:,} values" if has_many else f"{CHARACTERS_MAX >> 20} MiB of text"
            text = f"the files have more than {limit} once aliases and variables are expanded"
            raise Unreadable(place, text)


#: How many names a message lists.
NAMES_MAX = 30


def names_text(names: Iterable[str] | None) -> str:
    """The first of *names*, for a message that says which there are."""
    first = list(islice(names or (), NAMES_MAX + 1))
    more = " and more" if len(first) > NAMES_MAX else ""
    return ", ".join(first[:NAMES_MAX]) + more or "none"


@dataclass
class Findings:
    """Each is kept once, in the order of the lines.

    *asked* has the paths that a reader has looked at. Where no schema has checked the file, the
    reader sets *checks_shapes*: then a list, a map or a single value in the place of another is
    refused where it is read.
    """

    found: list[Finding] = field(default_factory=list)
    asked: set[Path] = field(default_factory=set)
    checks_shapes: bool = False
    _seen: set[Finding] = field(default_factory=set)

    def add(self, finding: Finding) -> None:
        if finding not in self._seen:
            self._seen.add(finding)
            self.found.append(finding)

    @property
    def refusals(self) -> list[Finding]:
        return sorted((f for f in self.found if f.refuses), key=lambda f: f.place)

    @property
    def remarks(self) -> list[Finding]:
        return sorted((f for f in self.found if not f.refuses), key=lambda f: f.place)


MAP, LIST, SINGLE = "a map", "a list", "a single value"
EXAMPLES = {MAP: ", with lines of `name: value`", LIST: ", each entry after a `-`", SINGLE: ""}


class Spot:
    """One value of a file while it is turned into something else."""

    def __init__(self, value: Any, findings: Findings, path: Path = (), place: Place = NOWHERE):
        self.value = value
        self.findings = findings
        self.path = path
        self.place = place

    def __bool__(self) -> bool:
        """Whether there is anything: not None, nor an empty text, list or map."""
        return self.value not in (None, "", [], {})

    @property
    def is_given(self) -> bool:
        return self.value is not None

    def at(self, *keys: str) -> Spot:
        """What is below; its value is None if nothing is."""
        spot = self
        for key in keys:
            value, place = None, spot.place
            if isinstance(spot.value, Mapping):
                value = spot.value.get(key)
            else:
                spot._is_shaped(MAP)
            if isinstance(spot.value, Map):
                place = spot.value.place_of(key)
            spot = Spot(value, self.findings, (*spot.path, key), place)
            self.findings.asked.add(spot.path)
        return spot

    def entries(self) -> Iterator[tuple[str, Spot]]:
        """The entries of a map whose keys are names: `x-ray` is one, too."""
        for key in list(self.value or ()):
            yield key, self.at(key)

    def each(self) -> Iterator[Spot]:
        """The entries of a list."""
        if not self._is_shaped(LIST):
            return
        places = getattr(self.value, "places", None) or [self.place] * len(self.value or ())
        for number, value in enumerate(self.value or ()):
            self.findings.asked.add((*self.path, number))
            yield Spot(value, self.findings, (*self.path, number), places[number])

    def _is_shaped(self, wanted: str) -> bool:
        """Whether the value can be read as *wanted*; refuses it if not."""
        if not (self.findings.checks_shapes and self):
            return True
        found = _shape_of(self.value)
        if found != wanted:
            self.refuse(f"is {found}, and has to be {wanted}{EXAMPLES[wanted]}")
        return found == wanted

    def refuse(self, text: str) -> None:
        self.findings.add(Finding(self.place, path_text(self.path), text))

    def remark(self, text: str) -> None:
        self.findings.add(Finding(self.place, path_text(self.path), text, refuses=False))

    def read[T](self, parse: Callable[[str], T], default: T) -> T:
        """What *parse* makes of the text; its ValueError is a finding."""
        if self.value is None or self.value == "" or not self._is_shaped(SINGLE):
            return default
        try:
            return parse(text_of(self.value))
        except ValueError as exc:
            self.refuse(str(exc))
            return default

    def text(self, default: str = "") -> str:
        return self.read(str, default)

    def texts(self) -> list[str]:
        if isinstance(self.value, list):
            return [self._text_at(place, one) for place, one in enumerate(self.value)]
        return [text_of(self.value)] if self and self._is_shaped(SINGLE) else []

    def pairs(self) -> dict[str, str]:
        values = self.value if self._is_shaped(MAP) else None
        return {key: self._text_at(key, value) for key, value in (values or {}).items()}

    def _text_at(self, key: str | int, value: Any) -> str:
        """The text of *value*, which is here at *key*. That does not count as asking for it."""
        spot = Spot(value, self.findings, (*self.path, key), self.place)
        return text_of(value) if spot._is_shaped(SINGLE) else ""

    def number(self, default: int = 0) -> int:
        if isinstance(self.value, Whole):  # its text may be octal, as that of a mode is
            return int(self.value)
        return self.read(_whole, default)

    def flag(self, default: bool = False) -> bool:
        return self.read(_truth, default)


def _shape_of(value: Any) -> str:
    return MAP if isinstance(value, Mapping) else LIST if isinstance(value, list) else SINGLE


def _whole(text: str) -> int:
    try:
        return int(text.strip()[:20])
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def _truth(text: str) -> bool:
    """YAML's words of old, too."""
    if text.lower() in ("true", "yes", "on", "y", "t", "1"):
        return True
    if text.lower() in ("false", "no", "off", "n", "f", "0"):
        return False
    raise ValueError(f"{text!r} is not true or false")
