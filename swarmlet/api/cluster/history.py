"""GET /swarmlet/history[?service=NAME][&limit=N]: the changes that users made, the newest first."""

from __future__ import annotations

from typing import Any

from swarmlet.api.cluster.lookup import find_service
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import ClusterState
from swarmlet.docker.times import timestamp
from swarmlet.http.exchange import Answer, ApiError, json_list_response
from swarmlet.manager import history
from swarmlet.manager.errors import NotFound
from swarmlet.model import HistoryEntry, Table


async def list_history(call: Call) -> Answer:
    state, query = call.view.state, call.request.query
    entries = history.entries(state)[::-1]
    if reference := query.text("service"):
        service = _service_id(state, entries, reference)
        entries = [entry for entry in entries if entry.object_id == service]
    if (limit := query.number("limit", 0)) < 0:
        raise ApiError(400, "limit: give a number of entries, or 0 for all")
    return await json_list_response(map(_write, entries[: limit or None]))


def _service_id(state: ClusterState, entries: list[HistoryEntry], reference: str) -> str:
    """A service that was removed is found by its name. Raises NotFound."""
    try:
        return find_service(state, reference).id
    except NotFound:
        for entry in entries:
            if entry.kind == Table.SERVICE and entry.name == reference:
                return entry.object_id
        raise


def _write(entry: HistoryEntry) -> dict[str, Any]:
    return {
        "ID": int(entry.id),
        "At": timestamp(entry.created_at),
        "By": {"Name": entry.by, "Via": entry.via, "Detail": entry.detail},
        "Action": entry.action,
        "Kind": entry.kind,
        "Name": entry.name,
        "ObjectID": entry.object_id,
        "Revision": entry.revision or None,  # of a service, for `update?rollback=REVISION`
        "Restorable": bool(entry.spec),
        "Differences": [
            {"Field": one.field, "Old": one.old, "New": one.new} for one in entry.differences
        ],
        "Omitted": entry.omitted,
    }


ROUTES = (Route("GET", "/swarmlet/history", list_history, Right.MANAGE, VIEWER),)
