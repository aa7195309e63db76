"""/containers: the containers of this node, and what they wrote."""

from __future__ import annotations

import os
import re
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import cache, partial
from typing import Any

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers.logagents import LineTimes, chunks_for
from swarmlet.api.containers.lookup import containers_in_turns, find_container
from swarmlet.api.containers.remote import on_any_node
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import (
    Filters,
    check_values,
    matches_exactly,
    matches_labels,
    parse_filters,
    wants_true,
    with_pattern,
)
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.engine.errors import NoSuch
from swarmlet.engine.networks.ports import parse_exposed
from swarmlet.engine.records import BUILT_IN_IDS
from swarmlet.engine.taskids import (
    TASK_ID,
    attempt_of,
    is_by_key,
    sidecar_of,
    task_of,
    undotted,
    with_key,
)
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Send,
    Streamed,
    Upgraded,
    json_list_response,
    json_response,
)
from swarmlet.images.catalog import ImageRecord
from swarmlet.images.errors import ImageError
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.manager.errors import NotFound
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.rootfs import Place, upper_of
from swarmlet.runtime.state import ContainerState
from swarmlet.util.numerals import SHORT_ID, is_number
lazy from swarmlet.api.containers.logbundle import BundledLogs
lazy from swarmlet.api.containers.logoptions import (
    LogOptions,
    parse_log_options,
    write_entries,
    write_runs,
)
lazy from swarmlet.api.containers.logsearch import search
lazy from swarmlet.api.convert.containers import (
    Around,
    health_of,
    on_main_network,
    write_container,
    write_row,
)
lazy from swarmlet.api.convert.images import write_used_manifest
lazy from swarmlet.docker.multiplexing import content_type
lazy from swarmlet.engine.lookup import Found
lazy from swarmlet.runtime.logs.follow import LogCut

FILTERS = (
    "ancestor",
    "annotation",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",  # means something on Windows only
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
)
#: The whole id of a task (manager/changes.py).
TASK = re.compile("[0-9a-z]{25}")
STATUSES = ("created", "restarting", "running", "removing", "paused", "exited", "dead")
#: What a value of a filter must be; of all others any text will do.
VALUES = {
    "status": "|".join(STATUSES),
    "exited": r"-?\d{1,9}",
    "health": "starting|healthy|unhealthy|none",
    "is-task": "true|false|0|1",
    "publish": r"\d{1,5}(-\d{1,5})?(/(tcp|udp|sctp))?",
    "expose": r"\d{1,5}(-\d{1,5})?(/(tcp|udp|sctp))?",
}


async def list_containers(call: Call) -> Answer:
    query = call.request.query
    filters = parse_filters(query, FILTERS)
    check_values(filters, VALUES)
    limit = query.number("limit", 0)
    # Docker needs --all beside "exited", too, and else lists nothing.
    wants_all = query.flag("all") or limit > 0 or bool({"status", "exited"} & set(filters))
    node = call.node
    edges, ancestors = _Edges(node, filters), _Ancestors(node, filters)
    containers = [
        found
        for found in await containers_in_turns(node, stopped=wants_all)
        if edges.include(found) and ancestors.include(found) and _matches(node, found, filters)
    ]
    listed = listed_ids(call) if wants_all else {}
    if "id" in filters:
        keyed = node.engine.lookup.keyed_ids() if wants_all else {}
        # As with Docker an empty id is nobody's: `rm -f $(ps -qf id=$UNSET)` must not take all.
        ids = tuple(form for one in filter(None, filters["id"]) for form in (one, undotted(one)))
        containers = [
            c for c in containers if c.id.startswith(ids) or keyed.get(c.id, "").startswith(ids)
        ]
    containers = with_pattern(filters, "name", containers, lambda one: (one.name, f"/{one.name}"))
    around = around_of(node)
    shown = containers[:limit] if limit > 0 else containers
    sizes = await sizes_of(node, shown) if query.flag("size") else {}
    aliases = _link_names(node)
    return await json_list_response(
        write_row(found, around, aliases.get(found.name, ()))
        | sizes.get(found.id, {})
        | {"Id": listed.get(found.id, found.id)}
        for found in shown
    )


def listed_ids(call: Call, beside: str = "") -> dict[str, str]:
    """keyed_ids() for a client that cuts ids short, as only command lines do; else none."""
    cuts_ids = call.request.is_of_docker_cli or call.request.query.flag("shortids")
    return call.node.engine.lookup.keyed_ids(beside) if cuts_ids else {}


