"""What the daemon is asked for when a kubelet asks for pods and containers."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from swarmlet.addons.cri import runtime
from swarmlet.addons.cri.convert import config_of
from swarmlet.addons.cri.logs import Logs
from swarmlet.addons.cri.messages import LOCALHOST, MESSAGES, Namespaced
from swarmlet.api.convert.create import read_create
from swarmlet.client.sync import Refused
from swarmlet.engine.hostfiles import resolv_conf
from swarmlet.engine.names import is_name
from swarmlet.engine.spec import capabilities_of
from swarmlet.fields.errors import SpecError
from swarmlet.grpc.connection import Status

POD: dict[str, Any] = {"metadata": {"name": "web", "namespace": "default", "uid": "u"}}


class Node:
    """The runtime service with a daemon that keeps what it is given."""

    def __init__(self) -> None:
        #: id -> name and document
        self.made: dict[str, tuple[str, dict[str, Any]]] = {}
        #: method, id and verb of all else
        self.done: list[tuple[str, ...]] = []
        #: of every container
        self.state = {"Status": "running", "Error": ""}
        daemon: Any = self
        self.logs = AsyncMock(Logs)
        self.runtime = runtime.Runtime(daemon, self.logs, AsyncMock())

    async def ask(self, method: str, path: str, document: Any = None, **query: Any) -> Any:
        if path.startswith("/images/"):
            return {"Config": {"User": "app:app"}}
        if path == "/info":
            return {"MemTotal": 1 << 30, "DockerRootDir": "/state"}
        word, *verb = path.split("/")[2:]
        if word == "create":
            id_ = f"{len(self.made) + 1:x}" * 64
            self.made[id_] = query["name"], document
            return {"Id": id_}
        if word == "json":
            wanted = {tuple(label.split("=")) for label in query["filters"].get("label", ())}
            return [
                {"Id": id_, "State": self.state["Status"], "Created": 0, "ImageID": "", **made}
                for id_, (_, made) in self.made.items()
                if wanted <= made["Labels"].items()
                and id_.startswith(tuple(query["filters"].get("id", [""])))
            ]
        found = [id_ for id_ in self.made if id_.startswith(word)]
        if not found:
            raise Refused(404, "No such container")
        if method != "GET":
            self.done.append((method, found[0], *verb))
        return {"Id": found[0], "Image": "x", "Config": self.made[found[0]][1], "State": self.state}

    async def call(self, name: str, **fields: Any) -> Any:
        return await self.runtime.handlers[name](MESSAGES[f"{name}Request"](**fields))

    async def pod(self, **config: Any) -> str:
        return str((await self.call("RunPodSandbox", config=POD | config)).pod_sandbox_id)

    async def container(self, pod: str, sandbox: dict[str, Any] = POD, **config: Any) -> str:
        config = {"metadata": {"name": "main"}, "image": {"image": "x"}} | config
        fields = {"pod_sandbox_id": pod, "config": config, "sandbox_config": sandbox}
        return str((await self.call("CreateContainer", **fields)).container_id)

    async def config_for(self, **linux: Any) -> Any:
        """What the daemon reads of a container with these settings."""
        return read_create(self.made[await self.container(await self.pod(), linux=linux)][1])


@pytest.fixture(autouse=True)
def _own_score_untouched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "find_lowest_oom_score", lambda: -1000)


@pytest.fixture
def node() -> Node:
    return Node()


async def test_long_names_are_cut_and_stay_apart(node: Node) -> None:
    for name in ("w" * 108, "w" * 253):
        for attempt in (0, 1):
            pod = {"metadata": POD["metadata"] | {"name": name, "attempt": attempt}}
            metadata = {"name": "main", "attempt": attempt}
            await node.container(await node.pod(**pod), pod, metadata=metadata)
    names = [name for name, _ in node.made.values()]
    assert all(map(is_name, names))
    assert len(set(names)) == 8
    assert names[0] == f"k8s_POD_{'w' * 108}_default_u_0", "the longest that fits"


async def test_a_seccomp_profile_of_the_node_is_read_from_its_file(
    node: Node, tmp_path: Path
) -> None:
    file = tmp_path / "profile.json"
    security = {"seccomp": {"profile_type": LOCALHOST, "localhost_ref": str(file)}}
    file.write_text('{"defaultAction": "SCMP_ACT_LOG"}')
    assert (await node.config_for(security_context=security)).seccomp == file.read_text()
    file.write_text("")  # the daemon would take it for its default
    with pytest.raises(SpecError, match=r"profile\.json is not JSON"):
        await node.config_for(security_context=security)
    file.unlink()
    with pytest.raises(SpecError, match=r"profile\.json cannot be read: No such file"):
        await node.config_for(security_context=security)
    assert not (await node.config_for(security_context=security | {"privileged": True})).seccomp


async def test_a_short_id_means_the_pod_with_its_containers(node: Node) -> None:
    pod = await node.pod()
    main = await node.container(pod)
    listed = await node.call("ListContainers", filter={"pod_sandbox_id": pod[:13]})
    assert [one.id for one in listed.containers] == [main]
    node.done.clear()
    await node.call("StopPodSandbox", pod_sandbox_id=pod[:13])
    assert node.done == [("POST", main, "stop"), ("POST", pod, "stop")]
    await node.call("RemovePodSandbox", pod_sandbox_id=pod[:13])
    assert {("DELETE", main), ("DELETE", pod)} <= set(node.done)


@pytest.mark.parametrize(
    ("status", "error", "said"),
    [("running", "", "is running"), ("exited", "", "has exited"), ("created", "no", "has exited")],
)
async def test_a_container_starts_only_once(node: Node, status: str, error: str, said: str) -> None:
    main = await node.container(await node.pod())
    node.state = {"Status": status, "Error": error}
    with pytest.raises(Status, match=said):
        await node.call("StartContainer", container_id=main)
    assert ("POST", main, "start") not in node.done


@pytest.mark.parametrize("status", ["running", "paused"])
async def test_a_pods_containers_are_killed_together(
    node: Node, status: str, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.abc.Clock
) -> None:
    pod = await node.pod()
    containers = [await node.container(pod) for _ in range(3)]
    node.state["Status"] = status
    stops, ask = {}, node.ask

    async def slowly(method: str, path: str, **query: Any) -> Any:
        if path.endswith("/stop"):
            stops[path.split("/")[2]] = trio.current_time(), query["t"]
            await trio.sleep(1)
        return await ask(method, path, **query)

    monkeypatch.setattr(node, "ask", slowly)
    await node.call("StopPodSandbox", pod_sandbox_id=pod)
    assert stops == {**dict.fromkeys(containers, (0, 0)), pod: (1, 0)}


async def test_the_containers_of_a_pod_that_is_gone_are_removed(node: Node) -> None:
    pod = await node.pod()
    main = await node.container(pod)
    del node.made[pod]
    await node.call("RemovePodSandbox", pod_sandbox_id=pod)
    assert ("DELETE", main) in node.done


async def test_containers_of_others_are_left_alone(node: Node) -> None:
    await node.container(await node.pod())
    node.made["db"] = "db", {"Labels": {}}
    node.done.clear()
    for id_ in ("db", "gone"):
        for verb in ("Stop", "Remove"):
            await node.call(f"{verb}Container", container_id=id_)
            await node.call(f"{verb}PodSandbox", pod_sandbox_id=id_)
        for name in ("UpdateContainerResources", "ExecSync"):
            with pytest.raises(Status, match="there is no container"):
                await node.call(name, container_id=id_)
    for verb in ("Stop", "Remove"):
        with pytest.raises(Status, match="the id of the pod is missing"):
            await node.call(f"{verb}PodSandbox")
    assert node.done == []


@pytest.mark.parametrize(
    ("lowest", "users", "scores"),
    [
        (-1000, Namespaced.NODE, [-998, -997]),
        (5, Namespaced.NODE, [5, 5]),
        (-1000, Namespaced.POD, [0, 0]),
    ],
)
async def test_a_pod_is_killed_for_memory_after_its_containers(
    monkeypatch: pytest.MonkeyPatch, lowest: int, users: int, scores: list[int]
) -> None:
    monkeypatch.setattr(runtime, "find_lowest_oom_score", lambda: lowest)
    node = Node()
    linux = {"security_context": {"namespace_options": {"userns_options": {"mode": users}}}}
    pod = await node.pod(linux=linux)
    await node.container(pod, linux=linux | {"resources": {"oom_score_adj": -997}})
    assert [read_create(made).oom_score_adj for _, made in node.made.values()] == scores


async def test_a_port_is_published_as_often_as_asked(node: Node) -> None:
    ports = [{"container_port": 80, "host_port": port} for port in (80, 8080, 80)]
    _, made = node.made[await node.pod(port_mappings=ports)]
    assert [one["HostPort"] for one in made["HostConfig"]["PortBindings"]["80/tcp"]] == [
        "80",
        "8080",
    ]


async def test_dropping_a_capability_wins_over_adding_it(node: Node) -> None:
    asked = {"add_capabilities": ["all", "CHOWN", "kill"], "drop_capabilities": ["ALL", "CAP_KILL"]}
    config = await node.config_for(security_context={"capabilities": asked})
    assert capabilities_of(config).bounding == ("CAP_CHOWN",)


@pytest.mark.parametrize(
    ("memory", "swap", "total"),
    [
        (1 << 28, "0", 1 << 28),
        (1 << 28, "4096", (1 << 28) + 4096),
        (1 << 28, "max", -1),
        (1 << 28, "", 1 << 28),
        (0, "0", 0),
    ],
)
async def test_swap_is_limited_in_the_words_of_cgroup_v2(
    node: Node, memory: int, swap: str, total: int
) -> None:
    resources = {"memory_limit_in_bytes": memory, "unified": {"memory.swap.max": swap}}
    assert (await node.config_for(resources=resources)).limits.memory_swap_bytes == total


@pytest.mark.parametrize(("enabled", "limits"), [(1, {"2MB": 1 << 22}), (0, {})])
async def test_huge_pages_are_limited_where_the_kernel_can(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, enabled: int, limits: dict[str, int]
) -> None:
    (tmp_path / "cgroups").write_text(f"hugetlb\t0\t5\t{enabled}\npids\t8\t5\t1\n")
    monkeypatch.setattr(runtime, "CONTROLLERS", tmp_path / "cgroups")
    pages = [{"page_size": "2MB", "limit": 1 << 22}, {"page_size": "1GB", "limit": 0}]
    config = await Node().config_for(resources={"hugepage_limits": pages})
    assert config.limits.huge_pages == limits


async def test_a_group_alone_leaves_the_user_of_the_image(node: Node) -> None:
    await node.config_for(security_context={"run_as_group": {"value": 7}})
    assert [made.get("User") for _, made in node.made.values()] == [None, "app:7"]


@pytest.mark.parametrize(("users", "paths"), [(Namespaced.POD, ()), (Namespaced.NODE, None)])
async def test_proc_is_unmasked_only_with_users_of_its_own(
    node: Node, users: int, paths: tuple[()] | None
) -> None:
    security = {"namespace_options": {"userns_options": {"mode": users}}}
    config = await node.config_for(security_context=security)
    assert (config.masked_paths, config.readonly_paths) == (paths, paths)


async def test_the_last_of_two_mounts_at_one_place_is_seen(node: Node) -> None:
    mounts = [{"host_path": f"/{n}", "container_path": "/data" + "/" * n} for n in (0, 1)]
    _, made = node.made[await node.container(await node.pod(), mounts=mounts)]
    assert [point.source for point in read_create(made).mounts] == ["/1"]


@pytest.mark.parametrize("recursive", [False, True])
async def test_disks_below_a_mount_are_read_only_if_asked(node: Node, recursive: bool) -> None:
    mount = {"host_path": "/a", "container_path": "/a", "readonly": True}
    mounts = [mount | {"recursive_read_only": recursive}]
    _, made = node.made[await node.container(await node.pod(), mounts=mounts)]
    assert [point.writable_below for point in read_create(made).mounts] == [not recursive]


async def test_an_image_may_be_a_volume(node: Node) -> None:
    mounts = [{"container_path": "/m", "image": {"image": "model"}, "image_sub_path": "weights"}]
    _, made = node.made[await node.container(await node.pod(), mounts=mounts)]
    (point,) = read_create(made).mounts
    assert (point.kind.value, point.source, point.subpath) == ("image", "model", "weights")


async def test_a_relative_mount_path_counts_from_the_root(node: Node) -> None:
    mounts = [{"host_path": "/a", "container_path": "data"}]
    _, made = node.made[await node.container(await node.pod(), mounts=mounts)]
    assert [point.target for point in read_create(made).mounts] == ["/data"]


async def test_devices_of_vendors_reach_the_daemon(node: Node) -> None:
    devices = [{"name": "example.com/gpu=0"}]
    _, made = node.made[await node.container(await node.pod(), CDI_devices=devices)]
    assert [device.source for device in read_create(made).devices] == ["example.com/gpu=0"]


async def test_profiles_may_be_named_in_the_older_fields(node: Node) -> None:
    old = {"apparmor_profile": "localhost/strict", "seccomp_profile_path": "unconfined"}
    config = await node.config_for(security_context=old)
    assert (config.apparmor, config.seccomp) == ("strict", "unconfined")
    config = await node.config_for(security_context={**old, "seccomp": {}})
    assert not config.seccomp


async def test_what_cannot_be_kept_is_refused(node: Node) -> None:
    pod = await node.pod()
    for mount in (
        {"recursive_read_only": True},
        {"recursive_read_only": True, "readonly": True, "propagation": 1},
        {"propagation": -1},
    ):
        with pytest.raises(SpecError, match="mounts"):
            await node.container(pod, mounts=[mount])
    with pytest.raises(SpecError, match="protocol: must be from 0 to 2"):
        await node.pod(port_mappings=[{"host_port": 80, "protocol": 6}])
    spaces = {"userns_options": {"mode": Namespaced.CONTAINER}}
    with pytest.raises(SpecError, match="must be POD or NODE"):
        await node.pod(linux={"security_context": {"namespace_options": spaces}})


async def test_nothing_begins_in_what_has_stopped(node: Node) -> None:
    pod = await node.pod()
    main = await node.container(pod)
    node.state["Status"] = "exited"
    with pytest.raises(Status, match=f"pod {pod} is not running"):
        await node.container(pod)
    with pytest.raises(Status, match=f"container {main} is not running"):
        await node.call("ExecSync", container_id=main)


@pytest.mark.parametrize("name", ["ListContainerStats", "ListPodSandboxStats"])
async def test_a_removal_meanwhile_fails_no_list_of_statistics(
    node: Node, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await node.container(await node.pod())
    ask = node.ask

    async def too_late(method: str, path: str, **query: Any) -> Any:
        if path.endswith("/stats"):
            node.made.clear()
        return await ask(method, path, **query)

    monkeypatch.setattr(node, "ask", too_late)
    assert (await node.call(name)).stats


async def test_much_output_of_a_probe_fits_a_kubelets_message(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def flood(daemon: Any, command: Any, take: Any) -> int:
        for stream in (1, 2):
            await take(stream, bytes(9 << 20))
        return 3

    monkeypatch.setattr(runtime, "run_command", flood)
    main = await node.container(await node.pod())
    answer = await node.call("ExecSync", container_id=main, timeout=-1)
    assert 15 << 20 < answer.ByteSize() <= 16 << 20


@pytest.mark.parametrize(("status", "waits"), [("running", 0), ("exited", 1)])
async def test_an_exit_is_told_after_the_last_lines(
    node: Node, status: str, waits: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = await node.container(await node.pod())
    node.state["Status"] = status
    monkeypatch.setattr("swarmlet.addons.cri.convert.read_container_status", lambda *_: {})
    await node.call("ContainerStatus", container_id=main)
    assert node.logs.finish.await_count == waits


async def test_secrets_are_in_no_label(node: Node) -> None:
    envs = [{"key": "PASSWORD", "value": b"sesame"}]
    main = await node.container(await node.pod(), envs=envs, command=["sesame"], args=["sesame"])
    _, made = node.made[main]
    assert (made["Env"], made["Cmd"]) == (["PASSWORD=sesame"], ["sesame"])
    assert "sesame" not in str(config_of(made["Labels"]))


async def test_a_variable_that_is_not_utf_8_does_not_stop_a_container(node: Node) -> None:
    envs = [{"key": "A", "value": b"a\xff"}, {"key": "B", "value": "é".encode()}]
    _, made = node.made[await node.container(await node.pod(), envs=envs)]
    assert made["Env"] == ["A=a\ufffd", "B=é"]


async def test_a_pod_with_its_own_dns_has_nothing_of_the_hosts(node: Node) -> None:
    config = read_create(node.made[await node.pod(dns_config={"servers": ["10.96.0.10"]})][1])
    host = "search corp.example\noptions ndots:3 rotate\n"
    text = resolv_conf(
        host, servers=config.dns, search=config.dns_search, options=config.dns_options
    )
    assert text == "nameserver 10.96.0.10\noptions ndots:1\n"


async def test_a_container_may_name_its_stop_signal(node: Node) -> None:
    pod = await node.pod()
    ids = [await node.container(pod, stop_signal=number) for number in range(66)]
    signals = [read_create(node.made[id_][1]).stop_signal for id_ in ids]
    assert [signals[n] for n in (0, 10, 18, 34, 38, 65)] == ["", "INT", "QUIT", "XFSZ", "37", "64"]


async def test_groups_and_capabilities_that_would_differ_are_refused(node: Node) -> None:
    with pytest.raises(SpecError, match="supplemental_groups_policy"):
        await node.config_for(security_context={"supplemental_groups_policy": 1})
    ambient = {"add_ambient_capabilities": ["NET_ADMIN"]}
    with pytest.raises(SpecError, match="add_ambient_capabilities"):
        await node.config_for(security_context={"capabilities": ambient})
