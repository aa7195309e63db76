"""Reads the archive of `image save` in one pass, into the files that a container would see.

Of most files the size is kept and, if asked for, the digest; of package databases the
content, and of programs what Go's linker has written into them.
"""

from __future__ import annotations

import hashlib
import io
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import field, replace
from typing import Any, TypeAlias

from swarmlet.addons.scan.gobuildinfo import ELF, BuildInfo
from swarmlet.fields.jsontext import parse_json
from swarmlet.images.compression import decompress
from swarmlet.images.document import DOCUMENT_BYTES_MAX, LIST_BYTES_MAX
from swarmlet.images.errors import BadArchive, BadLayer
from swarmlet.images.tarstream import (
    Blocks,
    Entry,
    Kind,
    Parts,
    TarReader,
    skip_padding,
    split_path,
)
from swarmlet.util.records import dataclass

#: How layers say that something of a lower one is gone.
WHITEOUT, OPAQUE = b".wh.", b".wh..wh..opq"
#: Entries of a layer: the daemon would not take more, either.
ENTRIES_MAX = 2_000_000
#: Bytes of the files that are kept of one layer.
KEPT_BYTES_MAX = 512 << 20

#: Gives the most bytes that a file may have whose content is kept; 0 for any other file.
Wanted: TypeAlias = Callable[[Parts], int]


@dataclass(frozen=True, slots=True)
class Node:
    """One entry of a file system. *digest* and *content* are there if they were asked for."""

    kind: Kind
    mode: int
    uid: int
    gid: int
    size: int = 0
    link: bytes = b""
    digest: str = ""
    content: bytes | None = None


Tree: TypeAlias = Mapping[Parts, Node]


@dataclass(slots=True)
class Layer:
    """What a layer brings, what it takes away, and the directories that it empties first."""

    nodes: dict[Parts, Node] = field(default_factory=dict)
    gone: set[Parts] = field(default_factory=set)
    emptied: set[Parts] = field(default_factory=set)
    kept_bytes: int = 0


def read_layer(read: Callable[[int], bytes], wanted: Wanted, *, digests: bool) -> Layer:
    """Read a layer's tar, compressed or not. Raises BadLayer."""
    layer = Layer()
    chunks = decompress(read)
    reader = TarReader(Blocks(lambda: next(chunks, b"")), entries_max=ENTRIES_MAX)
    for entry in reader:
        name = entry.path[-1] if entry.path else b""
        if name == OPAQUE:
            layer.emptied.add(entry.path[:-1])
        elif name.startswith(WHITEOUT):
            layer.gone.add((*entry.path[:-1], name.removeprefix(WHITEOUT)))
        elif entry.path:
            layer.nodes[entry.path] = _node(entry, reader.content(), layer, wanted, digests)
    skip_padding(chunks)
    return layer


def _node(
    entry: Entry, parts: Iterator[memoryview], layer: Layer, wanted: Wanted, digests: bool
) -> Node:
    if entry.kind is Kind.HARDLINK and (same := layer.nodes.get(split_path(entry.link))):
        return same
    node = Node(entry.kind, entry.mode, entry.uid, entry.gid, entry.size, entry.link)
    if entry.kind is not Kind.FILE:
        return node
    if limit := wanted(entry.path):
        layer.kept_bytes += entry.size
        if entry.size > limit:
            raise BadLayer(
                f"{entry.name} is too large for a list of packages: over {limit >> 20} MiB"
            )
        if layer.kept_bytes > KEPT_BYTES_MAX:
            raise BadLayer(f"a layer has more than {KEPT_BYTES_MAX >> 20} MiB of lists of packages")
    total, kept, program = hashlib.sha256(), io.BytesIO(), None
    first = True
    for part in parts:
        if digests:
            total.update(part)
        if first and entry.mode & 0o111 and part[: len(ELF)] == ELF:
            program = BuildInfo()
        first = False
        if program:
            program.feed(bytes(part))
        if limit:
            kept.write(part)
    content = kept.getvalue() if limit else program.found if program else None
    return replace(node, digest=total.hexdigest() if digests else "", content=content)


def merge(layers: Sequence[Layer]) -> Tree:
    """Return the files that are left when *layers*, the lowest first, lie on each other."""
    tree: dict[Parts, Node] = {}
    for layer in layers:
        emptied = layer.emptied | {
            path
            for path, node in layer.nodes.items()
            if node.kind is not Kind.DIRECTORY
            and path in tree
            and tree[path].kind is Kind.DIRECTORY
        }
        if layer.gone or emptied:
            tree = {
                path: node
                for path, node in tree.items()
                if path not in layer.gone and not _is_below(path, layer.gone, emptied)
            }
        tree |= layer.nodes
    return tree


def _is_below(path: Parts, *folders: Collection[Parts]) -> bool:
    return any(path[:depth] in one for depth in range(len(path)) for one in folders)


# From the archive that `image save` writes to the images in it, in one pass and without a copy.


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
