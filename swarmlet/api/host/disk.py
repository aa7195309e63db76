"""What takes room on this host's disk, and giving back what nothing needs: df, prune."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.lookup import containers_in_turns, users_of_images
from swarmlet.api.containers.queries import around_of, listed_ids, sizes_of
from swarmlet.api.host.batches import in_turns
from swarmlet.api.host.images import write_removal
from swarmlet.api.host.prunefilters import may_prune, read_prune_filters, tell_prune
from swarmlet.api.host.removedtasks import wait_departed
from swarmlet.api.host.volumes import measured_volumes
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import Filters, wants_true
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import timestamp
from swarmlet.docker.wellknown import KIND
from swarmlet.engine.errors import LocalError, NoSuch
from swarmlet.http.exchange import Answer, ApiError, json_object_response, json_response
from swarmlet.images.usage import ImageSummary
from swarmlet.runtime.failures import RuntimeFailure
lazy from swarmlet.api.convert.containers import write_row
lazy from swarmlet.api.convert.disk import Usage, write_lists, write_sums
lazy from swarmlet.api.convert.images import write_image_row
lazy from swarmlet.build.usage import IDS, measure

KINDS = ("container", "image", "volume", "build-cache")
ACTIVE = ("running", "paused", "restarting")


async def disk_usage(call: Call) -> Answer:
    node = call.node
    kinds = call.request.query.all("type") or list(KINDS)
    for kind in kinds:
        if kind not in KINDS:
            raise ApiError(400, f"type: {kind[:40]!r} is not one of {', '.join(KINDS)}")
    request = call.request
    of_volumes = partial(_of_volumes, unmeasured=request.query.flag("unmeasured"))
    measures = MEASURES | {"volume": of_volumes}
    usages = {kind: await measures[kind](node) for kind in KINDS if kind in kinds}
    if "image" in usages:
        uploads, images = _of_uploads(node), usages["image"]
        if request.query.flag("uploads"):
            usages["upload"] = uploads
        else:  # Docker's clients have no row for them
            size, free = images.size + uploads.size, images.reclaimable + uploads.reclaimable
            usages["image"] = replace(images, size=size, reclaimable=free)
    if "container" in usages:
        ids = listed_ids(call)
        for row in usages["container"].rows:
            row["Id"] = ids.get(row["Id"], row["Id"])
    is_verbose = request.query.flag("verbose")
    # Docker drops the lists with 1.53. Programs that read them often take the newest version.
    lists = write_lists(usages) if request.is_before(1, 52) or not is_verbose else {}
    return await json_object_response(lists | write_sums(usages, with_items=is_verbose))


async def _of_images(node: LocalNode) -> Usage:
    rows = await _images(node)
    used = node.images.disk_usage()
    size = used.blob_bytes + used.layer_bytes - node.images.steps_size  # those are builds'
    idle = node.images.idle_bytes(node.needed_images())
    return Usage(rows, sum(row["Containers"] > 0 for row in rows), size, idle)


def _of_uploads(node: LocalNode) -> Usage:
    """Unfinished uploads to this node's registry."""
    abandoned = {upload.id for upload in node.images.uploads.abandoned()}
    rows = [
        {"ID": upload.id, "Size": upload.offset, "InUse": upload.id not in abandoned}
        for upload in node.images.uploads.all()
    ]
    return Usage.of(rows, lambda row: row["InUse"], lambda row: row["Size"])


async def _of_containers(node: LocalNode) -> Usage:
    found, around = await containers_in_turns(node), around_of(node)
    sizes = await sizes_of(node, found)
    rows = await in_turns(lambda one: write_row(one, around) | sizes[one.id], found)
    return Usage.of(rows, lambda row: row["State"] in ACTIVE, lambda row: row["SizeRw"])


async def _of_volumes(node: LocalNode, *, unmeasured: bool = False) -> Usage:
    """Docker leaves the *unmeasured* out, and its client would show their size as -1B."""
    return Usage.of(
        [
            row
            for row in await measured_volumes(node)
            if unmeasured or row["UsageData"]["Size"] >= 0
        ],
        lambda row: row["UsageData"]["RefCount"] > 0,
        lambda row: max(row["UsageData"]["Size"], 0),  # -1: it has a file system of its own
    )


