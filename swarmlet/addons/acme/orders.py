"""The two steps of an order: place it, and finish it once its challenge can be answered.

Finishing goes by the status that the CA reports, so it can be repeated from any point.
"""

from __future__ import annotations

import base64
import http.client
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from josepy.errors import Error as JoseError
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWK
from requests.adapters import HTTPAdapter

from swarmlet.files.tlskeys import default_context
from swarmlet.model.routes import CHALLENGE_PATH

#: Seconds for one request to the CA, for its validation or signature, and between two looks.
REQUEST_SECONDS, WAIT_SECONDS, POLL_SECONDS = 15, 90.0, 1.0
#: Seconds for every ingress to learn the answer, for one look at one, and between two looks.
SPREAD_SECONDS, PROBE_SECONDS, PROBE_PAUSE = 15.0, 2.0, 0.2
PROBES_AT_ONCE = 32
#: A CA may refuse any nonce, and the library tries only one more.
NONCE_TRIES = 5


class _OrderFailed(Exception):
    """The order cannot lead to a certificate any more."""


class _NewOrder(messages.NewOrder):
    """A CA exempts the order from its rate limits if it names the certificate that it replaces."""

    replaces: str = field("replaces", omitempty=True)


def ask_renewals(request: dict[str, Any]) -> dict[str, Any]:
    """Return the Window and the RetryAfter of each host of Certificates that has one (RFC 9773)."""
    found: dict[str, Any] = {}
    faults = errors.Error, JoseError, ValueError, LookupError, TypeError
    with suppress(*faults, OSError):
        network = _Network(request["AccountKey"], request["CA"])
        base = network.get(request["Directory"]).json()["renewalInfo"].rstrip("/")
        for host, pem in request["Certificates"].items():
            with suppress(*faults):
                answer = network.get(f"{base}/{_identifier_of(pem)}")
                window = answer.json()["suggestedWindow"]
                start, end = (datetime.fromisoformat(window[key]) for key in ("start", "end"))
                if start < end:
                    wait = _seconds_in(answer.headers.get("Retry-After", ""))
                    found[host] = {
                        "Window": [start.timestamp(), end.timestamp()],
                        "RetryAfter": wait,
                    }
    return {"Hosts": found}


