"""Manifests and indexes: what an image consists of, by digest.

Pure. Read are the OCI image specification 1.1 and Docker's schema 2; what we write is OCI. All
input is untrusted: it comes from a registry, a peer or an archive.

    Index -> Manifest for each platform -> config blob, layer blobs (bottom first)
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from swarmlet.fields.reader import Field
from swarmlet.images.document import DOCUMENT_BYTES_MAX, read_document, write_document
from swarmlet.images.errors import BadManifest, NoPlatform
from swarmlet.images.reference import Digest, is_blob_digest, is_digest
from swarmlet.util.records import dataclass

OCI_INDEX = "application/vnd.oci.image.index.v1+json"
OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
OCI_LAYER = "application/vnd.oci.image.layer.v1.tar"
DOCKER_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
DOCKER_CONFIG = "application/vnd.docker.container.image.v1+json"
DOCKER_LAYER = "application/vnd.docker.image.rootfs.diff.tar"
FOREIGN_LAYER = "application/vnd.oci.image.layer.nondistributable.v1.tar"
DOCKER_FOREIGN_LAYER = "application/vnd.docker.image.rootfs.foreign.diff.tar"

INDEXES = frozenset({OCI_INDEX, DOCKER_INDEX})
MANIFESTS = frozenset({OCI_MANIFEST, DOCKER_MANIFEST})
#: The OCI artifact for WebAssembly modules.
WASM_CONFIG, WASM_LAYER = "application/vnd.wasm.config.v0+json", "application/wasm"
CONFIGS = frozenset({OCI_CONFIG, DOCKER_CONFIG, WASM_CONFIG})
#: What Docker's manifests of 2016 call a configuration (docker/distribution#1621).
_MISNAMED_CONFIGS = frozenset({"application/octet-stream", "application/json", "text/html", ""})
LAYERS = frozenset(
    {OCI_LAYER, f"{OCI_LAYER}+gzip", f"{OCI_LAYER}+zstd"}
    | {DOCKER_LAYER, f"{DOCKER_LAYER}.gzip", f"{DOCKER_LAYER}.zstd"}
    # Layers that only their maker may give away; registries in a plant keep them nevertheless.
    | {FOREIGN_LAYER, f"{FOREIGN_LAYER}+gzip", f"{FOREIGN_LAYER}+zstd"}
    | {DOCKER_FOREIGN_LAYER, f"{DOCKER_FOREIGN_LAYER}.gzip", WASM_LAYER}
)
SCHEMA_1 = "application/vnd.docker.distribution.manifest.v1"

#: overlayfs takes no more lower directories (fs/overlayfs: OVL_MAX_STACK).
LAYERS_MAX = 500
PLATFORMS_MAX = 500
#: Indexes that may lie inside of one, and how deep.
NESTED_MAX = 8
DEPTH_MAX = 2
#: Bytes of one blob: larger than any layer in sight, far from overflow when they are summed.
BLOB_BYTES_MAX = 1 << 40


@dataclass(frozen=True, slots=True)
class Platform:
    """What an image runs on, in Go's words: linux, amd64; linux, arm, v7."""

    os: str
    architecture: str
    variant: str = ""
    version: str = ""  # of the system, which Windows asks for
    features: tuple[str, ...] = ()

    def __str__(self) -> str:
        parts = (self.os, self.architecture, self.variant)
        return "/".join(part for part in parts if part)


@dataclass(frozen=True, slots=True)
class Descriptor:
    """A blob that a document points at: where (digest), how long, what it is."""

    digest: Digest
    size: int
    media_type: str
    platform: Platform | None = None
    annotations: Mapping[str, str] = frozendict()
    #: Where a layer is that its registry may not give out.
    urls: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Manifest:
    """One image for one platform. *layers* are bottom first, as in the document."""

    config: Descriptor
    layers: tuple[Descriptor, ...]
    media_type: str = OCI_MANIFEST
    annotations: Mapping[str, str] = frozendict()


@dataclass(frozen=True, slots=True)
class Index:
    """The same image for several platforms."""

    manifests: tuple[Descriptor, ...]
    media_type: str = OCI_INDEX
    annotations: Mapping[str, str] = frozendict()


