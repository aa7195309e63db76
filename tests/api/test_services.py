"""/services, /tasks, /networks and /nodes through the server: statuses, filters, refusals."""

from __future__ import annotations

import base64
import dataclasses
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.api.cluster.servicecounts import service_status
from swarmlet.api.convert.service import write_task_template
from swarmlet.api.host.system import file_system_of
from swarmlet.api.http.call import Call
from swarmlet.api.raftstate import RaftPeer
from swarmlet.cluster.state import Draft
from swarmlet.manager.view import View
from swarmlet.model import (
    Connection,
    GlobalJob,
    NodeId,
    NodeState,
    Observation,
    Outcome,
    ReplicatedJob,
    Schedule,
    Table,
    TaskState,
)
from swarmlet.model.validation import MTU_OPTION
from tests.api.fake import H1, H2, H3, NOW
from tests.api.serving import Api

TEMPLATE: dict[str, Any] = {"ContainerSpec": {"Image": "busybox", "Env": ["KEY=secret"]}}
SPEC: dict[str, Any] = {"Name": "web", "TaskTemplate": TEMPLATE}


async def create(api: Api, **changes: Any) -> str:
    reply = await api.call("POST", "/v1.50/services/create", {**SPEC, **changes})
    assert reply.status == 201, reply.text
    return str(reply.json["ID"])


async def test_create_answers_201_and_passes_the_request_id(api: Api) -> None:
    headers = (("Swarmlet-Request", "abc"),)
    reply = await api.call("POST", "/services/create", SPEC, headers=headers)
    assert reply.status == 201
    assert api.fake.cluster.state.rows(Table.REQUEST)["abc"].made == reply.json["ID"]
    reply = await api.call("POST", "/services/create", SPEC)
    assert (reply.status, reply.message) == (
        409,
        "service web already exists; choose another name",
    )
    unnamed = {key: value for key, value in SPEC.items() if key != "Name"}
    reply = await api.call("POST", "/services/create", unnamed)
    assert reply.status == 201
    reply = await api.call("POST", "/services/create", {**unnamed, "name": "shop"})
    assert reply.status == 201
    assert (await api.call("GET", "/services/shop")).json["ID"] == reply.json["ID"]


async def test_credentials_for_a_registry_are_shown_to_nobody(api: Api) -> None:
    document = b'{"username":"me","password":"hunter2"}'
    headers = (("X-Registry-Auth", base64.urlsafe_b64encode(document).decode()),)
    reply = await api.call("POST", "/services/create", SPEC, headers=headers)
    assert reply.status == 201
    (service,) = api.fake.cluster.state.services.values()
    assert service.registry_auth == headers[0][1]
    shown = (await api.call("GET", "/services")).text + (await api.call("GET", "/tasks")).text
    assert headers[0][1].encode() not in shown
    headers = (("X-Registry-Auth", base64.b64encode(b'{"username":1}').decode()),)
    assert (await api.call("POST", "/services/create", SPEC, headers=headers)).status == 403


async def test_warnings_of_a_change_are_in_its_answer(api: Api) -> None:
    api.fake.cluster.warnings = ["image busybox:1: the registry did not say it"]
    reply = await api.call("POST", "/services/create", SPEC)
    assert reply.json["Warnings"] == api.fake.cluster.warnings
    row = (await api.call("GET", "/services/web")).json
    target = f"/services/web/update?version={row['Version']['Index']}"
    assert (await api.call("POST", target, row["Spec"])).json["Warnings"]


