"""Who finds and reaches tasks that do not listen yet."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from overlay.names import views
from swarmlet.cluster.session import Kind, ServiceNetwork, ServiceView
from swarmlet.model import Desired, ServiceId
from swarmlet.network.needs import Needs
from tests.network.test_topology import GATEWAY, SERVICE, SHOP, built, endpoint, task, usual


@pytest.mark.parametrize(("ready", "backend"), [(True, "10.128.0.5"), (False, "10.128.0.7")])
def test_one_opening_task_stands_in_while_none_is_ready(ready: bool, backend: str) -> None:
    told = [replace(endpoint(f"t{n}", "b", n, ready=False), opening=True) for n in (6, 7)]
    told.append(endpoint("t5", "a", 5, ready=ready))
    (vip,) = built(usual(*((Kind.ENDPOINT, f"{e.task}.shop1", e) for e in told))).virtual_ips
    assert list(map(str, vip.backends)) == [backend]


@pytest.mark.parametrize("desired", [Desired.RUNNING, Desired.SHUTDOWN])
def test_an_announced_task_is_named_as_starting_until_it_is_to_stop(desired: Desired) -> None:
    given = usual(
        (Kind.ENDPOINT, "t5.shop1", endpoint("t5", "a", 5, ready=False)),
        (Kind.TASK, "t5", replace(task("t5"), desired=desired)),
    )
    names = built(given, announced={"t5"}).names
    assert any(name.starting for name in names) == (desired is Desired.RUNNING)


@pytest.mark.parametrize(
    ("service", "ready", "found"), [("s1", True, "567"), ("s2", True, "6"), ("s2", False, "7")]
)
def test_whom_a_starting_task_finds(service: ServiceId, ready: bool, found: str) -> None:
    told = (
        replace(endpoint("t5", "a", 5, ready=False), opening=True, service=service),
        endpoint("t6", "b", 6, ready=ready),
        replace(endpoint("t7", "b", 7, ready=False), opening=True),
    )
    on = ServiceNetwork(network=SHOP, address="10.128.0.3")
    client = ServiceView(id=ServiceId("s2"), name="client", networks=(on,))
    endpoints = ((Kind.ENDPOINT, f"{e.task}.shop1", e) for e in told)
    (view,) = views(built(usual((Kind.SERVICE, "s2", client), *endpoints))).values()
    assert sorted(map(str, view.addresses("tasks.web") or ())) == [f"10.128.0.{n}" for n in found]


@pytest.mark.parametrize(
    ("hostname", "virtual", "peer_is_ready", "found"),
    [
        ("{{.Service.Name}}", "", False, "5"),
        ("WEB", "", False, "5"),
        ("web", "", True, "6"),
        ("web", "10.128.0.2", False, "2"),
        ("other", "", False, ""),
    ],
)
def test_a_task_finds_itself_by_its_services_name_where_that_leads_nowhere_else(
    hostname: str, virtual: str, peer_is_ready: bool, found: str
) -> None:
    own = replace(endpoint("t5", "a", 5, ready=False), hostname=hostname)
    service = replace(SERVICE, networks=(ServiceNetwork(network=SHOP, address=virtual),))
    topology = built(
        usual(
            (Kind.SERVICE, "s1", service),
            (Kind.ENDPOINT, "t5.shop1", own),
            (Kind.ENDPOINT, "t6.shop1", endpoint("t6", "b", 6, ready=peer_is_ready)),
        )
    )
    (view,) = views(topology).values()
    assert list(map(str, view.addresses("web") or ())) == [f"10.128.0.{n}" for n in found]
    for_all = [str(one) for name in topology.names if name.name == "web" for one in name.addresses]
    assert own.address not in for_all


def test_a_task_that_is_drained_is_not_taken_for_one_that_starts(tmp_path: Path) -> None:
    needs = Needs(str, GATEWAY, tmp_path, Mock())
    needs.announced, needs.serving = {"t5"}, {"t5"}
    for ready, announced in (False, True), (True, True), (False, False):
        needs.assign(usual((Kind.ENDPOINT, "t5.shop1", endpoint("t5", "a", 5, ready=ready))))
        assert bool(needs.announced) == announced


@pytest.mark.parametrize(
    ("ready", "opening", "found"), [("67", "8", "67"), ("", "8", "8"), ("", "", "678")]
)
def test_a_shared_host_name_means_the_tasks_that_serve(
    ready: str, opening: str, found: str
) -> None:
    told = (
        replace(
            endpoint(f"t{n}", "b", int(n), ready=n in ready), opening=n in opening, hostname="db"
        )
        for n in "678"
    )
    (view,) = views(built(usual(*((Kind.ENDPOINT, f"{e.task}.shop1", e) for e in told)))).values()
    assert sorted(map(str, view.addresses("db") or ())) == [f"10.128.0.{n}" for n in found]
