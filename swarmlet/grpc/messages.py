"""Messages of protobuf from a table of their fields, without generated code. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto
KINDS = {
    "string": _Field.TYPE_STRING,
    "bytes": _Field.TYPE_BYTES,
    "bool": _Field.TYPE_BOOL,
    "int32": _Field.TYPE_INT32,
    "int64": _Field.TYPE_INT64,
    "uint32": _Field.TYPE_UINT32,
    "uint64": _Field.TYPE_UINT64,
}


def make_messages(package: str, table: Mapping[str, str]) -> dict[str, Any]:
    """Return the classes of *table*: name -> fields, such as "1 name string, 2 tags string*".

    A star is a list; `map:KIND` a map from strings; any other kind is a message of the table.
    """
    file = descriptor_pb2.FileDescriptorProto(
        name=f"{package}.proto", package=package, syntax="proto3"
    )
    for name, fields in table.items():
        message = file.message_type.add(name=name)
        for text in filter(None, (part.strip() for part in fields.split(","))):
            number, field, kind = text.split()
            _add_field(package, message, int(number), field, kind)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {
        name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}"))
        for name in table
    }


def _add_field(
    package: str, message: descriptor_pb2.DescriptorProto, number: int, name: str, kind: str
) -> None:
    field = message.field.add(name=name, number=number, label=_Field.LABEL_OPTIONAL)
    if kind.endswith("*") or kind.startswith("map:"):
        field.label = _Field.LABEL_REPEATED
    kind = kind.removesuffix("*")
    if kind.startswith("map:"):
        # On the wire a map is a list of pairs (proto3, "Backwards compatibility").
        entry = f"{''.join(part.title() for part in name.split('_'))}Entry"
        pair = message.nested_type.add(name=entry)
        pair.options.map_entry = True
        _add_field(package, pair, 1, "key", "string")
        _add_field(package, pair, 2, "value", kind.removeprefix("map:"))
        field.type = _Field.TYPE_MESSAGE
        field.type_name = f".{package}.{message.name}.{entry}"
    elif kind in KINDS:
        field.type = KINDS[kind]
    else:
        field.type = _Field.TYPE_MESSAGE
        field.type_name = f".{package}.{kind}"
