"""/secrets and /configs: list, create, inspect, update of labels, remove.

The two differ in one thing: the content of a config may be read again.
"""

from __future__ import annotations

import base64
import dataclasses
import ssl
from typing import Any

import trio

from swarmlet.agent.templates import check_content
from swarmlet.api.cluster.resources import Resource
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.wellknown import CONTENT_BYTES_MAX
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, json_response
from swarmlet.manager.errors import Immutable
from swarmlet.manager.kinds import listed
from swarmlet.manager.secrets import TEMPLATINGS
from swarmlet.model import CERTIFICATE, Config, Secret, Table
lazy from swarmlet.files.tlskeys import load_site
lazy from swarmlet.model.servercertificates import check_new

UNCHANGEABLE = "cannot be changed, only updates to Labels are allowed; create another one"


class Payloads[P: (Secret, Config)](Resource[P]):
    """The JSON of secrets, or of configs."""

    def __init__(self, cls: type[P]) -> None:
        super().__init__(cls.table)
        self._cls: type[P] = cls

    async def read_new(self, fields: Fields) -> P:
        name, labels = fields.text("Name"), fields.text_map("Labels")
        data = fields.blob("Data")
        fields.refuse("Driver", "drivers are not supported; the cluster keeps them itself")
        templating = _read_templating(fields)
        if templating in TEMPLATINGS:
            await trio.to_thread.run_sync(check_content, data)
        if self._cls is Secret and CERTIFICATE in labels:
            await trio.to_thread.run_sync(_check_certificate, data)
        return self._cls(id="", name=name, data=data, labels=labels, templating=templating)

    def read_update(self, fields: Fields, current: P) -> P:
        labels = fields.text_map("Labels")
        if fields.text("Name", current.name) != current.name:
            raise Immutable("Name", UNCHANGEABLE)
        if fields.has("Data") and fields.blob("Data") not in (b"", current.data):
            raise Immutable("Data", UNCHANGEABLE)
        if _read_templating(fields) not in ("", current.templating):
            raise Immutable("Templating", UNCHANGEABLE)
        if self._cls is Secret and CERTIFICATE in labels and CERTIFICATE not in current.labels:
            _check_certificate(current.data)
        return dataclasses.replace(current, labels=labels)

    def write_spec(self, row: P, *, brief: bool) -> dict[str, Any]:
        spec: dict[str, Any] = {"Name": row.name, "Labels": dict(row.labels)}
        if isinstance(row, Config) and not brief:
            spec["Data"] = base64.b64encode(row.data).decode()
        if row.templating:
            spec["Templating"] = {"Name": row.templating}
        return spec


def _check_certificate(pem: bytes) -> None:
    try:
        if len(pem) > CONTENT_BYTES_MAX["secret"]:
            return  # it is refused for its size
        check_new(pem)
        load_site(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pem)
    except ValueError as exc:
        raise SpecError(f"label {CERTIFICATE}", f"the secret {exc}") from None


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
    rows = listed(call.view.state, Table.SECRET).values()
    found = [row for row in rows if CERTIFICATE in row.labels]
    found.sort(key=lambda row: row.created_at, reverse=True)
    return json_response(
        [{"Name": row.name, "Data": base64.b64encode(row.data).decode()} for row in found]
    )


ROUTES = (
    *Payloads(Secret).routes(),
    *Payloads(Config).routes(),
    Route("GET", "/swarmlet/certificates", certificates, Right.MANAGE, VIEWER),
)
