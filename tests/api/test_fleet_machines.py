"""The hub's process with the API of a fake cluster, and blank machines that dial it."""

import json
import secrets
import tomllib
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio
import yaml

from swarmlet.addons.fleet import greeting, machines
from swarmlet.client.sync import Refused
from swarmlet.fields.errors import SpecError
from swarmlet.files.textfiles import decode
from swarmlet.http.exchange import ApiError, json_response
from swarmlet.model import enrollment
from swarmlet.model.fleet import parse_token
from tests.api.signedin import Gated
from tests.api.test_fleet import PATH, WELL, fleet  # noqa: F401 (a fixture)
from tests.lab import eventually

FILES, MACHINES = f"{PATH}/enrollment-files", f"{PATH}/machines"
FACTS = {"Hostname": "debian", "Version": "1.1.0", "Architecture": "amd64", "Packaged": True}
REPORT = WELL | {"Version": "1.1.0", "TakesSettings": True, "Gateway": "02:00:00:00:00:07"}


class Box:
    """Speaks as a blank machine does."""

    def __init__(self, hub, token, **facts):
        self.fleet, self.token, self.facts = hub, token, FACTS | facts
        self.key, self.approval = secrets.token_hex(32), 0
        self.id = enrollment.id_of(self.key)

    async def greet(self, action="enroll", **more):
        request = {"Action": action, "Key": self.key, "Token": self.token.text(), **more}
        dialer = greeting.Dialer(self.token.addresses, self.token.fingerprint)
        stream, answer = await dialer.greet(request | {"Facts": self.facts})
        self.fleet.streams.append(stream)
        return stream, answer

    async def dial(self):
        self.stream, answer = await self.greet()
        self.code = answer["Code"]
        assert answer == {"Code": self.code}
        return self

    async def say(self, error="", **state):
        message = {"Approval": self.approval, "Error": error}
        await greeting.send(self.stream, message | {"State": {"Facts": self.facts, **state}})
        answer = await greeting.receive(self.stream)
        self.approval = answer["Approval"]
        return answer

    async def order(self, **state):
        return (await eventually(partial(self.say, **state), until=lambda it: "Order" in it))[
            "Order"
        ]

    async def approve(self, **body):
        return await self.fleet.ask("POST", f"{MACHINES}/{self.code}/approve", body)

    async def row(self):
        return await self.fleet.ask("GET", f"{MACHINES}/{self.id}")


@pytest.fixture
async def hub(fleet, monkeypatch):  # noqa: F811
    monkeypatch.setattr(machines, "HOLD_SECONDS", 0.01)
    monkeypatch.setattr(machines, "TURN_SECONDS", 0.0)
    monkeypatch.setattr(machines, "time", SimpleNamespace(time=lambda: 1))  # the fake's is behind
    fleet.streams = []
    yield fleet
    for stream in fleet.streams:
        await trio.aclose_forcefully(stream)


async def provision(hub, **body):
    """Return the token when the hub's process knows it, which it does before any later site."""
    token = enrollment.read_file((await hub.ask("POST", FILES, body))["Text"])
    await hub.leave(await hub.join(f"later-{secrets.token_hex(4)}"))
    return token


async def site_with_api(hub, name="shop", report=REPORT, **answers):
    """Return the calls that it gets, with their callers and bodies."""
    calls = []
    answers = {
        "/swarmlet/installation": {"Running": "1.1.0"},
        "/nodes": [{"Description": {"Hostname": "debian"}}],
        "/nodes/new": {"Status": {"State": "ready"}},
        "/info": {"Swarm": {"RemoteManagers": [{"Addr": "192.168.1.1:7947"}]}},
        "/swarmlet/tokens": {"Token": "of the site"},
    } | answers

    async def respond(caller, request):
        calls.append((request.path, await request.body.read()))
        if isinstance(answer := answers[request.path], ApiError):
            return json_response({"message": str(answer)}, answer.status)
        return json_response(answer)

    await hub.link(await hub.join(name), report, respond)
    await eventually(
        partial(hub.ask, "GET", f"{PATH}/sites/{name}"), until=lambda it: it["Verdict"] == "well"
    )
    return calls


