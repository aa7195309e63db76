"""The tokens with which users prove who they are. Pure.

SWS1-NAME:ID:EXPIRY:MAC     a session, signed with the user's session key and stored nowhere
SWU1-SECRET                 an API token; the user's record has its SHA-256
SWI1-SECRET                 an invitation, whose id is its SHA-256
"""

from __future__ import annotations

import hashlib
import hmac
import re
from typing import Any, Final

from swarmlet.cluster.state import ClusterState
from swarmlet.docker.times import timestamp
from swarmlet.model import Table, User
from swarmlet.model.users import Caller, UserRole, Via
from swarmlet.util.records import dataclass

SESSION_SECONDS: Final = 12 * 3600
API_TOKEN_PREFIX: Final = "SWU1-"
INVITATION_PREFIX: Final = "SWI1-"
_SESSION: Final = re.compile(r"(SWS1-([^:]+):([0-9a-f]{32}):([0-9]{1,12})):([0-9a-f]{64})")


@dataclass(frozen=True, slots=True)
class Login:
    """What a valid token stands for."""

    user: User
    expires_at: float  # 0: never
    session: str = ""  # the id of a session
    token: str = ""  # or the name of an API token

    @property
    def caller(self) -> Caller:
        via = Via.SESSION if self.session else Via.TOKEN
        return Caller(self.user.id, self.user.role, via, self.token)

    def allows(self, role: UserRole) -> bool:
        return self.user.role.includes(role)


def digest_of(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def start_session(user: User, session: str, now: float) -> dict[str, Any]:
    """The answer to a sign-in. *session* is 16 random bytes in hexadecimal."""
    expires_at = int(now) + SESSION_SECONDS
    claim = f"SWS1-{user.id}:{session}:{expires_at}"
    return {"Token": f"{claim}:{_mac(user, claim)}", **write_login(Login(user, expires_at))}


def write_login(login: Login) -> dict[str, Any]:
    return {
        "ExpiresAt": timestamp(login.expires_at) if login.expires_at else None,
        "User": {"Name": login.user.id, "Role": str(login.user.role), "Sites": login.user.sites},
    }


def authenticate_untrusted(state: ClusterState, token: str, now: float) -> Login | None:
    """None unless *token* is a session's or an API token, and valid *now*."""
    login = _of_session(state, token) or _of_api_token(state, token)
    return login if login and not 0 < login.expires_at <= now else None


def _of_session(state: ClusterState, token: str) -> Login | None:
    if not (found := _SESSION.fullmatch(token)):
        return None
    claim, name, session, expires_at, mac = found.groups()
    user: User | None = state.find(Table.USER, name)
    if user is None or not hmac.compare_digest(mac, _mac(user, claim)):
        return None
    return None if session in user.signed_out else Login(user, int(expires_at), session=session)


def _of_api_token(state: ClusterState, token: str) -> Login | None:
    digest = digest_of(token)  # the time that a comparison of digests takes tells nothing
    for user in state.rows(Table.USER).values():
        for one in user.tokens:
            if one.digest == digest:
                return Login(user, one.expires_at, token=one.name)
    return None


def _mac(user: User, claim: str) -> str:
    return hmac.digest(user.session_key, claim.encode(), "sha256").hex()
