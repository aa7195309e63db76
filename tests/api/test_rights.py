"""Who may call what: the whole table of rights, and each route's place in it."""

from __future__ import annotations

import pytest

from swarmlet.api.backend import LocalState, LocalStatus, ManagerAddress
from swarmlet.api.http.rights import Decision, Forward, Refuse, Right, Serve, decide
from swarmlet.api.server import EARLY_ROUTES, LATE_ROUTES
from swarmlet.http.exchange import Peer
from swarmlet.model import NodeId, Role

MANAGERS = (ManagerAddress(node=NodeId("n1"), address="10.0.0.1", port=2377, name="h1"),)


def status(
    role: Role = Role.MANAGER, *, leads: bool = False, state: LocalState = LocalState.ACTIVE
) -> LocalStatus:
    return LocalStatus(
        state=state, name="h", version="0", role=role, is_leader=leads, managers=MANAGERS
    )


LEADER, FOLLOWER = status(leads=True), status()
WORKER = status(Role.WORKER)
MANAGER_PEER, WORKER_PEER = Peer(NodeId("m"), Role.MANAGER), Peer(NodeId("w"), Role.WORKER)


def word(decision: Decision) -> str:
    match decision:
        case Serve(masked=True):
            return "masked"
        case Serve():
            return "serve"
        case Forward():
            return "forward"
        case Refuse(code, _):
            return str(code)


#: here and caller, then what becomes of a call of each right.
TABLE = [
    ("leader, own socket", LEADER, None, "serve serve serve serve serve serve"),
    ("follower, own socket", FOLLOWER, None, "serve serve serve forward forward forward"),
    ("worker, own socket", WORKER, None, "serve serve serve forward forward 503"),
    ("leader, from a manager", LEADER, MANAGER_PEER, "serve 403 serve serve serve serve"),
    ("follower, from a manager", FOLLOWER, MANAGER_PEER, "serve 403 serve 503 503 503"),
    ("worker, from a manager", WORKER, MANAGER_PEER, "serve 403 serve 503 503 503"),
    ("leader, from a worker", LEADER, WORKER_PEER, "serve 403 403 masked masked 403"),
    ("follower, from a worker", FOLLOWER, WORKER_PEER, "serve 403 403 503 503 403"),
    ("worker, from a worker", WORKER, WORKER_PEER, "serve 403 403 503 503 403"),
]
RIGHTS = (Right.PUBLIC, Right.HOST, Right.NODE, Right.READ, Right.OWN, Right.MANAGE)


@pytest.mark.parametrize(("name", "here", "peer", "expected"), TABLE, ids=[r[0] for r in TABLE])
def test_table(name: str, here: LocalStatus, peer: Peer | None, expected: str) -> None:
    assert [word(decide(right, here, peer)) for right in RIGHTS] == expected.split()


def test_only_the_own_socket_of_a_manager_relays() -> None:
    found = [word(decide(Right.RELAY, here, peer)) for _, here, peer, _ in TABLE]
    assert found == ["serve", "serve", "503", *["403"] * 6]


@pytest.mark.parametrize("state", sorted(set(LocalState) - {LocalState.ACTIVE}))
@pytest.mark.parametrize("right", [Right.READ, Right.MANAGE, Right.RELAY])
def test_node_without_a_working_swarm_says_what_to_do(state: LocalState, right: Right) -> None:
    decision = decide(right, status(state=state), None)
    assert isinstance(decision, Refuse)
    assert decision.status == 503
    assert decide(Right.HOST, status(state=state), None) == Serve()
    assert decide(Right.NODE, status(state=state), None) == Serve()


def test_call_that_was_handed_on_is_never_handed_on_again() -> None:
    for right in (Right.READ, Right.MANAGE):
        decision = decide(right, FOLLOWER, None, forwarded=True)
        assert isinstance(decision, Refuse)
        assert decision.status == 508
    # And nothing from another node ever is.
    for here in (LEADER, FOLLOWER, WORKER):
        for peer in (MANAGER_PEER, WORKER_PEER):
            for right in RIGHTS:
                assert not isinstance(decide(right, here, peer), Forward)


def test_workers_refusal_names_the_managers() -> None:
    decision = decide(Right.MANAGE, WORKER, None)
    assert isinstance(decision, Refuse)
    assert decision.message.endswith("Run this on a manager: h1 (10.0.0.1).")


