"""A client that compares what it reads with what it sent, as Terraform does, finds no change."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from swarmlet.api.convert.network import write_unused
from swarmlet.api.convert.service import read_service_spec, write_service_spec
from swarmlet.engine.records import Pool
from tests.specs.leader import Leader, leader

BARE: dict[str, Any] = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "a"}}}
GENERIC = [
    {"DiscreteResourceSpec": {"Kind": "ssd", "Value": 3}},
    {"NamedResourceSpec": {"Kind": "gpu", "Value": "one"}},
]
LABEL = {"Disable": True, "User": "", "Role": "", "Type": "t", "Level": ""}
CONTAINER: dict[str, Any] = {
    "Image": "a",
    "Privileges": {"SELinuxContext": LABEL, "NoNewPrivileges": True},
    "Mounts": [
        {"Type": "volume", "Source": "v", "Target": "/v/", "VolumeOptions": {}},
        {"Type": "bind", "Source": "/b", "Target": "/b", "BindOptions": {}},
        {"Type": "volume", "Target": "/w", "VolumeOptions": {"DriverConfig": {}}},
        {"Type": "volume", "Target": "/x", "VolumeOptions": {"DriverConfig": {}, "NoCopy": True}},
    ],
}
TASK = {
    "Resources": {"Reservations": {"GenericResources": GENERIC}, "MemorySwappiness": 60},
    "RestartPolicy": {"Condition": "any", "MaxAttempts": 0, "Window": 0},
    "Placement": {
        "Constraints": ["Node.Role==manager"],
        "Platforms": [{"Architecture": "x86_64", "OS": "linux"}],
    },
}
UPDATE = {"Parallelism": 1, "Delay": 0, "FailureAction": "pause", "MaxFailureRatio": 0}
ODD: dict[str, Any] = {
    "Name": "web",
    "TaskTemplate": {"ContainerSpec": CONTAINER, **TASK},
    "UpdateConfig": {**UPDATE, "Order": "stop-first"},
}


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leader(tmp_path) as made:
        yield made


async def create(node: Leader, kind: str, body: Any) -> str:
    status, answer = await node.ask("POST", f"/{kind}s/create", body)
    assert status == 201, answer
    return str(answer.get("ID"))


async def shown(node: Leader, query: str = "insertDefaults=false") -> Any:
    return (await node.ask("GET", f"/services/web?{query}"))[1]


async def update(node: Leader, body: Any, query: str = "", **asking: Any) -> Any:
    version = (await shown(node))["Version"]["Index"]
    target = f"/services/web/update?version={version}&{query}"
    status, answer = await node.ask("POST", target, body, **asking)
    assert status == 200, answer
    return await shown(node)


async def test_defaults_are_left_out_for_who_asks_so(node: Leader) -> None:
    await create(node, "service", BARE)
    spec = (await shown(node))["Spec"]
    assert not {"UpdateConfig", "RollbackConfig"} & set(spec)
    assert not set(TASK) & set(spec["TaskTemplate"])
    full = write_service_spec(read_service_spec(BARE))
    for query in ("", "insertDefaults=true"):
        assert (await shown(node, query))["Spec"] == full
    assert (await node.ask("GET", "/services"))[1][0]["Spec"] == full
    # What is given is shown, though it is the default.
    given = await update(node, {**BARE, "UpdateConfig": full["UpdateConfig"]})
    assert given["Spec"] == {**spec, "UpdateConfig": full["UpdateConfig"]}
    assert given["PreviousSpec"] == spec


async def test_values_come_back_as_written_and_mean_the_same_again(node: Leader) -> None:
    await create(node, "service", BARE)
    spec = (await update(node, ODD))["Spec"]
    assert spec["UpdateConfig"] == ODD["UpdateConfig"]
    assert spec["TaskTemplate"].items() >= TASK.items()
    assert spec["TaskTemplate"]["ContainerSpec"].items() >= CONTAINER.items()
    (before,) = node.leadership.store.state.services.values()
    await update(node, {name: value for name, value in spec.items() if name != "Swarmlet"})
    (after,) = node.leadership.store.state.services.values()
    assert (after.spec, after.spec_version) == (before.spec, before.spec_version)


async def test_empty_options_of_a_mount_are_shown_to_every_client(node: Leader) -> None:
    await create(node, "service", ODD)
    written = (await shown(node))["Spec"]
    (listed,) = (await node.ask("GET", "/services"))[1]
    volume, bind, *others = listed["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert others == CONTAINER["Mounts"][2:]
    assert (volume["VolumeOptions"], bind["BindOptions"]) == ({}, {})
    assert (await update(node, listed["Spec"]))["Spec"] == written


async def test_platforms_and_an_selinux_context_are_shown_to_every_client(node: Leader) -> None:
    await create(node, "service", ODD)
    written = (await shown(node))["Spec"]
    (listed,) = (await node.ask("GET", "/services"))[1]
    for spec in (listed["Spec"], (await shown(node, "insertDefaults=true"))["Spec"]):
        task = spec["TaskTemplate"]
        assert task["Placement"]["Platforms"] == TASK["Placement"]["Platforms"]
        assert task["ContainerSpec"]["Privileges"] == CONTAINER["Privileges"]
    assert (await update(node, listed["Spec"]))["Spec"] == written


async def test_a_zero_that_was_given_is_shown_to_every_client(node: Leader) -> None:
    """Ansible does not say insertDefaults, and to it a zero differs from nothing."""
    zeros: dict[str, Any] = {
        "ContainerSpec": {"Image": "a", "StopGracePeriod": 0, "Init": False},
        "RestartPolicy": {"Delay": 0, "MaxAttempts": 0, "Window": 0},
        "Resources": {"MemorySwappiness": 0},
    }
    await create(node, "service", BARE | {"TaskTemplate": zeros})
    for label in ("a", "b"):  # also after an update of something else
        spec = (await shown(node, ""))["Spec"]
        for name, given in zeros.items():
            assert spec["TaskTemplate"][name].items() >= given.items()
        await update(node, spec | {"Labels": {label: ""}})
    await update(node, BARE)
    task = (await shown(node, ""))["Spec"]["TaskTemplate"]
    assert not {"Window", "MemorySwappiness"} & {*task["RestartPolicy"], *task["Resources"]}


@pytest.mark.parametrize(
    ("version", "client", "swap"),
    [
        ((1, 45), "", 0),
        ((1, 50), "Docker-Client/28.2.2 (linux)", 0),
        ((1, 50), "Docker-Client/29.0.0 (linux)", None),
        ((1, 50), "", None),
    ],
)
async def test_a_client_that_knows_no_swap_keeps_its_limit_and_the_tasks(
    node: Leader, version: tuple[int, int], client: str, swap: int | None
) -> None:
    def having(**resources: Any) -> dict[str, Any]:
        return BARE | {"TaskTemplate": BARE["TaskTemplate"] | {"Resources": resources}}

    limits = {"MemoryBytes": 1 << 26}
    await create(node, "service", having(Limits=limits, MemorySwappiness=0))
    after = await update(node, having(Limits=limits), version=version, client=client)
    assert after["Spec"]["TaskTemplate"]["Resources"].get("SwapBytes") == swap
    (service,) = node.leadership.store.state.services.values()
    assert service.spec_version == 1
    after = await update(node, having(), version=version, client=client)
    assert "SwapBytes" not in after["Spec"]["TaskTemplate"]["Resources"]


async def test_an_unknown_network_may_be_one_of_a_host(node: Leader) -> None:
    task = BARE["TaskTemplate"] | {"Networks": [{"Target": "yard"}]}
    _, answer = await node.ask("POST", "/services/create", BARE | {"TaskTemplate": task})
    assert "network yard not found in the swarm, and services are not on" in answer["message"]


async def test_a_task_says_which_target_is_the_hosts_network(node: Leader) -> None:
    task = BARE["TaskTemplate"] | {"Networks": [{"Target": "host"}]}
    await create(node, "service", BARE | {"TaskTemplate": task})
    await node.work()
    (named,) = (await shown(node))["Spec"]["TaskTemplate"]["Networks"]
    (task,) = (await node.ask("GET", "/tasks"))[1]
    (network,) = (one["Network"] for one in task["NetworksAttachments"])
    assert (network["ID"], network["Spec"]["Name"]) == (named["Target"], "host")


async def test_a_port_that_was_left_to_the_swarm_has_no_number_in_the_spec(node: Leader) -> None:
    port = {"Protocol": "tcp", "TargetPort": 80, "PublishMode": "host"}
    await create(node, "service", {**BARE, "EndpointSpec": {"Ports": [port]}})
    for query in ("", "insertDefaults=false"):
        assert (await shown(node, query))["Spec"]["EndpointSpec"]["Ports"] == [port]


async def test_devices_that_only_our_clients_name_stay_among_the_reservations(node: Leader) -> None:
    await create(node, "service", {**BARE, "Swarmlet": {"Devices": ["gpu:1"]}})
    assert (await shown(node))["Spec"]["TaskTemplate"]["Resources"]["Reservations"]


async def test_a_named_device_goes_when_a_client_that_saw_it_leaves_it_out(node: Leader) -> None:
    def naming(value: str) -> dict[str, Any]:
        generic = [{"NamedResourceSpec": {"Kind": "gpu", "Value": value}}]
        resources = {"Resources": {"Reservations": {"GenericResources": generic}}}
        return BARE | {"TaskTemplate": BARE["TaskTemplate"] | resources}

    async def devices(body: Any) -> list[str]:
        return list((await update(node, body))["Spec"].get("Swarmlet", {}).get("Devices", ()))

    async def sent_back(own: Any) -> list[str]:
        return await devices((await shown(node, ""))["Spec"] | {"Swarmlet": own})

    await create(node, "service", naming("one"))
    assert await devices(naming("two")) == ["gpu=two"]
    assert await sent_back(None) == ["gpu=two"]  # as Docker's library for Python scales it
    assert await devices(naming("two") | {"Swarmlet": {"Offline": "pin"}}) == ["gpu=two"]
    more = ["gpu=two", "nvidia.com/gpu=0", "ssd:1"]
    assert await sent_back({"Devices": more}) == more  # --device-add
    assert await sent_back(None) == more
    assert await devices(BARE) == ["nvidia.com/gpu=0"]
    await update(node, naming("one"))
    assert await sent_back({"Devices": []}) == []  # --device-rm
    assert await sent_back(None) == []


async def test_the_wording_outlasts_scaling_and_comes_back_with_a_rollback(node: Leader) -> None:
    await create(node, "service", ODD | {"Labels": {"swarmlet.share-volumes": "true"}})
    first = (await shown(node))["Spec"]
    for replicas, query in (2, ""), (3, "autoscaled=1"):
        mode = {"Mode": {"Replicated": {"Replicas": replicas}}}
        scaled = await update(node, (await shown(node, ""))["Spec"] | mode, query)
        assert scaled["Spec"] == first | mode
    await update(node, BARE)
    await update(node, BARE | {"Labels": {"a": "b"}})  # while that update is under way
    back = await update(node, BARE, "rollback=previous")
    assert back["Spec"]["TaskTemplate"] == first["TaskTemplate"]


async def test_a_config_is_replaced_while_the_update_is_under_way(node: Leader) -> None:
    id_ = await create(node, "config", {"Name": "site", "Data": "eA=="})
    container = {"Image": "a", "Configs": [{"ConfigID": id_, "File": {"Name": "/site"}}]}
    await create(node, "service", {**BARE, "TaskTemplate": {"ContainerSpec": container}})
    await update(node, BARE)
    assert (await node.ask("DELETE", "/configs/site"))[0] == 204
    assert (await node.ask("GET", f"/configs/{id_}"))[0] == 404
    assert await node.ask("GET", "/configs") == (200, [])
    await create(node, "config", {"Name": "site", "Data": "eQ=="})
    await update(node, BARE, "rollback=previous")


async def test_a_job_shows_the_restart_condition_that_it_was_given(node: Leader) -> None:
    task = {**BARE["TaskTemplate"], "RestartPolicy": {"Condition": "any"}}
    await create(node, "service", {**BARE, "TaskTemplate": task, "Mode": {"ReplicatedJob": {}}})
    for query, condition in ("insertDefaults=false", "any"), ("", "on-failure"):
        policy = (await shown(node, query))["Spec"]["TaskTemplate"]["RestartPolicy"]
        assert policy["Condition"] == condition


async def test_an_overlay_shows_what_it_was_given_to_no_effect(node: Leader) -> None:
    options = {"com.docker.network.driver.overlay.vxlanid_list": "5091,5092"}
    unused = {"Subnet": "fd00:99::/64", "Gateway": "fd00:99::1"}
    ipam = {"Config": [{"Subnet": "10.30.91.0/24"}, {"Subnet": "10.30.92.0/24"}, unused]}
    body = {"Name": "shop", "Driver": "overlay", "Options": options, "IPAM": ipam}
    await create(node, "network", body)
    _, found = await node.ask("GET", "/networks/shop")
    assert (found["Options"], found["IPAM"]["Config"][2:]) == (options, [unused])
    assert list(found["Status"]["IPAM"]["Subnets"]) == ["10.30.91.0/24", "10.30.92.0/24"]


async def test_networks_in_their_old_place_are_not_passed_over_in_silence(node: Leader) -> None:
    for name in ("front", "back"):
        await create(node, "network", {"Name": name, "Driver": "overlay"})
    task = {**BARE["TaskTemplate"], "Networks": [{"Target": "front"}]}
    body = {**BARE, "TaskTemplate": task, "Networks": [{"Target": "back"}]}
    _, answer = await node.ask("POST", "/services/create", body)
    assert "no effect beside TaskTemplate.Networks" in answer["Warnings"][-1]


def test_an_unused_subnet_that_no_client_could_parse_is_not_shown() -> None:
    pools = Pool("zz::/999"), Pool("fd00:1::/64", "fd00::zz"), Pool("fd00:2::/64", "fd00:2::1")
    assert write_unused(pools) == [{"Subnet": "fd00:2::/64", "Gateway": "fd00:2::1"}]
