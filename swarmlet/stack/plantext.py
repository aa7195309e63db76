"""The changes of a plan as people read them, for the command line and the dashboard. Pure.

The swarm gives each content of a secret or config a name of its own. Here that is one object which
has changed, under the name that the file has for it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.exportnote import completed
from swarmlet.stack.labels import FIRST_NAME, name_in_file
from swarmlet.stack.plan import (
    CREATE,
    KEEP,
    REMOVE,
    SIGNS,
    UPDATE,
    Change,
    Present,
    find_changes,
    renamed,
)
from swarmlet.stack.sidecars import mounts
from swarmlet.stack.volumes import volume_names

Document = dict[str, Any]


def write_changes(
    stack: Stack, changes: Iterable[Change], new_volumes: Collection[str] = ()
) -> list[Document]:
    """The JSON of what would not stay as it is. *stack* is the one that survey() has returned."""
    changes = [change for change in changes if change.verb != KEEP]
    rows: list[Document] = []
    for change in changes:
        kind, name, verb = change.kind, change.name, change.verb
        title = name
        if kind in ("secret", "config"):
            documents = getattr(stack, f"{kind}s")
            if verb == REMOVE and _is_replaced(name, documents):
                continue
            labels = documents[name]["Labels"] if name in documents else {}
            title = name_in_file(stack.name, name, labels)
            if verb == CREATE:
                is_next = FIRST_NAME in labels
                verb, title = (UPDATE, f"{title}: changed") if is_next else (verb, f"{title}: new")
        rows.append(_row(verb, kind, name, title, change.lines))
    # A service that stays as it is may never have run, and so have no volume yet.
    changing = (stack.services.get(one.name) for one in changes if one.kind == "service")
    new_volumes = volume_names(filter(None, changing)).intersection(new_volumes)
    volumes = [
        _row(CREATE, "volume", name, f"{name.removeprefix(f'{stack.name}_')}: {text}")
        for name, text in _volumes(stack, new_volumes).items()
    ]
    first = next((at for at, row in enumerate(rows) if row["Kind"] == "service"), len(rows))
    return [*rows[:first], *volumes, *rows[first:]]


def write_differences(old: Stack | None, new: Stack) -> list[Document]:
    """As write_changes(), for a swarm that runs just *old*, which is pruned. Raises SpecError."""
    old = old or Stack(new.name)
    rows: dict[str, dict[str, Document]] = {}
    for kind in ("secret", "config"):
        before, after = getattr(old, f"{kind}s"), getattr(new, f"{kind}s")
        external = {name: {"Name": name} for name in new.external.get(kind, ())}
        rows[kind] = {name: {"ID": name, "Spec": one} for name, one in (external | before).items()}
        changed = (
            name for name in before.keys() & after if before[name]["Data"] != after[name]["Data"]
        )
        new = renamed(new, kind, {name: f"{name}.2" for name in sorted(changed)})
    usual = {"Internal": False, "Attachable": False}
    networks = {name: {"Id": name, **usual, **one} for name, one in old.networks.items()}
    services = {name: {"Spec": completed(spec)} for name, spec in old.services.items()}
    changes = find_changes(new, Present(networks, **rows, service=services), prune=True)
    had, has = (volume_names(one.services.values()) for one in (old, new))
    external_volumes = (name for names in new.external_volumes.values() for name in names)
    return write_changes(new, changes, has.difference(had, external_volumes))


def plan_lines(rows: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    for row in rows:
        yield row["Title"]
        yield from (f"    {line}" for line in row["Lines"])


def _row(verb: str, kind: str, name: str, title: str, lines: Iterable[str] = ()) -> Document:
    title = f"{SIGNS[verb]} {kind} {title}"
    return {"Verb": verb, "Kind": kind, "Name": name, "Title": title, "Lines": list(lines)}


def _is_replaced(name: str, documents: Mapping[str, Document]) -> bool:
    firsts = {one["Labels"].get(FIRST_NAME) for one in documents.values()}
    return name in firsts or re.sub(r"\.[0-9]+$", "", name) in firsts


def _volumes(stack: Stack, names: Collection[str]) -> dict[str, str]:
    found = {}
    for spec in stack.services.values():
        for mount in mounts(spec, "volume"):
            if mount.get("Source") in names:
                driver = (mount.get("VolumeOptions") or {}).get("DriverConfig") or {}
                options = driver.get("Options") or {}
                copies = options.get("copies")
                words = "new", copies and f"{copies} {'copy' if copies == '1' else 'copies'}"
                found[mount["Source"]] = ", ".join(filter(None, (*words, options.get("size"))))
    return found