async def test_refusals_carry_the_path(api: Api) -> None:
    for changes, message in (
        ({"Swarmlet": {"Offlin": "x"}}, "Swarmlet.Offlin: no such field here; did you mean Off"),
        ({"TaskTemplate": {}}, "TaskTemplate.ContainerSpec: is missing"),
        (
            {"Mode": {"GlobalJob": {}}, "UpdateConfig": {"Order": "x"}},
            "UpdateConfig: a job is not updated",
        ),
        ({"Mode": {"Replicated": {"Replicas": -1}}}, "Mode.Replicated.Replicas: -1 is less than"),
        (
            {"Mode": {"Replicated": {}, "Global": {}}},
            "Mode: has several modes, Replicated and Global",
        ),
        ({"EndpointSpec": {"Ports": [{"TargetPort": "80"}]}}, "EndpointSpec.Ports[0].TargetPort"),
        ({"EndpointSpec": {"Mode": "x"}}, "EndpointSpec.Mode: 'x' is not one of vip, dnsrr"),
        ({"Labels": {"a": 1}}, "Labels.a: must be text"),
        ({"Name": "a b"}, "name: 'a b' is not a valid name: use letters"),
        (
            {"TaskTemplate": {**TEMPLATE, "LogDriver": {"Name": "splunk"}}},
            "'splunk' is not supported",
        ),
    ):
        reply = await api.call("POST", "/services/create", {**SPEC, **changes})
        assert reply.status == 400
        assert message in reply.message


async def test_update_needs_the_version_that_was_looked_at(api: Api) -> None:
    id_ = await create(api)
    version = (await api.call("GET", "/services/web")).json["Version"]["Index"]
    body = {**SPEC, "Labels": {"a": "b"}}
    reply = await api.call("POST", f"/services/{id_}/update", body)
    assert reply.status == 400
    reply = await api.call("POST", f"/services/{id_}/update?version={version}", body)
    assert reply.status == 200
    reply = await api.call("POST", f"/services/{id_}/update?version={version}", body)
    assert reply.status == 409
    assert "update out of sequence" in reply.message
    renamed = {**SPEC, "Name": "other"}
    reply = await api.call("POST", f"/services/{id_}/update?version=99", renamed)
    assert "cannot be renamed" in reply.message


async def test_rollback_needs_a_previous_spec(api: Api) -> None:
    await create(api)
    service = (await api.call("GET", "/services/web")).json
    target = f"/services/web/update?version={service['Version']['Index']}&rollback=previous"
    reply = await api.call("POST", target, SPEC)
    assert (reply.status, reply.message) == (
        400,
        "service web does not have a previous spec to go back to",
    )


async def test_names_ids_and_beginnings_find_a_service(api: Api) -> None:
    id_ = await create(api)
    for reference in ("web", id_, id_[:5]):
        assert (await api.call("GET", f"/services/{reference}")).json["ID"] == id_
    assert (await api.call("GET", "/services/none")).message == "service none not found"
    await create(api, Name="x")
    state = api.fake.cluster.state
    # The fake's ids differ in their first character only; the empty beginning is not a reference.
    assert len(state.services) == 2


async def test_a_task_that_is_listed_as_complete_counts_before_its_end_is_stored(api: Api) -> None:
    """Else `service ls` says 3/4 right after `create` has seen the job end."""
    await create(api, Mode={"Replicated": {"Replicas": 1}})
    state = api.fake.cluster.state
    (task,) = state.tasks.values()
    service = state.services[task.service]
    job = replace(service, spec=replace(service.spec, mode=ReplicatedJob()))
    seen = Observation(state=TaskState.COMPLETE, at=NOW)
    view = View(state=state, now=NOW, observations={task.id: seen})
    assert service_status(job, [task], view)["CompletedTasks"] == 1
    # Clients add the desired tasks of a global job to those that are complete.
    job = replace(service, spec=replace(service.spec, mode=GlobalJob()))
    assert service_status(job, [replace(task, slot=0)], view)["DesiredTasks"] == 0


async def test_a_global_service_wants_its_tasks_before_they_are_made_and_placed(api: Api) -> None:
    await create(api, Mode={"Global": {}})
    api.fake.cluster.set_down(H3)
    view = api.fake.cluster.view
    (service,) = view.state.services.values()
    assert service_status(service, [], view)["DesiredTasks"] == 2
    tasks = [replace(t, only_node=t.node, node=NodeId("")) for t in view.state.tasks.values()]
    assert service_status(service, tasks, view)["DesiredTasks"] == 3
    spec = replace(service.spec, mode=GlobalJob())
    again = replace(service, spec=spec, spec_version=service.spec_version + 1)
    ended = [replace(task, outcome=Outcome(state=TaskState.COMPLETE, at=NOW)) for task in tasks]
    assert service_status(again, ended, view)["DesiredTasks"] == 2


