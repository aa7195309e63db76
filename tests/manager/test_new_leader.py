"""What a leader does not know yet, or no longer, is not taken for a fact."""

from __future__ import annotations

import dataclasses
from ipaddress import ip_network
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.cluster.containerlookup import look_for
from swarmlet.api.http.call import Call
from swarmlet.cluster.session import HostPrefix, HostView, Report, Status
from swarmlet.manager import reaper
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.leadership import REPORTS_TIMEOUT
from swarmlet.manager.writer import Writer
from swarmlet.model import (
    ContainerTemplate,
    Desired,
    End,
    EndpointSpec,
    FailureAction,
    NetworkSpec,
    NodeId,
    Observation,
    OfflinePolicy,
    PortConfig,
    RestartCondition,
    RestartPolicy,
    ServiceId,
    ServiceSpec,
    TaskId,
    TaskState,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
)
from tests.manager.leading import lead
from tests.manager.test_control import control_of
from tests.manager.test_dispatcher import hello, leading, session
from tests.manager.world import World, service_spec, with_task

START_FIRST = UpdateConfig(monitor=2.0, order=UpdateOrder.START_FIRST)


def spec_of(image: str, update: UpdateConfig, replicas: int = 1) -> ServiceSpec:
    return dataclasses.replace(service_spec(replicas=replicas, image=image), update=update)


def test_start_first_keeps_the_old_task_until_the_new_one_is_heard_to_be_ready() -> None:
    world = World(3, start_ticks=10)
    web = world.add_service(spec_of("busybox:1", START_FIRST))
    world.tick(15)
    world.update(web, spec_of("busybox:2", START_FIRST))
    world.tick(3)
    world.change_leader(looks_first=True)
    assert world.images(web) == ["busybox:1"]
    world.tick(20)
    assert (world.images(web), world.phase(web)) == (["busybox:2"], UpdatePhase.COMPLETED)


def test_a_drained_node_keeps_its_task_until_the_next_one_is_heard_to_be_ready() -> None:
    world = World(3, start_ticks=10)
    web = world.add_service(spec_of("busybox:1", START_FIRST))
    world.tick(15)
    (old,) = world.running(web)
    world.drain(old.node)
    world.tick(3)
    world.change_leader(looks_first=True)
    assert world.state.tasks[old.id].desired is Desired.RUNNING
    world.tick(20)
    assert world.nodes_of(web) not in ([], [old.node])


def slow_update(world: World) -> ServiceId:
    config = UpdateConfig(monitor=2.0, delay=40.0, failure_action=FailureAction.ROLLBACK)
    web = world.add_service(spec_of("busybox:1", config, 3))
    world.tick(6)
    world.update(web, spec_of("busybox:2", config, 3))
    return web


def test_a_failure_that_the_last_leader_passed_over_rolls_nothing_back() -> None:
    world = World(3)
    web = slow_update(world)
    world.tick(15)
    (new,) = (task for task in world.running(web) if task.spec_version == 2)
    world.fail(new.id)
    world.tick(15)
    world.change_leader(looks_first=True)
    world.tick(200)
    assert (world.images(web), world.phase(web)) == (["busybox:2"] * 3, UpdatePhase.COMPLETED)


def test_a_version_that_fails_is_rolled_back_whenever_the_leader_changes() -> None:
    for seconds in range(6):
        world = World(3)
        world.broken.add("busybox:2")
        web = slow_update(world)
        world.tick(seconds)
        world.change_leader(looks_first=True)
        world.tick(40)
        assert world.phase(web) is UpdatePhase.ROLLBACK_COMPLETED


def test_a_pinned_task_does_not_leave_a_node_that_has_yet_to_name_its_devices() -> None:
    world = World(2)
    with_card = HostView(devices=("nvidia.com/gpu:1", "nvidia.com/gpu=0"))
    world.hosts = dict.fromkeys(world.state.nodes, with_card)
    spec = with_task(
        service_spec(replicas=1), container=ContainerTemplate(image="a", devices=("gpu:1",))
    )
    model = world.add_service(dataclasses.replace(spec, offline=OfflinePolicy.PIN))
    world.tick(5)
    (first,) = world.running(model)
    world.fail(first.id)
    del world.hosts[first.node]
    world.change_leader()
    world.tick(2)
    world.hosts[first.node] = with_card
    world.tick(20)
    assert world.nodes_of(model) == [first.node]
    world.hosts[first.node] = HostView()
    world.fail(world.running(model)[0].id)
    world.tick(40)
    assert world.nodes_of(model) not in ([], [first.node]), "now it is known to have none"


