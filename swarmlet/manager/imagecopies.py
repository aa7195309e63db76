"""Decides which nodes pull an image for the others, and which keep spare copies of it.

Pure. An image that a service needs, or needed before its last update, is on as many nodes as the
cluster's settings say. Mostly its tasks see to that; a node that is asked for a copy has none of
them, and may be any that can run it. So is every tag of the swarm's registry, on nodes of any kind.

A task that starts later must not need the uplink. So a standby gets the images ahead: each node
with a copy of the service's replicated volume, or one node for a service that has no task now.
"""

from __future__ import annotations

import hashlib
from bisect import bisect
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from itertools import islice
from typing import TypeAlias

from swarmlet.cluster.session import ClusterView, ImageView, ItemKey, Kind
from swarmlet.cluster.state import ClusterState
from swarmlet.docker.logins import login_for
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.filters import VersionId
from swarmlet.manager.levels import RELEASE_1_0
from swarmlet.manager.stacks import kept_images
from swarmlet.manager.view import View
from swarmlet.model import (
    Availability,
    Desired,
    Node,
    NodeId,
    NodeState,
    Replicated,
    Role,
    Service,
    Table,
    Task,
)
from swarmlet.model.identifiers import digest_in
from swarmlet.model.replicatedvolumes import is_name_of
from swarmlet.util.codec import pack

#: The lot is drawn among so many. A ring's gaps differ: the very next would get uneven shares.
NEAR = 8
#: Digests in one item: 730 KB of a frame's 1 MiB.
DIGESTS_AN_ITEM = 10_000
#: A spec may name anything; no node has an image with a longer digest.
DIGEST_BYTES_MAX = len("sha256:") + 64

#: By node and digest: the architectures whose parts of an image its holder does not have.
Lacks: TypeAlias = Mapping[NodeId, Mapping[str, tuple[str, ...]]]
#: By node: the digests of the manifests that its registry keeps.
Pushed: TypeAlias = Mapping[NodeId, frozenset[str]]


def has_part(lacks: Lacks, holder: NodeId, digest: str, kind: str) -> bool:
    """Whether a *holder* of an image has what nodes of the architecture *kind* need of it."""
    return holder not in lacks or kind not in lacks[holder].get(digest, ())


def kind_of(state: ClusterState, node: NodeId) -> str:
    """Return the architecture of *node*; "" if it was removed."""
    row = state.nodes.get(node)
    return row.facts.architecture if row is not None else ""


def find_holders(
    state: ClusterState,
    images: Mapping[str, str],
    holders: Mapping[str, frozenset[NodeId]],
    lacks: Lacks = frozendict(),
) -> dict[NodeId, list[str]]:
    """Say which of *images*, names by their digests, a node shall fetch for a copy.

    *holders* have them whole, but for their *lacks*. Of the other nodes an image always gets the
    same ones: some that follow it in a ring.
    """
    wanted = state.cluster.spec.image_copies if state.cluster is not None else 1
    found: dict[NodeId, list[str]] = {}
    scarce = list(_scarce(state, images, holders, lacks, wanted))
    nodes = state.nodes
    ring = sorted(
        (_position(node.id), node.id, node.facts.architecture)
        for node in (nodes.values() if scarce else ())
        if node.state is NodeState.READY and node.spec.availability is not Availability.DRAIN
    )
    for digest, having, kinds in scarce:
        start = bisect(ring, (_position(digest),))
        around = (ring[at] for at in range(start - len(ring), start))
        others = (id_ for _, id_, kind in around if kind in kinds and id_ not in having)
        near = sorted((_position(digest + id_), id_) for id_ in islice(others, wanted + NEAR))
        for _, id_ in near[: wanted - len(having)]:
            found.setdefault(id_, []).append(digest)
    return found


