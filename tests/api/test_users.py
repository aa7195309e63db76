"""Users, sessions, tokens and invitations, through the gate of a manager that does not lead."""

from __future__ import annotations

import json
import time
from dataclasses import replace

import pytest
import trio

from swarmlet.api.http.call import Route
from swarmlet.api.http.rights import Right
from swarmlet.api.users import credentials, gate, passwords, throttle
from swarmlet.cluster.state import encode_snapshot
from swarmlet.http.exchange import Body, Peer, Upgraded, json_response
from swarmlet.http.upstream import CALLER, Broken, Upstream
from swarmlet.manager import users
from swarmlet.model import Role, Table
from tests.api.fake import H1, H2, H3, NOW
from tests.api.signedin import PASSWORD, Gated

CURRENT, ANNA = "/swarmlet/sessions/current", "/swarmlet/users/anna"


@pytest.fixture
def clock(monkeypatch):
    """The managers' wall clock, which begins at the fake leader's time."""
    now = [NOW]
    monkeypatch.setattr(time, "time", lambda: now[0])
    return now


@pytest.fixture
async def site(api, clock, monkeypatch):
    monkeypatch.setattr(passwords, "MEMORY_KIB", 64)
    monkeypatch.setattr(gate, "RECHECK_SECONDS", 0.01)
    return Gated(api)


@pytest.mark.parametrize(
    "header", ["", "Bearer", "Bearer x", "Basic YTpi", "Bearer SWS1-a:b:c:d", "Bearer \xe4"]
)
async def test_nothing_is_answered_without_a_valid_token(site, header):
    await site.add("anna", "admin")
    for path in ("/_ping", "/services", "/no/such/page", CURRENT):
        headers = (("Authorization", header),) if header else ()
        reply = await site.call("GET", path, headers=headers)
        assert (reply.status, reply.headers["www-authenticate"]) == (401, "Bearer")


async def test_a_session_holds_on_every_manager_until_it_expires_and_writes_nothing(site, clock):
    await site.add("anna", "viewer", PASSWORD)
    index = site.fake.cluster.state.index
    answer = (await site.sign_in(" Anna ")).json
    token = answer.pop("Token")
    assert answer["User"] == {"Name": "anna", "Role": "viewer", "Sites": ""}
    assert site.fake.cluster.state.index == index
    for node in (H1, H2):
        assert (await site.ask(token, "GET", CURRENT, node=node)).json == answer
    _, session, end, mac = token.split(":")
    await site.add("boss", "admin")
    for forged in (f"SWS1-boss:{session}:{end}:{mac}", f"SWS1-anna:{session}:{end}0:{mac}"):
        assert (await site.ask(forged, "GET", CURRENT)).status == 401
    clock[0] += credentials.SESSION_SECONDS
    assert (await site.ask(token, "GET", CURRENT)).status == 401


async def test_wrong_names_and_passwords_are_refused_alike_and_then_slowed_down(site):
    await site.add("anna", "viewer", PASSWORD)
    await site.add("robot", "viewer")
    tries = ("anna", "wrong"), ("nobody", PASSWORD), ("robot", ""), ("", ""), ("anna", "\ud800")
    said = [await site.sign_in(name, password) for name, password in tries]
    assert {reply.status for reply in said} <= {400, 401}
    assert {reply.message for reply in said[:4]} == {"the name or the password is wrong"}
    await site.sign_in("anna", "wrong")
    # What a client puts into the header itself stands before the relay's entry.
    refused = await site.sign_in("anna", address="1.2.3.4, 10.0.0.9")
    assert (refused.status, refused.headers["retry-after"]) == (429, "12")
    assert (await site.sign_in("anna", address="10.0.0.8")).status == 201
    assert (await site.sign_in("anna", "x" * 9000, address="10.0.0.8")).status == 413


def test_many_addresses_cannot_guess_faster_nor_lock_a_known_one_out():
    limits = throttle.Throttle()
    for _ in range(100):  # right passwords cost nothing
        assert limits.attempt("10.0.0.1", "anna", 0) == 0
        limits.succeed("10.0.0.1", "anna")
    waits = [limits.attempt(f"10.1.{n // 250}.{n % 250}", "anna", 0) for n in range(100)]
    assert waits.count(0) == throttle.NAME_BURST
    assert limits.attempt("10.0.0.1", "anna", 0) == 0
    for number in range(throttle.ENTRIES_MAX + 10):
        limits.attempt(f"10.2.{number // 250}.{number % 250}", f"name{number}", 0)
    assert limits.attempt("10.3.0.1", "anna", 0) == throttle.NAME_SECONDS
    assert limits.attempt("10.3.0.1", "anna", throttle.NAME_SECONDS) == 0
    one_host = [limits.attempt(f"2001:db8::{n}", f"other{n}", 100) for n in range(10)]
    assert one_host.count(0) == throttle.ADDRESS_BURST


