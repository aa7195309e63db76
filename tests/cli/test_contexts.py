"""Contexts, what a site has to prove before it gets a token, and what only works on its host."""

from __future__ import annotations

import hashlib
import io
import ssl
import sys
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from swarmlet.cli.app import DEFAULT_HOST, App, Failure
from swarmlet.cli.entry import run
from swarmlet.cli.table import COMMANDS, load
from swarmlet.client import contexts
from swarmlet.client.remote import local_socket, transport_for
from swarmlet.client.sync import Client, ClientError
from swarmlet.http.exchange import json_response
from swarmlet.http.listeners import serve_http
from tests.images.registries import make_certificate

#: Nothing listens there, and no test gets as far as to ask.
SHOP = "ssh://root@127.0.0.1:1"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    for name in ("HOST", "CONTEXT", "TOKEN", "CA_FILE", "FINGERPRINT"):
        monkeypatch.delenv(f"SWARMLET_{name}", raising=False)
    return tmp_path / "swarmlet"


@pytest.fixture
def cli(capsys, monkeypatch):
    """Run a line. Return its output, or its complaint if it is to fail."""

    def cli(line, *, fails=False, stdin=""):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
        code, said = run(line.split()), capsys.readouterr()
        assert bool(code) == fails, said
        return said.err if fails else said.out

    return cli


@pytest.fixture
async def site(tmp_path, nursery):
    """An HTTPS server with a self-signed certificate, which notes the requests that it gets."""
    made, requests = make_certificate(tmp_path), []

    async def respond(request):
        requests.append((request.headers, await request.body.read()))
        user, authority = {"Name": "anna"}, made.certificate.read_text()
        return json_response({"User": user, "Certificate": authority})

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate, made.key)
    port = await nursery.start(serve_http, "127.0.0.1", 0, respond, context)
    digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(made.certificate.read_text())).digest()
    url, pin = f"https://127.0.0.1:{port}", digest.hex(":").upper()
    return SimpleNamespace(url=url, pin=pin, ca=made.certificate, requests=requests)


def test_flags_come_before_variables_and_those_before_the_current_context(cli, monkeypatch):
    cli(f"context add shop {SHOP} --no-check")
    cli("context add other /run/other.sock --no-check")
    assert App().host == DEFAULT_HOST
    cli("context use shop")
    assert (App().host, App(context="default").host) == (SHOP, DEFAULT_HOST)
    assert "shop *" in cli("context ls --format {{.Name}}\\t{{.Current}}").replace("\t", " ")
    monkeypatch.setenv("SWARMLET_CONTEXT", "other")
    assert App().host == "/run/other.sock"
    monkeypatch.setenv("SWARMLET_HOST", "/run/variable.sock")
    assert (App().host, App(context="shop").host) == ("/run/variable.sock", SHOP)
    assert App("/run/flag.sock").host == "/run/flag.sock"
    assert "exclude each other" in cli("-H /gone -c shop ps", fails=True)


def test_a_context_that_is_gone_or_damaged_never_means_this_machine(cli, home):
    cli(f"context add shop {SHOP} --no-check")
    cli("context use shop")
    assert "in use" in cli("context rm shop", fails=True)
    assert "already exists" in cli("context add shop /other --no-check", fails=True)
    assert "not a name" in cli("context add ../shop /other --no-check", fails=True)
    (home / "contexts/shop.json").write_text("[]")
    assert "damaged" in cli("ps", fails=True)
    (home / "contexts/shop.json").unlink()
    assert "no context shop" in cli("ps", fails=True)
    assert cli("context use default") == cli("context ls -q") == "default\n"


@pytest.mark.parametrize(
    "host",
    [
        *(
            "ssh://-oProxyCommand=x",
            "ssh://-l@host",
            "ssh://anna:hunter2@host",
            "ssh://",
            "ssh://a b",
        ),
        *(
            "https://",
            "https://anna:hunter2@host",
            "https://host/ui",
            "https://host:x",
            "https://..",
        ),
    ],
)
def test_an_odd_address_is_refused_and_not_repeated(host):
    with pytest.raises(ClientError, match="address") as refused:
        transport_for(host, {})
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize(
    "line",
    [
        *("audit", "cri", "ingress serve", "function serve", "function ls"),
        "function invoke figlet",
        "node add root@127.0.0.1",
        "run -v ./data:/data busybox",
        "create --mount type=bind,source=../data,target=/data busybox",
        "build --build-context more=. .",
        "build --cache-to type=local,dest=cache .",
        "stack diff -c compose.yaml shop",
        "backup schedule --to /mnt/usb --password-file compose.yaml",
    ],
)
def test_what_needs_the_daemons_files_or_machine_is_refused(cli, tmp_path, line):
    (tmp_path / "compose.yaml").write_text("services: {web: {image: x, volumes: ['./a:/a']}}")
    cli(f"context add shop {SHOP} --no-check")
    cli("context use shop")
    assert f"only on the daemon's machine, not via {SHOP}; " in cli(line, fails=True)


