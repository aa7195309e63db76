"""Describes the containers of a task to the engine, for `ps` and `inspect`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from swarmlet.agent.task import LocalTask
from swarmlet.agent.taskconfig import part_of
from swarmlet.cluster.session import NetworkView, TaskAssignment
from swarmlet.engine.records import (
    DEFAULT_NETWORK,
    Attachment,
    ContainerConfig,
    PortRequest,
    PublishedPort,
)
from swarmlet.engine.spec import limits_of
from swarmlet.engine.taskids import TASK_NAME
from swarmlet.engine.tasks import TaskDetails
from swarmlet.model import HOST_NETWORK, Endpoint
from swarmlet.model.identifiers import row_id
from swarmlet.model.subnets import length_of
from swarmlet.network.discovery import ip, ipv6_of


def containers_of(
    entry: LocalTask, find_network: Callable[[str], NetworkView | None]
) -> Iterator[TaskDetails]:
    """Yield its present container, its sidecars, and those that have exited."""
    task, made_from = entry.task, entry.main.config
    if task is None or made_from is None:
        return
    config = _as_assigned(made_from, task)
    # As it was made: when its service is removed, the task no longer knows how that was called.
    own_name = made_from.labels.get(TASK_NAME, task.name)
    for end in entry.ends:
        row = row_id(end.container)
        name = f"{own_name.removesuffix(entry.id)}{row}"
        yield TaskDetails(container=end.container, name=name, config=config, is_log_only=True)
    yield from _sidecars_of(entry, task, find_network)
    if not entry.container:
        return
    yield TaskDetails(
        container=entry.container,
        name=own_name,
        config=_as_it_is_now(config, task, find_network),
        health=entry.main.health,
        restarts=entry.progress.attempt,
        is_log_only=entry.is_log_only,
        ports=tuple(
            PublishedPort(
                target=port.target,
                protocol=str(port.protocol),
                address=port.ip,
                port=port.published,
            )
            for port in task.ports
            if task.template.network_mode != HOST_NETWORK
        ),
    )


def _as_assigned(config: ContainerConfig, task: TaskAssignment) -> ContainerConfig:
    """Return *config* with the task's image, and its ports of the host as `run -p` has them."""
    ports = tuple(
        PortRequest(
            target=port.target,
            protocol=str(port.protocol),
            address=port.ip,
            first=port.published,
            last=port.published,
        )
        for port in task.ports
    )
    exposed = dict.fromkeys((*config.exposed, *(f"{p.target}/{p.protocol}" for p in ports)))
    return replace(config, image=task.template.container.image, ports=ports, exposed=tuple(exposed))


def _sidecars_of(
    entry: LocalTask, task: TaskAssignment, find_network: Callable[[str], NetworkView | None]
) -> Iterator[TaskDetails]:
    for sidecar in task.template.sidecars:
        local = entry.sidecars.get(sidecar.name)
        if local is None or local.config is None:
            continue
        view = part_of(task, sidecar, "host")
        made_from = replace(local.config, image=sidecar.container.image)
        config = _as_it_is_now(made_from, view, find_network)
        name = local.config.labels.get(TASK_NAME, view.name)
        for older in local.made:
            if older != local.container:
                ended = TaskDetails(container=older, name=name, config=made_from, is_log_only=True)
                yield ended
        yield TaskDetails(
            container=local.container,
            name=name,
            config=config,
            health=local.health,
            restarts=local.restarts,
            is_log_only=entry.is_log_only,
        )


def _ipv6_of(network: NetworkView | None, endpoint: Endpoint) -> str:
    """With the length of the prefix, as the address itself."""
    if network is None or not network.subnet_ipv6:
        return ""
    own = str(ipv6_of(network, ip(endpoint.address), endpoint.address_ipv6))
    return f"{own}/{length_of(own, network.subnet_ipv6, *network.more_subnets)}"


def _as_it_is_now(
    config: ContainerConfig,
    task: TaskAssignment,
    find_network: Callable[[str], NetworkView | None],
) -> ContainerConfig:
    """Return *config* with what may change while the container runs, and its addresses."""
    if mode := task.template.network_mode:
        return replace(
            config, limits=limits_of(task.template), attachments=(Attachment(network=mode),)
        )
    attachments = []
    for endpoint in task.endpoints:
        network = find_network(endpoint.network)
        length = 32
        if network is not None:
            length = length_of(endpoint.address, network.subnet, *network.more_subnets)
        attachment = Attachment(
            network=endpoint.network,
            name=network.name if network is not None else endpoint.network,
            asked_address=endpoint.address,
            address=f"{endpoint.address}/{length}",
            mac=endpoint.mac,
            address_ipv6=_ipv6_of(network, endpoint),
        )
        attachments.append(attachment)
    if not attachments and task.template.networks:  # it has ended, and given back its addresses
        return replace(config, limits=limits_of(task.template))
    if not attachments:  # the host's bridge is its way out, and all that it has
        attachments = [Attachment(network=DEFAULT_NETWORK, name=DEFAULT_NETWORK)]
    return replace(
        config,
        limits=limits_of(task.template),
        network=attachments[0].name,
        attachments=tuple(attachments),
    )
