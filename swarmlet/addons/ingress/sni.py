"""Terminates TLS for many hosts at one port, choosing the certificate by the client's SNI.

Certificates are users' secrets, or the swarm has got them by itself. They may change at any time:
connections that there are go on with the old one. What is wrong with one concerns no other.
"""

from __future__ import annotations

import logging
import ssl
import time
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from swarmlet.addons.proxy.feed import Secret
from swarmlet.addons.proxy.server import ALPN
from swarmlet.files.tlskeys import load_site
from swarmlet.model import CERTIFICATE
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
        #: For clients that name no host: those with an address, and the users' other ones.
        self._with_addresses: list[Certificate] = []
        self._others: list[Certificate] = []
        self._loaded: dict[bytes, tuple[Validity, ssl.SSLContext]] = {}
        known = before._loaded if before else {}
        for secret in filter(is_certificate, secrets):
            is_issued = not secret.name
            name = secret.name or secret.labels[ISSUED]
            try:
                loaded = known.get(secret.data) or _load(secret.data)
            except (ValueError, OSError) as exc:
                self.faults.append(f"the certificate {name} is not used: it {exc}")
                continue
            self._loaded[secret.data] = loaded
            certificate = Certificate(name, is_issued, *loaded)
            for host in loaded[0].hosts:
                self.by_host.setdefault(host, []).append(certificate)
            if any(map(_address_in, loaded[0].hosts)):
                self._with_addresses.append(certificate)
            elif not is_issued:
                self._others.append(certificate)

    def find(self, host: str, now: float) -> Certificate | None:
        """Prefer one that is valid, then a user's, then one for this very host, then the newest."""
        names = host, f"*.{host.partition('.')[2]}"
        return _best((one for name in names for one in self.by_host.get(name, ())), now)

    def find_unnamed(self, address: str, now: float, *, has_default: bool) -> Certificate | None:
        """For a client without SNI that has reached our *address*, perhaps through a NAT."""
        own = self.by_host.get(address, ())
        kinds = own, self._with_addresses, () if has_default else self._others
        found = (best for kind in kinds if (best := _best(kind, now)))
        return min(found, key=lambda one: not one.validity.is_valid(now), default=None)


def _best(found: Iterable[Certificate], now: float) -> Certificate | None:
    return min(found, key=lambda one: (not one.validity.is_valid(now), one.is_issued), default=None)


def _address_in(host: str) -> str:
    """Return the address as a certificate has it; "" if *host* is a name."""
    with suppress(ValueError):
        address = ip_address(host.strip("[]").partition("%")[0])
        return str(getattr(address, "ipv4_mapped", None) or address)
    return ""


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
        host = _address_in(host) if host.startswith("[") else host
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
        host, now = (name or "").lower(), time.time()
        found = self._certificates.find(host, now) if host else None
        if found is None and (not host or _address_in(host)):  # some clients name an address
            with suppress(OSError):
                host = _address_in(connection.socket.getsockname()[0])  # type: ignore[attr-defined]
            found = self._certificates.find_unnamed(host, now, has_default=self.has_default)
        if found:
            connection.context = found.context
        elif not self.has_default:
            # Not a warning: any scanner of the internet could fill the log with it.
            logger.debug("client without a certificate for its host=%.100r", host)
            return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME
        return None


def _load(pem: bytes) -> tuple[Validity, ssl.SSLContext]:
    """Raises ValueError, OSError."""
    validity, context = read_validity(pem), _context()
    load_site(context, pem)
    return validity, context


def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(ALPN)
    context.options |= ssl.OP_NO_RENEGOTIATION
    return context
