"""/volumes: the named volumes of this host, and the replicated volumes of its swarm.

A call that another node makes is about this host's own volumes only. So nothing that a manager does
to the volumes of a node can remove a replicated one.
"""

from __future__ import annotations

import fnmatch
import json
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from swarmlet.agent.replicavolumes import belongs_to
from swarmlet.api.backend import LocalNode
from swarmlet.api.host.batches import in_turns
from swarmlet.api.host.directories import local_files, receive_into
from swarmlet.api.host.prunefilters import may_prune, tell_prune
from swarmlet.api.host.removedtasks import wait_departed
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.filters import (
    Filters,
    matches_exactly,
    matches_labels,
    parse_filters,
    wants_true,
    with_pattern,
)
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.http.router import answer_as
from swarmlet.docker.times import timestamp
from swarmlet.engine.errors import Conflict, Invalid, NoSuch
from swarmlet.engine.records import VolumeRecord
from swarmlet.engine.volumes.fileservers import touch
from swarmlet.engine.volumes.mounts import volume_in_place
from swarmlet.engine.volumes.options import DRIVER, check_driver, masked
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Query,
    Response,
    Send,
    Streamed,
    json_object_response,
    json_response,
    with_warning,
)
from swarmlet.model import ReplicatedVolume, Role
from swarmlet.model.replicatedvolumes import asks_for_copies, write_options
from swarmlet.runtime.diskusage import measure_trees
from swarmlet.util import errorcodes
from swarmlet.util.unusable import BadVolume
from swarmlet.util.waiting import run_long
lazy from swarmlet.api.cluster import replicatedvolumes as swarm
lazy from swarmlet.api.convert.volume import write_replicated
lazy from swarmlet.api.http.forwarding import forward, look_at_leader
lazy from swarmlet.engine.files import archives
lazy from swarmlet.engine.files.rootfs import Folder
lazy from swarmlet.engine.volumes.backup import SETTLED_NS, send_backup, writers_of
lazy from swarmlet.engine.volumes.fingerprint import survey
lazy from swarmlet.engine.volumes.populate import is_empty, settle
lazy from swarmlet.engine.volumes.precopy import write_part
lazy from swarmlet.manager.volumeoptions import read_replication

FILTERS = ("dangling", "driver", "label", "name")
#: The label by which Docker marks a volume that nobody has named.
ANONYMOUS = "com.docker.volume.anonymous"
#: For the leader's answer about the volumes that services need.
LEADER_SECONDS, NEEDED_BYTES_MAX = 10.0, 16 << 20
#: Seconds for which a backup waits to hear which node has the data.
BINDINGS_SECONDS = 3.0
#: Seconds for which a call waits until a new replicated volume is formatted, or a removed one gone.
RECORD_SECONDS = 30.0
REPLICATED = "/swarmlet/replicated-volumes"

#: A crowd of clients that list thousands of volumes must leave threads for all other work.
_listing = trio.CapacityLimiter(1)


async def _all_volumes(node: LocalNode) -> dict[str, VolumeRecord]:
    return await trio.to_thread.run_sync(node.engine.volumes.all, limiter=_listing)


async def list_volumes(call: Call) -> Answer:
    filters = parse_filters(call.request.query, FILTERS)
    rows = await find_volumes(call.node, filters)
    if call.request.peer is None and call.node.engine.volumes.replicated.by_name:
        rows += await _find_replicated(call, filters)
    return await json_object_response({"Volumes": rows, "Warnings": None})


async def find_volumes(node: LocalNode, filters: Filters) -> list[dict[str, Any]]:
    dangling = wants_true(filters, "dangling") if "dangling" in filters else None
    found = await _all_volumes(node)
    used = node.engine.volume_users.all()
    chosen = [
        record
        for record in with_pattern(filters, "name", list(found.values()), lambda one: (one.name,))
        if dangling is not (record.name in used) and _matches(record, filters)
    ]
    return await in_turns(partial(write_volume, node), chosen)


async def _find_replicated(call: Call, filters: Filters) -> list[dict[str, Any]]:
    """A replicated volume is dangling only if the leader says that nothing uses it."""
    volumes = list(call.node.engine.volumes.replicated.by_name.values())
    chosen = [
        volume
        for volume in with_pattern(filters, "name", volumes, lambda one: (one.name,))
        if matches_exactly(filters, "driver", DRIVER)
        if matches_labels(filters, "label", volume.labels)
    ]
    if "dangling" in filters:
        found = {one["Name"]: one["Status"] for one in await _ask_leader(call, "") or ()}
        unused = {name for name, one in found.items() if not (one["InUse"] or one["Services"])}
        chosen = [one for one in chosen if (one.name in unused) is wants_true(filters, "dangling")]
    return [_write_replicated(call.node, volume) for volume in chosen]


