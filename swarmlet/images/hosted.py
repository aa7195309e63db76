"""The storage of this node's own registry: pushed manifests, their tags, and blob uploads.

Trio; the questions touch no disk. The blobs are those of the image store, so an image that is there
costs nothing when it is pushed. A registry takes more than a node can run: images for other
processors, charts, signatures. So these manifests are kept beside the catalog of images, in

    registry.json    {"shop": {"2": {"digest": …, "size": …, "mediaType": …, "at": …, "swarm": …}}}

A manifest that came without a tag stands there by its digest. All repositories share the store,
so the manifests that were deleted from one are listed too, although their blobs may stay:

    registry-deleted.json    {"deleted": ["shop@sha256:…"]}
"""

from __future__ import annotations

import logging
import math
import secrets
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping
from contextlib import aclosing
from dataclasses import field, replace
from functools import partial
from pathlib import Path

import trio

from swarmlet.files.durable import is_damage, is_disk_full, write_atomically
from swarmlet.images.blobs import Blobs, BlobWriter, holding
from swarmlet.images.document import DOCUMENT_BYTES_MAX, read_document, read_object, write_document
from swarmlet.images.errors import BadManifest, BlobNotFound, DigestMismatch, ImageError, NoSpace
from swarmlet.images.manifest import DEPTH_MAX, FOREIGN_LAYER, Descriptor, read_descriptor
from swarmlet.images.policy import own_hosts
from swarmlet.images.reference import Digest, Reference, algorithm_of, digest_of, is_blob_digest
from swarmlet.images.transfer import Workers, in_blocks
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

TABLE = "registry.json"
DELETED = "registry-deleted.json"
#: Manifests in all repositories together.
ENTRIES_MAX = 8_000
#: Seconds for which a manifest without a tag waits for the one that names it.
UNTAGGED_AGE = 3600.0


@dataclass(frozen=True, slots=True)
class Entry:
    """A hosted manifest, with the digests of all that it needs, its own included."""

    target: Descriptor
    at: int  # when it was pushed, in seconds since 1970
    swarm: str = ""  # whose state has the tag; "" if it was pushed to this node alone
    content: frozenset[Digest] = field(default_factory=frozenset)


#: By repository and tag.
Entries = Mapping[tuple[str, str], Entry]


