"""What the registry asks of the daemon: in a swarm the cluster knows it, else this node alone."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from swarmlet.images.manifest import Descriptor
from swarmlet.images.transfer import BlobSource
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Repository:
    """What its tags mean, and the other nodes that may have its blobs."""

    tags: Mapping[str, Descriptor] = frozendict()
    sources: Sequence[BlobSource] = ()


class Repositories(Protocol):
    """All raise ApiError: no leader can answer now, or it is not allowed."""

    @property
    def swarm(self) -> str:
        """The id of the cluster that keeps the tags; "" if this node does."""
        ...

    async def names(self) -> list[str]: ...

    async def find(self, name: str) -> Repository: ...

    async def put(self, name: str, tag: str, target: Descriptor) -> None: ...

    async def remove(self, name: str, tags: Collection[str]) -> None: ...
