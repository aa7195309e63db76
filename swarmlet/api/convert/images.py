"""Images and their layers in Docker's JSON. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import without_empty
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.config import ImageConfig
from swarmlet.images.manifest import Descriptor, describe
from swarmlet.images.reference import Digest
from swarmlet.images.usage import ImageSummary

# Where the layers of a container or an image are on the disk, as Docker's GraphDriver.


def write_graph_driver(layers: Sequence[str], work: str = "") -> dict[str, Any]:
    """*layers* has the topmost first. There is no MergedDir: nothing is mounted on the host."""
    upper, *lower = layers or ("",)
    data = without_empty({"LowerDir": ":".join(lower), "UpperDir": upper, "WorkDir": work})
    return {"Name": "overlayfs", "Data": data or None}


#: Before API 1.50 an image's Config was a container's, with these fields that mean nothing in it.
CONTAINER_FIELDS = {
    **dict.fromkeys(("Hostname", "Domainname", "Image"), ""),
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr"), False),
    **dict.fromkeys(("Tty", "OpenStdin", "StdinOnce"), False),
}
#: Before API 1.43 a list said so of an image without a name. Those clients show no row without it.
NAMELESS = {"RepoTags": ["<none>:<none>"], "RepoDigests": ["<none>@<none>"]}


def write_image_row(image: ImageSummary, containers: int = -1) -> dict[str, Any]:
    names = list(image.references)
    return {
        "Id": image.id,
        "ParentId": "",
        "RepoTags": names,
        # One that was fetched for a task came with a name and a digest, and without a tag.
        "RepoDigests": [image.name_in(name) for name in image.repositories],
        "Created": int(image.created_at),
        "Size": image.size,
        "VirtualSize": image.size,  # what clients before API 1.44 show
        "SharedSize": -1,
        "Labels": dict(image.labels) or None,
        "Containers": containers,
    }


def write_descriptor(target: Descriptor) -> dict[str, Any]:
    """The manifest or index that a digest means, without what an index says of it besides."""
    return {"mediaType": target.media_type, "digest": target.digest, "size": target.size}


def write_used_manifest(image: ImageRecord) -> dict[str, Any]:
    """The manifest that containers of *image* are made of here, with its platform."""
    used = next((one for one in image.variants if one.digest == image.manifest_digest), image)
    return describe(replace(used.target, platform=used.platform))


def write_manifests(
    image: ImageRecord,
    summary_of: Callable[[ImageRecord], ImageSummary],
    users: Mapping[Digest, Sequence[str]],
) -> list[dict[str, Any]]:
    """A row for each platform that is here. *users* are ids of containers, by their images."""
    rows = []
    for variant in image.variants or (image,):
        summary, descriptor = summary_of(variant), write_used_manifest(variant)
        containers = [*users.get(variant.digest, ())]
        if image.digest != variant.digest == image.manifest_digest:
            containers += users.get(image.digest, ())
        data = {
            "Platform": descriptor["platform"],
            "Containers": containers,
            "Size": {"Unpacked": summary.unpacked_size or 0},
        }
        rows.append(
            {
                "ID": variant.digest,
                "Descriptor": descriptor,
                "Available": True,
                "Size": {"Content": variant.size, "Total": sum(summary.parts.values())},
                "Kind": "image",
                "ImageData": data,
            }
        )
    return rows


def disk_usage_of(image: ImageRecord, summary_of: Callable[[ImageRecord], ImageSummary]) -> int:
    """Return the bytes of all its platforms on the disk."""
    each = (summary_of(variant).parts for variant in image.variants or (image,))
    return sum({digest: size for parts in each for digest, size in parts.items()}.values())


def write_image(
    image: ImageRecord, summary: ImageSummary, layers: Sequence[str] = ()
) -> dict[str, Any]:
    config = image.config
    names = list(summary.references)
    return {
        "Id": image.id,
        "RepoTags": names,
        "RepoDigests": [summary.name_in(name) for name in summary.repositories],
        "Parent": "",
        "Comment": config.history[-1].comment if config.history else "",
        "Created": config.created or timestamp(0),
        "DockerVersion": "",
        "Author": config.author,
        "Config": _write_config(config),
        "Architecture": config.architecture,
        "Variant": config.variant,
        "Os": config.os,
        "Size": summary.size,
        "VirtualSize": summary.size,
        "GraphDriver": write_graph_driver(layers),
        "RootFS": {"Type": "layers", "Layers": list(config.diff_ids)},
        "Metadata": {"LastTagTime": timestamp(summary.tagged_at)},
        "Descriptor": write_descriptor(image.target),
        "Swarmlet": {"UnpackedSize": summary.unpacked_size, "OnlyHere": summary.is_only_here},
    }


def _write_config(config: ImageConfig) -> dict[str, Any]:
    document: dict[str, Any] = {
        "User": config.user,
        "ExposedPorts": {port: {} for port in config.exposed_ports},  # never null in Docker
        "Env": list(config.env) or None,
        "Cmd": list(config.cmd) if config.cmd is not None else None,
        "Volumes": {path: {} for path in config.volumes} or None,
        "WorkingDir": config.working_dir,
        "Entrypoint": list(config.entrypoint) if config.entrypoint is not None else None,
        "OnBuild": list(config.on_build) or None,
        "Labels": dict(config.labels) or None,
        "StopSignal": config.stop_signal,
    }
    if config.shell:
        document["Shell"] = list(config.shell)
    if (check := config.healthcheck) is not None:
        document["Healthcheck"] = without_empty(
            {
                "Test": list(check.test),
                "Interval": check.interval,
                "Timeout": check.timeout,
                "StartPeriod": check.start_period,
                "StartInterval": check.start_interval,
                "Retries": check.retries,
            }
        )
    return document