class HostedManifests:
    def __init__(self, root: Path, blobs: Blobs, workers: Workers, changed: Notifier) -> None:
        self._changed = changed
        self._path = root / TABLE
        self._blobs = blobs
        self._workers = workers
        self._entries: Entries = {}
        self._deleted: tuple[str, ...] = ()  # the newest last
        self.port = 0  #: of this node's registry on 127.0.0.1; 0 if it has none
        self._changing = trio.Lock()

    def load(self) -> None:
        """Read the table from the disk. Sync."""
        try:
            self._entries = dict(_read_table(self._path.read_bytes(), self._blobs))
        except FileNotFoundError:
            self._entries = {}
        except (BadManifest, OSError) as error:
            if isinstance(error, OSError) and not is_damage(error):
                raise
            logger.error("registry's table lost reason=%s", error)
            self._path.replace(self._path.with_name(f"{TABLE}.damaged"))
        try:
            data = self._path.with_name(DELETED).read_bytes()
            self._deleted = read_object(data, what="the deleted manifests")["deleted"].texts()
        except FileNotFoundError:
            self._deleted = ()
        except (BadManifest, OSError) as error:
            logger.warning("list of deleted manifests lost reason=%s", error)

    # Asking.
    def entries(self) -> Entries:
        return self._entries

    def repositories(self) -> set[str]:
        return {repository for repository, tag in self._entries if not is_blob_digest(tag)}

    def tags(self, repository: str, *, beside: str = "") -> dict[str, Descriptor]:
        """What the tags of *repository* mean here, but for those that the swarm *beside* has."""
        return {
            tag: entry.target
            for (name, tag), entry in self._entries.items()
            if name == repository and not is_blob_digest(tag)
            if not beside or entry.swarm != beside
        }

    def find(self, repository: str, tag: str) -> Entry | None:
        return self._entries.get((repository, tag))

    def was_deleted(self, repository: str, digest: str) -> bool:
        """Whether the manifest was deleted at this node, and has not been pushed to it since."""
        return f"{repository}@{digest}" in self._deleted

    def tag_in(self, reference: Reference) -> str:
        """Return "shop:2" for localhost:5000/shop:2; "" for a name of another registry."""
        own = own_hosts(self.port)
        return f"{reference.repository}:{reference.tag}" if reference.registry in own else ""

    def names(self, repository: str, tag: str) -> tuple[str, ...]:
        """Return what users call a tag of this registry; nothing for a digest."""
        return (
            (f"localhost:{self.port}/{repository}:{tag}",)
            if self.port and not is_blob_digest(tag)
            else ()
        )

    def blobs(self) -> set[Digest]:
        """All that is needed here."""
        return {digest for entry in self._entries.values() for digest in entry.content}

    # Changing.
    async def put(
        self, repository: str, tag: str, data: bytes, media_type: str, swarm: str = ""
    ) -> Descriptor:
        """Keep the manifest *data* under *tag*, which may be its digest.

        Raises:
            BadManifest: It is not one.
            BlobNotFound: Something that it names is not here.
        """
        algorithm = algorithm_of(Digest(tag)) if is_blob_digest(tag) else "sha256"
        digest = digest_of(data, algorithm)
        async with self._changing:
            with holding(self._blobs) as hold:
                for named in named_in(data):
                    hold(named.digest)
                hold(digest)
                content = await self._workers.run(partial(_content_of, data, self._blobs, set()))
                await self._workers.run(partial(self._blobs.put, data, algorithm))
                target = Descriptor(digest, len(data), media_type)
                entry = Entry(target, int(time.time()), swarm, frozenset({digest, *content}))
                entries = dict(self._entries)
                if (before := entries.get((repository, tag))) is not None:
                    # It has lost its tag, and services may need it still: see collect().
                    entries[repository, before.target.digest] = before
                entries.pop((repository, digest), None)  # one entry is enough to keep it
                await self._commit({**entries, (repository, tag): entry})
            back = {f"{repository}@{one}" for one in entry.content}
            if not back.isdisjoint(self._deleted):
                await self._commit_deleted([one for one in self._deleted if one not in back])
        return target

    async def mark_deleted(self, repository: str, digest: Digest) -> None:
        async with self._changing:
            await self._commit_deleted([*self._deleted, f"{repository}@{digest}"][-ENTRIES_MAX:])

    async def _commit_deleted(self, deleted: list[str]) -> None:
        data = write_document({"deleted": deleted})
        await self._workers.run(partial(write_atomically, self._path.with_name(DELETED), data))
        self._deleted = tuple(deleted)

    async def give(self, repository: str, tag: str, swarm: str) -> None:
        """Remember that the state of *swarm* has the tag now."""
        async with self._changing:
            if (entry := self.find(repository, tag)) is not None:
                changed = {(repository, tag): replace(entry, swarm=swarm)}
                await self._commit({**self._entries, **changed})

    async def remove(
        self, repository: str, tags: Collection[str], pins: Collection[Digest] = ()
    ) -> None:
        """Forget *tags*; what only they needed goes with the next collection.

        What *pins* need stays under its digest.
        """
        async with self._changing:
            entries = dict(self._entries)
            gone = [entries.pop((repository, tag), None) for tag in tags]
            for entry in gone:
                if entry is not None and not entry.content.isdisjoint(pins):
                    entries[repository, entry.target.digest] = entry
            if entries != self._entries:
                await self._commit(entries)

    async def collect(
        self, pins: Collection[Digest], swarm: str = "", current: Mapping[str, str] | None = None
    ) -> None:
        """Forget what no tag means any more, unless *pins* need it.

        *current* says what the tags of *swarm* mean now ("shop:2").
        """
        oldest = time.time() - UNTAGGED_AGE
        meant = set(current.values()) if current else set()

        def stays(repository: str, tag: str, entry: Entry) -> bool:
            if entry.at > oldest or not entry.content.isdisjoint(pins):
                return True
            if is_blob_digest(tag):
                return tag in meant  # the swarm may have taken a tag, and its answer was lost
            if current is None or entry.swarm != swarm:
                return True
            return current.get(f"{repository}:{tag}") == entry.target.digest

        async with self._changing:
            kept = {key: entry for key, entry in self._entries.items() if stays(*key, entry)}
            if len(kept) < len(self._entries):
                await self._commit(kept, collects=True)

    async def _commit(self, entries: Entries, *, collects: bool = False) -> None:
        """Write *entries*, then believe them. The caller has the lock.

        A change that *collects* is believed on a full disk, too, where it makes room. What the old
        table brings back after a restart is collected again.
        """
        if len(entries) > ENTRIES_MAX:
            raise ImageError(
                f"this node's registry is full with {ENTRIES_MAX} tags; delete some that are old"
            )
        try:
            await self._workers.run(partial(self._write, entries))
        except OSError as error:
            if not (collects and is_disk_full(error)):
                raise
        self._entries = entries
        self._changed.ring()

    def _write(self, entries: Entries) -> None:
        self._blobs.sync_names()
        document: dict[str, dict[str, object]] = {}
        for (repository, tag), entry in entries.items():
            document.setdefault(repository, {})[tag] = {
                "digest": entry.target.digest,
                "size": entry.target.size,
                "mediaType": entry.target.media_type,
                "at": entry.at,
                "swarm": entry.swarm,
            }
        write_atomically(self._path, write_document(document))


