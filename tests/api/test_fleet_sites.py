"""What a hub shows and remembers of its sites, and its users that are limited to some of them."""

import time
from dataclasses import replace
from functools import partial

import pytest
import trio

from swarmlet.addons.fleet import greeting, incidents
from swarmlet.addons.fleet.multiplexer import Multiplexer
from swarmlet.addons.fleet.project import Project
from swarmlet.api.http.call import Route
from swarmlet.api.http.rights import SITE_API, VIEWER, Right
from swarmlet.api.http.router import Router
from swarmlet.api.users.gate import Gate
from swarmlet.client.sync import Refused
from swarmlet.cluster.state import Draft
from swarmlet.http.exchange import Response, Streamed
from swarmlet.manager.levels import RELEASE_1_0
from swarmlet.model.fleet import SETTINGS
from tests.api import fakecluster
from tests.api.fake import H1, H2
from tests.api.signedin import PASSWORD, Gated
from tests.api.test_fleet import PATH, WELL, fleet  # noqa: F401 (a fixture)
from tests.api.test_roles import ROUTES, WITHOUT_SIGN_IN, path_of
from tests.lab import eventually

# ruff: noqa: F811 (the fixture)

NORTH, SOUTH = {"region": "north"}, {"region": "south"}
DOWN = {"ID": "node-down/till2", "Severity": "warning", "Summary": "node till2 is down"}


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(incidents, "LOOK_SECONDS", 0.02)
    monkeypatch.setattr("swarmlet.addons.fleet.hub.REPORT_SECONDS", 0.0)


class Link:
    """A site's link, over which the test sends reports."""

    def __init__(self, fleet, name):
        self.fleet, self.name, self.channel = fleet, name, None

    async def open(self, dialer):
        def accept(channel, headers):
            if headers[":path"] == "/reports":
                self.channel = channel

        self.stream, _ = await dialer.greet({"Action": "link"})
        self.fleet.nursery.start_soon(self._run, Multiplexer(self.stream, accept))
        await eventually(lambda: self.channel)
        return self

    async def _run(self, link):
        with self.stream.transport_stream.socket, trio.CancelScope() as self.scope:
            await link.run()

    async def shown(self):
        return await self.fleet.ask("GET", f"{PATH}/sites/{self.name}")

    async def report(self, until, **fields):
        await greeting.send(self.channel, WELL | fields)
        return await eventually(self.shown, until=until)


def lasting(site):
    return [(one["ID"], one["EndedAt"] is None) for one in site["Incidents"]]


async def test_the_hub_writes_only_when_an_incident_begins_or_ends(quick, fleet, monkeypatch):
    cluster, looks = fleet.api.fake.cluster, []
    link = await Link(fleet, "a").open(await fleet.join("a"))
    look = incidents.problems_of
    monkeypatch.setattr(incidents, "problems_of", lambda *given: looks.append(1) or look(*given))

    async def writes():
        looks.clear()
        await eventually(lambda: len(looks) > 3)
        return cluster.state.index - index

    index, note = cluster.state.index, {"ID": "upgrade", "Severity": "note"}
    for at in "2027-01-09T01:00:00Z", "2027-01-09T02:00:00Z":
        await link.report(
            lambda site, at=at: site["LastBackup"] == at, LastBackup=at, Conditions=[note]
        )
    assert await writes() == 0
    for summary in "for 1 minute", "for 2 minutes":
        await link.report(
            lambda site, said=summary: site["Incidents"] and said in str(site["Conditions"]),
            Conditions=[DOWN | {"Summary": summary}],
        )
    assert await writes() == 1
    await link.report(lambda site: lasting(site) == [(DOWN["ID"], False)])
    assert await writes() == 2

    link.scope.cancel()
    await fleet.wait_for(a="silent")
    assert await writes() == 2, "a short silence does not count"
    monkeypatch.setattr(incidents, "SILENT_SECONDS", 0.0)
    await eventually(link.shown, until=lambda site: ("site-silent", True) in lasting(site))
    assert await writes() == 3
    await fleet.ask("DELETE", f"{PATH}/sites/a")
    assert not cluster.state.rows("site_history")


