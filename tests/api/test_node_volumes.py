"""A manager lists and reaches the volumes of other nodes."""

from __future__ import annotations

import io
import json
import tarfile
from dataclasses import replace
from typing import Any
from urllib.parse import quote

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.api.http.router import Router
from swarmlet.cluster.state import Draft
from swarmlet.http.exchange import Answer, ApiError, Body, Peer, Send, Streamed, json_response
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.model import Binding, NodeId, NodeState, Role, binding_id
from tests.api.fake import H1, H2, H3
from tests.api.serving import Api
from tests.lab import eventually

ALL = "/swarmlet/nodes/volumes"


def path_of(node: str, volume: str = "data") -> str:
    return f"/swarmlet/nodes/{node}/volumes/{volume}"


def add(api: Api, node: NodeId, name: str, size: int = 0, **labels: str) -> None:
    volumes = api.fake.nodes[node].engine.volumes
    volumes.create(name, labels=labels, options={})
    (volumes.data(name) / "file").write_bytes(b"x" * size)


def names_on(api: Api, node: NodeId) -> set[str]:
    return set(api.fake.nodes[node].engine.volumes.all())


def use(api: Api, node: NodeId, volume: str) -> None:
    api.fake.nodes[node].engine.volumes.claims["task"] = {volume}


def store(api: Api, row: Any) -> None:
    draft = Draft(api.fake.cluster.state)
    draft.put(row)
    api.fake.cluster.commit(draft)


def bind(api: Api, service: str, volume: str, node: str, **more: Any) -> None:
    id_ = binding_id(service, 1)
    store(
        api, Binding(id=id_, service=service, slot=1, node=NodeId(node), volumes=(volume,), **more)
    )


def mark_down(api: Api, node: NodeId) -> None:
    store(api, replace(api.fake.cluster.state.nodes[node], state=NodeState.DOWN))
    api.fake.unreachable.add(node)


def serve_only(api: Api, node: NodeId, *routes: tuple[str, Any]) -> None:
    table = [Route("GET", path, handler, Right.NODE) for path, handler in routes]
    api.fake.routers[node] = Router(api.fake.nodes[node], table)


async def create(api: Api, name: str, source: str = "", mode: Any = None) -> None:
    mounts = [{"Type": "volume", "Source": source, "Target": "/data"}] if source else []
    spec = {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox", "Mounts": mounts}},
        "Mode": mode or {"Replicated": {"Replicas": 0}},
    }
    assert (await api.call("POST", "/services/create", spec)).status == 201


async def listed(api: Api, *keys: str, query: str = "") -> tuple[list[tuple[Any, ...]], list[str]]:
    found = (await api.call("GET", ALL + query)).json
    rows = [tuple(row[key] for key in ("Node", "Name", *keys)) for row in found["Volumes"]]
    return rows, found["Warnings"]


def archive_of(size: int) -> bytes:
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w") as tar:
        entry = tarfile.TarInfo("file")
        entry.size = size
        tar.addfile(entry, io.BytesIO(b"x" * size))
    return file.getvalue()


async def test_every_volume_is_listed_with_its_size_use_and_services(api: Api) -> None:
    await create(api, "db")
    for node, name, size in ((H1, "old", 1), (H2, "data", 20), (H3, "data", 300), (H3, "left", 0)):
        add(api, node, name, size)
    use(api, H2, "data")
    bind(api, "db", "data", H2, abandoned=(H3,))
    bind(api, "gone", "left", H3)
    index = api.fake.cluster.state.index
    assert await listed(api, "Size", "InUse", "Services", "Status", query="?size=1") == (
        [
            ("h1", "old", 1, False, [], ""),
            ("h2", "data", 20, True, ["db"], ""),
            ("h3", "data", 300, False, [], "abandoned by db"),
            ("h3", "left", 0, False, [], "service gone removed"),
        ],
        [],
    )
    assert (await api.call("GET", ALL, node=H2)).json == (await api.call("GET", ALL)).json
    assert api.fake.cluster.state.index == index
    assert [row["Name"] for row in (await api.call("GET", "/volumes")).json["Volumes"]] == ["old"]


