"""A real DNS server, Knot, and Let's Encrypt's test CA, Pebble, which asks that server."""

from __future__ import annotations

import base64
import json
import shutil
import time
from pathlib import Path

import pytest

from swarmlet.identity import siteca

KNOTD = shutil.which("knotd") or "/usr/sbin/knotd"
needs_servers = pytest.mark.skipif(
    not (shutil.which("pebble") and shutil.which(KNOTD)), reason="needs Debian's pebble and knot"
)
TSIG_SECRET = base64.b64encode(b"the key of the tests, 32 bytes..").decode()
HMAC_KEY = base64.urlsafe_b64encode(b"\xfb\xff" * 16).decode().rstrip("=")
BINDING = f"kid=ours\nhmac_key={HMAC_KEY}\n"

#: Their name server has no address, so nothing but the server itself is ever asked.
_ZONE = "@ 60 SOA ns.invalid. ops.invalid. 1 60 60 600 1\n@ 60 NS ns.invalid.\n"
_RECORDS = {
    "shop.test": "*.any 60 CNAME elsewhere.invalid.\n",
    "fixed.test": "_acme-challenge.www 60 CNAME www.challenges.shop.test.\n",  # takes no updates
}
_KNOT = """
server:
  listen: 127.0.0.1@{port}
  rundir: {folder}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: {folder}
key:
  - id: acme
    algorithm: hmac-sha256
    secret: {secret}
acl:
  - id: updates
    key: acme
    action: update
template:
  - id: default
    storage: {folder}
    journal-content: none
zone:
  - domain: shop.test
    acl: updates
  - domain: fixed.test
"""


def provider(port: int) -> dict[str, str]:
    own = {"server": f"127.0.0.1:{port}", "tsig_key": "acme", "tsig_secret": TSIG_SECRET}
    return {"provider": "rfc2136", **own}


def as_secret(values: dict[str, str]) -> str:
    return "".join(f"{key}={value}\n" for key, value in values.items())


def knot(folder: Path, port: int) -> list[str]:
    """Write its files, and return its command."""
    for zone, records in _RECORDS.items():
        (folder / f"{zone}.zone").write_text(_ZONE + records)
    (folder / "knot.conf").write_text(_KNOT.format(folder=folder, port=port, secret=TSIG_SECRET))
    return [KNOTD, "-c", str(folder / "knot.conf"), "-s", str(folder / "s")]


def pebble(folder: Path, address: str, ports: tuple[int, int], dns_port: int) -> list[str]:
    """Likewise. It asks for an account binding, and `own.crt` signs its own HTTPS."""
    root, key = siteca.new_root("pebble")
    (folder / "own.crt").write_bytes(root)
    (own := folder / "own.pem").write_bytes(siteca.sign(root, key, [address], time.time()))
    settings = {
        "listenAddress": f"{address}:{ports[0]}",
        "managementListenAddress": f"{address}:{ports[1]}",
        "certificate": str(own),
        "privateKey": str(own),
        "certificateValidityPeriod": 90 * 86400,
        "externalAccountBindingRequired": True,
        "externalAccountMACKeys": {"ours": HMAC_KEY},
    }
    (config := folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
    variables = "PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=0"
    return ["env", *variables, "pebble", "-config", str(config), f"-dnsserver=127.0.0.1:{dns_port}"]