def _write_replicated(node: LocalNode, volume: ReplicatedVolume) -> dict[str, Any]:
    return write_replicated(volume, str(node.engine.volumes.data(volume.name)))


async def _ask_leader(call: Call, path: str) -> Any:
    """GET *path* below that of the replicated volumes; None if no leader tells."""
    if call.node.control is not None:
        found = swarm.describe_all(call.view)
        return next((one for one in found if f"/{one['Name']}" == path), None) if path else found
    status, document = await look_at_leader(
        call.node, REPLICATED + path, seconds=BINDINGS_SECONDS, bytes_max=NEEDED_BYTES_MAX
    )
    return document if status == 200 else None


async def _replicated(call: Call, name: str) -> ReplicatedVolume | None:
    """The replicated volume that a client of this host means by *name*, if any."""
    volumes = call.node.engine.volumes
    if call.request.peer is not None or (volume := volumes.replicated.by_name.get(name)) is None:
        return None
    return volume if await trio.to_thread.run_sync(volumes.is_replicated, name) else None


async def _wait_for_record(
    node: LocalNode,
    name: str,
    is_due: Callable[[ReplicatedVolume | None], bool],
    seconds: float = RECORD_SECONDS,
) -> ReplicatedVolume | None:
    """Wait until this node knows of a change, so that the client's next call finds it."""
    table = node.engine.volumes.replicated
    with trio.move_on_after(seconds):
        while not is_due(table.by_name.get(name)):
            await table.changed.wait_beyond(table.changed.rung)
    return table.by_name.get(name)


def _matches(record: VolumeRecord, filters: Filters) -> bool:
    return matches_exactly(filters, "driver", DRIVER) and matches_labels(
        filters, "label", _labels(record)
    )


def _labels(record: VolumeRecord) -> dict[str, str]:
    return {**({ANONYMOUS: ""} if record.anonymous else {}), **record.labels}


def write_volume(node: LocalNode, record: VolumeRecord) -> dict[str, Any]:
    return {
        "CreatedAt": timestamp(record.created_at),
        "Driver": DRIVER,
        "Labels": _labels(record) or None,
        "Mountpoint": str(node.engine.volumes.data(record.name)),
        "Name": record.name,
        "Options": masked(record.options) or None,
        "Scope": "local",
    }


async def measured_volumes(node: LocalNode) -> list[dict[str, Any]]:
    """Every volume with its size and how many containers have it."""
    found = await _all_volumes(node)
    used = node.engine.volume_users.all()
    # As in Docker: the size of a mounted file system is not counted.
    plain = [name for name, record in found.items() if not record.options]
    measured = await measure_trees(await in_turns(node.engine.volumes.data, plain))
    sizes = dict(zip(plain, measured, strict=True))

    def write(name: str) -> dict[str, Any]:
        usage = {"RefCount": len(used.get(name, ())), "Size": sizes.get(name, -1)}
        return {**write_volume(node, found[name]), "UsageData": usage}

    return await in_turns(write, found)


async def create_volume(call: Call) -> Answer:
    text = await call.request.body.read()
    fields = Fields(await Body.of(text).json())
    name, driver = fields.text("Name"), fields.text("Driver")
    labels, options = fields.text_map("Labels"), fields.text_map("DriverOpts")
    fields.refuse("ClusterVolumeSpec", "cluster volumes are not supported; leave it out")
    try:
        check_driver(driver, "Driver")
    except BadVolume as exc:
        raise ApiError(404, str(exc)) from None  # for Docker it is a plugin that is not found
    if (volume := await _replicated(call, name)) is not None:
        asked = read_replication(options)
        if options and (asked is None or write_options(asked) != write_options(volume)):
            raise ApiError(
                409, f"volume {name} exists with other options; see `swarmlet volume update`"
            )
        return json_response(_write_replicated(call.node, volume), 201)
    if asks_for_copies(options):
        return await _create_replicated(call, name, text)
    record = await call.node.engine.create_volume(name, labels=labels, options=options)
    return json_response(write_volume(call.node, record), 201)


