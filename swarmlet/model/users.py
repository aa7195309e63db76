"""The roles of users, the caller of a request, and the rules for names and passwords. Pure."""

from __future__ import annotations

import enum
import re
from typing import Final

from swarmlet.fields.errors import SpecError
from swarmlet.util.records import dataclass

PASSWORD_CHARACTERS_MIN: Final = 8
PASSWORD_CHARACTERS_MAX: Final = 256
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._@-]{0,63}")


class UserRole(enum.StrEnum):
    """Each role may do all that the ones before it may."""

    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMIN = "admin"

    def includes(self, other: UserRole) -> bool:
        roles = list(UserRole)
        return roles.index(self) >= roles.index(other)


class Via(enum.StrEnum):
    """How a caller has reached the API."""

    SESSION = "session"
    TOKEN = "token"
    SOCKET = "socket"
    TCP = "tcp"
    ANONYMOUS = "anonymous"
    FLEET = "fleet"  # a user of this site's hub
    SITE = "site"  # a site that joins or leaves this hub


@dataclass(frozen=True, slots=True)
class Caller:
    """The author of a request: a user, a Unix user at the root socket, or a TCP client."""

    name: str
    role: UserRole | None  # None: not signed in
    via: Via
    detail: str = ""  # the name of the API token, or of the node whose socket it is

    @property
    def user(self) -> str:
        """The name of the swarm's user; "" for any other caller."""
        return self.name if self.via in (Via.SESSION, Via.TOKEN) else ""


ANONYMOUS: Final = Caller("", None, Via.ANONYMOUS)
#: With the leader's token in it, a call counts as one of the author of that deployment.
DEPLOYMENT_HEADER: Final = "swarmlet-deployment"


def check_name(name: str) -> str:
    """Return the name of a user or of a token. Raises SpecError."""
    if not _NAME.fullmatch(name):
        raise SpecError(
            "Name",
            f"{name[:70]!r} is not a valid name: use 1 to 64 lower-case letters, digits and "
            "the characters . _ @ -, beginning with a letter or a digit",
        )
    return name


def check_password(password: str) -> str:
    """Return a new password. Raises SpecError."""
    if not PASSWORD_CHARACTERS_MIN <= len(password) <= PASSWORD_CHARACTERS_MAX:
        limits = f"{PASSWORD_CHARACTERS_MIN} to {PASSWORD_CHARACTERS_MAX}"
        raise SpecError("Password", f"must have {limits} characters")
    return password
