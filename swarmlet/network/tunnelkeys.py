"""The keys by which this host encrypts what it sends to others on encrypted networks.

Pure but for the private keys, which the caller makes. Each node makes its own; the public ones go
to the managers with the node's facts, and from there to all nodes. They change when gossip's do:
at set intervals, at `swarmlet update --rotate-gossip-key`, and after a node was removed.

    a new key           others learn of it, and may send to it; this host sends with the old one
    after a while       this host sends with it, and tells others to send to it
    after a while       the old one goes

A while begins when the leader says that every node knows of the step before it. So a node that
reaches no manager holds the change up, and keeps its connections.
The while begins again whenever this host fails to make its devices.
Each key has a number, 0 or 1, which tells its port and its address in the tunnel.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address

from overlay.naming import tunnel_address
from overlay.topology import IPAddress
from overlay.tunnel import Device, Peer
from swarmlet.cluster.session import NodeView
from swarmlet.model import NodeId, tunnel_port
from swarmlet.model.nodefacts import tunnel_keys_digest
from swarmlet.network.natpeers import place_of, vtep_of
from swarmlet.util.records import dataclass

#: Seconds in which the nodes have given their devices a key that they know.
SETTLED = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class TunnelKey:
    number: int
    private: str  # Base64, as WireGuard's tools have it
    public: str


@dataclass(frozen=True, slots=True, kw_only=True)
class TunnelKeys:
    """*keys*: the first is sent with. *epoch*: gossip's, when the newest was made."""

    keys: tuple[TunnelKey, ...]
    epoch: int = 0
    since: float = 0.0  # when the latest step was made
    is_used: bool = True  # the newest: it is the first

    @property
    def public(self) -> tuple[str, ...]:
        """What the others are told."""
        return tuple(f"{key.number}:{key.public}" for key in self.keys)


@dataclass(frozen=True, slots=True)
class Listed:
    """The keys of this node that all nodes know, and since when."""

    public: tuple[str, ...] = ()
    since: float = 0.0


def advance(
    known: TunnelKeys | None,
    epoch: int,
    now: float,
    new_key: Callable[[int], TunnelKey],
    listed: Listed,
) -> TunnelKeys:
    """Return the keys after the step that is due, or *known* itself."""
    if known is None:
        return TunnelKeys(keys=(new_key(0),), epoch=epoch, since=now)
    if len(known.keys) == 1:
        if epoch == known.epoch:  # it goes back when a swarm is restored from a backup
            return known
        keys = (*known.keys, new_key(1 - known.keys[0].number))
        return TunnelKeys(keys=keys, epoch=epoch, since=now, is_used=False)
    if listed.public != known.public or 0 <= now - max(known.since, listed.since) < SETTLED:
        return known
    first, second = known.keys
    if known.is_used:
        return replace(known, keys=(first,), since=now)
    return replace(known, keys=(second, first), since=now, is_used=True)


def devices(keys: TunnelKeys, address: IPAddress, port: int, link: str) -> tuple[Device, ...]:
    """This host's own devices; *port* is the one by which nodes reach each other."""
    return tuple(
        Device(
            link=f"{link}{key.number}",
            private_key=key.private,
            port=tunnel_port(port, key.number),
            address=str(tunnel_address(address, key.number)),
        )
        for key in keys.keys
    )


def peers(nodes: Iterable[NodeView], own: NodeId, address: IPAddress) -> tuple[Peer, ...]:
    """The other hosts' keys, for the host *own* at *address*. One that two name is the first's."""
    found: dict[str, Peer] = {}
    for node in nodes:
        if node.id == own or not node.address:
            continue
        where = place_of(node, address)
        for text in node.tunnel_keys:
            number, key = _parts(text)
            inner = str(tunnel_address(ip_address(vtep_of(node)), number))
            port = tunnel_port(node.port, number)
            peer = Peer(key=key, endpoint=where, port=port, address=inner)
            found.setdefault(key, peer)
    return tuple(found.values())


def tunnels(
    nodes: Iterable[NodeView], vteps: Mapping[NodeId, IPAddress]
) -> Mapping[IPAddress, IPAddress]:
    """To which address in the tunnel each host is sent to."""
    return {
        vteps[node.id]: tunnel_address(ip_address(vtep_of(node)), _parts(node.tunnel_keys[0])[0])
        for node in nodes
        if node.id in vteps and node.address and node.tunnel_keys
    }


def known_to_all(own: NodeView, nodes: Iterable[NodeView], known: bytes) -> tuple[str, ...] | None:
    """Return the keys of *own*, unless it is changing them and the leader's digest of those that
    all nodes know is another."""
    if len(own.tunnel_keys) > 1 and known != tunnel_keys_digest(n.tunnel_keys for n in nodes):
        return None
    return own.tunnel_keys


def public_keys(node: NodeView) -> list[str]:
    return [_parts(text)[1] for text in node.tunnel_keys]


def _parts(text: str) -> tuple[int, str]:
    number, _, key = text.partition(":")
    return int(number), key
