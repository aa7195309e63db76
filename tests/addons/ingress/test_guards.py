"""No spelling of a path gets past a guard, whichever server reads it."""

from __future__ import annotations

import random
import shutil
import socket
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.addons.ingress.readings import STEPS, is_ambiguous
from swarmlet.addons.proxy.feed import Secret
from tests.addons.proxy.sites import OK, request, saying, serving, until
from tests.lab.waiting import eventually
from tests.seeds import IS_LONG, run_seed

STAFF = (Secret("staff", {}, b"ann:one"),)
LOGIN = b"Authorization: Basic " + b64encode(b"ann:one")
ADMIN = "/ {}, /admin {} auth=staff"
WEBHOOK = "/ {} auth=staff, /webhook {}"
STRIPPED = "/app {} strip, /app/admin {} strip auth=staff"


@pytest.mark.parametrize(
    ("routes", "paths", "status"),
    [
        (ADMIN, "//admin /./admin /admin;x/ /%61dmin /\\admin /%2fadmin /admin# /admin%00", 401),
        (ADMIN, "/a/../admin /a%5Cb/../admin/ /a%2fb/../admin /a/..;/admin /a//../admin", 401),
        (ADMIN, "/Admin/ /adm%C4%B1n /admin./ /admin%20 /%2561dmin //host/admin /admin/..", 401),
        (ADMIN, "/ //other;x /administrator /a%2Fb /a/admin /a/../b /A%5Cb /a?/../admin", 200),
        (WEBHOOK, "/webhook /webhook/A%2Fb /webhook//a;b /webhook/a/../b /webhook/a%252Fb", 200),
        (WEBHOOK, "/webhook/https%3A%2F%2Fa.example%2F%2520%5C.%3Fa%23b;v=1//c.", 200),
        (WEBHOOK, "/Webhook /webhook%2Fa /webhook/..%2Fa /webhook/%2e%2e/a /w%65bhook", 401),
        ("/ {} auth=staff, =/health {}, /my%20files {}", "/health /my%20files/a", 200),
        ("/ {} auth=staff, /webhook {} strip", "/webhook /webhook/a", 200),
        ("/ {}, =/admin {} auth=staff", "/admin/ /ADMIN/", 401),
        ("/ {}, /admin {} auth=staff, =/admin {}", "/Admin/", 401),
        ("/ {}, /Admin {} auth=staff", "/admin", 401),
        ("shop.example.com/a {}, *.example.com/A/b {} auth=staff", "/A/b", 401),
        (STRIPPED, "/app%2Fadmin/ /app//admin /app/Admin /app//host/admin", 401),
        ("/app {} strip, /admin {} auth=staff", "/app/admin /app/%2FAdmin/", 401),
        ("/app {} strip, /admin 1 auth=staff", "/app/admin", 200),
        ("/public {}", "/public/../a /public/a%5Cb/../../a /public/%252e%252e/a", 400),
        ("/ 1, /public {}", "/public/../a", 400),
        (ADMIN, "/%" + "25" * 300 + "61", 400),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_a_request_passes_the_guards_of_all_its_readings(
    routes: str, paths: str, status: int
) -> None:
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, routes=routes), secrets=STAFF)
        for path in paths.encode().split():
            assert await site.status(target=path) == status, path
            assert await site.status(LOGIN, target=path) == (400 if status == 400 else 200), path


async def test_the_guards_of_several_routes_add_up() -> None:
    async with serving("ingress", saying(OK)) as site:
        guarded = site.service(2, name="office", routes="/admin {} allow=192.0.2.1")
        site.tell(site.service(1, routes="/ {} auth=staff"), guarded, secrets=STAFF)
        assert await site.status(LOGIN, target=b"/Admin") == 403


@pytest.mark.parametrize("target", [b"/app%2Fx/admin/", b"/%61pp/x/admin/"])
async def test_strip_removes_no_more_than_the_route_has_matched(target: bytes) -> None:
    heard: list[bytes] = []
    async with serving("ingress", saying(OK, heard)) as site:
        site.tell(site.service(1, routes=STRIPPED), secrets=STAFF)
        await site.status(target=target)
    assert heard[0].split()[1] == b"/x/admin/"


SLASHES = ("/",) * 8 + ("//", "%2F", "%2f", "\\", "%5C")
SEGMENTS = "a", "a", "..", "..", "..", ".", "%2e%2E", ".%2e", "..;", "a;b", "", "open"
NAMES = ("admin",) * 4 + ("Admin", "%61dmin", "admin;a", "admin.")
ENDS = ("/", "/", "/index.html", "/index.html", "%2Findex.html", "/.", "/a/../", "/#a", "/?a")


