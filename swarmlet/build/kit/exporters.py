"""Where a client wants the result of a build: the `--output`s of buildx. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarmlet.grpc.connection import Code, Status
from swarmlet.images.errors import BadReference
from swarmlet.images.reference import Reference, parse_reference

#: Those that leave the image in the store. "" is for builds whose result is not wanted.
TO_STORE = ("", "moby", "image")
ARCHIVES = ("oci", "docker")
TO_CLIENT = ("local", "tar", *ARCHIVES)
#: Where an annotation goes, by what stands before its name.
LEVELS = {"annotation": "manifest", "annotation-manifest": "manifest", "annotation-index": "index"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Exporter:
    """*number* is its place in the request, by which the client tells its files apart."""

    number: int
    kind: str
    names: tuple[Reference, ...]
    pushes: bool
    is_layout: bool  # an OCI layout in a folder, not in a tar
    annotations: Mapping[tuple[str, str], str]  # by level and name


def read_exporter(number: int, kind: str, attributes: Mapping[str, str]) -> Exporter:
    """Raises Status."""
    if kind not in (*TO_STORE, *TO_CLIENT):
        text = f"output type {kind} is not supported; there are image, local, tar, oci and docker"
        raise Status(Code.UNIMPLEMENTED, text)
    try:
        names = tuple(map(parse_reference, filter(None, attributes.get("name", "").split(","))))
    except BadReference as error:
        raise Status(Code.INVALID_ARGUMENT, str(error)) from None
    pushes = _is_on(attributes.get("push", "false"))
    if pushes and (kind in TO_CLIENT or not names):
        raise Status(Code.INVALID_ARGUMENT, "only an image with a name is pushed; give --tag")
    annotations = {}
    for key, value in sorted(attributes.items()):  # for the same digest each time
        if key.startswith("annotation"):
            level, _, name = key.partition(".")
            if level not in LEVELS:
                text = f"{level}: annotations are for all manifests or for the index"
                raise Status(Code.UNIMPLEMENTED, text)
            annotations[LEVELS[level], name] = value
    return Exporter(
        number=number,
        kind=kind,
        names=names,
        pushes=pushes,
        is_layout=kind in ARCHIVES and not _is_on(attributes.get("tar", "true")),
        annotations=annotations,
    )


def annotations_of(exporters: Sequence[Exporter], level: str) -> dict[str, str]:
    """All outputs get the same image, so it has the annotations of all."""
    pairs = (pair for exporter in exporters for pair in exporter.annotations.items())
    return {name: value for (where, name), value in pairs if where == level}


def _is_on(text: str) -> bool:
    """As BuildKit reads it: a name without a value is true."""
    return text.lower() in ("", "1", "t", "true")
