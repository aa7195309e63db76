"""Merges two Compose documents as compose-go does. Pure.

The same rule serves several files, several documents of a file, `extends` and `include`:

- `!reset` and `!override` drop the earlier value at their path, whatever that is.
- Maps are merged key by key, and lists are joined. Of two entries that mean the same thing, such as
  two mounts at one target, the later takes the place of the earlier.
- Any other value replaces the earlier one, except that null says nothing.

The tables below say which fields are values as a whole, and when two entries mean the same thing.
Both documents are in the long syntax (normalize.py), so short forms need no rules here.
"""

from __future__ import annotations

import json
import posixpath
from collections.abc import Callable, Hashable
from typing import Any

from swarmlet.stack.document import Budget, Items, Map, Path, Place, text_of
from swarmlet.stack.exportnote import SECTION

#: Fields whose later value replaces the earlier one even if it is a list, a map or null. The name
#: of the service or other object is left out, and `*` stands for any other name.
WHOLE = frozenset(
    {
        "services.command",
        "services.entrypoint",
        "services.healthcheck.test",
        "services.x-swarmlet.*.test",
        "services.ulimits.*",
        "services.environment.*",
        "services.labels.*",
        "services.annotations.*",
        "services.sysctls.*",
        "services.build.args.*",
        "services.build.labels.*",
        "services.deploy.labels.*",
        "networks.labels.*",
        "volumes.labels.*",
        SECTION,
    }
)


def _port(port: Map) -> Hashable:
    address, protocol = port.get("host_ip") or "0.0.0.0", port.get("protocol") or "tcp"
    return address, text_of(port.get("published")), text_of(port.get("target")), protocol


def _target_in(directory: str) -> Callable[[Map], Hashable]:
    def target(one: Map) -> Hashable:
        path = text_of(one.get("target") or one.get("source"))
        return posixpath.normpath(posixpath.join(directory, path))

    return target


def _device(device: Map | str) -> Hashable:
    if isinstance(device, Map):
        return _target_in("/")(device)
    source, target, *_ = (*device.split(":"), "")
    return posixpath.normpath(target if target.startswith("/") else source)


def _tmpfs(text: str) -> Hashable:
    return posixpath.normpath(text.partition(":")[0])


def _content(value: Any) -> Hashable:
    return json.dumps(value, sort_keys=True) if isinstance(value, dict | list) else text_of(value)


def _of_maps(identity: Callable[[Map], Hashable]) -> Callable[[Any], Hashable]:
    """An entry whose variables are not filled in stays a text, and is compared as one."""
    return lambda one: identity(one) if isinstance(one, Map) else text_of(one)


#: Lists that have one entry for each identity, also within one file. The entries of other lists
#: are the same if they are equal.
IDENTITIES: dict[str, Callable[[Any], Hashable]] = {
    "services.ports": _of_maps(_port),
    "services.volumes": _of_maps(_target_in("/")),
    "services.configs": _target_in("/"),
    "services.secrets": _target_in("/run/secrets"),
    "services.build.secrets": _target_in("/run/secrets"),
    "services.devices": _device,
    "services.tmpfs": _tmpfs,
    "services.env_file": lambda one: str(one["path"]),
} | {
    f"services.{name}": _content
    for name in (
        *("build.tags", "cap_add", "cap_drop", "dns", "dns_opt", "dns_search", "expose"),
        *("extra_hosts", "group_add", "links", "networks.*.aliases", "profiles", "security_opt"),
    )
}


def _fields(path: Path) -> list[str]:
    """The names by which the tables may know *path*."""
    if len(path) < 2:
        return []
    parts = [str(part) for part in (path[0], *path[2:])]
    starred = ([*parts[:at], "*", *parts[at + 1 :]] for at in range(2, min(len(parts), 4)))
    return [".".join(one) for one in (parts, *starred)]


def _identity(path: Path) -> Callable[[Any], Hashable] | None:
    return next((IDENTITIES[name] for name in _fields(path) if name in IDENTITIES), None)


def merge(base: Any, over: Any, path: Path = ()) -> Any:
    """*base* with what *over* says; neither is changed.

    The result keeps the tags of *over*, which also hold against the files before *base*.
    """
    fields = _fields(path)
    if not WHOLE.isdisjoint(fields):
        return over
    match base, over:
        case Map(), Map() if "services.logging" in fields and _has_other_driver(base, over):
            return over
        case Map(), Map():
            return _merge_maps(base, over, path)
        case Items(), Items() if "networks.ipam.config" in fields:
            return _merge_subnets(base, over, path)
        case Items(), Items():
            return _merge_lists(base, over, path)
    return base if over is None else over


def _has_other_driver(base: Map, over: Map) -> bool:
    """The options of one log driver mean nothing to another."""
    return "driver" in base and "driver" in over and base["driver"] != over["driver"]


def _merge_maps(base: Map, over: Map, path: Path) -> Map:
    made = Map(place=base.place)
    made.cleared = over.cleared
    for key, value in base.items():
        if key in over or key not in over.cleared:
            made.put(key, value, base.place_of(key))
    for key, value in over.items():
        if key in base and key not in over.cleared:
            value = merge(base[key], value, (*path, key))
        made.put(key, value, over.place_of(key))
    return made


def _merge_subnets(base: Items, over: Items, path: Path) -> Items:
    """The later file says which subnets a network has, and may add to the settings of each."""
    earlier = {one.get("subnet"): one for one in base}
    return over.mapped(lambda one, _: [merge(earlier.get(one.get("subnet")), one, (*path, 0))])


def _merge_lists(base: Items, over: Items, path: Path) -> Items:
    # Only `extra_hosts` can be a map that becomes a list, of `name:address`.
    kept = base.mapped(lambda one, _: [] if _is_cleared(one, over) else [one])
    made = _unique(_identity(path) or _content, kept, over)
    made.cleared = over.cleared
    return made


def _is_cleared(entry: Any, over: Items) -> bool:
    return isinstance(entry, str) and entry.partition(":")[0] in over.cleared


def _unique(identity: Callable[[Any], Hashable], *lists: Items) -> Items:
    entries = {identity(one): (one, place) for items in lists for one, place in items.placed()}
    made = Items(place=lists[0].place)
    for one, place in entries.values():
        made.add(one, place)
    return made


def without_repeats(value: Any, path: Path = ()) -> Any:
    """One document with one entry for each identity in its lists."""
    if isinstance(value, Map):
        return value.mapped(lambda key, one, _: without_repeats(one, (*path, key)))
    if isinstance(value, Items) and (identity := _identity(path)):
        made = _unique(identity, value)
        made.cleared = value.cleared
        return made
    return value


def as_base(value: Any, budget: Budget, place: Place) -> Any:
    """A copy of what is extended or included. Its tags were meant for other files, and are dropped.

    Raises Unreadable, with *place*, if the copy is beyond the *budget*.
    """
    budget.spend(place, 1, len(value) if isinstance(value, str) else 0)
    made: Map | Items
    if isinstance(value, Map):
        budget.spend(place, 0, sum(map(len, value)))
        made = value.mapped(lambda _, one, __: as_base(one, budget, place))
    elif isinstance(value, Items):
        made = value.mapped(lambda one, _: [as_base(one, budget, place)])
    else:
        return value
    made.cleared = frozenset()
    return made
