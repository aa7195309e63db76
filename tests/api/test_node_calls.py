"""What a node answers for itself: system, swarm, images, containers; and the hand-over."""

from __future__ import annotations

import dataclasses
import io
import json
import tarfile
from email.utils import parsedate_to_datetime
from functools import partial
from math import inf
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.lowlevel
from trio.testing import MockClock, wait_all_tasks_blocked

from swarmlet.api.backend import NO_NODE
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.engine.records import PublishedPort
from swarmlet.http.exchange import Peer
from swarmlet.http.upstream import Upstream
from swarmlet.manager.errors import Unclear
from swarmlet.model import Role, Table
from tests.api.fake import H1, H2, H3
from tests.api.serving import Api
from tests.api.test_services import SPEC
from tests.images.making import make_image, oci_archive
from tests.lab import eventually


def rootfs() -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        entry = tarfile.TarInfo("bin")
        entry.type = tarfile.DIRTYPE
        entry.mode = 0o755
        tar.addfile(entry)
    return buffer.getvalue()


async def test_versions_outside_the_range_are_refused_in_dockers_words(api: Api) -> None:
    for version in ("1.24", "1.41", "1.50", "1.57"):
        reply = await api.call("GET", f"/v{version}/version")
        assert (reply.json["ApiVersion"], reply.json["MinAPIVersion"]) == ("1.57", "1.24")
    reply = await api.call("GET", "/v1.58/version")
    assert reply.message.startswith("client version 1.58 is too new. Maximum supported")
    reply = await api.call("GET", "/v1.23/version")
    assert reply.message.startswith("client version 1.23 is too old. Minimum supported")


async def test_ping_tells_versions_and_the_swarm(api: Api) -> None:
    for method, body in (("GET", b"OK"), ("HEAD", b"")):
        reply = await api.call(method, "/_ping", node=H3)
        assert (reply.status, reply.text) == (200, body)
        assert reply.headers["api-version"] == "1.57"
        assert parsedate_to_datetime(reply.headers["date"]).tzname() == "UTC"
        assert (reply.headers["swarm"], reply.headers["pragma"]) == ("active/worker", "no-cache")


async def test_unknown_paths_and_methods(api: Api) -> None:
    assert (await api.call("GET", "/nothing")).status == 404
    assert (await api.call("POST", "/containers/web/nothing")).status == 404
    reply = await api.call("PATCH", "/services")
    assert (reply.status, reply.message) == (405, "PATCH is not a method of /services")
    reply = await api.call("POST", "/grpc", {})
    assert reply.status == 400
    assert "upgrade the connection" in reply.message


async def test_info_tells_what_containers_can_have(api: Api) -> None:
    info = (await api.call("GET", "/info")).json
    assert info["SwapLimit"] is api.fake.nodes[H1].supervisor.host.swap_accounting is True
    assert info["Plugins"]["Log"] == ["json-file", "local", "journald", "syslog", "gelf", "fluentd"]


async def test_info_names_the_system(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"VERSION_ID": "13"})
    info = (await api.call("GET", "/info")).json
    assert (info["OperatingSystem"], info["OSVersion"]) == ("Linux", "13")


async def test_what_scripts_ask_of_the_engine(api: Api) -> None:
    engine, own = (await api.call("GET", "/version")).json["Components"]
    assert (engine["Name"], own["Name"]) == ("Engine", "swarmlet")
    assert {"ApiVersion", "Arch", "KernelVersion", "MinAPIVersion"} <= engine["Details"].keys()
    assert engine["Details"]["BuildTime"].endswith("Z")
    async with api.fake.nodes[H1].events.subscribe():
        info = (await api.call("GET", "/info")).json
    assert min(info["NFd"], info["NGoroutines"], info["NEventsListener"]) > 0
    status = api.fake.nodes[H1].status
    api.fake.nodes[H1].status = dataclasses.replace(status, node_id=NO_NODE)
    id_ = (await api.call("GET", "/info")).json["ID"]
    assert [len(part) for part in id_.split("-")] == [8, 4, 4, 4, 12]
    assert (await api.call("GET", "/info")).json["ID"] == id_


