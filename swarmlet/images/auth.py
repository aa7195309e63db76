"""Authenticates at a registry: answers `WWW-Authenticate` with a password or a bearer token."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping, Sequence
from urllib.parse import urlencode

import trio

from swarmlet.images.credentials import Credentials
from swarmlet.images.document import read_document
from swarmlet.images.errors import BadManifest, RegistryDenied, RegistryError, RegistryUnavailable
from swarmlet.images.http import HttpClient
from swarmlet.images.policy import OWN_REALM, OWN_USER
from swarmlet.images.responses import ANSWER_BYTES_MAX, words_of

# How a registry wants to be asked: the challenges of `WWW-Authenticate` (RFC 9110, 11.6.1).
#
#  There may be several fields, several challenges in one of them, and values with or without
# quotation marks.


_TOKEN = r"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_PART = re.compile(
    rf'(?P<name>{_TOKEN})\s*=\s*(?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<plain>[^\s,"]+))'
    rf"|(?P<scheme>{_TOKEN})"
)


def read_challenges_untrusted(header: str) -> Mapping[str, Mapping[str, str]]:
    """Return the parameters of each scheme ("basic", "bearer"); the first of equal ones counts."""
    found: dict[str, dict[str, str]] = {}
    parameters: dict[str, str] = {}
    for part in _PART.finditer(header):
        if part["scheme"]:
            parameters = {}
            found.setdefault(part["scheme"].lower(), parameters)
        elif part["quoted"] is not None:
            parameters.setdefault(part["name"].lower(), re.sub(r"\\(.)", r"\1", part["quoted"]))
        else:
            parameters.setdefault(part["name"].lower(), part["plain"])
    return found


#: Seconds that a token is believed to live when its maker does not say.
TOKEN_LIFE = 60


class Authorization:
    """With one server, *host*. A token has to allow *scopes*; by default what that asks for."""

    def __init__(
        self,
        client: HttpClient,
        host: str,
        credentials: Credentials,
        repository: str,
        scopes: Sequence[str],
    ) -> None:
        self._client = client
        self._host = host
        self._credentials = credentials
        self._repository = repository
        self._scopes = scopes
        self._header = ""
        self._until = 0.0
        self.wants_identity_token = False  # at a login: clients keep it, and not the password
        self.identity_token = ""
        self.own_password = ""  # if the host is where this daemon serves its registry

    @property
    def headers(self) -> dict[str, str]:
        """Empty before the first challenge, and when a token has expired."""
        return {"authorization": self._header} if trio.current_time() < self._until else {}

    async def answer(self, challenge: str, *, insecure: bool) -> None:
        """Answer a 401, or leave things as they are, so that the next answer is final.

        *insecure*: the token service may do without TLS.
        """
        challenges = read_challenges_untrusted(challenge)
        # A container that publishes our port answers in our place, with a realm of its own.
        if self.own_password and challenges.get("basic", {}).get("realm") == OWN_REALM:
            self._credentials = Credentials(OWN_USER, self.own_password)
        if self._credentials.registry_token:
            self._use(f"Bearer {self._credentials.registry_token}", float("inf"))
        elif "bearer" in challenges:
            await self._take_token(challenges["bearer"], insecure)
        elif "basic" in challenges and self._credentials.username:
            self._use(self._basic(), float("inf"))

    async def _take_token(self, challenge: Mapping[str, str], insecure: bool) -> None:
        """Get a token, for the credentials or anonymous (the distribution project's spec)."""
        realm = challenge.get("realm", "")
        if not realm.lower().startswith("https://") and not insecure:
            raise RegistryError(f"{self._host} wants its credentials sent without TLS to {realm!r}")
        asked = {"service": challenge.get("service", "")}
        repository = self._repository
        scope = " ".join(self._scopes) or challenge.get("scope", "")
        if scope := scope or (repository and f"repository:{repository}:pull"):
            asked["scope"] = scope
        headers: dict[str, str] = {}
        if self._credentials.identity_token:
            asked |= {"grant_type": "refresh_token", "client_id": "swarmlet"}
            asked["refresh_token"] = self._credentials.identity_token
            headers["content-type"] = "application/x-www-form-urlencoded"
            request = self._client.request(
                "POST", realm, headers, urlencode(asked).encode(), is_secret=True
            )
        else:
            if self._credentials.username:
                headers["authorization"] = self._basic()
                asked["account"] = self._credentials.username
            if self.wants_identity_token:
                asked |= {"offline_token": "true", "client_id": "swarmlet"}
            separator = "&" if "?" in realm else "?"
            # A GET has a field for each scope, a POST all in one.
            query = urlencode(asked | {"scope": scope.split()}, doseq=True)
            request = self._client.request("GET", realm + separator + query, headers)
        async with request as response:
            if response.status in (400, 401, 403):
                word = "denied" if response.status == 403 else "unauthorized"  # Docker's
                raise RegistryDenied(
                    f"{word}: {self._host} does not accept the credentials"
                    f" ({response.status}{await words_of(response)}); log in with"
                    f" `swarmlet login {self._host}`"
                )
            if response.status // 100 != 2:
                words = await words_of(response)
                raise RegistryUnavailable(f"{realm} gave no token ({response.status}{words})")
            data = await response.read(ANSWER_BYTES_MAX)
        try:
            document = read_document(data, what="the token")
            token = document["token"].text("") or document["access_token"].text()
            self.identity_token = document["refresh_token"].text("")
            life = document["expires_in"].integer(TOKEN_LIFE, least=-1)
        except BadManifest as error:
            raise RegistryError(f"{realm} gave no token: {error}") from None
        self._use(f"Bearer {token}", trio.current_time() + 0.9 * max(life, TOKEN_LIFE))

    def _basic(self) -> str:
        pair = f"{self._credentials.username}:{self._credentials.password}"
        return f"Basic {base64.b64encode(pair.encode()).decode()}"

    def _use(self, authorization: str, until: float) -> None:
        if not authorization.isascii() or not authorization.isprintable():
            raise RegistryDenied(f"{self._host}: the token has characters that no header may have")
        self._header, self._until = authorization, until
