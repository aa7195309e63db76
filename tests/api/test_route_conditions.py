"""Routes that nothing serves, and routes that answer with errors."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.api.monitoring.site import ProxyState, Severity
from swarmlet.model import Proxy
from swarmlet.model.requestcounts import RecentErrors, RequestCounts
from swarmlet.model.routes import FUNCTION, LABEL
from tests.api.test_conditions import found, managers, only
from tests.manager.world import World, service_spec

NOTE, WARNING, CRITICAL = Severity


def routed(replicas: int = 3, **labels: str) -> World:
    world = managers()
    spec = service_spec(replicas=replicas)
    world.add_service(replace(spec, labels={LABEL: "shop.test 80", **labels}))
    world.tick(5)
    return world


def node(*windows: tuple[int, int]) -> ProxyState:
    return ProxyState(listens=True, errors={"web": windows})


def test_routes_need_an_ingress() -> None:
    world = routed()
    condition = only(world, "route-unserved", WARNING, ingress=[ProxyState()])
    assert condition.command == "swarmlet ingress enable"
    assert found(world, ingress=[ProxyState(), ProxyState(listens=True)]) == {}  # `ingress serve`
    assert found(world) == {}  # without a leader nobody was asked
    assert found(managers(), ingress=[]) == {}


def test_a_service_that_is_scaled_to_0_is_a_note_unless_it_is_a_function() -> None:
    only(routed(0), "route-unserved/web", NOTE, ingress=[node((50, 50))])
    assert found(routed(0, **{FUNCTION: "web"}), ingress=[node()]) == {}


@pytest.mark.parametrize(
    ("nodes", "severity"),
    [
        ([node((60, 60), (600, 60))], CRITICAL),
        ([node((60, 31), (600, 31))], WARNING),
        ([node((60, 30), (600, 500))], None),  # it has just recovered
        ([node((1, 1), (10, 10))], CRITICAL),  # it has few requests
        ([node((3, 3), (9, 9))], None),  # too few to tell
        ([node((0, 0), (400, 400)), node((60, 0), (60, 0))], None),  # the clients have moved
        ([node((20, 20), (20, 20)), node((10, 0), (10, 0)), ProxyState()], WARNING),
    ],
)
def test_a_route_that_mostly_answers_5xx(
    nodes: list[ProxyState], severity: Severity | None
) -> None:
    world = routed()
    world.write(Proxy(id="ingress"))
    assert found(world, ingress=nodes) == ({"route-errors/web": severity} if severity else {})


def test_errors_of_a_service_that_does_not_run_are_not_a_second_problem() -> None:
    world = managers()
    world.broken.add("busybox:1")
    world.add_service(replace(service_spec(replicas=1), labels={LABEL: "shop.test 80"}))
    world.tick(60)
    only(world, "service-crash-loop/web", CRITICAL, ingress=[node((60, 60))])


def test_a_node_counts_only_recent_requests_and_none_from_before_its_daemon() -> None:
    counts = RequestCounts()
    for _ in range(1000):
        counts.add(500, 0.1)
    recent = RecentErrors(counts)
    for second in range(400):
        counts.add(503 if second >= 380 else 200, 0.1)
        recent.update(counts, second)
    assert recent.windows(399.5) == [(30, 20), (300, 20)]
    assert recent.windows(500) == [(0, 0), (195, 20)]
    assert recent.windows(700) == [(0, 0), (0, 0)]