async def test_exec_finds_a_container_whose_node_reports_a_moment_later(
    autojump_clock: MockClock,
) -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=1))
    world.tick(5)
    (task,) = world.running(web)
    async with leading(world) as (leadership, _), trio.open_nursery() as nursery:

        async def report() -> None:
            await trio.sleep(1)
            seen = Observation(state=TaskState.RUNNING, container="abc")
            leadership.observations.report(task.node, [Report(task.id, seen)], complete=True, now=0)

        nursery.start_soon(report)
        call = Call(Mock(headers={}), Mock(control=control_of(leadership)), {}, Mock())
        assert await look_for(call, "web.1") == {"Node": task.node, "Container": "abc"}
        assert trio.current_time() == 1, "the other node is not waited for"


async def test_exec_asks_a_node_that_never_reports(autojump_clock: MockClock) -> None:
    world = World(2)
    web = world.add_service(service_spec(replicas=1))
    world.tick(5)
    (task,) = world.running(web)
    async with leading(world) as (leadership, _):
        call = Call(Mock(headers={}), Mock(control=control_of(leadership)), {}, Mock())
        assert await look_for(call, "web.1") == {"Node": task.node, "Container": f"web.1.{task.id}"}
        assert await look_for(call, "web.2") is None


async def test_the_nodes_are_awaited_also_while_the_first_assignments_are_worked_out(
    autojump_clock: MockClock,
) -> None:
    world = World(2)
    world.add_service(service_spec(replicas=1000))
    world.look()
    async with leading(world) as (leadership, _):
        assert leadership.view.awaits_nodes()


@pytest.mark.parametrize("by_a_port", [False, True])
async def test_a_subnet_is_chosen_once_the_hosts_have_told_theirs(
    autojump_clock: MockClock, by_a_port: bool
) -> None:
    lan = HostPrefix(subnet="10.128.0.0/16", interface="eth1")
    async with leading(World(2)) as (leadership, dispatcher), trio.open_nursery() as nursery:

        async def tell() -> None:
            await trio.sleep(1)
            async with session(dispatcher, hello()) as stream:
                await trio.sleep(1)
                await stream.send(Status(host=HostView(surroundings=(lan,))))
                await trio.sleep_forever()

        nursery.start_soon(tell)
        leadership.observations.see_host(NodeId("n2"), HostView())
        control = control_of(leadership)
        if by_a_port:
            endpoint = EndpointSpec(ports=(PortConfig(target=80, published=8080),))
            await control.create_service(dataclasses.replace(service_spec(), endpoint=endpoint))
        else:
            await control.create_network(NetworkSpec(name="shop"))
        (network,) = leadership.store.state.networks.values()
        assert not ip_network(network.subnet).overlaps(ip_network(lan.subnet))
        assert trio.current_time() < REPORTS_TIMEOUT
        nursery.cancel_scope.cancel()


def watched(world: World) -> tuple[ServiceId, TaskId]:
    """A slow update, and its first new task, which has just become ready."""
    web = slow_update(world)
    while "busybox:2" not in world.images(web):
        world.tick()
    return web, next(task.id for task in world.running(web) if task.spec_version == 2)


def crash(world: World, task: TaskId, held: float | None, *, is_back: bool) -> None:
    ends = (End(attempt=0, at=world.now, exit_code=3, error="task: non-zero exit (3)"),)
    told = {"ready": True, "attempt": 1} if is_back else {"exit_code": 3}
    world.observe(task, TaskState.RUNNING, ends=ends, held=held, **told)


