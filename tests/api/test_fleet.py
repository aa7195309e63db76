"""The hub's process with the API of a fake cluster, and sites that dial it over loopback."""

import base64
import io
import json
import socket
import tarfile
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from swarmlet.addons.fleet import greeting, hub
from swarmlet.addons.fleet.multiplexer import Multiplexer
from swarmlet.addons.fleet.orders import Orders
from swarmlet.addons.fleet.project import Project
from swarmlet.client.sync import Refused, target_of
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.http.exchange import Response
from swarmlet.http.serving import contained, serve_stream
from swarmlet.identity import fleetca
from swarmlet.model.fleet import CONDITIONS_MAX, FOLDER, parse_token, sign_expiry
from swarmlet.streams.splice import splice_equals
from tests.api.fake import H1, H2
from tests.api.signedin import Gated
from tests.api.test_upgrade import DATA, DIGEST, PACKAGE
from tests.lab import eventually

PATH = "/swarmlet/fleet"
WELL = {"Verdict": "well", "Version": "1.0.0", "Nodes": 1, "ReadyNodes": 1}


class Fleet:
    def __init__(self, api, nursery):
        self.api, self.nursery = api, nursery

    async def ask(self, method, path, document=None, **query):
        reply = await self.api.call(method, target_of(path, query), document)
        if reply.status >= 400:
            raise Refused(reply.status, reply.message)
        return reply.json if reply.text else None

    async def token(self, **fields):
        return parse_token((await self.ask("POST", f"{PATH}/token", fields))["Token"])

    async def join(self, name, token=None, **fields):
        """Return what dials as that site."""
        token, (request, key) = token or await self.token(), fleetca.new_request("any")
        asked = {"Token": token.text(), "Name": name, "Request": base64.b64encode(request).decode()}
        dialer = partial(greeting.Dialer, token.addresses, token.fingerprint)
        stream, answer = await dialer().greet({"Action": "join", **asked, **fields})
        await stream.aclose()
        return dialer(answer["Certificate"] + key)

    async def leave(self, dialer):
        stream, _ = await dialer.greet({"Action": "leave"})
        await stream.aclose()

    async def link(self, dialer, report=WELL, respond=None):
        """Return an event that is set when the link has ended."""
        stream, _ = await dialer.greet({"Action": "link"})
        ended = trio.Event()

        def accept(channel, headers):
            if headers[":path"] == "/reports":
                self.nursery.start_soon(greeting.send, channel, report)
            elif headers[":path"] == "/api":
                self.nursery.start_soon(serve_stream, channel, partial(respond, headers["caller"]))

        async def run():
            with stream.transport_stream.socket:
                await Multiplexer(stream, accept).run()
            ended.set()

        self.nursery.start_soon(run)
        return ended

    async def wait_for(self, **wanted):
        async def look():
            return {one["Name"]: one["Verdict"] for one in await self.ask("GET", f"{PATH}/sites")}

        await eventually(look, until=lambda found: found == wanted)


@pytest.fixture
async def fleet(api, nursery, tmp_path_factory):
    cluster, folder = api.fake.cluster, tmp_path_factory.mktemp("run")
    draft = Draft(cluster.state)
    draft.put(replace(cluster.state.cluster, level=SCHEMA))
    cluster.commit(draft)
    (folder / FOLDER).mkdir()
    api.fake.nodes[H1].supervisor.run_dir = folder
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    fleet = Fleet(api, nursery)
    await fleet.ask("POST", f"{PATH}/init", {"Addresses": [address], "Listen": address})
    process = hub.Hub(fleet, await fleet.ask("GET", f"{PATH}/credentials"))
    nursery.start_soon(process.run, folder / FOLDER)
    assert (await fleet.ask("GET", PATH))["Error"] == ""
    return fleet


async def test_only_a_valid_token_admits_a_site_and_only_to_its_hub(fleet):
    old, token = await fleet.token(), await fleet.token(Rotate=True)
    key = fleet.api.fake.cluster.state.rows("fleet")["fleet"].token_key
    for given, name, fields, said in (
        (old, "a", {}, "revoked"),
        (replace(token, expires_at=token.expires_at + 1), "a", {}, "not this hub's"),
        (replace(token, expires_at=1, signature=sign_expiry(key, 1)), "a", {}, "has expired"),
        (token, "../a", {}, "not a valid name"),
        (token, "a", {"Labels": {"a": "\x1b[2J"}}, "Labels"),
        (token, "a", {"Request": "AAAA"}, "Request"),
    ):
        with pytest.raises(greeting.Rejected, match=said):
            await fleet.join(name, given, **fields)
    with pytest.raises(greeting.Unreached, match="another certificate"):
        await fleet.join("a", replace(token, fingerprint="0" * 64))
    for action in "link", "leave":
        with pytest.raises(greeting.Rejected, match="does not know this site"):
            await greeting.Dialer(token.addresses, token.fingerprint).greet({"Action": action})
    await fleet.wait_for()
    await fleet.join("a")
    with pytest.raises(greeting.Rejected, match="is taken"):
        await fleet.join("a")
    assert "PRIVATE" not in repr(fleet.api.fake.cluster.state)