async def _create_replicated(call: Call, name: str, body: bytes) -> Answer:
    query = f"node={call.node.status.node_id}"
    request = replace(
        call.request, target=f"{REPLICATED}?{query}", query=Query(query), body=Body.of(body)
    )
    answer = await answer_as(replace(call, request=request), Right.MANAGE, swarm.CREATE)
    if not isinstance(answer, Response) or answer.status != 201:
        return answer
    volume = await _wait_for_record(call.node, name, lambda one: one is not None and one.formatted)
    if volume is None:
        raise ApiError(503, f"volume {name} was created, but this node has not heard of it yet")
    created = json_response(_write_replicated(call.node, volume), 201)
    warnings = json.loads(answer.body)["Warnings"]
    return with_warning(created, warnings[0]) if warnings else created


async def inspect_any(call: Call) -> Answer:
    if (volume := await _replicated(call, call.params["name"])) is None:
        return await inspect_volume(call)
    document = await _ask_leader(call, f"/{volume.name}")
    status = document["Status"] if document else {"Health": "unknown", "Message": "no leader"}
    return json_response(
        {**(document or {}), **_write_replicated(call.node, volume), "Status": status}
    )


async def remove_any(call: Call) -> Answer:
    if (volume := await _replicated(call, call.params["name"])) is None:
        return await remove_volume(call)
    engine, name = call.node.engine, volume.name
    if users := sorted(user for user in engine.volume_users.of(name) if user in engine.containers):
        raise Conflict(f"remove {name}: volume is in use - [{', '.join(users)}]")
    request = replace(call.request, target=f"{REPLICATED}/{name}")
    answer = await answer_as(replace(call, request=request), Right.MANAGE, swarm.REMOVE)
    if isinstance(answer, Response) and answer.status == 204:
        await _wait_for_record(call.node, name, lambda one: one is None or one.id != volume.id)
    return answer


def _on_writer(handler: Handler) -> Handler:
    """Have the archive of a replicated volume read or written by the node that has it mounted."""

    async def handle(call: Call) -> Answer:
        volume, here = await _replicated(call, call.params["name"]), call.node.status
        if volume is None or volume.writer in ("", here.node_id) or here.role is not Role.MANAGER:
            return await handler(call)
        return await forward(call.request, call.node, to=volume.writer)

    return handle


async def inspect_volume(call: Call) -> Answer:
    return json_response(write_volume(call.node, await _find(call)))


async def remove_volume(call: Call) -> Answer:
    try:
        name, engine = (await _find(call)).name, call.node.engine
        await wait_departed(call.node, engine.volume_users.of(name))
        await engine.remove_volume(name)
    except NoSuch:
        if not call.request.query.flag("force"):
            raise
    return Response(204)


async def send_volume(call: Call) -> Answer:
    """Its files as a tar, as they were at one moment. `pause` allows a long pause for that.

    With `settled` it is one of the two archives of precopy.py: the first if `precopy` is set.
    With `local`, `live` and `without` it is read as a directory is (directories.py).
    """
    is_replicated = call.params["name"] in call.node.engine.volumes.replicated.by_name
    if not (call.request.query.flag("stale") or is_replicated):
        await _refuse_stale_copy(call.node, call.params["name"])
    name, engine, query = (await _find(call)).name, call.node.engine, call.request.query
    settled = query.number("settled", 0)

    async def produce(send: Send) -> None:
        try:
            async with volume_in_place(engine.volumes, name, f"backup of {name}"):
                if settled:
                    view, is_first = Folder(str(engine.volumes.data(name))), query.flag("precopy")
                    await touch([view.path], partial(settle, engine.volumes.data(name)))
                    part = partial(write_part, view, settled, is_first)
                    return await archives.send_from(view, part, send)
                table, view = engine.volumes.replicated, Folder(str(engine.volumes.data(name)))
                record = table.by_name.get(name)
                if record and table.snapshot and engine.volumes.is_replicated(name):
                    async with table.snapshot(record.id) as snapshot:
                        return await archives.send_volume(snapshot, send)
                await send_backup(
                    engine.volumes,
                    call.node.supervisor,
                    await local_files(call, view.path) if query.flag("local") else view,
                    send,
                    has_users=bool(engine.volume_users.of(name)),
                    may_pause_throughout=query.flag("pause"),
                    is_live=query.flag("live"),
                )
        except (Conflict, Invalid, BadVolume, OSError) as exc:
            is_elsewhere = is_replicated and isinstance(exc, BadVolume)
            status = 409 if isinstance(exc, Conflict) or is_elsewhere else 500
            code = exc.error_code if isinstance(exc, Conflict) else ""
            raise ApiError(status, f"volume {name} cannot be saved: {exc}", code) from exc

    return Streamed(200, produce, (("Content-Type", "application/x-tar"),), may_refuse=True)


