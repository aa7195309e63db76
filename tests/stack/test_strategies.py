"""What the managers make of a Deployment's strategy."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.api.convert.service import read_service_spec
from swarmlet.model import ServiceSpec
from tests.manager.world import World, service_spec
from tests.stack.test_manifests import one, workload

APART = """affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution:
  [{topologyKey: kubernetes.io/hostname}]}}"""


def recreated(image: str, replicas: int) -> ServiceSpec:
    spec = read_service_spec(one(workload(replicas=replicas, strategy={"type": "Recreate"})))
    return replace(spec, task=service_spec(image=image).task)


@pytest.mark.parametrize("replicas", [2, 3, 5])
def test_recreate_never_runs_two_versions(replicas: int) -> None:
    world = World(3)
    web = world.add_service(recreated("web:1", 3))
    world.tick(10)

    def settle() -> list[str]:
        slow = world.running(web)[0]
        world.silent.add(slow.node)
        for _ in range(10):
            world.tick()
            assert {task.spec_version for task in world.running(web)} <= {slow.spec_version}
        world.silent.clear()
        world.tick(20)
        return world.images(web)

    world.update(web, recreated("web:2", replicas))
    assert settle() == ["web:2"] * replicas
    world.roll_back(web)
    assert settle() == ["web:1"] * 3


def test_a_rollback_is_as_gentle_as_an_update() -> None:
    spec = read_service_spec(one(workload(replicas=8, minReadySeconds=9)))
    assert spec.rollback == spec.update


@pytest.mark.parametrize(("away", "order"), [(0, "start-first"), (1, "stop-first")])
@pytest.mark.parametrize("needs", [("resources: {limits: {nvidia.com/gpu: 1}}", ""), ("", APART)])
def test_a_task_that_may_be_unavailable_makes_room(
    needs: tuple[str, str], away: int, order: str
) -> None:
    strategy = {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": away}}
    assert one(workload("Deployment", *needs, strategy=strategy))["UpdateConfig"]["Order"] == order
