"""Reads the logins of a route, and counts the requests of its clients. Pure."""

from __future__ import annotations

import binascii
import hashlib
import re
from base64 import b64decode
from collections import OrderedDict
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv6Address
from typing import NamedTuple

from swarmlet.files.textfiles import NotText, decode
from swarmlet.model.routes import Rate

#: Each step doubles the time of a check, which is about a second with this one.
BCRYPT_COST_MAX = 14
#: The clients whose requests are counted. One more makes the ingress forget the quietest.
CLIENTS_MAX = 20_000

#: What `htpasswd` writes. Taken for a password, it would let in whoever has seen the hash.
_HASH = re.compile(rb"\s*(?:\$+(?:2[abxy]|apr1|[156]|y|argon2i?d?)\$|\{S?SHA\})")
_BCRYPT = re.compile(rb"\$2[aby]\$([0-9]{2})\$[./A-Za-z0-9]{53}")


class Logins(NamedTuple):
    #: Of the lines with a password. So the time of a look-up says nothing about a password.
    digests: frozenset[bytes]
    #: The bcrypt hashes, by user.
    hashes: Mapping[bytes, bytes]


def read_logins(data: bytes | None) -> Logins:
    """Read a secret's lines. Raises ValueError with what is wrong with it."""
    if data is None:
        raise ValueError("does not exist")
    with suppress(NotText):  # a password in another encoding than UTF-8 stays as it is
        data = decode(data, "surrogateescape").encode(errors="surrogateescape")
    digests, hashes = set(), {}
    for number, line in enumerate(data.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith(b"#"):
            continue
        user, _, password = line.partition(b":")
        if not password:
            raise ValueError(f"must have a USER:PASSWORD on each line, but line {number} has none")
        if not _HASH.match(password):
            digests.add(hashlib.sha256(line).digest())
        elif (found := _BCRYPT.fullmatch(password.partition(b":")[0].strip())) is None:
            raise ValueError(f"has a hash in line {number} that is not bcrypt; use `htpasswd -B`")
        elif not 4 <= int(found[1]) <= BCRYPT_COST_MAX:
            raise ValueError(f"has a cost in line {number} that is not 4 to {BCRYPT_COST_MAX}")
        else:
            hashes[user] = found[0]
    if not (digests or hashes):
        raise ValueError("must have a USER:PASSWORD on each line")
    return Logins(frozenset(digests), hashes)


def login_in(authorization: bytes) -> bytes:
    """Return the USER:PASSWORD of an `Authorization` field; b"" without one."""
    scheme, _, given = authorization.partition(b" ")
    try:
        return b64decode(given.strip(), validate=True) if scheme.lower() == b"basic" else b""
    except binascii.Error:
        return b""


def client_of(address: str) -> str:
    """One client of IPv6 can choose among all addresses of a /64."""
    if ":" in address:
        with suppress(ValueError):
            parsed = IPv6Address(address)
            return str(parsed.ipv4_mapped or parsed.packed[:8].hex())
    return address[:60]


class RateLimits:
    """A token bucket for each route and client, kept as the time at which it is full again."""

    def __init__(self) -> None:
        self._full_at: OrderedDict[tuple[str, Rate, str], float] = OrderedDict()

    def take(self, route: str, rate: Rate, address: str, now: float) -> float:
        """Count a request and return 0, or return the seconds until one is allowed."""
        key, each = (route, rate, client_of(address)), rate.seconds / rate.requests
        full_at = max(self._full_at.pop(key, now), now)
        wait = full_at - now - (rate.seconds - each)
        is_allowed = wait < 1e-6  # sums of floats are not exact
        self._full_at[key] = full_at + each if is_allowed else full_at
        if len(self._full_at) > CLIENTS_MAX:
            self._full_at.popitem(last=False)
        return 0.0 if is_allowed else wait
