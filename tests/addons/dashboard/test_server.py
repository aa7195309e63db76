"""The dashboard's port over real sockets, in front of a daemon that tells what it was asked."""

from __future__ import annotations

import gzip
import json
import re
import ssl
from functools import partial

import pytest
import trio

from swarmlet.addons.dashboard import server, stacks
from swarmlet.files.tlskeys import load_site
from swarmlet.http.exchange import Body, Response, Streamed, Upgraded, error_response, json_response
from swarmlet.http.listeners import serve_unix
from swarmlet.http.upstream import Upstream
from swarmlet.streams.tls import TlsStream
from tests.addons.ingress.pairs import pair

HOST = "swarm.example.com:9443"


class Site:
    def __init__(self):
        self.port, self.asked, self.stream_ended = 0, [], trio.Event()

    async def daemon(self, request):
        self.asked.append(request)
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        match request.path:
            case "/swarmlet/sessions":
                name = (await request.body.json())["Name"]
                return json_response({"Token": f"token-of-{name}", "User": {"Name": name}}, 201)
            case _ if not token:
                return error_response(401, "sign in")
            case "/swarmlet/sessions/current":
                return json_response({"User": {"Role": token.removeprefix("token-of-")}})
            case "/echo":

                async def echo(send):
                    async for piece in request.body.pieces():
                        await send(piece)

                return Streamed(200, echo, reads_body=True)
            case "/events":

                async def events(send):
                    try:
                        await send(b"first\n")
                        await trio.sleep_forever()
                    finally:
                        self.stream_ended.set()

                return Streamed(200, events)
            case "/attach":

                async def reverse(raw):
                    await raw.send_all(b"".join([piece async for piece in raw])[::-1])

                return Upgraded(reverse, protocol=request.headers["upgrade"])
            case "/page":
                return Response(200, b"<script>", (("Content-Type", "text/html"),))
        return json_response([token] * 500)

    async def connect(self, *, has_tls=True):
        stream = await trio.open_tcp_stream("127.0.0.1", self.port)
        if not has_tls:
            return Upstream(stream)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        secured = TlsStream(stream, context, server_side=False)
        await secured.do_handshake()
        return Upstream(secured)

    async def call(self, method, target, headers=None, document=None, *, has_tls=True):
        """Return the status, the headers by their names in lower case, and the body."""
        client = await self.connect(has_tls=has_tls)
        body = None if document is None else Body.of(json.dumps(document).encode())
        sent = tuple((headers or {}).items())
        head = await client.request(method, target, headers=sent, body=body, host=HOST)
        text = b""
        while piece := await client.receive():
            text += piece
        await client.aclose()
        return head.status, {name.lower(): value for name, value in head.headers}, text

    async def sign_in(self, name="admin"):
        """Return the headers that the page sends from then on."""
        page = {"Swarmlet-Session-Key": ""}
        _, headers, body = await self.call("POST", "/ui/api/session", page, {"Name": name})
        assert "token-of" not in f"{headers}{body}"
        cookie = headers["set-cookie"].partition(";")[0]
        return {"Cookie": f"other=1; {cookie}", "Swarmlet-Session-Key": json.loads(body)["Key"]}


