"""Handing calls to the leader: long answers, streams and upgrades pass as they are."""

from __future__ import annotations

from copy import copy
from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.forwarding import ANSWER_SECONDS, RETRY_SECONDS, forward
from swarmlet.api.http.rights import Right
from swarmlet.http.exchange import (
    WHOLE_BYTES_MAX,
    Answer,
    Body,
    RawStream,
    Response,
    Send,
    Streamed,
    Upgraded,
)
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.manager.errors import Unavailable
from swarmlet.model import NodeId
from tests.api.fake import H1, H2
from tests.api.serving import Api
from tests.api.test_services import SPEC
from tests.lab import eventually


@pytest.fixture
def long_api(api: Api) -> Api:
    """An API with three more routes that only the leader answers."""
    api.closed = trio.Event()

    async def large(call: Call) -> Answer:
        return Response(200, b"x" * (WHOLE_BYTES_MAX + 1), (("X-Mark", "kept"),))

    async def endless(call: Call) -> Answer:
        async def produce(send: Send) -> None:
            try:
                await send(b"one")
                await trio.sleep_forever()
            finally:
                api.closed.set()

        return Streamed(200, produce)

    async def shout(call: Call) -> Answer:
        greeting = await call.request.body.read()

        async def run(raw: RawStream) -> None:
            await raw.send_all(greeting)
            while data := await raw.receive_some():
                await raw.send_all(data.upper())
            await raw.send_all(b"bye")
            await raw.send_eof()

        return Upgraded(run, "application/x-shout")

    api.fake.more_routes = (
        Route("GET", "/t/large", large, Right.READ),
        Route("GET", "/t/endless", endless, Right.READ),
        Route("POST", "/t/shout", shout, Right.READ),
    )
    return api


async def test_a_container_elsewhere_may_take_its_time(api: Api, autojump_clock: MockClock) -> None:
    """`docker stop -t 120`, or `docker cp` of a large file: minutes go by without an answer."""

    async def slow(call: Call) -> Answer:
        size = len(await call.request.body.read())
        await trio.sleep(120)
        return Response(200, b"%d" % size)

    async def hand_over(call: Call) -> Answer:
        left = [b"piece"] * 5

        async def receive() -> bytes:
            await trio.sleep(30)
            return left.pop() if left else b""

        request = replace(call.request, body=Body(receive))
        return await forward(request, call.node, to=H2, target="/t/slow")

    api.fake.more_routes = (
        Route("POST", "/t/slow", slow, Right.NODE),
        Route("POST", "/t/hand", hand_over, Right.NODE),
    )
    reply = await api.call("POST", "/t/hand")
    assert (reply.status, reply.text) == (200, b"25")