def decode_manifest_untrusted(data: bytes, media_type: str | None = None) -> Manifest | Index:
    """Return the manifest or index that *data* is.

    *media_type* is what the one who pointed here said; where the document says something else,
    or reads as both kinds, it is refused: its meaning must not depend on the reader
    (CVE-2021-41190). Docker's manifest and OCI's mean the same, and one may stand for the other.

    Raises:
        BadManifest: With the path of what is wrong.
    """
    document = read_document(data, what="a manifest")
    inner = document["mediaType"].text("")
    version = document["schemaVersion"].integer(least=1, most=2)
    if inner.startswith(SCHEMA_1) or version == 1:
        raise BadManifest(
            "the manifest is of Docker's schema 1, which no longer proves its content;"
            " push the image again with a client from 2017 or later"
        )
    if inner and media_type and inner != media_type and not {inner, media_type} <= MANIFESTS:
        raise BadManifest(f"mediaType: {inner} was announced as {media_type}")
    has_manifests, has_layers = document["manifests"].is_given, document["layers"].is_given
    if has_manifests and (has_layers or document["config"].is_given):
        raise BadManifest("the document is both an index and a manifest")
    kind = inner or media_type or (OCI_INDEX if has_manifests else OCI_MANIFEST)
    if kind in INDEXES:
        return _read_index(document, kind)
    if kind in MANIFESTS:
        return _read_manifest(document, kind)
    raise BadManifest(f"mediaType: {kind} is neither an image's manifest nor an index")


def _read_index(document: Field, kind: str) -> Index:
    entries = document["manifests"].required().items(most=PLATFORMS_MAX)
    descriptors = tuple(read_descriptor(entry) for entry in entries)
    return Index(descriptors, kind, document["annotations"].text_map())


def _read_manifest(document: Field, kind: str) -> Manifest:
    config = read_descriptor(document["config"])
    is_misnamed = kind == DOCKER_MANIFEST and config.media_type in _MISNAMED_CONFIGS
    if config.media_type not in CONFIGS and not is_misnamed:
        document["config"].refuse(
            f"{config.media_type} belongs to no container image (a chart, a signature?)"
        )
    if config.size > DOCUMENT_BYTES_MAX:
        document["config"].refuse(f"{config.size} bytes; {DOCUMENT_BYTES_MAX} are allowed")
    layers = []
    for entry in document["layers"].items(most=LAYERS_MAX):  # Go writes null for none
        layer = read_descriptor(entry)
        if layer.media_type not in LAYERS:
            entry.refuse(f"{layer.media_type} is not a layer that Linux can use")
        layers.append(layer)
    return Manifest(config, tuple(layers), kind, document["annotations"].text_map())


def read_descriptor(entry: Field, *, any_algorithm: bool = False) -> Descriptor:
    text = entry["digest"].text()
    if not (is_blob_digest(text) if any_algorithm else is_digest(text)):
        entry["digest"].refuse(f"{text[:80]!r} is not a SHA-256 digest")
    return Descriptor(
        Digest(text),
        entry["size"].integer(least=0, most=BLOB_BYTES_MAX),
        entry["mediaType"].text(),
        _read_platform(entry["platform"]) if entry["platform"].is_given else None,
        entry["annotations"].text_map(),
        entry["urls"].texts(),
    )


def _read_platform(entry: Field) -> Platform:
    return Platform(
        entry["os"].text(""),
        entry["architecture"].text(""),
        entry["variant"].text(""),
        entry["os.version"].text(""),
        entry["os.features"].texts(),
    )


def encode_manifest(manifest: Manifest) -> bytes:
    """Return the document of *manifest*; decoding gives it back."""
    return write_document(
        {
            "schemaVersion": 2,
            "mediaType": manifest.media_type,
            "config": describe(manifest.config),
            "layers": [describe(layer) for layer in manifest.layers],
            **_annotations(manifest.annotations),
        }
    )


def as_oci_layer(layer: Descriptor) -> Descriptor:
    """Return *layer* for a manifest of ours: podman and skopeo refuse Docker's types in OCI's."""
    for theirs, ours in ((DOCKER_LAYER, OCI_LAYER), (DOCKER_FOREIGN_LAYER, FOREIGN_LAYER)):
        if layer.media_type.startswith(theirs):
            compression = layer.media_type.removeprefix(theirs).replace(".", "+")
            return replace(layer, media_type=ours + compression)
    return layer


def index_type(media_types: Iterable[str]) -> str:
    """Return the media type of a list whose images have *media_types*."""
    return OCI_INDEX if all(one == OCI_MANIFEST for one in media_types) else DOCKER_INDEX


def encode_index(index: Index) -> bytes:
    return write_document(
        {
            "schemaVersion": 2,
            "mediaType": index.media_type,
            "manifests": [describe(entry) for entry in index.manifests],
            **_annotations(index.annotations),
        }
    )


