"""Reads the options of the frontend dockerfile.v0 and the outputs that buildx and Compose send.
Pure.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Mapping, Sequence

from swarmlet.build.errors import DOCKERFILE, BuildError
from swarmlet.build.request import BuildRequest, CachePlace, read_cache_place
from swarmlet.engine.records import is_group
from swarmlet.fields.jsontext import parse_json
from swarmlet.grpc.connection import Code, Status
from swarmlet.images.errors import BadReference
from swarmlet.images.manifest import Platform, read_platforms
from swarmlet.images.reference import Reference, parse_reference
from swarmlet.model import Ulimit
from swarmlet.util.records import dataclass

DOCKERFILE_V0 = "dockerfile.v0"
#: What changes nothing of the image, or what only says how the client came to it.
IGNORED = frozenset(
    {
        "cmdline", "context", "filename", "frontend.caps", "multi-platform", "source",
        "contextkey", "dockerfilekey",
        "platform", "build-arg:BUILDKIT_INLINE_CACHE",
        "build-arg:BUILDKIT_SYNTAX",
        "build-arg:BUILDKIT_MULTI_PLATFORM",
    }
)  # fmt: skip
#: The same, by what stands before the colon. A shared session has the directories of the build's
#: own.
IGNORED_KINDS = ("vcs", "local-sessionid", "sharedkey", "input-metadata")


def read_options(options: Mapping[str, str], platform: Platform) -> BuildRequest:
    """Return what is asked, but for files, names and secrets. Raises BuildError."""
    try:
        platforms = read_platforms(options.get("platform", ""), platform)
    except ValueError as error:
        raise BuildError(str(error)) from None
    contexts = {}
    arguments, labels = {}, {}
    # They come in another order each time, and that of labels is part of an image's id.
    for key, value in sorted(options.items()):
        kind, _, name = key.partition(":")
        if key in IGNORED or (kind, name) == ("attest", "provenance") or kind in IGNORED_KINDS:
            continue
        if kind == "build-arg":
            arguments[name] = value
        elif kind == "label":
            labels[name] = value
        elif kind == "context" and not value.startswith("input:"):
            contexts[name] = re.sub(r"^(docker-image|oci-layout):(?!//)", r"\1://", value)
        elif key not in KNOWN:
            raise BuildError(f"{key}={value[:80]}: this option of dockerfile.v0 is not supported")
    no_cache, group = options.get("no-cache"), options.get("cgroup-parent", "")
    if group and not is_group(group):
        raise BuildError(f"cgroup-parent={group[:60]}: is not a control group, such as /jobs")
    return BuildRequest(
        dockerfile=options.get("filename") or DOCKERFILE,
        target=options.get("target", ""),
        question=options.get("requestid", "").removeprefix("frontend."),
        arguments=arguments,
        labels=labels,
        platforms=platforms,
        contexts=contexts,
        no_cache=no_cache == "",
        no_cache_of=tuple(filter(None, (no_cache or "").split(","))),
        pull=options.get("image-resolve-mode") == "pull",
        cache_from=tuple(_read_caches(options)),
        network=options.get("force-network-mode") or "default",
        hostname=options.get("hostname", ""),
        hosts=tuple(item.replace("=", ":", 1) for item in _items(options.get("add-hosts", ""))),
        shm_bytes=int(options.get("shm-size") or 0),
        cgroup_parent=group,
        ulimits=tuple(_read_ulimit(item) for item in _items(options.get("ulimit", ""))),
    )


KNOWN = frozenset(
    {
        "target", "requestid", "no-cache", "image-resolve-mode", "force-network-mode", "add-hosts",
        "shm-size", "ulimit", "cache-imports", "cache-from", "cgroup-parent", "hostname",
    }
)  # fmt: skip


def _read_caches(options: Mapping[str, str]) -> Iterator[CachePlace]:
    """A directory that has no cache yet comes without its digest."""
    try:
        found = parse_json(options.get("cache-imports") or "[]")
        places = [{"type": one["Type"], **(one.get("Attrs") or {})} for one in found]
    except ValueError, LookupError, TypeError:
        raise BuildError("cache-imports is not a list of caches") from None
    # Older clients name the caches of registries here, some in both options.
    named = [place.get("ref") for place in places]
    places += [
        {"ref": ref} for ref in _items(options.get("cache-from", "")) if ref and ref not in named
    ]
    for place in places:
        yield read_cache_place({key: str(value) for key, value in place.items()}, writes=False)


def _items(text: str) -> list[str]:
    return next(csv.reader([text]), []) if text else []


def _read_ulimit(text: str) -> Ulimit:
    name, _, limits = text.partition("=")
    soft, _, hard = limits.partition(":")
    return Ulimit(name, int(soft), int(hard or soft))


# Where a client wants the result of a build: the `--output`s of buildx.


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
    is_layout: bool  # an OCI layout in a directory, not in a tar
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
