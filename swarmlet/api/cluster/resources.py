"""Docker's five calls for any kind of named object: list, create, inspect, update and remove.

A subclass only converts between the kind's record and its JSON. The rules are in manager/kinds.py.
"""

from __future__ import annotations

import abc
import dataclasses
from typing import Any

from swarmlet.api.cluster.lookup import error_of, find_named
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import Filters, matches_swarm_labels, parse_filters
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager.kinds import Delete, listed
from swarmlet.manager.view import View
from swarmlet.model import Table

FILTERS = ("id", "label", "name", "names")


class Resource[R](abc.ABC):
    """The calls under /KINDs. The kind's record has a name and labels."""

    def __init__(self, table: Table) -> None:
        self._table = table

    @abc.abstractmethod
    async def read_new(self, fields: Fields) -> R:
        """Return the object that a request to create one describes, without an id."""

    @abc.abstractmethod
    def read_update(self, fields: Fields, current: R) -> R:
        """Return *current* as a request to update it describes it."""

    @abc.abstractmethod
    def write_spec(self, row: R, *, brief: bool) -> dict[str, Any]:
        """Return the Spec of *row*. With *brief*, leave out what is long or not for workers."""

    def routes(self) -> tuple[Route, ...]:
        path = f"/{self._table.value}s"
        create = Once(self._create, 201, lambda id_: {"ID": id_})
        update = Once(self._update, may_skip=True)
        return (
            Route("GET", path, self._list, Right.READ, VIEWER),
            Route("POST", f"{path}/create", create, Right.MANAGE),
            Route("GET", f"{path}/{{id}}", self._inspect, Right.READ, VIEWER),
            Route("POST", f"{path}/{{id}}/update", update, Right.MANAGE),
            Route("DELETE", f"{path}/{{id}}", Once(self._remove, 204), Right.MANAGE),
        )

    async def _list(self, call: Call) -> Answer:
        filters = parse_filters(call.request.query, FILTERS)
        view = call.view
        rows = [
            row
            for row in listed(view.state, self._table).values()
            if _is_named(row, filters) and matches_swarm_labels(filters, "label", row.labels)
        ]
        rows.sort(key=lambda row: row.name)
        brief = call.masked or call.request.query.flag("brief")  # Docker has no such flag
        return await json_list_response(self._write(row, view, brief=brief) for row in rows)

    async def _create(self, call: Call) -> None:
        asked: Any = await self.read_new(Fields(await call.request.body.json()))
        await call.control.put(asked)

    async def _inspect(self, call: Call) -> Answer:
        return json_response(self._write(self._find(call), call.view, brief=call.masked))

    async def _update(self, call: Call) -> None:
        version = call.request.query.number("version", -1)
        if version < 0:
            raise ApiError(400, "version: the version of what you changed is missing")
        current = self._find(call)
        asked: Any = self.read_update(Fields(await call.request.body.json()), current)
        await call.control.put(dataclasses.replace(asked, version=version))

    async def _remove(self, call: Call) -> None:
        if_unused = call.request.query.flag("ifUnused")  # ours, for a deployment that prunes
        ids = (self._find(call).id,)
        await call.control.delete(Delete(table=self._table, ids=ids, if_unused=if_unused))

    def _find(self, call: Call) -> Any:
        return find_named(call.view.state, self._table, call.params["id"])

    def _write(self, row: Any, view: View, *, brief: bool) -> dict[str, Any]:
        return {
            "ID": row.id,
            "Version": {"Index": row.version},
            "CreatedAt": timestamp(row.created_at),
            "UpdatedAt": timestamp(row.updated_at),
            "Spec": self.write_spec(row, brief=brief),
        } | error_of(row, view)


def _is_named(row: Any, filters: Filters) -> bool:
    """In these lists alone, Docker takes ids and names as alternatives."""
    ids, beginnings, names = (filters.get(key, ()) for key in ("id", "name", "names"))
    if not (ids or beginnings or names):
        return True
    return row.id.startswith(ids) or row.name.startswith(beginnings) or row.name in names
