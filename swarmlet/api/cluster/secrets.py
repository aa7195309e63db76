"""/secrets and /configs: list, create, inspect, update of labels, remove.

The two differ in one thing: the content of a config may be read again.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

import trio

from swarmlet.agent.templates import check_content
from swarmlet.api.cluster.lookup import error_of, find_payload
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import Filters, matches_swarm_labels, parse_filters
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.docker.times import timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager.secrets import TEMPLATINGS, listed
from swarmlet.manager.view import View
from swarmlet.model import CERTIFICATE, Config, Secret

FILTERS = ("id", "label", "name", "names")

UNCHANGEABLE = "cannot be changed, only updates to Labels are allowed; create another one"


def _is_named(row: Config | Secret, filters: Filters) -> bool:
    """In these lists alone, Docker takes ids and names as alternatives."""
    ids, beginnings, names = (filters.get(key, ()) for key in ("id", "name", "names"))
    if not (ids or beginnings or names):
        return True
    return row.id.startswith(ids) or row.name.startswith(beginnings) or row.name in names


class Payloads[P: (Secret, Config)]:
    """The calls about one of the two kinds."""

    def __init__(self, cls: type[P]) -> None:
        self._cls: type[P] = cls

    async def list(self, call: Call) -> Answer:
        filters = parse_filters(call.request.query, FILTERS)
        view = call.view
        rows = [
            row
            for row in listed(view.state, self._cls).values()
            if _is_named(row, filters) and matches_swarm_labels(filters, "label", row.labels)
        ]
        rows.sort(key=lambda row: row.name)
        # Ours: the contents of many are long, and not always asked for.
        brief = call.request.query.flag("brief")
        return await json_list_response(self._write(call, row, view, brief=brief) for row in rows)

    async def create(self, call: Call) -> None:
        name, data, labels, templating = await read_new_payload(call)
        await call.control.create_payload(self._cls, name, data, labels, templating)

    async def inspect(self, call: Call) -> Answer:
        return json_response(self._write(call, self._find(call), call.view))

    async def update(self, call: Call) -> None:
        version = call.request.query.number("version", -1)
        if version < 0:
            raise ApiError(400, "version: the version of what you changed is missing")
        current = self._find(call)
        fields = Fields(await call.request.body.json())
        labels = fields.text_map("Labels")
        if fields.text("Name", current.name) != current.name:
            raise SpecError("Name", UNCHANGEABLE)
        if fields.has("Data") and fields.blob("Data") not in (b"", current.data):
            raise SpecError("Data", UNCHANGEABLE)
        if _read_templating(fields) not in ("", current.templating):
            raise SpecError("Templating", UNCHANGEABLE)
        await call.control.relabel_payload(self._cls, current.id, labels, version=version)

    async def remove(self, call: Call) -> None:
        if_unused = call.request.query.flag("ifUnused")  # ours, for a deployment that prunes
        await call.control.remove_payload(self._cls, self._find(call).id, if_unused=if_unused)

    def _find(self, call: Call) -> P:
        return find_payload(call.view.state, self._cls, call.params["id"])

    def _write(self, call: Call, row: P, view: View, *, brief: bool = False) -> dict[str, Any]:
        spec: dict[str, Any] = {"Name": row.name, "Labels": dict(row.labels)}
        if isinstance(row, Config) and not (call.masked or brief):
            spec["Data"] = base64.b64encode(row.data).decode()
        if row.templating:
            spec["Templating"] = {"Name": row.templating}
        return {
            "ID": row.id,
            "Version": {"Index": row.version},
            "CreatedAt": timestamp(row.created_at),
            "UpdatedAt": timestamp(row.updated_at),
            "Spec": spec,
        } | error_of(row, view)

    def routes(self) -> tuple[Route, ...]:
        path = f"/{self._cls.table.value}s"
        create = Once(self.create, 201, lambda id_: {"ID": id_})
        return (
            Route("GET", path, self.list, Right.READ),
            Route("POST", f"{path}/create", create, Right.MANAGE),
            Route("GET", f"{path}/{{id}}", self.inspect, Right.READ),
            Route("POST", f"{path}/{{id}}/update", Once(self.update, may_skip=True), Right.MANAGE),
            Route("DELETE", f"{path}/{{id}}", Once(self.remove, 204), Right.MANAGE),
        )


async def read_new_payload(call: Call) -> tuple[str, bytes, Mapping[str, str], str]:
    """Return the name, content, labels and templating of a secret or config to be created."""
    fields = Fields(await call.request.body.json())
    name, labels = fields.text("Name"), fields.text_map("Labels")
    data = fields.blob("Data")
    fields.refuse("Driver", "drivers are not supported; the cluster keeps them itself")
    templating = _read_templating(fields)
    if templating in TEMPLATINGS:
        await trio.to_thread.run_sync(check_content, data)
    return name, data, labels, templating


def _read_templating(fields: Fields) -> str:
    """The language of a content that is a template; "" for plain text."""
    templating = fields.child("Templating")
    if templating is None:
        return ""
    name = templating.text("Name")
    templating.refuse("Options", "there are none")
    return name


async def certificates(call: Call) -> Answer:
    """With their keys, the newest first: what an ingress on a manager needs of the secrets."""
    found = [row for row in listed(call.view.state, Secret).values() if CERTIFICATE in row.labels]
    found.sort(key=lambda row: row.created_at, reverse=True)
    return json_response(
        [{"Name": row.name, "Data": base64.b64encode(row.data).decode()} for row in found]
    )


ROUTES = (
    *Payloads(Secret).routes(),
    *Payloads(Config).routes(),
    Route("GET", "/swarmlet/certificates", certificates, Right.MANAGE),
)
