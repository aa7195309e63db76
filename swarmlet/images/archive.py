"""Image archives: what `docker save`, skopeo and podman write, and what they read.

Sync: call it in a worker thread. One tar may hold both layouts, and ours does:

    oci-layout, index.json, blobs/sha256/…      OCI image layout (docker save since 25)
    manifest.json, and the files it names       Docker's own (docker load of every version)
    repositories                                names and their last layers, for scripts that look

Loading is one pass, whatever the order of the members: each file goes into the blob store as it
comes, and files that the JSON at the end does not name are deleted. The compressed form of an
archive is found out by its first bytes.
"""

from __future__ import annotations

import contextlib
import io
import json
import posixpath
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import BinaryIO
lazy import tarfile

from swarmlet.images.blobs import BLOCK_BYTES, Blobs, BlobWriter
from swarmlet.images.catalog import (
    ENTRIES_MAX,
    FULL_NAME,
    LAYOUT,
    SHORT_NAME,
    ImageRecord,
    encode_table,
)
from swarmlet.images.compression import (
    CHUNK_BYTES,
    MAGIC_BYTES,
    OF_LAYERS,
    Gzip,
    Pushback,
    decompress,
    sniff,
)
from swarmlet.images.config import decode_config_untrusted
from swarmlet.images.document import DOCUMENT_BYTES_MAX, LIST_BYTES_MAX, read_json, read_object
from swarmlet.images.errors import BadArchive, BadLayer, BadManifest, BadReference
from swarmlet.images.extract import Limits
from swarmlet.images.manifest import (
    CONFIGS,
    INDEXES,
    MANIFESTS,
    OCI_CONFIG,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    Manifest,
    decode_manifest_untrusted,
    encode_manifest,
    is_attestation,
    read_descriptor,
)
from swarmlet.images.reference import Digest, Reference, digest_of, is_digest, parse_reference
from swarmlet.images.tarstream import BLOCK, Blocks, Entry, Kind, TarReader, skip_padding
from swarmlet.images.unpack import LayerFacts, Readable, check_layer
from swarmlet.util.records import dataclass

#: Files in an archive, and images that it may name: as many as a store holds.
FILES_MAX = 50_000
IMAGES_MAX = ENTRIES_MAX
BLOBS_FOLDER = "blobs/sha256/"


@dataclass(frozen=True, slots=True)
class Loaded:
    """An image of an archive: its manifest or index, which is a blob now, and its names."""

    target: Descriptor
    names: tuple[Reference, ...]


def load_archive(
    source: Readable,
    blobs: Blobs,
    hold: Callable[[Digest], bool],
    pulse: Callable[[], None] = lambda: None,
) -> list[Loaded]:
    """Store the blobs of the archive *source* and return its images.

    The caller checks the manifests and holds the blobs (*hold*) until its table names them; what it
    does not take, it discards.

    Raises:
        BadArchive: It is not one, or something that it promises is missing.
    """
    contents = _Contents(blobs, hold, pulse)
    try:
        contents.read(source)
        if contents.find("index.json") is not None and not _is_index_faulty(contents):
            return _read_oci(contents)
        if contents.find("manifest.json") is not None:
            return _read_docker(contents, blobs, hold)
    except (BadLayer, BadManifest) as error:
        raise BadArchive(f"the archive cannot be read: {error}") from error
    raise BadArchive(
        "the archive has neither an index.json nor a manifest.json, so it is not an image;"
        " a root file system goes in by `image import`"
    )


