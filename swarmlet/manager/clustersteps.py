"""Changes of the cluster's own record that go in steps, each of which waits for the nodes.

Pure. Keys of gossip (gossipkeys.py) and root certificates (rootrotation.py) change so: a step is
one write to the log, and the next one is due when the nodes have made the one before their own.
"""

from __future__ import annotations

from swarmlet.manager.view import View
from swarmlet.model import Cluster, NodeId, NodeState
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Step:
    """*cluster*: what the record is to be; None: nothing to do before *wake_at*, if that is given.

    A change of the state or of an acknowledgement may bring the next step earlier. *did* says for
    the log what the step was.
    """

    cluster: Cluster | None = None
    wake_at: float | None = None
    did: str = ""


def knows(view: View, node: NodeId, cluster: Cluster) -> bool:
    """Whether *node* has made *cluster*, as the record is now, its own."""
    return view.acknowledged.get(node, 0) >= cluster.version


def all_know(view: View, cluster: Cluster) -> bool:
    """The same of every node that is READY."""
    return all(
        knows(view, node.id, cluster)
        for node in view.state.nodes.values()
        if node.state is NodeState.READY
    )
