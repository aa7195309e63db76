"""HTTP's basic authentication (RFC 7617), as a server checks it."""

from __future__ import annotations

import base64
import hmac

from swarmlet.http.exchange import Request


def has_login(request: Request, user: str, password: str) -> bool:
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    wanted = base64.b64encode(f"{user}:{password}".encode())
    return scheme.lower() == "basic" and hmac.compare_digest(given.encode(errors="replace"), wanted)