def test_every_route_has_the_right_that_its_method_and_resource_ask_for() -> None:
    """The whole table by name, so that a new route is placed on purpose."""
    routes = (*EARLY_ROUTES, *(route for load in LATE_ROUTES for route in load()))
    of_fleets = [route for route in routes if route.pattern.startswith("/swarmlet/fleet")]
    assert {r.pattern: r.right for r in of_fleets if r.right is not Right.MANAGE} == {
        "/swarmlet/fleet/credentials": Right.RELAY,
        "/swarmlet/fleet/fetch": Right.RELAY,
        "/swarmlet/fleet/upgrade/fetch": Right.RELAY,
    }
    routes = tuple(route for route in routes if route not in of_fleets)
    by_right = {
        right: sorted(f"{r.method} {r.pattern}" for r in routes if r.right is right)
        for right in Right
    }
    assert by_right[Right.PUBLIC] == ["GET /_ping", "GET /swarmlet/epoch", "GET /version"]
    assert by_right[Right.HOST] == [
        "GET /swarmlet/recovery",
        "GET /swarmlet/report",
        "GET /swarmlet/routes",
        "POST /swarm/init",
        "POST /swarm/join",
        "POST /swarm/leave",
        "POST /swarm/unlock",
        "POST /swarmlet/backup",
        "POST /swarmlet/recovery",
        "POST /swarmlet/restore",
        "POST /swarmlet/routes/follow",
    ]
    assert by_right[Right.READ] == [
        "GET /configs",
        "GET /configs/{id}",
        "GET /nodes",
        "GET /nodes/{id}",
        "GET /secrets",
        "GET /secrets/{id}",
        "GET /services",
        "GET /services/{id}",
        "GET /swarmlet/bindings",
        "GET /swarmlet/cluster",
        "GET /swarmlet/containers/{id}",
        "GET /swarmlet/images/{name...}",
        "GET /swarmlet/registry",
        "GET /swarmlet/registry/{name...}",
        "GET /swarmlet/replicated-volumes",
        "GET /swarmlet/replicated-volumes/{name}",
        "GET /swarmlet/volumes",
        "GET /swarmlet/watch",
        "GET /tasks",
        "GET /tasks/{id}",
    ]
    assert by_right[Right.OWN] == [
        "DELETE /swarmlet/endpoints",
        "DELETE /swarmlet/registry/{name...}",
        "POST /swarmlet/functions/{id}/scale",
        "PUT /swarmlet/endpoints/{container}",
        "PUT /swarmlet/registry/{name...}",
    ]
    assert by_right[Right.MANAGE] == [
        "DELETE /configs/{id}",
        "DELETE /nodes/{id}",
        "DELETE /secrets/{id}",
        "DELETE /services/{id}",
        "DELETE /swarmlet/alerts/{name}",
        "DELETE /swarmlet/alerts/{name}/silence",
        "DELETE /swarmlet/backup/schedule",
        "DELETE /swarmlet/floating-ips/{address}",
        "DELETE /swarmlet/invitations/{id}",
        "DELETE /swarmlet/proxies/{name}",
        "DELETE /swarmlet/reboot",
        "DELETE /swarmlet/recovery-key",
        "DELETE /swarmlet/replicated-volumes/{name}",
        "DELETE /swarmlet/stacks/{name}",
        "DELETE /swarmlet/stacks/{name}/follow",
        "DELETE /swarmlet/tokens/{id}",
        "DELETE /swarmlet/users/{name}",
        "DELETE /swarmlet/users/{name}/sessions/{id}",
        "DELETE /swarmlet/users/{name}/tokens/{token}",
        "GET /services/{id}/logs",
        "GET /swarm",
        "GET /swarm/unlockkey",
        "GET /swarmlet/alerts",
        "GET /swarmlet/alerts/{name}",
        "GET /swarmlet/backup/schedule",
        "GET /swarmlet/certificates",
        "GET /swarmlet/history",
        "GET /swarmlet/ingress/ca",
        "GET /swarmlet/invitations",
        "GET /swarmlet/nodes/{id}/drain",
        "GET /swarmlet/nodes/{id}/replacement",
        "GET /swarmlet/proxies/{name}",
        "GET /swarmlet/rebalance",
        "GET /swarmlet/reboot",
        "GET /swarmlet/recovery-key",
        "GET /swarmlet/restore",
        "GET /swarmlet/site/settings",
        "GET /swarmlet/stacks",
        "GET /swarmlet/stacks/{name}",
        "GET /swarmlet/stacks/{name}/deployments/{id}",
        "GET /swarmlet/stacks/{name}/logs",
        "GET /swarmlet/stacks/{name}/revisions/{number}",
        "GET /swarmlet/stacks/{name}/source",
        "GET /swarmlet/stacks/{name}/version",
        "GET /swarmlet/tokens",
        "GET /swarmlet/upgrade",
        "GET /swarmlet/users",
        "GET /swarmlet/users/{name}",
        "GET /swarmlet/users/{name}/tokens",
        "GET /swarmlet/volume-operations",
        "GET /swarmlet/volume-operations/{id}",
        "GET /tasks/{id}/logs",
        "POST /configs/create",
        "POST /configs/{id}/update",
        "POST /nodes/{id}/update",
        "POST /secrets/create",
        "POST /secrets/{id}/update",
        "POST /services/create",
        "POST /services/{id}/update",
        "POST /swarm/update",
        "POST /swarmlet/alerts",
        "POST /swarmlet/alerts/{name}/silence",
        "POST /swarmlet/alerts/{name}/test",
        "POST /swarmlet/backup/schedule/result",
        "POST /swarmlet/backup/schedule/run",
        "POST /swarmlet/backup/schedule/update",
        "POST /swarmlet/check/config",
        "POST /swarmlet/check/data",
        "POST /swarmlet/check/network",
        "POST /swarmlet/check/secret",
        "POST /swarmlet/check/service",
        "POST /swarmlet/check/volumes",
        "POST /swarmlet/floating-ips",
        "POST /swarmlet/history/shells",
        "POST /swarmlet/ingress/ca/finish",
        "POST /swarmlet/ingress/ca/rotate",
        "POST /swarmlet/ingress/renew",
        "POST /swarmlet/invitations",
        "POST /swarmlet/invitations/accept",
        "POST /swarmlet/proxies/{name}",
        "POST /swarmlet/rebalance",
        "POST /swarmlet/reboot",
        "POST /swarmlet/reboot/plan",
        "POST /swarmlet/replicated-volumes",
        "POST /swarmlet/replicated-volumes/{name}/adopt",
        "POST /swarmlet/replicated-volumes/{name}/hold",
        "POST /swarmlet/replicated-volumes/{name}/move",
        "POST /swarmlet/replicated-volumes/{name}/promote",
        "POST /swarmlet/replicated-volumes/{name}/replace",
        "POST /swarmlet/replicated-volumes/{name}/update",
        "POST /swarmlet/services/{id}/abandon-data",
        "POST /swarmlet/site/settings",
        "POST /swarmlet/site/settings/order",
        "POST /swarmlet/stacks/{name}/deployments/{id}/cancel",
        "POST /swarmlet/stacks/{name}/deployments/{id}/report",
        "POST /swarmlet/stacks/{name}/follow/amend",
        "POST /swarmlet/stacks/{name}/follow/report",
        "POST /swarmlet/stacks/{name}/revisions",
        "POST /swarmlet/stacks/{name}/revisions/{number}/finish",
        "POST /swarmlet/stacks/{name}/revisions/{number}/heartbeat",
        "POST /swarmlet/stacks/{name}/rollback",
        "POST /swarmlet/tokens",
        "POST /swarmlet/upgrade",
        "POST /swarmlet/upgrade/finalize",
        "POST /swarmlet/upgrade/hold",
        "POST /swarmlet/upgrade/rollback",
        "POST /swarmlet/users",
        "POST /swarmlet/users/{name}/password",
        "POST /swarmlet/users/{name}/tokens",
        "POST /swarmlet/users/{name}/update",
        "POST /swarmlet/volume-moves/{step}",
        "POST /swarmlet/volume-operations",
        "POST /swarmlet/volume-operations/{id}/cancel",
        "POST /swarmlet/volume-operations/{id}/report",
        "PUT /swarmlet/backup/schedule",
        "PUT /swarmlet/recovery-key",
        "PUT /swarmlet/stacks/{name}/deployments/{id}",
        "PUT /swarmlet/stacks/{name}/follow",
        "PUT /swarmlet/upgrade/packages/{digest}",
    ]
    assert by_right[Right.RELAY] == [
        "DELETE /swarmlet/nodes/{node}/volumes/{name}",
        "GET /swarmlet/nodes/directories",
        "GET /swarmlet/nodes/volumes",
        "GET /swarmlet/nodes/{node}/directories",
        "GET /swarmlet/nodes/{node}/directories/archive",
        "GET /swarmlet/nodes/{node}/volumes/{name}",
        "GET /swarmlet/nodes/{node}/volumes/{name}/archive",
        "GET /swarmlet/nodes/{node}/volumes/{name}/contents",
        "POST /swarmlet/backup/requests",
        "POST /swarmlet/nodes/{node}/prefetch",
        "POST /swarmlet/nodes/{node}/volumes",
        "POST /swarmlet/nodes/{node}/volumes/{name}/adopt",
        "PUT /swarmlet/nodes/{node}/directories/archive",
        "PUT /swarmlet/nodes/{node}/volumes/{name}/archive",
    ]
    assert by_right[Right.BOTH] == [
        "DELETE /networks/{id...}",
        "GET /networks",
        "GET /networks/",
        "GET /networks/{id...}",
        "GET /swarmlet/status",
        "POST /networks/create",
        "POST /networks/prune",
    ]
    for name in by_right[Right.NODE]:
        assert name.split()[1].split("/")[1] in {
            "auth",
            "build",
            "commit",
            "containers",
            "distribution",
            "events",
            "exec",
            "grpc",
            "images",
            "info",
            "metrics",
            "networks",
            "plugins",
            "session",
            "swarmlet",
            "system",
            "volumes",
        }