@pytest.mark.parametrize("name", ["daemon", "install", "uninstall"])
def test_what_systemd_and_dpkg_run_is_refused_for_a_flag_only(cli, name):
    (command,) = load(COMMANDS[name][0])
    with pytest.raises(Failure, match="only on the daemon's machine"):
        command.check(App(SHOP))
    cli(f"context add shop {SHOP} --no-check")
    cli("context use shop")
    command.check(App())


async def test_no_token_is_sent_to_a_site_that_is_not_trusted(cli, site, tmp_path, monkeypatch):
    (tmp_path / "other").mkdir()
    other, line = make_certificate(tmp_path / "other").certificate, f"-H {site.url} user rm x"
    (tmp_path / "empty").touch()
    assert "SWARMLET_TOKEN" in await trio.to_thread.run_sync(partial(cli, line, fails=True))
    monkeypatch.setenv("SWARMLET_TOKEN", "SWU1-secret")
    for variables, reason in (
        ({}, "is not trusted"),
        ({"CA_FILE": other}, "is not trusted"),
        ({"CA_FILE": "empty"}, "has no certificate"),
        ({"FINGERPRINT": "0" * 64}, "expected fingerprint"),
        ({"FINGERPRINT": "00"}, "64 hexadecimal digits"),
        ({"CA_FILE": other, "FINGERPRINT": site.pin}, "is not trusted"),
        ({"CA_FILE": site.ca, "TOKEN": "a\r\nb: c"}, "copy it again"),
    ):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(f"SWARMLET_{name}", str(value))
            assert reason in await trio.to_thread.run_sync(partial(cli, line, fails=True))
    monkeypatch.setenv("SWARMLET_CA_FILE", str(site.ca))
    by_name = partial(cli, line.replace("127.0.0.1", "localhost"), fails=True)
    assert "mismatch" in await trio.to_thread.run_sync(by_name)
    assert site.requests == []
    await trio.to_thread.run_sync(cli, line)
    assert [headers["authorization"] for headers, _ in site.requests] == ["Bearer SWU1-secret"]


@pytest.mark.parametrize(("name", "kept"), [("127.0.0.1", "CA"), ("localhost", "Fingerprint")])
async def test_a_pin_gives_way_to_the_sites_ca_if_that_covers_the_address(
    cli, site, home, name, kept
):
    url = site.url.replace("127.0.0.1", name)
    line = f"context add shop {url} --token-stdin --fingerprint sha256:{site.pin}"
    await trio.to_thread.run_sync(partial(cli, line, stdin="\ufeffSWU1-secret\r\n"))
    assert contexts.load("shop").keys() == {"Host", "Token", "User", kept}
    assert (home / "contexts/shop.json").stat().st_mode & 0o777 == 0o600
    await trio.to_thread.run_sync(cli, "--context shop user rm x")
    assert {headers["authorization"] for headers, _ in site.requests} == {"Bearer SWU1-secret"}
    assert "secret" not in cli("context ls --format json")


async def test_another_program_gets_the_token_into_each_of_its_requests(site):
    def as_compose():
        transport = transport_for(site.url, {"Token": "SWU1-secret", "Fingerprint": site.pin})
        with local_socket(transport) as path, closing(Client(path)) as client:
            client.get("/one")
            client.post("/two", "x" * 200_000)
            list(client.stream("POST", "/three", pieces=[b"GET / HTTP/1.1\r\n\r\n", b"y" * 99_999]))

    await trio.to_thread.run_sync(as_compose)
    assert [len(body) for _, body in site.requests] == [0, 200_002, 100_017]
    sent = {(headers["host"], headers["authorization"]) for headers, _ in site.requests}
    assert sent == {(site.url.removeprefix("https://"), "Bearer SWU1-secret")}
