"""The secrets that ACME needs: a DNS provider's credentials, and a key for account binding. Pure.

Both have a NAME=VALUE on each line. Each function raises ValueError with the rest of a sentence
that begins with the secret's name, and that quotes none of its values.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarmlet.files.textfiles import NotText, decode
from swarmlet.model.objects import Secret

RFC_2136 = "rfc2136"
_LINE = re.compile(r"""(?:export\s+)?([A-Za-z][-\w]{0,60})\s*=\s*(["']?)(.*)\2""")


def _read(secrets: Iterable[Secret], name: str) -> dict[str, str]:
    data = next((one.data for one in secrets if one.name == name and not one.removed), None)
    if data is None:
        raise ValueError("does not exist")
    try:
        lines = [line.strip() for line in decode(bytes(data)).split("\n")]
    except NotText as exc:
        raise ValueError(f"cannot be read: {exc}") from None
    values = {}
    for number, line in enumerate(lines, 1):
        if line and not line.startswith("#"):
            if (match := _LINE.fullmatch(line)) is None:
                raise ValueError(f"must have NAME=VALUE in line {number}")
            values[match[1].lower().replace("-", "_")] = match[3]
    return values


def _require(values: dict[str, str], *names: str) -> dict[str, str]:
    if missing := [f"{name}=" for name in names if not values.get(name)]:
        raise ValueError(f"needs a line with {' and one with '.join(missing)}")
    return values


def read_provider(secrets: Iterable[Secret], name: str) -> dict[str, str]:
    values = _require(_read(secrets, name), "provider")
    values["provider"] = values["provider"].lower()
    if values["provider"] == RFC_2136:
        _require(values, "server", "tsig_key", "tsig_secret")
    return values


def read_binding(secrets: Iterable[Secret], name: str) -> dict[str, str]:
    values = _require(_read(secrets, name), "kid", "hmac_key")
    if not re.fullmatch(r"[-\w+/]+=*", values["hmac_key"], re.ASCII):
        raise ValueError("has an hmac_key that is not in base64")
    return values