async def test_the_file_grants_only_the_right_to_wait(hub):
    calls = await site_with_api(hub)
    token, cluster = await provision(hub), hub.api.fake.cluster
    index = cluster.state.index
    box = await Box(hub, token, Serial="\x1b[2J" + "7" * 999, Gateway=REPORT["Gateway"]).dial()
    assert await box.say(error="approve me", NodeID="new", Restored=True) == {"Approval": 0}
    [row] = await hub.ask("GET", MACHINES)
    assert (row["Code"], row["State"], row["Suggested"]) == (box.code, "waiting", "shop")
    assert (row["Error"], row["Serial"].isprintable(), len(row["Serial"]) < 80) == ("", True, True)
    with pytest.raises(greeting.Rejected, match="not approved"):
        await box.greet("package", Digest=f"sha256:{'0' * 64}")
    with pytest.raises(greeting.Rejected, match="not this hub's"):
        await hub.join("mine", token)
    for other in replace(token, signature=bytes(16)), await hub.token():
        with pytest.raises(greeting.Rejected, match="revoked"):
            await Box(hub, other).dial()
    assert (cluster.state.index, calls) == (index, [])

    await site_with_api(hub, "twin")  # two sites with one router's address say nothing
    assert (await box.row())["Suggested"] == ""


async def test_revoking_a_file_ends_the_waiting_but_no_approval(hub):
    token = await provision(hub)
    waiting, approved = await Box(hub, token).dial(), await Box(hub, token).dial()
    await approved.approve(NewSite="shop")
    await hub.ask("DELETE", f"{FILES}/{token.id[:8]}")
    assert await hub.ask("GET", FILES) == []

    async def is_cut_off():
        with suppress(trio.BrokenResourceError):
            return not await waiting.say()
        return True

    await eventually(is_cut_off)
    with pytest.raises(greeting.Rejected, match="revoked"):
        await waiting.dial()
    assert "NewSite" in await (await approved.dial()).order()


async def test_a_file_expires(hub, monkeypatch):
    token = await provision(hub, TTL=3600 * 10**9)
    monkeypatch.setattr(machines.time, "time", lambda: token.expires_at - 1)
    await Box(hub, token).dial()
    monkeypatch.setattr(machines.time, "time", lambda: token.expires_at + 1)
    with pytest.raises(greeting.Rejected, match="expired"):
        await Box(hub, token).dial()


@pytest.mark.parametrize("limit", ["WAITING_MAX", "ARRIVALS_BURST"])
async def test_the_machines_of_one_file_are_limited(hub, monkeypatch, limit):
    monkeypatch.setattr(machines, limit, 2)
    monkeypatch.setattr(machines, "ARRIVAL_SECONDS", 3600)
    token, other = await provision(hub), await provision(hub)
    first, _ = await Box(hub, token).dial(), await Box(hub, token).dial()
    with pytest.raises(greeting.Rejected, match="too many"):
        await Box(hub, token).dial()
    await Box(hub, other).dial()
    await first.approve(NewSite="shop")
    await first.order()
    await first.dial()


async def test_a_code_that_two_machines_have_approves_neither(hub, monkeypatch):
    monkeypatch.setattr(enrollment, "_LETTERS", "0" * 32)
    token = await provision(hub)
    one, other = await Box(hub, token).dial(), await Box(hub, token).dial()
    with pytest.raises(Refused, match="several machines have the code 0000"):
        await hub.ask("POST", f"{MACHINES}/oOoO/approve", {"NewSite": "shop"})
    await hub.ask("POST", f"{MACHINES}/{one.id[:12]}/approve", {"NewSite": "shop"})
    assert ((await one.row())["State"], (await other.row())["State"]) == ("approved", "waiting")