async def _of_builds(node: LocalNode) -> Usage:
    return Usage.of(await _steps(node), lambda row: row["InUse"], lambda row: row["Size"])


MEASURES = dict(zip(KINDS, (_of_containers, _of_images, _of_volumes, _of_builds), strict=True))


async def _images(node: LocalNode) -> list[dict[str, Any]]:
    """With all that each has on the disk: clients take what is in use from the LayersSize."""
    users = await users_of_images(node)
    images = await in_turns(node.images.summary, node.images.catalog)
    having = Counter(digest for image in images for digest in image.parts)

    def write(image: ImageSummary) -> dict[str, Any]:
        return {
            **write_image_row(image, len(users.get(image.digest, ()))),
            "Size": (size := sum(image.parts.values())),
            "SharedSize": sum(size for id_, size in image.parts.items() if having[id_] > 1),
            "VirtualSize": size,  # by which clients before API 1.44 count
        }

    return await in_turns(write, images)


async def _steps(node: LocalNode) -> list[dict[str, Any]]:
    return [
        {
            "ID": IDS[usage.kind],
            "Type": usage.kind,
            "Description": usage.description,
            "InUse": False,
            "Shared": False,
            "Size": usage.size,
            "CreatedAt": timestamp(time.time()),
            "UsageCount": usage.count,
        }
        for usage in await measure(Path(node.status.state_dir), node.images)
    ]


async def prune_containers(call: Call) -> Answer:
    filters = read_prune_filters(call.request.query)
    engine = call.node.engine
    removed, freed = [], 0
    for container in list(engine.containers.values()):
        record = container.record
        idle = container.phase.value in ("created", "exited") and not record.config.of_build
        # One whose record is damaged may be wanted, and whole again with a copy of that.
        # A kubelet that misses a container of a pod runs it a second time.
        is_spare = idle and not container.damage and KIND not in record.config.labels
        is_spare &= not container.is_starting
        if not is_spare or not may_prune(filters, record.config.labels, record.created_at):
            continue
        own, _ = await engine.size_of(container)
        try:
            await engine.remove(container)
        except LocalError:
            continue  # it was started meanwhile
        removed.append(record.id)
        freed += own
    freed += await _prune_files_of_tasks(call.node, filters)
    tell_prune(call, "container", freed)
    return json_response({"ContainersDeleted": removed or None, "SpaceReclaimed": freed})


async def _prune_files_of_tasks(node: LocalNode, filters: Filters) -> int:
    """Their containers stay, for `service logs`. Return the bytes that are free now."""
    freed = 0
    for state in list(node.supervisor.containers.values()):
        if state.files and may_prune(filters, state.spec.annotations, state.created_at):
            with suppress(RuntimeFailure):  # it is being removed
                await node.supervisor.keep_log(state.id)
                freed += state.files.size
    return freed


async def prune_images(call: Call) -> Answer:
    """Images without a name that nothing needs; with dangling=false those with one as well."""
    filters = read_prune_filters(call.request.query, "dangling")
    every = "dangling" in filters and not wants_true(filters, "dangling")
    images = call.node.images
    await wait_departed(call.node)
    pins = set(call.node.needed_images())
    pins |= {
        image.digest
        for image in images.catalog
        if not may_prune(filters, image.config.labels, image.config.created_at)
    }
    freed = images.uploads.cancel_abandoned()
    removal = await images.collect(pins, tagged_too=every)
    freed += removal.freed_bytes
    rows = write_removal(call, removal)
    tell_prune(call, "image", freed)
    return json_response({"ImagesDeleted": rows or None, "SpaceReclaimed": freed})


async def list_plugins(call: Call) -> Answer:
    """Docker's plugins are not supported, so there are none."""
    return json_response([])


async def inspect_plugin(call: Call) -> Answer:
    """Where Docker's client looks last for what `inspect` names."""
    raise NoSuch("plugin", call.params["name"])


ROUTES = (
    Route("GET", "/plugins", list_plugins, Right.NODE, VIEWER),
    Route("GET", "/plugins/{name...}/json", inspect_plugin, Right.NODE),
    Route("GET", "/system/df", disk_usage, Right.NODE, VIEWER),
    Route("POST", "/containers/prune", prune_containers, Right.NODE),
    Route("POST", "/images/prune", prune_images, Right.NODE),
)
