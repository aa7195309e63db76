"""The Compose Specification's own schema (compose-spec.json), and its errors in words. Pure.

The schema is data of github.com/compose-spec/compose-spec (Apache License 2.0), as it is there.
"""

from __future__ import annotations

import difflib
import json
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from importlib.resources import files
from typing import Any, NamedTuple

from jsonschema import Draft202012Validator
from jsonschema.exceptions import ValidationError

from swarmlet.stack.document import Finding, Findings, Map, Spot, text_of

KINDS = {
    "object": "a map",
    "array": "a list",
    "string": "text",
    "number": "a number",
    "integer": "a whole number",
    "boolean": "true or false",
    "null": "nothing",
}
UNKNOWN_KEYS = ("unevaluatedProperties", "additionalProperties")
#: How alike a known key must be to be meant.
ALIKE = 0.6


@lru_cache(1)
def _validator() -> Draft202012Validator:
    def allow_repeats(rule: dict[str, Any]) -> dict[str, Any]:
        """An entry that stands twice in a list counts once (merging.py)."""
        rule.pop("uniqueItems", None)
        return rule

    data = files(__package__).joinpath("compose-spec.json").read_bytes()
    return Draft202012Validator(json.loads(data, object_hook=allow_repeats))


class Gap(NamedTuple):
    """A value that a file lacks or has as null. That is wrong unless another file gives it."""

    path: tuple[str, ...]
    finding: Finding

    def is_filled(self, tree: Any) -> bool:
        for key in self.path:
            tree = tree.get(key) if isinstance(tree, Map) else None
        return tree is not None


def check(tree: Map, findings: Findings, gaps: list[Gap]) -> bool:
    """Find all that the schema does not allow. Nulls that are *gaps* are taken out of *tree*.

    Return whether the known keys have the forms that they may have: others do not keep from reading
    on, for a person wants to hear of everything at once.
    """
    root = Spot(tree, findings, (), tree.place)
    is_usable = True
    nulls: list[tuple[Map, str]] = []
    for first in _validator().iter_errors(tree):
        for error, spot in _causes(first, _spot(root, first.absolute_path)):
            if not (paths := _missing(error, spot)):
                _explain(error, spot)
                is_usable &= first.validator in UNKNOWN_KEYS
                continue
            own = Findings()
            _explain(error, Spot(spot.value, own, spot.path, spot.place))
            gaps += (Gap(path, own.found[0]) for path in paths)
            if spot.value is None:
                nulls.append((_spot(root, spot.path[:-1]).value, paths[0][-1]))
    for parent, key in nulls:
        parent.pop(key, None)
    return is_usable


def _missing(error: ValidationError, spot: Spot) -> list[tuple[str, ...]]:
    """The paths of the values whose absence is all that *error* is about, if merging can add them.

    It cannot within a list, whose entries are replaced as a whole, nor in `extends`.
    """
    path = tuple(part for part in spot.path if isinstance(part, str))
    if path != spot.path or path[2:3] == ("extends",):
        return []
    if error.validator == "required":
        names: Any = error.validator_value
        return [(*path, name) for name in names if name not in spot.value]
    return [path] if spot.value is None else []


def _causes(error: ValidationError, spot: Spot) -> Iterator[tuple[ValidationError, Spot]]:
    if error.validator in ("anyOf", "oneOf"):
        for inner in _likely(error):
            yield from _causes(inner, _spot(spot, inner.relative_path))
    else:
        yield error, spot


def _spot(root: Spot, path: Iterable[str | int]) -> Spot:
    for part in path:
        if isinstance(part, int):
            root = Spot(
                root.value[part], root.findings, (*root.path, part), root.value.places[part]
            )
        else:
            root = root.at(part)
    return root


def _explain(error: ValidationError, spot: Spot) -> None:
    value: Any = error.instance
    rule: Any = error.validator_value
    schema: Any = error.schema
    match error.validator:
        case "unevaluatedProperties" | "additionalProperties":
            known = set(_known_keys(schema))
            patterns = _patterns(schema)
            for key in value:
                if key not in known and not key.startswith("x-"):
                    _refuse_key(spot.at(key), key, known, patterns)
        case "type":
            wanted = [rule] if isinstance(rule, str) else list(rule)
            spot.refuse(f"must be {_words(wanted)}, not {_kind(value)}")
        case "enum":
            known = {text_of(one) for one in rule}
            spot.refuse(f"{text_of(value)!r} is not one of {', '.join(sorted(known))}")
        case "required":
            missing = [name for name in rule if name not in value]
            spot.refuse(f"{' and '.join(missing)} is missing")
        case "format":
            spot.refuse(f"{text_of(value)!r} is not a {rule}")
        case _:
            spot.refuse(error.message)


def _refuse_key(spot: Spot, key: str, known: set[str], patterns: list[str]) -> None:
    if patterns and not known:
        spot.refuse("this name has characters that are not allowed; write letters, digits, - and _")
        return
    close = difflib.get_close_matches(key, sorted(known), 1, ALIKE)
    if close:
        spot.refuse(f"is not known; do you mean {close[0]}?")
    elif len(known) > 12:
        spot.refuse("is not known here; a key of your own begins with x-")
    else:
        spot.refuse(f"is not known here; known are {', '.join(sorted(known))}")


def _known_keys(schema: Any) -> Iterator[str]:
    """The keys that *schema* has a rule for, also by what it is composed of."""
    if not isinstance(schema, Mapping):
        return
    yield from schema.get("properties", ())
    if reference := schema.get("$ref"):
        root: Any = _validator().schema
        yield from _known_keys(root["$defs"][reference.rpartition("/")[2]])
    for part in schema.get("allOf", ()):
        yield from _known_keys(part)


def _patterns(schema: Mapping[str, Any]) -> list[str]:
    return [pattern for pattern in schema.get("patternProperties", ()) if pattern != "^x-"]


def _likely(error: ValidationError) -> list[ValidationError]:
    """If a value may have several forms, return the errors of the one that it seems to have."""
    forms: dict[Any, list[ValidationError]] = {}
    for inner in error.context or ():
        forms.setdefault(inner.relative_schema_path[0], []).append(inner)
    fitting = [
        errors
        for errors in forms.values()
        if not any(e.validator == "type" and not e.relative_path for e in errors)
    ]
    if fitting:
        return min(fitting, key=len)
    kinds: list[str] = []
    for errors in forms.values():
        for inner in errors:
            if inner.validator == "type" and not inner.relative_path:
                rule: Any = inner.validator_value
                kinds += [rule] if isinstance(rule, str) else rule
    if not kinds:
        return [ValidationError("cannot be read", validator="", instance=error.instance)]
    return [
        ValidationError(
            "",
            validator="type",
            validator_value=list(dict.fromkeys(kinds)),
            instance=error.instance,
        )
    ]


def _words(kinds: list[str]) -> str:
    names = [KINDS.get(kind, kind) for kind in kinds if kind != "null"] or [KINDS["null"]]
    return names[0] if len(names) == 1 else f"{', '.join(names[:-1])} or {names[-1]}"


def _kind(value: Any) -> str:
    match value:
        case Mapping():
            return "a map"
        case list():
            return "a list"
        case None:
            return "nothing"
    return repr(text_of(value)[:60])
