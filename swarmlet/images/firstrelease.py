"""Functions of the first release, for programs that call them. The daemon does not."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from swarmlet.images.document import read_object
from swarmlet.images.manifest import Descriptor, read_descriptor
from swarmlet.images.reference import Digest, Reference
from swarmlet.images.table import ENTRIES_MAX, decode_rows
from swarmlet.images.words import Words


def decode_table(data: bytes) -> dict[Digest, tuple[Descriptor, tuple[Reference, ...]]]:
    """Return the images and their names. Raises BadManifest, BadReference."""
    rows = decode_rows(data)
    entries = read_object(data, what="the table of images")["manifests"].items(most=ENTRIES_MAX)
    return {
        one.digest: (replace(one, annotations={}, platform=None), rows[one.digest].names)
        for one in map(read_descriptor, entries)
    }


def split_words(
    text: str, variables: Mapping[str, str], *, keep_spaces: bool = False
) -> Iterator[str]:
    """Yield the words of *text* as a Dockerfile means them; with *keep_spaces* it is one."""
    words = Words(variables)
    yield from [words.whole(text)] if keep_spaces and text else words.split(text)
