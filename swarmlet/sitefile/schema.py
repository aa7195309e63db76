"""The JSON Schema of the site file, for editors. Pure."""

from __future__ import annotations

from typing import Any

from swarmlet.sitefile import table
from swarmlet.sitefile.settings import REQUIRED

#: Any single value may be written as a variable.
_VARIABLE = {"type": "string", "pattern": "\\$"}
_SINGLE = {"type": ["string", "number"]}
_LIST = {"anyOf": [{"type": "array", "items": _SINGLE}, _SINGLE]}


def _value(setting: table.Setting) -> dict[str, Any]:
    low, high = setting.bounds
    number = {"type": "integer", "minimum": low} | ({"maximum": high} if high else {})
    forms: dict[str, dict[str, Any]] = {
        table.LIST: _LIST,
        table.SWITCH: {"anyOf": [{"type": "boolean"}, _VARIABLE]},
        table.BOOLEAN: {"anyOf": [{"type": "boolean"}, _VARIABLE]},
        table.NUMBER: {"anyOf": [number, _VARIABLE]},
        table.PAIRS: {"type": "object", "additionalProperties": _SINGLE},
        table.RULES: {"type": ["object", "string", "integer"]},
    }
    chosen = {"anyOf": [{"enum": list(setting.choices)}, _VARIABLE]} if setting.choices else _SINGLE
    text = setting.help.removeprefix("File with ").partition("; - is")[0]
    return forms.get(setting.form, chosen) | {"description": text[:1].upper() + text[1:]}


def _object(properties: dict[str, Any], required: tuple[str, ...] = ()) -> dict[str, Any]:
    closed = {"patternProperties": {"^x-": {}}, "additionalProperties": False}
    return {"type": "object", "properties": properties, "required": list(required), **closed}


def write_schema() -> dict[str, Any]:
    sections: dict[str, Any] = {}
    for name, settings in table.SECTIONS.items():
        keys = _object({one.key: _value(one) for one in settings}, REQUIRED.get(name, ()))
        if name == "alerts":
            sections[name] = {"type": "object", "additionalProperties": keys}
        elif name in table.PARTIAL:
            sections[name] = keys
        else:
            sections[name] = (
                {"anyOf": [keys, {"type": "boolean"}, _VARIABLE]} if settings else _LIST
            )
    title = {"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "swarmlet site"}
    return title | _object(sections)
