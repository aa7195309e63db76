"""/swarmlet/mounts: which of some paths and volumes this node has, for the leader to ask."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.engine.volumes.directories import data_directories, has_files
from swarmlet.engine.volumes.fileservers import touch, wait_for_servers
from swarmlet.engine.volumes.mounts import missing_disk
from swarmlet.engine.volumes.store import Volumes
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.model.localvolumes import is_of_one_node
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.util.unusable import BadVolume

PATH = "/swarmlet/mounts"
#: If a file server takes longer to answer, no path counts as missing.
SERVER_SECONDS = 2.0


async def look_for_sources(
    node: LocalNode, paths: list[str], volumes: Collection[str]
) -> dict[str, Any]:
    """Return which of *paths* are missing or wait for a disk, and which *volumes* are here.

    `HasFiles` has those of both that hold data of this node, and says whether they have files.
    """
    late: list[str] = []
    missing: list[str] = []
    with trio.move_on_after(SERVER_SECONDS), suppress(BadVolume):
        # A thread that waits for a frozen file server would keep the daemon from ending.
        await wait_for_servers(paths)
        late = await touch(paths, lambda: [path for path in paths if missing_disk([path])])
        missing = await touch(paths, lambda: [path for path in paths if not os.path.exists(path)])
    found = await trio.to_thread.run_sync(partial(_describe, node.engine.volumes, volumes))
    look = partial(_look_for_files, node.engine.volumes, paths, volumes)
    filled = await trio.to_thread.run_sync(look, abandon_on_cancel=True)  # a disk may hang
    return {"Missing": missing, "Late": late, "Volumes": found, "HasFiles": filled}


def _look_for_files(volumes: Volumes, paths: list[str], names: Iterable[str]) -> dict[str, bool]:
    found = {path: has_files(path) for path in data_directories(paths)}
    for name in names:
        if (record := volumes.find(name)) is None:
            continue
        if asks_for_copies(record.options):
            if os.path.ismount(volumes.data(name)):  # only on its writer
                found[name] = has_files(volumes.data(name))
        elif is_of_one_node(record.options):
            # A disk is mounted only while it is used.
            found[name] = "device" in record.options or has_files(volumes.data(name))
    return found


def _describe(volumes: Volumes, names: Iterable[str]) -> dict[str, Any]:
    found = {}
    for name in names:
        record = volumes.find(name)
        if record is not None and not asks_for_copies(record.options):
            data = volumes.data(name)
            found[name] = {
                "Labels": dict(record.labels),
                "Options": dict(record.options),
                # One with options may be on a file server, which need not answer.
                "IsEmpty": not record.options and not (data.is_dir() and any(data.iterdir())),
            }
    return found


async def sources(call: Call) -> Answer:
    try:
        asked = Fields(parse_json(call.request.query.text("asked")))
    except ValueError as exc:
        raise ApiError(400, f"asked: {exc}") from None
    paths, volumes = list(asked.texts("Paths")), asked.texts("Volumes")
    return json_response(await look_for_sources(call.node, paths, volumes))


ROUTES = (Route("GET", PATH, sources, Right.NODE),)