class _Contents:
    """The files of an archive, each a blob by now, by their names."""

    def __init__(
        self, blobs: Blobs, hold: Callable[[Digest], bool], pulse: Callable[[], None]
    ) -> None:
        self._blobs = blobs
        self._hold = hold
        self._pulse = pulse
        self._files: dict[str, tuple[Digest, int]] = {}
        self._links: dict[str, str] = {}
        self._hole_bytes = 0

    def read(self, source: Readable) -> None:
        chunks = decompress(source.read)
        with contextlib.closing(chunks):
            reader = TarReader(Blocks(lambda: next(chunks, b"")), entries_max=FILES_MAX)
            for entry in reader:
                self._pulse()
                path = _text(entry)
                if entry.kind is Kind.FILE:
                    self._files[path] = self._store(path, entry, reader.content())
                elif entry.kind is Kind.SYMLINK:
                    target = posixpath.join(posixpath.dirname(path), _decode(entry.link))
                    self._links[path] = posixpath.normpath(target)
                elif entry.kind is Kind.HARDLINK:
                    self._links[path] = posixpath.normpath(_decode(entry.link))
            skip_padding(chunks)

    def _store(self, path: str, entry: Entry, content: Iterator[memoryview]) -> tuple[Digest, int]:
        """Store one file; one that is named by its digest has to have it."""
        promised = f"sha256:{path.removeprefix(BLOBS_FOLDER)}"
        expected = Digest(promised) if is_digest(promised) else None
        if expected and self._hold(expected) and self._blobs.size(expected) == entry.size:
            return expected, entry.size
        # Holes count as if they were written, or a small archive could have us sum zeros for days.
        self._blobs.check_space(self._hole_bytes + entry.size)
        with self._blobs.write(expected, entry.size, afresh=True) as writer:
            for part in rechunk(content):
                self._pulse()
                writer.write(part)
            self._hole_bytes += writer.hole_bytes
            self._hold(writer.digest)
            return writer.commit(), entry.size

    def find(self, path: str) -> tuple[Digest, int] | None:
        """Return a file's digest and size. Old archives say "the same layer" by a link."""
        path = posixpath.normpath(path)
        return self._files.get(self._links.get(path, path))

    def require(self, path: str) -> tuple[Digest, int]:
        found = self.find(path)
        if found is None:
            raise BadArchive(f"the archive speaks of {path!r} but does not hold it")
        return found

    def document(self, path: str) -> bytes:
        digest, _ = self.require(path)
        return self._blobs.read(digest, LIST_BYTES_MAX)

    def head(self, digest: Digest) -> bytes:
        with self._blobs.open(digest) as file:
            return file.read(MAGIC_BYTES)

    def holds(self, digest: Digest) -> bool:
        return BLOBS_FOLDER + digest.removeprefix("sha256:") in self._files


def _is_index_faulty(contents: _Contents) -> bool:
    """Whether index.json lacks or garbles images that manifest.json lists. Docker reads the latter.

    `docker save` leaves images without a tag out of its index, and 25.0 wrote wrong layers there.
    An index that has anything else is believed: another tool has changed the layout since.
    """
    try:
        images = read_json(contents.document("manifest.json"), what="manifest.json")
        listed = {
            tuple(
                contents.require(path.text())
                for path in (image["Config"], *image["Layers"].items(most=FILES_MAX))
            )
            for image in images.items(most=IMAGES_MAX)
        }
    except BadArchive, BadManifest:
        return False
    indexed = set()
    try:
        for one in _read_oci(contents):
            if one.target.media_type in INDEXES:
                return False
            found = decode_manifest_untrusted(contents.document(_blob_path(one.target)))
            if isinstance(found, Manifest):
                indexed.add(tuple((b.digest, b.size) for b in (found.config, *found.layers)))
    except BadManifest:
        return True
    return not listed <= indexed and {one[0] for one in indexed} <= {one[0] for one in listed}


def _read_oci(contents: _Contents) -> list[Loaded]:
    document = read_object(contents.document("index.json"), what="index.json")
    images: dict[Digest, tuple[Descriptor, list[Reference]]] = {}
    for entry in document["manifests"].required().items(most=IMAGES_MAX):
        target = read_descriptor(entry)
        if target.media_type not in MANIFESTS | INDEXES or is_attestation(target):
            continue
        if not contents.holds(target.digest):
            raise BadArchive(f"the archive speaks of {target.digest} but does not hold it")
        if _is_attached(contents.document(_blob_path(target))):
            continue
        _, names = images.setdefault(target.digest, (_plain(target), []))
        names.extend(_oci_names(target))
    return [Loaded(target, tuple(dict.fromkeys(names))) for target, names in images.values()]


def _is_attached(manifest: bytes) -> bool:
    """Whether it is about an image and is not one itself: a signature, a list of packages."""
    document = read_object(manifest, what="a manifest")
    if not (document["subject"].is_given and document["config"].is_given):
        return False
    return document["config"]["mediaType"].text("") not in CONFIGS


