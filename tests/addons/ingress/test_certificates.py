"""TLS for many hosts at one port, with certificates that come, change and are broken."""

from __future__ import annotations

import base64
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from swarmlet.addons.ingress.sni import Handshakes
from swarmlet.addons.proxy.feed import Secret
from swarmlet.addons.proxy.loop import Loop
from swarmlet.addons.proxy.server import Server, open_listener
from swarmlet.model import CERTIFICATE
from swarmlet.model.routes import ISSUED
from swarmlet.model.servercertificates import check_new, read_validity
from tests.addons.ingress.pairs import chain, pair, pair_of
from tests.identity.damage import each_damaged


def secrets(named: list[tuple[str, bytes]]) -> list[Secret]:
    return [Secret(name, {CERTIFICATE: ""}, pem) for name, pem in named]


def locked(key: bytes, form: PrivateFormat = PrivateFormat.PKCS8) -> bytes:
    encryption = BestAvailableEncryption(b"word")
    return load_pem_private_key(key, None).private_bytes(Encoding.PEM, form, encryption)


def read_hosts(pem: bytes) -> tuple[str, ...]:
    return check_new(pem).hosts


@pytest.fixture
async def server(nursery: trio.Nursery) -> tuple[Handshakes, int]:
    loop, handshakes = Loop(), Handshakes()
    await nursery.start(loop.run)
    served = Server(loop, lambda exchange: exchange.answer(200, [], b"hello"))
    return handshakes, served.serve(open_listener("127.0.0.1", 0), handshakes.context)