def _link_names(node: LocalNode) -> dict[str, list[str]]:
    """Return `/web/db` and the like by the names of the containers that such links lead to."""
    names: dict[str, list[str]] = {}
    for container in node.engine.containers.values():
        for link in container.record.config.links:
            target, _, alias = link.partition(":")
            names.setdefault(target, []).append(f"/{container.name}/{alias}")
    return names


async def sizes_of(node: LocalNode, containers: list[Found]) -> dict[str, dict[str, int]]:
    """SizeRw and SizeRootFs by the containers' ids, and InodesRw, which Docker has not."""
    sizes = await node.engine.sizes_of([one.container for one in containers])
    return {
        one.id: {"SizeRw": own, "SizeRootFs": own + image, "InodesRw": inodes}
        for one, (own, image, inodes) in zip(containers, sizes, strict=True)
    }


async def inspect_container(call: Call) -> Answer:
    found = find_container(call.node, reference := call.params["id"])
    document = await write_found(call, found)
    # Tools store the answer by its short id, where it would displace the task's latest container.
    if is_by_key(reference, found.id):
        document["Id"] = with_key(found.id)
    return json_response(document)


async def inspect_as_docker(call: Call) -> Answer:
    """*inspect_container*, but a task's whole id is the task's alone for Docker's command line.

    For `docker inspect ID` it looks for a container first, and for a task after that. Whoever else
    asks for a container means one.
    """
    reference = call.params["id"]
    if "/" in (name := reference.removeprefix("/")):  # web/db, as `ps` shows a link
        for target, names in _link_names(call.node).items():
            if f"/{name}" in names:
                return await inspect_container(replace(call, params={"id": target}))
    tries_each_kind = call.request.is_of_docker_cli
    if tries_each_kind and TASK.fullmatch(reference):
        with suppress(NoSuch):
            if task_of(find_container(call.node, reference).id) != reference:
                return await INSPECT(call)
        raise NoSuch("container", reference)
    return await INSPECT(call)


INSPECT = on_any_node(inspect_container)


async def write_found(call: Call, found: Found) -> dict[str, Any]:
    node = call.node
    log_path = node.engine.log_path(found.record)
    layers, work = _layers_of(found, os.path.dirname(log_path))
    document = write_container(
        found,
        around_of(node),
        log_path=log_path,
        layers=layers,
        work=work,
        execs=call.execs.of_container(found.id),
    )
    main = on_main_network(found.config)
    if main and main.asked_mac:  # Docker dropped it with API 1.52; Ansible compares it there, too
        document["Config"]["MacAddress"] = main.asked_mac
    # Not before its first start: Compose 1 would take it for connected with all its settings.
    if found.record.started_at and call.request.is_before(1, 45):
        own = found.id[:SHORT_ID], document["Config"]["Hostname"]
        for endpoint in document["NetworkSettings"]["Networks"].values():
            if endpoint["DNSNames"]:
                endpoint["Aliases"] = list(dict.fromkeys((*(endpoint["Aliases"] or ()), *own)))
    if call.request.query.flag("size"):
        document |= (await sizes_of(node, [found]))[found.id]
    return document


def _layers_of(found: Found, folder: str) -> tuple[tuple[str, ...], str]:
    """Its layers, the writable one first, and overlayfs' work directory in the run's *folder*."""
    if found.state is None:
        return (), ""
    spec = found.state.spec
    upper, work = upper_of(spec, Place(found.id, folder, ""))
    if not found.runs and not os.path.isdir(upper):  # an ended task may keep only its log
        return (), ""
    return (upper, *reversed(spec.root.layers)), work


def around_of(node: LocalNode) -> Around:
    local = node.engine
    return Around(
        networks=local.networks.table,
        gateway=local.gateway,
        volumes=str(local.volumes.folder),
        now=time.time(),
        image_of=cache(partial(_image_of, node.images)),
        ids_of=cache(partial(_ids_of, node.images)),
        manifest_of=cache(partial(_manifest_of, node.images)),
    )


def _manifest_of(images: ImageStore, digest: str) -> dict[str, Any] | None:
    try:
        return write_used_manifest(images.find(Digest(digest)))
    except ImageError:
        return None


def _image_of(images: ImageStore, name: str) -> str:
    try:
        return images.resolve(name).digest
    except ImageError:
        return ""


