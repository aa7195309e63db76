"""What the packages export, and the flags of all commands. As a program it prints them as JSON.

It is also run with the packages of a release, so it may use only what that has.
"""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import json
import sys

import click

from swarmlet.cli.main import cli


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


def flags(command=cli, path="swarmlet"):
    """Yield each command with each of its flags; "=" marks those that take a value."""
    yield path
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden:
            value = "" if option.is_flag else "="
            yield from (f"{path} {flag}{value}" for flag in (*option.opts, *option.secondary_opts))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from flags(command.get_command(context, name), f"{path} {name}")


if __name__ == "__main__":
    json.dump({"exports": exports(sys.argv[1:]), "flags": list(flags())}, sys.stdout)
