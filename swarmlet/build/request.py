"""What a user asks of a build, whichever API it came through. Pure."""

from __future__ import annotations

import re
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import field, replace
from pathlib import Path
from typing import Protocol
from urllib.parse import quote

from swarmlet.build.downloads import GIT_SECRETS, is_repository
from swarmlet.build.errors import DOCKERFILE, BuildError
from swarmlet.engine.records import Limits
from swarmlet.images.builds import Claim, no_claim
from swarmlet.images.manifest import Descriptor, Platform
from swarmlet.images.reference import Digest, Reference
from swarmlet.images.transfer import BlobSource
from swarmlet.model import Ulimit
from swarmlet.util.records import dataclass
lazy from swarmlet.build.ocilayout import FolderStore

#: `--allow`: what a RUN --security=insecure needs.
INSECURE = "security.insecure"
#: `--allow`: what a RUN --network=host needs with Docker. Here it spares the warning.
HOST_NETWORK = "network.host"
HOST_WARNING = (
    "[Warning] The RUN in line {line} reaches all that listens on this host, since it has "
    f"--network=host; agree to that with --allow {HOST_NETWORK}"
)
EMPTY_WARNING = (
    "[Warning] The name of a source in line {line} is empty, so everything is copied; "
    "is a variable not set?"
)
NO_LIMITS = Limits()


class Store(BlobSource, Protocol):
    """An OCI layout: blobs, and names for some of them."""

    async def find(self, digest: str, tag: str) -> Descriptor: ...

    async def has(self, digest: Digest) -> bool: ...

    async def put(self, blob: Descriptor, chunks: AsyncIterator[bytes]) -> None: ...

    async def name(self, target: Descriptor, tag: str) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class CachePlace:
    """Where a cache is read from, or written to (remotecache.py).

    Attributes:
        name: The image that it is, or is in. "" with no *folder* either: the image that is built.
        directory: An OCI layout; see BuildRequest.open_store.
        is_whole: With the steps of all stages, not of the target's alone.
    """

    text: str
    name: str = ""
    folder: str = ""
    tag: str = ""
    digest: str = ""
    is_whole: bool = False
    may_fail: bool = False

    def __str__(self) -> str:
        return self.text

    @property
    def is_inline(self) -> bool:
        return not (self.name or self.folder)


