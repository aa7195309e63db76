"""A translated stack as JSON and back, for a revision, a bundle or another swarm. Pure.

The objects are in lists, as the API takes them. Left out is what only the machine with the files
can use: builds, and the directories beside the file.
"""

from __future__ import annotations

from typing import Any

from swarmlet.fields.reader import Field, Fields
from swarmlet.stack.compose.translate import Stack

_OBJECTS = ("services", "networks", "secrets", "configs")


def dump_stack(stack: Stack) -> dict[str, Any]:
    """The document has the values of the stack's secrets."""
    return {
        "Name": stack.name,
        **{kind.title(): list(getattr(stack, kind).values()) for kind in _OBJECTS},
        "External": {kind: list(names) for kind, names in stack.external.items()},
        "ExternalVolumes": {name: list(ones) for name, ones in stack.external_volumes.items()},
        "Waits": {name: dict(waits) for name, waits in stack.waits.items()},
        "Inactive": list(stack.inactive),
        "Warnings": list(stack.warnings),
        "Unset": dict(stack.unset),
        "Source": stack.source,
    }


def load_stack(document: Any) -> Stack:
    """The objects themselves are checked when they are deployed. Raises SpecError."""
    fields = Fields(document)
    services, networks, secrets, configs = (_named(fields.field(k.title())) for k in _OBJECTS)
    waits = {name: one.text_map() for name, one in fields.field("Waits").members().items()}
    return Stack(
        fields.field("Name").filled_text(),
        services,
        networks,
        secrets,
        configs,
        external=_lists(fields.field("External")),
        external_volumes=_lists(fields.field("ExternalVolumes")),
        waits={name: waits.get(name, {}) for name in services},
        inactive=fields.texts("Inactive"),
        warnings=fields.texts("Warnings"),
        unset=fields.text_map("Unset"),
        source=fields.text("Source"),
    )


def _named(field: Field) -> dict[str, dict[str, Any]]:
    return {one["Name"].filled_text(): one.of_type(dict) for one in field.items()}


def _lists(field: Field) -> dict[str, list[str]]:
    return {name: list(one.texts()) for name, one in field.members().items()}
