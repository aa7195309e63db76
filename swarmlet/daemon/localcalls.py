"""Calls this node's own API, which forwards to the leader what only the leader can answer."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

from swarmlet.http.exchange import (
    ApiError,
    Body,
    Query,
    Request,
    Response,
    Streamed,
    gathered,
)
from swarmlet.http.serving import Respond
from swarmlet.util import errorcodes


async def ask(
    respond: Respond,
    method: str,
    path: str,
    *,
    query: Mapping[str, str | Sequence[str]] | None = None,
    body: Mapping[str, Any] | None = None,
) -> Any:
    """Return the document of the answer, {} for none. Raises ApiError."""
    text = urlencode(query, doseq=True) if query else ""
    request = Request(
        method=method,
        target=f"{path}?{text}" if text else path,
        path=path,
        version=(0, 0),
        query=Query(text),
        headers={},
        body=Body.of(json.dumps(body).encode() if body else b""),
    )
    answer = await respond(request)
    assert isinstance(answer, Response | Streamed)
    whole = await gathered(answer)
    document = json.loads(whole.body) if whole.body else {}
    if whole.status >= 400:
        message = str(document.get("message", "the leader refused"))
        raise ApiError(
            whole.status, message, document.get("code") or errorcodes.infer_code(message)
        )
    return document
