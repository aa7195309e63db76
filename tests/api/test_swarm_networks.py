"""What a node asks the leader about the swarm's networks."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.api.backend import LocalState
from swarmlet.api.cluster import networks as swarm
from swarmlet.api.host import networks
from swarmlet.daemon.swarmnetworks import SwarmNetworks
from swarmlet.engine.lifecycle import Stage
from swarmlet.http.exchange import json_response
from swarmlet.manager.errors import Unavailable
from tests.api.fake import H1, H3
from tests.api.serving import Api
from tests.engine.test_networks import record


async def test_a_long_list_of_the_leader_is_not_left_out(api: Api, monkeypatch) -> None:
    rows = [{"Name": f"n{n}", "Id": str(n), "Labels": {"a": "x" * (1 << 18)}} for n in range(65)]
    monkeypatch.setattr(swarm, "list_networks", AsyncMock(return_value=json_response(rows)))
    monkeypatch.setattr(networks, "LEADER_SECONDS", float("inf"))
    reply = await api.call("GET", '/networks?filters={"name":["n64"]}', node=H3)
    assert [row["Name"] for row in reply.json] == ["n64"]
    assert "warning" not in reply.headers


async def test_a_list_that_is_not_the_leaders_says_so(api: Api) -> None:
    api.fake.unreachable.add(H1)
    reply = await api.call("GET", "/networks", node=H3)
    assert [row["Name"] for row in reply.json] == ["bridge", "host", "none"]
    assert "networks that this node knows" in reply.headers["warning"]


@pytest.mark.parametrize("node", [H1, H3])
async def test_finding_a_network_describes_none_of_its_members(api: Api, monkeypatch, node) -> None:
    body = {"Name": "shop", "Driver": "overlay", "Attachable": True}
    await api.call("POST", "/networks/create", body)
    asking = SwarmNetworks(lambda: api.fake.router(node).respond, lambda: True)
    shop = await asking.find_network("shop")
    engine = api.fake.nodes[node].engine
    member = engine.new(record(shop), Stage.RESTING)
    engine.table[member.id] = member
    describe = Mock(return_value={})
    monkeypatch.setattr(networks, "connected_containers", describe)
    monkeypatch.setattr(swarm, "write_status", describe)
    assert await asking.find_network("shop") == shop
    describe.assert_not_called()


@pytest.mark.parametrize("node", [H1, H3])
async def test_a_subnet_that_is_only_shown_gives_no_container_an_address(api: Api, node) -> None:
    ipam = {"Config": [{"Subnet": "10.9.0.0/24"}, {"Subnet": "fd00:9::/124"}]}
    body = {"Name": "shop", "Driver": "overlay", "Attachable": True, "IPAM": ipam}
    await api.call("POST", "/networks/create", body)
    asking = SwarmNetworks(lambda: api.fake.router(node).respond, lambda: True)
    found = (await asking.find_network("shop")).swarm
    assert found is not None
    assert (found.subnet_ipv6, found.more_subnets) == ("", ())


async def test_an_ingress_network_that_is_only_listed_is_found_by_its_short_id(api: Api) -> None:
    await api.fake.cluster.remove_networks(list(api.fake.cluster.state.networks))
    (listed,) = (row for row in (await api.call("GET", "/networks")).json if row["Ingress"])
    path = f"/networks/{listed['Id'][:-1]}"
    assert (await api.call("GET", path)).status == 200
    assert (await api.call("DELETE", path)).status == 204


async def test_a_worker_says_that_there_is_no_such_network_to_remove(api: Api) -> None:
    await api.call("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})
    assert (await api.call("DELETE", "/networks/shop", node=H3)).status == 503
    reply = await api.call("DELETE", "/networks/other", node=H3)
    assert (reply.status, reply.message) == (404, "network other not found")


@pytest.mark.parametrize("method", ["GET", "DELETE"])
@pytest.mark.parametrize("state", [LocalState.PENDING, LocalState.LOCKED, LocalState.ERROR])
async def test_a_node_on_its_own_has_no_network_that_it_does_not_know(api: Api, method, state):
    node = api.fake.nodes[H3]
    node.status = replace(node.status, state=state)
    reply = await api.call(method, "/networks/other", node=H3)
    assert reply.status == 404
    assert reply.message.startswith("network other not found")
    assert "no leader" in reply.message
    assert (await api.call("GET", "/networks/other?scope=swarm", node=H3)).status == 503


async def test_a_prune_that_finds_nothing_writes_nothing(api: Api) -> None:
    before = api.fake.cluster.state.index
    assert (await api.call("POST", "/networks/prune")).json == {"NetworksDeleted": None}
    assert api.fake.cluster.state.index == before


async def test_a_prune_goes_on_when_the_swarm_refuses_its_part(api: Api, monkeypatch) -> None:
    await api.call("POST", "/networks/create", {"Name": "shop", "Driver": "overlay"})
    refuse = AsyncMock(side_effect=Unavailable("no manager leads"))
    monkeypatch.setattr(networks, "answer_as", refuse)
    reply = await api.call("POST", "/networks/prune")
    assert (reply.status, reply.json) == (200, {"NetworksDeleted": None})
    assert "networks stay: no manager leads" in reply.headers["warning"]


async def test_a_bridge_and_an_overlay_that_are_made_at_once_do_not_share_a_name(api):
    statuses = []

    async def create(driver):
        body = {"Name": "shop", "Driver": driver}
        statuses.append((await api.call("POST", "/networks/create", body)).status)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(create, "bridge")
        nursery.start_soon(create, "overlay")
    assert sorted(statuses) == [201, 409]
