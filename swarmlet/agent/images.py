"""Fetches the image that a task needs from the nodes that have it, and keeps copies for them.

A shell. The assignment says which nodes hold an image whole; its blobs come from them over mTLS,
and each is believed only if its digest fits.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import trio

from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import BlobAnswer, BlobRequest, ImageView, Kind, NodeView
from swarmlet.images.catalog import NO_SUCH
from swarmlet.images.config import ImageConfig
from swarmlet.images.errors import (
    BlobComing,
    BlobNotFound,
    ImageError,
    ImageNotFound,
    NoPlatform,
    advice_for_services,
)
from swarmlet.images.peers import fetch_named
from swarmlet.images.reference import Digest, parse_reference
from swarmlet.images.store import ImageStore
from swarmlet.images.transfer import (
    Arrivals,
    BlobSource,
    BlobStream,
    Take,
    wait_for_file,
)
from swarmlet.model import NodeId
from swarmlet.util.boundary import Boundary
from swarmlet.util.codec import BadMessage
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier, Turns
lazy from swarmlet.images.credentials import decode_credentials_untrusted
lazy from swarmlet.images.registry import open_sources

if TYPE_CHECKING:
    from swarmlet.transport import FrameStream

logger = logging.getLogger(__name__)

#: Bytes of a blob in one frame.
CHUNK_BYTES = 256 * 1024
#: How often, and how many seconds apart, a node looks for another one that has the image: the news
#: that one does may still be on its way.
FETCH_ATTEMPTS = 4
FETCH_PAUSE = 1.5
#: Seconds without progress until a registry is given up; what came stays for the next try.
REGISTRY_TIMEOUT = 600.0

#: Seconds without progress until a node that reads an image is given up, and between two questions.
READER_TIMEOUT, READER_PAUSE = 30.0, 1.0

#: Seconds for an answer on a kept connection, which may be dead; then a new one is made.
KEPT_TIMEOUT = 10.0

#: Seconds between two reports of an image's progress.
TOLD_EVERY = 2.0

#: Opens a stream of sl-sync/1 to a node.
Dial = Callable[[NodeView], Awaitable["FrameStream"]]


@dataclass(frozen=True, slots=True)
class UnpackedImage:
    digest: str
    config: ImageConfig
    layers: tuple[str, ...]  # base first
    id: str = ""  # as Docker counts: the digest of its configuration


class PeerSource:
    """Another node as a source of blobs."""

    def __init__(self, node: NodeView, dial: Dial) -> None:
        self._node = node
        self._dial = dial
        self._idle: list[FrameStream] | None = None  # no more than were in use at once

    def __str__(self) -> str:
        return f"node {self._node.name}"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PeerSource) and other._node.id == self._node.id

    def __hash__(self) -> int:
        return hash(self._node.id)

    @asynccontextmanager
    async def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AsyncIterator[BlobStream]:
        stream, answer = await self._ask(BlobRequest(digest, offset))
        rest = None
        try:
            if not isinstance(answer, BlobAnswer) or answer.size < 0:
                error = answer.error if isinstance(answer, BlobAnswer) else "it answered nonsense"
                arrived = answer.arrived if isinstance(answer, BlobAnswer) else 0
                raise BlobComing(f"node {self._node.name}: {error}", arrived)
            rest = _Rest(stream, answer.size - offset)
            pour = rest.pour if stream.is_for_threads else None
            yield BlobStream(answer.size, offset, rest.chunks(), pour)
        finally:
            if self._idle is not None and rest is not None and rest.size == 0:
                self._idle.append(stream)
            else:
                await stream.aclose()

    @asynccontextmanager
    async def keeping(self) -> AsyncIterator[None]:
        """Meanwhile a connection that has brought a blob is kept for the next one.

        A new one costs three round trips, and TCP begins slowly on it.
        """
        idle = self._idle = []
        try:
            yield
        finally:
            self._idle = None
            for stream in idle:
                await stream.aclose()

    async def _ask(self, request: BlobRequest) -> tuple[FrameStream, object]:
        if self._idle:
            # The other node may have closed a connection that was idle.
            with suppress(OSError, EOFError), trio.move_on_after(KEPT_TIMEOUT):
                return await self._ask_on(self._idle.pop(), request)
        return await self._ask_on(await self._dial(self._node), request)

    async def _ask_on(
        self, stream: FrameStream, request: BlobRequest
    ) -> tuple[FrameStream, object]:
        """Return *stream* and its answer; without an answer it is closed."""
        try:
            await stream.send(request)
            return stream, await stream.receive()
        except BaseException as exc:
            await stream.aclose()
            if isinstance(exc, BadMessage):
                raise BlobNotFound(f"node {self._node.name}: {exc}") from exc
            raise


@dataclass(slots=True)
class _Rest:
    """The *size* bytes of a blob that have yet to come by *stream*."""

    stream: FrameStream
    size: int

    def pour(self, take: Take) -> None:
        self.stream.take_bodies(self.size, take, wait_for_file)
        self.size = 0

    async def chunks(self) -> AsyncIterator[bytes]:
        while self.size > 0:
            chunk = await self.stream.receive_body()
            self.size -= len(chunk)
            yield chunk


@asynccontextmanager
async def _keeping(sources: Sequence[BlobSource]) -> AsyncIterator[None]:
    async with AsyncExitStack() as stack:
        for source in sources:
            if isinstance(source, PeerSource):
                await stack.enter_async_context(source.keeping())
        yield


def _give(stream: FrameStream, piece: memoryview) -> None:
    trio.from_thread.check_cancelled()
    stream.give_body(piece, wait_for_file)


async def serve_blobs(store: ImageStore, stream: FrameStream, request: BlobRequest) -> None:
    """Answer *request* and those that follow, until the peer hangs up or a blob fails."""
    while await serve_blob(store, stream, request):
        try:
            following = await stream.receive()
        except OSError, EOFError:
            return
        if not isinstance(following, BlobRequest):
            raise BadMessage(f"{type(following).__name__} does not follow a blob")
        request = following


async def serve_blob(store: ImageStore, stream: FrameStream, request: BlobRequest) -> bool:
    """Send the blob that a peer asked for, and return whether all of it went.

    The transport decides which peers may ask.
    """
    try:
        if request.digest == store.leaving:
            raise BlobNotFound(f"{request.digest} is being removed to free space")
        async with store.open_blob(Digest(request.digest), offset=request.offset) as blob:
            assert blob.size is not None, "our own store knows the size of what it has"
            await stream.send(BlobAnswer(blob.size))
            if blob.pour is not None and stream.is_for_threads and store.workers.can_pour:
                await store.workers.pour(partial(blob.pour, partial(_give, stream)))
                return True
            async for chunk in blob.chunks:
                for start in range(0, len(chunk), CHUNK_BYTES):
                    await stream.send_bodies([chunk[start : start + CHUNK_BYTES]])
    except ImageError as exc:
        await stream.send(BlobAnswer(-1, str(exc), store.arrived(Digest(request.digest))))
        return False
    return True


@contextmanager
def telling(arrivals: Arrivals, name: str, tell: Callable[[str], None]) -> Iterator[None]:
    """*tell* now and then how far the image *name* is: `fetching the image: 45% of 120 MB`."""
    told_at = trio.current_time()

    def look() -> None:
        nonlocal told_at
        if trio.current_time() - told_at < TOLD_EVERY:
            return
        told_at = trio.current_time()
        rows = arrivals.of(name)
        size = sum(blob.size for blob, _ in rows)
        percent = 100 * sum(count for _, count in rows) // size
        tell(f"fetching the image: {percent}% of {max(size / 1e6, 0.1):.3g} MB")

    with arrivals.heard_by(look, name):
        yield


class _Round:
    """The tries of one task to fetch an image. They count for all that waited when they began."""

    failure = ""


class Images:
    """Brings in what tasks need; two tasks that need the same image wait for one transfer."""

    def __init__(
        self, store: ImageStore, own: NodeId, dial: Dial, distance: Callable[[NodeId], float]
    ) -> None:
        self.store = store
        self._own = own
        self._dial = dial
        self._distance = distance
        self._assignment = Assignment()
        self._fetching = Turns()
        #: by name, digest and login, while a task waits for one
        self._next_rounds = WeakValueDictionary[tuple[str, str, str | None], _Round]()
        #: by the digests that are being fetched: the holders that were asked
        self._tried: dict[str, set[NodeId]] = {}
        #: by the digests that a registry is being asked for
        self._asking: dict[str, trio.CancelScope] = {}
        self._assigned = Notifier()

    def assign(self, assignment: Assignment) -> None:
        """Other nodes may have images now: a node that has one is better than its registry."""
        self._assignment = assignment
        self._assigned.ring()
        for digest, tried in self._tried.items():
            # One that is named again later has got the image again.
            tried.intersection_update(node.id for node in self._holders(digest))
            if digest in self._asking and self._has_untried(digest):
                self._asking[digest].cancel()

    async def ensure(
        self,
        image: str,
        registry_auth: str = "",
        *,
        ask_registry: bool = True,
        by_name: bool = True,
        tell: Callable[[str], None] = lambda _: None,
    ) -> UnpackedImage:
        """Return *image* ("name:tag@digest", or *by_name* as this node knows it), ready to run.

        *tell* hears how far it is while it is fetched.

        *registry_auth* (X-Registry-Auth) is shown to its registry, should that be asked. Without
        *ask_registry* only other nodes are.

        Raises:
            ImageError: it is not to be had; the text says what was tried and what to do.
        """
        name, _, digest = image.partition("@")
        if not digest and not by_name:
            advice = "the service takes it once a node or its registry has it"
            raise ImageNotFound(f"{NO_SUCH}: {name}; {advice}")
        digest = digest or self.store.resolve(name).digest
        auth = registry_auth if ask_registry else None
        await self._have(name, digest, auth, tell)
        try:
            layers = await self.store.unpack(Digest(digest))
        except BlobNotFound:  # a layer was damaged, and is gone now
            await self._have(name, digest, auth, tell)
            layers = await self.store.unpack(Digest(digest))
        paths = tuple(str(path) for path in reversed(layers))
        record = self.store.find(Digest(digest))
        return UnpackedImage(digest, record.config, paths, record.id)

    async def _have(
        self, name: str, digest: str, registry_auth: str | None, tell: Callable[[str], None]
    ) -> None:
        """Fetch the image, unless it is here or another task has tried the same meanwhile."""
        if self._can_run(digest):
            return
        key = name, digest, registry_auth
        round_ = self._next_rounds.setdefault(key, _Round())
        async with self._fetching.take(digest):
            if self._can_run(digest):
                return
            if round_.failure:
                raise ImageNotFound(round_.failure)
            self._next_rounds.pop(key, None)
            try:
                with telling(self.store.arrivals, name, partial(self._got_on, digest, tell)):
                    await self._fetch(name, digest, registry_auth)
                self.store.arrivals.came(name, digest)
            except ImageNotFound as exc:
                round_.failure = str(exc)
                raise
            finally:
                self._tried.pop(digest, None)

    def _got_on(self, digest: str, tell: Callable[[str], None], how_far: str) -> None:
        if digest in self._asking:
            self._asking[digest].deadline = trio.current_time() + REGISTRY_TIMEOUT
        tell(how_far)

    def config(self, image: str) -> ImageConfig:
        """Return how *image* starts, which was here before. Raises ImageError."""
        name, _, digest = image.partition("@")
        return self.store.config(Digest(digest) if digest else self.store.resolve(name).digest)

    async def bring(
        self, name: str, digest: str, holders: Sequence[NodeView], *, runs: bool = False
    ) -> bool:
        """Fetch an image that a user has named from one of *holders*, and give it that name, unless
        it is a digest. *runs*: a container waits for it."""
        sources, is_tag = self.sources_of(holders), "@" not in name
        async with self._fetching.take(digest):
            if not self.has(digest):
                try:
                    await self._take(name, digest, sources, runs=runs, by_user=is_tag)
                except BlobNotFound as exc:
                    logger.warning("image not had from its nodes name=%s reason=%s", name, exc)
                    return False
            elif is_tag:
                await self.store.tag(digest, name)
        return True

    async def copy(self, view: ImageView) -> None:
        """Have an image here that no task here needs. Raises ImageError, OSError."""
        if view.registry_auth is not None:
            await self._have(view.name, view.digest, view.registry_auth, lambda _: None)
            return
        nodes = (self._assignment.find(Kind.NODE, node, NodeView) for node in view.nodes)
        sources = self.sources_of([node for node in nodes if node is not None])
        async with self._fetching.take(view.digest), _keeping(sources):
            if view.is_pushed:
                manifest = await self.store.read_document(Digest(view.digest), sources)
                await fetch_named(
                    self.store, manifest, list(sources)
                )  # put() names what is missing
                # Under its digest: what the tag means is the swarm's to say.
                repository = view.name.rpartition(":")[0]
                await self.store.hosted.put(repository, view.digest, manifest, view.media_type)
            else:
                await self.store.fetch(
                    Digest(view.digest), *sources, reference=view.name, unpacks=view.is_standby
                )

    def has_copy(self, view: ImageView) -> bool:
        if view.is_pushed:
            entries = self.store.hosted.entries().values()
            return any(entry.target.digest == view.digest for entry in entries)
        return self.has(view.digest)

    async def wait_assigned(self) -> None:
        """Return when the next assignment has come."""
        await self._assigned.wait()

    def has(self, digest: str) -> bool:
        """Whether this node has the image whole, and can run it."""
        return self.store.is_ready(Digest(digest))

    def _can_run(self, digest: str) -> bool:
        return self.has(digest) or (self.store.is_lean and self.store.is_unpacked(Digest(digest)))

    async def _take(
        self,
        name: str,
        digest: str,
        sources: Sequence[BlobSource],
        *,
        runs: bool,
        by_user: bool = False,
    ) -> None:
        """Fetch an image from nodes that have it whole: so this one need not, if it is to run."""
        is_kept = not (runs and self.store.is_lean)
        async with _keeping(sources):
            await self.store.fetch(
                Digest(digest),
                *sources,
                reference=name,
                unpacks=runs,
                is_kept=is_kept,
                by_hand=by_user,
            )

    async def _fetch(self, name: str, digest: str, registry_auth: str | None) -> None:
        """Bring the image from another node, or else from its registry, unless *registry_auth* is
        None."""
        failure, advice = "", ""
        for attempt in range(FETCH_ATTEMPTS):
            if attempt:
                await trio.sleep(FETCH_PAUSE)
            try:
                await self._fetch_once(name, digest, registry_auth)
            except NoPlatform as exc:
                raise ImageNotFound(
                    f"image {name} is not made for this node ({exc}): a constraint on "
                    "node.platform.arch keeps a service away from it"
                ) from exc
            except (ImageError, OSError) as exc:
                failure, advice = str(exc), advice_for_services(exc, registry_auth or "")
                continue
            return
        raise ImageNotFound(
            f"image {name} is not on this node and could not be fetched ({failure}): "
            + (f"{advice}, or " if advice else "")
            + "load it on any node of the cluster"
        )

    async def _fetch_once(self, name: str, digest: str, registry_auth: str | None) -> None:
        """Each node that is said to have it, also meanwhile, is tried before the registry."""
        while True:
            told = self._assignment.find(Kind.IMAGE, digest, ImageView)
            self._tried[digest] = {node.id for node in self._holders(digest)}
            if await self._fetch_from_nodes(name, digest):
                return
            if told is not None and told.nodes:
                await self._wait_for_news(told)
            if await self._follow_reader(name, digest):
                return
            if self._has_untried(digest):
                continue
            if await self._pull(name, digest, registry_auth):
                return

    async def _pull(self, name: str, digest: str, registry_auth: str | None) -> bool:
        """Read it from its registry; False as soon as a node has it that was not tried."""
        if registry_auth is None:
            raise ImageNotFound("no other node has it, and `--pull never` leaves out its registry")
        reference = parse_reference(f"{name}@{digest}")
        credentials = decode_credentials_untrusted(registry_auth)
        with trio.move_on_after(REGISTRY_TIMEOUT) as scope:
            self._asking[digest] = scope
            try:
                async with open_sources(
                    reference, self.store.registries, credentials=credentials
                ) as registries:
                    await self.store.fetch(
                        Digest(digest), *registries, reference=name, unpacks=True
                    )
            finally:
                del self._asking[digest]
            return True
        if trio.current_time() >= scope.deadline:
            raise ImageNotFound(f"the registry of {name} did not answer in {REGISTRY_TIMEOUT:g} s")
        return False

    async def _fetch_from_nodes(self, name: str, digest: str) -> bool:
        """Return whether a node had it whole: perhaps this one, in its built-in registry."""
        sources = self.sources_of(self._holders(digest))
        if sources or self.store.has(Digest(digest)):
            with suppress(BlobNotFound):
                await self._take(name, digest, sources, runs=True)
                return True
        return False

    async def _wait_for_news(self, told: ImageView) -> None:
        """The nodes that we were told of do not have the image any more. The leader hears of that
        soon, and names the one node that reads it from its registry: else each of us would."""
        with trio.move_on_after(FETCH_PAUSE):
            while self._assignment.find(Kind.IMAGE, told.digest, ImageView) == told:
                await self._assigned.wait()

    async def _follow_reader(self, name: str, digest: str) -> bool:
        """Take the image from the node that reads it from its registry, layer by layer as it comes.

        So the outside is read once. False if that node cannot, or gets no further.
        """
        seen: object = None
        deadline = trio.current_time() + READER_TIMEOUT
        while trio.current_time() < deadline:
            # The leader names another one if the reader's task has ended.
            view = self._assignment.find(Kind.IMAGE, digest, ImageView)
            reader = view and self._assignment.find(Kind.NODE, view.reader, NodeView)
            if not reader or reader.id == self._own:
                return False
            try:
                await self._take(name, digest, [PeerSource(reader, self._dial)], runs=True)
            except BlobNotFound as exc:
                coming = exc.__cause__
                if not isinstance(coming, BlobComing):
                    return False
                if (str(coming), coming.arrived) != seen:
                    seen = str(coming), coming.arrived
                    deadline = trio.current_time() + READER_TIMEOUT
                await trio.sleep(READER_PAUSE)
            else:
                return True
        return False

    def _holders(self, digest: str) -> list[NodeView]:
        """The other nodes that are said to have it."""
        view = self._assignment.find(Kind.IMAGE, digest, ImageView)
        ids = view.nodes if view is not None else ()
        nodes = (self._assignment.find(Kind.NODE, id_, NodeView) for id_ in ids if id_ != self._own)
        return [node for node in nodes if node is not None]

    def _has_untried(self, digest: str) -> bool:
        return any(node.id not in self._tried[digest] for node in self._holders(digest))

    def sources_of(self, nodes: Sequence[NodeView]) -> list[BlobSource]:
        """Those of *nodes* that can be asked, the nearest first."""
        return [
            PeerSource(node, self._dial)
            for node in sorted(nodes, key=lambda node: self._distance(node.id))
            if node.id != self._own and node.address
        ]


# Images that this node keeps for others, so that they are not on one node alone. Trio.


#: Seconds for which a copy is asked for before it is fetched, and between two tries. A node that
#: only restarts is back by then, and no other copy is needed.
TIMEOUT = 30.0
#: Seconds after a push in which its copy is fetched at once: it has never had one.
FRESH_SECONDS = 300.0
#: Seconds between two tries to read a standby's image from its registry, which may limit requests.
REGISTRY_RETRY = 120.0


async def keep_copies(
    images: Images, wanted: Callable[[], Iterable[ImageView]], boundary: Boundary
) -> None:
    """Fetch what is *wanted*, one image at a time, until cancelled."""
    due: dict[tuple[str, bool, bool], float] = {}
    reasons: dict[str, str] = {}
    while True:
        now = trio.current_time()
        views = {
            (one.digest, one.is_pushed, one.is_standby): one
            for one in wanted()
            if one.is_copy or one.is_pushed
        }
        due = {key: due.get(key, now + _delay(view)) for key, view in views.items()}
        first = min(due, key=due.__getitem__, default=None)
        if first is None or due[first] > now:
            with trio.move_on_at(math.inf if first is None else due[first]):
                await images.wait_assigned()
            continue
        view = views[first]
        try:
            await trio.lowlevel.checkpoint()
            if not images.has_copy(view):
                await images.copy(view)
                logger.info("image copied for other nodes name=%s", view.name)
        except (ImageError, OSError) as exc:
            if reasons.get(view.digest) != str(exc):
                logger.warning("image not copied name=%s reason=%s", view.name, exc)
            reasons[view.digest] = str(exc)
        except Exception as exc:
            boundary.explain(f"copy of image {view.digest}", exc)
        pause = TIMEOUT if view.registry_auth is None else REGISTRY_RETRY
        due[first] = trio.current_time() + pause


def _delay(view: ImageView) -> float:
    is_fresh = view.is_pushed and time.time() - view.pushed_at < FRESH_SECONDS
    return 0.0 if is_fresh or view.is_standby else TIMEOUT