def find_standby_images(
    state: ClusterState, holders: Mapping[str, frozenset[NodeId]], lacks: Lacks
) -> dict[NodeId, dict[str, ImageView]]:
    """Say which images each standby lacks, by their digests. The views name no sources yet."""
    found: dict[NodeId, dict[str, ImageView]] = {}
    read: set[tuple[str, str]] = set()  # so that the uplink carries each image once
    for service in state.services.values():
        is_idle = service.spec.schedule is not None or service.spec.mode == Replicated(0)
        if not (is_idle or service.replicated):
            continue
        standbys = _nodes_of_copies(state, service)
        for container in service.spec.task.containers:
            name, _, digest = container.image.partition("@")
            having = holders.get(digest, frozenset())
            for node in standbys or _first_allowed(state, service) if digest else ():
                kind = node.facts.architecture
                sources = {id_ for id_ in having if has_part(lacks, id_, digest, kind)}
                if node.id in sources or (sources and not standbys):
                    continue  # find_holders() sees to further copies
                login = None
                # The task of a service that is not idle is reading it now.
                may_read = (is_idle or having) and container.pull_policy != "never"
                if may_read and not sources and (digest, kind) not in read:
                    read.add((digest, kind))
                    own = service.spec.task.container.image
                    login = login_for(container.image, service.registry_auth, own)
                if sources or login is not None:
                    found.setdefault(node.id, {})[digest] = ImageView(
                        digest=digest, name=name, is_copy=True, is_standby=True, registry_auth=login
                    )
    return found


def _nodes_of_copies(state: ClusterState, service: Service) -> list[Node]:
    ids = {
        node
        for source in service.replicated
        for volume in state.volumes.values()
        if is_name_of(source, service, volume.name)
        for node in volume.nodes
    }
    nodes = (state.nodes[id_] for id_ in sorted(ids & state.nodes.keys()))
    return [node for node in nodes if node.state is NodeState.READY]


def _first_allowed(state: ClusterState, service: Service) -> list[Node]:
    """A node that could run *service*, if any. A manager has reached the registry before."""
    allowed = (
        node
        for node in state.nodes.values()
        if node.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
        if not first_unmet(service.spec.task.placement, node)
    )
    first = min(
        allowed,
        key=lambda node: (node.role is not Role.MANAGER, _position(service.id + node.id)),
        default=None,
    )
    return [first] if first is not None else []


def find_tag_holders(
    state: ClusterState, holders: Mapping[str, frozenset[NodeId]], pushed: Pushed
) -> dict[NodeId, list[ImageView]]:
    """Say which tags of the swarm's registry a node shall fetch into its own, and from where.

    Only what a registry keeps counts as a copy. Other *holders* may have just one platform of the
    image, and prune it at any time; but they are asked first, since they need to fetch least.
    """
    wanted = state.cluster.spec.image_copies if state.cluster is not None else 1
    tags = {tag.digest: tag for _, tag in sorted(state.rows(Table.IMAGE_TAG).items())}
    ring = sorted(
        (_position(node.id), node.id)
        for node in (state.nodes.values() if tags else ())
        if node.state is NodeState.READY and node.may_hold_data and node.facts.schema >= RELEASE_1_0
    )
    able = {id_ for _, id_ in ring}
    drained = {id_ for id_ in able if state.nodes[id_].spec.availability is Availability.DRAIN}
    found: dict[NodeId, list[ImageView]] = {}
    for digest, tag in tags.items():
        holding = holders.get(digest, frozenset())
        having = {id_ for id_ in holding if digest in pushed.get(id_, ())}
        if not holding or len(having) >= wanted:
            continue
        start = bisect(ring, (_position(digest),))
        around = (ring[at][1] for at in range(start - len(ring), start))
        near = {*islice(around, wanted + NEAR + len(drained)), *(holding & able)} - having
        # A drained node is better than no copy: a swarm may have only a drained manager to spare.
        ranks = sorted(
            (id_ in drained, id_ not in holding, _position(digest + id_), id_) for id_ in near
        )
        sources = (*sorted(having), *sorted(holding - having))[:NEAR]
        view = ImageView(
            digest=digest,
            nodes=sources,
            name=tag.id,
            is_pushed=True,
            media_type=tag.media_type,
            pushed_at=tag.updated_at,
        )
        for *_, id_ in ranks[: wanted - len(having)]:
            found.setdefault(id_, []).append(view)
    return found


