"""The table of images: which manifests this store holds on purpose, and what they are called.

Pure. On disk it is the `index.json` of an OCI image layout, so skopeo and umoci read the store as
it is. An image has an entry for each of its names, or one without a name. Names are canonical; one
with a digest in the place of its tag (`docker.io/library/web@sha256:…`) says where a pinned image
came from.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from swarmlet.images.document import read_document, write_document
from swarmlet.images.manifest import Descriptor, describe, read_descriptor
from swarmlet.images.reference import Digest, Reference, parse_reference
from swarmlet.quickclass import dataclass

LAYOUT = b'{"imageLayoutVersion":"1.0.0"}'
#: containerd's annotation: the whole name. OCI's: what `oci:DIRECTORY:NAME` is looked up by.
FULL_NAME = "io.containerd.image.name"
SHORT_NAME = "org.opencontainers.image.ref.name"
#: Ours: when the image was tagged last, in seconds since 1970.
TAGGED_AT = "io.swarmlet.image.tagged-at"
#: Ours: when a user asked for it without a tag, likewise.
KEPT_AT = "io.swarmlet.image.kept-at"
#: Entries, so that the document stays below its bound (an entry has about 400 bytes).
ENTRIES_MAX = 8_000


@dataclass(frozen=True, slots=True)
class Row:
    """What the table says of one image: see ImageRecord."""

    names: tuple[Reference, ...] = ()
    tagged_at: float = 0.0
    kept_at: float = 0.0


def encode_table(
    entries: Iterable[tuple[Descriptor, Sequence[Reference]]],
    tagged_at: Mapping[Digest, float] | None = None,
    kept_at: Mapping[Digest, float] | None = None,
) -> bytes:
    """Return the document for images (each with its names), in the given order."""
    listed = []
    times, kept = tagged_at or {}, kept_at or {}
    for descriptor, names in entries:
        notes = {KEPT_AT: str(at)} if (at := kept.get(descriptor.digest)) else {}
        plain = replace(descriptor, annotations=notes, platform=None)
        if not names:
            listed.append(plain)
        for name in names:
            annotations = {FULL_NAME: str(name), SHORT_NAME: name.familiar, **notes}
            if name.tag and (at := times.get(descriptor.digest)):
                annotations[TAGGED_AT] = str(at)
            listed.append(replace(plain, annotations=annotations))
    assert len(listed) <= ENTRIES_MAX, len(listed)
    document = {"schemaVersion": 2, "manifests": [describe(entry) for entry in listed]}
    return write_document(document)


def decode_table(data: bytes) -> dict[Digest, Row]:
    """Return what the table says of each image. Raises BadManifest, BadReference."""
    document = read_document(data, what="the table of images")
    table: dict[Digest, Row] = {}
    for entry in document["manifests"].required().items(most=ENTRIES_MAX):
        descriptor = read_descriptor(entry)
        row, name = table.get(descriptor.digest, Row()), descriptor.annotations.get(FULL_NAME)
        table[descriptor.digest] = Row(
            (*row.names, parse_reference(name)) if name else row.names,
            max(row.tagged_at, _time(descriptor, TAGGED_AT)),
            max(row.kept_at, _time(descriptor, KEPT_AT)),
        )
    return table


def _time(descriptor: Descriptor, key: str) -> float:
    with suppress(ValueError):  # of other tools: it is as if it had none
        return float(descriptor.annotations.get(key, 0.0))
    return 0.0