async def test_volumes_of_tasks_without_a_binding_have_their_service(api: Api) -> None:
    await create(api, "agent", "spool-{{ .Node.Hostname }}", {"Global": {}})
    for name in ("agent.global-data-0123abcd", "spool-h2", "spool-h3"):
        add(api, H2, name)
    assert (await listed(api, "Services"))[0] == [
        ("h2", "agent.global-data-0123abcd", ["agent"]),
        ("h2", "spool-h2", ["agent"]),
        ("h2", "spool-h3", []),
    ]


async def test_filters(api: Api) -> None:
    await create(api, "db")
    add(api, H1, "cache", zone="north")
    add(api, H2, "data")
    add(api, H2, "logs")
    use(api, H2, "logs")
    bind(api, "db", "data", H2)
    bind(api, "lost", "away", H3)
    mark_down(api, H3)
    for filters, expected in (
        ({"name": ["^[cd]"]}, "cache data"),
        ({"label": ["zone=north"]}, "cache"),
        ({"node": ["h1", H3]}, "cache away"),
        ({"service": ["db"]}, "data"),
        ({"dangling": ["true"]}, "cache"),
        ({"dangling": ["false"]}, "data logs away"),
        ({"driver": ["nfs"]}, ""),
    ):
        rows, _ = await listed(api, query=f"?filters={quote(json.dumps(filters))}")
        assert [name for _, name in rows] == expected.split(), filters
    for filters, status in (
        ({"node": ["h9"]}, 404),
        ({"x": ["1"]}, 400),
        ({"dangling": ["x"]}, 400),
    ):
        reply = await api.call("GET", f"{ALL}?filters={quote(json.dumps(filters))}")
        assert reply.status == status


async def test_nodes_that_are_down_or_removed_keep_their_bound_volumes(api: Api) -> None:
    await create(api, "db")
    await create(api, "queue")
    bind(api, "db", "data", H3)
    bind(api, "queue", "jobs", "x" * 25, hostname="h9")
    mark_down(api, H3)
    rows, (warning,) = await listed(api, "Size", "InUse", "Services", "Status", query="?size=1")
    assert rows == [
        ("h3", "data", None, None, ["db"], "node down"),
        ("h9", "jobs", None, None, ["queue"], "node removed"),
    ]
    assert warning.startswith("node h3 is down")
    assert (await api.call("DELETE", path_of("h3") + "?force=1")).message.startswith(
        "node h3 is down"
    )


async def test_nodes_that_do_not_answer_are_named(api: Api, autojump_clock: MockClock) -> None:
    await create(api, "db")
    bind(api, "db", "data", H2)
    api.fake.silent.add(H2)
    api.fake.unreachable.add(H3)
    only = quote(json.dumps({"node": ["h2", "h3"]}))
    rows, warnings = await listed(api, "Status", query=f"?filters={only}")
    assert rows == [("h2", "data", "node unreachable")]
    assert [text.partition(";")[0] for text in warnings] == [
        "node h2 did not answer (timed out)",
        "node h3 did not answer (node h3 cannot be reached)",
    ]


async def test_a_slow_measurement_or_a_wrong_answer_spoils_nothing_else(
    api: Api, autojump_clock: MockClock
) -> None:
    async def one_volume(call: Call) -> Answer:
        return json_response({"Volumes": [{"Name": "huge"}]})

    async def never(call: Call) -> Answer:
        await trio.sleep_forever()

    async def nonsense(call: Call) -> Answer:
        return json_response({"Volumes": [7]})

    serve_only(api, H2, ("/volumes", one_volume), ("/system/df", never))
    serve_only(api, H3, ("/volumes", nonsense))
    only = quote(json.dumps({"node": ["h2", "h3"]}))
    rows, (slow, wrong) = await listed(api, "Size", query=f"?size=1&filters={only}")
    assert rows == [("h2", "huge", None)]
    assert slow.startswith("node h2 did not tell the sizes")
    assert wrong.startswith("node h3 did not answer")


