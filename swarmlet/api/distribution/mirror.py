"""A pull-through cache of outside registries, for other engines on this host.

An engine has this address as its mirror and asks for `library/nginx`, `ghcr.io/org/app`, or as
containerd does for `org/app?ns=ghcr.io`. It is not the address of the swarm's own registry: a name
that nobody has pushed there must not lead to an untrusted image.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from urllib.parse import unquote

from swarmlet.api.distribution.repositories import Repository
from swarmlet.api.distribution.server import Registry
from swarmlet.http.exchange import Answer, ApiError, Request, Response
from swarmlet.images.errors import ImageError, ImageNotFound, RegistryDenied
from swarmlet.images.manifest import Descriptor
from swarmlet.images.peers import find_image
from swarmlet.images.reference import Digest, Reference, is_digest, parse_reference
from swarmlet.images.store import ImageStore
from swarmlet.util.records import dataclass
lazy from swarmlet.images.registry import check_registry, open_sources, resolve_by_first

logger = logging.getLogger(__name__)

PATH = re.compile(r"/v2/(?P<name>.+)/(?P<kind>manifests|blobs)/(?P<reference>[^/]+)")


@dataclass(frozen=True, slots=True)
class _Mirrored:
    """The repository that one request is about, as the registry asks for it."""

    tags: Mapping[str, Descriptor] = frozendict()
    swarm: str = ""

    async def names(self) -> list[str]:
        return []

    async def find(self, name: str) -> Repository:
        return Repository(self.tags)

    async def put(self, name: str, tag: str, target: Descriptor) -> None:
        raise ApiError(405, "a mirror takes no images; push to localhost")

    async def remove(self, name: str, tags: Collection[str]) -> None:
        raise ApiError(405, "a mirror's images are removed with `swarmlet image rm`")


class Mirror:
    def __init__(self, store: ImageStore) -> None:
        self._store = store

    async def respond(self, request: Request) -> Answer:
        """Answer *request*. After any error an engine asks the registry itself."""
        if request.method not in ("GET", "HEAD"):
            return Response(405)
        found = PATH.fullmatch(unquote(request.path))
        tags: dict[str, Descriptor] = {}
        if found and found["kind"] == "manifests":
            outside = request.query.text("ns")
            name = f"{outside}/{found['name']}" if outside else found["name"]
            try:
                if not is_digest(wanted := found["reference"]):
                    tags = {wanted: await self._fetch(parse_reference(f"{name}:{wanted}"))}
                elif not self._store.has(Digest(wanted)):
                    await self._store.ask_others(f"{name}@{wanted}")
            except (ImageError, ApiError, OSError) as error:
                logger.info("not mirrored name=%s reason=%s", name, error)
        return await Registry(self._store, _Mirrored(tags), is_mirror=True).respond(request)

    async def _fetch(self, reference: Reference) -> Descriptor:
        """Have the image here as its registry has it now, or else as a node has it."""
        check_registry(reference)
        try:
            async with open_sources(reference, self._store.registries) as sources:
                digest = (await resolve_by_first(sources)).digest
        except (ImageError, OSError) as exc:
            # With a login the engine may get a newer one. But Docker Hub also refuses a name that
            # it does not know, such as that of an image which was built here.
            if isinstance(exc, RegistryDenied) and not self._is_made_here(reference):
                raise
            return (await find_image(self._store, str(reference))).target
        pinned = replace(reference, tag=None, digest=digest)
        with self._store.builds.sparing():  # or a prune could take it before it has its tag
            if not (self._store.is_complete(digest) or await self._store.ask_others(str(pinned))):
                async with open_sources(reference, self._store.registries) as sources:
                    await self._store.fetch(digest, *sources, reference=str(reference))
            if not self._is_made_here(reference):
                await self._store.tag(digest, str(reference))
            return self._store.find(digest).target

    def _is_made_here(self, reference: Reference) -> bool:
        """Whether a user gave this tag to an image that did not come from its repository."""
        try:
            names = self._store.resolve(str(reference)).names
        except ImageNotFound:
            return False
        return not any(name.digest and name.name == reference.name for name in names)