async def test_a_new_site_is_admitted_again_until_its_machine_is_done(hub):
    box = await Box(hub, await provision(hub)).dial()
    await box.approve(NewSite="shop", Labels={"region": "north"}, Variables={"KEY": "hunter2"})
    token = parse_token((await box.order())["NewSite"]["Token"])
    lost = await hub.join("another", token, Labels={"ring": "mine"})  # the power fails here
    assert "NewSite" in await box.order(NodeID="a")
    dialer = await hub.join("", token)
    with pytest.raises(greeting.Rejected, match="does not know this site"):
        await hub.link(lost)
    site = await hub.ask("GET", f"{PATH}/sites/shop")
    assert (site["Labels"], site["Variables"]) == ({"region": "north"}, ["KEY"])
    assert "Wait" in await box.order(NodeID="a", InFleet=True)
    await hub.link(dialer)
    await hub.wait_for(shop="well")
    assert await box.order(NodeID="a", InFleet=True) == {"Done": True}
    assert await box.order() == {"Done": True}
    with pytest.raises(greeting.Rejected, match="not this hub's"):
        await hub.join("", token)
    assert (await box.row())["State"] == "done"


async def test_only_an_admin_approves_and_the_history_says_who(hub):
    gated, box = Gated(hub.api), await Box(hub, await provision(hub)).dial()
    otto, anna = await gated.add("otto", "operator"), await gated.add("anna", "admin")
    target, body = (
        f"{MACHINES}/{box.code}/approve",
        {"NewSite": "shop", "Variables": {"A": "hunter2"}},
    )
    assert (await gated.ask(otto, "POST", target, body)).status == 403
    assert (await gated.ask(anna, "POST", target, body)).status == 200
    assert (await gated.ask(otto, "POST", f"{MACHINES}/{box.id}/order", {})).status == 403
    for path in MACHINES, "/swarmlet/history":
        text = (await gated.ask(anna, "GET", path)).text.decode()
        assert (box.code in text, "new site shop" in text, "hunter2" in text) == (True, True, False)


async def test_a_site_that_takes_the_name_first_is_left_alone(hub):
    box = await Box(hub, await provision(hub)).dial()
    await box.approve(NewSite="shop")
    token = parse_token((await box.order())["NewSite"]["Token"])
    await hub.join("shop")
    with pytest.raises(greeting.Rejected, match="is taken"):
        await hub.join("", token)


async def test_a_machine_joins_with_a_token_of_its_site(hub):
    calls = await site_with_api(hub)
    box = await Box(hub, await provision(hub)).dial()
    await box.approve(Into="shop", Role="witness", Labels={"till": "3"})
    assert (await box.order())["Join"] == {
        "Witness": True,
        "Name": f"debian-{box.code.lower()}",
        "RemoteAddrs": ["192.168.1.1:7947"],
        "JoinToken": "of the site",
    }
    asked = json.loads(dict(calls)["/swarmlet/tokens"])
    assert (asked["Role"], asked["Labels"]) == ("manager", {"till": "3"})
    await box.say(error="no manager answers")
    row = await box.row()
    assert (row["State"], row["Error"]) == ("failed", "no manager answers")

    await hub.ask("DELETE", f"{MACHINES}/{box.code}")
    await eventually(box.say, until=lambda answer: answer == {"Approval": 0})
    await box.approve(Into="shop")
    assert await box.order(NodeID="new") == {"Done": True}


async def test_a_replacement_is_checked_by_its_site(hub):
    old = {"Name": "till2", "Role": "manager", "Labels": {"a": "b"}, "Warnings": ["only it has x"]}
    answers = {
        "/swarmlet/nodes/till1/replacement": ApiError(409, "till1 is up"),
        "/swarmlet/nodes/abc/replacement": old,
        "/swarmlet/nodes/till2/replacement": old,
    }
    calls, token = await site_with_api(hub, **answers), await provision(hub)
    box, second = await Box(hub, token).dial(), await Box(hub, token).dial()
    with pytest.raises(Refused, match="site shop: till1 is up"):
        await box.approve(Into="shop", Replace="till1")
    for node, said in ("till1", "till1 is up"), ("till2", "only it has x"):
        made = await hub.ask("POST", FILES, {"Approval": {"Into": "shop", "Replace": node}})
        assert said in made["Warnings"][0]
        await hub.ask("DELETE", f"{FILES}/{made['ID']}")
    assert (await box.approve(Into="shop", Replace="abc"))["Warnings"] == ["only it has x"]
    with pytest.raises(Refused, match="another machine is approved as replacement for till2"):
        await second.approve(Into="shop", Replace="abc")
    assert (await box.order())["Join"]["Replace"] == "till2"
    asked = json.loads(dict(calls)["/swarmlet/tokens"])
    assert (asked["Role"], asked["Labels"]) == ("manager", {"a": "b"})


