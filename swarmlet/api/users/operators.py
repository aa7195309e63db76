"""What an operator's update may change of a service or a node, and what a rollback may.

Clients update an object by sending its whole spec back, and an operator has seen it redacted. So
only the permitted fields are taken from the request. The rest is compared with what the operator
was shown, never with the stored values: else a refusal would tell whether a guess was right.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from swarmlet.api.backend import LocalNode
from swarmlet.api.cluster.nodevolumes import host_volumes
from swarmlet.api.cluster.redaction import redact
from swarmlet.api.convert.node import write_node_spec
from swarmlet.api.convert.service import read_service_spec, with_swap_of, write_service_spec
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import Denied
from swarmlet.model import NodeSpec, Replicated, ServiceSpec
from swarmlet.model.hostaccess import added_access
from swarmlet.model.replicatedvolumes import named_mounts


def scaled_or_restarted(current: ServiceSpec, body: Any) -> ServiceSpec:
    """*current* with the replicas and the ForceUpdate of *body*. Raises Denied, SpecError."""
    shown = read_service_spec(redact(write_service_spec(current)))
    asked = with_swap_of(shown, read_service_spec(body, shown))

    def changed(spec: ServiceSpec) -> ServiceSpec:
        scales = isinstance(spec.mode, Replicated) and isinstance(asked.mode, Replicated)
        task = replace(spec.task, force_update=asked.task.force_update)
        return replace(spec, task=task, mode=asked.mode if scales else spec.mode)

    if changed(shown) != asked:
        raise Denied(
            "changing the spec of a service needs the role admin; an operator may scale it, "
            "restart it and roll it back"
        )
    return changed(current)


async def check_rollback(
    node: LocalNode, state: ClusterState, specs: Collection[ServiceSpec]
) -> None:
    """Raise Denied if *specs* give a service host access that it does not have now.

    An admin may have taken that away on purpose.
    """
    current = {service.spec.name: service.spec.task for service in state.services.values()}
    changed = [spec for spec in specs if spec.task != current.get(spec.name)]
    has_volumes = any(any(named_mounts(spec.task)) for spec in changed)
    of_host = await host_volumes(node, state) if has_volumes else set()
    for spec in changed:
        if added := added_access(current.get(spec.name), spec.task, of_host):
            texts = " and ".join(dict.fromkeys(one.text for one in added))
            raise Denied(
                f"this rollback needs the role admin, since it gives host access: service "
                f"{spec.name} then {texts}"
            )


def with_availability(current: NodeSpec, asked: NodeSpec, *, witness: bool | None) -> NodeSpec:
    """Raises Denied if more than the availability is to change."""
    spec = replace(current, availability=asked.availability)
    if write_node_spec(asked) != redact(write_node_spec(spec)) or witness is not None:
        raise Denied(
            "changing the role, name or labels of a node needs the role admin; an operator may "
            "change its availability"
        )
    return spec