async def test_a_removed_site_is_out_also_when_its_name_is_used_again(fleet):
    dialer = await fleet.join("a")
    ended = await fleet.link(dialer)
    await fleet.wait_for(a="well")
    await fleet.ask("DELETE", f"{PATH}/sites/a")
    await ended.wait()
    await fleet.join("a")
    with pytest.raises(greeting.Rejected, match="removed"):
        await fleet.link(dialer)
    await fleet.wait_for(a="silent")


async def test_removing_a_site_revokes_all_tokens_and_leaving_none(fleet):
    plain, limited = await fleet.token(), await fleet.token(Uses=9)
    await fleet.join("a", plain)
    await fleet.leave(await fleet.join("b", limited, Labels={"ring": "1"}))
    await fleet.join("b", plain, Labels={"ring": "1"})
    await fleet.ask("DELETE", f"{PATH}/sites/a")
    for token in plain, limited:
        with pytest.raises(greeting.Rejected, match="revoked"):
            await fleet.join("a", token)
    await fleet.join("a")
    entries = (await fleet.ask("GET", "/swarmlet/history"))[::-1]
    by_sites = [one for one in entries if one["By"]["Via"] == "site"]
    assert [(one["By"]["Name"], one["Action"], one["Name"]) for one in by_sites] == [
        (name, action, name)
        for name, action in map(str.split, ("a join", "b join", "b leave", "b join", "a join"))
    ]
    assert by_sites[3]["Differences"] == [{"Field": "Labels.ring", "Old": "", "New": "1"}]


async def test_a_token_fixes_the_name_the_labels_and_the_number_of_uses(fleet):
    named = await fleet.token(Name="a", Labels={"region": "north"})
    for name, labels in ("b", {}), ("a", {"region": "south"}), ("a", {"ring": "1"}):
        with pytest.raises(greeting.Rejected, match="leave out"):
            await fleet.join(name, named, Labels=labels)
    with pytest.raises(greeting.Rejected, match="not this hub's"):
        await fleet.join("a", replace(named, expires_at=named.expires_at + 1))
    with pytest.raises(greeting.Rejected, match="give --name"):
        await fleet.join("")
    await fleet.join("", named)
    assert (await fleet.ask("GET", f"{PATH}/sites/a"))["Labels"] == {"region": "north"}

    twice, refusals = await fleet.token(Uses=2), []

    async def join(name):
        try:
            await fleet.join(name, twice, Labels={"own": "1"})
        except greeting.Rejected as exc:
            refusals.append(str(exc))

    await join("a")  # a refusal is not a use
    async with trio.open_nursery() as nursery:
        for name in "bcde":
            nursery.start_soon(join, name)
    assert ["as often as it allows" in text for text in refusals] == [False, True, True]
    assert len(await fleet.ask("GET", f"{PATH}/sites")) == 3
    await fleet.token(Name="z")
    stored = fleet.api.fake.cluster.state.rows("fleet_token").values()
    assert sorted(row.site for row in stored) == ["a", "z"]
    assert repr(named.signature) not in repr(stored)


async def test_a_link_carries_only_the_share_of_its_site(fleet):
    compose = "{services: {w: {image: a}}, secrets: {k: {file: '${SWARMLET_SITE}.key'}}}"
    files = {"compose.yaml": compose, "/a.key": "of a", "/b.key": "of b"}
    dialer, messages = await fleet.join("a"), []
    for stack, project in (
        ("shop", Project(stack="shop", directory="/", files=files).pack()),
        ("odd", "x"),
    ):
        await fleet.ask("POST", f"{PATH}/stacks/{stack}", {"Project": project})

    async def serve(channel):
        await greeting.send(channel, WELL)
        with contained():
            while True:
                messages.append((await greeting.receive(channel))["Orders"])

    def accept(channel, headers):
        if headers[":path"] == "/reports":
            fleet.nursery.start_soon(serve, channel)

    stream, _ = await dialer.greet({"Action": "link"})
    async with stream, trio.open_nursery() as nursery:
        nursery.start_soon(Multiplexer(stream, accept).run)
        await eventually(lambda: messages and len(messages[-1]) == 2)
        nursery.cancel_scope.cancel()
    shop, odd = (Project.unpack(messages[-1][name]["Project"]) for name in ("shop", "odd"))
    assert shop.files == {"compose.yaml": compose, "/a.key": "of a"}
    assert "cannot read its files" in odd.fault


