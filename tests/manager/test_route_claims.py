"""A host and path belong to one stack, or to one service outside stacks."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.fields.errors import SpecError
from swarmlet.manager import levels, routing
from swarmlet.manager.errors import BadRequest
from swarmlet.model import (
    HOST_NETWORK,
    NAMESPACE,
    NetworkAttachment,
    PortConfig,
    Protocol,
    Proxy,
    ServiceSpec,
)
from swarmlet.model.routes import LABEL
from tests.manager.world import World, service_spec, with_task


def routed(name: str, routes: str) -> ServiceSpec:
    """The service STACK_NAME is in that stack."""
    stack = {NAMESPACE: name.partition("_")[0]} if "_" in name else {}
    return replace(service_spec(name), labels={LABEL: routes, **stack})


def world_with(*specs: ServiceSpec) -> World:
    world = World(1)
    world.add_network("ingress", ingress=True)
    for spec in specs:
        world.add_service(spec)
    return world


@pytest.mark.parametrize(
    ("held", "name", "asked", "is_refused"),
    [
        ("shop/api", "staging_web", "shop/api 81", True),
        ("shop/api", "prod", "shop/api", True),
        ("shop/api", "staging_web", "other, SHOP/%61pi/", True),
        ("shop/api", "staging_web", "shop/api/*", True),
        ("/ 80", "staging_web", "/* 80", True),
        ("shop", "staging_web", "shop weight=1", True),
        ("shop weight=1", "staging_web", "shop", True),
        ("shop weight=1", "staging_web", "shop weight=1, shop/ 81", True),
        ("shop weight=1", "staging_web", "shop weight=0", False),
        ("shop/api", "prod_other", "shop/api", False),
        ("shop/api", "staging_web", "shop, shop/api/v2, other/api, /api", False),
    ],
)
def test_a_new_claim(held: str, name: str, asked: str, is_refused: bool) -> None:
    state = world_with(routed("prod_web", held)).state
    if is_refused:
        with pytest.raises(SpecError, match=r"belongs to stack prod; .* weight="):
            routing.check_owner(state, routed(name, asked))
    else:
        routing.check_owner(state, routed(name, asked))


def test_a_claim_that_exists_can_be_updated_but_not_taken_back_once_it_is_given_up() -> None:
    world = world_with(routed("blue", "shop"))
    green = world.add_service(routed("green", "shop"))  # as an earlier release allowed
    world.update(green, routed("green", "shop 81 sticky"))
    (warning,) = routing.route_warnings(world.state, routed("green", "shop"))
    assert warning.startswith("service blue and service green share the route shop")
    world.update(green, routed("green", "other"))
    with pytest.raises(SpecError, match="belongs to service blue"):
        world.roll_back(green)


def test_a_service_takes_only_its_own_routes_into_another_stack() -> None:
    world = world_with(routed("prod_api", "shop"))
    web = world.add_service(routed("prod_web", "shop, own"))
    with pytest.raises(SpecError, match="the route shop belongs to stack prod"):
        world.update(web, replace(routed("staging_web", "shop, own"), name="prod_web"))
    world.update(web, replace(routed("staging_web", "own"), name="prod_web"))


@pytest.mark.parametrize(
    ("port", "warns"),
    [
        (PortConfig(target=81), True),
        (PortConfig(target=80), False),
        (PortConfig(target=81, ip="127.0.0.1"), False),
        (PortConfig(target=81, protocol=Protocol.UDP), False),
    ],
)
def test_a_guarded_port_that_is_published_gets_a_warning(port: PortConfig, warns: bool) -> None:
    spec, state = routed("web", "shop 80, shop/admin 81 auth=staff"), world_with().state
    spec = replace(spec, endpoint=replace(spec.endpoint, ports=(port,)))
    assert bool(routing.route_warnings(state, spec)) == warns
    on_host = with_task(spec, networks=(NetworkAttachment(target=HOST_NETWORK),))
    assert routing.route_warnings(state, on_host)


def test_weights_wait_until_every_ingress_knows_them() -> None:
    world, spec = world_with(), routed("web", "shop weight=1")
    (node,) = world.state.nodes.values()
    assert world.state.cluster is not None
    world.write(replace(world.state.cluster, level=SCHEMA), Proxy(id="ingress"))
    world.write(replace(node, facts=replace(node.facts, schema=levels.RELEASE_1_0)))
    with pytest.raises(BadRequest, match="does not know weight="):
        levels.check_service(world.state, spec)
    world.edit_node(node.id, facts=replace(node.facts, schema=SCHEMA))
    levels.check_service(world.state, spec)
