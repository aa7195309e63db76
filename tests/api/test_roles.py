"""What each role may call, see and change."""

from __future__ import annotations

import copy
import json
import re
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given, settings

from swarmlet.api.cluster.redaction import MASK, redact, redact_event
from swarmlet.api.convert.service import read_service_spec, write_service_spec
from swarmlet.api.http.call import Route
from swarmlet.api.http.rights import SITE_API, VIEWER, Right
from swarmlet.api.http.router import Router
from swarmlet.api.server import EARLY_ROUTES, LATE_ROUTES
from swarmlet.api.users.operators import scaled_or_restarted
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.http.exchange import Response
from swarmlet.model import NAMESPACE, Replicated
from tests.api.fake import H1, H2
from tests.api.signedin import Gated
from tests.api.test_convert import services
from tests.specs import documents

ROUTES = (*EARLY_ROUTES, *(route for load in LATE_ROUTES for route in load()))
OPEN_ROUTES = Path(__file__).with_name("routes.txt")
WITHOUT_SIGN_IN = "POST /swarmlet/invitations/accept"
SECRET = "hunter2"
CONTAINER = {
    "Image": "app:1",
    "Env": [f"DB={SECRET}", "FROM_NODE"],
    "Command": ["sh", "-c", f"run {SECRET}"],
    "Args": [f"--key={SECRET}"],
    "Labels": {"upstream": f"https://anna:{SECRET}@db.example.com/x", "Env": "prod"},
    "Healthcheck": {"Test": ["CMD-SHELL", f"redis-cli -a {SECRET} ping"]},
    "Mounts": [
        {
            "Type": "volume",
            "Source": "share",
            "Target": "/share",
            "VolumeOptions": {
                "DriverConfig": {
                    "Options": {"type": "cifs", "device": "//nas/x", "o": f"user={SECRET}"}
                }
            },
        }
    ],
}
SPEC = {
    "Name": "web",
    "Labels": {"hook": f"https://example.com/?token={SECRET}"},
    "TaskTemplate": {
        "ContainerSpec": CONTAINER,
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m", "tag": SECRET}},
    },
    "Mode": {"Replicated": {"Replicas": 2}},
}


def path_of(route, name="x"):
    return re.sub(r"\{[^}]+\}", name, route.pattern)


@pytest.fixture
async def site(api):
    assert (await api.call("POST", "/services/create", SPEC)).status == 201
    return Gated(api)


async def test_every_route_with_every_role(api, request):
    """Through the gate and the router. Handlers are replaced, so that none has an effect."""

    async def reached(call):
        return Response(200)

    site = Gated(api)
    tokens = {role: await site.add(role, role) for role in ("viewer", "operator", "admin")}
    routes = (*ROUTES, Route("GET", "/added/later", reached, Right.READ))
    stubs = [replace(route, handler=reached) for route in routes]
    api.fake.routers = {node: Router(api.fake.nodes[node], stubs) for node in (H1, H2)}
    site, allowed = Gated(api), {}
    for role, token in {"nobody": "x", **tokens}.items():
        allowed[role] = set()
        for route in routes:
            reply = await site.ask(token, route.method, path_of(route))
            if reply.status == 200:
                allowed[role].add(f"{route.method} {route.pattern}")
            elif role == "nobody":
                assert reply.status == 401
            elif route.method != "HEAD":
                assert reply.status == 403
                assert re.match("this needs the role (operator|admin); ", reply.message)
    assert allowed["nobody"] == {WITHOUT_SIGN_IN}
    assert allowed["admin"] == {f"{route.method} {route.pattern}" for route in routes}
    # Opening a route to more users is a decision, so the list is kept and its changes reviewed.
    opened = sorted(allowed["operator"], key=lambda name: name.split()[::-1])
    text = "".join(f"{'viewer' if n in allowed['viewer'] else 'operator':9}{n}\n" for n in opened)
    if request.config.getoption("--rewrite"):
        OPEN_ROUTES.write_text(text)
    assert text == OPEN_ROUTES.read_text(), "review the change, and run with --rewrite"
    assert allowed["operator"] - allowed["viewer"] >= {"POST /services/{id}/update"}
    changes = {name for name in allowed["viewer"] if not name.startswith("GET ")}
    to_sites = {name for name in changes if name.endswith((SITE_API, "/connect"))}  # they decide
    assert changes - to_sites == {WITHOUT_SIGN_IN}
    gives_secrets = re.compile(
        r"/(archive|export|changes|contents|top|get|attach|exec|build|bundle|attestations|users)\b"
        r"|/images/.*/history|/swarm$|unlockkey|/tokens|/create|later"
    )
    assert [name for name in allowed["operator"] if gives_secrets.search(name)] == []
    assert (await site.ask(tokens["operator"], "GET", "/swarmlet/routes?secrets=1")).status == 403