async def test_a_global_service_wants_its_tasks_between_two_tries(api: Api) -> None:
    await create(api, Mode={"Global": {}})
    api.fake.cluster.set_down(H3)
    view = api.fake.cluster.view
    (service,) = view.state.services.values()
    outcome = Outcome(state=TaskState.REJECTED, at=view.now)
    rejected = [
        replace(task, outcome=outcome, attempt=5, created_at=view.now, updated_at=view.now)
        for task in view.state.tasks.values()
    ]
    status = service_status(service, rejected, view)
    assert (status["RunningTasks"], status["DesiredTasks"]) == (0, 2)


async def test_status_counts_what_is_wanted_and_up(api: Api) -> None:
    await create(api, Mode={"Replicated": {"Replicas": 3}})

    async def status() -> dict[str, Any]:
        (service,) = (await api.call("GET", "/services?status=true")).json
        found: dict[str, Any] = service["ServiceStatus"]
        return found

    assert await status() == {
        "RunningTasks": 3,
        "DesiredTasks": 3,
        "CompletedTasks": 0,
        "State": "running",
        "Reason": "",
        "Severity": "",
    }
    api.fake.cluster.set_down(H3)
    assert (await status())["RunningTasks"] == 2
    assert [(await status())[key] for key in ("State", "Reason")] == ["degraded", "node h3 is down"]
    task = next(iter(api.fake.cluster.state.tasks.values()))
    api.fake.cluster.end_task(task.id, Outcome(state=TaskState.FAILED, at=NOW))
    assert (await status())["RunningTasks"] == 1
    (plain,) = (await api.call("GET", "/services")).json
    assert "ServiceStatus" not in plain


async def test_filters_choose_and_unknown_ones_are_refused(api: Api) -> None:
    await create(api, Labels={"a": "b"})
    await create(api, Name="every", Mode={"Global": {}})

    async def names(filters: str) -> list[str]:
        reply = await api.call("GET", f"/services?filters={filters}")
        return [service["Spec"]["Name"] for service in reply.json]

    assert await names('{"name":["web"]}') == ["web"]
    assert await names('{"label":{"a=b":true}}') == ["web"]
    assert await names('{"label":["a=c"]}') == []
    assert await names('{"mode":["global"]}') == ["every"]
    for filters in ('{"nam":["x"]}', "{", "[]", '{"name":1}', '{"name":[1]}'):
        reply = await api.call("GET", f"/services?filters={filters}")
        assert reply.status == 400
    reply = await api.call("GET", '/services?filters={"nam":["x"]}')
    assert reply.message == ("invalid filter 'nam'; known here are id, label, mode, name, runtime")


