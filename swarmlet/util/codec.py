"""The one codec: frozen dataclasses to msgpack arrays and back, for wire and disk alike.

Pure. A record is the array of its fields in the order of the class:

    dataclass            [field, field, ...]     without the trailing ones that hold their default
    A | B (dataclasses)  [position in the union, [field, ...]]
    X | None             nil or X
    enum                 its value
    tuple, Mapping       array, map

So fields and union members are append-only: never reordered, never reused, and a default never
changes. A newer writer's surplus fields are ignored, an older writer's missing ones take their
defaults. An enum that has a member NEWER reads as that what only a newer release knows.

What comes from outside goes through unpack_untrusted, which raises BadMessage and nothing
else, whatever the bytes are; the message names the path to the offending field.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import operator
import types
import typing
from collections.abc import Callable, Iterable, Mapping
from itertools import pairwise
from typing import Any, get_args, get_origin, get_type_hints

import msgpack

Encoder = Callable[[Any], Any]
Decoder = Callable[[Any], Any]

#: The buffer that packing begins with; it grows as it must. msgpack's own 256 KiB are mapped and
#: unmapped for every small message, at ten times the cost of packing it.
PACK_BYTES = 1024
#: Of an array or map that PieceReader takes as one value: msgpack makes room for all it announces.
ITEMS_MAX = 1 << 16

#: Made once for each type, on first use.
_encoders: dict[Any, Encoder] = {}
_decoders: dict[Any, Decoder] = {}


class BadMessage(ValueError):
    """A peer or a file holds bytes that are not a record of ours: drop it, nothing was changed."""


def pack(record: Any) -> bytes:
    """Return the bytes of *record*, an instance of a dataclass made of codable types."""
    body: bytes = msgpack.packb(encoder_of(type(record))(record), buf_size=PACK_BYTES)
    return body


def pack_columns(*columns: Iterable[Any]) -> bytes:
    """Return records one behind the other, of which each column has a field of text or bytes."""
    return b"".join(map(msgpack.Packer(buf_size=PACK_BYTES).pack, zip(*columns, strict=True)))


def pack_with(record: Any, packed: Mapping[str, tuple[int, bytes]]) -> bytes:
    """Return the bytes of *record*, but with other records in the tuples that *packed* names.

    It has their number and their bytes: for those that many messages repeat.
    """
    packer = msgpack.Packer(buf_size=PACK_BYTES)
    cls: type = type(record)
    fields = _fields_of(cls)
    parts = [packer.pack_array_header(len(fields))]
    for name, encode in fields:
        if name in packed:
            parts += packer.pack_array_header(packed[name][0]), packed[name][1]
        else:
            parts.append(packer.pack(encode(getattr(record, name))))
    return b"".join(parts)


@functools.cache
def _fields_of(cls: type) -> list[tuple[str, Encoder]]:
    hints = get_type_hints(cls)
    return [(field.name, encoder_of(hints[field.name])) for field in dataclasses.fields(cls)]


def split_fields(body: bytes) -> list[bytes]:
    """Cut a record into the head of its array and the bytes of each field. Raises BadMessage."""
    reader = msgpack.Unpacker(read_size=len(body))
    reader.feed(body)
    starts = [0]
    try:
        for _ in range(reader.read_array_header()):
            starts.append(reader.tell())
            reader.skip()
    except (ValueError, msgpack.UnpackException) as exc:
        raise BadMessage(f"not a record: {exc}") from exc
    return [body[start:end] for start, end in pairwise([*starts, len(body)])]


def partition(cls: type[Any], name: str, body: bytes) -> tuple[bytes, bytes, bytes]:
    """Cut a record of *cls* before and behind its field *name*, which may be left out.

    For a large field that many records repeat, to pack or read it once. Raises BadMessage.
    """
    place = 1 + [field.name for field in dataclasses.fields(cls)].index(name)
    parts = split_fields(body)
    return b"".join(parts[:place]), b"".join(parts[place : place + 1]), b"".join(parts[place + 1 :])


def unpack_untrusted[T](cls: type[T], body: bytes | memoryview) -> T:
    """Return the *cls* that *body* holds.

    Raises:
        BadMessage: *body* is not one; the text names the field.
    """
    record: T = decoder_of(cls)(plain_untrusted(body))
    return record


def plain_untrusted(body: bytes | memoryview) -> Any:
    """Return the msgpack value in *body*: nil, numbers, text, bytes, lists and maps."""
    try:
        return msgpack.unpackb(body, strict_map_key=False, use_list=True)
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as exc:
        # TypeError: a map whose key is an array. ValueError covers text that is not UTF-8.
        raise BadMessage(f"not msgpack: {exc}") from exc


class PieceReader:
    """Reads a large record value by value, from *pieces* that are cut anywhere.

    Its methods raise BadMessage, and what *pieces* raises.
    """

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._fed = 0
        self._reader = msgpack.Unpacker(
            strict_map_key=False,
            max_buffer_size=0,  # a piece may be all there is
            max_array_len=ITEMS_MAX,
            max_map_len=ITEMS_MAX,
        )

    def array_length(self) -> int:
        return int(self._take(self._reader.read_array_header))

    def map_length(self) -> int:
        return int(self._take(self._reader.read_map_header))

    def value[T](self, cls: type[T]) -> T:
        value: T = decoder_of(cls)(self._take(self._reader.unpack))
        return value

    def end(self, surplus: int) -> None:
        """Skip so many values, behind which nothing may be left."""
        for _ in range(surplus):
            self._take(self._reader.skip)
        if self._reader.tell() < self._fed or any(self._pieces):
            raise BadMessage("not msgpack: there is more behind its end")

    def _take(self, read: Callable[[], Any]) -> Any:
        while True:
            try:
                return read()
            except msgpack.OutOfData:
                pass
            except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as exc:
                raise BadMessage(f"not msgpack: {exc}") from exc
            if (piece := next(self._pieces, None)) is None:
                raise BadMessage("not msgpack: it ends too soon")
            self._fed += len(piece)
            self._reader.feed(piece)


def encoder_of(hint: Any) -> Encoder:
    """Return the function that turns a value of type *hint* into what msgpack packs."""
    encode = _encoders.get(hint)
    if encode is None:
        encode = _encoders[hint] = _make_encoder(hint)
    return encode


def _make_encoder(hint: Any) -> Encoder:
    if dataclasses.is_dataclass(hint) and isinstance(hint, type):
        return _record_encoder(hint)
    if isinstance(hint, typing.NewType):
        return encoder_of(hint.__supertype__)
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return operator.attrgetter("value")
    match _shape(hint):
        case "union", members:
            return _union_encoder(members)
        case "tuple", (item, ell) if ell is Ellipsis:
            encode = encoder_of(item)
            return _same if encode is _same else lambda values: [encode(v) for v in values]
        case "tuple", items:
            encoders = [encoder_of(item) for item in items]
            return lambda values: [e(v) for e, v in zip(encoders, values, strict=True)]
        case "map", (key, value):
            key_of, value_of = encoder_of(key), encoder_of(value)
            return lambda values: {key_of(k): value_of(v) for k, v in values.items()}
    return _same


def _same(value: Any) -> Any:
    return value


def _record_encoder(cls: type) -> Encoder:
    fields = dataclasses.fields(cls)
    names = [field.name for field in fields]
    if not names:
        return lambda record: []
    encoders = [(i, encode) for i, (_, encode) in enumerate(_fields_of(cls)) if encode is not _same]
    getter = operator.attrgetter(*names) if len(names) > 1 else None
    defaults = [_default_of(field) for field in fields]
    required = sum(default is _NOTHING for default in defaults)
    first = names[0]

    def encode(record: Any) -> Any:
        values = getter(record) if getter is not None else (getattr(record, first),)
        count = len(values)
        while count > required and values[count - 1] == defaults[count - 1]:
            count -= 1
        plain = [*values[:count]]
        for position, encode_field in encoders:
            if position >= count:
                break
            plain[position] = encode_field(plain[position])
        return plain

    return encode


_NOTHING = sentinel("_NOTHING")


def _default_of(field: dataclasses.Field[Any]) -> Any:
    if field.default is not dataclasses.MISSING:
        return field.default
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory()
    return _NOTHING


def _union_encoder(members: tuple[Any, ...]) -> Encoder:
    records: list[Any] = [m for m in members if dataclasses.is_dataclass(m)]
    if len(records) < 2:
        (inner,) = records or [m for m in members if m is not types.NoneType][:1]
        encode = encoder_of(inner)
        if encode is _same:
            return _same
        return lambda value: value if value is None else encode(value)
    tags: dict[type[Any], tuple[int, Encoder]] = {
        record: (tag, encoder_of(record)) for tag, record in enumerate(records)
    }

    def encode_tagged(value: Any) -> Any:
        if value is None:
            return None
        tag, encode = tags[type(value)]
        return [tag, encode(value)]

    return encode_tagged


def decoder_of(hint: Any) -> Decoder:
    """Return the function that checks and builds a value of type *hint*, or raises BadMessage."""
    decode = _decoders.get(hint)
    if decode is None:
        decode = _decoders[hint] = _make_decoder(hint)
    return decode


def _make_decoder(hint: Any) -> Decoder:
    if dataclasses.is_dataclass(hint) and isinstance(hint, type):
        return _record_decoder(hint)
    if isinstance(hint, typing.NewType):
        return decoder_of(hint.__supertype__)
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return _enum_decoder(hint)
    match _shape(hint):
        case "union", members:
            return _union_decoder(members)
        case "tuple", (item, ell) if ell is Ellipsis:
            return _sequence_decoder(decoder_of(item))
        case "tuple", items:
            return _tuple_decoder([decoder_of(item) for item in items])
        case "map", (key, value):
            return _map_decoder(decoder_of(key), decoder_of(value), get_origin(hint) is Mapping)
        case "scalar", cls:
            return _scalar_decoder(cls)
    raise TypeError(f"no codec for {hint!r}")


def _shape(hint: Any) -> tuple[str, Any]:
    origin = get_origin(hint)
    if origin in (typing.Union, types.UnionType):
        return "union", get_args(hint)
    if origin is tuple:
        return "tuple", get_args(hint)
    if origin in (dict, Mapping):
        return "map", get_args(hint)
    return "scalar", hint


def _record_decoder(cls: type[Any]) -> Decoder:
    fields = dataclasses.fields(cls)
    hints = get_type_hints(cls)
    decoders = [(f.name, _base_of(hints[f.name]), decoder_of(hints[f.name])) for f in fields]
    required = sum(_default_of(field) is _NOTHING for field in fields)
    name = cls.__name__

    def decode(value: Any) -> Any:
        if type(value) is not list:
            raise BadMessage(f"{name} is a {type(value).__name__}, not an array")
        if len(value) < required:
            raise BadMessage(f"{name} has {len(value)} of {required} fields")
        arguments: dict[str, Any] = {}
        for (field, base, decode_field), item in zip(decoders, value, strict=False):
            try:
                # Most fields are numbers and strings, which are as they came.
                arguments[field] = item if type(item) is base else decode_field(item)
            except BadMessage as exc:
                raise BadMessage(f"{name}.{field}: {exc}") from None
        try:
            return cls(**arguments)
        except (ValueError, AssertionError) as exc:  # the class checks itself
            raise BadMessage(f"{name}: {exc}") from exc

    return decode


def _base_of(hint: Any) -> Any:
    return _base_of(hint.__supertype__) if isinstance(hint, typing.NewType) else hint


def _enum_decoder(cls: type[enum.Enum]) -> Decoder:
    by_value = {member.value: member for member in cls}
    newer = cls.__members__.get("NEWER")

    def decode(value: Any) -> Any:
        try:
            return by_value[value]
        except KeyError, TypeError:
            if newer is not None and type(value) is type(newer.value):
                return newer
            raise BadMessage(f"{value!r:.40} is not a {cls.__name__}") from None

    return decode


def _union_decoder(members: tuple[Any, ...]) -> Decoder:
    optional = types.NoneType in members
    records: list[Any] = [m for m in members if dataclasses.is_dataclass(m)]
    others = [m for m in members if m not in records and m is not types.NoneType]
    if len(records) < 2:
        decoders = [decoder_of(member) for member in [*records, *others]]
    else:
        assert not others, "records and scalars do not mix in a union"
        decoders = [_tagged_decoder([decoder_of(record) for record in records])]

    def decode(value: Any) -> Any:
        if value is None and optional:
            return None
        for decode_member in decoders[:-1]:
            try:
                return decode_member(value)
            except BadMessage:
                continue
        return decoders[-1](value)

    return decode


def _tagged_decoder(decoders: list[Decoder]) -> Decoder:
    def decode(value: Any) -> Any:
        match value:
            case [int(tag), inner] if type(tag) is int and 0 <= tag < len(decoders):
                return decoders[tag](inner)
        raise BadMessage("not [tag, record] of a tag that we know")

    return decode


def _sequence_decoder(decode_item: Decoder) -> Decoder:
    def decode(value: Any) -> Any:
        if type(value) is not list:
            raise BadMessage(f"a {type(value).__name__}, not an array")
        return tuple([decode_item(item) for item in value])

    return decode


def _tuple_decoder(decoders: list[Decoder]) -> Decoder:
    def decode(value: Any) -> Any:
        if type(value) is not list or len(value) != len(decoders):
            raise BadMessage(f"not an array of {len(decoders)}")
        return tuple([d(item) for d, item in zip(decoders, value, strict=True)])

    return decode


def _map_decoder(decode_key: Decoder, decode_value: Decoder, is_frozen: bool) -> Decoder:
    def decode(value: Any) -> Any:
        if type(value) is not dict:
            raise BadMessage(f"a {type(value).__name__}, not a map")
        found = {decode_key(key): decode_value(item) for key, item in value.items()}
        return frozendict(found) if is_frozen else found

    return decode


def _scalar_decoder(cls: Any) -> Decoder:
    if cls not in (bool, int, float, str, bytes):
        raise TypeError(f"no codec for {cls!r}")

    def decode(value: Any) -> Any:
        if type(value) is cls:
            return value
        if cls is float and type(value) is int:
            return float(value)
        raise BadMessage(f"a {type(value).__name__}, not {cls.__name__}")

    return decode