@pytest.mark.parametrize("is_back", [False, True])
def test_a_crash_while_nobody_leads_counts_against_the_update(is_back: bool) -> None:
    world = World(3)
    web, task = watched(world)
    crash(world, task, 1.0, is_back=is_back)
    world.now += 20
    world.change_leader(looks_first=True)
    world.look()
    assert world.phase(web) is UpdatePhase.ROLLBACK_STARTED
    assert not is_back or "exit (3)" in str(world.state.services[web].update)


@pytest.mark.parametrize("leads_before", [False, True])
@pytest.mark.parametrize(("held", "is_back"), [(10.0, False), (10.0, True), (None, True)])
def test_a_new_leader_passes_over_a_crash_after_the_watch(held, is_back, leads_before) -> None:
    world = World(3)
    web, task = watched(world)
    world.tick(10)
    if leads_before:
        world.change_leader()
    crash(world, task, held, is_back=is_back)
    if not leads_before:
        world.change_leader()
    world.look()
    assert world.phase(web) is UpdatePhase.UPDATING


def test_a_new_leader_forgets_a_crash_from_before_the_update_was_resumed() -> None:
    world = World(3)
    web, task = watched(world)
    spec = spec_of("busybox:2", UpdateConfig(), 3)
    world.update(web, spec)
    crash(world, task, 1.0, is_back=True)
    world.look()
    assert world.phase(web) is UpdatePhase.PAUSED
    world.now += 1
    world.update(web, spec)
    world.change_leader()
    world.look()
    assert world.phase(web) is UpdatePhase.UPDATING


def never_restarted(world: World) -> tuple[ServiceId, TaskId]:
    """A slow update without restarts, and its first new task, which has just become ready."""
    config = UpdateConfig(monitor=2.0, delay=40.0)
    policy = RestartPolicy(condition=RestartCondition.NONE)
    web = world.add_service(spec_of("busybox:1", config, 3))
    world.tick(15)
    world.update(web, with_task(spec_of("busybox:2", config, 3), restart=policy))
    while "busybox:2" not in world.images(web):
        world.tick()
    return web, next(task.id for task in world.running(web) if task.spec_version == 2)


@pytest.mark.parametrize(("held", "is_down"), [(10.0, False), (None, False), (10.0, True)])
def test_a_late_failure_without_a_successor_stops_no_update_of_a_new_leader(held, is_down) -> None:
    world = World(3)
    web, task = never_restarted(world)
    world.tick(10)
    world.observe(task, TaskState.FAILED, exit_code=3, held=held)
    world.tick(10)
    if is_down:
        world.lose(world.state.tasks[task].node)
    world.change_leader(looks_first=True)
    world.tick(100)
    assert world.phase(web) is UpdatePhase.COMPLETED


@pytest.mark.parametrize(("state", "held"), [(TaskState.FAILED, 1.0), (TaskState.REJECTED, None)])
def test_an_early_failure_that_the_last_leader_only_wrote_down_counts(state, held) -> None:
    world = World(3, start_ticks=10)
    web, task = never_restarted(world)
    world.observe(task, state, held=held)
    world._enact(reaper.reap(world.view))
    world.change_leader(looks_first=True)
    world.look()
    assert (world.phase(web), world.images(web)) == (UpdatePhase.PAUSED, ["busybox:1"] * 2)


async def test_a_writer_of_an_earlier_term_does_not_blame_other_clients():
    leadership = lead(World())
    leadership.term += 1  # not the log's
    with pytest.raises(Unavailable, match="not made: a new leader was elected"):
        await Writer(leadership, "request").write(lambda state, draft: "")


@pytest.mark.parametrize(("is_timed", "begun"), [(True, 2), (False, 1)], ids=["timed", "untimed"])
def test_the_time_that_a_node_has_watched_its_task_counts(is_timed: bool, begun: int) -> None:
    world = World(3)
    web, task = watched(world)
    world.observe(task, TaskState.RUNNING, ready=True, ready_at=world.now if is_timed else None)
    world.now += 30  # of the 42 seconds of monitor time and delay
    world.change_leader(looks_first=True)
    world.tick(8)
    assert sum(one.spec_version == 2 for one in world.tasks(web)) == 1
    world.tick(8)
    assert sum(one.spec_version == 2 for one in world.tasks(web)) == begun