async def test_tasks_are_filtered_by_service_node_state_and_version(api: Api) -> None:
    id_ = await create(api, Mode={"Replicated": {"Replicas": 3}}, Labels={"of": "all"})

    async def slots(filters: str) -> list[int]:
        reply = await api.call("GET", f"/tasks?filters={filters}")
        return [task["Slot"] for task in reply.json]

    assert await slots('{"service":["web"]}') == [1, 2, 3]
    assert await slots('{"node":["h2"]}') == [2]
    assert await slots('{"service":["web"],"node":["h3"]}') == [3]
    assert await slots('{"name":["web.2"]}') == [2]
    assert await slots('{"label":["of=all"]}') == [1, 2, 3]
    service = api.fake.cluster.state.services[id_]
    task = dataclasses.replace(service.spec.task, force_update=1)
    spec = dataclasses.replace(service.spec, task=task)
    await api.fake.cluster.update_service(service.id, spec, version=service.version)
    assert len(await slots('{"service":["web"]}')) == 6
    assert len(await slots('{"_up-to-date":["true"]}')) == 3
    assert len(await slots('{"desired-state":["running"]}')) == 3
    assert len(await slots('{"desired-state":["shutdown"]}')) == 3
    assert len(await slots('{"desired-state":["Running","failed"]}')) == 3
    assert await slots('{"desired-state":["failed"]}') == []
    nodes = '/nodes?filters={"role":["Manager","WORKER"],"membership":["Accepted"]}'
    assert len((await api.call("GET", nodes)).json) == 3
    reply = await api.call("GET", '/tasks?filters={"desired-state":["x"]}')
    assert reply.status == 400
    # Last tasks of a service that is gone are still found by its id.
    assert (await api.call("GET", '/tasks?filters={"service":["gone"]}')).json == []
    reply = await api.call("GET", '/tasks?filters={"node":["gone"]}')
    assert (reply.status, reply.message) == (404, "node gone not found")
    for path, name in ("nodes", "role"), ("nodes", "membership"), ("networks", "type"):
        reply = await api.call("GET", f'/{path}?filters={{"{name}":["x"]}}')
        assert (reply.status, reply.message) == (400, f"invalid filter '{name}=x'")


async def test_what_tasks_share_is_written_once_for_a_list(api: Api, monkeypatch) -> None:
    write = Mock(wraps=write_task_template)
    monkeypatch.setattr("swarmlet.api.cluster.tasks.write_task_template", write)
    await create(api, Mode={"Replicated": {"Replicas": 5}})
    assert len((await api.call("GET", "/tasks")).json) == 5
    assert write.call_count == 1


async def test_a_task_is_found_by_its_full_name(api: Api) -> None:
    await create(api)
    (task,) = (await api.call("GET", "/tasks")).json
    assert (await api.call("GET", f"/tasks/web.1.{task['ID']}")).json["ID"] == task["ID"]


async def test_task_shows_why_it_is_pending(api: Api) -> None:
    for node in api.fake.cluster.state.nodes:
        api.fake.cluster.set_down(node)
    await create(api)
    (task,) = (await api.call("GET", "/tasks")).json
    assert task["Status"]["State"] == "pending"
    assert task["Status"]["Err"] == "no suitable node (3 nodes not available)"


async def test_a_task_that_waits_to_be_started_again_does_not_run(api: Api) -> None:
    await create(api)
    cluster = api.fake.cluster
    (id_,) = cluster.observations
    cluster.observations[id_] = dataclasses.replace(cluster.observations[id_], ready=False)
    (task,) = (await api.call("GET", "/tasks")).json
    assert (task["Status"]["State"], task["DesiredState"]) == ("starting", "running")
    (service,) = (await api.call("GET", "/services?status=true")).json
    assert service["ServiceStatus"]["RunningTasks"] == 0


async def test_a_service_may_ask_for_the_default_bridge(api: Api) -> None:
    """`docker service create --network bridge`: the client looks up the id first."""
    id_ = (await api.call("GET", "/networks/bridge?scope=swarm")).json["Id"]
    await create(api, TaskTemplate={**TEMPLATE, "Networks": [{"Target": id_}]})
    shown = (await api.call("GET", "/services/web")).json
    assert not shown["Spec"]["TaskTemplate"].get("Networks")


async def test_a_bridge_of_the_swarm_takes_services(api: Api) -> None:
    """`docker network create --driver bridge --scope swarm`."""
    body = {"Name": "yard", "Driver": "bridge", "Scope": "swarm"}
    assert (await api.call("POST", "/networks/create", body)).status == 201
    shown = (await api.call("GET", "/networks/yard?scope=swarm")).json
    assert (shown["Driver"], shown["Scope"]) == ("bridge", "swarm")
    await create(api, TaskTemplate={**SPEC["TaskTemplate"], "Networks": [{"Target": "yard"}]})
    (task,) = (await api.call("GET", "/tasks")).json
    assert task["NetworksAttachments"][0]["Network"]["Spec"]["Name"] == "yard"


