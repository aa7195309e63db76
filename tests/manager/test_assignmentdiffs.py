"""What many tasks or services repeat is held once, on the leader and on their node."""

from __future__ import annotations

import gc
import tracemalloc
from dataclasses import replace
from unittest.mock import Mock

import pytest
from trio.testing import memory_stream_pair

from swarmlet.cluster import wire
from swarmlet.cluster.assignment import Assignment, Receiver, load
from swarmlet.cluster.session import EndpointView, ItemKey, Kind, TaskAssignment
from swarmlet.manager.assignmentdiffs import Packer
from swarmlet.manager.scheduler import schedule
from swarmlet.manager.sessions import Session
from swarmlet.model import (
    Config,
    ContainerTemplate,
    EndpointSpec,
    FileReference,
    NodeId,
    Placement,
    PortConfig,
    Replicated,
)
from swarmlet.transport import FrameStream
from swarmlet.util.codec import pack
from tests.manager.test_costs import calls_in
from tests.manager.test_sessions import PEER
from tests.manager.test_shapes import told
from tests.manager.world import World, service_spec, with_task

NODE, COUNT = NodeId("n1"), 20
LARGE = "x" * 100_000
WITH_ENV = with_task(service_spec(), container=ContainerTemplate(image="a:1", env=(f"A={LARGE}",)))
WITH_LABEL = replace(service_spec(), labels={"a": LARGE})
PORTS = tuple(PortConfig(target=n, published=n) for n in range(10_000, 11_000))


@pytest.fixture
def large_copies():
    """Return a function that counts the large objects that were made since, and still live."""

    def count():
        gc.collect()
        return sum(0 <= one.size - len(LARGE) < 2000 for one in tracemalloc.take_snapshot().traces)

    tracemalloc.start()
    yield count
    tracemalloc.stop()


@pytest.mark.parametrize("spec", [WITH_ENV, WITH_LABEL], ids=["env", "label"])
def test_tasks_that_come_one_by_one_share_a_copy_of_their_spec(spec, large_copies):
    world, assignments = World(2), None
    web = world.add_service(spec)
    for replicas in range(3, COUNT):
        world.update(web, replace(spec, mode=Replicated(replicas)))
        world.tick(2)
        assignments = told(world, {}, assignments)
    held = large_copies()
    del assignments
    assert 0 < held - large_copies() < 5  # it also holds a few rows of the service


def test_services_share_a_copy_of_their_config(large_copies):
    world, assignments = World(COUNT), None
    world.write(Config(id="f", name="f", data=LARGE.encode()))
    files = (FileReference(id="f", name="f", target="f"),)
    before = large_copies()
    for number in range(5):
        container = ContainerTemplate(image="a:1", configs=files)
        world.add_service(with_task(service_spec(f"web{number}", 1), container=container))
        world.tick(2)
        assignments = told(world, {}, assignments)
    assert large_copies() == before + 1


async def test_a_node_gets_large_tasks_whole_and_keeps_one_template():
    world, assignments, receiver = World(1), None, Receiver(Assignment())
    ours, theirs = (FrameStream(end, PEER, wire) for end in memory_stream_pair())
    web, session = world.add_service(WITH_ENV), Session(NODE, ours)
    for replicas, label in ((3, "old"), (5, LARGE), (COUNT, LARGE)):
        world.update(web, replace(WITH_ENV, mode=Replicated(replicas), labels={"a": label}))
        world.tick(2)
        assignments = told(world, {}, assignments)
        await session.tell(assignments, cluster=None, index=replicas)
    await ours.aclose()
    async for piece in theirs:
        receiver.receive(piece)
    tasks = list(receiver.current.all(Kind.TASK, TaskAssignment))
    assert len(tasks) == COUNT
    assert (tasks[0].template, tasks[0].service_labels) == (WITH_ENV.task, {"a": LARGE})
    assert len({(id(task.template), id(task.service_labels)) for task in tasks}) == 1


def with_older_ports(replicas: int) -> World:
    world, spec = World(1), service_spec(replicas=replicas)
    world.add_network("ingress", ingress=True)
    web = world.add_service(replace(spec, endpoint=EndpointSpec(ports=PORTS)))
    world.tick(5)
    world.update(web, replace(spec, endpoint=EndpointSpec(ports=PORTS[:-1])))
    return world


def test_older_ports_are_packed_and_read_once_for_all_tasks():
    def steps(world):
        items = told(world, {}).of(NODE).items()
        yield
        load(1, 1, items)

    few, more = (calls_in(steps(with_older_ports(count))) for count in (2, 22))
    assert all(b - a < 20 * len(PORTS) for a, b in zip(few, more, strict=True))


def test_a_look_that_chooses_no_port_does_not_go_through_them(monkeypatch):
    world, ports = with_older_ports(1), Mock()
    monkeypatch.setattr("swarmlet.manager.allocator.Ports", ports)
    world.tick(2)
    ports.assert_not_called()


def test_endpoints_with_many_ports_keep_their_bytes_and_a_damaged_one_is_left_out():
    world = with_older_ports(1)
    (one,) = load(1, 1, told(world, {}).of(NODE).items()).all(Kind.ENDPOINT, EndpointView)
    views = [
        one,
        replace(one, takes_ipv6=False),
        replace(one, ports=PORTS[::-1]),
        replace(one, ports=(), names=(LARGE,)),
        replace(one, ports=(), mac=LARGE),
    ]
    bodies = list(map(bytes, map(Packer(world.state, None).pack, views)))
    assert bodies == list(map(pack, views))
    bodies += bodies[0][:-1], bodies[1] + b"\0", b"\xc1" * 5000, b"\x91" * 5000
    items = {ItemKey(Kind.ENDPOINT, str(n)): body for n, body in enumerate(bodies)}
    assert list(load(1, 1, items).all(Kind.ENDPOINT, EndpointView)) == views


def test_older_tasks_share_the_ports_that_they_still_publish():
    world = with_older_ports(3)
    plan = told(world, {}).of(NODE)
    items = plan.shared[world.state.ingress.id]
    bodies = [body for key, body in items.items() if key.kind is Kind.ENDPOINT]
    assert len({id(part) for body in bodies for part in body.parts if len(part.data) > 1000}) == 1
    endpoints = list(load(1, 1, plan.items()).all(Kind.ENDPOINT, EndpointView))
    assert [endpoint.ports for endpoint in endpoints] == [PORTS] * 3
    assert len({id(endpoint.ports) for endpoint in endpoints}) == 1


def test_tasks_that_wait_do_not_repeat_all_of_a_long_constraint():
    world = World(1)
    placement = Placement(constraints=(f"node.labels.a=={LARGE}",))
    world.add_service(with_task(service_spec(), placement=placement))
    world.tick(2)
    (why,) = set(schedule(world.view)[1].values())
    assert why.startswith("no suitable node (constraint node.labels.a==xxx")
    assert why.endswith("x… on 1 node)")
    assert len(why) < 400