async def test_a_manager_that_is_cut_off_does_not_speak_for_a_site_with_a_leader(fleet):
    dialer = await fleet.join("a")
    cut_off = {"Verdict": "critical", "Conditions": [{"ID": "no-leader", "Severity": "critical"}]}
    first = await fleet.link(dialer, cut_off)
    await fleet.wait_for(a="critical")
    await fleet.link(dialer)
    for _ in range(hub.LINKS_MAX - 1):
        await fleet.link(dialer, cut_off)
    await first.wait()
    await fleet.wait_for(a="well")


async def test_reports_are_bounded_become_conditions_and_are_not_stored(fleet):
    loud = {"ID": "x", "Severity": "critical", "Summary": "\x1b[2J" + "x" * 500}
    dialers = {name: await fleet.join(name) for name in ("good", "loud", "odd")}
    index = fleet.api.fake.cluster.state.index
    await fleet.link(dialers["good"])
    await fleet.link(dialers["loud"], {"Verdict": "critical", "Conditions": [loud] * 50})
    await (await fleet.link(dialers["odd"], {"Verdict": ["well"]})).wait()
    await fleet.wait_for(good="well", loud="critical", odd="silent")
    first, *_ = await fleet.ask("GET", f"{PATH}/sites")
    assert (first["Name"], len(first["Conditions"])) == ("loud", CONDITIONS_MAX)
    assert first["Conditions"][0]["Summary"] == " [2J" + "x" * 195 + "…"
    found = {one["ID"] for one in (await fleet.ask("GET", "/swarmlet/status"))["Conditions"]}
    assert {one for one in found if "site" in one} == {"site-unwell/loud/x", "site-silent/odd"}
    assert fleet.api.fake.cluster.state.index == index


async def test_a_site_gets_the_role_but_no_token_and_sets_no_header_of_the_hub(fleet):
    seen = SimpleNamespace()

    async def respond(caller, request):
        seen.caller, seen.request, seen.body = caller, request, await request.body.read()
        return Response(200, b"<p>", (("Content-Type", "text/html"), ("Set-Cookie", "a=b")))

    await fleet.link(await fleet.join("a"), respond=respond)
    await fleet.join("b")
    await fleet.wait_for(a="well", b="silent")
    gated, prefix = Gated(fleet.api), f"{PATH}/sites/a/api"
    token = await gated.add("vera", "viewer")
    reply = await gated.ask(token, "POST", f"{prefix}/v1.50/x%2Fy?z=1", {"A": 1}, node=H2)
    assert (reply.status, reply.text, seen.body) == (200, b"<p>", b'{"A": 1}')
    assert (seen.caller, seen.request.target) == ('["vera","viewer"]', "/v1.50/x%2Fy?z=1")
    assert token not in repr(seen.request.headers)
    assert "a=b" not in repr(reply.headers)
    assert (await gated.ask(token, "GET", f"{PATH}/sites/b/api/info")).status == 502
    assert (await gated.ask(token, "GET", f"{PATH}/sites/c/api/info")).status == 404
    for method, path in ("GET", "credentials"), ("POST", "token"), ("DELETE", "sites/a"):
        assert (await gated.ask(token, method, f"{PATH}/{path}")).status == 403


async def test_a_site_dials_through_a_proxy(fleet, monkeypatch):
    token, heads = await fleet.token(), []

    async def proxy(client):
        heads.append(bytes(await client.receive_some()))
        host, port = token.addresses[0].split(":")
        async with await trio.open_tcp_stream(host, int(port)) as server:
            await client.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
            with contained():
                await splice_equals(client, server)

    (listener,) = await fleet.nursery.start(partial(trio.serve_tcp, proxy, 0, host="127.0.0.1"))
    monkeypatch.setenv("HTTPS_PROXY", f"http://a:b@127.0.0.1:{listener.socket.getsockname()[1]}")
    for name in "NO_PROXY", "no_proxy":
        monkeypatch.delenv(name, raising=False)
    await fleet.link(await fleet.join("a", replace(token, addresses=("hub.test:443",))))
    await fleet.wait_for(a="well")
    assert [head.split()[:2] for head in heads] == [[b"CONNECT", b"hub.test:443"]] * 2


async def test_wrong_input_is_named_and_a_token_is_never_quoted(fleet):
    token = (await fleet.token()).text()
    for path, body, said in (
        ("init", {"Addresses": ["https://hq"]}, "is not HOST or HOST:PORT"),
        ("init", {"Addresses": ["hq..example"]}, "is not HOST or HOST:PORT"),
        ("init", {"Addresses": []}, "give 1 to 8"),
        ("token", {"TTL": 1}, "from 1 second"),
        ("join", {"Token": token[:-3], "Name": "a"}, "incomplete or mistyped"),
        ("join", {"Token": "SWL1-abc", "Name": "a"}, "not a token of a fleet"),
        ("join", {"Token": f"\ufeff{token}\r\n", "Name": "a"}, "already the hub"),
        ("access", {"ViewOnly": True}, "not a site"),
    ):
        with pytest.raises(Refused, match=said) as refusal:
            await fleet.ask("POST", f"{PATH}/{path}", body)
        assert token[20:40] not in str(refusal.value)


