"""How a connection to the hub begins: TLS 1.3, then one request and its answer.

    {"Action": "join", "Token", "Name", "Labels", "Request"}   {"Certificate"}
    {"Action": "leave"}, with the site's certificate           {}
    {"Action": "link"}, with the site's certificate            {}, and then HTTP/2
    {"Action": "images"}, likewise, from a rehearsal           {}, and then HTTP/2 for blobs alone
    {"Action": "probe"}, likewise, before a take-over          {"Alive", "Takeover"}
    {"Action": "dns", "Change"}, likewise, for ACME            {"IsVisible"}
    {"Action": "escrow", "Key" or "Access"}, likewise          {}
    {"Action": "enroll" or "package"}, from a blank machine    see machines.py

A restored site adds its "Takeover", and the hub refuses any copy of the site with a lower one.
A refusal is {"Error"}. A message is JSON after its length in four bytes. So are reports and orders.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping, Sequence
from typing import Any

import trio

from swarmlet.fields.jsontext import parse_json
from swarmlet.files.tlskeys import load_text
from swarmlet.http.exchange import as_json
from swarmlet.images.errors import RegistryError
from swarmlet.images.proxies import find_proxy
from swarmlet.model.fleet import fingerprint, parse_address
from swarmlet.streams.tls import TlsStream
from swarmlet.util.httpstream import FAULTS
lazy from swarmlet.images.tunnels import open_tunnel

#: For a connection to one address, with its handshake and the greeting.
GREETING_SECONDS = 20.0


class Unreached(Exception):
    """No address has led to the hub."""


class Rejected(Exception):
    """The hub has said no."""


async def send(stream: trio.abc.SendStream, document: Mapping[str, Any]) -> None:
    data = as_json(document)
    await stream.send_all(len(data).to_bytes(4) + data)


async def receive(stream: trio.abc.ReceiveStream, bytes_max: int = 1 << 17) -> dict[str, Any]:
    """Read one message, and not a byte more. Raises trio.BrokenResourceError."""
    if (size := int.from_bytes(await _receive_exactly(stream, 4))) > bytes_max:
        raise trio.BrokenResourceError("the message is too long")
    data = await _receive_exactly(stream, size)
    try:
        if isinstance(document := parse_json(data), dict):
            return document
    except ValueError:
        pass
    raise trio.BrokenResourceError("the message is not a JSON object")


async def _receive_exactly(stream: trio.abc.ReceiveStream, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        if not (more := await stream.receive_some(size - len(data))):
            raise trio.BrokenResourceError("the connection was closed")
        data += more
    return bytes(data)


def pem_of(stream: TlsStream) -> str:
    return ssl.DER_cert_to_PEM_cert(stream.peer_certificate() or b"")


def hub_context(certificate: str, key: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
    context.verify_mode = ssl.CERT_OPTIONAL  # a site that joins has none yet
    context.load_verify_locations(cadata=certificate)
    load_text(context, certificate + key)
    return context


class Dialer:
    """Reaches the hub whose certificate has the fingerprint *pin*. *identity* is a site's
    certificate with its key."""

    def __init__(
        self, addresses: Sequence[str], pin: str, identity: str = "", takeover: int = 0
    ) -> None:
        self._takeover = {"Takeover": takeover} if takeover else {}
        self._addresses, self._pin = list(addresses), pin
        self._context = context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # _greet() compares
        if identity:
            load_text(context, identity)

    async def greet(self, request: Mapping[str, Any]) -> tuple[TlsStream, dict[str, Any]]:
        """Return the connection and the hub's answer. Raises Unreached, Rejected."""
        reasons = []
        for address in tuple(self._addresses):
            try:
                with trio.fail_after(GREETING_SECONDS):
                    return await self._greet(address, request)
            except trio.TooSlowError:
                reasons.append(f"{address}: no answer")
            except (*FAULTS, RegistryError, Unreached) as exc:
                reasons.append(f"{address}: {_reason_of(exc)}")
            self._addresses.append(self._addresses.pop(0))  # the next call tries it last
        raise Unreached(f"the hub cannot be reached ({'; '.join(reasons)})")

    async def _greet(
        self, address: str, request: Mapping[str, Any]
    ) -> tuple[TlsStream, dict[str, Any]]:
        host, port = parse_address(address)
        proxy = find_proxy("https", host, port, os.environ)
        plain = await trio.open_tcp_stream(*((proxy.host, proxy.port) if proxy else (host, port)))
        try:
            if proxy:
                await open_tunnel(plain, proxy, host, port)
            stream = TlsStream(plain, self._context, server_hostname=host)
            await stream.do_handshake()
            if fingerprint(stream.peer_certificate() or b"") != self._pin:
                raise Unreached("it has another certificate than this fleet's hub")
            await send(stream, {**request, **self._takeover})
            answer = await receive(stream)
            if "Error" in answer:
                raise Rejected(answer["Error"])
        except BaseException:
            await trio.aclose_forcefully(plain)
            raise
        return stream, answer


def _reason_of(exc: BaseException) -> str:
    """Trio says only that all attempts have failed, and has the reasons as the cause."""
    cause = exc.__cause__ if isinstance(exc, OSError) and exc.__cause__ else exc
    cause = cause.exceptions[0] if isinstance(cause, ExceptionGroup) else cause
    number = cause.errno if isinstance(cause, OSError) else None
    return os.strerror(number) if number and number > 0 else str(cause)
