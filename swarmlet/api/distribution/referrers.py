"""The referrers of a manifest: signatures, SBOMs and other manifests that name it as their subject.

Pure. They are listed in an index under the tag `sha256-HEX`, exactly where clients keep them in a
registry without the referrers API. So the list reaches every node like any tag, it keeps its
manifests from being collected, and what older clients have attached is listed too.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeAlias

from swarmlet.images.document import read_document, write_document
from swarmlet.images.manifest import OCI_INDEX, Descriptor
from swarmlet.images.reference import Digest, is_blob_digest

#: A descriptor as it is in the index.
Referrer: TypeAlias = dict[str, Any]

#: BuildKit lists these in the image's own index. A tag would keep them long after their image.
ATTESTATION = "application/vnd.docker.attestation.manifest.v1+json"


def listing_tag(subject: str) -> str:
    algorithm, _, encoded = subject.partition(":")
    return f"{algorithm}-{encoded[:64]}"


def subject_of(manifest: bytes) -> Digest | None:
    """Return the manifest among whose referrers *manifest* belongs. Raises BadManifest."""
    document = read_document(manifest, what="a manifest")
    subject = document["subject"]["digest"].text("")
    is_listed = is_blob_digest(subject) and document["artifactType"].text("") != ATTESTATION
    return Digest(subject) if is_listed else None


def describe_referrer(manifest: bytes, target: Descriptor) -> Referrer:
    document = read_document(manifest, what="a manifest")
    referrer = {
        "mediaType": target.media_type,
        "digest": target.digest,
        "size": target.size,
        "artifactType": document["artifactType"].text("")
        or document["config"]["mediaType"].text(""),
        "annotations": document["annotations"].text_map(),
    }
    return {key: value for key, value in referrer.items() if value}


def read_listing(index: bytes) -> list[Referrer]:
    """Raises BadManifest."""
    listed = read_document(index, what="a list of referrers")["manifests"].required().items()
    return [item.of_type(dict) for item in listed]


def write_listing(referrers: Sequence[Referrer]) -> bytes:
    return write_document({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": referrers})
