"""What is made of a CA that refuses. Whole orders with Pebble are in tests/e2e."""

from __future__ import annotations

import base64
import json
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest
from cryptography import x509

from swarmlet.addons.acme.orders import take_step
from swarmlet.identity import siteca


@contextmanager
def refusing(
    status: int, kind: str, retry_after: str = "", heard: list[Any] | None = None
) -> Iterator[str]:
    """A CA that makes accounts, and answers all else with that error. Yields its address."""

    class Handler(BaseHTTPRequestHandler):
        def answer(self, code: int, document: object, **headers: str) -> None:
            body = json.dumps(document).encode()
            self.send_response(code)
            for name, value in {"Replay-Nonce": "bm9uY2U", **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self) -> None:
            names = ("newNonce", "newAccount", "newOrder", "renewalInfo")
            names = names if self.path == "/dir" else ()
            self.answer(200, {name: f"{base}/{name}" for name in names})

        do_HEAD = do_GET  # noqa: N815

        def do_POST(self) -> None:
            sent = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if heard is not None:
                heard.append(json.loads(base64.urlsafe_b64decode(sent["payload"] + "==")))
            if self.path == "/newAccount":
                self.answer(201, {"status": "valid"}, Location=f"{base}/account")
            else:
                problem = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": "not now"}
                self.answer(status, problem, **{"Retry-After": retry_after})

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        base = f"http://127.0.0.1:{server.server_port}"
        (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
        try:
            yield base
        finally:
            server.shutdown()
            thread.join()


def step(directory: str, order: str = "", **more: str) -> dict[str, Any]:
    keys = {name: siteca.new_key().decode() for name in ("AccountKey", "Key")}
    request = {"Directory": directory, "CA": "", "Email": "a@b", "Host": "shop", "Order": order}
    return take_step(request | keys | more)


@pytest.mark.parametrize("is_date", [False, True])
def test_a_rate_limit_is_reported_with_its_time(is_date: bool) -> None:
    when = formatdate(time.time() + 90_000, usegmt=True) if is_date else "90000"
    with refusing(429, "rateLimited", when) as ca:
        result = step(f"{ca}/dir")
    assert result.pop("RetryAfter") == pytest.approx(90_000, rel=0.1)
    assert result == {"Error": "the CA says: not now", "IsLimited": True, "IsOver": False}


@pytest.mark.parametrize(
    ("status", "kind", "is_over"),
    [(404, "malformed", True), (503, "serverInternal", False), (400, "badNonce", False)],
)
def test_an_order_is_given_up_only_if_the_ca_refuses_it(status, kind, is_over) -> None:
    with refusing(status, kind, "soon") as ca:
        result = step(f"{ca}/dir", f"{ca}/order")
    assert (result["IsOver"], result["IsLimited"], result["RetryAfter"]) == (is_over, False, 0)


def test_a_wrong_directory_is_named() -> None:
    with refusing(404, "malformed") as ca:
        assert "does not answer as an ACME directory" in step(f"{ca}/other")["Error"]
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        result = step(f"http://127.0.0.1:{closed.getsockname()[1]}/dir")
    assert result["Error"].endswith("cannot be reached: Connection refused")


@pytest.mark.parametrize(("status", "kind"), [(409, "alreadyReplaced"), (400, "malformed")])
def test_an_order_names_what_it_replaces_unless_the_ca_refuses_that(status: int, kind: str) -> None:
    old, heard = siteca.sign(*siteca.new_root("ca"), ["shop"], time.time()), list[Any]()
    with refusing(status, kind, heard=heard) as ca:
        step(f"{ca}/dir", Replaces=old.decode())
    _, first, second = heard
    key, serial = (base64.urlsafe_b64decode(f"{one}==") for one in first.pop("replaces").split("."))
    certificate = x509.load_pem_x509_certificate(old)
    issuer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    assert (key, int.from_bytes(serial)) == (issuer.key_identifier, certificate.serial_number)
    assert first == second == {"identifiers": [{"type": "dns", "value": "shop"}]}
