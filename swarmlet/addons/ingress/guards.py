"""Who may use a route: clients from its allow-list, and those with one of its logins. Pure."""

from __future__ import annotations

import binascii
import hashlib
import re
from base64 import b64decode
from collections.abc import Container

#: What `htpasswd` writes. Taken for a password, it would let in whoever has seen the hash.
_HASH = re.compile(rb"\$(?:2[abxy]|apr1|[156]|y)\$|\{SHA\}")


def read_logins(data: bytes | None) -> frozenset[bytes]:
    """Return the digests of a secret's lines. Raises ValueError with what is wrong with it.

    With digests, the time that a look-up takes says nothing about a password.
    """
    if data is None:
        raise ValueError("does not exist")
    lines = [line for line in data.splitlines() if line.strip()]
    if not lines or not all(line.partition(b":")[2] for line in lines):
        raise ValueError("must have a USER:PASSWORD on each line")
    if any(_HASH.match(line.partition(b":")[2]) for line in lines):
        raise ValueError("has hashes, but must have the passwords themselves: USER:PASSWORD")
    return frozenset(hashlib.sha256(line).digest() for line in lines)


def has_login(authorization: bytes, logins: Container[bytes]) -> bool:
    scheme, _, given = authorization.partition(b" ")
    try:
        login = b64decode(given.strip(), validate=True)
    except binascii.Error:
        return False
    return scheme.lower() == b"basic" and hashlib.sha256(login).digest() in logins