@pytest.mark.parametrize(("name", "node"), [("h1", H1), ("h2", H2), ("h3", H3)])
async def test_only_the_named_node_loses_its_volume(api: Api, name: str, node: NodeId) -> None:
    for one in (H1, H2, H3):
        add(api, one, "data")
    shown = (await api.call("GET", path_of(name), node=H2)).json
    assert shown["Mountpoint"] == str(api.fake.nodes[node].engine.volumes.data("data"))
    use(api, node, "data")
    refused = await api.call("DELETE", path_of(name) + "?force=1", node=H2)
    assert (refused.status, "is in use" in refused.message) == (409, True)
    use(api, node, "another")
    assert (await api.call("DELETE", path_of(name), node=H2)).status == 204
    assert (await api.call("DELETE", path_of(name), node=H2)).status == 404
    assert (await api.call("DELETE", path_of(name) + "?force=1", node=H2)).status == 204
    assert (await api.call("DELETE", path_of("h9") + "?force=1", node=H2)).status == 404
    assert {one for one in (H1, H2, H3) if not names_on(api, one)} == {node}


async def test_a_worker_neither_reads_nor_deletes_the_volumes_of_others(api: Api) -> None:
    add(api, H2, "data")
    worker, path = Peer(H3, Role.WORKER), path_of("h2")
    relayed = [("GET", ALL), ("GET", path), ("DELETE", path)]
    relayed += [("GET", f"{path}/archive?pause=1"), ("PUT", f"{path_of('h2', 'new')}/archive")]
    for method, target in relayed:
        at_home = await api.call(method, target, node=H3)
        assert "Run this on a manager: h1" in at_home.message
        assert (await api.call(method, target, node=H1, peer=worker)).status == 403
    direct = [("GET", "/volumes"), ("GET", "/system/df"), ("DELETE", "/volumes/data")]
    direct += [("GET", "/swarmlet/volumes/data/archive"), ("PUT", "/swarmlet/volumes/new/archive")]
    for method, target in direct:
        assert (await api.call(method, target, node=H2, peer=worker)).status == 403
    assert names_on(api, H2) == {"data"}


async def test_an_upload_that_breaks_off_leaves_no_volume(api: Api) -> None:
    pieces = [archive_of(100_000)[:50_000]]

    async def receive() -> bytes:
        if pieces:
            return pieces.pop()
        await eventually(lambda: names_on(api, H3))
        raise EOFError

    upstream = Upstream(api.connect())
    with pytest.raises(EOFError):
        await upstream.request("PUT", f"{path_of('h3')}/archive", body=Body(receive))
    await upstream.aclose()
    await eventually(lambda: not names_on(api, H3))


async def test_a_restore_is_refused_before_its_upload_ends(api: Api) -> None:
    add(api, H3, "data")
    upstream, pieces = Upstream(api.connect()), [archive_of(10)[:512]]

    async def endless() -> bytes:
        if not pieces:
            await trio.sleep_forever()
        return pieces.pop()

    async def send() -> None:
        await upstream.request("PUT", f"{path_of('h3')}/archive", body=Body(endless))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        with trio.fail_after(30):
            assert (await upstream.receive_head()).status == 409
        assert b"`swarmlet volume rm --node h3`" in await upstream.receive()
        nursery.cancel_scope.cancel()


async def test_a_backup_that_breaks_off_does_not_end_as_a_whole_one(api: Api) -> None:
    async def half(call: Call) -> Answer:
        async def produce(send: Send) -> None:
            await send(archive_of(10)[:512])
            raise ApiError(500, "the disk has failed")

        return Streamed(200, produce)

    serve_only(api, H2, ("/swarmlet/volumes/data/archive", half))
    with pytest.raises(Broken):
        await api.call("GET", f"{path_of('h2')}/archive?pause=1")
