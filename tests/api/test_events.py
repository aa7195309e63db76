"""GET /events: what is remembered, streamed and filtered."""

from __future__ import annotations

import json
import weakref
from collections import UserDict
from unittest.mock import Mock
from urllib.parse import quote

import pytest
import trio
import trio.lowlevel
from trio.testing import lockstep_stream_pair, wait_all_tasks_blocked

from swarmlet.api.backend import Event
from swarmlet.api.host import system
from swarmlet.http.serving import serve_stream
from swarmlet.http.upstream import Broken, Upstream
from swarmlet.util.waiting import CROWD_AT_ONCE
from tests.api.fake import H1, NOW
from tests.api.serving import Api


async def test_events_are_remembered_streamed_and_filtered(api: Api) -> None:
    events = api.fake.nodes[H1].events
    attributes = {"name": "web"}
    for action, kind, id_ in (
        ("create", "service", "s1"),
        ("update", "service", "s2"),
        ("create", "node", "n1"),
    ):
        events.publish(Event(type=kind, action=action, id=id_, at=NOW, attributes=attributes))
    upstream = Upstream(api.connect())
    filters = '{"type":["service"],"event":["create"]}'
    head = await upstream.request("GET", f"/events?filters={filters}&since={NOW - 1}")
    assert head.status == 200
    with trio.fail_after(60):
        event = json.loads(await upstream.receive())
        assert event["Actor"] == {"ID": "s1", "Attributes": attributes}
        assert (event["Type"], event["Action"], event["time"]) == ("service", "create", int(NOW))
        events.publish(Event(type="service", action="create", id="s3", at=NOW))
        assert json.loads(await upstream.receive())["Actor"]["ID"] == "s3"
    await upstream.aclose()


async def test_events_are_written_as_go_writes_them(api: Api) -> None:
    attributes = {"name": "web", "image": "box"}
    event = Event(type="container", action="die", id="c", at=NOW, attributes=attributes)
    api.fake.nodes[H1].events.publish(event)
    reply = await api.call("GET", f"/events?since=0&until={NOW + 1}")
    assert b'"Action":"die","Actor":{"ID":"c","Attributes":{"image":"box","name"' in reply.text


async def test_events_since_0_are_all_that_are_remembered(api: Api) -> None:
    events, upstream = api.fake.nodes[H1].events, Upstream(api.connect())
    events.publish(Event(type="node", action="update", id="past", at=NOW))
    await upstream.request("GET", "/events?since=0")
    await wait_all_tasks_blocked()
    events.publish(Event(type="node", action="update", id="new", at=NOW))
    assert b'"past"' in await upstream.receive()
    await upstream.aclose()


async def test_few_listeners_of_a_crowd_are_served_at_a_time(api: Api, monkeypatch) -> None:
    monkeypatch.setattr(system, "write_event", written := Mock(wraps=system.write_event))
    listeners = [Upstream(api.connect()) for _ in range(100)]
    for listener in listeners:
        await listener.request("GET", "/events")
    await wait_all_tasks_blocked()
    for id_ in "abc":
        api.fake.nodes[H1].events.publish(Event(type="node", action="update", id=id_, at=NOW))
    for _ in range(200):
        before = written.call_count
        await trio.lowlevel.checkpoint()
        assert written.call_count - before <= 2 * CROWD_AT_ONCE
    assert written.call_count == 300
    for listener in listeners:
        await listener.aclose()


async def test_a_listener_misses_nothing_of_a_burst(api: Api) -> None:
    events, upstream = api.fake.nodes[H1].events, Upstream(api.connect())
    events.publish(Event(type="node", action="update", id="first", at=NOW))
    await upstream.request("GET", f"/events?since={NOW}")
    text = await upstream.receive()  # it listens
    for n in range(5000):
        events.publish(Event(type="container", action="die", id=f"c{n}", at=NOW))
    with trio.fail_after(60):
        while b"c4999" not in text[-500:]:
            text += await upstream.receive()
    assert text.count(b"\n") == 5001
    await upstream.aclose()


async def test_events_of_the_past_end_by_themselves(api: Api) -> None:
    events = api.fake.nodes[H1].events
    for n in range(300):
        events.publish(Event(type="node", action="update", id=f"n{n}", at=NOW + n))
    reply = await api.call("GET", f"/events?since={NOW}&until={NOW + 50}")
    ids = [json.loads(line)["Actor"]["ID"] for line in reply.text.splitlines()]
    assert ids == [f"n{n}" for n in range(44, 51)], "the last 256 are remembered"
    reply = await api.call("GET", f"/events?until={NOW}")
    assert (reply.status, reply.text) == (200, b""), "nobody asked for what was before"