async def test_a_crowd_of_passwords_is_hashed_one_by_one_or_refused(site):
    statuses = []

    async def try_one(number):
        statuses.append((await site.sign_in(f"u{number}", address=f"10.1.0.{number}")).status)

    await passwords.hash_password("")
    async with trio.open_nursery() as nursery, passwords._limiter.get():
        for number in range(passwords.WAITING_MAX + 5):
            nursery.start_soon(try_one, number)
        await trio.testing.wait_all_tasks_blocked()
        assert statuses == [429] * 5
    assert statuses[5:] == [401] * passwords.WAITING_MAX


ENDINGS = {
    "sign-out": lambda site, token: site.ask(token, "DELETE", CURRENT, node=H1),
    "password": lambda site, _: site.root.call("POST", f"{ANNA}/password", {"Password": "x" * 8}),
    "removal": lambda site, _: site.root.call("DELETE", ANNA),
    "lower role": lambda site, _: site.root.call("POST", f"{ANNA}/update", {"Role": "viewer"}),
}


@pytest.mark.parametrize("ending", ENDINGS)
async def test_open_streams_and_unsent_bodies_end_with_their_session(site, ending):
    async def terminal(call):
        return Upgraded(lambda stream: trio.Event().wait())

    site.fake.more_routes = (Route("POST", "/terminal", terminal, Right.NODE),)
    site.fake.routers.clear()
    site = Gated(site.root)
    await site.add("anna", "admin", PASSWORD)
    token = await site.session("anna")
    headers = (("Authorization", f"Bearer {token}"),)
    events, shell = Upstream(site.connect(H2)), Upstream(site.connect(H2))
    assert (await events.request("GET", "/events", headers=headers)).status == 200
    assert (await shell.request("POST", "/terminal", headers=headers, upgrade=True)).is_upgraded
    pieces = [b"", b'"mallory", "Role": "admin"}', b'{"Name": ']

    async def receive():
        if len(pieces) == 2:
            await trio.testing.wait_all_tasks_blocked()
            assert (await ENDINGS[ending](site, token)).status == 204
        return pieces.pop()

    slow = Upstream(site.connect(H2))
    late = await slow.request("POST", "/swarmlet/users", headers=headers, body=Body(receive))
    assert late.status == 401
    with pytest.raises(Broken):
        await events.receive()
    assert await shell.raw().receive_some() == b""
    after = await site.ask(token, "GET", "/swarmlet/users")
    assert after.status == (403 if ending == "lower role" else 401)


async def test_sign_in_status_and_sign_out_work_without_a_leader(site, monkeypatch):
    monkeypatch.setattr(gate, "SIGN_OUT_SECONDS", 0.01)
    await site.add("anna", "viewer", PASSWORD)
    follower = site.fake.nodes[H2]
    before, site.fake.unreachable = follower.status, {H1}
    follower.status = replace(before, leader=None, error="no quorum")
    token, other = await site.session("anna"), await site.session("anna")
    assert (await site.ask(token, "GET", "/swarmlet/status")).json["Source"] == "local"
    out = await site.ask(token, "DELETE", CURRENT)
    assert (out.status, "when there is a leader" in out.headers["warning"]) == (204, True)
    assert (await site.ask(token, "GET", CURRENT)).status == 401
    follower.status, site.fake.unreachable = before, set()
    while (await site.ask(token, "GET", CURRENT, node=H1)).status != 401:  # noqa: ASYNC110
        await trio.sleep(0.05)
    assert (await site.ask(other, "GET", CURRENT, node=H1)).status == 200


async def test_too_many_sign_outs_end_all_sessions_rather_than_revive_one(site, monkeypatch):
    monkeypatch.setattr(users, "SIGNED_OUT_MAX", 2)
    await site.add("anna", "viewer", PASSWORD)
    tokens = [await site.session("anna") for _ in range(4)]
    for token in tokens[:3]:
        assert (await site.ask(token, "DELETE", CURRENT)).status == 204
    assert [(await site.ask(token, "GET", CURRENT)).status for token in tokens] == [401] * 4


