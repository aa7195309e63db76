"""Serves /metrics, and nothing else, to clients on the network that have the token."""

from __future__ import annotations

import hmac
import logging
from dataclasses import replace
from functools import partial

import trio

from swarmlet.daemon.config import parse_address
from swarmlet.daemon.listenretry import retry_listening
from swarmlet.http.exchange import Answer, Request, error_response
from swarmlet.http.listeners import serve_http
from swarmlet.http.serving import Respond

logger = logging.getLogger(__name__)

#: A shorter token could be guessed.
TOKEN_BYTES_MIN, TOKEN_BYTES_MAX = 16, 4096


def read_token(path: str) -> bytes:
    """Sync. Raises OSError."""
    with open(path, "rb") as file:
        token = file.read(TOKEN_BYTES_MAX + 1).strip()
    if not TOKEN_BYTES_MIN <= len(token) <= TOKEN_BYTES_MAX:
        raise OSError(f"{path} must have {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} characters")
    return token


async def respond_with_token(respond: Respond, token_file: str, request: Request) -> Answer:
    """The file is read each time, so that the token can be replaced without a restart."""
    if request.method not in ("GET", "HEAD") or request.target.partition("?")[0] != "/metrics":
        return error_response(404, "only GET /metrics is served here")
    try:
        token = await trio.to_thread.run_sync(read_token, token_file)
    except OSError:
        return error_response(503, "the daemon's metrics-token-file is missing or too short")
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    is_right = hmac.compare_digest(given.strip().encode(errors="replace"), token)
    if scheme.lower() != "bearer" or not is_right:
        refusal = error_response(401, "send the token as `Authorization: Bearer TOKEN`")
        return replace(refusal, headers=(*refusal.headers, ("WWW-Authenticate", "Bearer")))
    return await respond(request)


async def serve_metrics(address: str, token_file: str, respond: Respond) -> None:
    """Serve until cancelled. A port that is taken, or a missing file, stops no container."""
    host, port = parse_address(address.removeprefix("tcp://"))
    try:
        await trio.to_thread.run_sync(read_token, token_file)
    except OSError as exc:
        logger.warning("metrics-token-file cannot be used, so scrapes are refused reason=%s", exc)
    serve = partial(serve_http, host, port, partial(respond_with_token, respond, token_file))
    await retry_listening("listen-metrics", serve)
