"""Keeps a browser's token in two parts, of which neither is of any use alone. Pure.

A browser sends a host's cookies to all of its ports, so also to the containers behind the ingress.
Therefore the cookie has the token masked with a random key. The page keeps that key in its local
storage, which belongs to one port, and sends it with each request. A script cannot read the cookie,
and a page of another origin cannot send the key, which also rules out forged requests.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

KEY_HEADER = "swarmlet-session-key"
#: A browser cannot give a WebSocket any header, so there the key is offered as a second protocol.
PROTOCOL = "swarmlet"
_PROTOCOLS = re.compile(rf"{PROTOCOL}, *([0-9a-f]+)")
_ATTRIBUTES = "Path=/; Secure; HttpOnly; SameSite=Strict"
#: The daemon ends a session sooner. Without any age the cookie would end when a phone closes a tab.
COOKIE_SECONDS = 7 * 86_400


def _cookie_name(headers: Mapping[str, str]) -> str:
    """It has the port, so that tunnels to several sites on one host do not share it."""
    port = re.search(r":([0-9]{1,5})\Z", headers.get("host", ""))
    return f"__Host-swarmlet-{port[1] if port else 443}"


def _masked(data: bytes, key: bytes) -> bytes:
    return bytes(one ^ other for one, other in zip(data, key, strict=True))


def set_cookie(headers: Mapping[str, str], token: bytes = b"", key: bytes = b"") -> tuple[str, str]:
    """Return the header that stores *token*, or without one removes it. *key* has its length."""
    cookie = f"{_cookie_name(headers)}={_masked(token, key).hex()}"
    return "Set-Cookie", f"{cookie}; Max-Age={COOKIE_SECONDS if token else 0}; {_ATTRIBUTES}"


def key_of(headers: Mapping[str, str]) -> str | None:
    """Return None if the request is not the page's."""
    offered = _PROTOCOLS.fullmatch(headers.get("sec-websocket-protocol", ""))
    return offered[1] if offered else headers.get(KEY_HEADER)


def token_of(headers: Mapping[str, str]) -> str:
    """Return "" unless the request has both parts."""
    cookies = (part.strip().partition("=") for part in headers.get("cookie", "").split(";"))
    name = _cookie_name(headers)
    cookie = next((value for found, _, value in cookies if found == name), "")
    try:
        token = _masked(bytes.fromhex(cookie), bytes.fromhex(key_of(headers) or ""))
    except ValueError:
        return ""
    return token.decode() if re.fullmatch(rb"[!-~]+", token) else ""