async def test_viewers_and_operators_see_no_secret_anywhere(site):
    root, admin = site.root, await site.add("anna", "admin")
    version = (await root.call("GET", "/services/web")).json["Version"]["Index"]
    changed = json.loads(json.dumps(SPEC).replace(SECRET, f"{SECRET}b"))
    await site.ask(admin, "POST", f"/services/web/update?version={version}", changed)
    await root.call("POST", "/configs/create", {"Name": "web", "Data": "aHVudGVyMg=="})
    site.fake.run_containers()
    task = next(one for one in site.fake.cluster.state.tasks.values() if one.node == H1)
    assert SECRET.encode() in (await site.ask(admin, "GET", "/tasks")).text
    token, answered = await site.add("otto", "operator"), set()
    for route in ROUTES:
        waits = route.pattern in ("/events", "/swarmlet/watch") or "stats" in route.pattern
        if route.method == "GET" and route.access.role == VIEWER.role and not waits:
            for name in ("web", task.id):
                reply = await site.ask(token, "GET", path_of(route, name), node=H1)
                assert not re.search(rb"hunter2|aHVudGVy|SWL1", reply.text), route.pattern
                answered |= {route.pattern} if reply.status == 200 else set()
    assert {"/tasks/{id}", "/configs/{id}", "/containers/{id...}/json", "/info"} <= answered
    shown = (await site.ask(token, "GET", "/services/web")).json["PreviousSpec"]["TaskTemplate"]
    assert shown["ContainerSpec"]["Env"] == [f"DB={MASK}", "FROM_NODE"]
    assert shown["ContainerSpec"]["Labels"] == {
        "upstream": f"https://{MASK}@db.example.com/x",
        "Env": "prod",
    }
    assert shown["LogDriver"]["Options"] == {"max-size": "1m", "tag": MASK}
    assert SECRET.encode() not in (await site.ask(admin, "GET", "/swarmlet/history")).text


async def test_a_list_that_is_too_long_for_one_piece_is_redacted_as_well(site):
    spec = copy.deepcopy(SPEC) | {"Name": "big", "Mode": {"Replicated": {"Replicas": 30}}}
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = [f"LONG={SECRET * 8000}"]
    await site.root.call("POST", "/services/create", spec)
    token = await site.add("vera", "viewer")
    for node in (H1, H2):
        reply = await site.ask(token, "GET", "/tasks", node=node)
        assert (len(reply.json), SECRET.encode() in reply.text) == (32, False)


@pytest.mark.parametrize(
    "text", ['a://u:p"q@h', "a://u:p@q@h/", 'password=\\"', "token=\\", "://\\@", "a://u:ä@h"]
)
def test_redacted_text_stays_json_and_is_not_changed_again(text):
    once = redact({"Text": text, text: [text]})
    assert MASK in once["Text"]
    assert redact(once) == once


def test_an_event_does_not_tell_the_command_of_an_exec():
    event = {"Action": f"exec_create: mysql -p{SECRET}", "status": f"exec_create: {SECRET}"}
    redacted = redact_event(b"\x1e" + json.dumps(event).encode() + b"\n")
    assert redacted == b'\x1e{"Action":"exec_create","status":"exec_create"}\n'


async def update(site, token, change, query=""):
    service = (await site.ask(token, "GET", "/services/web")).json
    change(service["Spec"])
    target = f"/services/web/update?version={service['Version']['Index']}{query}"
    return await site.ask(token, "POST", target, service["Spec"])


def stored(site):
    (service,) = site.fake.cluster.state.services.values()
    return service.spec


async def test_an_operator_scales_restarts_and_rolls_back_without_writing_a_mask(site):
    token, before = await site.add("otto", "operator"), stored(site)
    scaled = await update(site, token, lambda spec: spec["Mode"]["Replicated"].update(Replicas=3))
    assert scaled.status == 200
    assert (stored(site).mode, stored(site).task) == (Replicated(3), before.task)
    await update(site, token, lambda spec: spec["TaskTemplate"].update(ForceUpdate=1))
    assert stored(site).task.force_update == 1
    assert MASK not in repr(stored(site))
    assert (await update(site, token, dict.clear, "&rollback=previous")).status == 200
    assert (stored(site).task, stored(site).labels) == (before.task, before.labels)


@pytest.mark.parametrize(
    "fields",
    [
        {"Image": "evil:1"},
        {"Env": ["DB=guess", "FROM_NODE"]},
        {"Env": [f"DB={SECRET}", "FROM_NODE"]},  # a right guess gets the same answer
        {"Args": []},
        {"Mounts": [{"Type": "bind", "Source": "/", "Target": "/host"}]},
    ],
)
async def test_an_operator_changes_nothing_else_of_a_service(site, fields):
    token, before = await site.add("otto", "operator"), stored(site)
    reply = await update(site, token, lambda s: s["TaskTemplate"]["ContainerSpec"].update(fields))
    assert (reply.status, "needs the role admin" in reply.message) == (403, True)
    assert stored(site) == before


