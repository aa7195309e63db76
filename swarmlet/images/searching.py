"""`docker search`: the images of a registry, by a part of their names."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlencode

from swarmlet.fields.jsontext import parse_json
from swarmlet.images.credentials import Credentials
from swarmlet.images.errors import RegistryError
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import DEFAULT_REGISTRY, Reference
from swarmlet.images.registry import Registry
from swarmlet.util.records import dataclass

#: Where the public registry is searched. Others only list all that they have.
SEARCH_URL = "https://index.docker.io/v1/search"
ANSWER_BYTES_MAX = 4 << 20


@dataclass(frozen=True, slots=True)
class Hit:
    name: str
    description: str = ""
    stars: int = 0
    is_official: bool = False


async def search(
    text: str, limit: int, policy: RegistryPolicy, credentials: Credentials | None
) -> list[Hit]:
    """Return up to *limit* images whose name has *text*, which may begin with a registry's host.

    Raises RegistryError.
    """
    host, slash, term = text.partition("/")
    if not slash or not ("." in host or ":" in host or host == "localhost"):
        host, term = DEFAULT_REGISTRY, text
    # A user waits for the answer, and can try again.
    registry = Registry(Reference(host, ""), credentials=credentials, policy=policy, connects=1)
    async with registry:
        if host != DEFAULT_REGISTRY:
            names = [name for name in await registry.repositories() if term in name]
            return [Hit(f"{host}/{name}") for name in names[:limit]]
        url = f"{SEARCH_URL}?{urlencode({'q': term, 'n': limit})}"
        async with registry.ask("GET", url, {}) as response:
            if response.status != 200:
                raise RegistryError(f"the search was answered with {response.status}")
            data = await response.read(ANSWER_BYTES_MAX)
    return read_hits_untrusted(data)[:limit]


def read_hits_untrusted(data: bytes) -> list[Hit]:
    try:
        return [_read_hit(row) for row in parse_json(data)["results"]]
    except (ValueError, LookupError, TypeError) as error:
        raise RegistryError("the search was answered with no list of images") from error


def _read_hit(row: dict[str, Any]) -> Hit:
    return Hit(
        name=str(row["name"]),
        description=str(row.get("description") or ""),
        stars=int(row.get("star_count") or 0),
        is_official=row.get("is_official") is True,
    )