def odd_path(rng: random.Random) -> str:
    segments = *rng.choices(SEGMENTS, k=rng.randrange(5)), rng.choice(NAMES)
    return "/" + "".join(one + rng.choice(SLASHES) for one in segments[:-1]) + segments[-1]


def test_no_step_changes_a_path_that_takes_the_short_cut() -> None:
    rng = random.Random(run_seed())
    for _ in range(3000):
        path = "/" + "".join(rng.choices("//aA.. ;%2e\\#?\0", k=rng.randrange(6)))
        assert is_ambiguous(path) or {step(path) for step in STEPS} == {path}, path


NGINX = Path(__file__).parents[3] / "build/nginx/nginx"
NGINX_CONFIG = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t;
    uwsgi_temp_path t; scgi_temp_path t;
    server { listen 127.0.0.1:PORT; root www; }
}
"""
#: As Node's manual reads a request's URL; and without regard to case, as Express does.
NODE_SERVER = """
require("node:http").createServer((request, response) => {
    try {
        const path = decodeURIComponent(new URL(request.url, "http://h").pathname).toLowerCase();
        const file = require("node:path").join("www", path.replace(/\\/$/, "/index.html"));
        response.end(require("node:fs").readFileSync(file));
    } catch { response.writeHead(404).end(); }
}).listen(PORT, "127.0.0.1");
"""
SERVERS = {
    "nginx": (str(NGINX), "-p", ".", "-c", "nginx.conf", "-e", "stderr"),
    "busybox": ("busybox", "httpd", "-f", "-p", "127.0.0.1:PORT", "-h", "www"),
    "python": (sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", "www", "PORT"),
    "node": ("node", "-e", NODE_SERVER),
}


@pytest.fixture(params=SERVERS)
def server_port(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[int]:
    """A real server on loopback, whose only private page is /admin/index.html."""
    if not shutil.which((command := SERVERS[request.param])[0]):
        pytest.skip(f"{request.param} is missing; scripts/test installs it")
    for folder, text in ("", "public"), ("a", "public"), ("open", "public"), ("admin", "PRIVATE"):
        (tmp_path / "www" / folder).mkdir()
        (tmp_path / "www" / folder / "index.html").write_text(text)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    (tmp_path / "nginx.conf").write_text(NGINX_CONFIG.replace("PORT", port))
    words = [word.replace("PORT", port) for word in command]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(words, cwd=tmp_path, stdout=quiet, stderr=quiet) as process:
        try:
            yield int(port)
        finally:
            process.kill()


async def fetch(port: int, path: str, *lines: bytes) -> bytes:
    with suppress(OSError, trio.BrokenResourceError):
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(request(*lines, target=path.encode()))
            return await until(stream)
    return b""


async def test_no_real_server_shows_a_guarded_page_without_the_login(server_port: int) -> None:
    await eventually(partial(fetch, server_port, "/"), until=lambda page: b"public" in page)
    rng = random.Random(run_seed())
    paths = {odd_path(rng) + rng.choice(ENDS) for _ in range(1500 if IS_LONG else 400)}
    paths |= {f"/open/..{path}" for path in sorted(paths)[::4]}
    private = [path for path in sorted(paths) if b"PRIVATE" in await fetch(server_port, path)]
    assert len(private) > 10, "the server takes many of them for the guarded page"
    layouts = {
        "/ {}, /admin {} auth=staff": ("",),
        "/ {} auth=staff, /open {}": ("",),
        STRIPPED: ("/app", "/app%2F", "/app%2Fa"),
        "/app {} strip, /admin {} auth=staff": ("/app",),
    }
    async with serving("ingress", saying(OK)) as site:
        site.port = server_port
        for routes, prefixes in layouts.items():
            site.tell(site.service(1, routes=routes), secrets=STAFF)
            for path in (prefix + path for prefix in prefixes for path in private):
                page = await fetch(site.front, path)
                assert page.startswith(b"HTTP/1.1 "), (routes, path)
                assert b"PRIVATE" not in page, (routes, path)
            guarded = "/app/admin/admin/" if routes == STRIPPED else "/admin/"
            assert b"PRIVATE" in await fetch(site.front, guarded, LOGIN)
            assert b"public" in await fetch(site.front, f"{prefixes[0]}/open/")
