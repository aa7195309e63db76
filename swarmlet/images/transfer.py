"""Blobs on their way between stores: from a peer, from a registry, into a file.

Trio. A source is anything that opens a blob at an offset. What comes is believed only when its
digest is right, a transfer that breaks off goes on where it stopped, also from another source, and
one that stalls is given up.
"""

from __future__ import annotations

import io
import logging
import select
import time
from collections import Counter
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterator,
    Sequence,
)
from contextlib import (
    AbstractAsyncContextManager,
    aclosing,
    closing,
    contextmanager,
    nullcontext,
)
from functools import partial
from pathlib import Path
from typing import Protocol, TypeAlias

import trio

from swarmlet.files.malloc import moving_files
from swarmlet.images.blobs import BLOCK_BYTES, Blobs, BlobWriter, Pipe
from swarmlet.images.document import DOCUMENT_BYTES_MAX
from swarmlet.images.errors import BlobNotFound, DigestMismatch, ImageError, NoSpace
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest, algorithm_of, digest_of
from swarmlet.images.unpack import Readable
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Turns, for_each

logger = logging.getLogger(__name__)

Tar: TypeAlias = Path | AsyncIterable[bytes]
"""An archive: a file, or what a client sends."""

#: Seconds without a byte after which a source is given up.
STALL = 30.0
#: Seconds between two looks at whether a transfer in a thread is still wanted.
LOOK_EVERY = 0.5
#: Worker threads for short work on images; the daemon has other work for its threads.
WORKERS_MAX = 4
#: Threads that each unpack a layer, with the memory that its compression takes.
UNPACKING_MAX = 4
#: Blobs of up to so many bytes have a few more: a large one may take minutes.
SMALL_BYTES_MAX, MORE_FOR_SMALL = 8 << 20, 2
#: Threads that each read an archive, at the pace of the client that sends it.
READING_MAX = 16
#: Threads that each wait for one blob of a peer's, or of ours that a peer takes.
POURING_MAX = 8
#: Threads that each unpack an image while it comes, which may take long.
FOLLOWING_MAX = 2

#: How a source may fail. Everything else is a bug of ours.
SOURCE_FAULTS = (
    OSError,
    EOFError,
    ImageError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
)


Take: TypeAlias = Callable[[memoryview], None]
Sink: TypeAlias = BlobWriter | Pipe


@dataclass(frozen=True, slots=True)
class BlobStream:
    """A blob that is coming: its whole *size* if that is known, and its bytes from *offset* on.

    They come as *chunks*, or if there is a *pour* from that: called in a worker thread, it gives
    them to a function, in a buffer that is used again. If it returns early, the chunks go on there.
    The source is given up when no chunk comes for *time_limit* seconds.
    """

    size: int | None
    offset: int
    chunks: AsyncIterator[bytes]
    pour: Callable[[Take], None] | None = None
    time_limit: float = STALL


def wait_for_file(file: int, event: int) -> None:
    """Wait in a worker thread until *file* is ready, and give up a peer that stalls."""
    poll = select.poll()
    poll.register(file, event)
    deadline = time.monotonic() + STALL
    while not poll.poll(LOOK_EVERY * 1000):
        trio.from_thread.check_cancelled()
        if time.monotonic() > deadline:
            raise TimeoutError(f"nothing came or went for {STALL:g} s")


class BlobSource(Protocol):
    """Where blobs can come from: an ImageStore, a peer, a registry."""

    def open_blob(
        self,
        digest: Digest,
        *,
        offset: int = 0,
        media_type: str | None = None,
        urls: Sequence[str] = (),
    ) -> AbstractAsyncContextManager[BlobStream]:
        """Open a blob at *offset*, or at 0 when the source can do no better.

        *media_type* is what the manifest says; registries keep manifests apart from blobs. So are
        *urls*: where else a layer may be that a registry must not give out.
        Raises BlobNotFound when another source may have it, and what SOURCE_FAULTS lists when
        this source is of no more use, plainly and not in a group.
        """
        ...


