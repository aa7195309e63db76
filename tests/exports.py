"""What the packages export, and how it is called. As a program it prints that as JSON.

It is also run with the packages of a release, so it imports nothing of ours by name.
"""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import json
import sys


def exports(packages):
    """Return the parameters of each exported name and of its public members, by dotted name."""
    found = {}
    for package in map(importlib.import_module, packages):
        for name in package.__all__:
            thing, path = getattr(package, name), f"{package.__name__}.{name}"
            found[path] = parameters(thing)
            for member in dir(thing) if isinstance(thing, type) else ():
                if not member.startswith("_"):
                    found[f"{path}.{member}"] = parameters(getattr(thing, member, None))
    return found


def parameters(thing):
    """Return name, whether it may be given by position, and whether it is required, for each."""
    if isinstance(thing, type) and dataclasses.is_dataclass(thing):  # __init__ may be made late
        return [
            (f.name, not f.kw_only, f.default is f.default_factory is dataclasses.MISSING)
            for f in dataclasses.fields(thing)
            if f.init
        ]
    try:
        signature = inspect.signature(thing)
    except (TypeError, ValueError):
        return []
    return [
        (p.name, p.kind is not p.KEYWORD_ONLY, p.default is p.empty)
        for p in signature.parameters.values()
        if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)
    ]


if __name__ == "__main__":
    json.dump(exports(sys.argv[1:]), sys.stdout)
