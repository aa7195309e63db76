"""Who may use the registry and the mirror: only callers with the password (daemon/passwords.py)."""

from __future__ import annotations

import hmac
from dataclasses import replace
from typing import Final

from swarmlet.api.calls.exchange import Request, Response
from swarmlet.api.calls.passwords import has_login
from swarmlet.api.distribution.serving import VERSION, refuse
from swarmlet.docker.localauth import REGISTRY_AUTH
from swarmlet.images.policy import OWN_REALM, OWN_USER

CHALLENGE: Final = ("WWW-Authenticate", f'Basic realm="{OWN_REALM}"')


def admit(request: Request, password: str, *, in_path: bool = False) -> Request | None:
    """Return the request to answer; None if it lacks the *password*.

    With *in_path* the password may also be the first part of the path, which is then removed.
    Docker's daemon cannot log in to a mirror, but a mirror's address may have a path.
    """
    first, _, rest = request.path.removeprefix("/").partition("/")
    if in_path and hmac.compare_digest(first.encode(errors="replace"), password.encode()):
        return replace(request, path=f"/{rest}")
    return request if has_login(request, OWN_USER, password) else None


def unauthorized(host: str) -> Response:
    refusal = refuse(
        401,
        "UNAUTHORIZED",
        f"authentication required: run `swarmlet login {host}`, or use the auth file"
        f" {REGISTRY_AUTH} beside the daemon's socket",
    )
    return replace(refusal, headers=(*VERSION, CHALLENGE, *refusal.headers))
