"""DNS-01, account binding and the CA's advice, with a real DNS server and Pebble on loopback."""

from __future__ import annotations

import base64
import json
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import dns.exception
import dns.message
import dns.query
import dns.resolver
import pytest
from cryptography import x509

from swarmlet.addons.acme import dnsrecords, orders
from swarmlet.daemon import certifier
from swarmlet.files.tlskeys import default_context
from swarmlet.identity import siteca
from swarmlet.model import HostCertificate, Secret, Table
from swarmlet.model.acmesecrets import read_binding, read_provider
from tests.addons.acme import servers
from tests.lab.waiting import eventually
from tests.manager.leading import lead
from tests.manager.test_certificates import ACME, Site

pytestmark = servers.needs_servers
VALUE = "-" + "v" * 42


class Servers(NamedTuple):
    dns_port: int
    directory: dict[str, Any]
    url: str
    root: str


def texts(port: int, name: str) -> list[str]:
    answer = dns.query.udp(dns.message.make_query(name, "TXT"), "127.0.0.1", 1, port).answer
    return [str(one).strip('"') for records in answer for one in records if one.rdtype == 16]


@pytest.fixture(scope="module")
def running() -> Iterator[Servers]:
    with ExitStack() as stack:
        with ExitStack() as held:
            free = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
            dns_port, *ports = (one.getsockname()[1] for one in free)
        # The path of Knot's socket must be short.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for words in (
            servers.knot(folder, dns_port),
            servers.pebble(folder, "127.0.0.1", ports, dns_port),
        ):
            process = stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL))
            stack.callback(process.kill)
        url, trust = f"https://127.0.0.1:{ports[0]}/dir", default_context(str(folder / "own.crt"))
        for _ in range(300):
            with suppress(OSError, dns.exception.DNSException):
                with urllib.request.urlopen(url, context=trust) as answer:
                    directory = json.load(answer)
                zones = (dns.message.make_query(f"{one}.test", "SOA") for one in ("shop", "fixed"))
                if all(dns.query.udp(one, "127.0.0.1", 1, dns_port).answer for one in zones):
                    break
            time.sleep(0.1)
        yield Servers(dns_port, directory, url, (folder / "own.crt").read_text())


@pytest.fixture(autouse=True)
def own_resolver(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns.resolver, "default_resolver", None)
    monkeypatch.setattr(dnsrecords, "LOOK_SECONDS", 0.2)
    monkeypatch.setattr(dnsrecords, "LOOK_PAUSE", 0.2)


