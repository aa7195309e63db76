"""What a registry may answer in place of an image, and what its user is told then.

Small servers on the loopback device answer as real registries do.
"""

from __future__ import annotations

import json
import random
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
import trio

from swarmlet.images.auth import read_challenges_untrusted
from swarmlet.images.endpoint import Trust
from swarmlet.images.errors import BlobNotFound, RegistryDenied, RegistryError, RegistryUnavailable
from swarmlet.images.http import Origin
from swarmlet.images.manifest import OCI_LAYER
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.proxies import find_proxy
from swarmlet.images.reference import digest_of, parse_reference
from swarmlet.images.registry import ATTEMPTS_MAX, Registry, open_sources, resolve_by_first
from swarmlet.images.responses import seconds_until
from tests.images.making import make_image, tar_of
from tests.images.registries import free_port, make_certificate, running_server

MANIFEST = b'{"schemaVersion": 2}'


@dataclass
class Answer:
    status: int = 200
    headers: list[tuple[str, str]] = field(default_factory=list)
    body: bytes = MANIFEST
    cut_after: int | None = None  # bytes of it


@pytest.fixture
def without_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Registry, "pause", lambda *_: pytest.fail("it waits to ask again"))


@contextmanager
def answering(answer: Callable[[str, Mapping[str, str]], Answer]) -> Iterator[int]:
    """Serve what *answer* says for a path and the headers of a request."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            found = answer(self.path, dict(self.headers.items()))
            self.send_response(found.status)
            for name, value in found.headers:
                self.send_header(name, value)
            if found.status == 200:
                self.send_header("Docker-Content-Digest", digest_of(MANIFEST))
            self.send_header("Content-Length", str(len(found.body)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(found.body[: found.cut_after])

        do_HEAD = do_POST = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            pass

    with running_server(Handler) as port:
        yield port


def refusal(message: str) -> bytes:
    return json.dumps({"errors": [{"code": "DENIED", "message": message}]}).encode()


async def resolve(port: int) -> str:
    async with Registry(parse_reference(f"127.0.0.1:{port}/team/web:1")) as registry:
        return (await registry.resolve()).digest


@pytest.mark.parametrize(
    ("status", "retry_after", "told"),
    [
        (429, "", "later"),
        (429, "120", "in 120 s"),
        (503, "3600", "in 3600 s"),
    ],
)
@pytest.mark.usefixtures("without_a_pause")
async def test_busy_registry_is_quoted_at_once(status: int, retry_after: str, told: str) -> None:
    headers = [("Retry-After", retry_after)] if retry_after else []
    answer = Answer(status, headers, refusal("You have reached your pull rate limit."))
    with (
        answering(lambda path, sent: answer) as port,
        pytest.raises(RegistryUnavailable, match=rf"pull rate limit\.\); try again {told}"),
    ):
        await resolve(port)


async def test_a_web_server_before_the_registry_is_quoted() -> None:
    page = b"<html><head><title>400 No required SSL certificate was sent</title></head>"
    with (
        answering(lambda path, sent: Answer(400, [], page)) as port,
        pytest.raises(RegistryError, match="400, No required SSL certificate was sent"),
    ):
        await resolve(port)


async def test_a_registry_that_is_slow_to_answer_gets_more_time_at_each_try(monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    monkeypatch.setattr("swarmlet.images.registry.ATTEMPTS_MAX", 12)
    monkeypatch.setattr("swarmlet.images.http.READ_TIMEOUT", 0.05)

    async def serve(client: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            if (await client.receive_some()).startswith(b"HEAD"):
                await trio.sleep(0.15)
            head = f"HTTP/1.1 200 OK\r\nDocker-Content-Digest: {digest_of(MANIFEST)}\r\n\r\n"
            await client.send_all(head.encode())

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), serve, 0)
        name = parse_reference(f"127.0.0.1:{listener.socket.getsockname()[1]}/web:1")
        async with Registry(name, connects=12) as registry:
            assert (await registry.resolve()).digest == digest_of(MANIFEST)
        nursery.cancel_scope.cancel()


async def test_denial_is_quoted() -> None:
    answer = Answer(403, [], refusal("the licence of team/web\nhas ended"))
    with (
        answering(lambda path, sent: answer) as port,
        pytest.raises(RegistryDenied, match=r"licence of team/web has ended.*swarmlet login"),
    ):
        await resolve(port)


async def test_a_digest_that_the_registry_lacks_is_an_unknown_manifest() -> None:
    with answering(lambda path, sent: Answer(404)) as port:
        name = parse_reference(f"127.0.0.1:{port}/web@{digest_of(MANIFEST)}")
        async with Registry(name) as registry:
            with pytest.raises(BlobNotFound, match=f"for {name} not found: manifest unknown"):
                await registry.resolve()


def test_time_to_wait_is_a_number_or_a_date() -> None:
    assert seconds_until("7", 0) == 7
    assert seconds_until("Thu, 01 Jan 1970 00:02:00 GMT", 30) == 90
    assert seconds_until("Thu, 01 Jan 1970 00:02:00 GMT", 500) == 0
    assert [seconds_until(text, 0) for text in ("", "soon", "-1", "9" * 99)] == [None] * 4


@pytest.mark.parametrize("order", [1, -1])
async def test_each_challenge_counts(order: int) -> None:
    def answer(path: str, sent: Mapping[str, str]) -> Answer:
        if path.startswith("/token"):
            return Answer(body=b'{"token": "abc"}')
        if sent.get("authorization") == "Bearer abc":
            return Answer()
        challenges = [
            ("WWW-Authenticate", f'Bearer realm="http://127.0.0.1:{port}/token",service=registry'),
            ("WWW-Authenticate", 'Basic realm="registry"'),
        ]
        return Answer(401, challenges[::order])

    with answering(answer) as port:
        assert await resolve(port) == digest_of(MANIFEST)


async def test_a_token_service_is_asked_again_and_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    tokens = [Answer(503), Answer(body=b'{"token": "abc"}'), Answer(401, [], refusal("expired"))]

    def answer(path: str, sent: Mapping[str, str]) -> Answer:
        if path.startswith("/token"):
            return tokens.pop(0) if tokens else Answer(429, [], refusal("too often"))
        if sent.get("authorization") == "Bearer abc":
            return Answer()
        return Answer(401, [("WWW-Authenticate", f'Bearer realm="http://127.0.0.1:{port}/token"')])

    with answering(answer) as port:
        assert await resolve(port) == digest_of(MANIFEST)
        with pytest.raises(RegistryDenied, match="401, expired"):
            await resolve(port)
        with pytest.raises(RegistryUnavailable, match="429, too often"):
            await resolve(port)


async def download(*answers: Answer) -> bytes:
    """Resolve a tag, and fetch a layer from a server that gives these *answers* for it."""
    left = [Answer(), *answers]
    with answering(lambda path, sent: left.pop(0)) as port:
        async with Registry(parse_reference(f"127.0.0.1:{port}/team/web:1")) as registry:
            await registry.resolve()
            async with registry.open_blob(digest_of(b""), media_type=OCI_LAYER) as blob:
                return b"".join([chunk async for chunk in blob.chunks])


async def test_a_download_begins_again_at_a_server_that_knows_no_ranges(monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    layer = random.Random(1).randbytes(500_000)
    cuts = 300_001, 100_000, 400_000, None
    assert await download(*(Answer(body=layer, cut_after=cut) for cut in cuts)) == layer


async def test_an_outage_between_two_blobs_is_waited_out_but_no_rate_limit(monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    assert await download(*[Answer(502), Answer(522)] * 5, Answer()) == MANIFEST
    with pytest.raises(RegistryUnavailable, match="429"):
        await download(Answer(429), Answer())
    shut = Answer(307, [("Location", f"http://127.0.0.1:{free_port()}/")])
    with pytest.raises(RegistryUnavailable, match="cannot be reached"):
        await download(*[shut] * ATTEMPTS_MAX, Answer())


def test_forms_of_challenges() -> None:
    assert read_challenges_untrusted(
        r'Negotiate abc==, basic Realm = "a \"b\", c" , BEARER realm=https://x/t, service="s"'
    ) == {
        "negotiate": {"abc": "="},
        "basic": {"realm": 'a "b", c'},
        "bearer": {"realm": "https://x/t", "service": "s"},
    }
    assert read_challenges_untrusted("Basic") == {"basic": {}}
    assert read_challenges_untrusted('"=,,=') == {}
    began = time.thread_time()
    for text in ("a " * 30_000, "a" * 60_000, " " * 60_000, 'a="' * 20_000, r'a="\"' * 15_000):
        read_challenges_untrusted(text)
    assert time.thread_time() - began < 2


@pytest.mark.usefixtures("without_a_pause")
async def test_mirror_that_is_off_or_lacks_a_digest_is_passed_over() -> None:
    with (
        answering(lambda path, sent: Answer()) as port,
        answering(lambda path, sent: Answer(404)) as lacking,
    ):
        registry = f"127.0.0.1:{port}"
        mirrors = (f"127.0.0.1:{free_port()}", f"127.0.0.1:{lacking}")
        policy = RegistryPolicy(mirrors={registry: mirrors})
        wanted = parse_reference(f"{registry}/team/web@{digest_of(MANIFEST)}")
        async with open_sources(wanted, policy) as sources:
            assert (await resolve_by_first(sources)).digest == wanted.digest


async def test_names_of_this_host_are_asked_of_no_mirror() -> None:
    policy = RegistryPolicy.of([], ["mirror.plant"])
    async with open_sources(parse_reference("localhost/web:1"), policy) as sources:
        assert [str(source) for source in sources] == ["registry localhost"]


# Certificates.
HOST = Origin("https", "registry.plant", 443)


def trust(certificates: Path, host: str = "registry.plant") -> ssl.SSLContext:
    return Trust(RegistryPolicy(certificates=certificates), host, checks=True).context(HOST)


@pytest.mark.parametrize("folder", ["registry.plant", "Registry.Plant:443"])
def test_folder_of_a_host_is_found_however_it_is_written(tmp_path: Path, folder: str) -> None:
    place = tmp_path / "certs.d" / folder
    place.mkdir(parents=True)
    made = make_certificate(tmp_path)
    made.certificate.rename(place / "ca.crt")
    known = len(ssl.create_default_context().get_ca_certs())
    context = trust(tmp_path / "certs.d")
    assert len(context.get_ca_certs()) == known + 1


def test_the_registrys_ca_counts_for_its_token_service(tmp_path: Path) -> None:
    place = tmp_path / "certs.d" / "gitlab.plant:5050"
    place.mkdir(parents=True)
    make_certificate(tmp_path).certificate.rename(place / "ca.crt")
    known = len(ssl.create_default_context().get_ca_certs())
    assert len(trust(tmp_path / "certs.d", "gitlab.plant:5050").get_ca_certs()) == known + 1
    assert len(trust(tmp_path / "certs.d", "other.plant").get_ca_certs()) == known


def test_certificates_that_cannot_be_used_are_named(tmp_path: Path) -> None:
    place = tmp_path / "certs.d" / "registry.plant"
    place.mkdir(parents=True)
    made = make_certificate(tmp_path)
    made.certificate.rename(place / "client.cert")
    with pytest.raises(RegistryError, match=r"client\.cert.*client\.key, its key, is missing"):
        trust(tmp_path / "certs.d")
    made.key.rename(place / "client.key")
    trust(tmp_path / "certs.d")
    (place / "ca.crt").write_text("no certificate")
    with pytest.raises(RegistryError, match=r"ca\.crt cannot be used: it is not a certificate"):
        trust(tmp_path / "certs.d")


def test_insecure_registries_are_compared_as_hosts_are() -> None:
    policy = RegistryPolicy.of(["Registry.Plant", "10.1.0.0/16", "other:5000"], [])
    for host in ("registry.plant", "registry.plant:443", "10.1.2.3:5000", "10.1.2.3", "OTHER:5000"):
        assert policy.is_insecure(host), host
    for host in ("registry.plant:5000", "10.2.0.1", "other", "[fd00::1]:5000"):
        assert not policy.is_insecure(host), host


# Proxies.
def test_proxies_are_chosen_as_by_docker() -> None:
    settings = {"HTTPS_PROXY": "http://max:a%40b@proxy:3128", "http_proxy": "other"}
    settings["NO_PROXY"] = "plant.example, .inner.example,10.0.0.0/8,odd.example:5000"

    def chosen(host: str, port: int = 443, scheme: str = "https") -> str:
        return str(find_proxy(scheme, host, port, settings) or "")

    assert chosen("ghcr.io") == "proxy proxy:3128"
    assert chosen("ghcr.io", scheme="http") == "proxy other:80"
    for host in ("inner.example", "odd.example", "11.0.0.1", "notplant.example"):
        assert chosen(host), host
    for host in ("plant.example", "r.plant.example", "a.inner.example", "10.1.2.3", "localhost"):
        assert not chosen(host), host
    assert not chosen("odd.example", 5000)
    assert not find_proxy("https", "ghcr.io", 443, settings | {"NO_PROXY": "*"})
    found = find_proxy("https", "ghcr.io", 443, settings)
    assert found is not None
    assert found.headers == {"proxy-authorization": "Basic bWF4OmFAYg=="}
    with pytest.raises(RegistryError, match="HTTPS_PROXY of the daemon is not http://"):
        find_proxy("https", "ghcr.io", 443, {"HTTPS_PROXY": "socks4://proxy"})


async def test_registry_behind_a_proxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The proxy alone finds the registry: its name means nothing here."""
    made = make_certificate(tmp_path)
    secure = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    secure.load_cert_chain(made.certificate, made.key)
    asked: list[bytes] = []

    async def serve(client: trio.SocketStream) -> None:
        asked.append(await client.receive_some())
        if not asked[-1].startswith(b"CONNECT registry.invalid:443 "):
            await client.send_all(b"HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n")
            return
        await client.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
        inner = trio.SSLStream(client, secure, server_side=True, https_compatible=True)
        await inner.receive_some()
        head = f"HTTP/1.1 200 OK\r\nDocker-Content-Digest: {digest_of(MANIFEST)}\r\n\r\n"
        await inner.send_all(head.encode())

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), serve, 0)
        port = listener.socket.getsockname()[1]
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{port}")
        monkeypatch.setenv("HTTP_PROXY", f"http://127.0.0.1:{port}")
        monkeypatch.setenv("NO_PROXY", "")
        policy = RegistryPolicy.of(["registry.invalid"], [])
        async with Registry(parse_reference("registry.invalid/web:1"), policy=policy) as registry:
            assert (await registry.resolve()).digest == digest_of(MANIFEST)
        async with Registry(parse_reference("other.invalid/web:1")) as registry:
            with pytest.raises(RegistryError, match=r"does not let through to other\.invalid:443"):
                await registry.resolve()
        nursery.cancel_scope.cancel()
    assert len(asked) == 2


@pytest.mark.parametrize("status", [404, 501])
async def test_a_registry_that_answers_only_get_is_asked_that_way(status: int) -> None:
    image = make_image(tar_of(("a", b"1")))
    answers = [Answer(status), Answer(body=image.manifest)]
    with answering(lambda path, sent: answers.pop(0)) as port:
        assert await resolve(port) == image.digest


async def test_another_image_than_the_digest_means_is_refused() -> None:
    meant, other = (make_image(tar_of((name, b"1"))) for name in ("meant", "other"))
    with (
        answering(lambda path, sent: Answer(body=other.manifest)) as liar,
        answering(lambda path, sent: Answer(body=meant.manifest)) as honest,
    ):
        name = parse_reference(f"127.0.0.1:{liar}/web@{meant.digest}")
        async with Registry(name) as registry:
            with pytest.raises(RegistryError, match=f"another image: {other.digest}"):
                await registry.resolve()
        name = parse_reference(f"127.0.0.1:{honest}/web@{meant.digest}")
        async with Registry(name, host=f"127.0.0.1:{liar}") as mirror, Registry(name) as registry:
            assert (await resolve_by_first([mirror, registry])).digest == meant.digest
