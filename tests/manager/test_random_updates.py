"""Updates, rollbacks and scalings in any order: what every one of them promises at every moment.

A run is a function of its seed; a failure prints it.
"""

from __future__ import annotations

import dataclasses
from collections import Counter

import pytest

from swarmlet.manager import orchestrator, updater
from swarmlet.model import (
    Availability,
    ContainerTemplate,
    FailureAction,
    Global,
    Placement,
    Replicated,
    ServiceId,
    ServiceSpec,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
)
from tests.manager.world import World, service_spec, with_task
from tests.seeds import fresh, in_turns

NODES = 3
SEEDS = [*in_turns("updates", range(10), 2), *fresh("updates", 3)]


class Scenario:
    """A service under a restless user, and how many of its tasks must serve."""

    def __init__(self, seed: int, mode: Replicated | Global) -> None:
        self.world = World(NODES, seed=seed, restart_ticks=5)
        self.rng = self.world.rng
        self.world.broken.update(f"broken:{number}" for number in range(100))
        self.web = self.world.add_service(
            self._changed(dataclasses.replace(service_spec(), mode=mode), "good:0")
        )
        self.world.tick(10)
        self._promise()

    @property
    def spec(self) -> ServiceSpec:
        return self.world.state.services[self.web].spec

    @property
    def tasks(self) -> int:
        """How many there are to be."""
        mode = self.spec.mode
        return mode.replicas if isinstance(mode, Replicated) else NODES

    def _changed(self, spec: ServiceSpec, image: str) -> ServiceSpec:
        def config() -> UpdateConfig:
            return UpdateConfig(
                parallelism=self.rng.choice((0, 1, 1, 2)),
                delay=self.rng.choice((0.0, 3.0)),
                monitor=self.rng.choice((0.0, 2.0)),
                failure_action=self.rng.choice((FailureAction.PAUSE, FailureAction.ROLLBACK)),
                order=self.rng.choice(list(UpdateOrder)),
            )

        container = dataclasses.replace(spec.task.container, image=image)
        spec = dataclasses.replace(spec, update=config(), rollback=config())
        return with_task(spec, container=container)

    def act(self, number: int) -> None:
        world, rng = self.world, self.rng
        match rng.choice(("update", "update", "broken", "back", "scale", "resume", "turn")):
            case "update":
                world.update(self.web, self._changed(self.spec, f"good:{number}"))
            case "broken":
                world.update(self.web, self._changed(self.spec, f"broken:{number}"))
            case "back" if world.state.services[self.web].previous_spec:
                world.roll_back(self.web)
            case "scale" if isinstance(self.spec.mode, Replicated):
                mode = Replicated(rng.randint(1, 8))
                world.update(self.web, dataclasses.replace(self.spec, mode=mode))
            case "resume":
                world.update(self.web, self.spec)
            case "turn":
                world.change_leader()

    def _promise(self) -> None:
        """All is as it was asked for: begin to count again."""
        self.served, self.away = self.tasks, 0

    def check(self) -> None:
        """No more are away than the widest of the updates since then may take out at a time."""
        self.served = min(self.served, self.tasks)
        for config in (self.spec.update, self.spec.rollback):
            at_once = config.parallelism or self.served
            self.away = max(self.away, at_once if config.order is UpdateOrder.STOP_FIRST else 0)
        seen = self.world.observations
        serving = {task.place for task in self.world.running(self.web) if seen[task.id].ready}
        assert len(serving) >= self.served - self.away, sorted(serving)
        if len(serving) == self.tasks:
            self._promise()


def spread(world: World, service: ServiceId) -> list[int]:
    counts = Counter(world.nodes_of(service))
    return [counts[node] for node in sorted(world.state.nodes)]


@pytest.mark.level3
@pytest.mark.parametrize("mode", [Replicated(4), Global()], ids=["replicated", "global"])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_order_of_updates_takes_more_out_of_service_than_was_allowed(
    seed: int, mode: Replicated | Global
) -> None:
    scenario = Scenario(seed, mode)
    world, web = scenario.world, scenario.web
    for number in range(1, 40):
        scenario.act(number)
        for _ in range(scenario.rng.randint(0, 15)):
            world.tick()
            scenario.check()
    world.tick(60)
    world.update(web, scenario._changed(scenario.spec, "good:100"))
    world.tick(400)
    assert world.phase(web) is UpdatePhase.COMPLETED
    assert world.images(web) == ["good:100"] * scenario.tasks
    assert max(spread(world, web)) - min(spread(world, web)) <= 1
    before = world.changes
    world.tick(400)
    assert world.changes == before


def compare_steps(world: World, monkeypatch) -> None:
    def none(*_):
        yield
        return set(), []

    view = dataclasses.replace(world.view, now=world.now + 1)
    quick = orchestrator.reconcile(view)
    with monkeypatch.context() as patch:
        patch.setattr(updater, "_passed_over", none)
        thorough = orchestrator.reconcile(view)
    assert (quick, quick.wake_at) == (thorough, thorough.wake_at)


@pytest.mark.parametrize("seed", range(3))
def test_an_update_takes_the_same_steps_if_it_passes_over_no_place(seed: int, monkeypatch) -> None:
    scenario = Scenario(seed, Replicated(8))
    for number in range(200):
        if number % 20 == 0:
            scenario.act(number // 20)
        compare_steps(scenario.world, monkeypatch)
        scenario.world.tick()


@pytest.mark.parametrize("parallelism", [1, 3])
def test_a_place_that_was_passed_over_is_next_if_those_before_have_no_room(
    parallelism: int, monkeypatch
) -> None:
    world = World(3)
    spec = with_task(service_spec(replicas=13), placement=Placement(max_replicas_per_node=4))
    spec = dataclasses.replace(spec, update=UpdateConfig(parallelism=parallelism, monitor=1.0))
    web = world.add_service(spec)
    world.tick(5)
    world.drain("n2", Availability.PAUSE)
    world.update(web, with_task(spec, container=ContainerTemplate(image="busybox:2")))
    for _ in range(80):
        compare_steps(world, monkeypatch)
        world.tick()
    assert world.images(web).count("busybox:2") == 8