def _identifier_of(pem: str) -> str:
    """The issuer's key identifier and the serial number as in DER. Raises ValueError."""
    certificate = x509.load_pem_x509_certificate(pem.encode())
    issuers = (one.value for one in certificate.extensions)
    key = next((one for one in issuers if isinstance(one, x509.AuthorityKeyIdentifier)), None)
    if key is None or not key.key_identifier:
        raise ValueError("it does not name its issuer's key")
    serial = certificate.serial_number
    parts = key.key_identifier, serial.to_bytes(serial.bit_length() // 8 + 1, signed=True)
    return ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


def take_step(request: dict[str, Any]) -> dict[str, Any]:
    """Return the placed Order, the Chain, or an Error and what follows from it."""
    network = None
    try:
        network = _Network(request["AccountKey"], request["CA"])
        session = _Session(network, request)
        return session.finish() if request["Order"] else session.place()
    except _OrderFailed as exc:
        return {"Error": str(exc), "IsOver": True}
    except (errors.Error, JoseError, OSError, ValueError, LookupError, TypeError) as exc:
        last = network.last if network is not None else None
        status = last.status_code if last is not None else 0
        is_limited = status == 429 or getattr(exc, "code", "") == "rateLimited"
        is_refused = 400 <= status < 500 and getattr(exc, "code", "") != "badNonce"
        wait = last.headers.get("Retry-After", "") if last is not None and status >= 400 else ""
        return {
            "Error": _explain(exc, request["Directory"], status),
            "IsOver": is_refused and not is_limited,
            "IsLimited": is_limited,
            "RetryAfter": _seconds_in(wait),
        }


def _explain(exc: BaseException, directory: str, status: int) -> str:
    if isinstance(exc, messages.Error):
        advice = "; --acme-eab gives that" if exc.code == "externalAccountRequired" else ""
        return f"the CA says: {exc.detail or exc}{advice}"
    if isinstance(exc, TimeoutError):
        return str(exc)
    if not isinstance(exc, requests.RequestException):
        return f"{directory} does not answer as an ACME directory does (status {status})"
    while (cause := exc.__cause__ or exc.__context__) is not None:
        exc = cause
    if isinstance(exc, ssl.SSLCertVerificationError):
        return f"{directory} is not trusted ({exc.verify_message}); --acme-ca names its root"
    return f"{directory} cannot be reached: {getattr(exc, 'strerror', None) or exc}"


def _seconds_in(retry_after: str) -> float:
    if retry_after.isdecimal():
        return float(retry_after[:12])
    with suppress(ValueError, OverflowError):
        when = parsedate_to_datetime(retry_after)
        return max(0.0, when.replace(tzinfo=when.tzinfo or UTC).timestamp() - time.time())
    return 0.0


class _Trust(HTTPAdapter):
    """Trusts the host's CAs, where `requests` would trust only those that it comes with."""

    def __init__(self, roots: str) -> None:
        self._context = default_context()
        if roots:
            self._context.load_verify_locations(cadata=roots)
        super().__init__()

    def build_connection_pool_key_attributes(self, *args: Any, **options: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*args, **options)
        return host, {**pool, "ssl_context": self._context}


class _Network(client.ClientNetwork):
    """Remembers the last response, since the library's errors have no status or Retry-After."""

    def __init__(self, account_key: str, roots: str) -> None:
        key = JWK.load(account_key.encode())
        super().__init__(key, alg=ES256, user_agent="swarmlet", timeout=REQUEST_SECONDS)
        self.last: requests.Response | None = None
        self.session.mount("https://", _Trust(roots))

    def _send_request(self, *args: Any, **options: Any) -> requests.Response:
        self.last = None
        self.last = super()._send_request(*args, **options)
        return self.last

    def post(self, *args: Any, **options: Any) -> requests.Response:
        for _ in range(NONCE_TRIES - 1):
            try:
                return super().post(*args, **options)
            except messages.Error as exc:
                if exc.code != "badNonce":
                    raise
        return super().post(*args, **options)


class _Session:
    def __init__(self, network: _Network, request: dict[str, Any]) -> None:
        self._network, self._request = network, request
        directory = client.ClientV2.get_directory(request["Directory"], network)
        self._client = client.ClientV2(directory, network)
        self._csr = crypto_util.make_csr(request["Key"].encode(), [request["Host"]])
        self._by_dns = bool(request.get("ByDNS"))
        self._log_in(request["Email"], request.get("Binding"))

    def _log_in(self, email: str, binding: dict[str, str] | None) -> None:
        new = messages.NewRegistration.from_data(email=email, terms_of_service_agreed=True)
        try:
            if binding:
                with suppress(messages.Error):  # some CAs take a binding only once
                    self._client.new_account(messages.NewRegistration(only_return_existing=True))
                assert self._network.key is not None
                key, directory = self._network.key.public_key(), self._client.directory
                hmac_key = binding["hmac_key"].translate(str.maketrans("+/", "-_", "="))
                bound = messages.ExternalAccountBinding.from_data(
                    key, binding["kid"], hmac_key, directory
                )
                new = new.update(external_account_binding=bound)
            self._client.new_account(new)
        except errors.ConflictError as exc:  # the CA knows the key
            assert self._network.last is not None
            known = messages.Registration.from_json(self._network.last.json())
            account = messages.RegistrationResource(body=known, uri=exc.location)
            self._network.account = account
            if known.emails and email not in known.emails:  # some CAs keep no addresses
                self._client.update_registration(account, known.update(contact=new.contact))

    def place(self) -> dict[str, Any]:
        placed, token, answer = self._new_order(), "", ""
        for url in messages.Order.from_json(placed.json()).authorizations:
            authorization = messages.Authorization.from_json(self._post(url).json())
            if authorization.status == messages.STATUS_PENDING:
                challenge = self._challenge_of(authorization).chall
                token = "" if self._by_dns else challenge.encode("token")
                answer = challenge.validation(self._network.key)
        return {"Order": placed.headers.get("Location"), "Token": token, "Answer": answer}

    def _new_order(self) -> requests.Response:
        directory, old = self._client.directory, self._request.get("Replaces")
        names = [messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=self._request["Host"])]
        if old and "renewalInfo" in directory.to_partial_json():
            # The CA refuses that if an order which has failed since has named it already.
            with suppress(messages.Error, errors.ConflictError, ValueError):
                replacing = _NewOrder(identifiers=names, replaces=_identifier_of(old))
                return self._post(directory["newOrder"], replacing)
        return self._post(directory["newOrder"], messages.NewOrder(identifiers=names))

    def finish(self) -> dict[str, Any]:
        url = self._request["Order"]
        for _ in self._polls():
            order = messages.Order.from_json(self._post(url).json())
            if order.status == messages.STATUS_VALID:
                return {"Chain": self._post(order.certificate).text}
            if order.status == messages.STATUS_READY:
                resource = messages.OrderResource(body=order, uri=url, csr_pem=self._csr)
                self._client.begin_finalization(resource)
            elif order.status != messages.STATUS_PROCESSING:
                for authorization in order.authorizations:
                    self._authorize(authorization)
                if order.status == messages.STATUS_INVALID:
                    raise _OrderFailed(f"the CA says: {order.error or 'the order has expired'}")
        raise TimeoutError("the CA has not finished the order in time")

    def _polls(self) -> Iterator[None]:
        """Yield at once, and then after each pause that the CA asks for, until the time is up."""
        until = time.monotonic() + WAIT_SECONDS
        while True:
            yield
            assert self._network.last is not None
            pause = max(
                POLL_SECONDS, _seconds_in(self._network.last.headers.get("Retry-After", ""))
            )
            if time.monotonic() + pause > until:
                return
            time.sleep(pause)  # noqa: TID251 (a process of its own)

    def _post(self, url: str, body: messages.NewOrder | None = None) -> requests.Response:
        """Without a body, that is how ACME reads."""
        return self._network.post(url, body, new_nonce_url=self._client.directory["newNonce"])

    def _authorize(self, url: str) -> None:
        """Have the CA validate the host, unless it has begun to. Raises _OrderFailed."""
        authorization = messages.Authorization.from_json(self._post(url).json())
        if authorization.status == messages.STATUS_PENDING:
            challenge = self._challenge_of(authorization)
            if challenge.status == messages.STATUS_PENDING:
                if not self._by_dns:
                    self._wait_answered(challenge.chall.encode("token"))
                self._client.answer_challenge(challenge, challenge.response(self._network.key))
        elif authorization.status != messages.STATUS_VALID:
            reasons = (one.error.detail for one in authorization.challenges if one.error)
            reason = next(reasons, f"the authorization is {authorization.status.name}")
            where = "in DNS" if self._by_dns else "at port 80"
            raise _OrderFailed(f"the CA could not validate the host {where}: {reason}")

    def _challenge_of(self, authorization: messages.Authorization) -> messages.ChallengeBody:
        kind = challenges.DNS01 if self._by_dns else challenges.HTTP01
        for challenge in authorization.challenges:
            if isinstance(challenge.chall, kind):
                return challenge
        raise _OrderFailed(f"the CA offers no {kind.typ.upper()} challenge for this host")

    def _wait_answered(self, token: str) -> None:
        """A failed validation counts against a rate limit, so wait for each node's ingress first.

        Not for ever, since the CA may reach nodes that this one does not.
        """
        until, host = time.monotonic() + SPREAD_SECONDS, self._request["Host"]

        def wait(ingress: tuple[str, int]) -> None:
            while time.monotonic() < until and not _answers(*ingress, host, token):
                time.sleep(PROBE_PAUSE)  # noqa: TID251 (a process of its own)

        with ThreadPoolExecutor(PROBES_AT_ONCE) as pool:
            list(pool.map(wait, self._request["Ingresses"]))


def _answers(address: str, port: int, host: str, token: str) -> bool:
    connection = http.client.HTTPConnection(address, port, timeout=PROBE_SECONDS)
    with closing(connection), suppress(OSError, http.client.HTTPException):
        connection.request("GET", CHALLENGE_PATH + token, headers={"Host": host})
        return connection.getresponse().read(len(token) + 1) == f"{token}.".encode()
    return False