def _oci_names(target: Descriptor) -> Iterator[Reference]:
    """docker and containerd give the whole name; others only what stands behind the colon.

    A short name that is only a tag ("latest") names no repository, so it names nothing here.
    """
    short = target.annotations.get(SHORT_NAME, "")
    text = target.annotations.get(FULL_NAME) or (short if set(short) & set("/:") else "")
    if text:
        name = _name(text)
        # containerd names an image as it was pulled, as in nginx:1@sha256:…
        yield replace(name, digest=None) if name.tag else name


def _read_docker(contents: _Contents, blobs: Blobs, hold: Callable[[Digest], bool]) -> list[Loaded]:
    name = "manifest.json"
    images = read_json(contents.document(name), what=name, path=name)
    found = []
    for image in images.items(most=IMAGES_MAX):
        config, config_size = contents.require(image["Config"].text())
        decoded = decode_config_untrusted(blobs.read(config, DOCUMENT_BYTES_MAX))
        layers = []
        for layer in image["Layers"].items(most=len(decoded.diff_ids)):
            digest, size = contents.require(layer.text())
            kind = sniff(contents.head(digest))
            named = f"{OCI_LAYER}+{kind}" if kind in OF_LAYERS else OCI_LAYER
            layers.append(Descriptor(digest, size, named))
        manifest = encode_manifest(
            Manifest(Descriptor(config, config_size, OCI_CONFIG), tuple(layers))
        )
        hold(digest_of(manifest))
        target = blobs.put(manifest)
        names = tuple(_name(tag.text()) for tag in image["RepoTags"].items(most=IMAGES_MAX))
        found.append(Loaded(Descriptor(target, len(manifest), OCI_MANIFEST), names))
    return found


def import_layer(
    source: Readable,
    blobs: Blobs,
    hold: Callable[[Digest], bool],
    limits: Limits,
    pulse: Callable[[], None] = lambda: None,
) -> tuple[Descriptor, LayerFacts]:
    """Store a root file system's tar as one layer, and read it to its end on the way.

    A plain tar is compressed: it will cross the network once for each node. What came compressed
    stays as it is, if layers may be compressed so.

    Raises:
        BadLayer: It is not a tar archive, or one that would not be unpacked.
    """
    head = source.read(CHUNK_BYTES)
    while 0 < len(head) < MAGIC_BYTES and (more := source.read(CHUNK_BYTES)):
        head += more
    kind, given = sniff(head), Pushback(head, source.read)
    if kind and kind not in OF_LAYERS:
        chunks = decompress(given.read)
        kind, given = "", Pushback(b"", lambda _: next(chunks, b""))
    with blobs.write() as writer:
        stored = _Stored(given, writer, plain=not kind)
        facts = check_layer(stored, limits, pulse)
        stored.finish()
        hold(writer.digest)
        digest, size = writer.commit(), writer.offset
    return Descriptor(digest, size, f"{OCI_LAYER}+{kind or 'gzip'}"), facts


class _Stored:
    """A file whose bytes are stored while the caller reads them."""

    def __init__(self, source: Pushback, writer: BlobWriter, *, plain: bool) -> None:
        self._source = source
        self._writer = writer
        self._compressor = Gzip() if plain else None

    def read(self, count: int, /) -> bytes:
        data = self._source.read(count)
        if data:
            self._writer.write(self._compressor.compress(data) if self._compressor else data)
        return data

    def finish(self) -> None:
        if self._compressor:
            self._writer.write(self._compressor.flush())


@dataclass(frozen=True, slots=True)
class Saved:
    """An image on its way into an archive: its manifest or index, what belongs to that, and its
    names. *manifest* is for readers that know no indexes."""

    target: Descriptor
    content: tuple[Descriptor, ...]
    manifest: Manifest
    names: Sequence[Reference]


def save_archive(
    images: Sequence[Saved | tuple[Descriptor, Manifest, Sequence[Reference]]], blobs: Blobs
) -> Iterator[bytes]:
    """Yield an archive of *images*.

    The same images give the same bytes. Raises BlobNotFound when a blob went away meanwhile.
    """
    return _archive(
        [one if isinstance(one, Saved) else _without_index(*one) for one in images], blobs
    )


