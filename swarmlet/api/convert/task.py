"""Tasks as Docker shows them, and the names and labels of their containers.

Pure.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

from swarmlet.api.convert.network import addresses_on, write_network_brief
from swarmlet.api.convert.service import write_port
from swarmlet.docker.times import timestamp
from swarmlet.engine.errors import FAILED
from swarmlet.manager.view import View
from swarmlet.model import (
    HOST_NETWORK,
    Desired,
    Network,
    Observation,
    PortConfig,
    PublishMode,
    Service,
    Task,
    TaskState,
    last_words,
)
from swarmlet.util.numerals import SHORT_ID

#: What the log says of a task's end is shown behind its error, up to so many characters.
ERROR_LINE_CHARACTERS = 200

_DESIRED = {
    Desired.READY: "ready",
    Desired.RUNNING: "running",
    Desired.SHUTDOWN: "shutdown",
    Desired.REMOVE: "remove",
}
#: Its ID is the Target of the service, which no listed network has. Swarmpit learns here what that
#: stands for, and would send the service back with a network that has no name.
_HOST = {
    "ID": HOST_NETWORK,
    "Spec": {"Name": HOST_NETWORK, "DriverConfiguration": {"Name": "host"}, "Scope": "swarm"},
    "DriverState": {"Name": "host"},
}


def write_task(
    task: Task,
    seen: Observation,
    view: View,
    spec: dict[str, Any],
    *,
    fault: str = "",
    masked: bool = False,
    brief: Callable[[Network], dict[str, Any]] = write_network_brief,
) -> dict[str, Any]:
    """The record of *task*, which was *seen* so; *spec* is its service's template as of then.

    *fault* is what is wrong with its service's ports though it runs. *masked*: without what it
    wrote, which may be anything. *brief* writes a network; a list does that once for all its tasks.
    """
    if masked:
        seen = dataclasses.replace(seen, log_tail=())
    document: dict[str, Any] = {
        "ID": task.id,
        "Version": {"Index": task.version},
        "CreatedAt": timestamp(task.created_at),
        "UpdatedAt": timestamp(task.updated_at),
        "Labels": {},
        "Spec": spec,
        "ServiceID": task.service,
    }
    service = view.state.services.get(task.service)
    if task.slot:
        document["Slot"] = task.slot
    if service is not None and service.spec.is_job:
        document["JobIteration"] = {"Index": task.spec_version}
        if task.slot:
            # Docker counts them from 0, and its client waits for a task 0.
            document["Slot"] = task.slot - 1
            document["Name"] = task_name(task, service)
    if node := task.node or task.only_node:
        document["NodeID"] = node
    document["Status"] = status = _write_status(task, seen, fault)
    if seen.state is TaskState.RUNNING:
        ports = [_write_bound(p) for p in view.state.ports_of(task) if p.mode is PublishMode.HOST]
        status["PortStatus"] = {"Ports": ports} if ports else {}
    document["DesiredState"] = desired_of(task, service)
    attachments = [
        {"Network": brief(network), "Addresses": addresses_on(network, endpoint)}
        for endpoint in task.endpoints
        if (network := view.state.networks.get(endpoint.network)) is not None
    ]
    if spec.get("Networks") == [{"Target": HOST_NETWORK}]:
        attachments = [{"Network": _HOST, "Addresses": []}]
    if attachments:
        document["NetworksAttachments"] = attachments
    return document


def in_brief(document: dict[str, Any]) -> dict[str, Any]:
    """The record without what it repeats of its service and its networks, except the image."""
    image = document["Spec"].get("ContainerSpec", {}).get("Image", "")
    brief = {**document, "Spec": {"ContainerSpec": {"Image": image}}}
    brief.pop("NetworksAttachments", None)
    return brief


def desired_of(task: Task, service: Service | None) -> str:
    """What is wanted of *task*, as Docker shows it: a task that has ended is not wanted any
    more."""
    if service is not None and service.spec.is_job and task.desired is Desired.RUNNING:
        return "complete"
    if task.outcome is not None and (task.desired <= Desired.RUNNING or task.outcome.error):
        return "shutdown"
    return _DESIRED[task.desired]


def state_name(state: TaskState) -> str:
    return state.name.lower()


def state_of(task: Task, seen: Observation) -> TaskState:
    """The state to show: a task whose container has ended, and is to be started again, is starting.

    Its state goes forward only, so it stays RUNNING meanwhile. One that waits for its next start is
    ready, as the one is that Docker makes for that.
    """
    if seen.restarts_at:
        return TaskState.READY
    is_starting = not (seen.ready or seen.opening or task.desired > Desired.RUNNING)
    return TaskState.STARTING if is_starting and seen.state is TaskState.RUNNING else seen.state


def task_name(task: Task, service: Service | None) -> str:
    """`web.1.<id>`, or `web.<node>.<id>` for a task of a global service."""
    name = service.spec.name if service is not None else task.service
    return f"{name}.{task.slot or task.node}.{task.id}"


def error_of(seen: Observation) -> str:
    """Why a task failed, with the last line that it wrote: most often it says just that."""
    if not seen.error:
        return ""
    last = last_words(seen.log_tail)
    if not last or last in seen.error or seen.state not in (TaskState.FAILED, TaskState.SHUTDOWN):
        return seen.error
    return f"{seen.error}; last log line: {last[:ERROR_LINE_CHARACTERS]}"


def _write_status(task: Task, seen: Observation, fault: str) -> dict[str, Any]:
    status: dict[str, Any] = {
        "Timestamp": timestamp(seen.at or task.updated_at),
        "State": state_name(state_of(task, seen)),
        "Message": seen.message,
    }
    if error := "; ".join(filter(None, (error_of(seen), fault))):
        status["Err"] = error
    if seen.container or seen.pid or seen.exit_code is not None:
        status["ContainerStatus"] = {
            "ContainerID": seen.container,
            "PID": seen.pid,
            "ExitCode": _exit_code(seen),
        }
    elif state_of(task, seen) is TaskState.RUNNING:
        # Its node has not reported to this leader yet. Clients expect a running task to have a
        # container, and the short id of that is the task's.
        status["ContainerStatus"] = {"ContainerID": task.id[:SHORT_ID], "PID": 0, "ExitCode": 0}
    status["PortStatus"] = {}
    # Ours: Docker's client does not read it.
    if seen.log_tail:
        status["LogTail"] = list(seen.log_tail)
    if seen.attempt:
        status["Attempt"] = seen.attempt
    if seen.losses:
        status["LostAttempts"] = seen.losses
    return status


def _write_bound(port: PortConfig) -> dict[str, Any]:
    """With the address or interface that it is limited to, which Docker's client does not read."""
    place = {"IP": port.ip, "Interface": port.iface}
    return write_port(port) | {name: value for name, value in place.items() if value}


def _exit_code(seen: Observation) -> int:
    """A task may fail without one, and scripts would take 0 for its success."""
    if seen.exit_code is not None or seen.state is not TaskState.FAILED:
        return seen.exit_code or 0
    return FAILED
