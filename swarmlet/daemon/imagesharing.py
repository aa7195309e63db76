"""Lets `run` take an image from another node before any registry is asked."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import quote

import trio

from swarmlet.api.backend import Shared, read_shared_untrusted
from swarmlet.api.http.forwarding import look_at_leader
from swarmlet.cluster.session import NodeView
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import BadReference, ImageNotFound, NoPlatform
from swarmlet.images.manifest import Descriptor, architectures_for
from swarmlet.images.peers import fetch_parts
from swarmlet.images.reference import Digest, parse_reference
from swarmlet.images.transfer import SOURCE_FAULTS
from swarmlet.manager.errors import Unavailable
from swarmlet.model import Table
lazy from swarmlet.images.lookup import platforms_at, platforms_of
lazy from swarmlet.manager.assignmentitems import node_view

if TYPE_CHECKING:
    from swarmlet.api.backend import LocalNode
    from swarmlet.daemon.imagepinning import ImagePinner
    from swarmlet.daemon.node import Node
    from swarmlet.manager.imagepins import Pinned
    from swarmlet.manager.leadership import Leadership

logger = logging.getLogger(__name__)

#: For the leader to say which nodes have an image; without its answer the registry is asked.
LOOKUP_SECONDS = 5.0
LOOKUP_BYTES_MAX = 256 * 1024


class NodeSharing:
    """swarmlet.api.backend.Sharing of this host.

    Args:
        node: None while this host belongs to no cluster.
        leadership: None while another one leads; *pinner* knows its images.
        local: By which that other one is asked.
    """

    def __init__(
        self,
        node: Node | None = None,
        pinner: ImagePinner | None = None,
        leadership: Leadership | None = None,
        local: LocalNode | None = None,
    ) -> None:
        self._local = local
        self._node = node
        self._pinner = pinner
        self._leadership = leadership

    async def find(self, name: str) -> Shared | None:
        if self._leadership is not None:
            await self._leadership.hear_nodes(lambda: (found := self._find(name)) and found.nodes)
        return self._find(name)

    async def choose(self, image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        if self._pinner is None:
            raise Unavailable("this node does not lead the swarm now; try again in a moment")
        return await self._pinner.choose(image, registry_auth, ask_registry=ask_registry)

    def retagged(self, image: str, since: float) -> str:
        return image if self._pinner is None else self._pinner.retagged(image, since)

    def _find(self, name: str) -> Shared | None:
        if self._leadership is None or self._pinner is None:
            return None
        pinned = parse_reference(name).digest
        known = {str(pinned)} if pinned else self._pinner.known(name)
        if len(known) != 1:
            return None
        (digest,) = known
        nodes, lacks = self.holders(known), self._leadership.observations.lacks
        each = [set(lacks.get(node.id, {}).get(digest, ())) for node in nodes]
        held = self._leadership.observations.images_named(name)
        named = tuple(node for node, image in held if image.digest == digest)
        return Shared(digest, nodes, tuple(sorted(set.intersection(*each))) if each else (), named)

    def holders(self, digests: Collection[str]) -> tuple[NodeView, ...]:
        if self._leadership is None:
            return ()
        state, known = self._leadership.store.state, self._leadership.observations.holders
        found = {node for digest in digests for node in known.get(digest, ())}
        # The word of what was pushed just now may still be on its way.
        found |= {tag.node for tag in state.rows(Table.IMAGE_TAG).values() if tag.digest in digests}
        if self._node is not None and any(self._node.agent.images.has(d) for d in digests):
            found.add(self._node.id)
        return tuple(node_view(state.nodes[id_]) for id_ in sorted(found) if id_ in state.nodes)

    async def runs_on(self, image: str, login: str) -> frozenset[str]:
        """On the leader: the architectures that run *image*, which has a digest; none if unknown.

        Its registry is asked last: that may be out of reach, or count the request as a pull.
        """
        if self._node is None or self._leadership is None:
            return frozenset()
        images, reference = self._node.agent.images, parse_reference(image)
        target = Descriptor(Digest(str(reference.digest)), 0, "")
        with suppress(*SOURCE_FAULTS):
            return architectures_for(await platforms_at([images.store], target))
        found = await self.find(image)
        # Not the lost node that it was pushed to: its tasks would wait for that in vain.
        is_up = self._leadership.view.is_up
        holders = [node for node in found.nodes if is_up(node.id)] if found else []
        for peer in images.sources_of(holders):
            with suppress(*SOURCE_FAULTS):
                return architectures_for(await platforms_at([peer], target))
        with suppress(*SOURCE_FAULTS):
            return architectures_for(await platforms_of(reference, images.store.registries, login))
        return frozenset()

    async def bring(self, name: str, *, runs: bool = False) -> bool:
        try:
            reference = parse_reference(name)
        except BadReference:
            return False
        node = self._node
        if node is None:
            return False
        name = (reference if reference.digest else reference.tagged).familiar
        found = await self._ask_leader(name)
        if found is None:
            return False
        if not await node.agent.images.bring(name, found.digest, found.nodes, runs=runs):
            return False
        logger.info("image taken from another node name=%s digest=%s", name, found.digest)
        return True

    async def prefetch(self, image: str, login: str, tell: Callable[[str], None]) -> None:
        if self._node is None:
            raise Unavailable("this node is not in a swarm")
        await self.bring(image, runs=True)  # a node is told of the holders only for its tasks
        try:
            await self._node.agent.images.ensure(image, login, tell=tell)
        except ImageNotFound as exc:
            if not isinstance(exc.__cause__, NoPlatform):
                raise

    async def gather(self, name: str) -> None:
        if self._node is None:
            return
        images, new_name = self._node.agent.images, None
        try:
            own = images.store.resolve(name)
        except ImageNotFound:
            try:
                asked = new_name = parse_reference(name).familiar
            except BadReference:
                return
        else:
            if own.digest == own.manifest_digest:
                return
            asked = f"image@{own.digest}"  # the name may mean another image elsewhere
        if found := await self._ask_leader(asked):
            sources = images.sources_of(found.nodes)
            await fetch_parts(images.store, Digest(found.digest), sources, new_name, found.lacks)

    async def is_elsewhere(self, image: ImageRecord) -> bool:
        """Whether another node has *image* under all of its tags, and answers now.

        Without a tag that node would collect it within the hour.
        """
        if self._node is None or not image.references:
            return False
        keepers: list[NodeView] | None = None
        for name in image.references:
            found = await self._ask_leader(name)
            if found is None or found.digest != image.digest:
                return False
            before = found.nodes if keepers is None else keepers
            keepers = [node for node in before if node.id in found.named]
        manifests = {image.digest, image.manifest_digest, *(one.digest for one in image.variants)}
        for peer in self._node.agent.images.sources_of(keepers or ()):
            with suppress(*SOURCE_FAULTS), trio.move_on_after(LOOKUP_SECONDS):
                for digest in manifests:
                    async with peer.open_blob(digest):
                        pass
                return True
        return False

    async def _ask_leader(self, name: str) -> Shared | None:
        if self._leadership is not None:
            return await self.find(name)
        if self._local is None:
            return None
        target = f"/swarmlet/images/{quote(name)}"
        status, document = await look_at_leader(
            self._local, target, seconds=LOOKUP_SECONDS, bytes_max=LOOKUP_BYTES_MAX
        )
        return read_shared_untrusted(document) if status == 200 else None
