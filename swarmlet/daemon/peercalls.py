"""Calls the API of other nodes, over connections that are kept for the next call."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmlet.api.http.peerpool import PeerPool, Way
from swarmlet.cluster.session import ManagerView, NodeView
from swarmlet.daemon.config import ANY_ADDRESS, parse_address
from swarmlet.daemon.quorum import why_no_leader
from swarmlet.daemon.removal import give_up_if_removed, removed_text
from swarmlet.identity import Reason
from swarmlet.manager.errors import Unavailable
from swarmlet.model import NodeId
from swarmlet.network.interfaces import way_to
from swarmlet.streams.tls import TlsStream
from swarmlet.transport import FrameStream, PeerRefused, Protocol

if TYPE_CHECKING:
    from swarmlet.daemon.node import Node


class Calls(PeerPool):
    """Those of *node*; a connection may take *within* seconds on a LAN."""

    def __init__(self, node: Node, within: float) -> None:
        super().__init__(self._way_to, self._open)
        self._node = node
        self._within = within

    def round_trip(self, to: NodeId | None) -> float:
        """The seconds to a node and back; 0 if that is not known.

        For the leader (None), those to the farthest manager: it may ask that one, or be it next.
        """
        node = self._node
        nodes = [to] if to else [node.leader, *(manager.node for manager in node.managers())]
        return max((node.transport.round_trip(one) for one in nodes if one), default=0.0)

    def where(self, address: str, port: int) -> tuple[str, int]:
        """Return where to connect to for the node that advertises these, which may be this one."""
        node = self._node
        listened = parse_address(node.membership.listen)
        if (address, port) == (node.address, node.port) and listened[0] != ANY_ADDRESS:
            return listened
        return way_to(address, node.address), port

    async def open_session(self, manager: ManagerView) -> FrameStream:
        node, within = self._node, self._within
        where = self.where(manager.address, manager.port)
        try:
            return await self._open_framed(where, Protocol.SESSION, manager.node or None)
        except PeerRefused as exc:
            if exc.reason == Reason.UNKNOWN_NODE:
                own, floor = node.credentials, node.clock.floor
                await give_up_if_removed(node.agent, own, where, floor=floor, within=within)
            raise

    async def open_sync(self, to: NodeView) -> FrameStream:
        return await self._open_framed((to.address, to.port), Protocol.SYNC, to.id)

    async def open_clone_check(self, where: tuple[str, int]) -> FrameStream:
        return await self._open_framed(where, Protocol.SYNC, self._node.id)

    async def open_leaders_ca(self) -> FrameStream:
        manager = self._node.manager
        leader = manager.leader if manager is not None else None
        if leader is None or leader.node == self._node.id:
            raise OSError("no manager leads just now")
        return await self._open_framed((leader.address, leader.port), Protocol.CA, leader.node)

    async def _open_framed(
        self, where: tuple[str, int], protocol: Protocol, node: NodeId | None
    ) -> FrameStream:
        return await self._node.transport.connect(where, protocol, node=node, within=self._within)

    def _way_to(self, to: NodeId | None) -> Way:
        node = self._node
        target = to or node.leader
        if target is None:
            if removed := removed_text(node.agent, node.id):
                raise Unavailable(removed)
            told = node.agent.link.why_no_session if node.manager is None else ""
            why = told or why_no_leader(node.manager, node.gossip.alive)
            raise Unavailable(f"The swarm does not have a leader; {why}")
        row = node.manager.store.state.nodes.get(target) if node.manager is not None else None
        place = row.facts if row is not None else node.agent.find_node(target)
        if place is None or not place.address:
            raise Unavailable(f"the address of node {target} is not known here yet; try again")
        own = node.credentials
        where = self.where(place.address, place.port)  # a leader calls itself, too
        return Way(target, where, (own.certificate, own.trust, node.address))

    async def _open(self, way: Way) -> TlsStream:
        try:
            _, stream = await self._node.transport.connect_raw(
                way.address, Protocol.API, node=way.node, within=self._within
            )
        except OSError as exc:
            name = self._node.name_of(way.node) or way.node
            raise Unavailable(f"node {name} cannot be reached: {exc}") from exc
        return stream