async def test_a_site_gets_only_its_own_variables_and_the_blobs_of_its_own_images(fleet):
    store, blobs = fleet.api.fake.nodes[H1].images, {}
    for name in "ab":
        await fleet.join(name)
        await fleet.ask(
            "POST", f"{PATH}/sites/{name}/variables", {"Add": {"KEY": f"s3cret-{name}"}}
        )
        await store.import_rootfs(archive_of(name), reference=f"{name}:1")
        blobs[name] = store.resolve(f"{name}:1").content[-1]
    await fleet.link(await fleet.join("c"))
    await fleet.wait_for(a="silent", b="silent", c="well")
    body = {"Project": "x", "Images": ["a:1"], "Selector": {"name": "a"}}
    await fleet.ask("POST", f"{PATH}/stacks/shop", body)

    async def fetch(site, image, offset=0):
        path = f"{PATH}/sites/{site}/blobs/{blobs[image].digest}?offset={offset}"
        return await fleet.api.call("GET", path)

    assert (await fetch("a", "a")).status == 404, "its wave has not begun"
    cluster = fleet.api.fake.cluster
    draft = Draft(cluster.state)
    draft.put(replace(cluster.state.rows("rollout")["shop"], admitted=("a",)))
    cluster.commit(draft)
    line, _, rest = (await fetch("a", "a", 10)).text.partition(b"\n")
    assert (json.loads(line), len(rest)) == ([blobs["a"].size, 10], blobs["a"].size - 10)
    assert [(await fetch(*one)).status for one in ("ab", "ba", "ca", "xa")] == [404] * 4

    orders = Orders(fleet)
    await orders.load()
    report = {"ViewOnly": False, "Stacks": {}, "TakesSettings": True}
    assert orders.message_for("a", report)["Variables"] == {"KEY": "s3cret-a"}
    assert not any(orders.message_for("b", report).values())
    assert orders.message_for("a", report | {"ViewOnly": True}) is None
    gated = Gated(fleet.api)
    token = await gated.add("otto", "operator")
    assert (await gated.ask(token, "GET", f"{PATH}/orders")).status == 403
    for path in f"{PATH}/sites", f"{PATH}/stacks", "/swarmlet/history":
        assert "s3cret" not in repr(await fleet.ask("GET", path))


async def test_a_package_goes_only_to_admitted_sites_that_do_not_run_a_newer_version(fleet):
    for name, version in ("a", "10.0"), ("b", "1.0"), ("c", "1.0"):
        await fleet.link(await fleet.join(name), WELL | {"Version": version})
    await fleet.wait_for(a="well", b="well", c="well")
    start, body = partial(fleet.ask, "POST", f"{PATH}/upgrade"), {"Packages": [PACKAGE]}
    plan = await fleet.ask("POST", f"{PATH}/upgrade/plan", body)
    assert (plan["Waves"], plan["Ahead"]) == ([["b"], [], ["c"]], ["a"])
    upload = f"{PATH}/upgrade/packages/{DIGEST}?size={len(DATA)}"
    for wrong in DATA[::-1], DATA[:9]:
        assert 400 <= (await fleet.api.call("PUT", upload, body=wrong)).status < 600
    with pytest.raises(Refused, match="has not been uploaded"):
        await start(body)
    assert (await fleet.api.call("PUT", upload, body=DATA)).status == 200
    with pytest.raises(Refused, match="does not have 9 bytes"):
        await start({"Packages": [PACKAGE | {"Size": 9}]})
    with pytest.raises(Refused, match="is that of `swarmlet fleet upgrade`"):
        await fleet.ask("POST", f"{PATH}/stacks/swarmlet", {"Project": "x"})
    assert await start(body) == {"Revision": 1}

    async def states():
        rollout = await fleet.ask("GET", f"{PATH}/stacks/swarmlet")
        return [site["State"] for site in rollout["Sites"]]

    await eventually(states, until=lambda found: found == ["ahead", "deploying", "waiting"])
    replies = [await fleet.api.call("GET", f"{PATH}/sites/{one}/blobs/{DIGEST}") for one in "abc"]
    assert [reply.status for reply in replies] == [404, 200, 404]
    assert replies[1].text.partition(b"\n")[2] == DATA
    with pytest.raises(Refused, match="takes no orders"):
        await fleet.ask("POST", f"{PATH}/upgrade/order", {"ID": "1.1.0", "Request": body})


async def archive_of(name):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        archive.addfile(tarfile.TarInfo(name))
    yield file.getvalue()
