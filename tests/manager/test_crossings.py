"""Updates, drains, losses and failures that cross each other, some of them within one pass."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from swarmlet.manager.losthosts import is_halted
from swarmlet.manager.updater import SETTLED, UNDER_WAY
from swarmlet.manager.view import is_wanted
from swarmlet.model import (
    Availability,
    Desired,
    EndpointSpec,
    FailureAction,
    Global,
    OfflinePolicy,
    PortConfig,
    PublishMode,
    Replicated,
    ServiceSpec,
    TaskState,
    UpdateConfig,
    UpdateOrder,
)
from tests.manager.test_updater import with_image
from tests.manager.world import World, service_spec
from tests.seeds import IS_LONG, fresh

NODES = "n1", "n2", "n3"
BROKEN = "busybox:broken"
HOST_PORT = EndpointSpec(ports=(PortConfig(target=80, published=80, mode=PublishMode.HOST),))
KINDS: list[dict[str, Any]] = [
    {},
    {"offline": OfflinePolicy.PIN},
    {"replace_after": 8.0},
    {"endpoint": HOST_PORT},
]
MODES: list[Replicated | Global] = [Replicated(1), Replicated(3), Global()]


class Scenario:
    def __init__(self, seed: int) -> None:
        rng = self.rng = random.Random(seed)
        self.world = World(
            len(NODES), seed=seed, start_ticks=rng.choice([2, 12]), restart_ticks=rng.choice([0, 3])
        )
        self.world.broken.add(BROKEN)
        self.config = UpdateConfig(
            monitor=2.0,
            order=rng.choice(list(UpdateOrder)),
            parallelism=rng.randrange(3),
            failure_action=rng.choice(list(FailureAction)),
        )
        spec = replace(
            service_spec(),
            mode=rng.choice(MODES),
            update=self.config,
            rollback=replace(self.config, failure_action=FailureAction.PAUSE),
            **rng.choice(KINDS),
        )
        self.web = self.world.add_service(spec)
        self.lost: set[str] = set()  # tasks, which may come back beside their successors
        self.world.tick(20)

    @property
    def spec(self) -> ServiceSpec:
        return self.world.state.services[self.web].spec

    def happen(self) -> None:
        world, rng, web = self.world, self.rng, self.web
        node = rng.choice(NODES)
        match rng.randrange(13):
            case 0 | 1 | 2:
                world.update(web, with_image(self.spec, f"busybox:{rng.random()}"))
            case 3:
                world.update(web, with_image(self.spec, BROKEN))
            case 4 if world.state.services[web].previous_spec:
                world.roll_back(web)
            case 5 if isinstance(self.spec.mode, Replicated):
                world.update(web, replace(self.spec, mode=Replicated(rng.randrange(4))))
            case 6 | 7 | 8:
                world.drain(node, rng.choice(list(Availability)))
            case 9:
                world.lose(node)
                self.lost |= {task.id for task in world.tasks(web) if task.node == node}
            case 10:
                world.find_again(node)
            case 11:
                world.change_leader()
            case 12 if running := world.running(web):
                world.fail(rng.choice(running).id)

    def tick(self) -> None:
        """Let a second pass, and check what holds at every moment."""
        world = self.world
        waiting = {task.id for task in world.tasks(self.web) if task.desired is Desired.READY}
        world.tick()
        view = world.view
        present = [t for t in world.tasks(self.web) if t.outcome is None and view.is_up(t.node)]
        most = 2 if self.config.order is UpdateOrder.START_FIRST else 1
        wanted = Counter(
            task.place for task in present if is_wanted(task) and task.id not in self.lost
        )
        assert max(wanted.values(), default=0) <= most
        for task in present:
            if task.id in waiting and view.status_of(task).state is TaskState.RUNNING:
                assert world.state.nodes[task.node].spec.availability is not Availability.DRAIN


@pytest.mark.parametrize("seed", fresh("crossings", 3000 if IS_LONG else 30))
def test_no_place_has_tasks_to_spare_and_all_comes_to_rest(seed: int) -> None:
    scenario = Scenario(seed)
    world, web, config = scenario.world, scenario.web, scenario.config
    for _ in range(scenario.rng.randint(2, 10)):
        scenario.happen()
        for _ in range(scenario.rng.choice([0, 1, 1, 2, 3, 6, 20])):
            scenario.tick()
    for node in NODES:
        world.find_again(node)
        world.drain(node, Availability.ACTIVE)
    for _ in range(150):
        scenario.tick()
    assert world.phase(web) not in UNDER_WAY
    image, mode = scenario.spec.task.container.image, scenario.spec.mode
    if image == BROKEN or is_halted(world.state.services[web].update):
        return
    count = mode.replicas if isinstance(mode, Replicated) else len(NODES)
    assert len(world.running(web)) == count
    gives_up = config.failure_action is FailureAction.CONTINUE
    if world.phase(web) in SETTLED and not (gives_up and config.order is UpdateOrder.START_FIRST):
        assert world.images(web) == [image] * count
    changes = world.changes
    world.tick(10)
    assert world.changes == changes
