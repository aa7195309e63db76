"""A call that comes while the managers elect a leader."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock, memory_stream_pair

from swarmlet.api.backend import ELECTION_SECONDS
from swarmlet.api.http import forwarding
from swarmlet.api.http.forwarding import RETRY_SECONDS
from swarmlet.manager.errors import Unavailable, Unclear
from swarmlet.model import NodeId
from tests.api.fake import H1, H2, H3, NOW
from tests.api.fakecluster import Asked
from tests.api.serving import Api
from tests.api.test_logs import follow, lines_until, write
from tests.api.test_services import SPEC

SHOP = {"Name": "shop", "Driver": "overlay", "Attachable": True}


@pytest.mark.parametrize(
    ("has_majority", "seconds", "status"),
    [
        (True, RETRY_SECONDS + 2, 200),
        (True, ELECTION_SECONDS + 2, 503),
        (False, RETRY_SECONDS + 2, 503),
    ],
)
async def test_a_slow_election_is_waited_for_if_it_can_end(
    api: Api, autojump_clock: MockClock, has_majority: bool, seconds: float, status: int
) -> None:
    node = api.fake.nodes[H2]
    node.status = replace(node.status, has_majority=has_majority)
    api.fake.unreachable.add(H1)

    async def elect() -> None:
        await trio.sleep(seconds)
        api.fake.unreachable.clear()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(elect)
        assert (await api.call("GET", "/services", node=H2)).status == status


@pytest.mark.parametrize(("asked", "has_majority"), [(H2, True), (H2, False), (H3, False)])
async def test_the_networks_of_the_swarm_are_listed_from_memory_only_if_no_leader_is_to_come(
    api: Api, monkeypatch: pytest.MonkeyPatch, asked, has_majority
) -> None:
    await api.call("POST", "/networks/create", SHOP)
    node = api.fake.nodes[asked]
    node.status = replace(node.status, has_majority=has_majority)
    ways = Unavailable("no leader"), await node.dial_api(None)
    monkeypatch.setattr(node, "dial_api", AsyncMock(side_effect=ways))
    listed = await api.call("GET", "/networks", node=asked)
    assert b"shop" in listed.text
    assert ("warning" not in listed.headers) is (has_majority or asked == H3)


@pytest.mark.parametrize(
    ("words", "wanted"),
    [(("GET", "/networks"), b"shop"), (("POST", "/services/create", SPEC), b'"ID"')],
)
async def test_a_silent_leader_is_waited_for_only_until_there_is_another(
    api: Api, monkeypatch: pytest.MonkeyPatch, words, wanted
) -> None:
    monkeypatch.setattr(forwarding, "REPLACED_AFTER", 0)
    await api.call("POST", "/networks/create", SHOP)
    node = api.fake.nodes[H2]
    node.status = replace(node.status, has_majority=True, leader=H3)
    mine, silent = memory_stream_pair()
    monkeypatch.setattr(node, "dial_api", AsyncMock(side_effect=(mine, await node.dial_api(None))))

    async def elect() -> None:
        await silent.receive_some()
        node.status = replace(node.status, leader=H1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(elect)
        with trio.fail_after(forwarding.ANSWER_SECONDS / 2):
            assert wanted in (await api.call(*words, node=H2)).text


@pytest.mark.parametrize("target", ["/_ping", "/version"], ids=["not JSON", "too long"])
async def test_an_unusable_answer_is_not_asked_for_again(api: Api, target: str) -> None:
    node = api.fake.nodes[H3]
    assert await forwarding.look_at_leader(node, target, seconds=5, bytes_max=10) == (0, None)
    assert len(api.fake.dialled) == 1


@pytest.mark.parametrize("asked", [H1, H2])
async def test_a_followed_log_outlives_the_leader(
    api: Api, asked: NodeId, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.api.cluster.logs.NEW_TASKS_SECONDS", 0.01)
    await api.call("POST", "/services/create", {**SPEC, "Mode": {"Replicated": {"Replicas": 3}}})
    api.fake.run_containers()
    write(api, H3, "before", at=NOW)
    upstream = await follow(api, "", asked)
    assert await lines_until(upstream, "before") == ["before"]
    api.fake.nodes[H1].status = replace(api.fake.nodes[H1].status, is_leader=False)
    for stream in list(api.fake.dialled):
        await stream.aclose()
    write(api, H3, "after", at=NOW + 1)
    assert await lines_until(upstream, "after") == ["after"]
    await upstream.aclose()


async def test_logs_that_a_manager_does_not_know_come_from_the_leader(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(api.fake.nodes[H2]), "own_view", api.fake.cluster.view)
    await api.call("POST", "/services/create", SPEC)
    assert (await api.call("GET", "/services/web/logs?stdout=1", node=H2)).status == 200


async def test_only_an_idempotent_change_is_made_if_its_first_try_may_be_forgotten(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    find_made = Asked.find_made

    def forgetful(self: Asked, *, repeated: bool, after: int = 0) -> str | None:
        if repeated and after < 7:
            raise Unclear("forgotten")
        return find_made(self, repeated=repeated)

    monkeypatch.setattr(Asked, "find_made", forgetful)
    again = ("Swarmlet-Repeated", "1")
    for after, status in (("6", 504), ("x", 504), ("7", 201)):
        headers = again, ("Swarmlet-After", after)
        assert (await api.call("POST", "/networks/create", SHOP, headers=headers)).status == status
    assert (await api.call("DELETE", "/swarmlet/endpoints?id=a", headers=(again,))).status < 300
    path, tag = "/swarmlet/registry/app", {"Tag": "1", "Digest": f"sha256:{'a' * 64}", "Size": 1}
    assert (await api.call("PUT", path, tag, headers=(again,), node=H3)).status == 204
    assert (await api.call("DELETE", f"{path}?tag=1", headers=(again,), node=H3)).status == 204