@pytest.mark.parametrize(
    ("filters", "wanted"),
    [
        ({"container": ["web"]}, ["c1"]),
        ({"container": ["c1", "c2"]}, ["c1", "c2"]),
        ({"volume": ["web"]}, ["web"]),
        ({"service": ["web"]}, ["c2"]),
        ({"network": ["n1"]}, ["n1"]),
        ({"network": ["nosuch"]}, []),
        ({"image": ["busybox"]}, ["c1", "i1"]),
        ({"image": ["busybox:1"]}, ["i1"]),
        ({"image": ["host:5000/a"]}, ["c2"]),
        ({"image": ["host"]}, []),
        ({"container": ["web"], "status": ["die"]}, ["c1"]),
        ({"image": ["busybox"], "type": ["container"]}, ["c1"]),
    ],
)
async def test_who_asks_for_events_of_one_thing_hears_of_nothing_else(
    api: Api, filters: dict[str, list[str]], wanted: list[str]
) -> None:
    of_web = {"com.docker.swarm.service.name": "web"}
    for kind, id_, attributes in (
        ("container", "c1", {"name": "web", "image": "busybox"}),
        ("container", "c2", {"name": "db", "image": "host:5000/a:2", **of_web}),
        ("volume", "web", {"driver": "local"}),
        ("network", "n1", {"name": "yard"}),
        ("image", "i1", {"name": "busybox:1"}),
    ):
        event = Event(type=kind, action="create", id=id_, at=NOW, attributes=attributes)
        api.fake.nodes[H1].events.publish(event)
    query = f"filters={quote(json.dumps(filters))}&since={NOW}&until={NOW}"
    reply = await api.call("GET", f"/events?{query}")
    assert [json.loads(line)["Actor"]["ID"] for line in reply.text.splitlines()] == wanted


async def test_a_listener_that_is_too_slow_learns_of_it(api: Api, monkeypatch) -> None:
    monkeypatch.setattr("swarmlet.daemon.events.WAITING_MAX", 1)
    events, upstream = api.fake.nodes[H1].events, Upstream(api.connect())
    await upstream.request("GET", "/events")
    await wait_all_tasks_blocked()
    for n in range(5):
        events.publish(Event(type="node", action="update", id=f"n{n}", at=NOW))

    async def read_all() -> None:
        while await upstream.receive():
            pass

    with trio.fail_after(5), pytest.raises(Broken):
        await read_all()
    await upstream.aclose()


async def test_what_waits_when_the_time_is_up_is_still_sent(api: Api, monkeypatch) -> None:
    events = api.fake.nodes[H1].events

    def happen_meanwhile(*_: float) -> tuple[Event, ...]:
        for n in range(4):
            events.publish(Event(type="node", action="update", id=f"n{n}", at=NOW + n))
        return ()

    monkeypatch.setattr(events, "past", happen_meanwhile)
    assert (await api.call("GET", f"/events?until={NOW + 2}")).text.count(b"\n") == 3


async def test_since_is_exact_to_the_nanosecond(api: Api) -> None:
    api.fake.nodes[H1].events.publish(Event(type="node", action="update", id="n", at=NOW + 0.1234))
    target = f"/events?until={NOW + 1}"
    at = (await api.call("GET", target)).json["timeNano"]
    for later, count in (0, 1), (1, 0):
        since = "{}.{:09d}".format(*divmod(at + later, 10**9))
        assert (await api.call("GET", f"{target}&since={since}")).text.count(b"\n") == count


async def test_nothing_is_kept_for_a_stalled_listener_once_it_is_cut_off(
    api: Api, monkeypatch
) -> None:
    monkeypatch.setattr("swarmlet.daemon.events.WAITING_MAX", 2)
    monkeypatch.setattr("swarmlet.daemon.events.PAST_MAX", 1)
    mine, theirs = lockstep_stream_pair()
    told = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_stream, theirs, api.fake.router(H1).respond)
        await Upstream(mine).request("GET", "/events")
        for _ in range(6):
            await wait_all_tasks_blocked()
            attributes = UserDict(name="h1")
            told.append(weakref.ref(attributes))
            api.fake.nodes[H1].events.tell("node", "update", "n1", attributes)
        assert not any(kept() for kept in told[1:-1])
        nursery.cancel_scope.cancel()