def describe(descriptor: Descriptor) -> dict[str, Any]:
    """Return *descriptor* as it stands in a document."""
    document: dict[str, Any] = {
        "mediaType": descriptor.media_type,
        "digest": descriptor.digest,
        "size": descriptor.size,
    }
    if descriptor.platform is not None:
        platform = {
            "architecture": descriptor.platform.architecture,
            "os": descriptor.platform.os,
            "os.version": descriptor.platform.version,
            "os.features": list(descriptor.platform.features),
            "variant": descriptor.platform.variant,
        }
        document["platform"] = {key: value for key, value in platform.items() if value}
    if descriptor.urls:
        document["urls"] = list(descriptor.urls)
    return document | _annotations(descriptor.annotations)


def _annotations(annotations: Mapping[str, str]) -> dict[str, Any]:
    return {"annotations": dict(annotations)} if annotations else {}


# Platforms.
#: uname's machine -> Go's architecture and variant.
MACHINES: dict[str, tuple[str, str]] = {
    "x86_64": ("amd64", ""),
    "i386": ("386", ""),
    "i686": ("386", ""),
    "aarch64": ("arm64", "v8"),
    "armv8l": ("arm", "v8"),
    "armv7l": ("arm", "v7"),
    "armv6l": ("arm", "v6"),
    "armv5tel": ("arm", "v5"),
    "riscv64": ("riscv64", ""),
    "ppc64le": ("ppc64le", ""),
    "s390x": ("s390x", ""),
    "loongarch64": ("loong64", ""),
}
#: All names of processors that containerd reads as others: uname's, dpkg's and a few more.
_NAMES = MACHINES | {
    "x86-64": ("amd64", ""),
    "arm64": ("arm64", "v8"),
    "armhf": ("arm", "v7"),
    "armel": ("arm", "v6"),
}
#: Go's other processors and systems. No node is one of them, but programs are compiled for them.
_OTHER_PROCESSORS = frozenset({"mips", "mipsle", "mips64", "mips64le", "ppc64"})
_OTHER_SYSTEMS = frozenset(
    {"aix", "android", "darwin", "dragonfly", "freebsd", "illumos", "ios", "js", "netbsd"}
    | {"openbsd", "plan9", "solaris", "windows"}
)
#: The systems and the processors of WebAssembly, which every node has an engine for.
WASI = frozenset({"wasi", "wasip1", "wasip2"})
WASM = frozenset({"wasm", "wasm32"})
#: After all that the processor runs itself.
OF_ENGINE = 100
#: ARM's variants, best first; each processor runs its own and all that follow.
_ARM = ("v8", "v7", "v6", "v5")
#: The same for the levels of x86-64.
_AMD64 = ("v4", "v3", "v2", "")


def host_platform(machine: str) -> Platform:
    """Return the platform of a Linux host whose uname says *machine*."""
    architecture, variant = MACHINES.get(machine, (machine, ""))
    return Platform("linux", architecture, variant)


def read_platform(text: str, host: Platform, *, any_system: bool = False) -> Platform:
    """Read `linux/arm/v7`, `arm64`, `wasi/wasm` or `linux`, which is the *host* as it is.

    A build may be for *any_system*, also for one whose programs no node runs.

    Raises:
        ValueError: With what is wrong with it.
    """
    systems = {"linux", *WASI, *(_OTHER_SYSTEMS if any_system else ())}
    system, _, rest = text.lower().partition("/")
    if system not in systems and not rest:
        system, rest = "linux", system
    machine, _, variant = rest.partition("/")
    if system not in systems or "/" in variant:
        raise ValueError(f"{text!r} is not a platform such as linux/arm64")
    if system in WASI:
        return Platform(system, machine or "wasm")
    architecture, variant = _processor(Platform(system, machine or host.architecture, variant))
    is_host = system == host.os and architecture == host.architecture
    if is_host and variant in ("", host.variant):
        return host
    if architecture not in {known for known, _ in MACHINES.values()} | _OTHER_PROCESSORS | WASM:
        raise ValueError(f"{text!r}: this CPU architecture is not known here")
    if architecture == "arm":
        variant = variant or "v7"
    return plain_platform(Platform(system, architecture, variant))


def plain_platform(platform: Platform) -> Platform:
    """Return it as BuildKit writes it: 64-bit ARM has no variant."""
    if (platform.architecture, platform.variant) == ("arm64", "v8"):
        return Platform(platform.os, platform.architecture)
    return platform


def read_platforms(text: str, host: Platform) -> tuple[Platform, ...]:
    """Read what a build is for, with commas; nothing for an empty list. Raises ValueError."""
    named = filter(None, map(str.strip, text.split(",")))
    # `local` is buildx's word.
    found = [host if one == "local" else read_platform(one, host, any_system=True) for one in named]
    return tuple(dict.fromkeys(found))


