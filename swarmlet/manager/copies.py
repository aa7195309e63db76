"""Which nodes keep an image for others: the loss of one node must not take the only copy away.

Pure. An image that a service needs, or needed before its last update, is on as many nodes as the
cluster's settings say. Mostly its tasks see to that; a node that is asked for a copy has none of
them, and may be any that can run it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from swarmlet.model import Availability, NodeId, NodeState
from swarmlet.state import ClusterState


def find_keepers(
    state: ClusterState, images: Mapping[str, str], holders: Mapping[str, frozenset[NodeId]]
) -> dict[NodeId, list[str]]:
    """Say which of *images*, names by their digests, a node shall fetch for a copy.

    *holders* have them whole. Of the other nodes an image always gets the same ones.
    """
    wanted = state.cluster.spec.image_copies if state.cluster is not None else 1
    found: dict[NodeId, list[str]] = {}
    for digest in images:
        having = holders.get(digest, frozenset())
        if not having or len(having) >= wanted:
            continue
        kinds = {state.nodes[id_].facts.architecture for id_ in having if id_ in state.nodes}
        others = [
            node.id
            for node in state.nodes.values()
            if node.state is NodeState.READY
            and node.spec.availability is not Availability.DRAIN
            and node.facts.architecture in kinds
            and node.id not in having
        ]
        others.sort(key=lambda id_: hashlib.sha256(f"{digest}{id_}".encode()).digest())
        for id_ in others[: wanted - len(having)]:
            found.setdefault(id_, []).append(digest)
    return found
