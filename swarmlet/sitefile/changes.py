"""How two sets of a site's settings differ, and how they are merged. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.sitefile.settings import Settings, is_secret, write_value
from swarmlet.sitefile.table import PARTIAL, SECTIONS, Setting

#: A schedule keeps what it includes and excludes, so these lists only add to that.
ADDITIVE = "include", "exclude"
VALUE_CHARACTERS_MAX = 60


def find_changes(current: Settings, wanted: Settings) -> dict[str, list[str]]:
    """The lines for each section of *wanted* that differs."""
    found = {name: list(_section(name, current.get(name), new)) for name, new in wanted.items()}
    return {name: lines for name, lines in found.items() if lines}


def _section(name: str, old: Any, new: Any) -> Iterator[str]:
    if name == "floating_ips":
        yield from (f"- floating_ips: {one}" for one in old or () if one not in new)
        yield from (f"+ floating_ips: {one}" for one in new if one not in (old or ()))
    elif name == "alerts":
        for key in sorted({*(old or ()), *new}):
            yield from _keys(name, f"alerts.{key}", (old or {}).get(key), new.get(key))
    else:
        yield from _keys(name, name, old or ({} if name in PARTIAL else None), new)


def _keys(name: str, path: str, old: Any, new: Any) -> Iterator[str]:
    if not isinstance(new, Mapping):
        yield from [f"- {path}"] * bool(old)
        return
    yield from [f"+ {path}"] * (old is None)
    for one in (one for one in SECTIONS[name] if one.key in new):
        before, after = one.usual if old is None else old.get(one.key), new[one.key]
        if one.key in ADDITIVE:
            yield from (f"+ {path}.{one.key}: {it}" for it in after if it not in before)
        elif before == after or one.key == "allow_root_disk":
            continue
        elif old is None:
            yield f"+ {path}.{one.key}: {_shown(one, after)}"
        elif is_secret(one, before) or is_secret(one, after):
            yield f"~ {path}.{one.key}: changed"
        else:
            yield f"~ {path}.{one.key}: {_shown(one, before)} → {_shown(one, after)}"


def _shown(setting: Setting, value: Any) -> str:
    if is_secret(setting, value):
        return "(not shown)"
    value = write_value(setting, value)
    if isinstance(value, Mapping):
        value = [f"{key}={one}" for key, one in value.items()]
    text = ", ".join(value) if isinstance(value, list) else "" if value is None else str(value)
    text = text.lower() if isinstance(value, bool) else " ".join(text.split())
    return (
        f"{text[:VALUE_CHARACTERS_MAX]}…" if len(text) > VALUE_CHARACTERS_MAX else text or "(none)"
    )


def share_of(settings: Settings, named: Settings) -> Settings:
    """Of *settings*, the sections and keys that *named* decides."""
    share = {name: settings[name] for name in named if name in settings}
    for name in share.keys() & PARTIAL:
        share[name] = {key: one for key, one in share[name].items() if key in named[name]}
    return share


def merged(below: Settings, above: Settings) -> Settings:
    partial = {name: below[name] | above[name] for name in below.keys() & above.keys() & {*PARTIAL}}
    return below | above | partial