async def test_approvals_that_cannot_work_are_refused(hub):
    await site_with_api(hub)
    await site_with_api(hub, "old", WELL)
    await site_with_api(hub, "ship", REPORT | {"ViewOnly": True})
    await site_with_api(hub, "newer", **{"/swarmlet/installation": {"Running": "1.2.0"}})
    await hub.join("silent")
    box = await Box(hub, await provision(hub)).dial()

    async def refuses(body, said):
        with pytest.raises(Refused, match=said):
            await box.approve(**body)

    for body, said in (
        ({}, "give one of"),
        ({"Into": "shop", "Restore": "shop"}, "give one of"),
        ({"Into": "nowhere"}, "not found"),
        ({"Into": "silent"}, "not connected"),
        ({"Into": "old"}, "upgrade it first"),
        ({"Into": "ship"}, "only to view"),
        ({"Into": "newer"}, "no package of 1.2.0 for amd64"),
        ({"Into": "shop", "Name": "debian"}, "has a node debian"),
        ({"Into": "shop", "Name": "a b"}, "--name has"),
        ({"Into": "shop", "Replace": "a", "Role": "witness"}, "takes the node's name"),
        ({"Into": "shop", "Variables": {"A": "b"}}, "need --new-site"),
        ({"NewSite": "shop"}, "is taken"),
        ({"NewSite": "Shop!"}, "not a valid name"),
        ({"NewSite": "new", "Role": "witness"}, "need --into"),
        ({"Restore": "silent"}, "shared no backups"),
    ):
        await refuses(body, said)
    access = {"Repository": "s3:example.com/a", "Password": "correct horse", "Swarm": "s"}
    for name in "shop", "silent":
        await hub.ask("PUT", f"{PATH}/sites/{name}/backup-access", {"Access": access})
    await refuses({"Restore": "shop"}, "is connected")
    await box.approve(Restore="silent")
    assert (await box.order())["Restore"]["Password"] == "correct horse"
    await refuses({"NewSite": "new"}, "approved as restored site silent")
    await hub.ask("DELETE", f"{PATH}/sites/silent")
    assert (await box.row())["State"] == "waiting"


async def test_a_file_for_one_machine_approves_only_the_first(hub):
    token = await provision(hub, Approval={"NewSite": "shop"})
    second = await provision(hub, Approval={"Into": "shop"})
    with pytest.raises(Refused, match=f"provision --revoke {token.id[:8]}"):
        await hub.ask("POST", FILES, {"Approval": {"NewSite": "shop"}})
    assert token.expires_at
    early = await Box(hub, second).dial()
    assert await early.order() == {"Wait": "site shop is not there yet"}
    admitted = []

    async def dial(box):
        try:
            admitted.append(await box.dial())
        except greeting.Rejected:
            return

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(dial, Box(hub, token, Serial="the same"))
    [box] = admitted
    assert "NewSite" in await (await box.dial()).order()
    assert await hub.ask("GET", FILES) == []


async def test_the_file_as_people_save_it(hub):
    text = (await hub.ask("POST", FILES, {}))["Text"]
    token = parse_token(tomllib.loads(text)["token"])
    [file] = yaml.safe_load(enrollment.as_cloud_config(text))["write_files"]
    assert file == {"path": "/etc/swarmlet/enroll.toml", "permissions": "0600", "content": text}
    for encoding in "utf-8", "utf-8-sig", "utf-16":
        assert enrollment.read_file(decode(text.replace("\n", "\r\n").encode(encoding))) == token
    for spoilt, said in (text[:-9], "line 3"), ("", "missing"), (text[:-9] + '"', "incomplete"):
        with pytest.raises(SpecError, match=said):
            enrollment.read_file(spoilt)
