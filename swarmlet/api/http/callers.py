"""Finds out who makes a request, and passes that on to other nodes in a header. Pure.

Only a manager is believed. What a client or a worker writes into the header is ignored, and it is
never forwarded (HOP_HEADERS).
"""

from __future__ import annotations

import json
from dataclasses import replace

from swarmlet.http.exchange import ApiError, Headers, Request
from swarmlet.http.upstream import CALLER
from swarmlet.model import Role
from swarmlet.model.users import Caller, UserRole, Via


def with_caller(request: Request, node_name: str) -> Request:
    """It stays without one if the daemon itself or a worker asks. Raises ApiError."""
    caller, peer = request.caller, request.peer
    if peer is not None:
        header = request.headers.get(CALLER) if peer.role is Role.MANAGER else None
        return replace(request, caller=_read_untrusted(header)) if header else request
    if caller is None and request.address:
        caller = Caller(request.address, UserRole.ADMIN, Via.TCP)
    if caller is not None and caller.via in (Via.SOCKET, Via.TCP) and not caller.detail:
        return replace(request, caller=replace(caller, detail=node_name))
    return request


def write_caller(caller: Caller | None) -> Headers:
    if caller is None:
        return ()
    return ((CALLER, json.dumps([caller.name, caller.role, caller.via, caller.detail])),)


def _read_untrusted(header: str) -> Caller:
    try:
        name, role, via, detail, *_ = json.loads(header)
        return Caller(str(name), UserRole(role) if role else None, Via(via), str(detail))
    except ValueError, TypeError:
        raise ApiError(400, f"{CALLER}: this node does not understand it; upgrade it") from None
