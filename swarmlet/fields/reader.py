"""One JSON value with its place in the document, and the object of Docker's API.

Pure. The rules are those of Go, which wrote most of what is read here: null counts as not given,
and in a list or a map it is the empty value. Whatever the JSON is, a question about it ends with a
value of the type it names, or with the reader's one kind of error.
"""

from __future__ import annotations

lazy import base64
lazy import difflib

from swarmlet.fields.errors import SpecError

TYPE_CHECKING = False
if TYPE_CHECKING:  # typing and enum take a tenth of the time that swarmlet-oci lives
    import enum
    from collections.abc import Callable, Mapping
    from typing import Any, NoReturn


NANOSECONDS = 1_000_000_000
INTEGER_MAX = (1 << 63) - 1  # what msgpack and Docker's clients hold
#: Entries of one list or map: all ports can be published. More are a mistake or an attack.
ENTRIES_MAX = 65_535
#: What Go leaves out or writes where nothing was given.
EMPTY: tuple[Any, ...] = (None, "", 0, False, [], {})
#: The longest value that a refusal repeats.
SHOWN_CHARACTERS = 60

_KINDS = {
    dict: "an object",
    list: "a list",
    str: "text",
    bool: "true or false",
    int: "a whole number",
    float: "a number",
}


class Field:
    """A value and its path ("" for the whole document).

    *error* makes what is raised, of the path and the reason.
    """

    __slots__ = ("error", "path", "value")

    def __init__(
        self, value: Any, path: str = "", error: Callable[[str, str], Exception] = SpecError
    ) -> None:
        self.value = value
        self.path = path
        self.error = error

    def refuse(self, reason: str) -> NoReturn:
        raise self.error(self.path, reason)

    @property
    def is_given(self) -> bool:
        return self.value is not None

    def required(self) -> Field:
        if self.value is None:
            self.refuse("is required")
        return self

    def of_type(self, kind: type) -> Any:
        """Return the value itself, if it is a *kind*."""
        # bool is a subclass of int.
        if type(self.value) is not kind:
            self.required().refuse(f"must be {_KINDS[kind]}, not {shown(self.value)}")
        return self.value

    # Text.

    def text(self, default: str | None = None) -> str:
        """Return text that a file, a path and the kernel can take."""
        if self.value is None and default is not None:
            return default
        value: str = self.of_type(str)
        if "\0" in value:
            self.refuse("holds a NUL byte")
        try:
            value.encode()
        except UnicodeEncodeError:  # a lone surrogate, which JSON can carry and a file cannot
            self.refuse("is not text in UTF-8")
        return value

    def filled_text(self) -> str:
        """Return text that is not empty."""
        return self.text() or self.refuse("must not be empty")

    def absolute_path(self) -> str:
        value = self.text()
        if not value.startswith("/"):
            self.refuse(f"must be an absolute path, not {shown(value)}")
        return value

    def blob(self) -> bytes:
        """Return the bytes that the text carries in base64; none where none was given.

        As in Go the text may be in lines, as `base64` writes it, or be a list of the bytes.
        """
        try:
            if isinstance(self.value, list) and all(type(byte) is int for byte in self.value):
                return bytes(self.value)
            coded = self.text("").replace("\r", "").replace("\n", "")
            return base64.b64decode(coded, validate=True)
        except ValueError:
            self.refuse("is not base64")

    def choice[E: enum.StrEnum](self, choices: type[E], default: E) -> E:
        """Return the one of *choices*, words in lower case, that the text is in any case."""
        text = self.text("")
        if not text:
            return default
        try:
            return choices(text.lower())
        except ValueError:
            self.refuse(f"{shown(text)} is not one of {', '.join(choices)}")

    # Numbers.

    def flag(self, default: bool = False) -> bool:
        return default if self.value is None else bool(self.of_type(bool))

    def integer(
        self, default: int | None = None, *, least: int = -INTEGER_MAX, most: int = 2**64 - 1
    ) -> int:
        if self.value is None and default is not None:
            return default
        value: int = self.of_type(int)
        if least <= value <= most:
            return value
        if most < INTEGER_MAX:
            self.refuse(f"must be {least} to {most}, not {shown(value)}")
        edge = f"less than {least}" if value < least else "more than fits in 63 bits"
        self.refuse(f"{shown(value)} is {edge}")

    def integer_or_none(self, *, least: int = -INTEGER_MAX, most: int = 2**64 - 1) -> int | None:
        return None if self.value is None else self.integer(least=least, most=most)

    def number(self, default: float | None = None) -> float:
        if self.value is None and default is not None:
            return default
        value = self.value if type(self.value) is int else self.of_type(float)
        if not abs(value) <= INTEGER_MAX:  # NaN is neither above nor below
            self.refuse("is not a finite number that fits in 63 bits")
        return float(value)

    # What holds more values.

    def __getitem__(self, name: str) -> Field:
        """Return the field *name* of this object, as it is spelt."""
        value = None if self.value is None else self.of_type(dict).get(name)
        return self._inner(value, name)

    def items(self, *, most: int = ENTRIES_MAX) -> list[Field]:
        value = [] if self.value is None else self.of_type(list)
        self._count(value, most)
        return [type(self)(v, f"{self.path}[{i}]", self.error) for i, v in enumerate(value)]

    def members(self) -> dict[str, Field]:
        """Return the fields of an object whose names mean something, such as labels."""
        value = {} if self.value is None else self.of_type(dict)
        self._count(value, ENTRIES_MAX)
        return {Field(n, self.path, self.error).text(): self._inner(v, n) for n, v in value.items()}

    def texts(self) -> tuple[str, ...]:
        return tuple([item.text("") for item in self.items()])

    def words(self) -> tuple[str, ...]:
        """Return a list of texts, for which one may stand alone."""
        return (self.text(),) if isinstance(self.value, str) else self.texts()

    def text_map(self) -> dict[str, str]:
        return {name: field.text("") for name, field in self.members().items()}

    def _inner(self, value: Any, name: str) -> Field:
        return type(self)(value, f"{self.path}.{name}" if self.path else name, self.error)

    def _count(self, value: list[Any] | dict[str, Any], most: int) -> None:
        if len(value) > most:
            self.refuse(f"has {len(value)} entries; {most} are allowed")