async def test_a_network_shows_services_without_a_virtual_address(api: Api) -> None:
    await api.call("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})
    template = {**SPEC["TaskTemplate"], "Networks": [{"Target": "shop"}]}
    await create(api, TaskTemplate=template, EndpointSpec={"Mode": "dnsrr"})
    for service in (await api.call("GET", "/services")).json:
        assert not service["Endpoint"].get("VirtualIPs")
    shown = (await api.call("GET", "/networks/shop?verbose=true")).json["Services"]["web"]
    assert (shown["VIP"], bool(shown["Tasks"])) == ("", True)


async def test_network_is_created_used_shown_and_refused_removal(api: Api) -> None:
    body = {"Name": "shop", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.7.0.0/24"}]}}
    reply = await api.call("POST", "/networks/create", body)
    assert reply.status == 201
    template = {**SPEC["TaskTemplate"], "Networks": [{"Target": "shop"}]}
    await create(api, TaskTemplate=template)
    shown = (await api.call("GET", "/networks/shop?verbose=true")).json
    assert shown["IPAM"]["Config"] == [{"Subnet": "10.7.0.0/24", "Gateway": "10.128.1.1"}]
    assert shown["Services"]["web"]["VIP"] == "10.128.1.2"
    tasks = (await api.call("GET", "/tasks")).json
    assert [(one["Name"], one["Info"]) for one in shown["Services"]["web"]["Tasks"]] == [
        (f"web.{task['Slot']}.{task['ID']}", {"Host IP": "10.0.0.1"}) for task in tasks
    ]
    sized = {**body, "Name": "any", "IPAM": {"Config": [{"Subnet": "0.0.0.0/24"}]}}
    assert "is only a size" in (await api.call("POST", "/networks/create", sized)).message
    assert shown["Peers"] == [{"Name": H1[:12], "IP": "10.0.0.1"}]
    reply = await api.call("DELETE", "/networks/shop")
    assert (reply.status, "in use by service web" in reply.message) == (409, True)
    names = [n["Name"] for n in (await api.call("GET", "/networks")).json]
    assert names == ["bridge", "host", "ingress", "none", "shop"]
    # As Docker's manual does before it makes another one.
    assert (await api.call("DELETE", "/networks/ingress")).status == 204
    for pattern, found in (("ho", ["host", "shop"]), ("^ho", ["host"]), ("^shop$", ["shop"])):
        reply = await api.call("GET", f'/networks?filters={{"name":["{pattern}"]}}')
        assert [n["Name"] for n in reply.json] == found
    reply = await api.call("GET", '/networks?filters={"dangling":["true"]}')
    assert reply.json == []
    await api.call("DELETE", "/services/web")
    reply = await api.call("GET", '/networks?filters={"dangling":["true"]}')
    assert [n["Name"] for n in reply.json] == ["shop"]
    assert (await api.call("DELETE", "/networks/shop")).status == 204
    assert (await api.call("GET", "/networks/shop?scope=local")).status == 404


async def test_a_name_is_one_network_whatever_its_driver(api: Api) -> None:
    for first, second in (("overlay", "bridge"), ("bridge", "overlay")):
        for driver, status in ((first, 201), (second, 409)):
            for name in ("Name", "name"):
                body = {name: f"{first}-{name}", "Driver": driver}
                assert (await api.call("POST", "/networks/create", body)).status == status


async def test_options_that_mean_nothing_here_are_kept(api: Api) -> None:
    for driver in ("bridge", "overlay"):
        options = {"com.example.colour": "blue"}
        body = {"Name": driver[:2], "Driver": driver, "Options": options}
        reply = await api.call("POST", "/networks/create", body)
        assert reply.status == 201
        shown = (await api.call("GET", f"/networks/{driver[:2]}")).json["Options"]
        assert options.items() <= shown.items()


GATEWAY_MODE = "com.docker.network.bridge.gateway_mode_ipv4"
TRUSTED = "com.docker.network.bridge.trusted_host_interfaces"


async def test_the_network_for_published_ports_is_listed_before_it_is_made_until_it_is_removed(
    api: Api,
) -> None:
    async def overlays() -> dict[str, bool]:
        listed = (await api.call("GET", "/networks")).json
        return {one["Name"]: one["Ingress"] for one in listed if one["Driver"] == "overlay"}

    cluster = api.fake.cluster
    await cluster.remove_networks(list(cluster.state.networks))
    assert await overlays() == {"ingress": True}
    body = {"Name": "ingress", "Driver": "overlay"}
    assert (await api.call("POST", "/networks/create", body)).status == 201
    assert await overlays() == {"ingress": False, "ingress-2": True}
    for status in (204, 404):
        assert (await api.call("DELETE", "/networks/ingress-2")).status == status
    assert await overlays() == {"ingress": False}


TWO = [{"Subnet": "10.5.0.0/24"}, {"Subnet": "10.6.0.0/24"}]


async def test_networks_that_cannot_be_are_refused_by_path(api: Api) -> None:
    for body, message in (
        ({"Driver": "weave"}, "Driver: 'weave' is not supported"),
        ({"EnableIPv4": False}, "needs --ipv6"),
        ({"EnableIPv4": False, "EnableIPv6": True, "Ingress": True}, "ingress network has IPv4"),
        ({"Scope": "local"}, "Scope: 'local'"),
        ({"IPAM": {"Config": [{"Subnet": "224.1.0.0/24"}]}}, "has multicast addresses"),
        ({"IPAM": {"Config": [{"Subnet": "::ffff:a00:0/120"}]}}, "stand for IPv4 addresses"),
        ({"Driver": "bridge", "IPAM": {"Config": [{"Subnet": "fe80::/64"}]}}, "has link-local"),
        ({"EnableIPv6": True, "Options": {MTU_OPTION: "600"}}, "too little for IPv6"),
        ({"Driver": "macvlan", "Options": {"parent": "lo"}}, "lo is not on a LAN"),
        ({"Driver": "bridge", "Scope": "global"}, "Scope: 'global' is not local or swarm"),
        ({"Driver": "bridge", "Options": {GATEWAY_MODE: "open"}}, f"{GATEWAY_MODE}: 'open'"),
        ({"Driver": "bridge", "Options": {GATEWAY_MODE: "isolated"}}, "with --internal"),
        ({"Driver": "bridge", "Options": {TRUSTED: 'a" }'}}, "is not a list of interfaces"),
        ({"Driver": "bridge", "IPAM": {"Config": [{"Subnet": "x"}]}}, "subnet 'x'"),
        ({"IPAM": {"Config": [{"IPRange": "x"}]}}, "an IP range needs a subnet"),
        (
            {"Driver": "bridge", "IPAM": {"Config": TWO}},
            "one subnet of IPv4; give one, or make an ov",
        ),
        ({"Ingress": True, "IPAM": {"Config": TWO}}, "the ingress network has one subnet"),
        ({"IPAM": {"Config": [{"Subnet": f"10.5.{n}.0/24"} for n in range(65)]}}, "more than 64"),
        ({"IPAM": {"Config": [TWO[0], TWO[0]]}}, "10.5.0.0/24 overlaps 10.5.0.0/24"),
        ({"IPAM": {"Config": [{"Subnet": "10.0.0.1/24"}]}}, "ipam.config[0].subnet"),
    ):
        asked = {"Name": "n", "Driver": "overlay", **body}
        reply = await api.call("POST", "/networks/create", asked)
        assert reply.status == 400
        assert message in reply.message


async def test_a_manager_that_the_leader_cannot_count_on_says_why(api: Api) -> None:
    recovery = api.fake.recovery
    recovery.known = {0: RaftPeer(reachable=False, reason="it is silent")}
    _, h2, _ = (await api.call("GET", "/nodes")).json
    assert h2["ManagerStatus"]["Reachability"] == "unreachable"
    assert h2["Status"] == {"State": "ready", "Addr": "10.0.0.2", "Message": "it is silent"}
    recovery.known = {0: RaftPeer(reason="it is catching up")}
    h2 = (await api.call("GET", "/nodes/h2")).json
    assert h2["ManagerStatus"]["Reachability"] == "reachable"
    assert h2["Status"]["Message"] == "it is catching up"


async def test_nodes_show_state_role_and_reachability(api: Api) -> None:
    api.fake.cluster.set_down(H2)
    h1, h2, h3 = (await api.call("GET", "/nodes")).json
    assert h1["ManagerStatus"] == {
        "Leader": True,
        "Reachability": "reachable",
        "Addr": "10.0.0.1:2377",
    }
    assert h2["Status"] == {"State": "down", "Addr": "10.0.0.2"}
    assert h2["ManagerStatus"]["Reachability"] == "unreachable"
    assert "ManagerStatus" not in h3
    assert h3["Description"]["Platform"] == {"Architecture": "x86_64", "OS": "linux"}
    assert api.fake.cluster.state.nodes[H2].state is NodeState.DOWN
    reply = await api.call("GET", '/nodes?filters={"role":["worker"]}')
    assert [node["ID"] for node in reply.json] == [H3]
    assert (await api.call("DELETE", "/nodes/h2")).status == 200
    assert (await api.call("GET", "/nodes/h2")).message == "node h2 not found"


async def test_info_names_the_file_system_below(api: Api) -> None:
    status = dict((await api.call("GET", "/info")).json["DriverStatus"])
    assert status["Supports d_type"] == "true"
    assert file_system_of("/proc") == "proc"
    assert file_system_of("/nosuch") == "unknown"


@pytest.mark.parametrize("kind", ["service", "config"])
async def test_other_work_has_its_turn_while_a_list_is_written(
    api: Api, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    turns, others = [], list[None]()

    def note(*_: object) -> dict[str, str]:
        turns.append(len(others))
        trio.lowlevel.current_trio_token().run_sync_soon(others.append, None)
        return {}

    assert (await api.call("GET", f"/{kind}s")).json == []
    for name in "abcdef":
        body = {**SPEC, "Name": name} if kind == "service" else {"Name": name, "Data": "eHh4"}
        await api.call("POST", f"/{kind}s/create", body)
    whole = (await api.call("GET", f"/{kind}s")).json
    monkeypatch.setattr("swarmlet.http.exchange.LIST_BYTES_AT_ONCE", 1)
    for module in ("services", "resources"):
        monkeypatch.setattr(f"swarmlet.api.cluster.{module}.error_of", note)
    assert (await api.call("GET", f"/{kind}s")).json == whole
    assert len(set(turns)) > 1


@pytest.mark.parametrize("filters", ['{"label":["stack=shop"]}', '{"service":["web"]}'])
async def test_ps_waits_for_the_first_task_of_a_new_service(
    api: Api, filters: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await create(api, Labels={"stack": "shop"}, Mode={"Replicated": {"Replicas": 1}})
    late = api.fake.cluster.view
    (service,) = late.state.services.values()
    state = replace(late.state, tables={**late.state.tables, Table.TASK: {}})
    early = replace(late, state=state, now=service.created_at)
    views = iter([early] * 5)
    monkeypatch.setattr(Call, "view", property(lambda _: next(views, late)))
    assert len((await api.call("GET", f"/tasks?filters={filters}")).json) == 1


async def test_a_changed_scheduled_job_shows_its_latest_run(api: Api) -> None:
    await create(api, Mode={"Replicated": {"Replicas": 1}})
    cluster = api.fake.cluster
    (task,) = cluster.state.tasks.values()
    cluster.end_task(task.id, Outcome(state=TaskState.COMPLETE, at=NOW))
    service, ran = cluster.state.services[task.service], task.spec_version
    spec = replace(service.spec, mode=ReplicatedJob(), schedule=Schedule(cron="0 3 * * *"))
    draft = Draft(cluster.state)
    draft.put(replace(service, spec=spec, spec_version=ran + 1, run_version=ran, due_at=NOW - 60))
    cluster.commit(draft)
    (job,) = (await api.call("GET", "/services?status=true")).json
    assert job["ServiceStatus"]["CompletedTasks"] == 1
    (awaited,) = (await api.call("GET", '/tasks?filters={"_up-to-date":["true"]}')).json
    assert awaited["JobIteration"] == job["JobStatus"]["JobIteration"]
    assert job["JobStatus"]["LastExecution"] == awaited["CreatedAt"]


@pytest.mark.parametrize(
    ("run", "age", "state"),
    [(0, 0, "completed"), (1, 0, "completed"), (2, 0, None), (2, 60, "completed")],
)
async def test_dockers_client_does_not_wait_for_a_schedule(
    api: Api, run: int, age: int, state: str | None
) -> None:
    await create(api)
    draft = Draft(api.fake.cluster.state)
    (service,) = draft.state.services.values()
    spec = replace(service.spec, mode=ReplicatedJob(), schedule=Schedule(cron="0 3 * * *"))
    at = service.updated_at - age
    draft.put(replace(service, spec=spec, spec_version=2, spec_version_at=at, run_version=run))
    api.fake.cluster.commit(draft)
    docker = (("User-Agent", "Docker-Client/26.1.5"),)
    job = (await api.call("GET", f"/services/{service.id}", headers=docker)).json
    assert job.get("UpdateStatus", {}).get("State") == state
    assert job["JobStatus"]["LastExecution"].startswith("0001") == (not run)


@pytest.mark.parametrize(
    ("user", "userns", "warns"),
    [("65536", "", True), ("65535", "", False), ("65536", "host", False)],
)
async def test_an_id_that_costs_the_user_namespace_is_warned_of(
    api: Api, user: str, userns: str, warns: bool
) -> None:
    task = {"ContainerSpec": {"Image": "busybox", "User": user}}
    spec = {**SPEC, "TaskTemplate": task, "Swarmlet": {"Userns": userns}}
    made = await api.call("POST", "/services/create", spec)
    version = (await api.call("GET", "/services/web")).json["Version"]["Index"]
    changed = await api.call("POST", f"/services/web/update?{version=}", spec)
    for reply in made, changed:
        assert ("without a user namespace" in str(reply.json["Warnings"])) is warns


@pytest.mark.parametrize(
    ("at_create", "at_update", "asks"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
async def test_the_stored_login_asks_a_registry_that_dockers_client_could_not(
    api, monkeypatch, at_create, at_update, asks
):
    login = ("X-Registry-Auth", base64.b64encode(b'{"username":"a","password":"b"}').decode())
    await create(api)
    draft = Draft(api.fake.cluster.state)
    (service,) = draft.state.services.values()
    draft.put(replace(service, registry_auth=login[1] * at_create))
    api.fake.cluster.commit(draft)
    version = (await api.call("GET", "/services/web")).json["Version"]["Index"]
    update = AsyncMock(wraps=api.fake.cluster.update_service)
    monkeypatch.setattr(type(api.fake.cluster), "update_service", update)
    headers = ("User-Agent", "Docker-Client/28.2.2"), *(login,) * at_update
    await api.call("POST", f"/services/web/update?version={version}", SPEC, headers=headers)
    assert update.call_args.kwargs["ask_registry"] is asks


@pytest.mark.parametrize("after_boot", [False, True])
async def test_the_first_leader_after_a_boot_hears_its_nodes_before_it_lists_tasks(
    api, monkeypatch, after_boot
):
    cluster = api.fake.cluster
    view = replace(cluster.view, after_boot=after_boot, connections={H2: Connection.UNKNOWN})
    monkeypatch.setattr(type(cluster), "view", view)
    monkeypatch.setattr(type(cluster), "hear_nodes", heard := AsyncMock(), raising=False)
    assert (await api.call("GET", "/tasks")).status == 200
    assert heard.await_count == after_boot
