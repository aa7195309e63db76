"""The table of images: which manifests this store holds on purpose, and what they are called.

Pure. On disk it is the `index.json` of an OCI image layout, so skopeo and umoci read the store as
it is. An image has an entry for each of its names, or one without a name. Names are canonical; one
with a digest in the place of its tag (`docker.io/library/web@sha256:…`) says where a pinned image
came from.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from json.encoder import encode_basestring as quoted

from swarmlet.images.document import read_object, write_document
from swarmlet.images.manifest import Descriptor, describe, read_descriptor
from swarmlet.images.reference import Digest, Reference, is_digest, parse_reference
from swarmlet.util.records import dataclass

LAYOUT = b'{"imageLayoutVersion":"1.0.0"}'
#: containerd's annotation: the whole name. OCI's: what `oci:DIRECTORY:NAME` is looked up by.
FULL_NAME = "io.containerd.image.name"
SHORT_NAME = "org.opencontainers.image.ref.name"
#: Ours: when the image was tagged last, in seconds since 1970.
TAGGED_AT = "io.swarmlet.image.tagged-at"
#: Ours: when a user asked for it without a tag, likewise.
KEPT_AT = "io.swarmlet.image.kept-at"
#: Ours: an archive gave it a name with a digest, which otherwise says that it was fetched.
LOADED = "io.swarmlet.image.loaded"
#: Ours: its digest in the repository of this name, to which it was pushed.
PUSHED_AS = "io.swarmlet.image.pushed-as"
#: Entries of about 400 bytes each, all of which are written at each change.
ENTRIES_MAX = 8_000


@dataclass(frozen=True, slots=True)
class Row:
    """What the table says of one image: see ImageRecord."""

    names: tuple[Reference, ...] = ()
    tagged_at: float = 0.0
    kept_at: float = 0.0
    is_loaded: bool = False
    pushed: frozenset[Reference] = frozenset()


def encode_table(entries: Iterable[tuple[Descriptor, Sequence[Reference]]]) -> bytes:
    """Return the document for images (each with its names), in the given order."""
    each = (encode_entries(descriptor, Row(tuple(names))) for descriptor, names in entries)
    return join_entries([entry for some in each for entry in some])


def encode_entries(descriptor: Descriptor, row: Row) -> tuple[bytes, ...]:
    """Return what stands in the document for one image.

    A new tag changes the time in all of its entries, so what they have in common is encoded once.
    """
    notes = {KEPT_AT: str(row.kept_at)} if row.kept_at else {}
    bare = replace(descriptor, annotations={} if row.names else notes, platform=None)
    entry = write_document(describe(bare))
    head = f'{entry[:-1].decode()},"annotations":{{"{FULL_NAME}":'
    kept = f',"{KEPT_AT}":"{row.kept_at}"' if row.kept_at else ""
    kept += f',"{LOADED}":"true"' if row.is_loaded else ""
    tagged = f'{kept},"{TAGGED_AT}":"{row.tagged_at}"' if row.tagged_at else kept
    pushed = {one.name: f',"{PUSHED_AS}":"{one.digest}"' for one in row.pushed}
    return tuple(
        f'{head}{quoted(name.canonical)},"{SHORT_NAME}":{quoted(name.familiar)}'
        f"{pushed.get(name.name, '')}{tagged if name.tag else kept}}}}}".encode()
        for name in row.names
    ) or (entry,)


def join_entries(entries: Sequence[bytes]) -> bytes:
    """Return the document of *entries* from encode_entries()."""
    assert len(entries) <= ENTRIES_MAX, len(entries)
    return b'{"schemaVersion":2,"manifests":[%b]}' % b",".join(entries)


def decode_rows(data: bytes) -> dict[Digest, Row]:
    """Return what the table says of each image. Raises BadManifest, BadReference."""
    document = read_object(data, what="the table of images")
    table: dict[Digest, Row] = {}
    names: dict[Digest, list[Reference]] = {}
    for entry in document["manifests"].required().items(most=ENTRIES_MAX):
        descriptor = read_descriptor(entry)
        row, name = table.get(descriptor.digest, Row()), descriptor.annotations.get(FULL_NAME)
        pushed = row.pushed
        if name:
            names.setdefault(descriptor.digest, []).append(reference := parse_reference(name))
            if is_digest(there := descriptor.annotations.get(PUSHED_AS, "")):
                pushed |= {replace(reference, tag=None, digest=Digest(there))}
        table[descriptor.digest] = Row(
            tagged_at=max(row.tagged_at, _time(descriptor, TAGGED_AT)),
            kept_at=max(row.kept_at, _time(descriptor, KEPT_AT)),
            is_loaded=row.is_loaded or LOADED in descriptor.annotations,
            pushed=pushed,
        )
    return {key: replace(row, names=tuple(names.get(key, ()))) for key, row in table.items()}


def _time(descriptor: Descriptor, key: str) -> float:
    with suppress(ValueError):  # of other tools: it is as if it had none
        return float(descriptor.annotations.get(key, 0.0))
    return 0.0
