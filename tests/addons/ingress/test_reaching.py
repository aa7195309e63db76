"""The ingress finds a task while tasks, nodes and the leader come and go."""

from __future__ import annotations

from typing import Any, cast
from unittest.mock import patch

import pytest
import trio
from trio.testing import MockClock

from swarmlet.addons.ingress import proxy
from swarmlet.addons.ingress.proxy import Ingress
from swarmlet.addons.ingress.sni import Handshakes
from swarmlet.addons.ingress.table import FRESH_SECONDS, TIMEOUT_SECONDS, Table
from swarmlet.client.asyncclient import AVOID_SECONDS, Connector, Daemon
from swarmlet.client.sync import Refused
from swarmlet.http.exchange import Body, Headers, Query, Relayed, Request, Send
from swarmlet.http.upstream import Broken
from tests.addons.ingress.daemons import LOSS_SECONDS, Pretended


class Site(Pretended):
    def __init__(self) -> None:
        super().__init__()
        self.refusal = b""  # of the last request
        self.ingress = Ingress(cast(Daemon, self), Handshakes())

    async def post(self) -> tuple[int, float]:
        """Return the status of the answer, and the seconds that it took."""
        began, statuses = trio.current_time(), []

        async def send(_: bytes) -> None:
            pass

        async def begin(status: int, _: Headers) -> Send:
            statuses.append(status)
            return send

        request = Request(
            method="POST",
            target="/",
            path="/",
            version=(0, 0),
            query=Query(""),
            headers={"host": "shop"},
            body=Body.of(b""),
        )
        answer: Any = await self.ingress.respond(request, scheme="http")
        if isinstance(answer, Relayed):
            answer = await answer.run(begin)
        self.refusal = answer.body if answer else b""
        return answer.status if answer else statuses[0], trio.current_time() - began

    async def post_at_once(self, count: int) -> list[tuple[int, float]]:
        answers = []

        async def one() -> None:
            answers.append(await self.post())

        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(one)
        return answers


@pytest.fixture
async def site(nursery: trio.Nursery) -> Site:
    site = Site()
    nursery.start_soon(site.ingress.run)
    return site


async def test_a_request_finds_the_successor_of_a_task(
    site: Site, autojump_clock: MockClock
) -> None:
    assert await site.post() == (200, 0)
    site.tasks, site.listening = {"new": "running"}, {"new"}
    status, seconds = await site.post()
    assert (status, seconds < FRESH_SECONDS) == (200, True)


@pytest.mark.parametrize("state", ["starting", "running"])
async def test_a_request_waits_for_a_task_to_listen(
    site: Site, autojump_clock: MockClock, nursery: trio.Nursery, state: str
) -> None:
    async def start() -> None:
        await trio.sleep(3)
        site.tasks, site.listening = {"new": "running"}, {"new"}

    site.tasks = {"new": state}
    nursery.start_soon(start)
    assert (await site.post())[0] == 200


async def test_a_service_without_tasks_holds_few_requests_and_not_for_long(
    site: Site, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "RETRYING_MAX", 2)
    site.tasks = {}
    for _ in range(2):
        answers = await site.post_at_once(3)
        assert [(status, round(seconds)) for status, seconds in answers] == [
            (503, 0),
            *[(503, proxy.RETRY_SECONDS)] * 2,
        ]


async def test_requests_go_on_without_a_leader(site: Site, autojump_clock: MockClock) -> None:
    await site.post()
    site.has_leader = False
    await trio.sleep(FRESH_SECONDS)
    assert await site.post_at_once(3) == [(200, TIMEOUT_SECONDS)] * 3
    for _ in range(3 * int(LOSS_SECONDS)):
        await trio.sleep(1)
        assert await site.post() == (200, 0)
    site.has_leader, site.labels["swarmlet.routes"] = True, "other"
    await trio.sleep(LOSS_SECONDS + FRESH_SECONDS)
    await site.post()
    await trio.sleep(FRESH_SECONDS)
    assert (await site.post())[0] == 404


async def test_without_any_word_of_a_leader_no_route_is_denied(
    site: Site, autojump_clock: MockClock
) -> None:
    site.has_leader = False
    assert await site.post_at_once(3) == [(503, LOSS_SECONDS)] * 3


