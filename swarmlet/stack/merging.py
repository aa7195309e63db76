"""Several files as one, by the Compose Specification's rules. Pure.

Maps are merged key by key, lists are added to, and one thing that both have (a port, a mount at
the same path) is the later one's. `!reset` takes a key away, `!override` replaces all of it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from swarmlet.stack.tree import Items, Map, Path, text_of

#: Lists that say one thing as a whole.
WHOLE = ("command", "entrypoint", "test")


def _port(port: Mapping[str, Any]) -> Any:
    words = (text_of(port.get(key, "")) for key in ("host_ip", "published", "target"))
    return (*words, port.get("protocol", "tcp"))


def _target(one: Mapping[str, Any]) -> Any:
    return one.get("target") or one.get("source")


#: List -> which of its entries are the same thing; texts are the same as they are.
SAME: dict[str, Callable[[Any], Any]] = {
    "ports": _port,
    "volumes": _target,
    "secrets": _target,
    "configs": _target,
    "env_file": lambda one: one["path"],
    "config": lambda one: one.get("subnet"),  # of a network's ipam
}


def merge(base: Any, over: Any, path: Path = ()) -> Any:
    """*base* with what *over* says. Both have long forms only."""
    match base, over:
        case Map(), Map() if not over.replaces:
            return _merge_maps(base, over, path)
        case Items(), Items() if not over.replaces and path[-1] not in WHOLE:
            return _merge_lists(base, over, str(path[-1]))
    # `ports:` with nothing behind it says nothing; a variable without value is taken from here.
    is_variable = len(path) > 1 and path[-2] in ("environment", "args")
    return base if over is None and not is_variable else over


def _merge_maps(base: Map, over: Map, path: Path) -> Map:
    if path[-1:] == ("logging",) and over.get("driver", base.get("driver")) != base.get("driver"):
        return over if "driver" in base else _joined(base, over, path)
    return _joined(base, over, path)


def _joined(base: Map, over: Map, path: Path) -> Map:
    made = Map(base, base.place)
    made.places = dict(base.places)
    made.resets = set(base.resets)
    for key in over.resets:
        made.pop(key, None)
    for key, value in over.items():
        # The keys of a section are names, also those that begin as an extension does.
        if key in made and (len(path) == 1 or not key.startswith("x-")):
            value = merge(made[key], value, (*path, key))
        made.put(key, value, over.place_of(key))
    return made


def _merge_lists(base: Items, over: Items, name: str) -> Items:
    same = SAME.get(name, lambda one: one)
    made = Items(place=base.place)
    keys: list[Any] = []
    for items in (base, over):
        for value, place in items.placed():
            key = same(value) if isinstance(value, Map) else text_of(value)
            if key in keys:
                number = keys.index(key)
                made[number], made.places[number] = value, place
            else:
                keys.append(key)
                made.add(value, place)
    return made
