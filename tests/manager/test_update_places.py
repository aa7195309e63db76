"""Updates that meet a place which cannot go along: its node is away, or its task fails or waits."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from swarmlet.model import Global, NodeId, ServiceId, UpdateOrder, UpdatePhase
from tests.manager.test_updater import rolling, with_image
from tests.manager.world import World, service_spec, with_task


def started(world: World, task: dict[str, Any] | None = None, **fields: Any) -> ServiceId:
    spec = dataclasses.replace(service_spec(), **{"update": rolling(), **fields})
    web = world.add_service(with_task(spec, **task or {}))
    world.tick(6)
    return web


def update(world: World, web: ServiceId, image: str = "busybox:2", **task: Any) -> None:
    world.update(web, with_task(with_image(world.state.services[web].spec, image), **task))


@pytest.mark.parametrize("order", UpdateOrder)
def test_a_global_update_goes_on_when_a_node_is_lost_at_its_turn(order: UpdateOrder) -> None:
    world = World(3)
    web = started(world, mode=Global(), update=rolling(order=order))
    world.silent.add(NodeId("n1"))
    update(world, web)
    world.tick(3)
    world.lose("n1")
    world.tick(40)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert world.images(web) == ["busybox:2"] * 2
    world.find_again("n1")
    world.tick(20)
    assert world.images(web) == ["busybox:2"] * 3