async def _refuse_stale_copy(node: LocalNode, name: str) -> None:
    """Raise ApiError if a service has the volume *name* elsewhere, or has given up the one here.

    Without a leader nothing is refused: a site that is cut off needs its backups most.
    """
    engine = node.engine
    by_hand = (user for user in engine.volume_users.of(name) if user in engine.containers)
    if not node.status.in_swarm or any(by_hand):  # for those it is the real one
        return
    status, bindings = await look_at_leader(
        node, "/swarmlet/bindings", seconds=BINDINGS_SECONDS, bytes_max=NEEDED_BYTES_MAX
    )
    rows = [row for row in bindings if name in row["Volumes"]] if status == 200 else []
    own = node.status.node_id
    holders = sorted({row["Hostname"] or row["NodeID"] for row in rows if row["NodeID"]})
    is_abandoned = any(own in row["Abandoned"] for row in rows)
    if any(row["NodeID"] == own for row in rows) or not (holders or is_abandoned):
        return
    where = f"service {rows[0]['Service']} has not started with a new one yet"
    if holders:
        where = f"service {rows[0]['Service']} has it on {', '.join(holders)}: back it up there"
        where += f", or on a manager with --node {holders[0]}"
    if await trio.to_thread.run_sync(engine.volumes.find, name) is None:
        text = f"no such volume on this node: {name}; {where}"
        raise ApiError(404, text, errorcodes.NO_SUCH_VOLUME)
    what = "was abandoned" if is_abandoned else "is not the one in use"
    raise ApiError(
        409, f"this node's copy of volume {name} {what}; {where}. --allow-stale saves this copy"
    )


async def receive_volume(call: Call) -> Answer:
    return await call.request.body.unless_left(lambda: _receive_volume(call))


async def _receive_volume(call: Call) -> Response:
    """Make the volume of a tar. One that holds something is left alone, or gains only `path`."""
    name, engine = call.params["name"], call.node.engine
    sent_before = ""
    if base := call.request.query.text("base"):
        if await trio.to_thread.run_sync(engine.volumes.find, base) is None:
            raise NoSuch("volume", base)
        sent_before = str(engine.volumes.data(base))
    is_new = await trio.to_thread.run_sync(engine.volumes.find, name) is None
    if is_new:
        await engine.create_volume(name, labels={}, options={})
    try:
        async with volume_in_place(engine.volumes, name, f"restore of {name}") as folder:
            advice = "remove it with `swarmlet volume rm`, or restore to another name"
            refusal = f"volume {name} holds files already: {advice}"
            return await receive_into(call, folder, refusal, sent_before)
    except BaseException:
        if is_new:
            with trio.CancelScope(shield=True), suppress(Conflict, NoSuch, FileNotFoundError):
                # If it holds files, another client has taken the name meanwhile.
                if await trio.to_thread.run_sync(is_empty, engine.volumes.data(name)):
                    await engine.remove_volume(name)
        raise


async def describe_contents(call: Call) -> Answer:
    """Tell `volume move` whether the volume is in use, and whether it has changed."""
    record, engine = await _find(call), call.node.engine
    name, data = record.name, engine.volumes.data(record.name)
    if asks_for_copies(record.options):
        raise ApiError(409, f"volume {name} is replicated")
    if record.options.keys() & {"type", "device"}:
        raise ApiError(409, f"volume {name} has a type or a device, so `volume move` refuses it")

    def is_in_use() -> bool:
        return bool(engine.volume_users.keepers(name) or writers_of(call.node.supervisor, data))

    was_in_use, settled = is_in_use(), time.time_ns() - SETTLED_NS
    try:
        contents = await run_long(partial(survey, data, settled))
    except OSError as exc:
        raise ApiError(500, f"volume {name} cannot be read: {exc.strerror}") from exc
    return json_response(
        {
            "Containers": [id_ for id_ in engine.volume_users.of(name) if id_ in engine.containers],
            "InUse": was_in_use or is_in_use(),
            "Fingerprint": contents.fingerprint,
            "Size": contents.size,
            "Settled": settled,
            "SettledSize": contents.settled_size,
            "Devices": contents.devices,
            "Mark": record.move_mark,
        }
    )