async def test_history_tells_when_each_step_was_done(api: Api) -> None:
    """A base is older than what was added to it; what tells no time is as old as the image."""
    steps = [{"created": "2020-01-01T00:00:00Z", "created_by": "base"}, {"created_by": "CMD sh"}]
    image = make_image(rootfs(), history=[steps[0], {**steps[1], "empty_layer": True}])
    await api.call("POST", "/images/load", body=oci_archive(image, "box:2"))
    rows = (await api.call("GET", "/images/box:2/history")).json
    times = {row["CreatedBy"]: row["Created"] for row in rows}
    assert times == {"CMD sh": 1704067200, "base": 1577836800}


async def test_info_answers_also_without_a_leader(api: Api) -> None:
    assert (await api.call("GET", "/info", node=H2)).json["Swarm"]["Nodes"] == 3
    api.fake.unreachable.add(H1)
    swarm = (await api.call("GET", "/info", node=H2)).json["Swarm"]
    assert swarm["ControlAvailable"] is True
    assert swarm["Nodes"] == 3
    swarm = (await api.call("GET", "/info", node=H3)).json["Swarm"]
    assert (swarm["LocalNodeState"], swarm["Cluster"]) == ("active", {"ID": "c" * 25})


async def test_no_leader_is_a_503_that_says_so(api: Api) -> None:
    api.fake.unreachable.add(H1)
    reply = await api.call("GET", "/services", node=H2)
    assert (reply.status, reply.message) == (503, "node h1 cannot be reached")


async def lose_the_first_answer(api: Api, *, then_reachable: bool = True) -> None:
    """The leader, which is silent, takes one call and is gone before it answers."""
    while not api.fake.unserved:
        await trio.lowlevel.checkpoint()
    api.fake.silent.clear()
    if not then_reachable:
        api.fake.unreachable.add(H1)
    await api.fake.unserved[0].aclose()


async def test_a_change_is_asked_for_again_at_the_next_leader(api: Api) -> None:
    """Under the id of the first try, so that it is made once, whatever became of that."""
    api.fake.silent.add(H1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lose_the_first_answer, api)
        reply = await api.call("POST", "/services/create", SPEC, node=H2)
    assert reply.status == 201
    (request,) = api.fake.cluster.state.rows(Table.REQUEST).values()
    assert (len(request.id), request.made) == (32, reply.json["ID"])


async def test_a_leader_that_is_replaced_in_the_middle_of_a_change_asks_the_next(api: Api) -> None:
    node, tries = api.fake.nodes[H2], []

    async def change(call: Call) -> None:
        tries.append([call.request.headers.get(f"swarmlet-{n}") for n in ("repeated", "after")])
        if node.status.is_leader:
            node.status = dataclasses.replace(node.status, is_leader=False, index=8)
            raise Unclear("no answer in time")
        await call.control.create_token(Role.WORKER, ttl=1, uses=1, labels={})

    route = Route("POST", "/t/change", Once(change, 201, lambda made: made), Right.MANAGE)
    api.fake.more_routes = (route,)
    node.status = dataclasses.replace(node.status, is_leader=True, index=7)
    reply = await api.call("POST", "/t/change", node=H2)
    assert (reply.status, reply.json) == (201, "SWL1-digest-worker-1-1-")
    assert tries == [[None, None], ["1", "7"]]


async def test_a_change_of_which_no_leader_can_tell_is_left_open(
    api: Api, autojump_clock: MockClock
) -> None:
    api.fake.silent.add(H1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(lose_the_first_answer, api, then_reachable=False))
        reply = await api.call("DELETE", "/services/web", node=H2)
    assert reply.status == 504
    assert "the change may have been made or not; look, and repeat it" in reply.message


