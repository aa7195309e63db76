"""One archive for a bug report: what the swarm and each of its nodes say, without secrets.

Documents are redacted as for a viewer, and lose the values of users' labels. Logs and error texts
are free text, so the swarm's secrets are also looked for in all files by their values. A part that
cannot be had leaves a file with the reason, since a report is made when something is broken.
"""

from __future__ import annotations

import io
import json
import re
import tarfile
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any

import trio

from swarmlet.api.cluster.redaction import MASK, redact_json
from swarmlet.api.http.call import Call
from swarmlet.api.monitoring.conditions import node_names
from swarmlet.api.nodes.relay import PATH, SELF
from swarmlet.cluster.state import ClusterState
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Query,
    Send,
    Streamed,
    Upgraded,
    gathered,
    json_response,
)
from swarmlet.model import Table

OF_SWARM = {
    "status.json": "/swarmlet/status",
    "swarm.json": "/swarmlet/cluster",
    "nodes.json": "/nodes",
    "services.json": "/services",
    "tasks.json": "/tasks",
    "networks.json": "/networks",
    "replicated-volumes.json": "/swarmlet/replicated-volumes",
    "history.json": "/swarmlet/history",
}
OF_NODE = {
    "daemon.log": f"{PATH}/{SELF}/logs?tail=5000",
    "kernel.log": f"{PATH}/{SELF}/logs?tail=1000&kernel=1",
    "doctor.json": f"{PATH}/{SELF}/doctor",
    "version.json": "/version",
    "info.json": "/info",
    "members.json": "/swarmlet/members",
    "containers.json": "/containers/json?all=1",
    "images.json": "/images/json",
}
NODES_AT_ONCE, PART_SECONDS, PART_BYTES_MAX = 4, 45.0, 16 << 20
#: A shorter value would be found in words and numbers that have nothing to do with it.
SECRET_CHARACTERS = range(6, 4096)
_SECRET_NAME = re.compile(r"pass|secret|token|key|credential", re.IGNORECASE)
#: Our tokens and keys, the user and password of a URL, and what follows `password=`.
_SECRET_TEXT = re.compile(
    r'\bSW[LUI][A-Z0-9]+-[\w-]{16,}|(?<=://)[^/"\\\s]{1,2048}(?=@)'
    r'|(?i:(?<=password=)|(?<=passwd=)|(?<=secret=)|(?<=token=))[^&,"\\\s]+'
)
_OWN_LABELS = "com.docker.", "org.opencontainers."


async def _get(call: Call, target: str, seconds: float = PART_SECONDS) -> bytes:
    """Raises ApiError."""
    path, _, query = target.partition("?")
    request = replace(call.request, target=target, path=path, query=Query(query), headers={})
    with trio.move_on_after(seconds):
        answer = await call.respond(replace(request, version=(0, 0), body=Body.of(b"")))
        assert not isinstance(answer, Upgraded)
        whole = await gathered(answer, PART_BYTES_MAX)
        if whole.status >= 400:
            raise ApiError(whole.status, json.loads(whole.body)["message"])
        return whole.body
    raise ApiError(504, f"no answer within {seconds:g} seconds")


async def _collect(call: Call, targets: Mapping[str, str]) -> dict[str, str]:
    files: dict[str, str] = {}

    async def add(name: str, target: str) -> None:
        try:
            data = await _get(call, target)
        except ApiError as exc:
            files[f"{name}.error"] = f"{exc}\n"
        else:
            read = _redacted if name.endswith(".json") else lambda it: it.decode(errors="replace")
            files[name] = await trio.to_thread.run_sync(read, data)

    async with trio.open_nursery() as nursery:
        for name, target in targets.items():
            nursery.start_soon(add, name, target)
    return files


def _redacted(data: bytes) -> str:
    def without_labels(members: dict[str, Any]) -> dict[str, Any]:
        if isinstance(labels := members.get("Labels"), dict):
            members["Labels"] = {
                k: v if k.startswith(_OWN_LABELS) else MASK for k, v in labels.items()
            }
        if "Differences" in members:  # of the history, where labels are among the values
            members["Differences"] = [one["Field"] for one in members["Differences"]]
        return members

    return json.dumps(json.loads(redact_json(data), object_hook=without_labels), indent=1) + "\n"


def secrets_in(state: ClusterState) -> Iterator[str]:
    """Each line of each secret, and the variables of services that are named like one."""
    for secret in state.rows(Table.SECRET).values():
        yield from map(str.strip, secret.data.decode(errors="replace").splitlines())
    for service in state.services.values():
        for spec in filter(None, (service.spec, service.previous_spec)):
            pairs = (entry.partition("=") for one in spec.task.containers for entry in one.env)
            yield from (value for name, _, value in pairs if _SECRET_NAME.search(name))


def pack(files: Mapping[str, str], secrets: Collection[str]) -> bytes:
    """Return *files* as a compressed tar archive, without *secrets* and what looks like one."""
    usable = {text for text in secrets if len(text) in SECRET_CHARACTERS}
    forms = sorted(usable | {json.dumps(text)[1:-1] for text in usable}, key=len, reverse=True)
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w:gz", compresslevel=6) as archive:
        for name, text in sorted(files.items()):
            for form in forms:
                text = text.replace(form, MASK)
            data = _SECRET_TEXT.sub(MASK, text).encode(errors="replace")
            member = tarfile.TarInfo(f"swarmlet-report/{name}")
            member.size, member.mtime = len(data), int(time.time())
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


async def of_node(call: Call) -> Answer:
    is_manager = call.node.own_view is not None
    raft = {"raft.json": "/swarmlet/raft"} if is_manager else {}
    return json_response(await _collect(call, OF_NODE | raft))


async def of_swarm(call: Call) -> Answer:
    """A worker, and a host that is in no swarm, report only of themselves."""
    view, files, turns = call.node.own_view, dict[str, str](), trio.CapacityLimiter(NODES_AT_ONCE)
    names = {SELF: call.node.status.name} if view is None else node_names(view)

    async def add_node(id_: str, name: str) -> None:
        folder = "nodes/" + re.sub(r"[^\w.-]|^\.", "_", name)
        async with turns:
            try:
                parts = json.loads(await _get(call, f"{PATH}/{id_}/report", 2 * PART_SECONDS))
                # A node does not choose where its files are unpacked.
                files.update({f"{folder}/{key.replace('/', '_')}": parts[key] for key in parts})
            except ApiError as exc:
                files[f"{folder}.error"] = f"{exc}\n"

    async def produce(send: Send) -> None:
        async with trio.open_nursery() as nursery:
            for id_, name in names.items():
                nursery.start_soon(add_node, id_, name)
            wanted = OF_SWARM if view else {"status.json": OF_SWARM["status.json"]}
            files.update(await _collect(call, wanted))
        secrets = set(secrets_in(view.state)) if view else ()
        await send(await trio.to_thread.run_sync(pack, files, secrets))

    return Streamed(200, produce, (("Content-Type", "application/gzip"),))
