"""From the archive that `image save` writes to the images in it, in one pass and without a copy."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from swarmlet.addons.scan.trees import Layer, Tree, Wanted, merge, read_layer
from swarmlet.fields.jsontext import parse_json
from swarmlet.images.document import DOCUMENT_BYTES_MAX, LIST_BYTES_MAX
from swarmlet.images.errors import BadArchive, BadLayer
from swarmlet.images.tarstream import Blocks, Kind, TarReader
from swarmlet.util.records import dataclass

FILES_MAX = 50_000
#: The documents that name all images of an archive.
LISTS = ("manifest.json", "index.json", "repositories")


@dataclass(frozen=True, slots=True)
class Image:
    """*id* is its configuration's digest, without "sha256:"."""

    id: str
    names: tuple[str, ...]
    config: Any
    tree: Tree


def read_images(pieces: Iterable[bytes], wanted: Wanted, *, digests: bool = False) -> list[Image]:
    """Return the images of an archive. Raises BadArchive, BadLayer."""
    source = iter(pieces)
    documents: dict[str, Any] = {}
    layers: dict[str, Layer] = {}
    broken: dict[str, BadLayer] = {}
    reader = TarReader(Blocks(lambda: next(source, b"")), entries_max=FILES_MAX)
    for entry in reader:
        name = b"/".join(entry.path).decode(errors="replace")
        if entry.kind is not Kind.FILE or not entry.size:
            continue
        file = _File(reader.content())
        if file.head in b"{[":
            documents[name] = _document(name, entry.size, file.read)
        else:
            try:
                layers[name] = read_layer(file.read, wanted, digests=digests)
            except BadLayer as error:  # old archives have other files beside the layers
                broken[name] = error
    for _ in source:  # so that the connection can be used again
        pass
    found = []
    for listed in documents.get("manifest.json", ()):
        place = listed["Config"]
        if fault := next((broken[name] for name in listed["Layers"] if name in broken), None):
            raise fault
        lower = [layers.get(name, Layer()) for name in listed["Layers"]]
        identity = place.rpartition("/")[2].removesuffix(".json")
        names = tuple(listed["RepoTags"] or ())
        found.append(Image(identity, names, documents[place], merge(lower)))
    if not found:
        raise BadArchive("the archive holds no image")
    return found


def _document(name: str, size: int, read: Callable[[int], bytes]) -> Any:
    if size > (LIST_BYTES_MAX if name in LISTS else DOCUMENT_BYTES_MAX):
        raise BadArchive(f"{name} is too long for a document of an image")
    try:
        return parse_json(b"".join(iter(lambda: read(size), b"")))
    except ValueError as error:
        raise BadLayer(f"{name} of the archive cannot be read: {error}") from None


class _File:
    """The content of a tar's entry as a file."""

    def __init__(self, parts: Iterator[memoryview]) -> None:
        self._parts = parts
        self._rest = bytes(next(parts, b""))
        self.head = self._rest[:1]

    def read(self, count: int) -> bytes:
        found, self._rest = self._rest[:count], self._rest[count:]
        if not found and (part := next(self._parts, None)) is not None:
            found, self._rest = bytes(part[:count]), bytes(part[count:])
        return found