async def test_the_same_request_again_gets_the_same_answer_and_changes_nothing(api: Api) -> None:
    """Though the service has another version by then, or is gone."""

    async def twice(method: str, target: str, document: object = None) -> Any:
        headers = (("Swarmlet-Request", f"{method} {target}"),)
        first = await api.call(method, target, document, headers=headers)
        index = api.fake.cluster.state.index
        again = await api.call(method, target, document, headers=headers)
        assert (again.status, again.text) == (first.status, first.text)
        assert api.fake.cluster.state.index == index
        assert first.status < 300, first.text
        return first.json if first.text else None

    secret = {"Name": "key", "Data": "eA=="}
    await twice("DELETE", f"/secrets/{(await twice('POST', '/secrets/create', secret))['ID']}")
    await twice("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})
    await twice("DELETE", "/networks/shop")
    await twice("POST", "/networks/create?", {"Name": "unused", "Driver": "overlay"})
    assert (await twice("POST", "/networks/prune"))["NetworksDeleted"] == ["unused"]
    await twice("POST", "/swarmlet/tokens", {})
    await twice("POST", "/services/create", SPEC)
    version = (await api.call("GET", "/services/web")).json["Version"]["Index"]
    await twice("POST", f"/services/web/update?version={version}", {**SPEC, "Labels": {"a": "b"}})
    await twice("DELETE", "/services/web")


async def test_call_with_the_header_of_a_hand_over_is_not_handed_over(api: Api) -> None:
    headers = (("Swarmlet-Forwarded", "x"),)
    reply = await api.call("GET", "/services", node=H2, headers=headers)
    assert reply.status == 508


async def test_worker_node_may_not_change_the_cluster_over_mtls(api: Api) -> None:
    worker = Peer(H3, Role.WORKER)
    for method, target in (
        ("POST", "/services/create"),
        ("GET", "/swarm"),
        ("POST", "/swarmlet/tokens"),
        ("POST", "/swarm/leave"),
        ("GET", "/containers/json"),
        ("GET", "/services/web/logs?stdout=1"),
        ("DELETE", "/services/web"),
    ):
        reply = await api.call(method, target, {}, peer=worker)
        assert reply.status == 403, (method, target)
    await api.call("POST", "/services/create", SPEC)
    assert (await api.call("GET", "/services/web", peer=worker)).status == 404  # it runs elsewhere
    assert (await api.call("GET", "/tasks", peer=worker)).json == []
    worker = Peer(next(iter(api.fake.cluster.state.tasks.values())).node, Role.WORKER)
    reply = await api.call("GET", "/services/web", peer=worker)
    assert reply.json["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["KEY=********"]
    (task,) = (await api.call("GET", "/tasks", peer=worker)).json
    assert task["Spec"]["ContainerSpec"]["Env"] == ["KEY=********"]
    # A role that is too high in the certificate is the transport's to lower; here it counts.
    reply = await api.call("GET", "/services/web", peer=Peer(H2, Role.MANAGER))
    assert reply.json["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["KEY=secret"]


async def test_issued_tokens_are_listed_and_taken_back(api: Api) -> None:
    for uses in (1, 2):
        body = {"Role": "manager", "TTL": 60 * 10**9, "Uses": uses, "Labels": {"site": "7"}}
        assert (await api.call("POST", "/swarmlet/tokens", body)).status == 201
    found = (await api.call("GET", "/swarmlet/tokens")).json
    assert [(row["ID"], row["Role"], row["UsesLeft"]) for row in found] == [
        ("t0", "manager", 1),
        ("t1", "manager", 2),
    ]
    assert (await api.call("DELETE", "/swarmlet/tokens/t0")).status == 204
    assert [row["ID"] for row in (await api.call("GET", "/swarmlet/tokens")).json] == ["t1"]
    reply = await api.call("DELETE", "/swarmlet/tokens/t0")
    assert (reply.status, "t0" in reply.message) == (404, True)


async def test_tokens_are_shown_rotated_and_made(api: Api) -> None:
    swarm = (await api.call("GET", "/swarm")).json
    assert swarm["JoinTokens"]["Worker"] == "SWL1-digest-worker-1"
    assert "key of the tokens" not in json.dumps(swarm)
    target = f"/swarm/update?version={swarm['Version']['Index']}&rotateWorkerToken=true"
    assert (await api.call("POST", target, swarm["Spec"])).status == 200
    swarm = (await api.call("GET", "/swarm")).json
    assert swarm["JoinTokens"] == {
        "Worker": "SWL1-digest-worker-2",
        "Manager": "SWL1-digest-manager-1",
    }
    body = {"Role": "manager", "TTL": 60 * 10**9, "Uses": 2, "Labels": {"a": "b"}}
    reply = await api.call("POST", "/swarmlet/tokens", body)
    assert reply.json == {"Token": "SWL1-digest-manager-60-2-a"}
    for changes in ({"Uses": 0}, {"TTL": 0}, {"Role": "boss"}, {"Use": 1}):
        assert (await api.call("POST", "/swarmlet/tokens", {**body, **changes})).status == 400


async def test_leave_init_and_join_change_this_node(api: Api) -> None:
    reply = await api.call("POST", "/swarm/init", {})
    assert (reply.status, 'swarm. Use "docker swarm leave"' in reply.message) == (503, True)
    reply = await api.call("POST", "/swarm/leave")
    assert "add --force" in reply.message
    assert (await api.call("POST", "/swarm/leave?force=1")).status == 200
    assert (await api.call("POST", "/swarm/leave")).message == "This node is not part of a swarm."
    reply = await api.call("POST", "/swarm/init", {"AdvertiseAddr": "10.0.0.1"})
    assert reply.json == H1
    (request,) = api.fake.nodes[H1].initialised
    assert request.advertise == "10.0.0.1"
    node = api.fake.nodes[H2]
    node.status = dataclasses.replace(node.status, state=node.status.state.PENDING)
    reply = await api.call("POST", "/swarm/join", {"RemoteAddrs": ["a"], "JoinToken": "t"}, node=H2)
    assert "already joining" in reply.message


async def test_prune_lists_each_image_behind_its_names(api: Api) -> None:
    wanted = []
    for name in ("a", "b"):
        path = f"/images/create?fromSrc=-&repo={name}&message={name}"
        id_ = json.loads((await api.call("POST", path, body=rootfs())).text)["status"]
        wanted += [{"Untagged": f"{name}:latest"}, {"Deleted": id_}]
    reply = await api.call("POST", '/images/prune?filters={"dangling":["false"]}')
    assert reply.json["ImagesDeleted"] == wanted


async def test_image_is_imported_listed_tagged_saved_and_removed(api: Api) -> None:
    tar = rootfs()
    reply = await api.call(
        "POST", "/images/create?fromSrc=-&repo=box&tag=1&changes=LABEL+a=b", body=tar
    )
    (row,) = (await api.call("GET", "/images/json")).json
    assert reply.text == b'{"status":"%s"}\r\n' % row["Id"].encode()
    assert row["RepoTags"] == ["box:1"]
    for name in ("sha256:abcd", "sha256&tag=abcd", "docker.io/library/sha256"):
        assert "ambiguous tag" in (await api.call("POST", f"/images/box:1/tag?repo={name}")).message
    assert (await api.call("POST", "/images/box:1/tag?repo=team/other&tag=2")).status == 201
    shown = (await api.call("GET", "/images/team/other:2/json")).json
    assert shown["RepoTags"] == ["box:1", "team/other:2"]
    assert shown["VirtualSize"] == row["VirtualSize"] == row["Size"] > 0
    digest = shown["Descriptor"]["digest"]
    reply = await api.call("GET", f"/distribution/box@{digest}/json")
    assert reply.json["Descriptor"]["digest"] == digest
    reply = await api.call("GET", "/distribution/127.0.0.1:1/box:1/json")
    assert (reply.status, "cannot be reached" in reply.message) == (503, True)
    archive = (await api.call("GET", "/images/box:1/get")).text
    many = "&names=box" * 5000
    assert (await api.call("GET", f"/images/get?{many}")).text == archive
    assert (await api.call("GET", '/images/json?filters={"reference":["team/*"]}')).json
    reply = await api.call("DELETE", f"/images/{row['Id']}")
    assert reply.status == 409
    await api.call("DELETE", "/images/team/other:2")
    reply = await api.call("DELETE", "/images/box:1")
    assert reply.json == [{"Untagged": "box:1"}, {"Deleted": row["Id"]}]
    reply = await api.call("POST", "/images/load", body=archive)
    assert json.loads(reply.text) == {"stream": "Loaded image: box:1\n"}
    for kind in ("containers", "images", "networks"):  # before it looks whether there are any
        reply = await api.call("POST", f'/{kind}/prune?filters={{"until":["soon"]}}')
        assert (reply.status, "'soon' is not a time" in reply.message) == (400, True)
    await api.call("POST", "/images/prune")
    *told, (kind, action, attributes) = [
        (e.type, e.action, e.attributes) for e in api.fake.nodes[H1].events.past(0, inf)
    ]
    assert (kind, action, attributes) == ("image", "prune", {"reclaimed": "0"})
    assert [(kind, action, attributes["name"]) for kind, action, attributes in told] == [
        ("image", "tag", "box:1"),
        ("image", "import", row["Id"]),
        ("image", "tag", "team/other:2"),
        ("image", "save", "box:1"),
        ("image", "untag", "team/other:2"),
        ("image", "untag", "box:1"),
        ("image", "delete", row["Id"]),
        ("image", "load", "box:1"),
    ]
    assert {attributes.get("a") for _, _, attributes in told} == {"b"}


async def test_tags_are_in_the_order_of_their_long_form(api: Api) -> None:
    await api.call("POST", "/images/create?fromSrc=-&repo=box&tag=1", body=rootfs())
    for name in ("team/box", "docker/box"):
        await api.call("POST", f"/images/box:1/tag?repo={name}&tag=1")
    (row,) = (await api.call("GET", "/images/json")).json
    shown = (await api.call("GET", "/images/box:1/json")).json
    assert row["RepoTags"] == shown["RepoTags"] == ["docker/box:1", "box:1", "team/box:1"]


async def test_older_clients_count_images_by_their_virtual_size(api: Api) -> None:
    await api.call("POST", "/images/create?fromSrc=-&repo=box", body=rootfs())
    (row,) = (await api.call("GET", "/v1.41/system/df?type=image")).json["Images"]
    assert row["VirtualSize"] == row["Size"] > 0


async def test_a_volume_without_a_size_is_listed_only_for_who_asks(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [{"UsageData": {"RefCount": 0, "Size": size}} for size in (0, -1)]
    monkeypatch.setattr("swarmlet.api.host.disk.measured_volumes", AsyncMock(return_value=rows))
    path = "/v1.45/system/df?type=volume"
    assert (await api.call("GET", path)).json["Volumes"] == rows[:1]
    assert (await api.call("GET", f"{path}&unmeasured=1")).json["Volumes"] == rows


async def test_image_that_a_spec_needs_stays(api: Api) -> None:
    await api.call("POST", "/images/create?fromSrc=-&repo=box", body=rootfs())
    (row,) = (await api.call("GET", "/images/json")).json
    digest = row["RepoDigests"][0].partition("@")[2]
    template = {"ContainerSpec": {"Image": f"box:latest@{digest}"}}
    await api.call("POST", "/services/create", {"Name": "web", "TaskTemplate": template})
    reply = await api.call("DELETE", "/images/box")
    assert reply.status == 409
    assert "needed by a container, or by a service" in reply.message


async def test_bad_archives_and_names_are_refused(api: Api) -> None:
    for target, body, words in (
        ("/images/load", b"garbage" * 500, "error"),
        ("/images/create?fromSrc=-&repo=box", b"garbage" * 500, "not a tar archive"),
        ("/images/create?fromSrc=-&repo=BIG", rootfs(), "capitals"),
        (
            "/images/create?fromImage=x&platform=linux/vax",
            b"",
            "unknown operating system or architecture",
        ),
        ("/images/create?fromImage=x&platform={", b"", "platform: "),
        ('/images/create?fromImage=x&platform={"os":' + "[" * 12_000, b"", "platform: "),
        ("/images/create", b"", "name of the image is missing"),
        ("/images/create?fromSrc=file:///etc/passwd", b"", "not an address of a web server"),
    ):
        reply = await api.call("POST", target, body=body)
        assert words in reply.text.decode()
    assert (await api.call("GET", "/images/json")).json == []
    assert (await api.call("GET", "/images/nope/json")).status == 404
    assert (await api.call("POST", "/images/nope/tag?repo=x")).status == 404


@pytest.fixture
async def running(api: Api) -> Api:
    await api.call("POST", "/services/create", SPEC)
    api.fake.run_containers()
    return api


async def test_containers_carry_dockers_names_and_labels(running: Api) -> None:
    (row,) = (await running.call("GET", "/containers/json")).json
    (task,) = running.fake.cluster.state.tasks.values()
    assert row["Names"] == [f"/web.1.{task.id}"]
    assert row["Labels"]["com.docker.swarm.task.id"] == task.id
    assert (row["State"], row["Image"], row["Command"]) == ("running", "busybox", "httpd -f")
    shown = (await running.call("GET", f"/containers/web.1.{task.id}/json")).json
    assert shown["State"]["Running"] is True
    assert shown["Config"]["Tty"] is False
    # Docker's client asks for a container first, and shall find the task.
    whole, docker = f"/v1.44/containers/{task.id}/json", (("User-Agent", "Docker-Client/26.1.5"),)
    assert (await running.call("GET", whole, headers=docker)).status == 404
    assert (await running.call("GET", whole)).status == 200
    assert (await running.call("GET", f"/v1.44/tasks/{task.id}")).json["ID"] == task.id
    assert (
        await running.call("GET", f"/v1.44/containers/{task.id[:12]}/json", headers=docker)
    ).status == 200
    assert (await running.call("GET", f"/containers/{task.id}/json")).status == 200
    await running.call("POST", "/images/create?fromSrc=-&repo=busybox", body=rootfs())
    for filters, count in (
        ('{"name":["web"]}', 1),
        ('{"name":["^web[.]1"]}', 1),
        ('{"name":["^/web"]}', 1),
        ('{"name":["^eb"]}', 0),
        ('{"name":["db"]}', 0),
        (f'{{"label":["com.docker.swarm.task.id={task.id}"]}}', 1),
        ('{"status":["exited"]}', 0),
        ('{"ancestor":["busybox:latest"]}', 1),
        ('{"ancestor":["busy"]}', 0),
        ('{"is-task":["false"]}', 0),
    ):
        rows = (await running.call("GET", f"/containers/json?filters={filters}")).json
        assert len(rows) == count, filters
    reply = await running.call("GET", '/containers/json?filters={"name":["*web"]}')
    assert (reply.status, "not a regular expression (nothing to repeat" in reply.message) == (
        400,
        True,
    )


async def test_ended_container_is_shown_with_all_and_tells_its_code(running: Api) -> None:
    supervisor = running.fake.nodes[H1].supervisor
    (id_,) = supervisor.containers
    supervisor.end(id_, 137)
    assert (await running.call("GET", "/containers/json")).json == []
    (row,) = (await running.call("GET", "/containers/json?all=1")).json
    assert row["Status"].startswith("Exited (137) ")
    reply = await running.call("POST", f"/containers/{id_}/wait")
    assert reply.json == {"StatusCode": 137}
    reply = await running.call("POST", f"/containers/{id_}/kill")
    assert (reply.status, "is not running" in reply.message) == (409, True)
    info = (await running.call("GET", "/info")).json
    assert (info["Containers"], info["ContainersStopped"]) == (1, 1)


async def test_signals_reach_the_supervisor(running: Api) -> None:
    supervisor = running.fake.nodes[H1].supervisor
    (id_,) = supervisor.containers
    assert (await running.call("POST", f"/containers/{id_}/kill?signal=SIGHUP")).status == 204
    assert (await running.call("POST", f"/containers/{id_}/stop?t=3")).status == 204
    assert supervisor.killed == [(id_, "SIGHUP"), (id_, "stop None 3.0")]


async def test_a_task_that_is_as_asked_already_is_not_modified(running: Api) -> None:
    supervisor = running.fake.nodes[H1].supervisor
    (id_,) = supervisor.containers
    assert (await running.call("POST", f"/containers/{id_}/start")).status == 304
    supervisor.end(id_, 0)
    assert (await running.call("POST", f"/containers/{id_}/stop")).status == 304
    assert supervisor.killed == []
    assert (await running.call("POST", f"/containers/{id_}/start")).status == 409


async def test_ports_of_tasks_in_host_mode_are_shown(running: Api) -> None:
    node = running.fake.nodes[H1]
    ((task, known),) = node.containers.items()
    port = PublishedPort(target=80, protocol="tcp", address="", port=32768)
    node.containers[task] = dataclasses.replace(known, ports=(port,))
    (row,) = (await running.call("GET", "/containers/json")).json
    assert row["Ports"] == [
        {"IP": "0.0.0.0", "PrivatePort": 80, "PublicPort": 32768, "Type": "tcp"}
    ]
    shown = (await running.call("GET", f"/containers/{row['Id']}/json")).json
    ports = shown["NetworkSettings"]["Ports"]
    assert ports == {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "32768"}]}


async def test_values_of_filters_that_cannot_be_are_refused(running: Api) -> None:
    for name, value in [("exited", "abc"), ("health", "foo"), ("publish", "abc"), ("is-task", "x")]:
        reply = await running.call("GET", f'/containers/json?filters={{"{name}":["{value}"]}}')
        assert (reply.status, reply.message) == (400, f"invalid filter '{name}={value}'")


async def test_names_with_slashes(running: Api) -> None:
    """`inspect` prints /NAME, and asks all kinds of things for the name of an image."""
    (row,) = (await running.call("GET", "/containers/json")).json
    (name,) = row["Names"]
    assert name.startswith("/")
    assert (await running.call("GET", f"/containers/{name}/json")).json["Id"] == row["Id"]
    assert (await running.call("POST", f"/containers/{name}/kill?signal=HUP")).status == 204
    paths = ["/containers/me/app:1/json", "/images/me/app:1/json", "/networks/me/app:1"]
    paths += ["/volumes/me/app:1", "/services/me/app:1", "/tasks/me/app:1", "/nodes/me/app:1"]
    paths += ["/plugins/me/app:1/json", "/secrets/me/app:1", "/configs/me/app:1"]
    for path in paths:
        assert (await running.call("GET", path)).status == 404, path


async def test_what_docker_has_is_not_supported_and_what_it_has_not_is_not_found(api: Api) -> None:
    for method, path, status in (
        ("GET", "/containers/web/checkpoints", 501),
        ("DELETE", "/containers/web/checkpoints/one", 501),
        ("POST", "/plugins/pull", 501),
        ("POST", "/plugins/me/app:1/enable", 501),
        ("GET", "/system/nothing", 404),
        ("POST", "/swarm/nothing", 404),
    ):
        assert (await api.call(method, path)).status == status, path


@pytest.mark.parametrize(
    ("condition", "steps", "needed"),
    [
        ("not-running", "wait end rm", "end"),
        ("not-running", "end wait rm", "wait"),
        ("next-exit", "wait end rm", "end"),
        ("next-exit", "end wait rm", "rm"),
        ("removed", "wait end rm", "rm"),
        ("removed", "end wait rm", "rm"),
        # The agent may keep it for longer, but for clients it is gone.
        ("removed", "wait force rm", "force"),
    ],
)
async def test_wait_for_a_task_answers_its_head_at_once_and_its_body_by_the_condition(
    running: Api, condition: str, steps: str, needed: str
) -> None:
    supervisor = running.fake.nodes[H1].supervisor
    (id_,) = supervisor.containers
    upstream = Upstream(running.connect())
    bodies = []

    async def receive() -> None:
        bodies.append(await upstream.receive())

    async with trio.open_nursery() as nursery:
        for step in steps.split():
            assert not bodies
            if step == "wait":
                head = await upstream.request("POST", f"/containers/{id_}/wait?{condition=!s}")
                assert head.status == 200
                nursery.start_soon(receive)
            elif step != "end":
                query = "?force=1" if step == "force" else ""
                nursery.start_soon(running.call, "DELETE", f"/containers/{id_}{query}")
            await wait_all_tasks_blocked()
            if step in ("end", "force"):
                supervisor.end(id_, 3)
                await wait_all_tasks_blocked()
            if step == needed:
                break
        await eventually(lambda: bodies)
    assert bodies == [b'{"StatusCode":3}\n']
    await upstream.aclose()


async def test_an_unknown_driver_of_volumes_is_not_found(api: Api) -> None:
    assert (await api.call("POST", "/volumes/create", {"Driver": "ceph"})).status == 404


async def test_a_doubled_slash_before_the_path_is_redirected(api: Api) -> None:
    for target in ("//_ping", "//v1.45/info", "/v1.45//containers/json?all=1"):
        reply = await api.call("GET", target)
        assert (reply.status, reply.headers["location"]) == (301, target.replace("//", "/"))
    reply = await api.call("POST", "//volumes/create", {})
    assert (reply.status, reply.headers["location"]) == (308, "/volumes/create")
    assert (await api.call("GET", "/containers//json")).status == 404  # an id is missing


async def test_options_is_answered_and_allows_a_web_page_nothing(api: Api) -> None:
    for target in ("/", "/v1.45/containers/create"):
        reply = await api.call("OPTIONS", target)
        assert reply.status == 200
        assert not any(name.startswith("access-control") for name in reply.headers)


@pytest.mark.parametrize("kind", ["service", "secret", "node"])
async def test_a_worker_is_told_that_it_does_not_see_all(api, kind):
    said = await api.call("GET", f"/{kind}s/nosuch", node=H3)
    assert (said.status, "ask a manager" in said.message) == (404, kind != "node")
    assert (await api.call("GET", f"/{kind}s/nosuch")).message == f"{kind} nosuch not found"
