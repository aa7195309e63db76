"""A login to a registry, and how clients send it. Pure."""

from __future__ import annotations

import base64
from dataclasses import field

from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.images.document import read_document
from swarmlet.images.errors import BadManifest, RegistryDenied
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Credentials:
    """What `docker login` keeps: a password, or a token in its place."""

    username: str = ""
    password: str = field(default="", repr=False)
    identity_token: str = field(default="", repr=False)
    registry_token: str = field(default="", repr=False)


def decode_credentials_untrusted(header: str) -> Credentials | None:
    """Return what a client's `X-Registry-Auth` holds, None when it holds no login.

    Raises:
        RegistryDenied: It is a login, but its fields are not text.
    """
    try:
        text = header.translate(str.maketrans("-_", "+/")) + "=" * (-len(header) % 4)
        data = base64.b64decode(text, validate=True)
        fields = Fields(read_document(data, what="X-Registry-Auth").value)
    except ValueError, BadManifest:
        # Docker once asked for the header, so clients fill it: "null", "{}", "placeholder".
        return None
    try:
        names = ("username", "password", "identitytoken", "registrytoken")
        found = Credentials(*map(fields.text, names))
    except SpecError as error:
        raise RegistryDenied(f"the registry's credentials cannot be read: {error}") from None
    return found if found != Credentials() else None
