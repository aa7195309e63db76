"""Tries a service's spec before it is stored, with the code that will make its containers.

Pure. A node builds a container of a template long after the user has gone. So the template is built
once when it is given, for a host and an image that are only pretended, and what the node would
refuse then is refused now, with the field of Docker's API that it is about.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarmlet.agent.taskconfig import Host, build, configure, part_of
from swarmlet.agent.templates import Place, fill_in
from swarmlet.cluster.session import TaskAssignment
from swarmlet.engine.health.config import address_of, as_asked, command_of
from swarmlet.engine.hostfiles import HostFiles
from swarmlet.fields.errors import SpecError
from swarmlet.images.config import ImageConfig
from swarmlet.model import (
    HOST_NETWORK,
    NO_NETWORK,
    ClusterSpec,
    ContainerTemplate,
    Desired,
    NodeId,
    ServiceId,
    ServiceSpec,
    TaskId,
    TaskTemplate,
)
from swarmlet.model.secretenv import placeholders
from swarmlet.model.validation import check_service
from swarmlet.runtime import spec as runtime
from swarmlet.util.unusable import UnusableTemplate

CONTAINER = "TaskTemplate.ContainerSpec"
#: The beginning of a path in a ContainerSpec, and what it is in Docker's API.
FIELDS = (
    (r"process\.args", f"{CONTAINER}.Args"),
    (r"process\.env\[\d+\]", f"{CONTAINER}.Env"),
    (r"process\.cwd", f"{CONTAINER}.Dir"),
    (r"process\.user\.additional_groups", f"{CONTAINER}.Groups"),
    (r"process\.user(\.user)?", f"{CONTAINER}.User"),
    (r"capabilities\.drop", f"{CONTAINER}.CapabilityDrop"),
    (r"(process\.)?capabilities(\.\w+)?", f"{CONTAINER}.CapabilityAdd"),
    (r"process\.rlimits", f"{CONTAINER}.Ulimits"),
    (r"process\.oom_score_adj", f"{CONTAINER}.OomScoreAdj"),
    (r"process\.apparmor", "Swarmlet.AppArmor"),
    (r"process\.landlock(\[\d+\])\.path", r"Swarmlet.Landlock\1"),
    (r"hostname", f"{CONTAINER}.Hostname"),
    (r"mounts(\[\d+\])\.target", rf"{CONTAINER}.Mounts\1.Target"),
    (r"mounts(\[\d+\])\.source", rf"{CONTAINER}.Mounts\1.Source"),
    (r"mounts(\[\d+\])", rf"{CONTAINER}.Mounts\1"),
    (r"files\[\d+\]", f"{CONTAINER}.Secrets or Configs: File"),
    (r"sysctls", f"{CONTAINER}.Sysctls"),
    (r"stop_signal", f"{CONTAINER}.StopSignal"),
    (r"stop_grace", f"{CONTAINER}.StopGracePeriod"),
    (r"resources\.memory_reservation_bytes", "TaskTemplate.Resources.Reservations.MemoryBytes"),
    (r"resources", "TaskTemplate.Resources.Limits"),
    (r"log", "TaskTemplate.LogDriver.Options"),
    (r"runtime", "Swarmlet.Runtime"),
)


def check_asked(spec: ServiceSpec) -> None:
    """Raise SpecError for a service that is invalid, or that no node could make a container of."""
    check_service(spec)
    check_template(spec.task, spec.labels)


def check_template(template: TaskTemplate, labels: Mapping[str, str]) -> None:
    """Raise SpecError for what no node could make a container of."""
    for container in template.containers:
        for placeholder, secret in placeholders(container).items():
            if secret is None:
                reason = f"{placeholder[:100]} is not the target of a secret of the container"
                raise SpecError(f"{CONTAINER}.Env", f"{reason}; add the secret, or take this out")
        for path, asked in (
            (f"{CONTAINER}.Healthcheck", container.healthcheck),
            ("Swarmlet.StartCheck", container.start_check),
            ("Swarmlet.ReadyCheck", container.ready_check),
        ):
            if (check := as_asked(asked)) is not None:
                check_command(check.test, f"{path}.Test")
    references = [one for c in template.containers for one in (*c.secrets, *c.configs)]
    host = Host(
        node="node",
        node_name="node",
        volumes="/volumes",
        netns={HOST_NETWORK: "host", NO_NETWORK: "private"}.get(template.network_mode, "/netns"),
        resolver="",
        files=HostFiles(),
        address="",
        payloads={reference.id: b"" for reference in references},
    )
    task = TaskAssignment(
        id=TaskId("task"),
        service=ServiceId("service"),
        service_name="service",
        slot=1,
        spec_version=1,
        desired=Desired.RUNNING,
        template=template,
        node=NodeId("node"),
        service_labels=labels,
    )
    image = ImageConfig(architecture="", entrypoint=("command",))
    try:
        task = fill_in(task, Place("node", "node", "x86_64"))
        for part in (task, *(part_of(task, c, "private") for c in task.template.sidecars)):
            build(part, configure(part, image, host), ("/",), host)
    except SpecError as refused:
        raise _named(refused) from None
    except UnusableTemplate as refused:
        raise SpecError("", str(refused)) from None


def check_defaults(spec: ClusterSpec) -> None:
    """Raise SpecError for a log driver of the swarm with which no task could start."""
    if spec.log_driver is None:
        return
    container = ContainerTemplate(image="image")
    try:
        check_template(TaskTemplate(container=container, log_driver=spec.log_driver), {})
    except SpecError as refused:
        raise SpecError("TaskDefaults.LogDriver", refused.reason) from None


def check_command(test: tuple[str, ...], path: str) -> None:
    """Raise SpecError for a health check that would fail whatever the container does."""
    try:
        if address_of(test) is None:
            runtime.validate_process(runtime.Process(args=command_of(test)))
    except (UnusableTemplate, SpecError) as refused:
        raise SpecError(path, str(refused).removeprefix("process.")) from None


def _named(refused: SpecError) -> SpecError:
    """The runtime's refusal under the name that the user gave the field."""
    for beginning, field in FIELDS:
        if match := re.match(rf"{beginning}(?=[.\[]|\Z)", refused.path):
            rest = refused.path[match.end() :]
            return SpecError(match.expand(field) + rest, refused.reason)
    return refused
