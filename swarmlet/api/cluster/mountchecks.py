"""Whether the nodes have what a service mounts, asked before any of its tasks is stopped.

A node that does not answer in time is not a reason to refuse anything.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import trio

from swarmlet.api.convert.node import node_name
from swarmlet.api.host.mountsources import PATH, look_for_sources
from swarmlet.api.http.call import Call
from swarmlet.docker.wellknown import is_docker_socket
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.upstream import CALL_ROUND_TRIPS, Broken, fetch
from swarmlet.images.errors import ImageError
from swarmlet.images.reference import Digest
from swarmlet.manager import volumerequests
from swarmlet.manager.constraints import may_keep
from swarmlet.manager.errors import BadRequest, ControlError, Unavailable
from swarmlet.manager.replication import Mounts, by_name
from swarmlet.manager.view import is_wanted
from swarmlet.manager.volumeplacement import nodes_text
from swarmlet.model import (
    NAMESPACE,
    Mount,
    MountType,
    NodeId,
    Replicated,
    Service,
    ServiceId,
    ServiceSpec,
    TaskState,
)
from swarmlet.model.identifiers import digest_in
from swarmlet.model.replicatedvolumes import asks_for_copies, named_mounts
from swarmlet.util.records import dataclass

#: Seconds that a node has for its answer, besides the time on the wire.
ANSWER_SECONDS = 3.0
ASKED_AT_ONCE = 64
ANSWER_BYTES_MAX = 1 << 20


@dataclass(frozen=True, slots=True)
class Volume:
    labels: Mapping[str, str]
    options: Mapping[str, str]
    is_empty: bool


@dataclass(frozen=True, slots=True)
class Sources:
    """A node's answer: the paths that it lacks, and the volumes that it has."""

    missing: Set[str]
    late: Set[str]  # on a disk of /etc/fstab that is not mounted
    volumes: Mapping[str, Volume]
    has_files: Mapping[str, bool]  # of the volumes and paths that hold data of that node


async def check_mounts(call: Call, spec: ServiceSpec, current: Service | None) -> list[str]:
    """Return warnings about the mounts of *spec*, which replaces that of *current*.

    Raises BadRequest if its tasks could not start where they have to.
    """
    paths = sorted({one.source for one in _mounts(spec, MountType.BIND) if _must_exist(one)})
    volumes = _with_options(spec, current)
    if not (paths or volumes) or spec.mode == Replicated(0):
        return []
    view = call.view
    nodes = [node.id for node in view.state.nodes.values() if may_keep(spec.task, node)]
    answers = await ask_nodes(call, nodes, paths, list(volumes))
    for name, options in volumes.items():
        if others := [
            id_ for id_, one in answers.items() if _differs(one.volumes.get(name), options)
        ]:
            raise BadRequest(
                f"volume {name} exists on {nodes_text(view, others)} with other options, and a "
                "volume cannot be changed; give the new one another name, or remove the service "
                "and the volume first"
            )
    in_use = {
        task.node
        for task in (view.state.tasks.values() if current else ())
        if current and task.service == current.id and is_wanted(task)
        if view.status_of(task).state is TaskState.RUNNING
    }
    warnings = []
    for path in paths:
        if not (lacking := [id_ for id_, one in answers.items() if path in one.missing | one.late]):
            continue
        text = (
            f"bind source path does not exist: {path} is missing on {nodes_text(view, lacking)}; "
            "mount its disk or create it there, or keep the service to other nodes with a "
            "constraint"
        )
        # A task waits for a disk of /etc/fstab, which is only wrong where one runs now.
        may_come = any(path in one.late for one in answers.values())
        if in_use.intersection(lacking) or (len(lacking) == len(nodes) and not may_come):
            raise BadRequest(text)
        warnings.append(text)
    return warnings


async def check_replicated(call: Call, spec: ServiceSpec, warnings: list[str]) -> dict[str, Mount]:
    """Return the volumes that the swarm's default creates for *spec*, and add to *warnings*.

    Raises Conflicting if *spec* asks for copies of a volume that exists as a plain one.
    """
    state, service = call.view.state, Service(id=ServiceId(""), spec=spec)
    asked = (one for one in named_mounts(spec.task) if asks_for_copies(one.driver_options))
    mounts = [*volumerequests.mounts_by_default(state, spec), *asked]
    new = {name: one for one in mounts for name in volumerequests.names_asked(service, one)}
    for name in by_name(state) if new else ():
        new.pop(name, None)
    if not new:
        return {}
    holders, silent = await plain_holders(call, list(new))
    for name, node in holders.items():
        if new[name].driver_options:
            raise volumerequests.name_taken(name, node)
        warnings.append(
            f"volume {name} exists on node {node} and is not replicated; `swarmlet volume update "
            "--copies` converts it"
        )
    plain = {new[name].source for name in holders}
    found = {n: one for n, one in new.items() if not one.driver_options and one.source not in plain}
    if found and silent:
        raise Unavailable(
            f"{nodes_text(call.view, silent)} did not say whether it has a volume {min(found)}, "
            "which would be replaced by a replicated one; try again in a moment"
        )
    return found


