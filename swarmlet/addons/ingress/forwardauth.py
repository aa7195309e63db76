"""Asks another service whether a request may pass, as Authelia, Authentik and oauth2-proxy expect.

The service gets a GET with the request's header fields, and with its method and URL in
`X-Forwarded-*`. A status 2xx admits the request. The client gets any other answer as it is.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from typing import NamedTuple

import trio

from swarmlet.addons.proxy.backends import Backend, Balancer
from swarmlet.addons.proxy.bridge import OwnRequest, to_fields
from swarmlet.addons.proxy.exchange import NO_BODY, Exchange, Fields
from swarmlet.addons.proxy.forwarded import is_secure
from swarmlet.addons.proxy.relay import Relay
from swarmlet.http.exchange import ApiError

ANSWER_SECONDS, ANSWER_BYTES_MAX = 10.0, 256 * 1024
#: The tasks that are tried, if the first ones cannot be reached.
TRIES = 3

#: The fields in which those programs name the user. `auth-header=` adds others.
_IDENTITY = frozenset(
    b"remote-user remote-groups remote-name remote-email x-forwarded-user x-forwarded-email "
    b"x-forwarded-groups x-forwarded-preferred-username x-forwarded-access-token".split()
)
_IDENTITY_PREFIXES = b"x-auth-request-", b"x-authentik-"


class Admission(NamedTuple):
    """What the service has said with its consent."""

    for_task: Fields
    for_client: Fields  # a session's cookie that it has renewed


@lru_cache(512)
def plain_name(name: bytes) -> bytes:
    """CGI and PHP make one variable of the names that differ only in `-`, `_` and `.`."""
    return name.lower().replace(b"_", b"-").replace(b".", b"-")


def is_identity(name: bytes, others: Collection[bytes]) -> bool:
    plain = plain_name(name)
    return plain in _IDENTITY or plain.startswith(_IDENTITY_PREFIXES) or plain in others


class _Question(Relay):
    __slots__ = ()

    def again(self) -> None:
        self.exchange.abort()

    def ended(self) -> None:
        pass

    def refuse(self, status: int, reason: str) -> None:
        self.exchange.abort()


async def ask(
    exchange: Exchange,
    authority: bytes,
    forwarded: Fields,
    balancer: Balancer,
    target: str,
    others: Collection[bytes],
) -> Admission | str | None:
    """Return the admission, or why there is no answer, or None once the client is refused.

    *forwarded* are the fields that a task would get, and *others* the names of `auth-header=`.
    """
    scheme = b"https" if is_secure(exchange) else b"http"
    # The service decides by these, so not even a trusted proxy may pass a client's on.
    own = [
        (b"X-Forwarded-Method", exchange.method),
        (b"X-Forwarded-Proto", scheme),
        (b"X-Forwarded-Host", authority),
        (b"X-Forwarded-Uri", exchange.target),
        (b"X-Original-Method", exchange.method),
        (b"X-Original-URL", b"%b://%b%b" % (scheme, authority, exchange.target)),
    ]
    replaced = {name.lower() for name, _ in own}
    kept = (one for one in forwarded if plain_name(one[0]) not in replaced)
    fields = [*(one for one in kept if not is_identity(one[0], ())), *own]
    with trio.move_on_after(ANSWER_SECONDS):
        for _ in range(TRIES):
            backend: Backend | None = balancer.choose() or balancer.last_resort()
            if backend is None:
                break
            question = OwnRequest("GET", target, (), b"", ANSWER_BYTES_MAX)
            question.authority, question.length = authority, NO_BODY
            _Question(question, backend).start(question.target, fields)
            try:
                answer = await question.response()
            except ApiError:
                continue
            said = to_fields(answer.headers)
            if not 200 <= answer.status < 300:
                exchange.answer(answer.status, said, answer.body)
                return None
            cookies = [one for one in said if one[0].lower() == b"set-cookie"]
            return Admission([one for one in said if is_identity(one[0], others)], cookies)
        is_reached = any(not one.failure for one in balancer.backends)
        return "its answer cannot be used" if is_reached else balancer.failure
    return f"it took more than {ANSWER_SECONDS:g} s"
