"""One object that a leader's loop cannot handle: it says so, and all others go on."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from swarmlet.cluster.session import Report
from swarmlet.cluster.state import STEP_BYTES_MAX, Draft
from swarmlet.manager import changes, orchestrator, reaper, scheduler
from swarmlet.manager.leadership import Leadership
from swarmlet.model import Node, NodeId, Service, ServiceId, Table, Task
from swarmlet.util.boundary import Boundary
from tests.manager.leading import lead
from tests.manager.world import World, service_spec

FAILURES = (TypeError("an int has no names"), RecursionError(), MemoryError(), AssertionError())


def bad(row: object) -> bool:
    """Whether *row* is of the service (or is the node) that the faults are about."""
    match row:
        case Service():
            return row.spec.name == "bad"
        case Task():
            return row.service == "bad"
        case Node():
            return row.id == "n1"
    return False


def break_at(
    monkeypatch: pytest.MonkeyPatch, module: Any, name: str, failure: BaseException
) -> None:
    """Let the function *name* raise *failure* whenever it is given something bad."""
    whole: Callable[..., Any] = getattr(module, name)

    def broken(*arguments: Any, **named: Any) -> Any:
        if any(map(bad, arguments)):
            raise failure
        return whole(*arguments, **named)

    monkeypatch.setattr(module, name, broken)


async def looks(leadership: Leadership, until: Callable[[], bool]) -> None:
    """Run the roles until *until* holds."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leadership.run_roles)
        for _ in range(1000):
            await trio.sleep(0.05)
            if until():
                nursery.cancel_scope.cancel()
                return
        raise AssertionError(f"not so after 50 s: {leadership.view}")


def make_world() -> World:
    world = World(2)
    for name in ("bad", "good"):
        world.write(Service(id=name, spec=service_spec(name, replicas=2)))
    return world


@pytest.mark.parametrize("failure", FAILURES, ids=lambda f: type(f).__name__)
@pytest.mark.parametrize(
    ("module", "step"),
    [
        (orchestrator, "_replicated"),
        (orchestrator, "fill"),
        (orchestrator, "advance_in_steps"),
        (changes, "_new_task"),
        (scheduler, "_place"),
    ],
    ids=lambda value: getattr(value, "__name__", value),
)
async def test_its_neighbours_run_and_it_says_why(
    module: Any,
    step: str,
    failure: BaseException,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
) -> None:
    if step == "_new_task":  # it gets a decision
        monkeypatch.setattr(changes, "_new_task", _refusing_new_task(changes._new_task, failure))
    else:
        break_at(monkeypatch, module, step, failure)
    leadership = lead(make_world())

    def placed(service: str) -> int:
        tasks = leadership.store.state.tasks.values()
        return sum(bool(task.node) for task in tasks if task.service == service)

    await looks(leadership, lambda: placed("good") == 2 and bool(leadership.view.failures))
    assert placed("bad") == 0
    view = leadership.view
    mine = [t for t in [*view.state.tasks.values(), *view.unmade_tasks()] if t.service == "bad"]
    assert mine
    assert all(type(failure).__name__ in view.status_of(task).error for task in mine)


def _refusing_new_task(whole: Callable[..., None], failure: BaseException) -> Callable[..., None]:
    def broken(draft: Any, new: Any, *more: Any) -> None:
        if bad(new.service):
            raise failure
        whole(draft, new, *more)

    return broken


async def test_what_failed_can_be_removed_and_is_forgotten(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    break_at(monkeypatch, orchestrator, "_replicated", FAILURES[0])
    leadership = lead(make_world())
    await looks(leadership, lambda: bool(leadership.view.failures))
    view = leadership.view
    assert list(view.failures) == [(Table.SERVICE, "bad")]
    draft = Draft(view.state)
    changes.delete_service(draft, view.state.services["bad"], view.now)
    await leadership.commit(draft)
    await looks(leadership, lambda: not leadership.view.failures)


async def test_a_task_whose_end_cannot_be_judged_keeps_nobody_else_from_ending(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    world = World(2)
    ids = {world.add_service(service_spec(name, replicas=1)): name for name in ("bad", "good")}
    world.tick(5)
    for task in world.running():
        world.fail(task.id)
    whole = reaper._ended

    def broken(view: Any, task: Task) -> Any:
        if ids[task.service] == "bad":
            raise TypeError
        return whole(view, task)

    monkeypatch.setattr(reaper, "_ended", broken)
    leadership = lead(world)
    for id_, seen in world.observations.items():
        node = world.state.tasks[id_].node
        leadership.observations.report(node, [Report(id_, seen)], complete=False, now=world.now)

    def ended() -> list[str]:
        tasks = leadership.store.state.tasks.values()
        return [ids[task.service] for task in tasks if task.outcome is not None]

    await looks(leadership, lambda: bool(ended()))
    assert set(ended()) == {"good"}


async def test_a_role_that_fails_as_a_whole_leaves_the_others_their_work(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    def fail(*_: object) -> None:
        raise ValueError

    monkeypatch.setattr(reaper, "_revisions", fail)
    leadership = lead(make_world())
    await looks(leadership, lambda: len(leadership.store.state.tasks) == 4)


async def test_a_record_filled_to_the_brim_takes_its_next_state(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Else the first write of a leader's loop about it would fail, and on each next leader."""
    world = World(2)
    node = world.state.nodes[NodeId("n1")]
    full = dataclasses.replace(node.spec, labels={"x": "y" * (512 * 1024 - 400)})
    world.write(dataclasses.replace(node, spec=full))
    network = world.add_network("ingress", ingress=True)
    leadership = lead(world)
    await looks(leadership, lambda: all(n.ingress for n in leadership.store.state.nodes.values()))
    assert not leadership.view.failures
    assert network.id in leadership.store.state.networks
    assert STEP_BYTES_MAX < 1 << 20  # an entry of the log


async def test_a_service_that_ended_the_daemon_waits_and_the_others_run(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    world = make_world()
    key = f"service/bad@{world.state.services[ServiceId('bad')].version}"
    ended = Boundary(tmp_path)
    with pytest.raises(TypeError) as caught, ended.handling(key):
        raise TypeError
    ended.blame(caught.value)
    leadership = lead(world, Boundary(tmp_path))  # of the next daemon
    await looks(leadership, lambda: len(leadership.store.state.tasks) == 2)
    assert {task.service for task in leadership.store.state.tasks.values()} == {"good"}
    (unmade,) = leadership.view.unmade_tasks()
    assert "the daemon ended while it worked on this" in leadership.view.status_of(unmade).error
    draft = Draft(leadership.store.state)
    service = leadership.store.state.services[ServiceId("bad")]
    draft.put(dataclasses.replace(service, spec=service_spec("bad", replicas=1)))
    await leadership.commit(draft)  # its user changes it
    await looks(leadership, lambda: len(leadership.store.state.tasks) == 3)
