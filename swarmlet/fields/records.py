"""JSON to frozen dataclasses and back, for files that a daemon leaves for the next one.

Pure. `decode` builds a dataclass from what json.loads returned; `encode` gives the JSON value back,
without the fields that hold their default. Known types: str, int, float, bool, bytes (base64),
`tuple[T, ...]`, `Mapping[str, T]`, `T | None`, `Literal` and other dataclasses.
"""

from __future__ import annotations

import dataclasses
import functools
import types
from base64 import b64encode
from collections.abc import Hashable, Mapping
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from swarmlet.fields.reader import Field, shown


class _Stored(Field):
    """Has any number of entries: a record may join lists that were bounded one by one."""

    __slots__ = ()

    def _count(self, value: list[Any] | dict[str, Any], most: int) -> None:
        pass


def decode[D](kind: type[D], value: object, *, strict: bool = True) -> D:
    """Return *value* as a *kind*; raise SpecError with the path of the first wrong field.

    Not *strict*, fields that are not known are left out: a newer release wrote them.
    """
    result: D = _decode(kind, _Stored(value), strict)
    return result


def encode(value: object) -> Any:
    """Return the JSON value of a dataclass; fields that equal their default are left out."""
    if hasattr(value, "__dataclass_fields__") and not isinstance(value, type):
        members = {}
        kind: Any = type(value)
        for name, default in _defaults(kind):
            member = getattr(value, name)
            if member != default:
                members[name] = encode(member)
        return members
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, tuple):
        return [encode(item) for item in value]
    if isinstance(value, Mapping):
        return {key: encode(item) for key, item in value.items()}
    return value


def _default(field: dataclasses.Field[Any]) -> object:
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory()
    return field.default


@functools.cache
def _defaults(kind: Hashable) -> list[tuple[str, object]]:
    """Return name and default of each field: a state is written with each container."""
    known: Any = kind
    return [(field.name, _default(field)) for field in dataclasses.fields(known)]


@functools.cache
def _hints(kind: Hashable) -> dict[str, Any]:
    assert isinstance(kind, type)
    # The annotated modules import these for type checkers only.
    return get_type_hints(kind, localns={"Literal": Literal, "Mapping": Mapping})


def _decode(kind: Any, field: Field, strict: bool) -> Any:
    origin = get_origin(kind)
    if dataclasses.is_dataclass(kind) and isinstance(kind, type):
        return _decode_dataclass(kind, field, strict)
    if origin is tuple:
        (item_kind, _) = get_args(kind)
        return tuple([_decode(item_kind, item, strict) for item in field.required().items()])
    if origin is Mapping:
        (_, item_kind) = get_args(kind)
        members = field.required().members()
        return frozendict(
            (name, _decode(item_kind, item, strict)) for name, item in members.items()
        )
    if origin is Literal:
        if field.value not in get_args(kind):
            field.refuse(
                f"must be one of {', '.join(map(str, get_args(kind)))}, not {shown(field.value)}"
            )
        return field.value
    if origin in (Union, types.UnionType):
        (member,) = [member for member in get_args(kind) if member is not type(None)]
        return _decode(member, field, strict) if field.is_given else None
    if kind is bytes:
        return field.blob()
    if kind is float and type(field.value) is int:
        return float(field.value)
    # Also text that is not UTF-8, as a path or a variable can be.
    return field.of_type(kind)


def _decode_dataclass(kind: Any, field: Field, strict: bool) -> Any:
    hints = _hints(kind)
    given = field.of_type(dict)
    for name in given:
        if strict and name not in hints:
            field[name].refuse("is not a known field")
    members = {}
    for name, default in _defaults(kind):
        if name in given:
            members[name] = _decode(hints[name], field[name], strict)
        elif default is dataclasses.MISSING:
            field[name].refuse("is required")
    return kind(**members)