def _scarce(
    state: ClusterState,
    digests: Iterable[str],
    holders: Mapping[str, frozenset[NodeId]],
    lacks: Lacks,
    wanted: int,
) -> Iterator[tuple[str, frozenset[NodeId], set[str]]]:
    """Yield a digest, the too few nodes with a part of it, and the architectures that it is for."""
    alike: dict[str, set[NodeId]] = {}
    for node in state.nodes.values():
        alike.setdefault(node.facts.architecture, set()).add(node.id)
    for digest in filter(holders.__contains__, digests):
        parts: dict[frozenset[NodeId], set[str]] = {}
        for kind, nodes in alike.items():
            found = (id_ for id_ in holders[digest] if has_part(lacks, id_, digest, kind))
            if not nodes.isdisjoint(holders[digest]):
                parts.setdefault(frozenset(islice(found, wanted)), set()).add(kind)
        for having, kinds in parts.items():
            if 0 < len(having) < wanted:
                yield digest, having, kinds


def _position(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()


def images_of(state: ClusterState, unended: Container[VersionId]) -> dict[str, str]:
    """The images that some spec needs, or would need again after a roll-back: names by digests.

    No node removes them as unused. An older version counts while it is among the *unended*, and
    always if it is of a job with a schedule: an earlier run may still have tasks to begin.
    """
    jobs = {service.id for service in state.services.values() if service.spec.schedule}
    templates = [
        revision.task
        for revision in state.revisions.values()
        if revision.service in jobs or (revision.service, revision.spec_version) in unended
    ]
    for service in state.services.values():
        templates.append(service.spec.task)
        if service.previous_spec is not None:
            templates.append(service.previous_spec.task)
    used = (container.image for template in templates for container in template.containers)
    images = (image.partition("@") for image in (*kept_images(state), *used))
    return {digest: name for name, _, digest in images if digest}


def cluster_items(view: ClusterView, images: Iterable[str]) -> dict[ItemKey, bytes]:
    """Return *view* with the digests of *images*, in as many items as those need."""
    digests = tuple(sorted(one for one in images if len(one.encode()) <= DIGEST_BYTES_MAX))
    items = {}
    for at in range(0, len(digests) or 1, DIGESTS_AN_ITEM):
        key = ItemKey(Kind.CLUSTER, f"{view.id}+{at}" if at else view.id)
        items[key] = pack(replace(view, images=digests[at : at + DIGESTS_AN_ITEM]))
    return items


# Readers: which node reads an image from its registry for all others with such a processor.
#
#  It is the one that got the first task of the image, and stays so for as long as that task
# lives on a node that is up: others who come later change nothing.


#: The digest of an image, and a kind of processor.
_Key: TypeAlias = tuple[str, str]


class Readers:
    """Those of one view, which go on from the ones *before*."""

    def __init__(self, view: View, before: Readers | None = None) -> None:
        self._view = view
        chosen = before._chosen if before is not None else {}
        self._chosen: dict[_Key, Task] = {
            key: task for key, task in chosen.items() if self._still_reads(task)
        }
        #: The same object as before for as long as every earlier answer holds.
        self.answers: object = (
            before.answers if before is not None and len(chosen) == len(self._chosen) else object()
        )

    def of(self, digest: str, node: NodeId) -> NodeId:
        """The reader from which *node* takes the image; it may be that node itself."""
        key = digest, kind_of(self._view.state, node)
        if key not in self._chosen:
            if key not in self._first:
                return node
            self._chosen[key] = self._first[key]
        return self._chosen[key].node

    @cached_property
    def _first(self) -> dict[_Key, Task]:
        state = self._view.state
        found: dict[_Key, Task] = {}
        for task in sorted(state.tasks.values(), key=lambda task: (task.created_at, task.id)):
            if self._reads(task) and (template := state.template_of(task)) is not None:
                for container in template.containers:
                    digest = digest_in(container.image)
                    found.setdefault((digest, kind_of(state, task.node)), task)
        return found

    def _reads(self, task: Task) -> bool:
        """A task that is to stop fetches nothing any more."""
        is_wanted = task.outcome is None and task.desired <= Desired.RUNNING
        return is_wanted and self._view.is_up(task.node)

    def _still_reads(self, then: Task) -> bool:
        task = self._view.state.tasks.get(then.id)
        return task is not None and task.node == then.node and self._reads(task)
