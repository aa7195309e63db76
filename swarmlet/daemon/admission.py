"""Who may come in: the list of nodes decides, on a manager the store's, on a worker its leader's.

    manager that leads or hears a leader   the store: names, roles and keys
    manager without a leader               the newer of the store and what its agent was told: names
                                           and roles, since keys may have changed since
    worker                                 what its agent was told last: names and roles

So a node that was removed or demoted is so for every node that has heard of it, whatever its
certificate says.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from swarmlet.cluster.session import NodeView
from swarmlet.cluster.state import ClusterState
from swarmlet.identity import (
    Admitted,
    ClusterClock,
    Credentials,
    Gate,
    KnownNode,
    NodeCertificate,
    Role,
    admit_unheard_of,
    not_caught_up,
)
from swarmlet.model import NodeId, Table
from swarmlet.model import Role as NodeRole
from swarmlet.transport import Transport
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.cluster.store import Store


@dataclass(frozen=True, slots=True)
class ToldNodes:
    """The list of nodes that the leader told this one last, as of *index* of the state."""

    index: int
    find: Callable[[str], NodeView | None]


class NodeAdmission:
    """swarmlet.transport.Admission of this node.

    *state* returns the replicated state on a manager, None on a worker. *feeds* says whether this
    manager is fed by a leader (or leads): only then does it know all that there is to know.
    """

    def __init__(
        self,
        credentials: Callable[[], Credentials],
        clock: ClusterClock,
        *,
        state: Callable[[], ClusterState | None],
        feeds: Callable[[], bool],
        told: Callable[[], ToldNodes],
    ) -> None:
        self._credentials = credentials
        self._gate = Gate(credentials, self._find, clock)
        self._clock = clock
        self._state = state
        self._feeds = feeds
        self._told = told

    def admit(self, certificate: NodeCertificate) -> Admitted:
        """Return the rights of the caller with *certificate*, or raise Refused."""
        if self._is_current() or self._find(certificate.node) is not None:
            return self._gate.admit(certificate)
        own = self._credentials()
        if own.role is Role.MANAGER:
            return admit_unheard_of(
                certificate,
                now=self._clock.now(),
                floor=self._clock.floor,
                trust=own.trust,
                cluster=own.cluster,
            )
        if self._told().find(own.node) is None:  # an old list: this node has just joined, or left
            raise not_caught_up(certificate.node)
        return self._gate.admit(certificate)

    def floor_for(self, certificate: NodeCertificate) -> float:
        """Return the time before which an answering node's certificate must not have ended."""
        known = self._find(certificate.node)
        own_role = self._credentials().role
        if own_role is Role.MANAGER and known == KnownNode(role=Role.MANAGER):
            # Known by name only, for no leader is there to ask: both may have been off for long,
            # and have to meet before any manager can renew.
            return 0.0
        return self._gate.floor_for(certificate)

    @property
    def floor(self) -> float:
        return self._clock.floor

    def _is_current(self) -> bool:
        return self._state() is not None and self._feeds()

    def _find(self, id_: str) -> KnownNode | None:
        state, told = self._state(), self._told()
        if state is None or (told.index > state.index and not self._feeds()):
            view = told.find(id_)
            return KnownNode(role=Role(view.role.value)) if view is not None else None
        node = state.nodes.get(NodeId(id_))
        if node is None:
            return None
        keys = (
            node.public_keys if self._feeds() and node.public_keys else None
        )  # see forcenewcluster.py
        return KnownNode(role=Role(node.present_role.value), public_keys=keys)


def who_may(nodes: Iterable[NodeView]) -> dict[NodeId, NodeRole]:
    """What admission asks a list that was told about each node."""
    return {node.id: node.role for node in nodes}


async def recheck_forever(store: Store, transport: Transport) -> None:
    """On a manager: cut off at once nodes that were removed or demoted."""
    state, rights = store.state, _rights_in(store.state)
    while True:
        await store.wait_beyond(state.index)
        before, state = state, store.state
        if state.rows(Table.NODE) is before.rows(Table.NODE):
            continue
        # Only nodes that lost something: a look at every certificate for each node that comes
        # or changes its facts would cost the square of the cluster.
        older, rights = rights, _rights_in(state)
        if any(rights.get(node) != right for node, right in older.items()):
            transport.recheck()


def _rights_in(state: ClusterState) -> dict[NodeId, tuple[NodeRole, tuple[bytes, ...]]]:
    """What admission asks the state about each node."""
    return {id_: (node.present_role, node.public_keys) for id_, node in state.nodes.items()}
