"""A build's cache as a document in BuildKit's format, "cacheconfig.v0".

Pure. It has records, each the digest of a step's key, and layers, each with the one below it. A
record says up to which layer its step comes:

    {"layers": [{"blob": "sha256:…", "parent": -1}, {"blob": "sha256:…", "parent": 0}],
     "records": [{"digest": "sha256:…", "layers": [{"layer": 1, "createdAt": "…"}]}]}

It is the configuration of an OCI manifest whose layers are those. Older releases of BuildKit have
an index in place of it, with all of them as its manifests. An image can have the records in its own
configuration ("inline"): its layers are then the ones that are meant.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.build.snapshot import Snapshot
from swarmlet.fields.reader import Field
from swarmlet.images.builds import Done, chain_of
from swarmlet.images.document import read_document, read_json, write_document
from swarmlet.images.errors import BadManifest
from swarmlet.images.manifest import (
    INDEXES,
    LAYERS_MAX,
    OCI_MANIFEST,
    Descriptor,
    as_oci_layer,
    chain_ids,
    describe,
    read_descriptor,
)
from swarmlet.images.reference import Digest, digest_of, is_digest
from swarmlet.util.records import dataclass

CONFIG = "application/vnd.buildkit.cacheconfig.v0"
#: Where an image's configuration has its records, and what a layer's descriptor says of it.
INLINE = "moby.buildkit.cache.v0"
DIFF_ID, CREATED = "containerd.io/uncompressed", "buildkit/createdat"


@dataclass(frozen=True, slots=True)
class Record:
    """The step with *key* was done, and *snapshot* is its stage after it."""

    key: str
    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class Layer:
    blob: Descriptor
    diff_id: Digest
    parent: int  # its place in the table; -1: there is none below it


@dataclass(frozen=True, slots=True)
class Table:
    """What a cache knows: *records* lead from keys to places in *layers*."""

    layers: Sequence[Layer]
    records: Mapping[str, tuple[int, str]]

    def find(self, key: str, before: Snapshot) -> Done | None:
        """Return what the step with *key* did after *before*."""
        if key not in self.records:
            return None
        place, created = self.records[key]
        chain: list[Layer] = []
        while 0 <= place < len(self.layers) and len(chain) < LAYERS_MAX:
            chain.insert(0, self.layers[place])
            place = self.layers[place].parent
        if not chain or place != -1:
            return None
        diff_ids = tuple(layer.diff_id for layer in chain)
        if diff_ids == before.diff_ids:
            return Done(None, None, before.chain, created)
        return Done(chain[-1].blob, chain[-1].diff_id, chain_of(diff_ids), created)


def find_config(manifest: Field) -> tuple[Descriptor | None, list[Descriptor]]:
    """Return where the records of a cache's *manifest* are, and its layers. Raises BadManifest."""
    if manifest["manifests"].is_given:
        named = [read_descriptor(item) for item in manifest["manifests"].items()]
        config = next((one for one in named if one.media_type == CONFIG), None)
        return config, [one for one in named if one.media_type not in (CONFIG, *INDEXES)]
    config = read_descriptor(manifest["config"])
    layers = [read_descriptor(item) for item in manifest["layers"].items()]
    return (config if config.media_type == CONFIG else None), layers


def read_table(config: bytes, blobs: Iterable[Descriptor]) -> Table:
    """Return what the cache with that *config* and those layers knows. Raises BadManifest."""
    document = read_document(config, what="a build's cache")
    known = {blob.digest: blob for blob in blobs}
    layers = []
    for item in document["layers"].items():
        digest = Digest(item["blob"].text())
        diff_id = known[digest].annotations.get(DIFF_ID, "") if digest in known else ""
        if not is_digest(diff_id):
            item.refuse("the manifest does not say what this layer is")
        # Go leaves a zero out.
        parent = item["parent"].integer(0, least=-1)
        layers.append(Layer(replace(known[digest], annotations={}), Digest(diff_id), parent))
    return Table(tuple(layers), _read_records(document["records"]))


def read_inline(config: bytes, layers: Sequence[Descriptor]) -> Table | None:
    """Return what the image with that *config* and those layers knows; None if it has no records.

    Raises BadManifest.
    """
    document = read_document(config, what="an image's configuration")
    if not document[INLINE].is_given:
        return None
    records = read_json(document[INLINE].blob(), what=INLINE, path=INLINE)
    diff_ids = document["rootfs"]["diff_ids"].texts()
    if len(diff_ids) != len(layers) or not all(map(is_digest, diff_ids)):
        raise BadManifest("the image has other layers than its configuration says")
    return Table(
        tuple(
            Layer(replace(blob, annotations={}), Digest(diff_id), place - 1)
            for place, (blob, diff_id) in enumerate(zip(layers, diff_ids, strict=True))
        ),
        _read_records(records),
    )


def _read_records(records: Field) -> dict[str, tuple[int, str]]:
    found = {}
    for record in records.items():
        for result in record["layers"].items():
            key = record["digest"].text().removeprefix("sha256:")
            found[key] = result["layer"].integer(0, least=0), result["createdAt"].text("")
    return found


def write_table(records: Iterable[Record]) -> tuple[bytes, list[Descriptor]]:
    """Return the configuration of a cache with *records*, and its layers."""
    places: dict[Digest, int] = {}  # by chain
    layers: list[dict[str, Any]] = []
    blobs: dict[Digest, Descriptor] = {}
    written = []
    for record in records:
        snapshot, place = record.snapshot, -1
        chains = chain_ids(snapshot.diff_ids)
        for blob, diff_id, chain in zip(snapshot.layers, snapshot.diff_ids, chains, strict=True):
            if chain not in places:
                places[chain] = len(layers)
                layers.append({"blob": blob.digest, "parent": place})
                says = {DIFF_ID: diff_id} | _created(CREATED, snapshot)
                blobs.setdefault(blob.digest, replace(blob, annotations=says, urls=()))
            place = places[chain]
        if place >= 0:
            written.append(_write_record(record, place))
    return write_document({"layers": layers, "records": written}), list(blobs.values())


def write_inline(records: Iterable[Record]) -> str:
    """Return *records*, whose layers are all the image's own, for the image's configuration."""
    written = [
        _write_record(record, len(record.snapshot.layers) - 1)
        for record in records
        if record.snapshot.layers
    ]
    return base64.b64encode(json.dumps(written).encode()).decode()


def _write_record(record: Record, place: int) -> dict[str, Any]:
    result = {"layer": place, **_created("createdAt", record.snapshot)}
    return {"digest": f"sha256:{record.key}", "layers": [result]}


def _created(name: str, snapshot: Snapshot) -> dict[str, str]:
    """An empty time is none that Go reads."""
    return {name: snapshot.created} if snapshot.created else {}


def write_manifest(config: bytes, layers: Sequence[Descriptor]) -> bytes:
    described = Descriptor(digest_of(config), len(config), CONFIG)
    return write_document(
        {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": describe(described),
            "layers": [describe(as_oci_layer(layer)) for layer in layers],
        }
    )
