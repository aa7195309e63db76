"""Terminates TLS for many hosts at one port, choosing the certificate by the client's SNI.

Certificates are secrets of the swarm (certificates.py), and may change at any time: connections
that there are go on with the old one. What is wrong with one concerns its own hosts alone.
"""

from __future__ import annotations

import logging
import ssl
import time
from typing import NamedTuple

from swarmlet.addons.proxy.server import ALPN
from swarmlet.files.textfiles import certificates
from swarmlet.files.tlskeys import load_text
lazy from swarmlet.addons.ingress.certificates import read_hosts_and_end

logger = logging.getLogger(__name__)


class _Certificate(NamedTuple):
    context: ssl.SSLContext
    end: float
    hosts: tuple[str, ...]


class Handshakes:
    """*context* is for the listener: what it has loaded is for hosts without another one."""

    def __init__(self) -> None:
        self.context = _context()
        self.context.sni_callback = self._choose
        self.has_default = False
        self._known: dict[str, _Certificate] = {}  # by host, or *.example.com
        self._loaded: dict[bytes, _Certificate] = {}  # by content: requests wait while one is read
        self._taken: list[tuple[str, bytes]] = []

    def has_certificate(self, host: str) -> bool:
        known = self._known
        return bool(known) and (host in known or f"*.{host.partition('.')[2]}" in known)

    def take(self, secrets: list[tuple[str, bytes]]) -> None:
        """Use these, by name and content; of several for a host the first that is well."""
        if secrets == self._taken:
            return
        self._taken = secrets
        known: dict[str, _Certificate] = {}
        loaded: dict[bytes, _Certificate] = {}
        for name, pem in secrets:
            try:
                one = loaded[pem] = self._loaded.get(pem) or _load(pem)
            except (ValueError, OSError) as exc:
                logger.warning("certificate not used secret=%s: it %s", name, exc)
                continue
            known |= {host: one for host in one.hosts if host not in known}
        self._known, self._loaded = known, loaded
        logger.info("certificates hosts=%s", ", ".join(sorted(known)) or "none")

    def _choose(self, connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> int | None:
        """Called in the handshake, when the client has named its host, or not."""
        host = (name or "").lower()
        names = host, f"*.{host.partition('.')[2]}"
        if found := [self._known[one] for one in names if one in self._known]:
            connection.context = min(found, key=lambda one: one.end < time.time()).context
        elif not self.has_default:
            logger.warning("client without a certificate for its host=%.100r", host)
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        return None


def _load(pem: bytes) -> _Certificate:
    """Raises ValueError, OSError."""
    (hosts, end), context = read_hosts_and_end(pem), _context()
    text = certificates(pem)
    assert isinstance(text, str), "it was read"
    load_text(context, text)
    return _Certificate(context, end, hosts)


def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(ALPN)
    context.options |= ssl.OP_NO_RENEGOTIATION
    return context