class Workers:
    """Runs blocking functions in threads, a bounded number at a time."""

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(WORKERS_MAX)
        self._unpacking = trio.CapacityLimiter(UNPACKING_MAX + MORE_FOR_SMALL)
        self._large = trio.CapacityLimiter(UNPACKING_MAX)
        self._reading = trio.CapacityLimiter(READING_MAX)
        self._pouring = trio.CapacityLimiter(POURING_MAX)
        self._following = trio.CapacityLimiter(FOLLOWING_MAX)

    async def run[T](self, function: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(function, limiter=self._limiter)

    async def unpack(self, function: Callable[[], None], size: int) -> None:
        """*size*: that of the blob."""
        async with nullcontext() if size <= SMALL_BYTES_MAX else self._large:
            await trio.to_thread.run_sync(function, limiter=self._unpacking)

    @property
    def can_pour(self) -> bool:
        """A thread is free for a whole blob. If not, it can come in chunks."""
        return self._pouring.available_tokens > 0

    async def pour(self, function: Callable[[], None]) -> None:
        await trio.to_thread.run_sync(function, limiter=self._pouring)

    @property
    def can_follow(self) -> bool:
        """A thread is free to unpack an image while it comes."""
        return self._following.available_tokens > 0

    async def follow(self, function: Callable[[], None]) -> None:
        await trio.to_thread.run_sync(function, limiter=self._following)

    async def run_with_tar[T](
        self, tar: Tar, function: Callable[[Readable, Callable[[], None]], T]
    ) -> T:
        """Run *function* on a file or on a stream, with a `pulse` that ends it when cancelled.

        A stream that can be closed is closed, also when not all of it was read.
        """
        pulse = trio.from_thread.check_cancelled

        async def run(work: Callable[[], T]) -> T:
            with moving_files():
                return await trio.to_thread.run_sync(work, limiter=self._reading)

        if not isinstance(tar, Path):
            try:
                return await run(partial(function, Feed(tar), pulse))
            finally:
                if isinstance(tar, AsyncGenerator):
                    await tar.aclose()

        def read_file(path: Path) -> T:
            with open(path, "rb", buffering=0) as file:
                return function(file, pulse)

        return await run(partial(read_file, tar))


class Feed:
    """An asynchronous stream as a file, for a worker thread."""

    def __init__(self, chunks: AsyncIterable[bytes]) -> None:
        self._chunks = aiter(chunks)
        self._rest = b""

    def read(self, count: int, /) -> bytes:
        if not self._rest:
            self._rest = trio.from_thread.run(self._next)
        found, self._rest = self._rest[:count], self._rest[count:]
        return found

    async def _next(self) -> bytes:
        async for chunk in self._chunks:
            if chunk:
                return chunk
        return b""


class Arrivals:
    """The progress of the images that are being fetched."""

    def __init__(self) -> None:
        self._images: dict[str, Sequence[Descriptor]] = {}  # by the name they were asked for
        self._bytes: dict[Digest, int] = {}
        self._listeners: dict[str, Callable[[], None]] = {}
        self._fetches: Counter[str] = Counter()
        #: Is called with the name and the digest of an image that has come for a task.
        self.came: Callable[[str, str], None] = lambda *_: None

    @contextmanager
    def heard_by(self, listener: Callable[[], None], name: str) -> Iterator[None]:
        """Call *listener* whenever more of the image *name* is here."""
        self._listeners[name] = listener
        try:
            yield
        finally:
            self._listeners.pop(name, None)

    def expect(self, name: str, blobs: Sequence[Descriptor]) -> None:
        self._images[name] = blobs
        for blob in blobs:
            self._bytes.setdefault(blob.digest, 0)

    def note(self, digest: Digest, count: int) -> None:
        """*count* bytes of a blob are here."""
        if digest not in self._bytes:
            return
        self._bytes[digest] = count
        for name, listener in self._listeners.items():
            if any(blob.digest == digest for blob in self._images.get(name, ())):
                listener()

    @contextmanager
    def fetching(self, name: str) -> Iterator[None]:
        """Forget the image *name* at the end, but for what other fetches wait for."""
        self._fetches[name] += 1
        try:
            yield
        finally:
            self._fetches -= Counter([name])
            if name not in self._fetches:
                self._images.pop(name, None)
                left = (blob.digest for blobs in self._images.values() for blob in blobs)
                self._bytes = {digest: self._bytes[digest] for digest in left}

    def of(self, name: str) -> list[tuple[Descriptor, int]]:
        """The blobs of an image that were missing, and how many bytes of each are here."""
        return [(blob, self._bytes.get(blob.digest, 0)) for blob in self._images.get(name, ())]


class Fetcher:
    """Brings what is missing into a blob store."""

    def __init__(self, blobs: Blobs, workers: Workers) -> None:
        self.arrivals = Arrivals()
        self._blobs = blobs
        self._workers = workers
        self._turns = Turns()
        self._passing = trio.Semaphore(FOLLOWING_MAX)

    async def fetch(self, blob: Descriptor, sources: list[BlobSource]) -> None:
        """Store *blob*, unless it is here, from the first of *sources* that gives it.

        Raises:
            BlobNotFound: No source gave it; says why for each.
            NoSpace: It does not fit.
        """

        async def ask(source: BlobSource) -> None:
            kept = 0

            def opened(offset: int) -> AbstractAsyncContextManager[BlobStream]:
                nonlocal kept
                kept = offset
                return source.open_blob(
                    blob.digest, offset=offset, media_type=blob.media_type, urls=blob.urls
                )

            try:
                await self.ingest(blob.digest, blob.size, opened)
            except DigestMismatch:
                if not kept:
                    raise
                # The wrong bytes may have been in the beginning, which another source sent.
                await self.ingest(blob.digest, blob.size, opened)

        if self._blobs.size(blob.digest) is None:
            await self._ask_each(blob.digest, sources, ask)

    async def fetch_document(
        self, digest: Digest, media_type: str | None, sources: list[BlobSource]
    ) -> bytes:
        """Return a manifest or an index whose size is not known yet, and store it."""
        if self._blobs.size(digest) is None:
            await self._ask_each(digest, sources, partial(self._read_document, digest, media_type))
        return await self._workers.run(partial(self._blobs.read, digest, DOCUMENT_BYTES_MAX))

    async def ingest(
        self,
        digest: Digest,
        size: int,
        opened: Callable[[int], AbstractAsyncContextManager[BlobStream]],
    ) -> None:
        """Store the blob that *opened* gives at an offset, unless it is here.

        Raises:
            DigestMismatch: The bytes are others; nothing of them is kept.
            NoSpace: It does not fit.
            Any of SOURCE_FAULTS: It broke off; the beginning is kept to go on from.
        """
        async with self._turns.take(digest):
            if self._blobs.size(digest) is not None:
                return
            with await self._workers.run(partial(self._blobs.write, digest, size)) as writer:
                if writer.offset == size:
                    # All of it came before, but it did not get its name: there is nothing to ask
                    # for. If it is damaged, it comes again.
                    if writer.digest == digest:
                        await self._workers.run(writer.commit)
                        return
                    writer.restart()
                async with opened(writer.offset) as stream:
                    if stream.size not in (None, size):
                        raise DigestMismatch(f"{digest} has {size} bytes, not {stream.size}")
                    if stream.offset != writer.offset:
                        writer.restart()
                    await self._receive(writer, digest, size, stream)
                await self._workers.run(writer.commit)

    async def pass_on(
        self, blob: Descriptor, sources: list[BlobSource], use: Callable[[Readable], None]
    ) -> None:
        """Have *use*, in a thread, read *blob* while it comes. Nothing stores or verifies it.

        Raises:
            BlobNotFound: No source gave what *use* would take; each has begun at the start.
            NoSpace: As *use* does.
        """

        async def ask(source: BlobSource) -> None:
            async with source.open_blob(blob.digest, media_type=blob.media_type) as stream:
                with closing(Pipe(blob.size)) as pipe:

                    async def feed() -> None:
                        with pipe.into:
                            await self._receive(pipe, blob.digest, blob.size, stream)

                    async def read() -> None:
                        with pipe.out:
                            await trio.to_thread.run_sync(use, pipe.out)

                    await for_each((read, feed), lambda work: work(), at_once=2)

        async with self._passing:
            await self._ask_each(blob.digest, sources, ask)

    async def _receive(self, writer: Sink, digest: Digest, size: int, stream: BlobStream) -> None:
        if stream.pour is not None and self._workers.can_pour:
            await self._workers.pour(partial(self._take_in, writer, digest, stream.pour))
        if writer.offset < size:
            async with aclosing(in_blocks(stream.chunks, stream.time_limit)) as blocks:
                await self._write_down(writer, digest, blocks)

    async def _write_down(self, writer: Sink, digest: Digest, blocks: AsyncIterator[bytes]) -> None:
        """Write each of *blocks* while the next one comes; all of them before a failure ends it."""
        given, taken = trio.open_memory_channel[bytes](0)
        failures: list[Exception] = []

        async def receive() -> None:
            async with given:
                try:
                    async for block in blocks:
                        await given.send(block)
                except Exception as error:
                    failures.append(error)

        async def write() -> None:
            async for block in taken:
                await self._workers.run(partial(writer.write, block))
                self.arrivals.note(digest, writer.offset)

        with moving_files():
            await for_each((receive, write), lambda work: work(), at_once=2)
        if failures:
            raise failures[0]

    def _take_in(self, writer: Sink, digest: Digest, pour: Callable[[Take], None]) -> None:
        told = writer.offset

        def take(piece: memoryview) -> None:
            nonlocal told
            writer.write(piece)
            if writer.offset - told >= BLOCK_BYTES:
                told = writer.offset
                trio.from_thread.check_cancelled()
                trio.from_thread.run_sync(self.arrivals.note, digest, told)

        pour(take)

    async def _read_document(
        self, digest: Digest, media_type: str | None, source: BlobSource
    ) -> None:
        data = b""
        async with (
            source.open_blob(digest, media_type=media_type) as stream,
            aclosing(in_blocks(stream.chunks)) as blocks,
        ):
            async for block in blocks:
                data += block
                if len(data) > DOCUMENT_BYTES_MAX:
                    raise DigestMismatch(f"{digest} is too long for a manifest")
        if (found := digest_of(data, algorithm := algorithm_of(digest))) != digest:
            raise DigestMismatch(f"{digest} was wanted, but the bytes are {found}")
        await self._workers.run(partial(self._blobs.put, data, algorithm))

    async def _ask_each(
        self,
        digest: Digest,
        sources: list[BlobSource],
        ask: Callable[[BlobSource], Awaitable[None]],
    ) -> None:
        """Ask in turn until one gives. A source that fails is taken out of *sources*, so that the
        next blob does not wait for it again; one that just lacks this blob stays.
        """
        reasons = []
        last: Exception | None = None
        for source in tuple(sources):
            try:
                return await ask(source)
            except NoSpace:
                raise
            except BlobNotFound as error:
                last = error
                reasons.append(str(error))
            except SOURCE_FAULTS as error:
                last = error
                reasons.append(str(error) or type(error).__name__)
                sources.remove(source)
                logger.warning("image source failed digest=%s reason=%s", digest, reasons[-1])
        why = "; ".join(reasons) or "no node or registry is left to ask"
        raise BlobNotFound(f"{digest} could not be had: {why}") from last


async def in_blocks(
    chunks: AsyncIterator[bytes], time_limit: float = STALL
) -> AsyncGenerator[bytes]:
    """Join chunks to blocks that are worth a thread; give up on a stream that stalls.

    What came before a failure comes out before the failure does.
    """
    buffer = io.BytesIO()
    failure = None
    while True:
        try:
            with trio.fail_after(time_limit):
                chunk = await anext(chunks, None)
        except Exception as error:
            failure = error
            break
        if chunk is None:
            break
        buffer.write(chunk)
        if buffer.tell() >= BLOCK_BYTES:
            yield buffer.getvalue()
            buffer = io.BytesIO()
    if buffer.tell():
        yield buffer.getvalue()
    if failure is not None:
        raise failure
