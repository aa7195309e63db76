"""Terminates TLS for many hosts at one port, choosing the certificate by the client's SNI.

Certificates are secrets of the swarm (certificates.py), and may change at any time: connections
that there are go on with the old one. What is wrong with one concerns its own hosts alone.
"""

from __future__ import annotations

import base64
import logging
import ssl
import time
from typing import NamedTuple

import trio

from swarmlet.addons.ingress.certificates import fits, read_hosts_and_end
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.files.textfiles import certificates
from swarmlet.files.tlskeys import load_text
from swarmlet.model import CERTIFICATE

logger = logging.getLogger(__name__)

#: How often it is seen whether certificates have changed.
LOOK_SECONDS = 2.0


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
        self._seen: set[str] = set()

    def has_certificate(self, host: str) -> bool:
        return fits(self._known, host)

    async def follow(
        self, daemon: Daemon, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Keep the certificates as the swarm has them; started() once they were asked for."""
        started = False
        while True:
            try:
                await self._look(daemon)
            except ClientError as exc:
                logger.warning("certificates not read, those known are used: %s", exc)
            if not started:
                task_status.started()
                started = True
            await trio.sleep(LOOK_SECONDS)

    async def _look(self, daemon: Daemon) -> None:
        rows = await daemon.ask("GET", "/secrets", filters={"label": [CERTIFICATE]})
        seen = {str(row["ID"]) for row in rows}  # the content of a secret never changes
        if seen == self._seen:
            return
        found = await daemon.ask("GET", "/swarmlet/certificates") if seen else []
        self.take([(one["Name"], base64.b64decode(one["Data"])) for one in found])
        self._seen = seen

    def take(self, secrets: list[tuple[str, bytes]]) -> None:
        """Use these, by name and content; of several for a host the first that is well."""
        known: dict[str, _Certificate] = {}
        loaded: dict[bytes, _Certificate] = {}
        for name, pem in secrets:
            try:
                one = loaded[pem] = self._loaded.get(pem) or _load(pem)
            except (ValueError, OSError) as exc:
                logger.warning("certificate not used secret=%s: it %s", name, exc)
                continue
            known = {**dict.fromkeys(one.hosts, one), **known}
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
    context.set_alpn_protocols(["http/1.1"])
    return context
