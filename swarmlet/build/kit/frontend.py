"""The options of the frontend dockerfile.v0, as buildx and Compose give them. Pure."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Mapping

from swarmlet.build.errors import DOCKERFILE, BuildError
from swarmlet.build.request import BuildRequest, CachePlace, read_cache_place
from swarmlet.engine.records import is_group
from swarmlet.fields.jsontext import parse_json
from swarmlet.images.manifest import Platform, read_platforms
from swarmlet.model import Ulimit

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
#: The same, by what stands before the colon. A shared session has the folders of the build's own.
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
    """A folder that has no cache yet comes without its digest."""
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