@asynccontextmanager
async def connect(port: int, host: str | None) -> AsyncIterator[trio.SSLStream[trio.SocketStream]]:
    """As a client that shows what it gets, and trusts anyone."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        secured = trio.SSLStream(stream, context, server_hostname=host)
        await secured.do_handshake()
        yield secured


async def greet(port: int, host: str) -> tuple[list[str], int]:
    async with connect(port, host) as stream:
        return shown(stream)


def shown(stream: trio.SSLStream[trio.SocketStream]) -> tuple[list[str], int]:
    certificate = x509.load_der_x509_certificate(stream.getpeercert(binary_form=True))
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return names.get_values_for_type(x509.DNSName), certificate.serial_number - 1


async def test_each_host_has_its_certificate_and_a_broken_one_is_its_own_harm(
    server: tuple[Handshakes, int], caplog: pytest.LogCaptureFixture
) -> None:
    handshakes, port = server
    shop, all_ = pair("shop.example.com"), pair("*.example.com", "example.com")
    broken = pair("broken.example.org")[0] + pair("other")[1]
    handshakes.take(
        secrets([("bad", broken), ("shop", b"".join(shop)), ("all", b"".join(all_[::-1]))])
    )
    assert "bad is not used: it has a private key that is not the one of its first" in caplog.text
    for host, names in (
        ("shop.example.com", ["shop.example.com"]),
        ("WWW.example.com", ["*.example.com", "example.com"]),
        ("example.com", ["*.example.com", "example.com"]),
    ):
        assert (await greet(port, host))[0] == names
        assert handshakes.has_certificate(host.lower())
    for host in ("broken.example.org", "a.www.example.com"):
        assert not handshakes.has_certificate(host)
        with pytest.raises(trio.BrokenResourceError) as refusal:
            await greet(port, host)
        assert "unrecognized name" in str(refusal.value.__cause__).lower().replace("_", " ")


@pytest.mark.parametrize(
    ("own", "wide", "name"), [(1, 1, "a.example"), (-1, 1, "*.example"), (-1, -1, "a.example")]
)
async def test_a_wildcard_stands_in_for_a_certificate_that_has_ended(
    server: tuple[Handshakes, int], own: int, wide: int, name: str
) -> None:
    handshakes, port = server
    new, old = pair("*.example", days=wide), pair("a.example", days=own)
    handshakes.take(secrets([("new", b"".join(new)), ("old", b"".join(old))]))
    assert (await greet(port, "a.example"))[0] == [name]


async def test_a_changed_certificate_ends_no_connection(server: tuple[Handshakes, int]) -> None:
    handshakes, port = server
    old, new = (b"".join(pair("a.example", number=number)) for number in (1, 2))
    handshakes.take(secrets([("a", old)]))
    async with connect(port, "a.example") as before:
        handshakes.take(secrets([("a.2", new), ("a", old)]))
        assert (await greet(port, "a.example"))[1] == 2, "the newest comes first"
        await before.send_all(b"GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
        assert b"200" in await before.receive_some()
        assert shown(before)[1] == 1
    handshakes.take(secrets([("a.3", new[:200]), ("a", old)]))
    assert (await greet(port, "a.example"))[1] == 1, "a broken new one changes nothing"


@pytest.mark.parametrize(
    ("pem", "reason"),
    [
        (b"", "no certificate"),
        (pair("a")[0], "no private key"),
        (pair("a")[1], "no certificate"),
        (pair("a")[0] + pair("b")[1], "not the one of its first certificate"),
        (pair("b")[0] + b"".join(pair("a")), "wrong order: put the site's certificate first"),
        (pair("a")[0] + locked(pair("a")[1]), "private key with a password"),
        (pair("a")[0] + locked(pair("a")[1], PrivateFormat.TraditionalOpenSSL), "with a password"),
        (pair("a")[0] + pair("a")[1][:80], "private key that cannot be read"),
        (b"".join(pair_of(ec.generate_private_key(ec.SECP256K1()), "a")), "kind of key"),
        (pair("a")[0] * 11 + pair("a")[1], "a chain has at most 10"),
        (bytes(range(256)) * 9, "no certificate"),
        (b"0\x82\x01\x02", "not in PEM"),
    ],
)
def test_what_is_wrong_with_a_certificate_is_said(pem: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        read_hosts(pem)


def test_files_of_windows_are_read() -> None:
    text = b"".join(pair("A.example")).replace(b"\n", b"\r\n")
    assert read_hosts(b"\xef\xbb\xbf" + text) == ("a.example",)


def test_a_damaged_certificate_is_read_or_refused_in_words() -> None:
    certificate, key = pair("a.example")
    for der in each_damaged(ssl.PEM_cert_to_DER_cert(certificate.decode())):
        with suppress(ValueError):
            assert read_hosts(ssl.DER_cert_to_PEM_cert(der).encode() + key)


def test_the_serial_number_0_is_taken() -> None:
    certificate, key = pair("a.example")
    der = ssl.PEM_cert_to_DER_cert(certificate.decode())
    changed = der.replace(b"\2\1\2\2\1\1", b"\2\1\2\2\1\0", 1)  # version 3, then the serial
    assert changed != der
    assert read_hosts(ssl.DER_cert_to_PEM_cert(changed).encode() + key) == ("a.example",)


def test_a_new_certificate_is_the_only_one_that_is_read() -> None:
    handshakes = Handshakes()
    old, kept, new = ((host, b"".join(pair(host))) for host in ("old", "kept", "new"))
    handshakes.take(secrets([old, kept]))
    with patch("swarmlet.addons.ingress.sni.load_site") as load:
        handshakes.take(secrets([new, kept]))
    assert load.call_count == 1
    assert list(filter(handshakes.has_certificate, ("old", "kept", "new"))) == ["kept", "new"]


def test_an_rsa_key_is_judged_by_a_signature_and_not_by_its_primes() -> None:
    key = rsa.generate_private_key(65537, 2048)
    certificate, secret = pair_of(key, "a.example")
    assert read_hosts(certificate + secret) == ("a.example",)
    first, *lines, last = secret.splitlines(keepends=True)
    der, prime = base64.b64decode(b"".join(lines)), key.private_numbers().p
    der = der.replace(prime.to_bytes(128), (prime - 1).to_bytes(128))
    with pytest.raises(ValueError, match="private key that is damaged"):
        read_hosts(certificate + first + base64.encodebytes(der) + last)


def test_each_certificate_of_a_chain_must_have_issued_an_earlier_one() -> None:
    (site, middle, root), key = chain("a.example")
    for good in [site], [site, middle], [site, middle, root], [site, site, middle]:
        assert read_hosts(b"".join(good) + key) == ("a.example",)
    for bad in [site, root, middle], [site, middle, pair("b")[0]], [middle, site]:
        with pytest.raises(ValueError, match="wrong order"):
            read_hosts(b"".join(bad) + key)


@pytest.mark.parametrize(("days", "number"), [(1, 1), (-1, 2)])
async def test_a_users_certificate_wins_over_an_issued_one_while_it_is_valid(
    server: tuple[Handshakes, int], days: int, number: int
) -> None:
    handshakes, port = server
    issued = Secret("", {ISSUED: "acme"}, b"".join(pair("a.example", number=2)))
    own = secrets([("own", b"".join(pair("*.example", number=1, days=days)))])
    handshakes.take([issued, *own])
    assert (await greet(port, "a.example"))[1] == number


async def test_an_expired_certificate_does_not_replace_a_valid_one(
    server: tuple[Handshakes, int],
) -> None:
    handshakes, port = server
    new, old = pair("a.example", number=2, days=-1), pair("a.example", number=1)
    handshakes.take(secrets([("new", b"".join(new)), ("old", b"".join(old))]))
    assert (await greet(port, "a.example"))[1] == 1


P256 = "-newkey ec -pkeyopt ec_paramgen_curve:P-256"
NAMED = "-addext subjectAltName=DNS:a.example"


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (f"-newkey ec -pkeyopt ec_paramgen_curve:P-521 {NAMED}", "kind of key"),
        (f"-newkey ed25519 {NAMED}", "kind of key"),
        (P256, "has no subjectAltName"),
        (f"{P256} -addext subjectAltName=DNS:*.lan", "two labels"),
        (f"{P256} {NAMED} -addext extendedKeyUsage=clientAuth", "lacks serverAuth"),
        (f"{P256} {NAMED} -addext keyUsage=keyCertSign", "without digitalSignature"),
        (f"{P256} {NAMED} -sha1", "has a signature"),
    ],
)
def test_what_browsers_refuse_is_refused_unless_it_is_stored_already(flags, reason) -> None:
    words = f"openssl req -x509 -nodes -subj /CN=a.example -keyout - {flags}".split()
    pem = subprocess.run(words, capture_output=True, check=True).stdout
    with pytest.raises(ValueError, match=reason):
        check_new(pem)
    (handshakes := Handshakes()).take(secrets([("old", pem)]))
    assert handshakes.has_certificate(read_validity(pem).hosts[0])


def test_a_wildcard_that_browsers_ignore_counts_for_no_host() -> None:
    assert read_hosts(b"".join(pair("*.lan", "hmi.lan"))) == ("hmi.lan",)


@pytest.mark.parametrize("between", [b"", b"\xef\xbb\xbf", b"Bag Attributes\r\n"])
async def test_files_without_a_last_newline_can_be_joined(server, between: bytes) -> None:
    handshakes, port = server
    (site, middle, _), key = chain("a.example")
    for parts in (site, middle, key), (key, site, middle):
        pem = between.join(part.strip() for part in parts)
        assert read_hosts(pem) == ("a.example",)
        handshakes.take(secrets([("joined", pem)]))
        async with connect(port, "a.example") as stream:
            assert len(stream._ssl_object.get_unverified_chain()) == 2


async def test_a_client_without_sni_gets_the_certificate_of_its_address(server) -> None:
    handshakes, port = server
    hosts = ("a.example",), ("b.example", "192.0.2.1"), ("127.0.0.1", "::1")
    known: list[tuple[str, bytes]] = []
    for number, names in enumerate(hosts):  # each is a better choice, although it is older
        known.append((str(number), b"".join(pair(*names, number=number))))
        assert read_hosts(known[-1][1]) == names
        handshakes.take(secrets(known))
        async with connect(port, None) as stream:
            assert shown(stream)[1] == number
    assert all(map(handshakes.has_certificate, ("127.0.0.1", "[::1]")))