def _read_table(data: bytes, blobs: Blobs) -> Iterator[tuple[tuple[str, str], Entry]]:
    for repository, tags in read_object(data, what="the registry's table").members().items():
        for tag, item in tags.members().items():
            target = read_descriptor(item, any_algorithm=True)
            try:
                document = blobs.read(target.digest, DOCUMENT_BYTES_MAX)
                content = _content_of(document, blobs, set())
            except ImageError as error:
                logger.warning("pushed image dropped %s:%s reason=%s", repository, tag, error)
                continue
            at, swarm = item["at"].integer(least=0), item["swarm"].text("")
            yield (repository, tag), Entry(target, at, swarm, frozenset({target.digest, *content}))


def _content_of(data: bytes, blobs: Blobs, read: set[Digest], depth: int = 0) -> set[Digest]:
    """Return what the manifest *data* needs, to the last blob. Raises BlobNotFound.

    Manifests that were *read* are passed over: indexes can name one millions of times.
    """
    content: set[Digest] = set()
    is_index = read_document(data, what="a manifest")["manifests"].is_given
    for named in named_in(data):
        if blobs.size(named.digest) is None:
            if is_foreign(named):
                continue  # it is fetched from its maker
            raise BlobNotFound(f"{named.digest} is not here; push it before its manifest")
        content.add(named.digest)
        if is_index and ("manifest" in named.media_type or "index" in named.media_type):
            if depth >= DEPTH_MAX:
                raise BadManifest("indexes in indexes in indexes are not taken")
            if named.digest not in read:
                read.add(named.digest)
                inner = blobs.read(named.digest, DOCUMENT_BYTES_MAX)
                content |= _content_of(inner, blobs, read, depth + 1)
    return content


def is_foreign(blob: Descriptor) -> bool:
    """Whether it is a layer that a registry need not have."""
    return "foreign" in blob.media_type or blob.media_type.startswith(FOREIGN_LAYER)


def named_in(data: bytes) -> list[Descriptor]:
    """Return what a manifest or an index names, of whatever kind it is. Raises BadManifest."""
    document = read_document(data, what="a manifest")
    if document["schemaVersion"].integer(2) != 2:
        raise BadManifest("the manifest is of Docker's schema 1; push with a newer client")
    found = [document["config"]] if document["config"].is_given else []
    for key in ("layers", "blobs", "manifests"):
        found += document[key].items()
    if not found and not document["manifests"].is_given:
        raise BadManifest("it names no blobs: not a manifest")
    return [replace(read_descriptor(item, any_algorithm=True), annotations={}) for item in found]


# Blobs that clients send to this node's registry: in one piece, or in several, with breaks.
#
# Trio. An upload that broke off waits for an hour, unless another one needs its place or its disk
# space. A restart of the daemon ends it.


#: Uploads that are open at a time, and seconds for which one waits for its next piece.
UPLOADS_MAX = 256
IDLE_MAX = 3600.0
#: Seconds between two uploads of one push, and for a whole push.
PAUSE_MAX, PUSH_MAX = 60.0, 24 * 3600.0


class UploadNotFound(BlobNotFound):
    """It was never begun, or was given up."""


class OutOfOrder(ImageError):
    """A piece does not begin where the one before it ended."""


class TooManyUploads(ImageError):
    """All uploads that may be open are receiving data right now."""


@dataclass(slots=True)
class Upload:
    id: str
    writer: BlobWriter
    seen_at: float = 0.0
    turn: trio.Lock = field(default_factory=trio.Lock)

    @property
    def offset(self) -> int:
        """The bytes that are here."""
        return self.writer.offset

    def has_waited(self, seconds: float) -> bool:
        """Whether no request has brought data for so long."""
        return not self.turn.locked() and self.seen_at <= trio.current_time() - seconds


