"""Devices that are asked for by what they are: `nvidia.com/gpu=0`, or `gpu=all` of any vendor.

Pure. What they mean on a host its vendors' files say (engine/cdi.py). `nvidia.com/gpu:2` are two of
them that no other task has.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable

from swarmlet.model.specs import TaskTemplate
from swarmlet.util.numerals import is_number

#: VENDOR/CLASS=NAME or VENDOR/CLASS:COUNT, each also without its vendor.
REQUEST = re.compile(
    r"(?P<kind>(?:[A-Za-z][A-Za-z0-9_.-]*/)?[A-Za-z][A-Za-z0-9_.-]*)"
    r"(?:=(?P<name>[A-Za-z0-9][A-Za-z0-9_.:-]*)|:(?P<count>[1-9][0-9]{0,3}))\Z"
)
#: The vendor that counts where nobody says which, if a host has devices of several.
FIRST_VENDOR = "nvidia.com/"
ALL = "all"


def full_kind(kind: str, known: Iterable[str]) -> str:
    """*kind* with its vendor: the first of *known* that has such devices."""
    if "/" in kind:
        return kind
    fitting = [one for one in known if one.endswith(f"/{kind}")]
    return min(fitting, key=lambda one: (not one.startswith(FIRST_VENDOR), one), default=kind)


def has(names: Collection[str], request: str) -> bool:
    """Whether a host with *names* has what is asked for, whoever uses it.

    *names* are those of its devices, `nvidia.com/gpu=0`, and their numbers: `nvidia.com/gpu:2`.
    """
    match = REQUEST.match(request)
    if match is None:
        return True  # a node of /dev, which only the host itself sees
    kind, most = count_of(names, match["kind"])
    if match["count"]:
        return int(match["count"]) <= most
    name = match["name"]
    by_place = name == ALL or (is_number(name) and int(name) < most)
    return f"{kind}={name}" in names or (most > 0 and by_place)


def count_of(names: Collection[str], kind: str) -> tuple[str, int]:
    """The whole name of *kind* on a host, and how many it has."""
    counts = dict(name.rpartition(":")[::2] for name in names if "=" not in name)
    kind = full_kind(kind, counts)
    return kind, int(counts.get(kind, 0))


def is_own(request: str) -> bool:
    """Whether no other task may have what is asked for."""
    return bool(own_counts([request]))


def own_counts(requests: Iterable[str]) -> dict[str, int]:
    """How many devices a task is to have for itself, by kind."""
    found: dict[str, int] = {}
    for match in filter(None, map(REQUEST.match, requests)):
        if match["count"]:
            found[match["kind"]] = found.get(match["kind"], 0) + int(match["count"])
    return found


def task_counts(template: TaskTemplate) -> dict[str, int]:
    """As own_counts(). Containers that end before the task's own starts borrow its devices."""
    in_turn = Counter(own_counts(template.container.devices))
    beside: Counter[str] = Counter()
    for one in template.sidecars:
        counts = Counter(own_counts(one.container.devices))
        if one.is_awaited:
            in_turn |= counts
        else:
            beside += counts
    return dict(in_turn + beside)
