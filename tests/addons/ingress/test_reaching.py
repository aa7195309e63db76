"""Which task the ingress sends a request to, while tasks and nodes come and go; and who may ask."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from swarmlet.addons.ingress import proxy
from swarmlet.addons.proxy.backends import Backend, WeightedBalancer
from swarmlet.addons.proxy.feed import Secret
from swarmlet.daemon.proxyfeed import Follower
from swarmlet.util.waiting import Notifier
from tests.addons.proxy.sites import OK, PATH, keeping, request, saying, serving, silent, until
from tests.lab.waiting import eventually

POST: dict[str, Any] = {"method": b"POST"}
ROUTE = "shop.example.com/function {}"


async def test_only_ready_tasks_get_requests_and_each_its_share() -> None:
    async with serving("ingress", saying(OK)) as site:
        for ready, accepted in (((1,), {1: 4}), ((1, 2), {1: 6, 2: 2}), ((2,), {1: 6, 2: 6})):
            site.tell(site.service(*ready))
            assert [await site.status() for _ in range(4)] == [200] * 4
            assert site.accepted == accepted


async def test_a_task_that_refuses_costs_no_request() -> None:
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, 3))
        assert [await site.status(**POST) for _ in range(4)] == [200] * 4


@pytest.mark.parametrize("ready", [(), (3,)], ids=["none", "does not listen"])
async def test_a_request_waits_for_a_task_also_of_another_service(ready: tuple[int, ...]) -> None:
    async with (
        serving("ingress", saying(OK, end=b"\r\nab")) as site,
        await site.connect() as client,
    ):
        site.tell(site.service(*ready))
        await client.send_all(request(b"Content-Length: 2", **POST) + b"a")
        await eventually(lambda: site.proxy.room.total)
        await client.send_all(b"b")
        site.tell(site.service(2, name="green"))
        assert (await until(client)).endswith(b"ok")
        assert site.proxy.room.total == 0


@pytest.mark.parametrize(
    ("ready", "reason"), [((), b"no task that is ready"), ((3,), b"listens only on 127.0.0.1")]
)
async def test_a_request_that_reaches_no_task_learns_why(
    ready: tuple[int, ...], reason: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxy, "RETRY_SECONDS", 0.2)
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(*ready))
        said = await site.exchange(request())
    assert said.startswith(b"HTTP/1.1 503")
    assert reason in said


async def test_a_suspect_node_is_the_last_choice() -> None:
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, 2), suspect=frozenset("1"))
        assert [await site.status() for _ in range(4)] == [200] * 4
        site.tell(site.service(1), suspect=frozenset("1"))
        assert await site.status() == 200
        assert site.accepted == {2: 4, 1: 1}


@pytest.mark.parametrize(("method", "status"), [(b"GET", b"200"), (b"POST", b"502")])
async def test_no_request_waits_for_a_lost_node(method: bytes, status: bytes) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        await (silent if stream.socket.getsockname()[0] == "127.0.0.1" else keeping)(stream)

    async with serving("ingress", serve) as site, await site.connect() as client:
        await client.send_all(request(method=method))
        await eventually(lambda: site.open)
        await wait_all_tasks_blocked(0.01)
        site.tell(site.service(1, 2), lost=frozenset("1"))
        assert (await until(client)).split()[1] == status


async def test_a_task_that_awaits_its_update_keeps_its_port() -> None:
    async with serving("ingress", saying(OK)) as site:
        old = site.service(1)
        tasks = (replace(old.tasks[0], is_outdated=True),)
        site.tell(replace(old, tasks=tasks, routes=ROUTE.format(1), routes_before=old.routes))
        assert await site.status() == 200


async def test_a_task_is_let_go_only_when_its_requests_are_answered(nursery: trio.Nursery) -> None:
    """With the daemon's end of the feed."""
    go, changed, follower = trio.Event(), Notifier(), Follower("", lambda: None)

    async def serve(stream: trio.SocketStream) -> None:
        await go.wait()
        await keeping(stream)

    async with serving("ingress", serve) as site, await site.connect() as client:
        task = {"ID": "1", "Node": "1", "Address": "127.0.0.1", "Ready": True, "Outdated": False}
        service = {
            "Name": "web",
            "Routes": ROUTE.format(site.port),
            "RoutesBefore": "",
            "Function": False,
        }
        table = {
            "Services": [{**service, "Tasks": [task]}],
            "Secrets": [],
            "Suspect": [],
            "Lost": [],
        }
        near, far = memory_stream_pair()
        look = lambda: (json.loads(json.dumps(table)), partial(changed.wait_beyond, changed.rung))  # noqa: E731
        nursery.start_soon(follower.serve, far, look)
        nursery.start_soon(site.feed.follow, Mock(upgrade=AsyncMock(return_value=near)))
        await eventually(lambda: len(site.feed.tasks) == 1)
        await client.send_all(request())
        await eventually(lambda: site.open)

        follower.note_change(5)  # of something else
        changed.ring()
        await eventually(lambda: follower.limit(6) == 6)
        task["Ready"] = False
        follower.note_change(6)
        changed.ring()
        await eventually(lambda: not site.feed.tasks["1"].is_ready)
        await wait_all_tasks_blocked(0.01)
        assert follower.limit(7) == 6
        go.set()
        await eventually(lambda: follower.limit(7) == 7)
        assert (await until(client)).endswith(b"ok")
        await eventually(lambda: not site.open)


async def test_a_port_that_is_taken_for_a_host_is_told_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with serving("ingress", saying(OK)) as site:
        for ready in (1, 2):
            site.tell(site.service(ready, routes="shop, 8080"))
    assert caplog.text.count("for a port of all hosts write `/ 8080`") == 1


