"""Reaches a site at its dashboard's port, with a user's token.

The site's certificate must be signed by a CA of this machine, or by the given CA, or have the given
fingerprint. Nothing is sent before that is known. A thread carries each connection, because the ssl
module's sockets cannot close one direction alone, as the input of `exec` needs.
"""

from __future__ import annotations

import hashlib
import queue
import re
import socket
import ssl
import threading
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

import trio

from swarmlet.client.sync import ClientError, Unreachable
from swarmlet.files.tlskeys import default_context
from swarmlet.http.exchange import RawStream
from swarmlet.streams.addresses import format_address
from swarmlet.streams.splice import splice
from swarmlet.streams.tcp import keep_alive
from swarmlet.streams.tls import TlsStream, tls_error_of
from swarmlet.util.waiting import leaf_of

CONNECT_SECONDS = 30.0
PORT_ADVICE = "`swarmlet dashboard status` on one of its managers shows the address and the port"


def parse_fingerprint(text: str) -> str:
    """Return a SHA-256 in lower-case hexadecimal, from the forms that tools print."""
    bare = re.sub(r"^sha-?256(?: fingerprint)?[:= ]*|[:\s]", "", text.strip().lower())
    if not re.fullmatch("[0-9a-f]{64}", bare):
        raise ClientError("a fingerprint is the SHA-256 of a certificate: 64 hexadecimal digits")
    return bare


class HttpsTransport:
    def __init__(self, host: str, credentials: Mapping[str, str]) -> None:
        """Raises ClientError."""
        try:
            parts = urlsplit(host)
            self._address = (parts.hostname or "").encode("idna").decode(), parts.port or 443
            if not parts.hostname or "@" in parts.netloc or parts.path.strip("/") or parts.query:
                raise ValueError
        except ValueError:
            raise ClientError("the address of a site is https://HOST[:PORT], and no more") from None
        self._host = host
        token, pin = credentials.get("Token", ""), credentials.get("Fingerprint", "")
        if not re.fullmatch("[!-~]*", token):
            raise ClientError("the token has characters that no token has; copy it again")
        # A proxy in front of the site may choose by the name.
        self.headers: Mapping[str, str] = {
            "Host": format_address(self._address).removesuffix(":443"),
            **({"Authorization": f"Bearer {token}"} if token else {}),
        }
        self._pin = parse_fingerprint(pin) if pin else ""
        self._context = _context(credentials.get("CA", ""), is_pinned=bool(pin))

    def connect(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        outcome: queue.SimpleQueue[str] = queue.SimpleQueue()
        threading.Thread(target=trio.run, args=(self._carry, theirs, outcome), daemon=True).start()
        if reason := outcome.get():
            ours.close()
            raise Unreachable(reason)
        return ours

    def failure(self) -> str:
        return ""

    async def _carry(self, near: socket.socket, outcome: queue.SimpleQueue[str]) -> None:
        """Put into *outcome* why there is no connection, or "" when there is one."""
        async with trio.SocketStream(trio.socket.from_stdlib_socket(near)) as local:
            try:
                with trio.fail_after(CONNECT_SECONDS):
                    remote = await self._open()
            except Exception as exc:
                outcome.put(self._explain(exc))
                return
            outcome.put("")
            try:
                with suppress(trio.BrokenResourceError):  # the client sees its socket close
                    await splice(RawStream(local), remote)
            finally:
                await trio.aclose_forcefully(remote)

    async def _open(self) -> TlsStream:
        plain = await trio.open_tcp_stream(*self._address)
        try:
            keep_alive(plain, may_pause=True)
            stream = TlsStream(plain, self._context, server_hostname=self._address[0])
            await stream.do_handshake(tell=True)
            shown = hashlib.sha256(stream.peer_certificate() or b"").hexdigest()
            if self._pin and shown != self._pin:
                raise Unreachable(
                    f"the certificate of {self._host} does not have the expected fingerprint, so "
                    "nothing was sent; if it was renewed, `swarmlet dashboard status` on one of "
                    "its managers shows the new one"
                )
        except BaseException:
            await trio.aclose_forcefully(plain)
            raise
        return stream

    def _explain(self, exc: Exception) -> str:
        if isinstance(exc, Unreachable):
            return str(exc)
        if isinstance(error := tls_error_of(exc), ssl.SSLCertVerificationError):
            return (
                f"the certificate of {self._host} is not trusted ({error.verify_message}); give "
                "--ca-file or --fingerprint to `swarmlet context add`, or set SWARMLET_CA_FILE or "
                "SWARMLET_FINGERPRINT; `swarmlet dashboard ca` and `dashboard status` print them"
            )
        cause = leaf_of(exc.__cause__ or exc)
        reason = getattr(cause, "strerror", "") or str(cause)
        if error is not None or isinstance(exc, trio.TooSlowError):
            reason = "it does not answer with TLS" if error else "it does not answer"
        return f"{self._host} cannot be reached ({reason}); {PORT_ADVICE}"


def _context(authority: str, *, is_pinned: bool) -> ssl.SSLContext:
    """Raises ClientError."""
    if not (authority or is_pinned):
        return default_context()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if authority:
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # it may be an intermediate one
        try:
            context.load_verify_locations(cadata=authority)
        except ssl.SSLError, ValueError, TypeError:
            raise ClientError("the CA file has no certificate in PEM") from None
    else:  # the fingerprint is the check
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
