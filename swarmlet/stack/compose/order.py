"""Sorts services by what they depend on. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from graphlib import CycleError, TopologicalSorter


def in_order(waits: Mapping[str, Iterable[str]]) -> list[str]:
    """The services, each after those that it waits for, and otherwise in their given order.

    Raises ValueError with the name of a service in a circle.
    """
    position = {name: number for number, name in enumerate(waits)}
    sorter = TopologicalSorter(waits)
    try:
        sorter.prepare()
    except CycleError as exc:
        raise ValueError(min(exc.args[1], key=position.__getitem__)) from None
    done: list[str] = []
    while ready := sorter.get_ready():
        done += sorted((name for name in ready if name in position), key=position.__getitem__)
        sorter.done(*ready)
    return done