async def test_leader_that_loses_its_power_while_it_is_dialled(
    api: Api, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    """The connection breaks at once, the next try takes all its patience, then another leads."""
    follower = api.fake.nodes[H2]
    dial, time_limit = follower.dial_api, [0.0, 5.0]

    async def dial_api(node: NodeId | None, looks: bool) -> trio.abc.HalfCloseableStream:
        if time_limit:
            await trio.sleep(time_limit.pop(0))
            raise Unavailable("the leader cannot be reached")
        return await dial(node)

    monkeypatch.setattr(follower, "dial_api", dial_api)
    assert (await api.call("GET", "/services", node=H2)).status == 200
    assert not time_limit


async def test_the_leader_is_asked_in_the_version_of_the_client(api: Api) -> None:
    async def echo(call: Call) -> Answer:
        return Response(200, call.request.target.encode())

    api.fake.more_routes = (Route("GET", "/t/echo", echo, Right.READ),)
    for asked in ("/v1.57", "/v1.41", ""):
        reply = await api.call("GET", f"{asked}/t/echo?a=/b", node=H2)
        assert reply.text == f"{asked}/t/echo?a=/b".encode()


async def test_large_answer_passes_with_its_headers(long_api: Api) -> None:
    reply = await long_api.call("GET", "/t/large", node=H2)
    assert len(reply.text) == WHOLE_BYTES_MAX + 1
    assert reply.headers["x-mark"] == "kept"


async def test_headers_pass_in_any_alphabet(api: Api) -> None:
    async def tell(call: Call) -> Answer:
        return Response(200, call.request.headers["user-agent"].encode("latin-1"))

    api.fake.more_routes = (Route("GET", "/t/tell", tell, Right.READ),)
    name = "Jürgens Docker".encode()
    headers = (("User-Agent", name.decode("latin-1")),)
    assert (await api.call("GET", "/t/tell", node=H2, headers=headers)).text == name


async def test_client_that_goes_away_ends_the_leaders_stream(long_api: Api) -> None:
    upstream = Upstream(long_api.connect(H2))
    assert (await upstream.request("GET", "/t/endless")).status == 200
    assert await upstream.receive() == b"one"
    await upstream.aclose()
    with trio.fail_after(60):
        await long_api.closed.wait()


async def test_leader_that_goes_away_breaks_the_stream_off(long_api: Api) -> None:
    upstream = Upstream(long_api.connect(H2))
    await upstream.request("GET", "/t/endless")
    assert await upstream.receive() == b"one"
    for stream in long_api.fake.dialled:
        await stream.aclose()
    with pytest.raises(Broken):
        await upstream.receive()


async def test_upgrade_is_carried_both_ways_and_half_closed(long_api: Api) -> None:
    upstream = Upstream(long_api.connect(H2))
    head = await upstream.request("POST", "/t/shout", upgrade=True)
    assert head.status == 101
    assert dict(head.headers)[next(n for n, _ in head.headers if n.lower() == "content-type")] == (
        "application/x-shout"
    )
    raw = upstream.raw()
    await raw.send_all(b"hello")
    assert await _read(raw, 5) == b"HELLO"
    await raw.send_eof()
    assert await _read(raw, 3) == b"bye"
    assert await raw.receive_some() == b""


async def test_a_manager_tells_what_it_knew_while_nobody_can_lead(api: Api) -> None:
    await api.call("POST", "/services/create", SPEC)
    follower = api.fake.nodes[H2]
    why = "no manager leads: 2 of the 3 managers are needed"
    follower.status = replace(follower.status, leader=None, error=why)
    reply = await api.call("GET", "/services", node=H2)
    assert [service["Spec"]["Name"] for service in reply.json] == ["web"]
    assert why in reply.headers["warning"]
    assert "may be old" in reply.headers["warning"]
    nodes = (await api.call("GET", "/nodes", node=H2)).json
    assert not any(node.get("ManagerStatus", {}).get("Leader") for node in nodes)
    assert (await api.call("GET", "/swarm/unlockkey", node=H2)).json == {"UnlockKey": ""}
    refused = await api.call("GET", "/swarm", node=H2)  # its tokens only a leader shows
    assert (refused.status, why in refused.message) == (503, True)


async def _read(raw: RawStream, count: int) -> bytes:
    data = b""
    with trio.fail_after(60):
        while len(data) < count:
            data += await raw.receive_some()
    return data


@pytest.mark.parametrize("node", [H1, H2], ids=["elected again", "after a long wait"])
async def test_a_change_whose_term_ends_goes_to_the_next(api, monkeypatch, mock_clock, node):
    mock_clock.rate = 1  # one that jumps by itself would do so while a thread reads the routes
    create = type(api.fake.cluster).create_service

    async def lose_the_term(*_, **__):
        mock_clock.jump(2 * RETRY_SECONDS)
        await trio.testing.wait_all_tasks_blocked()
        monkeypatch.setattr(type(api.fake.cluster), "create_service", create)
        api.fake.cluster = copy(api.fake.cluster)
        raise Unavailable("a new leader was elected meanwhile")

    monkeypatch.setattr(type(api.fake.cluster), "create_service", lose_the_term)
    assert (await api.call("POST", "/services/create", SPEC, node=node)).status == 201


@pytest.mark.parametrize("moves", ["this node", "the leader"])
async def test_a_call_is_sent_again_when_an_address_changes(api, moves):
    node = api.fake.nodes[H2]

    async def move():
        await eventually(lambda: api.fake.unserved)
        await trio.testing.wait_all_tasks_blocked()
        api.fake.silent.clear()
        moved = [replace(one, address="192.0.2.99") for one in node.status.managers]
        change = {"address": "192.0.2.99"} if moves == "this node" else {"managers": moved}
        node.status = replace(node.status, **change)

    api.fake.silent.add(H1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(move)
        with trio.fail_after(ANSWER_SECONDS / 2):
            assert (await api.call("POST", "/services/create", SPEC, node=H2)).status == 201