class Uploads:
    def __init__(self, blobs: Blobs, workers: Workers) -> None:
        self._blobs = blobs
        self._workers = workers
        self._open: dict[str, Upload] = {}
        self._busy_since = self._ended_at = -math.inf

    def busy_seconds(self) -> float:
        """How long a push may have been going on, whose blobs still wait for their manifest."""
        now = trio.current_time()
        is_busy = self._open or now - self._ended_at < PAUSE_MAX
        return min(now - self._busy_since, PUSH_MAX) if is_busy else 0.0

    def all(self) -> list[Upload]:
        return list(self._open.values())

    async def begin(self) -> Upload:
        """Raises NoSpace, TooManyUploads."""
        self.cancel_idle()
        writer = await self._with_room(self._blobs.write)
        if len(self._open) >= UPLOADS_MAX:
            waiting = [one for one in self._open.values() if one.has_waited(0)]
            if not waiting:
                writer.close()
                raise TooManyUploads(f"{UPLOADS_MAX} uploads are under way; try again later")
            self.cancel(min(waiting, key=lambda one: one.seen_at).id)
        upload = Upload(secrets.token_hex(16), writer, trio.current_time())
        self._busy_since = upload.seen_at - self.busy_seconds()
        self._open[upload.id] = upload
        return upload

    async def _with_room[T](self, work: Callable[[], T]) -> T:
        """Do *work* in a thread; again if the disk is full and abandoned uploads make room."""
        try:
            return await self._workers.run(work)
        except NoSpace:
            if not self.cancel_abandoned():
                raise
        return await self._workers.run(work)

    def find(self, id_: str) -> Upload:
        """Raises UploadNotFound."""
        try:
            return self._open[id_]
        except KeyError:
            raise UploadNotFound("there is no such upload (any more): begin it again") from None

    async def append(
        self, upload: Upload, chunks: AsyncIterator[bytes], start: int | None = None
    ) -> None:
        """Add what comes, which begins at *start* of the blob if the client says so.

        When it breaks off, what came stays.

        Raises:
            OutOfOrder: Another piece is wanted next.
            NoSpace, DigestMismatch, UploadNotFound: The upload has ended.
        """
        async with upload.turn, aclosing(in_blocks(chunks)) as blocks:
            if start not in (None, upload.offset):
                raise OutOfOrder(f"the upload resumes at byte {upload.offset}, not {start}")
            upload.seen_at = trio.current_time()
            async for block in blocks:
                try:
                    await self._with_room(partial(self._blobs.check_space, len(block)))
                    await self._workers.run(partial(upload.writer.write, block))
                except ImageError:
                    self.cancel(upload.id)
                    raise
                except ValueError:  # its file is closed if another request has ended it
                    self.find(upload.id)
                    raise
                upload.seen_at = trio.current_time()

    async def finish(self, upload: Upload, digest: Digest) -> None:
        """Give the blob its name. Raises DigestMismatch: these are other bytes, and gone."""
        async with upload.turn:
            self.find(upload.id)
            try:
                await self._workers.run(partial(upload.writer.use, algorithm_of(digest)))
                if upload.writer.digest != digest:
                    raise DigestMismatch(f"{digest} was announced, {upload.writer.digest} came")
                await self._workers.run(upload.writer.commit)
                self._ended_at = trio.current_time()
            finally:
                self.cancel(upload.id)

    def cancel_idle(self) -> None:
        """Give up those that have waited too long for their next piece."""
        for upload in self.all():
            if upload.has_waited(IDLE_MAX):
                self.cancel(upload.id)

    def abandoned(self) -> list[Upload]:
        """Those that have waited longer than a client that is still pushing would."""
        return [upload for upload in self._open.values() if upload.has_waited(PAUSE_MAX)]

    def cancel_abandoned(self) -> int:
        """Give those up, because their disk space is wanted; return their bytes."""
        abandoned = self.abandoned()
        for upload in abandoned:
            self.cancel(upload.id)
        return sum(upload.offset for upload in abandoned)

    def cancel(self, id_: str) -> None:
        """Forget an upload, and what came of it unless it got its name."""
        upload = self._open.pop(id_, None)
        if upload is not None:
            upload.writer.close()