async def test_the_list_shows_backups_and_puts_a_site_without_them_first(fleet):
    own = (await fleet.ask("GET", "/swarmlet/status"))["Overview"]
    await fleet.link(await fleet.join("a"), WELL | {"LastBackup": "2027-01-09T01:00:00.5Z"})
    await fleet.link(await fleet.join("b"), WELL | own | {"LastBackup": "\x1b[2J"})
    await fleet.wait_for(a="well", b="well")
    listed = await fleet.ask("GET", f"{PATH}/sites")
    assert [(one["Name"], one["LastBackup"], one["Missing"]) for one in listed] == [
        ("b", None, ["backups", "alerts"]),
        ("a", "2027-01-09T01:00:00Z", []),
    ]


async def test_the_list_says_whether_the_settings_of_a_site_are_current(quick, fleet):
    link = await Link(fleet, "a").open(await fleet.join("a", Labels=NORTH))
    await fleet.join("b", Labels=SOUTH)

    async def report(state, **fields):
        await link.report(lambda site: site["SettingsState"] == state, TakesSettings=True, **fields)

    async def order():
        return (await fleet.ask("GET", f"{PATH}/orders"))["Sites"]["a"]["Orders"]

    await report("")
    project = Project(stack="site", directory="/", paths=("s",), files={"s": "{}"}).pack()
    await fleet.ask("POST", f"{PATH}/stacks/{SETTINGS}", {"Project": project, "Selector": NORTH})
    await report("outdated")
    done = {"ID": (await eventually(order))[SETTINGS]["ID"], "State": "deployed"}
    await report("current", Settings=done)
    await report("drifted", Settings=done, Drift="the hub's would change alerts")
    assert (await fleet.ask("GET", f"{PATH}/sites/b"))["SettingsState"] == ""
    link.scope.cancel()
    await eventually(link.shown, until=lambda site: site["SettingsState"] == "unknown")


async def test_a_site_that_joins_again_keeps_its_labels(fleet, monkeypatch):
    async def labels():
        return (await fleet.ask("GET", f"{PATH}/sites/a"))["Labels"]

    plain, south = await fleet.token(), await fleet.token(Labels=SOUTH)
    await fleet.leave(await fleet.join("a", plain, Labels=NORTH))
    for asked in SOUTH, NORTH | {"ring": "1"}:
        with pytest.raises(greeting.Rejected, match="keeps the labels"):
            await fleet.join("a", plain, Labels=asked)
    for token in plain, south:
        dialer = await fleet.join("a", token)
        assert await labels() == NORTH
        await fleet.leave(dialer)
    monkeypatch.setattr(fakecluster, "NOW", fakecluster.NOW + 1)
    await fleet.join("a", await fleet.token(Labels=SOUTH))
    assert await labels() == SOUTH


async def limited(fleet, name, role, sites="region=north"):
    """Return a token of such a user."""
    await fleet.ask("POST", "/swarmlet/users", {"Name": name, "Role": role, "Sites": sites})
    return (await fleet.ask("POST", f"/swarmlet/users/{name}/tokens", {"Name": "t"}))["Token"]


async def test_every_route_with_a_limited_user(fleet):
    """No role may do more than an admin. Handlers are replaced, so that none has an effect."""

    async def reached(call):
        return Response(200)

    await fleet.join("north", Labels=NORTH)
    await fleet.join("south", Labels=SOUTH)
    token = await limited(fleet, "otto", "admin")
    routes, fake = (*ROUTES, Route("GET", "/later", reached, Right.READ, VIEWER)), fleet.api.fake
    stubs = [replace(route, handler=reached) for route in routes]
    gated = Gated(fleet.api)
    gated.gates = {one: Gate(fake.nodes[one], Router(fake.nodes[one], stubs)) for one in (H1, H2)}

    ask = partial(gated.ask, node=H1)

    async def allowed(name):
        found = set()
        for route in routes:
            status = (await ask(token, route.method, path_of(route, name))).status
            assert status in (200, 403), route.pattern
            found |= {f"{route.method} {route.pattern}"} if status == 200 else set()
        return found - {WITHOUT_SIGN_IN}

    listing, site, user = {f"GET {PATH}/sites"}, f"{PATH}/sites/{{name}}", "/swarmlet/users/{name}"
    of_site = {f"GET {site}", f"GET {site}/orders", f"POST {site}/connect"}
    of_site |= {f"{method} {SITE_API}" for method in ("GET", "POST", "PUT", "DELETE")}
    own = {f"GET {user}", f"POST {user}/password", f"GET {user}/tokens", f"POST {user}/tokens"}
    own |= {f"DELETE {user}/tokens/{{token}}", f"DELETE {user}/sessions/{{id}}"}
    assert await allowed("north") == listing | of_site
    assert await allowed("otto") == listing | own
    assert await allowed("south") == listing