async def adopt_copy(call: Call) -> Answer:
    """Give the whole copy that `volume move` has made the name of its volume."""
    name, query, engine = call.params["name"], call.request.query, call.node.engine
    copy = query.text("copy")
    # A replicated volume that has just been renamed gives its old name up in a moment.
    if await _wait_for_record(call.node, name, lambda one: one is None, seconds=LEADER_SECONDS):
        raise ApiError(409, f"volume {name} is a replicated volume")
    async with engine.volumes.turn(copy):
        if engine.volume_users.of(copy) or engine.volumes.users(copy):
            raise ApiError(409, f"volume {copy} is in use")
        try:
            await trio.to_thread.run_sync(engine.volumes.adopt, copy, name, query.text("mark"))
        except BadVolume as exc:
            raise ApiError(409, str(exc)) from exc
    engine.publish("volume", "create", name, {"driver": DRIVER})
    return Response(204)


async def _find(call: Call) -> VolumeRecord:
    name = call.params["name"]
    record = await trio.to_thread.run_sync(call.node.engine.volumes.find, name)
    if record is None:
        raise NoSuch("volume", name)
    return record


async def _needed_by_services(node: LocalNode, volumes: Mapping[str, VolumeRecord]) -> set[str]:
    """Return those of *volumes* that a service refers to. Raises ApiError if that is not known."""
    if not volumes or not node.status.in_swarm:
        return set()
    status, document = await look_at_leader(
        node, "/swarmlet/volumes", seconds=LEADER_SECONDS, bytes_max=NEEDED_BYTES_MAX
    )
    if status != 200:
        if all(record.anonymous for record in volumes.values()):
            return {name for name in volumes if _possible_owners(name)}
        raise ApiError(
            503,
            "nothing was pruned: no leader of this release tells which volumes the swarm's "
            "services need. Try again later, or remove volumes by name with `swarmlet volume rm`",
        )
    named = {name for pattern in document["Patterns"] for name in fnmatch.filter(volumes, pattern)}
    services = set(document["Services"])
    return named | {name for name in volumes if services & _possible_owners(name)}


def _possible_owners(volume: str) -> set[str]:
    """Return the names of the services whose replicas would have an anonymous *volume* so named."""
    prefixes = (volume[:at] for at, letter in enumerate(volume) if letter == ".")
    return {prefix for prefix in prefixes if belongs_to(volume, prefix)}


async def prune_volumes(call: Call) -> Answer:
    """Anonymous ones that no container has; all such with the filter all=true.

    Those with options stay, as with Docker: a container that names one later would get an empty
    directory in the place of, for instance, a server's. So do those that a service refers to.
    """
    filters = parse_filters(call.request.query, ("label", "label!", "all"))
    # Before API 1.42 there was no such filter, and named volumes were pruned, too.
    every = call.request.is_before(1, 42)
    every = every or ("all" in filters and wants_true(filters, "all"))
    await wait_departed(call.node)
    found = await _all_volumes(call.node)
    volumes, used = call.node.engine.volumes, call.node.engine.volume_users.all()
    removed, freed = [], 0
    unused = {
        name: record
        for name, record in found.items()
        if not record.options and (record.anonymous or every) and name not in used
        if may_prune(filters, _labels(record), record.created_at)
    }
    needed = await _needed_by_services(call.node, unused)
    for name in sorted(unused.keys() - needed):
        if await trio.to_thread.run_sync(volumes.damage, name):
            continue  # it may have options, or a label that spares it
        with suppress(Conflict, NoSuch):
            freed += await call.node.engine.remove_volume(name)
            removed.append(name)
    tell_prune(call, "volume", freed)
    return json_response({"VolumesDeleted": removed, "SpaceReclaimed": freed})


ROUTES = (
    Route("GET", "/volumes", list_volumes, Right.NODE, VIEWER),
    Route("POST", "/volumes/create", create_volume, Right.NODE),
    Route("POST", "/volumes/prune", prune_volumes, Right.NODE),
    Route("GET", "/volumes/{name...}", inspect_any, Right.NODE, VIEWER),
    Route("DELETE", "/volumes/{name}", remove_any, Right.NODE),
    Route("GET", "/swarmlet/volumes/{name}/archive", _on_writer(send_volume), Right.NODE),
    Route("PUT", "/swarmlet/volumes/{name}/archive", _on_writer(receive_volume), Right.NODE),
    Route("GET", "/swarmlet/volumes/{name}/contents", describe_contents, Right.NODE),
    Route("POST", "/swarmlet/volumes/{name}/adopt", adopt_copy, Right.NODE),
)
