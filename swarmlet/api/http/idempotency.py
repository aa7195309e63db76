"""Makes each change of the cluster once, however often its request is sent.

The node that a client asks gives the request an id, unless the client did. When the leader is lost
before it answers, the same request goes to the next one, which knows by the id whether the change
was made, and then gives the first answer again.

    swarmlet-request: ID    the same for all tries
    swarmlet-repeated: 1    the outcome of an earlier try is unknown
    swarmlet-after: INDEX   with that: no try can be in the log up to this index
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from swarmlet.api.http.call import Call
from swarmlet.http.exchange import (
    REQUEST_HEADER,
    Answer,
    ApiError,
    Body,
    Request,
    Response,
    json_response,
)
from swarmlet.manager.errors import ControlError, SpecError
from swarmlet.util.numerals import is_number

REPEATED_HEADER: Final = "swarmlet-repeated"
AFTER_HEADER: Final = "swarmlet-after"
REQUEST_CHARACTERS_MAX: Final = 64


class Once:
    """A handler on the leader: *change* makes one change of the state through call.control.

    The answer is made from what is remembered of the change: *document* gets the id of what was
    created, and returns the body. What *change* returns is added to that as its Warnings; a later
    try of the same request has none. An *idempotent* change is made even if an earlier try may
    have been forgotten. One that *may_skip* leaves no record where there is nothing to change.
    """

    def __init__(
        self,
        change: Callable[[Call], Awaitable[Sequence[str] | None]],
        status: int = 200,
        document: Callable[[str], Any] | None = None,
        *,
        idempotent: bool = False,
        may_skip: bool = False,
    ) -> None:
        self._change = change
        self._status = status
        self._document = document
        self._idempotent, self._may_skip = idempotent, may_skip

    async def __call__(self, call: Call) -> Answer:
        control = call.control
        repeated = REPEATED_HEADER in call.request.headers and not self._idempotent
        after = call.request.headers.get(AFTER_HEADER, "")
        made = control.find_made(repeated=repeated, after=int(after) if is_number(after) else 0)
        warnings: Sequence[str] | None = None
        if made is None:
            try:
                warnings = await self._change(call)
            except ApiError, ControlError, SpecError:
                # Perhaps because an earlier try was carried out in the meantime.
                if control.find_made(repeated=False) is None:
                    raise
            made = control.find_made(repeated=False)
            assert made is not None or self._may_skip, (
                "the change was not made through call.control"
            )
        if self._document is None:
            return Response(self._status)
        document = self._document(made or "")
        if warnings and "Warning" in document:  # as Docker's answer for a network has it
            document["Warning"] = "; ".join(warnings)
        elif warnings:
            document["Warnings"] = list(warnings)
        return json_response(document, self._status)


class Tries:
    """A request for a change, which may be sent more than once."""

    def __init__(self, request: Request, index: int = 0) -> None:
        """*index*: up to where the log is known to be committed now."""
        self._index = index
        self._request = request
        self._body: bytes | None = None
        given = request.headers.get(REQUEST_HEADER, "")[:REQUEST_CHARACTERS_MAX]
        self._id = given or secrets.token_hex(16)
        #: Why the outcome of the tries until now is unknown; "" if none had an effect.
        self.unclear = ""

    async def next(self) -> Request:
        if self._body is None:
            self._body = await self._request.body.read()
        headers = {**self._request.headers, REQUEST_HEADER: self._id}
        # If it came as a repetition, its first try is older than our index.
        if self.unclear and REPEATED_HEADER not in headers:
            headers |= {REPEATED_HEADER: "1", AFTER_HEADER: str(self._index)}
        return replace(self._request, headers=headers, body=Body.of(self._body))
