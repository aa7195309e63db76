"""Tasks are packed again just if their nodes are to be told something else of them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.cluster.state import Draft
from swarmlet.manager.assignmentitems import Endpoints
from swarmlet.manager.assignments import Assignments
from swarmlet.model import (
    Config,
    ContainerTemplate,
    FileReference,
    NodeId,
    PortConfig,
    PublishMode,
    Replicated,
    ReplicatedJob,
    Secret,
    Service,
)
from tests.manager.test_shapes import told
from tests.manager.world import World, on_network, service_spec, with_task

NODE = NodeId("n1")


def started(**fields) -> tuple[World, Service]:
    world, files = World(1), (FileReference(id="f", name="f", target="f"),)
    world.write(Secret(id="f", name="f", data=b"1"), Config(id="f", name="f", data=b"2"))
    container = ContainerTemplate(image="busybox:1", secrets=files, configs=files)
    spec = on_network(with_task(service_spec(), container=container), world.add_network("shop"))
    web = world.add_service(replace(spec, **fields))
    world.tick(5)
    return world, world.state.services[web]


def check_told_again(world: World, before: Assignments) -> None:
    anew = told(world, {}).of(NODE).items()
    assert told(world, {}, before).of(NODE).items() == anew != before.of(NODE).items()


def test_scaling_an_update_and_a_new_secret_have_no_task_looked_at(monkeypatch) -> None:
    world, web = started()
    before = told(world, {})
    world.update(web.id, with_task(replace(web.spec, mode=Replicated(9)), force_update=1))
    world.write(Secret(id="new", name="new", data=b"3"))
    anew = told(world, {}).of(NODE).items()
    monkeypatch.delattr(Assignments, "_task_items")
    monkeypatch.delattr(Endpoints, "_endpoint")
    assert told(world, {}, before).of(NODE).items() == anew


@pytest.mark.parametrize("what", ["name", "labels", "login", "ports"])
def test_what_a_task_has_of_its_service_is_told_again(what: str) -> None:
    world, web = started()
    before, port = told(world, {}), PortConfig(target=1, published=1, mode=PublishMode.HOST)
    changed = {
        "name": replace(web, spec=replace(web.spec, name="other")),
        "labels": replace(web, spec=replace(web.spec, labels={"a": "b"})),
        "login": replace(web, registry_auth="other"),
        "ports": replace(web, ports=(port,)),
    }
    world.write(changed[what])
    check_told_again(world, before)


@pytest.mark.parametrize("kind", [Secret, Config, Service])
def test_what_is_deleted_is_taken_from_the_node(kind) -> None:
    world, _ = started()
    before, draft = told(world, {}), Draft(world.state)
    (row,) = world.state.rows(kind.table).values()
    draft.delete(row)
    world.commit(draft.change())
    check_told_again(world, before)


def test_the_ended_tasks_of_a_job_lose_their_files_with_its_next_run() -> None:
    world, job = started(mode=ReplicatedJob(completions=1, concurrent=1))
    world.complete(*world.state.tasks)
    world.look()
    before = told(world, {})
    world.update(job.id, with_task(job.spec, force_update=1))
    check_told_again(world, before)