def _ids_of(images: ImageStore, name: str) -> set[str]:
    try:
        image = images.resolve(name)
    except ImageError:
        return set()
    return {one.id for one in (image, *image.variants)}


async def container_logs(call: Call) -> Answer:
    found = find_container(call.node, call.params["id"])
    options = parse_log_options(call.request.query)
    times = LineTimes(call.request, options)
    read = times.to_read
    asked = {**_asked(read), "timed": read.timestamps, "piece_bytes": read.piece_bytes}
    log = await call.node.engine.logs(found.container, whole=True, **asked)
    details = found.state.spec.log.attributes if found.state is not None else {}
    log = times.of(log, details)
    return _stream_logs(call, [log], times.to_write, details, terminal=found.config.tty)


async def bundled_logs(call: Call) -> Answer:
    """What a manager asks of a node: the logs of many tasks on one stream."""
    return Upgraded(BundledLogs(call.request, partial(read_task, call.node)).serve)


async def read_task(node: LocalNode, id_: str, options: LogOptions) -> AsyncGenerator[bytes]:
    """Yield the logs of all lives of a task here in runs. Raises NotFound, RuntimeFailure."""
    states = containers_of_task(node, id_, options.container or "")
    if not states:
        raise NotFound("container of task", id_)
    details = states[-1].spec.log.attributes
    opened = partial(open_logs, node, states)
    for log in await opened(options) if options.grep is None else [search(opened, options)]:
        async with aclosing(log) as pieces:
            async for piece in pieces:
                yield _emptied(write_runs, options, piece, details)


def _emptied(
    write: Callable[..., bytes],
    options: LogOptions,
    piece: list[Entries],
    details: Mapping[str, str],
) -> bytes:
    """Write *piece*, and empty it: hundreds of logs wait with one, and its lines take more room."""
    text = write(options, piece, details)
    piece.clear()
    return text


def containers_of_task(node: LocalNode, id_: str, name: str = "") -> list[ContainerState]:
    """All that a task has had on this node and that are not removed yet, oldest first.

    *id_* is the task's, or that of one of them, which alone is meant then. *name* is that of a
    sidecar; "" means the task's own containers.
    """
    # The id of each holds that of its task, which is quicker to see than its annotations.
    found = [state for key, state in node.supervisor.containers.items() if id_ in key]
    own = [s for s in found if id_ == s.spec.annotations.get(TASK_ID) and sidecar_of(s.id) == name]
    states = own or [s for s in found if id_ == s.id]
    return sorted(states, key=lambda state: (attempt_of(state.id), state.created_at))


def _stream_logs(
    call: Call,
    logs: list[AsyncGenerator[list[Entries]]],
    options: LogOptions,
    details: Mapping[str, str],
    *,
    terminal: bool,
) -> Answer:
    write = partial(write_entries, terminal=terminal)

    async def produce(send: Send) -> None:
        try:
            for log in logs:
                async with aclosing(log) as pieces:
                    async for piece in pieces:
                        await send(_emptied(write, options, piece, details))
        except LogCut as exc:
            raise ApiError(410, str(exc)) from None  # breaks the answer off

    type_ = content_type(call.request.version, terminal=terminal)
    split = chunks_for(call.request, terminal=terminal)
    return Streamed(200, produce, (("Content-Type", type_),), split=split)


async def open_logs(
    node: LocalNode, states: list[ContainerState], options: LogOptions
) -> list[AsyncGenerator[list[Entries]]]:
    """The logs of one container after the other; the last is followed. Raises RuntimeFailure.

    The last so many lines are those of all together.
    """
    logs: list[AsyncGenerator[list[Entries]]] = []
    left = options.tail
    # A client that follows asks again and again for what is new.
    *earlier, last = states
    states = [s for s in earlier if s.exit and s.exit.finished_at >= options.since] + [last]
    for state in reversed(states):
        follow = options.follow and state is states[-1]
        asked = {
            **_asked(options),
            "follow": follow,
            "tail": left,
        }
        logs.insert(
            0, node.supervisor.log_pieces(state.id, **asked, piece_bytes=options.piece_bytes)
        )
        if left is not None and state is not states[0]:
            async with aclosing(node.supervisor.log_pieces(state.id, tail=left)) as pieces:
                async for piece in pieces:
                    left -= sum(len(lines) for _, _, lines in piece)
            if left <= 0:
                break
    return logs


def _asked(options: LogOptions) -> dict[str, Any]:
    return {
        "follow": options.follow,
        "tail": options.tail,
        "since": options.since_time,
        "until": options.until_time,
        "stdout": options.stdout,
        "stderr": options.stderr,
    }


