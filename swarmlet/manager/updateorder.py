"""Decides whether a task stops before its replacement starts, or after. Pure."""

from __future__ import annotations

from swarmlet.manager.stickynodes import is_pinned
from swarmlet.model import (
    HOST_NETWORK,
    Global,
    PublishMode,
    Resources,
    Service,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
)
from swarmlet.model.localvolumes import has_replicated_volumes, writes_local_data


def config_of(service: Service) -> UpdateConfig:
    """That of the rollback while one is under way, else that of updates."""
    goes_back = service.update and service.update.phase is UpdatePhase.ROLLBACK_STARTED
    return service.spec.rollback if goes_back else service.spec.update


def order_of(service: Service, config: UpdateConfig) -> UpdateOrder:
    """Start-first cannot be with a given port of the host: the old task still holds it.

    Nor where both tasks would write to one volume, nor where a pinned task and its successor may
    not both fit on their node, nor where a global service is limited to one task a node.
    """
    if config.order is UpdateOrder.STOP_FIRST:
        return UpdateOrder.STOP_FIRST
    if writes_local_data(service) or has_replicated_volumes(service):
        return UpdateOrder.STOP_FIRST
    task = service.spec.task
    needs_room = task.reserved != Resources() or task.placement.max_replicas_per_node
    if is_pinned(service) and (needs_room or any(one.devices for one in task.containers)):
        return UpdateOrder.STOP_FIRST
    if isinstance(service.spec.mode, Global) and task.placement.max_replicas_per_node == 1:
        return UpdateOrder.STOP_FIRST
    on_host = task.network_mode == HOST_NETWORK
    if on_host or any(port.mode is PublishMode.HOST and port.published for port in service.ports):
        return UpdateOrder.STOP_FIRST
    return config.order


def starts_first(service: Service) -> bool:
    return order_of(service, config_of(service)) is UpdateOrder.START_FIRST
