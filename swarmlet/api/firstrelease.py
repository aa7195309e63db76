"""Functions of the first release, for programs that call them. The daemon does not."""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.api.backend import LocalNode
from swarmlet.api.calls.filters import Filters, with_pattern
from swarmlet.api.cluster.lookup import _find
from swarmlet.api.containers import queries
from swarmlet.api.containers.logoptions import LogOptions, write_entries
from swarmlet.api.server import EARLY_ROUTES, LATE_ROUTES
from swarmlet.model import Task
from swarmlet.runtime.state import ContainerState
from swarmlet.state import ClusterState

ROUTES = (*EARLY_ROUTES, *(route for load in LATE_ROUTES for route in load()))


def matches_part(filters: Filters, name: str, text: str) -> bool:
    return name not in filters or any(value in text for value in filters[name])


def matches_pattern(filters: Filters, name: str, *texts: str) -> bool:
    return bool(with_pattern(filters, name, [texts], lambda row: row))


def find_task(state: ClusterState, reference: str) -> Task:
    return _find(state.tasks, "task", reference, lambda task: [])


def containers_of_task(node: LocalNode, task: str) -> list[ContainerState]:
    return queries.containers_of_task(node, task)


def write_line(
    options: LogOptions,
    stream: str,
    time_text: str,
    data: bytes,
    *,
    details: Mapping[str, str] | None = None,
    terminal: bool = False,
) -> bytes:
    return write_entries(options, [(stream, time_text, [data])], details or {}, terminal=terminal)
