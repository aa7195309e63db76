"""Reads a site file with the code that reads stacks: YAML with lines, and variables. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarmlet.sitefile.settings import Path, Settings, read_settings, with_secrets, write_settings
from swarmlet.sitefile.table import SECTIONS
from swarmlet.stack.compose.interpolation import escaped, interpolate
from swarmlet.stack.document import Budget, Findings, Map, Place, Spot, Unreadable
from swarmlet.stack.unattended import hide_values
from swarmlet.stack.yamlfile import read_documents, write_documents

FILE_BYTES_MAX = 256 << 10


class Mistakes(Exception):
    """Its text has one line for each, with the file and the line."""


def load_settings(
    data: bytes, file: str, variables: Mapping[str, str], *, keeps_secrets: bool = False
) -> Settings:
    """Raises Mistakes. A variable without a value and a default is one.

    With *keeps_secrets*, a secret that is only such a variable becomes None.
    """
    findings, unset = Findings(), list[tuple[Spot, str]]()

    def note(spot: Spot, name: str, *, is_unset: bool = False) -> None:
        unset.extend([(spot, name)] * is_unset)

    try:
        if len(data) > FILE_BYTES_MAX:
            raise Unreadable(Place(file, 0), f"has more than {FILE_BYTES_MAX >> 10} KB")
        trees = read_documents(data, file, budget := Budget())
        if len(trees) != 1 or not isinstance(trees[0], Map):
            raise Unreadable(Place(file, 0), f"must be one map, with some of {', '.join(SECTIONS)}")
        tree = interpolate(trees[0], variables, findings, budget, note)
    except Unreadable as exc:
        raise Mistakes(str(exc.finding)) from None
    root = Spot(tree, findings, (), tree.place)
    for spot, name in unset:
        if keeps_secrets and _is_secret(spot.path) and re.fullmatch(r"\$\{?\w+\}?", spot.value):
            _at(root, spot.path[:-1]).value[spot.path[-1]] = None
        else:
            spot.refuse(f"the variable {name} is not set; if it may be empty, write ${{{name}:-}}")
    if findings.refusals:  # the empty values would only add other mistakes
        raise Mistakes("\n".join(map(str, findings.refusals)))
    settings = read_settings(tree, lambda path, text: _at(root, path).refuse(text))
    if not keeps_secrets and not findings.refusals:
        with_secrets(settings, lambda path, one: one is None and _at(root, path).refuse("is empty"))  # type: ignore[func-returns-value]
    if findings.refusals:
        raise Mistakes("\n".join(map(str, findings.refusals)))
    return settings


def _is_secret(path: Path) -> bool:
    section = SECTIONS.get(str(path[0]), ())
    key = path[2:3] if path[0] == "alerts" else path[1:2]
    return any((one.key,) == key and (one.is_secret or one.key == "to") for one in section)


def _at(root: Spot, path: Path) -> Spot:
    return root.at(*map(str, path))


def load_for_site(
    data: bytes, file: str, shared: Mapping[str, str], own: Mapping[str, str]
) -> Settings:
    """The settings of a fleet's site, whose *own* variables come first. Raises Mistakes."""
    try:
        return load_settings(data, file, {**shared, **own})
    except Mistakes as exc:
        raise Mistakes(hide_values(str(exc), {**shared, **own})) from None


def export_file(document: Mapping[str, Any]) -> str:
    """The file for what the API shows of a swarm, with a variable in place of each secret."""
    settings = read_settings(escaped(dict(document)), lambda *_: None)
    return write_documents(write_settings(with_secrets(settings, lambda path, _: _variable(path))))


def _variable(path: Path) -> str:
    match path:
        case ("backups", "env", name):
            words = str(name)
        case ("backups", key):
            words = f"backup_{'repository' if key == 'to' else key}"
        case _:
            words = f"alert_{path[1]}_url"
    return f"${{{re.sub(r'[^A-Z0-9]', '_', words.upper())}}}"