class AnyCase(Field):
    """A value whose fields, at any depth, may be spelt in any case, as Go reads them."""

    __slots__ = ()

    def __getitem__(self, name: str) -> Field:
        given = {} if self.value is None else self.of_type(dict)
        spellings = (spelt for spelt in reversed(given) if spelt.lower() == name.lower())
        return super().__getitem__(next(spellings, name))  # the last one counts


class Fields:
    """An object of Docker's API on its way into a record. A converter takes from it what it
    understands:

        names     in any case: `Mode.replicated` is `Mode.Replicated`
        unknown   fields are ignored, for clients send what other versions know
        known     to Docker, but not to be had here: the converter says so with refuse(), unless the
                  value asks for nothing. Fields that can be ignored without harm it does not read.

    In our own documents nothing is ignored: their converters close with done(), which refuses the
    fields that were not taken. tests/specs/test_docker_rules.py has the fields of Docker's
    documents, and finds those that are neither taken nor refused.
    """

    def __init__(self, value: Any, path: str = "") -> None:
        given = {} if value is None else Field(value, path).of_type(dict)
        self.path = path
        #: Name in lower case -> the name as it was written, and the value. The last duplicate
        #: counts.
        self._left = {k.lower(): (k, v) for k, v in given.items() if v is not None}
        self._known: list[str] = []

    def at(self, name: str) -> str:
        return f"{self.path}.{name}" if self.path else name

    def has(self, name: str) -> bool:
        return name.lower() in self._left

    def names(self) -> list[str]:
        """The names of the fields that were not taken yet, as they were written."""
        return [name for name, _ in self._left.values()]

    def says_something(self) -> bool:
        """Whether a field that was not taken yet asks for anything."""
        return not all(_asks_nothing(value) for _, value in self._left.values())

    def take(self, name: str) -> Any:
        """Return the raw value, None if it was not given."""
        self._known.append(name)
        return self._left.pop(name.lower(), (name, None))[1]

    def field(self, name: str) -> Field:
        return Field(self.take(name), self.at(name))

    def text(self, name: str, default: str = "") -> str:
        return self.field(name).text(default)

    def flag(self, name: str, default: bool = False) -> bool:
        return self.field(name).flag(default)

    def integer(self, name: str, default: int = 0, *, least: int = -INTEGER_MAX) -> int:
        return self.field(name).integer(default, least=least, most=INTEGER_MAX)

    def number(self, name: str, default: float = 0.0) -> float:
        return self.field(name).number(default)

    def seconds(self, name: str, default: float = 0.0) -> float:
        """A duration: nanoseconds in the API, seconds in a spec."""
        value = self.field(name)
        if not value.is_given:
            return default
        return value.integer(least=0, most=INTEGER_MAX) / NANOSECONDS

    def choice[E: enum.StrEnum](self, name: str, choices: type[E], default: E) -> E:
        return self.field(name).choice(choices, default)

    def texts(self, name: str) -> tuple[str, ...]:
        return self.field(name).texts()

    def text_map(self, name: str) -> dict[str, str]:
        return self.field(name).text_map()

    def blob(self, name: str) -> bytes:
        return self.field(name).blob()

    def child(self, name: str) -> Fields | None:
        """The object called *name*; the caller calls its done()."""
        value = self.take(name)
        return None if value is None else Fields(value, self.at(name))

    def within(self, *names: str) -> Fields:
        """The object at the end of *names*; an empty one if it was not given."""
        found = self
        for name in names:
            found = found.child(name) or Fields({}, found.at(name))
        return found

    def children(self, name: str) -> list[Fields]:
        return [Fields(item.value, item.path) for item in self.field(name).items()]

    def refuse(self, name: str, reason: str) -> None:
        """Known, but not to be had here: refused unless it is empty or zero."""
        value = self.take(name)
        if not _asks_nothing(value):
            raise SpecError(self.at(name), reason)

    def ignore(self, *names: str) -> None:
        """What a client may send and what has no meaning for the cluster."""
        for name in names:
            self.take(name)

    def done(self) -> None:
        """Raise SpecError for the first field that was not taken; for our own documents alone."""
        if not self._left:
            return

        for name, _ in self._left.values():
            near = difflib.get_close_matches(name, self._known, n=1)
            hint = f"did you mean {near[0]}?" if near else "remove it, or correct its name"
            raise SpecError(self.at(name)[:200], f"no such field here; {hint}")


def without_empty(values: Mapping[str, Any]) -> dict[str, Any]:
    """Drop what Go's omitempty drops: "", 0, false, [] and {}."""
    return {name: value for name, value in values.items() if value not in EMPTY}


def shown(value: Any) -> str:
    """Return *value* as a refusal repeats it."""
    if value is None:
        return "null"
    if isinstance(value, dict | list):
        return _KINDS[type(value)]
    if isinstance(value, int) and abs(value) > INTEGER_MAX:
        return "the number given"  # Python refuses to print what has more than 4300 digits
    text = repr(value)
    return text if len(text) <= SHOWN_CHARACTERS else text[:SHOWN_CHARACTERS] + "..."


def _asks_nothing(value: Any) -> bool:
    """Whether a client only sent an object as it stands in its memory: all of it is empty."""
    if isinstance(value, dict):
        return all(_asks_nothing(item) for item in value.values())
    return value in EMPTY
