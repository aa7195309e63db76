"""Which nodes keep an image for others: the loss of one node must not take the only copy away.

Pure. An image that a service needs, or needed before its last update, is on as many nodes as the
cluster's settings say. Mostly its tasks see to that; a node that is asked for a copy has none of
them, and may be any that can run it.
"""

from __future__ import annotations

import hashlib
from bisect import bisect
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import islice

from swarmlet.codec import pack
from swarmlet.model import Availability, NodeId, NodeState
from swarmlet.session import ClusterView, ItemKey, Kind
from swarmlet.state import ClusterState

#: The lot is drawn among so many. A ring's gaps differ: the very next would get uneven shares.
NEAR = 8
#: Digests in one item: 730 KB of a frame's 1 MiB. Older nodes read the first item alone.
DIGESTS_AN_ITEM = 10_000
#: A spec may name anything; no node has an image with a longer digest.
DIGEST_BYTES_MAX = len("sha256:") + 64


def find_keepers(
    state: ClusterState, images: Mapping[str, str], holders: Mapping[str, frozenset[NodeId]]
) -> dict[NodeId, list[str]]:
    """Say which of *images*, names by their digests, a node shall fetch for a copy.

    *holders* have them whole. Of the other nodes an image always gets the same ones: some that
    follow it in a ring.
    """
    wanted = state.cluster.spec.image_copies if state.cluster is not None else 1
    found: dict[NodeId, list[str]] = {}
    scarce = [digest for digest in images if 0 < len(holders.get(digest, ())) < wanted]
    nodes = state.nodes
    ring = sorted(
        (_position(node.id), node.id, node.facts.architecture)
        for node in (nodes.values() if scarce else ())
        if node.state is NodeState.READY and node.spec.availability is not Availability.DRAIN
    )
    for digest in scarce:
        having = holders[digest]
        kinds = {nodes[id_].facts.architecture for id_ in having if id_ in nodes}
        start = bisect(ring, (_position(digest),))
        around = (ring[at] for at in range(start - len(ring), start))
        others = (id_ for _, id_, kind in around if kind in kinds and id_ not in having)
        near = sorted((_position(digest + id_), id_) for id_ in islice(others, wanted + NEAR))
        for _, id_ in near[: wanted - len(having)]:
            found.setdefault(id_, []).append(digest)
    return found


def _position(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()


def images_of(state: ClusterState) -> dict[str, str]:
    """The images that some spec needs, or would need again after a roll-back: names by digests.

    No node removes them as unused.
    """
    templates = [revision.task for revision in state.revisions.values()]
    for service in state.services.values():
        templates.append(service.spec.task)
        if service.previous_spec is not None:
            templates.append(service.previous_spec.task)
    images = (c.image.partition("@") for template in templates for c in template.containers)
    return {digest: name for name, _, digest in images if digest}


def cluster_items(view: ClusterView, images: Iterable[str]) -> dict[ItemKey, bytes]:
    """Return *view* with the digests of *images*, in as many items as those need."""
    digests = tuple(sorted(one for one in images if len(one.encode()) <= DIGEST_BYTES_MAX))
    items = {}
    for at in range(0, len(digests) or 1, DIGESTS_AN_ITEM):
        key = ItemKey(Kind.CLUSTER, f"{view.id}+{at}" if at else view.id)
        items[key] = pack(replace(view, images=digests[at : at + DIGESTS_AN_ITEM]))
    return items
