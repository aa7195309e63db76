"""Who is told of routes and of the ingress's secrets, and how running tasks get an address."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio

from swarmlet.cluster.session import Kind
from swarmlet.cluster.state import SCHEMA
from swarmlet.daemon.manager import Manager
from swarmlet.manager.control import Control
from swarmlet.manager.errors import Conflicting
from swarmlet.model import EndpointSpec, NodeId, PortConfig, Proxy, Role, Secret, ServiceSpec
from tests.lab.waiting import eventually
from tests.manager.leading import lead
from tests.manager.test_assignments import of_kind, told
from tests.manager.world import World, service_spec, with_task


def routed(routes: str = "shop 80") -> ServiceSpec:
    return replace(service_spec(), labels={"swarmlet.routes": routes})


def world_with_roles() -> World:
    """n1 is the manager, and n2 has the label `edge`."""
    world = World(3)
    for id_, node in list(world.state.nodes.items()):
        role = Role.MANAGER if id_ == "n1" else Role.WORKER
        spec = replace(node.spec, role=role, labels={"edge": ""} if id_ == "n2" else {})
        world.write(replace(node, spec=spec, role=role, facts=replace(node.facts, schema=SCHEMA)))
    return world


def test_keys_go_only_to_the_nodes_that_run_the_ingress() -> None:
    world = world_with_roles()
    world.add_network("ingress", ingress=True)
    world.add_service(routed("shop 80 auth=staff"))
    for name, labels in (("tls", {"swarmlet.tls": ""}), ("staff", {}), ("other", {})):
        world.write(Secret(id=name, name=name, data=b"x", labels=labels))
    world.write(Proxy(id="ingress", listen=":80", node_label="edge"))
    world.tick(3)
    manager, edge, other = (told(world, node) for node in ("n1", "n2", "n3"))
    assert [len(of_kind(one, Kind.ROUTE)) for one in (manager, edge, other)] == [1, 1, 0]
    assert {secret.name for secret in of_kind(edge, Kind.PROXY_SECRET)} == {"tls", "staff"}
    for one in (manager, other):
        assert of_kind(one, Kind.PROXY_SECRET) == of_kind(one, Kind.PROXY) == []


def test_only_a_worker_with_the_gateway_sees_functions_that_run_elsewhere() -> None:
    world = world_with_roles()
    function = world.add_service(
        replace(service_spec(replicas=0), labels={"com.openfaas.function": "web"})
    )
    world.add_service(service_spec("db", replicas=0))
    world.write(Proxy(id="functions", listen=":8080", node_label="edge"))
    assert list(world.view.for_node(NodeId("n2")).state.services) == [function]
    assert not world.view.for_node(NodeId("n3")).state.services


def test_tasks_that_await_an_update_of_their_port_are_named() -> None:
    world = world_with_roles()
    world.add_network("ingress", ingress=True)
    web = world.add_service(routed())
    world.tick(5)
    old = {task.id for task in world.running(web)}
    world.update(web, with_task(routed("shop 81"), force_update=1))
    (view,) = of_kind(told(world, "n1"), Kind.ROUTE)
    assert (view.routes, view.routes_before, set(view.outdated)) == ("shop 81", "shop 80", old)
    world.tick(120)
    (view,) = of_kind(told(world, "n1"), Kind.ROUTE)
    assert (view.routes_before, view.outdated) == ("", ())


def test_the_ingress_is_refused_a_published_port() -> None:
    world = world_with_roles()
    endpoint = EndpointSpec(ports=(PortConfig(target=80, published=443),))
    world.add_service(replace(service_spec(), endpoint=endpoint))
    with pytest.raises(Conflicting, match="port 443 is published by service web"):
        world.put(Proxy(id="ingress", listen=":80", listen_tls=":443"))


async def test_the_routed_tasks_of_the_last_release_get_addresses_and_keep_running(
    nursery: trio.Nursery, autojump_clock: trio.abc.Clock
) -> None:
    """That release made no ingress network for them."""
    world = world_with_roles()
    web = world.add_service(routed())
    world.tick(5)
    before = {task.id for task in world.running(web)}
    leadership = lead(world)
    store, control = (
        leadership.store,
        Control(leadership, own=NodeId("n1"), pin_image=Mock(), check_gossip=Mock()),
    )
    nursery.start_soon(leadership.run_roles)
    await Manager._make_ingress_network(cast(Any, Mock(store=store)), control)

    def attached() -> set[str]:
        tasks = store.state.tasks.values()
        return {task.id for task in tasks if any(one.is_late for one in task.endpoints)}

    await eventually(attached, until=lambda found: found == before)
    assert store.state.tasks.keys() == before
