"""In a swarm of several architectures, the nodes that an image is made for get its tasks."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_network
from pathlib import Path

import pytest
import trio

from swarmlet.cluster.session import HostView
from swarmlet.manager.hostconflicts import usable_host
from swarmlet.manager.imageplatforms import AGAIN, TIMEOUT, LookUp, Survey
from swarmlet.model import NodeId, Placement, ServiceId
from swarmlet.network import host
from swarmlet.util.boundary import UNMARKED
from tests.lab import eventually
from tests.manager.world import World, service_spec, with_task

A, B = (f"sha256:{digit * 64}" for digit in "ab")
X86, PI = frozenset({"amd64"}), frozenset({"arm64"})


def mixed() -> World:
    """n1 and n2 are x86 boxes on two floors, n3 is a Pi on a third."""
    world = World(3)
    for node in world.state.nodes.values():
        world.edit_node(node.id, spec=dataclasses.replace(node.spec, labels={"floor": node.id}))
    facts = world.state.nodes[NodeId("n3")].facts
    world.edit_node("n3", facts=dataclasses.replace(facts, architecture="arm64"))
    return world


@pytest.mark.parametrize(
    ("runs_on", "placement", "nodes"),
    [
        (X86, Placement(), "n1 n1 n2 n2"),
        (X86, Placement(spread=("node.labels.floor",)), "n1 n1 n2 n2"),
        (PI, Placement(), "n3 n3 n3 n3"),
        (X86 | PI, Placement(), "n1 n1 n2 n3"),
        (frozenset(), Placement(), "n1 n1 n2 n3"),
        (frozenset({"s390x"}), Placement(), "n1 n1 n2 n3"),
        (X86, Placement(constraints=("node.hostname==n3",)), "n3 n3 n3 n3"),
        (PI, Placement(max_replicas_per_node=2), "n3 n3"),
    ],
)
def test_tasks_go_to_the_nodes_of_their_image(
    runs_on: frozenset[str], placement: Placement, nodes: str
) -> None:
    world = mixed()
    world.told.see_images({})
    spec = with_task(service_spec(replicas=4, image=f"web@{A}"), placement=placement)
    web = world.add_service(spec)
    world.tick(5)
    assert not any(task.node for task in world.tasks(web)), "they wait for the answer"
    world.told.see_images({A: runs_on})
    world.tick(5)
    assert sorted(world.nodes_of(web)) == nodes.split()


def on_the_pi(world: World, replicas: int) -> ServiceId:
    world.told.see_images({A: PI, B: PI})
    spec = service_spec(replicas=replicas, image=f"web@{A}")
    web = world.add_service(with_task(spec, placement=Placement(max_replicas_per_node=1)))
    world.tick(5)
    return web


def test_what_does_not_fit_there_waits_or_goes_to_an_emulator() -> None:
    world = mixed()
    web = on_the_pi(world, 2)
    assert world.nodes_of(web) == ["n3"]
    (why,) = world.explanations.values()
    assert "image not for amd64 on 2 nodes" in why
    world.hosts[NodeId("n2")] = usable_host(HostView(emulates=("arm64",)))
    world.tick(5)
    assert world.nodes_of(web) == ["n2", "n3"]


def test_an_emulator_is_the_last_choice() -> None:
    world = mixed()
    world.hosts[NodeId("n1")] = HostView(emulates=("arm64",))
    assert world.nodes_of(on_the_pi(world, 1)) == ["n3"]


def test_tasks_wait_for_their_only_node_while_it_is_away() -> None:
    world = mixed()
    web = on_the_pi(world, 1)
    world.lose("n3")
    world.tick(60)
    assert {task.node for task in world.tasks(web)} == {"n3", ""}


def test_an_update_takes_the_place_of_its_predecessor_there() -> None:
    world = mixed()
    web = on_the_pi(world, 1)
    spec = world.state.services[web].spec
    task = spec.task.changed_containers(lambda one: dataclasses.replace(one, image=f"web@{B}"))
    world.update(web, dataclasses.replace(spec, task=task))
    world.tick(60)
    assert world.images(web) == [f"web@{B}"]
    assert {task.node for task in world.tasks(web)} == {"n3"}


@asynccontextmanager
async def surveyed(world: World, look_up: LookUp) -> AsyncIterator[Survey]:
    survey = Survey(world.told, look_up, UNMARKED)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(survey.run)
        yield survey
        nursery.cancel_scope.cancel()


async def ask(world: World, survey: Survey, seconds: float = 0.1) -> None:
    world.tick()
    survey.ask(world.state, world.state.tasks.values())
    await trio.sleep(seconds)


async def test_an_image_is_looked_up_once_and_forgotten_with_its_service(
    autojump_clock: object,
) -> None:
    world, asked = mixed(), []

    async def look_up(image: str, login: str) -> frozenset[str]:
        asked.append(image)
        return PI

    async with surveyed(world, look_up) as survey:
        first = world.add_service(service_spec("first", image=f"web@{A}"))
        await ask(world, survey, 2 * AGAIN)
        await ask(world, survey)
        assert (asked, world.told.runs_on) == ([f"web@{A}"], {A: PI})
        world.remove_service(first)
        world.add_service(service_spec("second", image=f"web@{B}"))
        await ask(world, survey)
        assert world.told.runs_on == {B: PI}


async def test_nodes_that_are_alike_wait_for_nothing(autojump_clock: object) -> None:
    world = World(3)

    async def look_up(image: str, login: str) -> frozenset[str]:
        return PI

    async with surveyed(world, look_up) as survey:
        web = world.add_service(service_spec(image=f"web@{A}"))
        await ask(world, survey)
        assert not world.told.runs_on
        assert all(task.node for task in world.tasks(web))


@pytest.mark.parametrize("fault", ["hangs", "raises"])
async def test_tasks_are_placed_without_an_answer_and_later_ones_ask_again(
    fault: str, autojump_clock: object
) -> None:
    world, is_mended = mixed(), False

    async def look_up(image: str, login: str) -> frozenset[str]:
        if is_mended:
            return PI
        if fault == "hangs":
            await trio.sleep_forever()
        raise RuntimeError("a fault of ours")

    async with surveyed(world, look_up) as survey:
        web = world.add_service(service_spec(image=f"web@{A}"))
        await ask(world, survey, TIMEOUT + 1)
        world.tick(5)
        assert sorted(world.nodes_of(web)) == ["n1", "n2", "n3"]
        is_mended = True
        await ask(world, survey, AGAIN)
        assert world.told.runs_on == {A: frozenset()}
        await ask(world, survey)
        assert world.told.runs_on == {A: PI}


async def test_a_host_tells_of_its_emulators(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "emulated", lambda: ("arm64",))
    around = host.HostObserver(ip_network("172.31.192.0/20"), tmp_path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(around.run)
        await eventually(around.look, until=lambda view: view.emulates == ("arm64",))
        nursery.cancel_scope.cancel()