def container_counts(node: LocalNode) -> dict[str, Any]:
    """Docker's counts of `info`."""
    states = list(map(str, node.engine.lookup.phases()))
    running, paused = states.count("running"), states.count("paused")
    return {
        "Containers": len(states),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": len(states) - running - paused,
    }


class _Edges:
    """The filters before= and since=: containers made before or after another one."""

    def __init__(self, node: LocalNode, filters: Filters) -> None:
        self._before = [find_container(node, name) for name in filters.get("before", ())]
        self._since = [find_container(node, name) for name in filters.get("since", ())]

    def include(self, found: Found) -> bool:
        return all(found.created_at < edge.created_at for edge in self._before) and all(
            found.created_at > edge.created_at for edge in self._since
        )


class _Ancestors:
    """The filter ancestor=: containers of an image, or of one that was made from it."""

    def __init__(self, node: LocalNode, filters: Filters) -> None:
        self._images = node.images
        self._are_asked = "ancestor" in filters
        named = filter(None, map(self._find, filters.get("ancestor", ())))
        self._wanted = [one for image in named for one in (image, *image.variants)]

    def include(self, found: Found) -> bool:
        if not self._are_asked:
            return True
        image = self._find(found.record.image)
        return image is not None and any(
            image.id == wanted.id or _is_made_from(image, wanted) for wanted in self._wanted
        )

    def _find(self, text: str) -> ImageRecord | None:
        """None if the image is not here: then no container has it either."""
        with suppress(ImageError):
            return self._images.resolve(text)
        return None


def _is_made_from(image: ImageRecord, base: ImageRecord) -> bool:
    if image.chain != base.chain:
        # A chain id stands for its layer and for all below.
        return bool(base.chain) and base.chain[-1] in image.chain
    steps, first = image.config.history, base.config.history
    return 0 < len(first) < len(steps) and steps[: len(first)] == first


def _matches(node: LocalNode, found: Found, filters: Filters) -> bool:
    if "exited" in filters and (
        found.status != "exited"
        or found.record.ended is None
        or found.record.ended.code not in map(int, filters["exited"])
    ):
        return False
    if "network" in filters and not _is_on(node, found, filters["network"]):
        return False
    if "volume" in filters and not set(_places(found)) & set(filters["volume"]):
        return False
    for name, published in (("publish", True), ("expose", False)):
        if name in filters and not _has_one_of(_ports(found, published), filters[name]):
            return False
    return (
        matches_exactly(filters, "status", found.status)
        and matches_exactly(filters, "health", health_of(found))
        and matches_labels(filters, "label", found.config.labels)
        and matches_labels(filters, "annotation", found.config.annotations)
        and ("is-task" not in filters or wants_true(filters, "is-task") is bool(found.record.task))
    )


def _is_on(node: LocalNode, found: Found, networks: tuple[str, ...]) -> bool:
    """*networks* are names, or the beginnings of ids."""
    return any(
        BUILT_IN_IDS.get(one.network, one.network).startswith(networks)
        or one.name in networks
        or node.engine.networks.name_of(one.network) in networks
        for one in found.config.attachments
    )


def _places(found: Found) -> list[str]:
    """Names of volumes, and where things are mounted."""
    return [text for point in found.config.mounts for text in (point.source, point.target) if text]


def _ports(found: Found, published: bool) -> list[str]:
    if published:
        return [f"{port.port}/{port.protocol}" for port in found.record.ports]
    return [*found.config.exposed]


def _has_one_of(ports: list[str], wanted: tuple[str, ...]) -> bool:
    """*wanted* are ports or ranges. Raises ApiError."""
    try:
        ranges = [parse_exposed(text) for text in wanted]
    except ValueError as exc:
        raise ApiError(400, f"invalid filter: {exc}") from None
    return any(
        protocol == kind and is_number(number) and int(number) in numbers
        for number, _, protocol in (port.partition("/") for port in ports)
        for numbers, kind in ranges
    )


ROUTES = (
    Route("GET", "/containers/json", list_containers, Right.NODE, VIEWER),
    Route("GET", "/containers/{id...}/json", inspect_as_docker, Right.NODE, VIEWER),
    Route("GET", "/containers/{id}/logs", on_any_node(container_logs), Right.NODE, VIEWER),
    Route("GET", "/swarmlet/logs", bundled_logs, Right.NODE),
)