@contextmanager
def mock_api(respond: Callable[[str, str, bytes], tuple[int, Any]]) -> Iterator[str]:
    """Answers with the status and the JSON that *respond* has for a method, a path and a body."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, document = respond(self.command, self.path, body)
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Retry-After", "1")
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        do_PATCH = do_PUT = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def change(settings: dict[str, str], action: str, domain: str, value: str = VALUE) -> Any:
    request = {"Provider": settings, "Action": action, "Domain": domain, "Value": value}
    return dnsrecords.change_record(request)


@pytest.mark.parametrize(
    ("domain", "name"),
    [
        ("a.b.shop.test", "_acme-challenge.a.b.shop.test"),
        ("www.fixed.test", "www.challenges.shop.test"),
        ("any.shop.test", "_acme-challenge.any.shop.test"),
    ],
    ids=["plain", "delegated", "below a wildcard CNAME"],
)
def test_a_record_comes_and_goes_beside_another(running: Servers, domain: str, name: str) -> None:
    do = partial(change, servers.provider(running.dns_port))
    assert do("look", domain) == {"IsVisible": False}
    for value in VALUE, VALUE, "other":
        assert do("add", domain, value) == {"IsVisible": True}
    do("remove", domain)
    assert texts(running.dns_port, name) == ["other"]


def test_a_server_that_refuses_is_quoted(running: Servers) -> None:
    settings = servers.provider(running.dns_port)
    assert "failed: " in change(settings, "add", "fixed.test")["Error"]
    assert "REFUSED" in change(settings, "add", "other.test")["Error"]
    assert "signature" in change(settings | {"tsig_secret": "YWJj"}, "add", "shop.test")["Error"]
    assert texts(running.dns_port, "_acme-challenge.shop.test") == []


def test_other_providers_are_reached_by_the_library(running: Servers) -> None:
    patches = []

    def powerdns(method: str, path: str, body: bytes) -> tuple[int, Any]:
        if method == "PATCH":
            patches.extend(json.loads(body)["rrsets"])
        return (401, {}) if "wrong" in path else (200, {"kind": "Native", "rrsets": patches[-1:]})

    with mock_api(powerdns) as url:
        settings = {"provider": "powerdns", "resolver": f"127.0.0.1:{running.dns_port}"}
        settings |= {"auth_token": "a token", "pdns_server": url}
        assert change(settings, "add", "pdns.shop.test") == {"IsVisible": False}
        assert patches[-1]["name"] == "_acme-challenge.pdns.shop.test."
        assert [one["content"] for one in patches[-1]["records"]] == [f'"{VALUE}"']
        change(settings, "remove", "pdns.shop.test")
        assert not patches[-1].get("records")

        said = change(settings | {"pdns_server_id": "wrong secret"}, "add", "shop.test")["Error"]
        assert ("401" in said, "secret" in said) == (True, False)
        assert (
            "no setting token, but auth_token"
            in change(settings | {"token": "t"}, "add", "shop.test")["Error"]
        )
        assert "not supported" in change(settings | {"provider": "no"}, "add", "shop.test")["Error"]


def test_the_secrets_are_read_as_people_save_them() -> None:
    saved = '\ufeff# ours\r\nexport PROVIDER = Cloudflare\r\n\r\nauth-token="a=#b"\r\n'
    for encoding in "utf-8", "utf-16":
        secrets = [Secret(id="1", name="dns", data=saved.encode(encoding))]
        assert read_provider(secrets, "dns") == {"provider": "cloudflare", "auth_token": "a=#b"}
    for read, data, reason in (
        (read_provider, b"provider=rfc2136\nserver=a", "tsig_key= and one with tsig_secret="),
        (read_provider, b"\nprivate", "NAME=VALUE in line 2$"),
        (read_binding, b"kid=a\nhmac_key=!", "not in base64"),
    ):
        with pytest.raises(ValueError, match=reason):
            read([Secret(id="1", name="s", data=data)], "s")


def test_a_ca_that_wants_a_binding_says_so(running: Servers) -> None:
    keys = {name: siteca.new_key().decode() for name in ("AccountKey", "Key")}
    request = keys | {"Directory": running.url, "CA": running.root, "Email": "a@example.com"}
    request |= {"Host": "shop.test", "Order": "", "ByDNS": True}
    assert "--acme-eab" in orders.take_step(request)["Error"]
    wrong = {"kid": "ours", "hmac_key": "YWJj" * 11}
    assert "the CA says" in orders.take_step(request | {"Binding": wrong})["Error"]


@pytest.mark.costly
async def test_a_wildcard_is_issued_and_renewed_when_the_ca_advises(
    running: Servers, nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian's Pebble gives no advice, so its directory is served with an address that does."""
    asked, days = list[str](), {}

    def advise(_: str, path: str, __: bytes) -> tuple[int, Any]:
        if path == "/dir":
            return 200, running.directory | {"renewalInfo": f"{url}/advice/"}
        asked.append(path.removeprefix("/advice/"))
        start = site.now + days.get(asked[-1], 70) * 86400
        times = (datetime.fromtimestamp(start + n, UTC).isoformat() for n in (0, 60))
        return 200, {"suggestedWindow": dict(zip(("start", "end"), times, strict=True))}

    def row() -> HostCertificate:
        found = leadership.store.state.find(Table.CERTIFICATE, "*.shop.test")
        assert not (found and found.error)
        return found or HostCertificate(id="")

    monkeypatch.setattr(certifier, "ADVICE_SECONDS_MIN", 0.0)
    with mock_api(advise) as url:
        site = Site("*.shop.test", **ACME, ACMERoots=running.root, ACMEDNS="dns", ACMEEAB="eab")
        site.now, dns_secret = time.time(), servers.as_secret(servers.provider(running.dns_port))
        site.write(
            replace(site.proxy, issuers=replace(site.proxy.issuers, directory=f"{url}/dir")),
            Secret(id="1", name="dns", data=dns_secret.encode()),
            Secret(id="2", name="eab", data=servers.BINDING.encode()),
        )
        leadership = lead(site)
        nursery.start_soon(certifier.Certifier(leadership).run)
        first = await eventually(row, until=lambda found: found.renew_from, within=120)
        assert first.renew_from == pytest.approx(site.now + 70 * 86400, abs=61)
        assert texts(running.dns_port, "_acme-challenge.shop.test") == []
        serial = base64.urlsafe_b64decode(asked[0].partition(".")[2] + "==")
        assert int.from_bytes(serial) == x509.load_pem_x509_certificate(first.pem).serial_number

        await eventually(lambda: len(asked) > 2, within=120)
        assert row() == first, "the same advice is not written again"
        days[asked[0]] = -1  # as after a revocation
        await eventually(row, until=lambda found: found.pem != first.pem, within=120)
        nursery.cancel_scope.cancel()
