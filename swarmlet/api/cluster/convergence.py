"""The tasks by which Docker's client sees that a global service has converged. Pure.

It counts the nodes that have an up-to-date task, and waits until each of them runs one. So it must
be shown exactly the nodes that are to run one. With too few it reports success while an update
still watches its first node, and with one that is down or drained it waits for ever.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from swarmlet.api.cluster.history import Row
from swarmlet.manager.placement import may_start
from swarmlet.manager.updater import UNDER_WAY
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import Global, Observation, Service, TaskState

_COMING = Observation(state=TaskState.NEW, message="waits for its turn in the update")


def as_awaited(view: View, rows: Iterable[Row]) -> Iterator[Row]:
    """Yield *rows*, which are of all versions, as that client needs them."""
    of_global: dict[str, list[Row]] = {}
    for row in rows:
        service = view.state.services.get(row.task.service)
        if service is not None and isinstance(service.spec.mode, Global):
            of_global.setdefault(service.id, []).append(row)
        else:
            yield row
    for mine in of_global.values():
        shown = list(_of_service(view, view.state.services[mine[0].task.service], mine))
        yield from shown or mine  # with no node left, it would take 0 out of 0 for success


def _of_service(view: View, service: Service, rows: Sequence[Row]) -> Iterator[Row]:
    version = service.spec_version
    is_updating = service.update is not None and service.update.phase in UNDER_WAY
    reached = {
        r.task.only_node for r in rows if is_wanted(r.task) and r.task.spec_version == version
    }
    for row in rows:
        task, node = row.task, view.state.nodes.get(row.task.only_node)
        if node is None:
            if not task.only_node:  # it stands for tasks that cannot be made, and says why
                yield row
        elif view.is_up(node.id) and (node.id in reached or may_start(service.spec.task, node)):
            yield row
            if is_updating and node.id not in reached and is_wanted(task):
                yield Row(replace(task, spec_version=version), _COMING, task.id)
