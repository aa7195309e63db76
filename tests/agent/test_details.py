"""What the API shows of a task's containers."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.agent.details import containers_of
from swarmlet.agent.task import LocalContainer, LocalTask
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.records import ContainerConfig
from swarmlet.engine.taskids import TASK_NAME, sidecar_id
from swarmlet.model import (
    ContainerTemplate,
    Desired,
    End,
    NetworkAttachment,
    NodeId,
    ServiceId,
    Sidecar,
    TaskId,
    TaskTemplate,
)

TASK = TaskAssignment(
    id=TaskId("0123456789abcdef"),
    service=ServiceId("0000000000service"),
    service_name="web",
    slot=1,
    spec_version=1,
    desired=Desired.RUNNING,
    template=TaskTemplate(container=ContainerTemplate(image="busybox")),
    node=NodeId("node"),
)


def test_a_task_keeps_its_name_while_it_stops_after_its_service_was_removed() -> None:
    entry = LocalTask(
        TASK.id,
        TASK,
        main=LocalContainer(
            container=f"{TASK.id}.1",
            config=ContainerConfig(image="", labels={TASK_NAME: TASK.name}),
        ),
        ends=(End(attempt=0, at=0.0, container=f"{TASK.id}.0"),),
    )
    names = [one.name for one in containers_of(entry, lambda _: None)]
    assert names[-1] == f"web.1.{TASK.id}"
    assert len(names) == 2
    # The leader says so: the service, and its name with it, is gone.
    entry.task = replace(TASK, service_name=TASK.service, desired=Desired.SHUTDOWN)
    assert [one.name for one in containers_of(entry, lambda _: None)] == names


def test_an_older_container_of_a_sidecar_has_its_image() -> None:
    side = Sidecar(name="side", container=ContainerTemplate(image="proxy"))
    task = replace(TASK, template=replace(TASK.template, sidecars=(side,)))
    made = [sidecar_id(f"{TASK.id}.0", "side", life) for life in range(2)]
    config = ContainerConfig(image="")
    entry = LocalTask(
        TASK.id,
        task,
        main=LocalContainer(config=config),
        sidecars={"side": LocalContainer(container=made[1], made=tuple(made), config=config)},
    )
    images = {one.container: one.config.image for one in containers_of(entry, lambda _: None)}
    assert images == dict.fromkeys(made, "proxy")


def test_a_task_that_has_left_its_networks_is_not_shown_on_the_default_bridge() -> None:
    def networks_of(*asked: NetworkAttachment) -> list[str]:
        task = replace(TASK, template=replace(TASK.template, networks=asked))
        entry = LocalTask(
            TASK.id,
            task,
            main=LocalContainer(container=f"{TASK.id}.0", config=ContainerConfig(image="")),
        )
        (shown,) = containers_of(entry, lambda _: None)
        return [attachment.name for attachment in shown.config.attachments]

    assert networks_of() == ["bridge"]
    assert networks_of(NetworkAttachment(target="shop")) == []