@pytest.mark.parametrize(
    ("target", "rest"),
    [(PATH + b"/a?b=/c", b"/web/a?b=/c"), (b"/function?b", b"/?b"), (b"/%66unction/", b"/")],
)
async def test_a_prefix_is_stripped(target: bytes, rest: bytes) -> None:
    heard: list[bytes] = []
    async with serving("ingress", saying(OK, heard)) as site:
        site.tell(site.service(1, routes=f"{ROUTE} strip"))
        await site.status(target=target)
    assert heard[0].split()[1] == rest
    assert b"X-Forwarded-Prefix: /function\r\n" in heard[0]


async def test_a_client_stays_with_its_task_while_that_is_ready() -> None:
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, 2, routes=f"{ROUTE} sticky"))
        (cookie,) = re.findall(rb"Set-Cookie: ([^;]+)", await site.exchange(request()))
        (first,) = site.accepted
        for _ in range(4):
            assert b"Set-Cookie" not in await site.exchange(request(b"Cookie: a=b; " + cookie))
        assert site.accepted == {first: 5}
        site.tell(site.service(3 - first, routes=f"{ROUTE} sticky"))
        assert b"Set-Cookie" in await site.exchange(request(b"Cookie: " + cookie))


@pytest.mark.parametrize(
    ("allowed", "trusted", "status"),
    [
        ("127.0.0.1", (), 200),
        ("10.0.0.0/8", (), 403),
        ("10.0.0.0/8", ("127.0.0.1",), 200),
        ("192.0.2.1", ("127.0.0.1",), 403),
    ],
)
async def test_an_allow_list_believes_only_trusted_proxies(
    allowed: str, trusted: tuple[str, ...], status: int
) -> None:
    async with serving("ingress", saying(OK), trusted=trusted) as site:
        site.tell(site.service(1, routes=f"{ROUTE} allow=::1 allow={allowed}"))
        assert await site.status(b"X-Forwarded-For: 192.0.2.1, 10.0.0.1") == status


@pytest.mark.parametrize(
    ("content", "login", "status"),
    [
        (b"ann:one\r\nbob:t:wo\n", b"bob:t:wo", 200),
        (b"ann:one\n", b"ann:two", 401),
        (b"ann:one\n\n", b"", 401),
        (b"ann:$apr1$abc", b"ann:$apr1$abc", 503),
        (b"", b"", 503),
        (None, b"ann:one", 503),
    ],
)
async def test_a_route_with_logins_is_closed_to_others(
    content: bytes | None, login: bytes, status: int
) -> None:
    secrets = () if content is None else (Secret("staff", {}, content),)
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, routes=f"{ROUTE} auth=staff"), secrets=secrets)
        assert await site.status(b"Authorization: Basic " + b64encode(login)) == status


async def test_a_challenge_is_answered_before_any_route() -> None:
    answer = Secret("challenge", {"swarmlet.acme-challenge": "token"}, b"token.proof")
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, routes="/ {} allow=192.0.2.1"), secrets=(answer,))
        said = await site.exchange(request(target=b"/.well-known/acme-challenge/token"))
    assert said.endswith(b"\r\n\r\ntoken.proof")


async def test_the_daemon_is_told_the_requests_of_each_service(nursery, monkeypatch):
    monkeypatch.setattr("swarmlet.addons.proxy.feed.COUNTS_SECONDS", 0.01)
    follower = Follower("", lambda: None)

    def counted():
        return {name: counts.classes for name, counts in follower.counts.items()}

    async with serving("ingress", saying(OK)) as site:
        near, far = memory_stream_pair()
        nursery.start_soon(follower.serve, far, lambda: (None, trio.sleep_forever))
        nursery.start_soon(site.feed.follow, Mock(upgrade=AsyncMock(return_value=near)))
        site.tell(site.service(1, 3))  # nothing listens at 3, so a request is tried twice
        assert [await site.status() for _ in range(3)] == [200] * 3
        assert [await site.status(target=b"/%d" % n) for n in range(2)] == [404] * 2
        await eventually(counted, until={"web": [0, 3, 0, 0, 0], "": [0, 0, 0, 2, 0]}.__eq__)
        assert follower.counts["web"].seconds > 0
        site.tell()
        await eventually(counted, until={"": [0, 0, 0, 2, 0]}.__eq__)


@pytest.mark.parametrize(
    ("old", "new", "accepted"),
    [
        ("/function {} weight=3", "/function/ {} weight=1", {1: 9, 2: 3}),
        ("/function {}", "/function {} weight=20", {1: 10, 2: 2}),
        ("/function {} weight=0 sticky", "/function {} weight=1", {2: 12}),
    ],
)
async def test_weights_divide_the_requests(old: str, new: str, accepted: dict[int, int]) -> None:
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(1, routes=old), site.service(2, name="canary", routes=new))
        assert [await site.status() for _ in range(12)] == [200] * 12
        assert site.accepted == accepted


@pytest.mark.parametrize("ready", [(), (3,)], ids=["none", "does not listen"])
async def test_the_share_of_a_service_without_tasks_goes_to_the_others(ready: tuple[int]) -> None:
    async with serving("ingress", saying(OK)) as site:
        canary = site.service(2, name="canary", routes=f"{ROUTE} weight=1")
        site.tell(site.service(*ready, routes=f"{ROUTE} weight=1000"), canary)
        assert [await site.status() for _ in range(3)] == [200] * 3


def test_a_share_does_not_depend_on_the_number_of_tasks() -> None:
    one, *many = (Backend(Mock(), str(number), "", 80) for number in range(4))
    balancer = WeightedBalancer([(3, [one]), (1, many)])
    assert Counter(balancer.choose() for _ in range(12)) == {one: 9} | dict.fromkeys(many, 1)
