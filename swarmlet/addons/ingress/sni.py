"""Terminates TLS for many hosts at one port, choosing the certificate by the client's SNI.

Certificates are users' secrets, or the swarm has got them by itself. They may change at any time:
connections that there are go on with the old one. What is wrong with one concerns no other.
"""

from __future__ import annotations

import logging
import ssl
import time
from collections.abc import Iterable
from typing import NamedTuple

from swarmlet.addons.proxy.feed import Secret
from swarmlet.addons.proxy.server import ALPN
from swarmlet.files.tlskeys import load_site
from swarmlet.model import CERTIFICATE
from swarmlet.model.issuers import is_address
from swarmlet.model.routes import ISSUED
lazy from swarmlet.model.servercertificates import Validity, read_validity

logger = logging.getLogger(__name__)


class Certificate(NamedTuple):
    name: str  # of its secret, or of its issuer
    is_issued: bool
    validity: Validity
    context: ssl.SSLContext


class Certificates:
    """The usable ones of *secrets*, which come newest first. Those of *before* are reused."""

    def __init__(self, secrets: Iterable[Secret] = (), before: Certificates | None = None) -> None:
        self.faults: list[str] = []
        self.by_host: dict[str, list[Certificate]] = {}  # also by *.example.com
        self._loaded: dict[bytes, tuple[Validity, ssl.SSLContext]] = {}
        known = before._loaded if before else {}
        for secret in filter(is_certificate, secrets):
            is_issued = not secret.name
            name = secret.name or secret.labels[ISSUED]
            try:
                loaded = known.get(secret.data) or _load(secret.data, is_issued)
            except (ValueError, OSError) as exc:
                self.faults.append(f"the certificate {name} is not used: it {exc}")
                continue
            self._loaded[secret.data] = loaded
            hosts = loaded[0].hosts
            # A client that connects to an address names no host.
            for host in (*hosts, "") if is_issued and is_address(hosts[0]) else hosts:
                self.by_host.setdefault(host, []).append(Certificate(name, is_issued, *loaded))

    def find(self, host: str, now: float) -> Certificate | None:
        """Prefer one that is valid, then a user's, then one for this very host, then the newest."""
        names = host, f"*.{host.partition('.')[2]}"
        found = (one for name in names for one in self.by_host.get(name, ()))
        return min(
            found, key=lambda one: (not one.validity.is_valid(now), one.is_issued), default=None
        )


def is_certificate(secret: Secret) -> bool:
    """What the swarm has got by itself has no name."""
    return (CERTIFICATE if secret.name else ISSUED) in secret.labels


class Handshakes:
    """*context* is for the listener: what it has loaded is for hosts without another one."""

    def __init__(self) -> None:
        self.context = _context()
        self.context.sni_callback = self._choose
        self.has_default = False
        self._certificates = Certificates()
        self._taken: list[Secret] = []

    def has_certificate(self, host: str) -> bool:
        known = self._certificates.by_host
        return bool(known and host) and (host in known or f"*.{host.partition('.')[2]}" in known)

    def take(self, secrets: Iterable[Secret]) -> None:
        """Use the certificates among *secrets*. Requests wait while the new ones are read."""
        taken = list(filter(is_certificate, secrets))
        if taken == self._taken:
            return
        self._taken, before = taken, self._certificates
        self._certificates = Certificates(taken, before)
        for fault in self._certificates.faults:
            if fault not in before.faults:
                logger.warning("%s", fault)
        logger.info("certificates hosts=%.1000s", " ".join(sorted(self._certificates.by_host)))

    def _choose(self, connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> int | None:
        """Called in the handshake, when the client has named its host, or not."""
        host = (name or "").lower()
        if found := self._certificates.find(host, time.time()):
            connection.context = found.context
        elif not self.has_default:
            # Not a warning: any scanner of the internet could fill the log with it.
            logger.debug("client without a certificate for its host=%.100r", host)
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        return None


def _load(pem: bytes, is_issued: bool) -> tuple[Validity, ssl.SSLContext]:
    """Raises ValueError, OSError."""
    validity, context = read_validity(pem, with_addresses=is_issued), _context()
    load_site(context, pem)
    return validity, context


def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(ALPN)
    context.options |= ssl.OP_NO_RENEGOTIATION
    return context