def read_cache_place(options: Mapping[str, str], *, writes: bool) -> CachePlace:
    """Read `type=registry,ref=…`, `type=local,src=…`, `type=inline`. Raises BuildError."""
    text = ",".join(f"{key}={value}" for key, value in options.items())
    kind = options.get("type", "registry")
    folder = options.get("dest" if writes else "src", "")
    mode = options.get("mode", "min")
    if mode not in ("min", "max"):
        raise BuildError(f"{text}: mode is min or max")
    place = CachePlace(
        text=text,
        tag=options.get("tag", ""),
        digest=options.get("digest", ""),
        is_whole=mode == "max",
        may_fail=options.get("ignore-error", "").lower() in ("1", "t", "true"),
    )
    if kind == "local":
        if not folder:
            raise BuildError(f"{text}: it needs {'dest' if writes else 'src'}=DIRECTORY")
        return replace(place, folder=folder)
    if kind == "registry":
        if not options.get("ref"):
            raise BuildError(f"{text}: it needs ref=NAME, the image that the cache is")
        return replace(place, name=options["ref"])
    if kind == "inline" and writes:
        return place
    raise BuildError(f"{text}: a cache is of the type registry, local, or with --cache-to inline")


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildRequest:
    """
    Attributes:
        dockerfile: Its path in the context.
        text: The Dockerfile itself, where it is not in the context.
        shown_as: What the user calls the Dockerfile, if not by that path.
        names: What the image shall be called.
        is_kept: Whether the user wants it in the store even without a name.
        claim: Keeps the result for a caller that has yet to name or to send it.
        is_classic: For Docker's classic builder, an image that only changes the configuration of
            its base is new. For BuildKit it is as old as the base, and so the same on every node.
        staged: The token of a context of which the client sends what has changed (contexts.py).
        ask_staged: Gives that token when it is the build's turn: files may be edited until then.
        remote: Where the context is that the client does not send: a Git repository, a tar, or a
            Dockerfile alone.
        context_time: When that was last changed, once it has been fetched.
        platforms: For which the image is; without one for this host's.
        contexts: By the names that a Dockerfile has for them, see bases.py.
        annotations, index_annotations: Of each manifest, and of the index for several platforms.
        question: What to answer about the Dockerfile, and build nothing (subrequests.py).
        no_cache_of: Stages whose steps are all done again; with *no_cache* those of every stage.
        network: Of commands that do not choose one.
        hosts: "name:address" for commands.
        secrets: By id; they are in no layer and on no disk.
        agents: Sockets of SSH agents on this host, by id.
        logins: What `docker login` keeps, by registry, as in X-Registry-Auth.
        ask_secret, ask_login, ask_agent: Where to get more of them, if the client can be asked.
        ask_folder: The tar of a directory of the client's; without it they are this host's.
        ask_store: The client's directories with OCI layouts; without it they are this host's.
    """

    dockerfile: str = DOCKERFILE
    text: bytes | None = None
    shown_as: str = ""
    names: tuple[Reference, ...] = ()
    is_kept: bool = True
    claim: Claim = no_claim
    is_classic: bool = False
    staged: str = ""
    ask_staged: Callable[[], Awaitable[str]] | None = None
    remote: str = ""
    context_time: int | None = None
    question: str = ""
    target: str = ""
    arguments: Mapping[str, str] = frozendict()
    labels: Mapping[str, str] = frozendict()
    annotations: Mapping[str, str] = frozendict()
    index_annotations: Mapping[str, str] = frozendict()
    no_cache: bool = False
    no_cache_of: tuple[str, ...] = ()
    pull: bool = False
    platforms: tuple[Platform, ...] = ()
    contexts: Mapping[str, str] = frozendict()
    cache_from: tuple[CachePlace, ...] = ()
    cache_to: tuple[CachePlace, ...] = ()
    network: str = "default"
    hostname: str = ""
    hosts: tuple[str, ...] = ()
    shm_bytes: int = 0
    ulimits: tuple[Ulimit, ...] = ()
    limits: Limits = NO_LIMITS
    cgroup_parent: str = ""
    secrets: Mapping[str, bytes] = field(default=frozendict(), repr=False)
    agents: Mapping[str, str] = frozendict()
    allowed: tuple[str, ...] = ()
    logins: Mapping[str, str] = field(default=frozendict(), repr=False)
    ask_secret: Callable[[str], Awaitable[bytes | None]] | None = None
    ask_login: Callable[[str], Awaitable[str]] | None = None
    ask_agent: Callable[[str, Path], AbstractAsyncContextManager[str]] | None = None
    ask_store: Callable[[str], Store] | None = None
    ask_folder: Callable[[str], AsyncIterable[bytes]] | None = None

    @property
    def file(self) -> str:
        """What messages call the Dockerfile."""
        return self.shown_as or self.dockerfile

    async def find_secret(self, id_: str) -> bytes | None:
        """Return the secret with that id; None if the user has given none."""
        found = self.secrets.get(id_)
        if found is None and self.ask_secret is not None:
            return await self.ask_secret(id_)
        return found

    async def with_token(self, link: str) -> str:
        """Return the *link* of a repository with the login that GIT_AUTH_HEADER or _TOKEN has."""
        whole = f"https://{link}" if link.startswith("github.com/") else link
        found = re.match(r"(https?://)([^/@]+)/", whole)
        if found is None or not is_repository(link):
            return link
        for host in f".{found[2]}", "":
            for name, user in GIT_SECRETS.items():
                if token := await self.find_secret(name + host):
                    login = f"{user}:{quote(token.strip(), safe='')}@"
                    return found[1] + login + whole.removeprefix(found[1])
        return link

    async def find_login(self, registry: str) -> str:
        """Return the login for *registry* as in X-Registry-Auth, "" if there is none."""
        asked = await self.ask_login(registry) if self.ask_login is not None else ""
        return asked or self.logins.get(registry, "")

    def open_store(self, folder: str, *, is_image: bool = False) -> Store:
        """Return the OCI layout *folder*, of an image or of a cache that need not be there yet."""
        if self.ask_store is not None:
            return self.ask_store(f"oci:{folder}" if is_image else f"local:{folder}")

        return FolderStore(folder)