async def test_a_limited_user_sees_and_reaches_only_those_sites_and_only_while_it_holds(fleet):
    async def respond(caller, request):
        return Response(200, caller.encode())

    await fleet.link(await fleet.join("north", Labels=NORTH), respond=respond)
    await fleet.link(await fleet.join("south", Labels=SOUTH), respond=respond)
    await fleet.wait_for(north="well", south="well")
    gated, token = Gated(fleet.api), await limited(fleet, "otto", "operator")

    async def seen():
        listed = [one["Name"] for one in (await gated.ask(token, "GET", f"{PATH}/sites")).json]
        for name in "north", "south", "nowhere":
            reply = await gated.ask(token, "GET", f"{PATH}/sites/{name}/api/info")
            assert (reply.text == b'["otto","operator"]') == (name in listed)
        return listed

    async def update(**fields):
        await fleet.ask("POST", "/swarmlet/users/otto/update", fields)

    assert await seen() == ["north"]
    await update(Role="operator")
    assert await seen() == ["north"]
    await update(Sites="south")
    assert await seen() == ["south"]
    await update(Sites="")
    assert await seen() == ["north", "south"]
    assert (await gated.ask(token, "GET", "/services")).status == 200


async def test_an_open_stream_ends_when_its_site_is_no_longer_the_users(fleet):
    async def produce(send):
        await send(b"x")
        await trio.sleep_forever()

    async def endless(call):
        return Streamed(200, produce)

    await fleet.join("a", Labels=NORTH)
    node, token = fleet.api.fake.nodes[H1], await limited(fleet, "otto", "viewer")
    gate = Gate(node, Router(node, [Route("GET", SITE_API, endless, Right.MANAGE, VIEWER)]))
    gated = Gated(fleet.api)
    gated.gates[H1] = gate
    stream = gated.connect()
    head = f"GET {PATH}/sites/a/api/events HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}"
    await stream.send_all(f"{head}\r\n\r\n".encode())
    assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
    await fleet.ask("POST", f"{PATH}/sites/a/labels", {"Add": SOUTH})
    with trio.fail_after(60):
        while await stream.receive_some():
            pass


async def test_an_invitation_has_the_limit_and_a_limited_admin_is_not_the_hubs(fleet, monkeypatch):
    monkeypatch.setattr(fakecluster, "NOW", time.time())  # the gate goes by the real clock
    gated = Gated(fleet.api)
    anna = await gated.add("anna", "admin")
    asked = {"Role": "admin", "Sites": "all"}
    token = (await gated.ask(anna, "POST", "/swarmlet/invitations", asked)).json["Token"]
    accepted = {"Token": token, "Name": "otto", "Password": PASSWORD}
    session = (await gated.call("POST", "/swarmlet/invitations/accept", accepted)).json
    assert session["User"] == {"Name": "otto", **asked}
    assert (await gated.ask(session["Token"], "GET", "/services")).status == 403
    reply = await gated.ask(anna, "POST", "/swarmlet/users/anna/update", {"Sites": "all"})
    assert "last admin" in reply.message


async def test_no_user_is_limited_while_a_manager_would_ignore_it(fleet):
    await fleet.ask("POST", "/swarmlet/users", {"Name": "anna"})
    with pytest.raises(Refused, match="not a name or a label"):
        await limited(fleet, "otto", "viewer", "shop*")
    cluster = fleet.api.fake.cluster
    draft = Draft(cluster.state)
    draft.put(replace(cluster.state.cluster, level=RELEASE_1_0))
    for node in cluster.state.nodes.values():
        draft.put(replace(node, facts=replace(node.facts, schema=RELEASE_1_0)))
    cluster.commit(draft)
    for path, more in ("users", {"Name": "otto"}), ("users/anna/update", {}), ("invitations", {}):
        with pytest.raises(Refused, match="every manager knows"):
            await fleet.ask("POST", f"/swarmlet/{path}", {"Sites": "all", **more})