async def test_users_look_after_their_own_password_and_tokens_and_nobody_elses(site, clock):
    token = await site.add("anna", "viewer", PASSWORD)
    await site.add("boss", "admin", PASSWORD)
    new = {"Password": "battery staple"}
    assert (await site.ask(token, "POST", "/swarmlet/users/boss/password", new)).status == 403
    assert (await site.ask(token, "POST", f"{ANNA}/update", {"Role": "admin"})).status == 403
    wrong = await site.ask(token, "POST", f"{ANNA}/password", new)
    assert (wrong.status, wrong.message) == (403, "the current password is wrong")
    new["CurrentPassword"] = PASSWORD
    assert (await site.ask(token, "POST", f"{ANNA}/password", new)).status == 204
    assert (await site.sign_in("anna")).status == 401
    session = await site.session("anna", "battery staple")
    made = await site.ask(session, "POST", f"{ANNA}/tokens", {"Name": "ci", "TTL": 60 * 10**9})
    assert (await site.ask(made.json["Token"], "GET", "/nodes")).status == 200
    stored = b"".join(encode_snapshot(site.fake.cluster.state))
    assert not any(text.encode() in stored for text in (token, made.json["Token"], "staple"))
    listed = (await site.ask(session, "GET", f"{ANNA}/tokens")).json
    assert [sorted(row) for row in listed] == [["CreatedAt", "ExpiresAt", "Name"]] * 2
    assert (await site.ask(session, "DELETE", f"{ANNA}/tokens/laptop")).status == 204
    clock[0] += 60
    for ended in (token, made.json["Token"]):
        assert (await site.ask(ended, "GET", "/nodes")).status == 401
    guesses = [await site.ask(session, "POST", f"{ANNA}/password", new) for _ in range(6)]
    assert guesses[-1].status == 429


async def test_an_invitation_makes_one_user_and_ends_with_the_admin_who_made_it(site):
    async def accept(token, name, password=PASSWORD):
        document = {"Token": token, "Name": name, "Password": password}
        return await site.call("POST", "/swarmlet/invitations/accept", document, node=H2)

    first = (await site.root.call("POST", "/swarmlet/invitations", {"Role": "admin"})).json["Token"]
    assert (await accept("SWI1-guess", "anna")).status == 403
    assert (await accept(first, "anna", "")).status == 400
    assert (await accept(first, "Anna Lee")).status == 400
    session = (await accept(first, "anna")).json["Token"]
    assert (await site.ask(session, "GET", CURRENT)).json["User"]["Role"] == "admin"
    assert (await accept(first, "other")).status == 403
    second = (await site.ask(session, "POST", "/swarmlet/invitations", {})).json["Token"]
    assert (await accept(second, "anna")).status == 409
    assert "last admin" in (await site.ask(session, "DELETE", ANNA)).message
    assert (await site.root.call("DELETE", ANNA)).status == 204
    assert (await accept(second, "other")).status == 403
    for _ in range(users.INVITATIONS_MAX + 3):
        await site.root.call("POST", "/swarmlet/invitations", {})
    assert len(site.fake.cluster.state.rows(Table.INVITATION)) == users.INVITATIONS_MAX


async def test_the_caller_reaches_the_leader_without_its_token_and_cannot_be_forged(site):
    async def who(call):
        caller = call.request.caller
        return json_response([caller and caller.name, "authorization" in call.request.headers])

    site.fake.more_routes = (Route("GET", "/who", who, Right.READ),)
    site.fake.routers.clear()
    site = Gated(site.root)
    admin, viewer = await site.add("anna", "admin"), await site.add("vera", "viewer")
    forged = ((CALLER, json.dumps(["boss", "admin", "session", ""])),)
    for node in (H1, H2):
        said = await site.ask(admin, "GET", "/who", node=node, headers=forged)
        assert said.json == ["anna", False]
        assert (await site.ask(viewer, "GET", "/who", node=node, headers=forged)).status == 403
    for asked in ({"node": H2}, {"node": H3}, {"peer": Peer(H3, Role.WORKER)}):
        assert (await site.root.call("GET", "/who", headers=forged, **asked)).json[0] is None
