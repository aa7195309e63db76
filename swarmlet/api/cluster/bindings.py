"""/swarmlet/bindings: which nodes have the volumes of replicas, and giving that data up."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, json_list_response
from swarmlet.api.calls.once import Once
from swarmlet.api.calls.rights import Right
from swarmlet.api.cluster.lookup import find_service
from swarmlet.manager.bindings import Bindings, bound_replicas
from swarmlet.manager.view import View
from swarmlet.model import Binding, Service, Task


async def list_bindings(call: Call) -> Answer:
    """The stored bindings, also those of services that were removed or scaled down."""
    rows = sorted(call.view.state.bindings.values(), key=lambda row: (row.service, row.slot))
    return await json_list_response(
        {"Service": row.service, **_write(row), "Abandoned": list(row.abandoned)} for row in rows
    )


async def abandon_data(call: Call) -> Sequence[str]:
    service = find_service(call.view.state, call.params["id"])
    slot = call.request.query.number("slot", -1)
    control = call.control
    await control.abandon_data(service.id, None if slot < 0 else slot)
    return control.warnings


def write_bindings(
    view: View, bindings: Bindings, service: Service, tasks: Iterable[Task]
) -> list[dict[str, Any]]:
    """The bound replicas of *service*. `Waiting` says why a replica does not run on its node."""
    found = bound_replicas(view, bindings, service, tasks)
    return [{**_write(binding), "Waiting": waits} for binding, waits in found]


def _write(binding: Binding) -> dict[str, Any]:
    return {
        "Slot": binding.slot,
        "NodeID": binding.node,
        "Hostname": binding.hostname,
        "Volumes": list(binding.volumes),
    }


ROUTES = (
    Route("GET", "/swarmlet/bindings", list_bindings, Right.READ),
    Route(
        "POST",
        "/swarmlet/services/{id}/abandon-data",
        Once(abandon_data, 200, lambda _: {"Warnings": None}),
        Right.MANAGE,
    ),
)