@pytest.mark.parametrize("seconds", [LOSS_SECONDS, 3600], ids=["is off", "hangs"])
async def test_a_lost_node_holds_up_few_requests(
    site: Site, autojump_clock: MockClock, seconds: float
) -> None:
    site.tasks["far"], site.lost = "running", {"far": seconds}
    assert {status for status, _ in await site.post_at_once(40)} == {200}
    assert trio.current_time() < 20
    assert await site.post_at_once(40) == [(200, 0)] * 40
    await trio.sleep(AVOID_SECONDS)
    assert sum(took > 0 for _, took in await site.post_at_once(40)) == 1
    site.lost, site.listening = {}, {"far"}
    await trio.sleep(AVOID_SECONDS)
    assert await site.post() == (200, 0)


async def test_a_node_that_answers_for_a_task_that_does_not_is_back(
    autojump_clock: MockClock,
) -> None:
    daemon = Pretended()
    connector = Connector(cast(Daemon, daemon))
    for is_lost in (True, False):
        daemon.lost = {"far": LOSS_SECONDS} if is_lost else {}
        with pytest.raises(Refused):
            await connector.connect("far", "of-far", 80)
        assert connector.avoids("of-far") == is_lost


async def test_a_port_that_is_taken_for_a_host_is_told_once(
    site: Site, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    site.labels["swarmlet.routes"] = "shop, 8080"
    for _ in range(2):
        assert (await site.post())[0] == 200
        await trio.sleep(2 * FRESH_SECONDS)
    assert caplog.text.count("for a port of all hosts write `/ 8080`") == 1


@pytest.mark.parametrize(("route", "status"), [("shop", 200), ("shop/other, /", 503)])
async def test_a_request_follows_its_route_to_another_service(
    site: Site, autojump_clock: MockClock, route: str, status: int
) -> None:
    await site.post()
    site.name, site.labels["swarmlet.routes"] = "green", route
    site.tasks, site.listening = {"new": "running"}, {"new"}
    assert (await site.post())[0] == status


@pytest.mark.parametrize(("failure", "status"), [(Broken, 502), (trio.TooSlowError, 504)])
async def test_a_failure_names_the_service_that_was_asked(
    site: Site, autojump_clock: MockClock, failure: type[Exception], status: int
) -> None:
    await site.post()
    site.name, site.tasks, site.listening = "green", {"new": "running"}, {"new"}
    with patch.object(proxy, "relay", side_effect=failure):
        assert (await site.post())[0] == status
    assert site.refusal.startswith(b"service green did not answer")


@pytest.mark.parametrize("desired", ["running", "complete"], ids=["service", "job"])
@pytest.mark.parametrize(("before", "port"), [("shop 90", 90), ("other 90", 80), ("?", 80)])
async def test_a_task_that_awaits_its_update_keeps_its_port(
    nursery: trio.Nursery, desired: str, before: str, port: int
) -> None:
    class Updating(Pretended):
        async def ask(self, method: str, path: str, document: Any = None, **query: Any) -> Any:
            rows, filters = await super().ask(method, path), query["filters"]
            if path == "/services":
                return [rows[0] | {"PreviousSpec": {"Labels": {"swarmlet.routes": before}}}]
            rows = rows[1:] if "_up-to-date" in filters else rows
            return rows if desired in filters["desired-state"] else []

    daemon = Updating()
    daemon.tasks["new"] = "running"
    table = Table(cast(Daemon, daemon))
    nursery.start_soon(table.follow)
    await table.refresh()
    assert {one.task: one.port for one in table.places(table.routes)} == {"old": port, "new": 80}


async def test_with_a_watch_routes_are_listed_only_after_a_change(
    site: Site, autojump_clock: MockClock
) -> None:
    site.changed = trio.Event()
    for _ in range(2):  # the first look may begin before the watch does
        await site.post()
        await trio.sleep(FRESH_SECONDS)
    before = site.lists
    await trio.sleep(10 * FRESH_SECONDS)
    assert ((await site.post())[0], site.lists) == (200, before)
    site.labels["swarmlet.routes"] = "other"
    site.changed.set()
    await trio.sleep(0.01)
    assert (await site.post())[0] == 404