def rank(host: Platform, offered: Platform) -> int | None:
    """Say how well *host* runs *offered*: 0 is best, None is not at all.

    An index that gives no variant for ARM means v7 mostly (containerd reads it so), which an
    older processor would find out the hard way; it is the last choice there.
    """
    if offered.os in WASI or offered.architecture in WASM:
        return OF_ENGINE
    wanted = _runnable(host)
    processor = _processor(offered)
    if offered.os.lower() != host.os or processor not in wanted:
        return None
    return wanted.index(processor)


def _processor(offered: Platform) -> tuple[str, str]:
    """Architecture and variant in Go's words; scripts that make images write uname's or dpkg's."""
    name = offered.architecture.lower()
    architecture, usual = _NAMES.get(name, (name, ""))
    variant = offered.variant.lower().removesuffix(".0") or usual
    if variant.isdigit():
        variant = f"v{variant}"
    return architecture, "" if (architecture, variant) == ("amd64", "v1") else variant


def _runnable(host: Platform) -> list[tuple[str, str]]:
    arms = [("arm", variant) for variant in _ARM]
    if host.architecture == "arm64":
        return [("arm64", "v8"), *arms, ("arm", "")]
    if host.architecture == "arm":
        first = _ARM.index(host.variant) if host.variant in _ARM else 1
        return [*arms[first:], ("arm", "")]
    if host.architecture == "amd64":
        levels = [("amd64", level) for level in _AMD64]
        if host.variant and host.variant in _AMD64:
            return [*levels[_AMD64.index(host.variant) :], ("386", "")]
        # Nodes give each other their parts, so all take the same one, whatever their level is.
        plain, *higher = reversed(levels)
        return [plain, ("386", ""), *higher]
    return [(host.architecture, host.variant)]


def is_attestation(entry: Descriptor) -> bool:
    """Whether *entry* says how an image was built (docker buildx), and is not one itself."""
    kind = entry.annotations.get("vnd.docker.reference.type", "")
    unknown = entry.platform is not None and entry.platform.os == "unknown"
    return kind == "attestation-manifest" or unknown


def _nodes() -> dict[str, Platform]:
    """Return the platforms of nodes, by the architecture that they report.

    Of the 32-bit ARM machines only v7 reports "arm"; the others go by their uname.
    """
    hosts = {name: host_platform(name) for name in ("armv5tel", "armv6l", "armv8l")}
    return hosts | {name: Platform("linux", name) for name, _ in MACHINES.values()}


def architectures_for(offered: Collection[Platform]) -> frozenset[str]:
    """Return the architectures of the nodes that run an image for the *offered* platforms."""
    return frozenset(
        name
        for name, host in _nodes().items()
        if any(rank(host, platform) is not None for platform in offered)
    )


def parts_of(index: Index) -> dict[str, Digest]:
    """Return the manifest that nodes take of *index*, by the architecture that they report."""
    parts = {}
    for name, host in _nodes().items():
        with suppress(NoPlatform):
            parts[name] = select_platform(index, host).digest
    return parts


def select_platform(index: Index, host: Platform) -> Descriptor:
    """Return the manifest of *index* that *host* runs best; the earlier one of equals.

    Raises:
        NoPlatform: With the platforms that there are.
    """
    best: tuple[int, Descriptor] | None = None
    for entry in index.manifests:
        if entry.media_type not in MANIFESTS or entry.platform is None:
            continue  # an attestation, a nested index: not this image
        place = rank(host, entry.platform)
        if place is not None and (best is None or place < best[0]):
            best = place, entry
    if best is not None:
        return best[1]
    plain = [
        entry
        for entry in index.manifests
        if entry.media_type in MANIFESTS and not is_attestation(entry)
    ]
    if plain and all(entry.platform is None for entry in plain):
        return plain[0]
    there = sorted({str(entry.platform) for entry in plain if entry.platform})
    raise NoPlatform(
        f"no matching manifest for {host}: it is for {', '.join(there) or 'nothing at all'}"
    )


# Layers.
def chain_ids(diff_ids: Sequence[Digest]) -> tuple[Digest, ...]:
    """Return for each layer the name of it and all below (OCI image spec, "Layer ChainID")."""
    chain: list[Digest] = []
    for diff_id in diff_ids:
        if chain:
            both = f"{chain[-1]} {diff_id}"
            chain.append(Digest(f"sha256:{hashlib.sha256(both.encode()).hexdigest()}"))
        else:
            chain.append(diff_id)
    return tuple(chain)
