"""A node that was removed from its cluster gives up what the cluster assigned to it.

A manager refuses its sessions, for it is not in the list of nodes. That alone proves little: a
manager that is behind, or of a cluster that was made again, does not know every node either. So the
node asks a manager that it knows whether it was removed, and takes the answer as an assignment of
nothing, which removes work only under the same guard as any other (cluster/assignment.py).
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from swarmlet.agent.agent import Agent
from swarmlet.cluster.session import Assign
from swarmlet.identity import Credentials, NodeCertificate, Reason, Refused, Role, accept
from swarmlet.identity.messages import Removed
from swarmlet.model import NodeId
from swarmlet.model import Role as NodeRole
from swarmlet.transport import ConnectFailed, ask_removed

logger = logging.getLogger(__name__)


def removed_text(agent: Agent, own: NodeId) -> str:
    """What to do on this node if it was removed, as far as it knows; "" if not."""
    if not agent.assignment.index or agent.find_node(own) is not None:
        return ""
    return (
        "this node was removed from its swarm, which continues without it: run `swarmlet leave "
        "--force` here, then join it again with a new token"
    )


async def ask_if_removed(
    own: Credentials,
    manager: tuple[str, int],
    was_manager: Callable[[str], bool],
    *,
    floor: float,
    within: float,
) -> Removed | None:
    """Return the answer of the manager at that address; None unless it confirms the removal."""

    def check(certificate: NodeCertificate) -> None:
        accept(certificate, floor=floor, cluster=own.cluster, role=Role.MANAGER)
        if not was_manager(certificate.node):
            raise Refused(
                Reason.WRONG_ROLE, f"node {certificate.node} was not a manager when this node left"
            )

    try:
        return await ask_removed(manager, own.node, own.trust, check=check, within=within)
    except ConnectFailed as exc:
        logger.debug("not told whether removed reason=%s", exc)
        return None


async def give_up_if_removed(
    agent: Agent, own: Credentials, manager: tuple[str, int], *, floor: float, within: float
) -> None:
    """Ask *manager*, which does not know this node, and stop all tasks if it was removed."""
    if not agent.assignment.items:
        return  # given up already

    def was_manager(id_: str) -> bool:
        known = agent.find_node(id_)
        return known is not None and known.role is NodeRole.MANAGER

    removed = await ask_if_removed(own, manager, was_manager, floor=floor, within=within)
    if removed is None:
        return
    logger.warning("removed from the cluster: tasks end, and what they had from it is deleted")
    await agent.assign(
        Assign(
            sequence=1,
            epoch=removed.epoch,
            index=removed.index,
            full=True,
            past_epochs=removed.past_epochs,
        )
    )
