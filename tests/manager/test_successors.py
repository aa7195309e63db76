"""With stop-first a new task does not run beside an old one that is still within its grace."""

import dataclasses

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.model import Desired, Sidecar
from tests.manager.world import World, service_spec, with_task


@pytest.mark.parametrize("is_sidecar", [False, True])
def test_a_successor_waits_for_as_long_as_the_old_task_may_take(is_sidecar):
    world, quick = World(1), service_spec(replicas=1)
    (node,) = world.state.nodes.values()
    world.edit_node(node.id, facts=dataclasses.replace(node.facts, schema=SCHEMA))
    slow = dataclasses.replace(quick.task.container, stop_grace=600)
    beside = with_task(quick, sidecars=(Sidecar(name="side", container=slow),))
    db = world.add_service(beside if is_sidecar else with_task(quick, container=slow))
    world.tick(8)
    world.update(db, quick)
    for seconds, desired in (0, Desired.READY), (500, Desired.READY), (500, Desired.RUNNING):
        world.now += seconds
        for _ in range(3):
            world.look()  # the node reports no end
        assert min(task.desired for task in world.state.tasks.values()) is desired
