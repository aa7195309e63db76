"""The JSON of images: manifests, indexes, configurations, and the files of the store.

Pure. A complaint is a BadManifest with the path: `layers[3].size: must be a whole number`.
"""

from __future__ import annotations

import json
from typing import Any

from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Field
from swarmlet.images.errors import BadManifest

#: Bytes of a manifest, an index or a configuration. Registries refuse more than 4 MiB.
DOCUMENT_BYTES_MAX = 4 * 1024 * 1024
#: Bytes of an archive's list of images: room for all names that a store can have, however long.
LIST_BYTES_MAX = 16 * 1024 * 1024


def read_document(data: bytes, *, what: str) -> Field:
    """Parse *data*, a JSON object. Raises BadManifest, with *what* it was meant to be."""
    if len(data) > DOCUMENT_BYTES_MAX:
        raise BadManifest(f"{what} of {len(data)} bytes; {DOCUMENT_BYTES_MAX} are allowed")
    return read_object(data, what=what)


def read_object(data: bytes, *, what: str) -> Field:
    """As read_document(), but of any size: what the store has written it must read again."""
    value = read_json(data, what=what)
    if type(value.value) is not dict:
        raise BadManifest(f"{what} is not a JSON object")
    return value


def read_json(data: bytes, *, what: str, path: str = "") -> Field:
    try:
        return Field(parse_json(data), path, _complaint)
    except ValueError as error:
        raise BadManifest(f"{what} is not JSON: {error}") from None


def write_document(value: dict[str, Any]) -> bytes:
    """Return *value* as JSON, the same bytes for the same value on every host."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _complaint(path: str, reason: str) -> BadManifest:
    return BadManifest(f"{path}: {reason}" if path else reason)