async def test_a_new_admin_cannot_store_the_spec_that_it_read_as_an_operator(site):
    token = await site.add("otto", "operator")
    service = (await site.ask(token, "GET", "/services/web")).json
    await site.root.call("POST", "/swarmlet/users/otto/update", {"Role": "admin"})
    target = f"/services/web/update?version={service['Version']['Index']}"
    assert "redacted" in (await site.ask(token, "POST", target, service["Spec"])).message


async def test_an_operator_drains_a_node_and_does_not_promote_it(site):
    token = await site.add("otto", "operator")

    async def change(fields, query=""):
        node = (await site.ask(token, "GET", "/nodes/h3")).json
        target = f"/nodes/h3/update?version={node['Version']['Index']}{query}"
        return (await site.ask(token, "POST", target, node["Spec"] | fields)).status

    assert await change({"Role": "manager"}) == 403
    assert await change({"Labels": {"disk": "ssd"}}) == 403
    assert await change({}, "&witness=1") == 403
    assert await change({"Availability": "drain"}) == 200
    assert (await site.ask(token, "GET", "/nodes/h3")).json["Spec"]["Availability"] == "drain"


@settings(max_examples=50, deadline=None)
@given(services)
def test_any_spec_that_an_operator_sends_back_stays_as_it_is(spec):
    shown = redact(write_service_spec(spec))
    assert scaled_or_restarted(spec, shown) == spec
    shown.pop("Swarmlet", None)  # as the Docker CLI does
    assert scaled_or_restarted(spec, shown) == spec


def test_a_spec_with_every_field_can_be_restarted():
    spec = read_service_spec(documents.SERVICE)
    shown = redact(write_service_spec(spec))
    shown["TaskTemplate"]["ForceUpdate"] = 99
    assert scaled_or_restarted(spec, shown).task == replace(spec.task, force_update=99)


def bind(source, **more):
    return {"Mounts": [{"Type": "bind", "Source": source, "Target": "/x", **more}]}


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        (
            {"CapabilityAdd": ["SYS_ADMIN", "NET_ADMIN"]},
            {"CapabilityAdd": ["NET_ADMIN"]},
            "SYS_ADMIN",
        ),
        ({"CapabilityAdd": ["NET_ADMIN"]}, {"CapabilityAdd": ["SYS_ADMIN", "NET_ADMIN"]}, ""),
        (bind("/etc"), {}, "mounts /etc"),
        (bind("/etc"), bind("/etc/ssl"), "mounts /etc"),
        (bind("/etc"), bind("/etc", ReadOnly=True), "mounts /etc"),
        (bind("/etc", ReadOnly=True), bind("/etc"), ""),
        (bind("/etc") | {"Env": ["A=1"]}, bind("/etc"), ""),
        ({"Groups": ["70000"]}, {}, "without a user namespace"),
    ],
)
@pytest.mark.parametrize("stack", [False, True])
async def test_an_operator_cannot_roll_back_to_host_access(api, old, new, said, stack):
    site, draft = Gated(api), Draft(api.fake.cluster.state)
    draft.put(replace(draft.state.cluster, level=SCHEMA))
    api.fake.cluster.commit(draft)
    operator, admin = await site.add("otto", "operator"), await site.add("anna", "admin")
    revisions = "/swarmlet/stacks/shop/revisions"

    async def version():
        return (await api.call("GET", "/services/web")).json["Version"]["Index"]

    for number, own in enumerate((old, new), 1):
        task = {"ContainerSpec": {"Image": "app:1", **own}}
        spec = {"Name": "web", "Labels": {NAMESPACE: "shop"}, "TaskTemplate": task}
        await api.call("POST", revisions, {})
        path = f"web/update?version={await version()}" if number > 1 else "create"
        assert (await site.ask(admin, "POST", f"/services/{path}", spec)).status < 300
        await api.call("POST", f"{revisions}/{number}/finish", {"State": "deployed"})
    update = f"/services/web/update?version={await version()}&rollback="
    to_stack = "/swarmlet/stacks/shop/rollback"
    targets = (to_stack, f"{to_stack}?to=1") if stack else (f"{update}previous", f"{update}1")
    for target in targets if said else ():
        reply = await site.ask(operator, "POST", target, {})
        assert (reply.status, said in reply.message) == (403, True)
    assert (await site.ask(admin if said else operator, "POST", targets[0], {})).status == 200