@pytest.fixture
async def site(nursery, tmp_path):
    site, context = Site(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_site(context, b"".join(pair("swarm.example.com")))
    socket = await nursery.start(serve_unix, tmp_path / "users.sock", site.daemon)
    site.port = await nursery.start(server.serve, "127.0.0.1", 0, context, str(socket))
    return site


BEARER = {"Authorization": "Bearer mine"}


async def test_a_session_needs_both_its_cookie_and_its_key(site):
    session = await site.sign_in()
    _, _, body = await site.call("GET", "/nodes", session | {"X-Forwarded-For": "10.0.0.1"})
    assert json.loads(body)[0] == "token-of-admin"
    passed_on = site.asked[-1].headers
    assert passed_on["x-forwarded-for"] == "127.0.0.1"
    assert not {"cookie", "swarmlet-session-key"} & passed_on.keys()
    halves = [{name: value} for name, value in session.items()]
    damaged = [session | {"Swarmlet-Session-Key": key} for key in ("", "zz", "00")]
    for headers in *halves, *damaged:
        assert (await site.call("GET", "/nodes", headers))[0] == 401
    _, headers, _ = await site.call("DELETE", "/ui/api/session", session)
    assert "=; Max-Age=0" in headers["set-cookie"]
    assert (site.asked[-1].method, site.asked[-1].path) == ("DELETE", server.CURRENT_SESSION)


@pytest.mark.parametrize(
    "foreign",
    [
        {"Origin": "https://other.example.com"},
        {"Origin": "https://swarm.example.com"},
        {"Origin": f"http://{HOST}"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "same-site"},
    ],
)
async def test_requests_of_other_origins_never_reach_the_daemon(site, foreign):
    session = await site.sign_in()
    socket = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Key": "a"}
    site.asked.clear()
    for method, target, more in (
        ("POST", "/services/web/update", session),
        ("POST", "/ui/api/session", session),
        ("POST", "/swarmlet/sessions", {}),
        ("GET", "/exec/ab/start", session | socket),
    ):
        assert (await site.call(method, target, more | foreign))[0] == 403
    assert site.asked == []
    assert (await site.call("GET", "/nodes", session | {"Origin": f"https://{HOST}"}))[0] == 200


async def test_every_view_is_the_one_page_with_a_strict_policy(site):
    _, headers, page = await site.call("GET", "/ui/services/web/logs")
    policy = headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert re.findall(rb'nonce="(.+?)"', page) == re.findall(rb"'nonce-(.+?)'", policy.encode())
    first_view = len(page)
    for target in re.findall(r'"(/ui/assets/[^"]+)"', page.decode()):
        status, headers, body = await site.call("GET", target, {"Accept-Encoding": "gzip, br"})
        assert (status, gzip.decompress(body)) == (200, (await site.call("GET", target))[2])
        first_view += len(body)
    assert first_view < 100_000
    for missing in "/ui/assets/0/app.js", f"{target.rpartition('/')[0]}/../__init__.py":
        assert (await site.call("GET", missing))[0] == 404
    assert (await site.call("GET", "/"))[1]["location"] == "/ui/"
    assert site.asked == []


async def test_an_answer_of_the_api_cannot_act_as_a_page(site):
    _, headers, _ = await site.call("GET", "/page", BEARER)
    assert "sandbox" in headers["content-security-policy"]
    assert (headers["x-content-type-options"], headers["cache-control"]) == ("nosniff", "no-store")


async def test_only_the_page_gets_its_json_compressed(site):
    accepts = {"Accept-Encoding": "gzip"}
    _, _, body = await site.call("GET", "/tasks", await site.sign_in() | accepts)
    assert len(json.loads(gzip.decompress(body))) == 500
    assert len(json.loads((await site.call("GET", "/tasks", BEARER | accepts))[2])) == 500


async def test_plain_http_leads_a_browser_to_https_and_tells_a_program(site):
    status, headers, _ = await site.call("GET", "/ui/nodes", has_tls=False)
    assert (status, headers["location"]) == (307, f"https://{HOST}/ui/nodes")
    assert (await site.call("GET", "/nodes", BEARER, has_tls=False))[0] == 400
    assert site.asked == []


async def test_an_upload_is_answered_while_it_is_sent(site, nursery):
    """It is larger than all buffers on its way, so one direction at a time would hang."""
    client, pieces = await site.connect(), [bytes([n]) * (1 << 20) for n in range(24)]
    unsent = iter(pieces)

    async def receive():
        return next(unsent, b"")

    framing = {"upgrade": False, "host": HOST, "length": None, "headers": (*BEARER.items(),)}
    nursery.start_soon(partial(client.send_request, "POST", "/echo", body=Body(receive), **framing))
    await client.receive_head()
    echoed = bytearray()
    while piece := await client.receive():
        echoed += piece
    assert echoed == b"".join(pieces)
    await client.aclose()


async def test_a_stream_ends_when_its_client_leaves(site):
    client = await site.connect()
    await client.request("GET", "/events", headers=(*BEARER.items(),))
    assert await client.receive() == b"first\n"
    await client.aclose()
    with trio.fail_after(60):
        await site.stream_ended.wait()


@pytest.mark.parametrize("protocol", ["tcp", "h2c"])
async def test_an_upgraded_connection_can_be_closed_in_one_direction(site, protocol):
    client = await site.connect()
    head = await client.request("POST", "/attach", headers=(*BEARER.items(),), upgrade=protocol)
    assert ("upgrade", protocol) in [(name.lower(), value) for name, value in head.headers]
    async with client.raw() as raw:
        await raw.send_all(b"abc")
        await raw.send_eof()
        assert await raw.receive_some() == b"cba"


async def test_only_admins_get_a_process_for_a_stack_and_only_a_few_at_once(site, monkeypatch):
    upload = {"Name": "shop", "Compose": "services: {web: {imagee: x}}"}
    assert (await site.call("POST", "/ui/api/stack", await site.sign_in("operator"), upload))[
        0
    ] == 403
    admin = await site.sign_in()
    _, _, body = await site.call("POST", "/ui/api/stack", admin, upload)
    assert "compose.yaml:1" in json.loads(body.splitlines()[-1])["Error"]
    large = upload | {"Variables": "#" * stacks.UPLOAD_BYTES_MAX}
    assert (await site.call("POST", "/ui/api/stack", admin, large))[0] == 413
    monkeypatch.setattr(stacks, "SECONDS_MAX", 0)
    assert b"was ended after" in (await site.call("POST", "/ui/api/stack", admin, upload))[2]
    monkeypatch.setattr(stacks, "PROCESSES_MAX", 0)
    assert (await site.call("POST", "/ui/api/stack", admin, upload))[0] == 429