def _without_index(target: Descriptor, manifest: Manifest, names: Sequence[Reference]) -> Saved:
    return Saved(target, (target, manifest.config, *manifest.layers), manifest, names)


def _archive(images: Sequence[Saved], blobs: Blobs) -> Iterator[bytes]:
    yield from _member("oci-layout", [LAYOUT], len(LAYOUT))
    for folder in ("blobs/", BLOBS_FOLDER):  # not every reader makes the directories of a file
        yield from _member(folder, [], 0)
    written: set[Digest] = set()
    for image in images:
        for blob in image.content:
            if blob.digest not in written:
                written.add(blob.digest)
                with blobs.open(blob.digest) as file:
                    yield from _member(_blob_path(blob), _blocks(file), blob.size)
    index = encode_table((image.target, image.names) for image in images)
    yield from _member("index.json", [index], len(index))
    listed = [
        {
            "Config": _blob_path(image.manifest.config),
            "RepoTags": [name.familiar for name in image.names if name.tag] or None,
            "Layers": [_blob_path(layer) for layer in image.manifest.layers],
        }
        for image in images
    ]
    docker = json.dumps(listed, separators=(",", ":")).encode() + b"\n"
    yield from _member("manifest.json", [docker], len(docker))
    if repositories := _write_repositories(images):
        names = json.dumps(repositories, separators=(",", ":")).encode() + b"\n"
        yield from _member("repositories", [names], len(names))
    yield bytes(2 * BLOCK)


def _write_repositories(images: Sequence[Saved]) -> dict[str, dict[str, str]]:
    """Names and tags with the digests of their last layers, as `docker save` has them since 25."""
    found: dict[str, dict[str, str]] = {}
    for image in images:
        last = next(reversed(image.manifest.layers), None)
        for name in image.names:
            if name.tag and last:
                digest = last.digest.removeprefix("sha256:")
                found.setdefault(name.familiar_name, {})[name.tag] = digest
    return found


def _member(name: str, chunks: Iterable[bytes], size: int) -> Iterator[bytes]:
    header = tarfile.TarInfo(name)
    header.size, header.mode = size, 0o644
    if name.endswith("/"):
        header.type, header.mode = tarfile.DIRTYPE, 0o755
    yield header.tobuf(tarfile.USTAR_FORMAT if size < 8 << 30 else tarfile.PAX_FORMAT)
    yield from chunks
    yield bytes(-size % BLOCK)


def _blocks(file: BinaryIO) -> Iterator[bytes]:
    while block := file.read(BLOCK_BYTES):
        yield block


def _blob_path(blob: Descriptor) -> str:
    return BLOBS_FOLDER + blob.digest.removeprefix("sha256:")


def _plain(target: Descriptor) -> Descriptor:
    return Descriptor(target.digest, target.size, target.media_type)


def _name(text: str) -> Reference:
    try:
        return parse_reference(text)
    except BadReference as error:
        raise BadArchive(f"the archive names an image wrongly: {error}") from None


def _text(entry: Entry) -> str:
    return _decode(b"/".join(entry.path))


def _decode(raw: bytes) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        raise BadArchive("the archive has a file name that is not UTF-8") from None


def rechunk(parts: Iterable[bytes | memoryview]) -> Generator[bytes]:
    """Join small parts, so that a write to the disk is worth its call."""
    buffer = io.BytesIO()
    for part in parts:
        buffer.write(part)
        if buffer.tell() >= BLOCK_BYTES:
            yield buffer.getvalue()
            buffer = io.BytesIO()
    if buffer.tell():
        yield buffer.getvalue()


def saved_of(image: ImageRecord, names: Sequence[Reference], *, whole: bool) -> Saved:
    """How *image* goes into an archive; docker's older releases know no indexes."""
    if whole:
        return Saved(image.target, image.content, image.manifest, names)
    manifest = image.manifest
    size = next((blob.size for blob in image.content if blob.digest == image.manifest_digest), 0)
    target = Descriptor(image.manifest_digest, size, manifest.media_type)
    return Saved(target, (target, manifest.config, *manifest.layers), manifest, names)
