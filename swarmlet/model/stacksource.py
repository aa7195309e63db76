"""The source files of a stack, as a deployment submits them and its revision keeps them. Pure."""

from __future__ import annotations

import base64
import json
import posixpath
import zlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json

#: Compressed, and as JSON.
PACKED_BYTES_MAX: Final = 128 << 10
UNPACKED_BYTES_MAX: Final = 4 << 20


def pack_source(
    files: Mapping[str, bytes], root: str, lists: Mapping[str, Iterable[str]], **fields: Any
) -> str:
    """*files* are by their paths below *root*, and *lists* have such paths, too.

    If they are too large, the largest ones are left out, and named in `Withheld`.
    """
    kept = {posixpath.relpath(path, root): data for path, data in sorted(files.items())}
    document = {key: [posixpath.relpath(one, root) for one in lists[key]] for key in lists}
    sizes = {path: len(zlib.compress(data)) for path, data in kept.items()}
    others = sorted(kept.keys() - {*document["Paths"]}, key=lambda path: (sizes[path], path))
    while True:
        if sum(sizes[path] for path in kept) <= PACKED_BYTES_MAX:
            texts = {path: data.decode("latin-1") for path, data in kept.items()}
            text = json.dumps({**fields, **document, "Files": texts}, ensure_ascii=False).encode()
            packed = zlib.compress(text)
            if len(packed) <= PACKED_BYTES_MAX and len(text) <= UNPACKED_BYTES_MAX:
                return base64.b64encode(packed).decode()
        if not others:
            return ""
        del kept[path := others.pop()]
        document.setdefault("Withheld", []).append(path)


def unpack_source(packed: bytes) -> dict[str, Any]:
    """Return the document of the API, whose `Files` are in Base64. Raises SpecError."""
    try:
        document = parse_json(zlib.decompressobj().decompress(packed, UNPACKED_BYTES_MAX))
        texts = document["Files"].items()
        files = {path: base64.b64encode(text.encode("latin-1")).decode() for path, text in texts}
    except zlib.error, ValueError, TypeError, KeyError, AttributeError:
        raise SpecError("Source", "is not what a client of swarmlet writes") from None
    lists = ("Paths", "EnvFiles", "Profiles", "Executable", "Withheld", "OnNode")
    return {**{key: [] for key in lists}, "Builds": False, **document, "Files": files}
