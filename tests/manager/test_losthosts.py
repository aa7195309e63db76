"""Updates under which hosts go down and stay down: by the new version, or by chance."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace
from typing import Any

import pytest

from swarmlet.cluster.session import HostView
from swarmlet.manager.losthosts import is_halted
from swarmlet.model import (
    Desired,
    End,
    FailureAction,
    Global,
    NodeId,
    OfflinePolicy,
    Replicated,
    ServiceId,
    TaskState,
    UpdateOrder,
    UpdatePhase,
)
from tests.manager.test_update_slots import started, update
from tests.manager.test_updater import rolling
from tests.manager.world import World


def crash(
    world: World,
    seconds: int = 80,
    *,
    after: int = 3,
    noticed: int = 4,
    only: Container[str] | None = None,
    elects: bool = False,
    in_order: bool = False,
) -> None:
    """Hosts fall silent *after* so many seconds with version 2, and are *noticed* later."""
    began: dict[NodeId, float] = {}
    for _ in range(seconds):
        world.tick()
        for task in world.state.tasks.values():
            is_new = task.spec_version == 2 and task.desired is Desired.RUNNING
            if (
                is_new
                and task.node not in {"", *world.silent}
                and (only is None or task.node in only)
            ):
                began.setdefault(task.node, world.now)
        for node, at in began.items():
            if world.now == at + after:
                world.silent.add(node)
                if in_order:
                    world.hosts[node] = HostView(shuts_down=True)
                if elects:
                    world.change_leader()
            if world.now == at + after + noticed:
                world.lose(node)


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize(
    "how", [{"after": 0}, {"after": 2}, {"after": 2, "noticed": 30}, {"after": 2, "elects": True}]
)
@pytest.mark.parametrize(
    "fields", [{"mode": Global()}, {"mode": Replicated(6), "offline": OfflinePolicy.PIN}]
)
def test_an_update_pauses_when_it_has_taken_two_hosts_down(order, how, fields) -> None:
    world = World(6)
    web = started(world, update=rolling(order=order), **fields)
    update(world, web)
    crash(world, **how)
    assert world.phase(web) is UpdatePhase.PAUSED
    assert len(world.silent) == 2
    assert ", ".join(sorted(world.silent)) in str(world.state.services[web].update)
    world.update(web, world.state.services[web].spec)
    world.tick(40)
    assert world.phase(web) is UpdatePhase.COMPLETED


@pytest.mark.parametrize("mode", [Global(), Replicated(3)])
def test_hosts_that_are_back_after_the_rollback_get_the_old_version(mode: Any) -> None:
    world = World(6)
    web = started(world, mode=mode, update=rolling(failure_action=FailureAction.ROLLBACK))
    before = world.images(web)
    update(world, web)
    crash(world, after=2)
    assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED
    assert len(world.silent) == 2
    for node in sorted(world.silent):
        world.find_again(node)
    world.tick(20)
    assert world.images(web) == before


@pytest.mark.parametrize(
    ("nodes", "config", "how"),
    [
        (3, {}, {"only": {"n1"}}),
        (20, {"parallelism": 10}, {"only": {"n1", "n9"}, "after": 1}),
        (6, {"max_failure_ratio": 0.4}, {"only": {"n1", "n2"}}),
        (3, {"failure_action": FailureAction.CONTINUE}, {"only": {"n1", "n2"}}),
        (4, {"delay": 100}, {"only": {"n1", "n2"}, "after": 140, "seconds": 450}),
        (6, {}, {"only": {"n1", "n2"}, "after": 2, "in_order": True}),
    ],
    ids=["one", "few of many", "allowed", "continue", "much later", "shut down in order"],
)
def test_an_update_goes_on_without_some_hosts(nodes, config, how) -> None:
    world = World(nodes)
    web = started(world, mode=Global(), update=rolling(**config))
    update(world, web)
    crash(world, **how)
    assert world.silent == how["only"]
    assert world.phase(web) is UpdatePhase.COMPLETED


def test_hosts_that_were_gone_before_their_turn_do_not_count() -> None:
    world = World(4)
    web = started(world, mode=Global(), update=rolling(parallelism=2))
    update(world, web)
    world.look()
    world.lose("n1")
    world.lose("n2")
    world.tick(30)
    assert world.phase(web) is UpdatePhase.COMPLETED


def halted(mode: Any, **config: Any) -> tuple[World, ServiceId]:
    world = World(8)
    web = started(world, mode=mode, update=rolling(**config))
    update(world, web)
    crash(world, after=2)
    assert world.phase(web) is UpdatePhase.PAUSED
    return world, web


def serving(world: World) -> list[int]:
    return [task.spec_version for task in world.state.tasks.values() if world.view.is_ready(task)]


@pytest.mark.parametrize("order", UpdateOrder)
def test_replicas_that_the_new_version_took_down_come_back_in_the_old_one(order) -> None:
    world, web = halted(Replicated(4), order=order)
    assert (len(world.silent), serving(world)) == (2, [1] * 4)
    world.update(web, world.state.services[web].spec)
    world.tick(80)
    assert (world.phase(web), serving(world)) == (UpdatePhase.COMPLETED, [2] * 4)


def test_without_a_task_of_the_old_version_lost_replicas_wait_for_the_user() -> None:
    world, web = halted(Replicated(1))
    assert (len(world.silent), serving(world)) == (2, [])
    world.roll_back(web)
    world.tick(30)
    assert len(serving(world)) == 1


def test_a_task_that_stands_in_for_the_new_version_keeps_to_the_restart_policy() -> None:
    world, _ = halted(Replicated(4))
    last = max(world.state.tasks.values(), key=lambda task: task.created_at)
    world.fail(last.id)
    world.tick()
    again = max(world.state.tasks.values(), key=lambda task: task.created_at)
    assert (again.spec_version, again.attempt) == (1, 1)


def test_hosts_are_watched_in_an_update_that_has_paused_for_another_reason() -> None:
    world = World(8)
    web = started(world, mode=Replicated(4), update=rolling(order=UpdateOrder.STOP_FIRST))
    update(world, web)
    world.tick(2)
    world.fail(next(task.id for task in world.state.tasks.values() if task.spec_version == 2))
    world.tick()
    assert world.phase(web) is UpdatePhase.PAUSED
    crash(world, after=8)
    assert len(world.silent) <= 3
    assert serving(world) == [1] * 4


def test_the_words_of_a_failed_task_halt_nothing() -> None:
    world = World(3)
    web = started(world, update=rolling())
    update(world, web)
    world.tick(2)
    new = next(task for task in world.tasks(web) if task.spec_version == 2)
    world.observe(new.id, TaskState.FAILED, error="hosts went down 2 times")
    world.tick(3)
    status = world.state.services[web].update
    assert status is not None
    assert "hosts went down" in status.message
    assert not is_halted(status)


@pytest.mark.parametrize(
    ("nodes", "reboots", "halts"),
    [(4, [1], False), (4, [1, 1], True), (20, [1, 1], False), (20, [2], True), (20, [1] * 3, True)],
)
def test_hosts_that_come_back_count_in_the_same_budget(nodes, reboots, halts) -> None:
    world = World(nodes)
    web = started(world, mode=Global(), update=replace(rolling(parallelism=0), monitor=30.0))
    update(world, web)
    world.tick(8)
    for task, times in zip(world.running(web), reboots, strict=False):
        ends = tuple(End(attempt=attempt, at=0) for attempt in range(times))
        world.observe(task.id, TaskState.RUNNING, ready=True, attempt=times, ends=ends)
    world.look()
    assert is_halted(world.state.services[web].update) is halts