async def plain_holders(call: Call, names: list[str]) -> tuple[dict[str, str], list[NodeId]]:
    """Return those *names* that are plain volumes, each with a node; and the nodes that are silent.

    Of nodes that are down, only the volumes of services are known.
    """
    view = call.view
    answers = await ask_nodes(call, view.state.nodes, [], names)
    holders = {name: node for name, node in Mounts(view).plain.items() if name in names}
    for id_, answer in answers.items():
        holders |= dict.fromkeys(answer.volumes, node_name(view.state.nodes[id_], id_))
    return holders, [id_ for id_ in view.state.nodes if view.is_up(id_) and id_ not in answers]


def _mounts(spec: ServiceSpec, kind: MountType) -> Iterator[Mount]:
    """Those of *kind* whose source is the same for every task."""
    for container in spec.task.containers:
        for mount in container.mounts:
            texts = mount.source, *mount.driver_options.values()
            if mount.type is kind and mount.source and not any("{{" in text for text in texts):
                yield mount


def _must_exist(bind: Mount) -> bool:
    return not bind.make_source and not is_docker_socket(bind.source)


def _with_options(spec: ServiceSpec, current: Service | None) -> dict[str, Mapping[str, str]]:
    """The volumes that *spec* gives options to, and those whose options its stack takes away."""
    before = _mounts(current.spec, MountType.VOLUME) if current else ()
    had = {mount.source for mount in before if mount.driver_options}
    mounts = list(_mounts(spec, MountType.VOLUME))
    plain = (one for one in mounts if one.source in had and NAMESPACE in one.labels)
    given = (one for one in mounts if one.driver_options)
    found = {one.source: one.driver_options for one in (*plain, *given)}
    return {name: options for name, options in found.items() if not asks_for_copies(options)}


def _differs(volume: Volume | None, options: Mapping[str, str]) -> bool:
    """A node gives options to a plain volume while it is empty."""
    return volume is not None and not volume.is_empty and dict(options) != volume.options


async def ask_nodes(
    call: Call, nodes: Iterable[NodeId], paths: list[str], volumes: list[str]
) -> dict[NodeId, Sources]:
    """Return the answers of those *nodes* that give one."""
    answers: dict[NodeId, Sources] = {}
    turns, view = trio.CapacityLimiter(ASKED_AT_ONCE), call.view

    async def ask(node: NodeId) -> None:
        async with turns:
            seconds = ANSWER_SECONDS + CALL_ROUND_TRIPS * call.node.round_trip(node)
            with trio.move_on_after(seconds), suppress(ControlError, SpecError, OSError, Broken):
                answers[node] = _read_sources(Fields(await _ask_node(call, node, paths, volumes)))

    async with trio.open_nursery() as nursery:
        for node in filter(view.is_up, nodes):
            nursery.start_soon(ask, node)
    return answers


async def _ask_node(call: Call, node: NodeId, paths: list[str], volumes: list[str]) -> Any:
    """Raises ControlError, OSError, Broken."""
    if node == call.node.status.node_id:
        return await look_for_sources(call.node, paths, volumes)
    asked = quote(json.dumps({"Paths": paths, "Volumes": volumes}), safe="")
    return await _get(call, node, f"{PATH}?asked={asked}")


async def _get(call: Call, node: NodeId, target: str) -> Any:
    """Return None for what *node* does not have. Raises ControlError, OSError, Broken."""
    stream = await call.node.dial_api(node, looks=True)
    status, document = await fetch(stream, target, bytes_max=ANSWER_BYTES_MAX)
    if status not in (200, 404):
        raise Broken(f"node {node} answered with status {status}")
    return document if status == 200 else None


async def declared_volumes(call: Call, node: NodeId, image: str) -> list[str]:
    """Return the paths that *image*, which is pinned, declares with VOLUME, if *node* can tell."""
    digest = Digest(digest_in(image))
    seconds = ANSWER_SECONDS + CALL_ROUND_TRIPS * call.node.round_trip(node)
    with (
        trio.move_on_after(seconds),
        suppress(ControlError, SpecError, OSError, Broken, ImageError),
    ):
        if digest and node == call.node.status.node_id:
            return list(call.node.images.config(digest).volumes)
        if digest and (document := await _get(call, node, f"/images/{digest}/json")):
            declared = Fields(document).within("Config").take("Volumes")
            return list(declared) if isinstance(declared, dict) else []
    return []


def _read_sources(answer: Fields) -> Sources:
    """Raises SpecError."""
    volumes = {}
    listed = answer.take("Volumes")
    for name, row in listed.items() if isinstance(listed, dict) else ():
        one = Fields(row)
        volumes[name] = Volume(one.text_map("Labels"), one.text_map("Options"), one.flag("IsEmpty"))
    told = answer.take("HasFiles")
    if not isinstance(told, dict):  # a node of 1.0.0
        told = {name: not volume.is_empty for name, volume in volumes.items()}
    has_files = {name: value is True for name, value in told.items()}
    return Sources(set(answer.texts("Missing")), set(answer.texts("Late")), volumes, has_files)
