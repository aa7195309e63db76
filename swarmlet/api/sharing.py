"""What nodes tell each other of images that they know by a name: `run` looks there first."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any, Protocol

from swarmlet.cluster.session import NodeView
from swarmlet.images.reference import is_digest
from swarmlet.model import NodeId
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.manager.pins import Pinned


@dataclass(frozen=True, slots=True)
class Shared:
    """What a name means in the swarm now, and which nodes have all of that image."""

    digest: str
    nodes: tuple[NodeView, ...]
    lacks: tuple[str, ...] = ()  #: architectures whose parts of it none of them has
    named: tuple[str, ...] = ()  #: the ids of those that have it under this name


class Sharing(Protocol):
    async def find(self, name: str) -> Shared | None:
        """On the leader: None if no node has it, or if the nodes have different images by that
        name."""
        ...

    async def choose(self, image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        """On the leader: the image that a service would get now. Raises ControlError."""
        ...

    def retagged(self, image: str, since: float) -> str:
        """On the leader: *image*, with the digest that its tag was given here after *since*."""
        ...

    def holders(self, digests: Collection[str]) -> tuple[NodeView, ...]:
        """On the leader: the nodes that have one of these images whole."""
        ...

    async def bring(self, name: str, *, runs: bool = False) -> bool:
        """Fetch the image from the node that has it, with its name; False if none has.

        *runs*: a container waits for it.
        """
        ...

    async def gather(self, name: str) -> None:
        """Of an image for several platforms, fetch every part that some node gives."""
        ...


def write_shared(found: Shared) -> dict[str, Any]:
    return {
        "Digest": found.digest,
        "Nodes": write_nodes(found.nodes),
        "Lacks": list(found.lacks),
        "Named": list(found.named),
    }


def write_nodes(nodes: Iterable[NodeView]) -> list[dict[str, Any]]:
    return [{"ID": n.id, "Name": n.name, "Addr": n.address, "Port": n.port} for n in nodes]


def read_shared_untrusted(document: Any) -> Shared | None:
    """Return what write_shared() wrote; None for anything else."""
    try:
        nodes = read_nodes_untrusted(document["Nodes"])
        digest = str(document["Digest"])
        lacks = tuple(map(str, document.get("Lacks", ())))
        named = tuple(map(str, document.get("Named", ())))
    except KeyError, TypeError, ValueError:
        return None
    return Shared(digest, nodes, lacks, named) if is_digest(digest) else None


def read_nodes_untrusted(document: Any) -> tuple[NodeView, ...]:
    """Return what write_nodes() wrote. Raises KeyError, TypeError, ValueError."""
    return tuple(
        NodeView(
            id=NodeId(str(entry["ID"])),
            name=str(entry["Name"]),
            address=str(entry["Addr"]),
            port=int(entry["Port"]),
        )
        for entry in document
    )
