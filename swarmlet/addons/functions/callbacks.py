"""Sends the answer of an asynchronous call to the URL that its caller has named.

Anybody may call a function and name a callback. Programs trust requests from their own host, and
link-local addresses lead to a cloud's metadata service, so the gateway posts to neither.
"""

from __future__ import annotations

import errno
import logging
import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

import trio

from swarmlet.addons.functions.errors import CallFailed
from swarmlet.files.tlskeys import default_context
from swarmlet.http.exchange import Headers, values_of
from swarmlet.http.upstream import end_to_end
from swarmlet.images.errors import ImageError
from swarmlet.images.http import HttpClient, Origin, split_url
from swarmlet.util.backoff import Backoff
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Seconds for a callback with all its tries, and for one try.
CALLBACK_SECONDS, TRY_SECONDS = 60.0, 20.0
TRIES, FIRST_PAUSE = 5, 1.0
#: For the name of a callback, while its caller waits.
RESOLVE_SECONDS = 2.0
#: Headers of a function's answer that would change how the request to its callback is sent.
NOT_FOR_CALLBACKS = frozenset({"host", "content-length", "expect"})
#: Linux takes 0.0.0.0 for the host itself.
THIS_NETWORK: Final = ip_network("0.0.0.0/8")
#: Any port will do for asking the kernel about a route.
DISCARD_PORT: Final = 9


async def callback_addresses(allowed: Collection[str], origin: Origin) -> list[str]:
    """Resolve *origin*, and return the addresses to connect to.

    The operator's *allowed* hosts, each with or without a port, are not checked.

    Raises:
        CallFailed: One of them is of this host, or link-local.
        OSError, UnicodeError: The name does not resolve.
    """
    rows = await trio.socket.getaddrinfo(origin.host, origin.port, type=socket.SOCK_STREAM)
    addresses = [str(row[4][0]) for row in rows]
    host = f"[{origin.host}]" if ":" in origin.host else origin.host
    if host not in allowed and f"{host}:{origin.port}" not in allowed:
        for address in addresses:
            if is_local(ip_address(address)):
                raise CallFailed(
                    400,
                    f"callbacks do not go to {host}, which is the gateway's own host or link-local;"
                    f" the gateway's `--allow-callback {host}:{origin.port}` allows it",
                )
    return addresses


def is_local(address: IPv4Address | IPv6Address) -> bool:
    """Whether *address* is loopback, link-local or one that this host has now."""
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    if address.is_loopback or address.is_link_local or address.is_unspecified:
        return True
    return address in THIS_NETWORK or _is_own(address)


def _is_own(address: IPv4Address | IPv6Address) -> bool:
    """Ask the kernel whether *address* is its own source. Connecting by UDP sends nothing."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET:  # else a secondary address has the primary as its source
                probe.bind((str(address), 0))
            probe.connect((str(address), DISCARD_PORT))
            return ip_address(probe.getsockname()[0]) == address
    except OSError as exc:
        if exc.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EADDRINUSE):
            raise  # the kernel has not answered the question
        return False


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a call ended: the function's answer, or the gateway's in its place."""

    function: str
    id: str
    seconds: float
    status: int
    headers: Headers
    body: bytes


class Callbacks:
    def __init__(self, allowed: Collection[str] = ()) -> None:
        """Callbacks may go to the *allowed* hosts although they are local."""
        self._resolve = partial(callback_addresses, allowed)

    async def check(self, url: str) -> None:
        """Raise CallFailed if no answer would be sent to *url*, so that the caller learns of it.

        A name that does not resolve now passes: each connection is checked again.
        """
        try:
            origin, _ = split_url(url)
        except ImageError as exc:
            raise CallFailed(400, f"X-Callback-Url: {exc}") from None
        with suppress(OSError, UnicodeError), trio.move_on_after(RESOLVE_SECONDS):
            await self._resolve(origin)

    async def send(self, url: str, outcome: Outcome) -> None:
        """Post *outcome* to *url*, or give up within CALLBACK_SECONDS."""
        client = HttpClient(
            lambda _: default_context(), advice="correct it there", resolve=self._resolve
        )
        headers, reason = _headers_of(outcome), ""
        backoff = Backoff(FIRST_PAUSE, CALLBACK_SECONDS)
        try:
            with trio.move_on_after(CALLBACK_SECONDS):
                for number in range(TRIES):
                    if number:
                        await backoff.sleep()
                    reason = "no answer in time"
                    try:
                        with trio.move_on_after(TRY_SECONDS):
                            async with client.request("POST", url, headers, outcome.body) as answer:
                                if answer.status < 500:
                                    return
                                reason = f"status {answer.status}"
                    except CallFailed as exc:
                        reason = str(exc)
                        break
                    except ImageError as exc:
                        reason = str(exc)
        finally:
            await client.aclose()
        logger.warning(
            "callback given up function=%s call=%s: %s", outcome.function, outcome.id, reason
        )


def _headers_of(outcome: Outcome) -> Mapping[str, str]:
    answered = {
        name.lower(): ", ".join(values_of(outcome.headers, name.lower()))
        for name, _ in end_to_end(outcome.headers)
        if name.lower() not in NOT_FOR_CALLBACKS
    }
    return {
        "content-type": "text/plain",
        **{name: value for name, value in answered.items() if value.isascii()},
        "x-call-id": outcome.id,
        "x-duration-seconds": f"{outcome.seconds:.6f}",
        "x-function-name": outcome.function,
        "x-function-status": str(outcome.status),
    }
