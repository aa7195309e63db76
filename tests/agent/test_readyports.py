"""When a task is sent connections: as soon as its program listens where others come to."""

from __future__ import annotations

import pytest

from swarmlet.agent.readyports import TIMEOUT, TIMEOUT_WITH_SOME, ready_ports_of
from swarmlet.model import PortConfig, Protocol

WEB, ADMIN = PortConfig(target=80, published=8080), PortConfig(target=81, published=8081)
LOGS = PortConfig(target=514, published=514, protocol=Protocol.UDP)
CALLS = [PortConfig(target=n, published=n, protocol=Protocol.UDP) for n in (10000, 10001)]


@pytest.mark.parametrize(
    ("published", "exposed", "listening", "seconds"),
    [
        ([WEB], ["443/tcp"], {80}, 0.0),
        ([WEB], [], {81}, TIMEOUT),  # on another port than is published
        ([PortConfig(target=2905, published=2905, protocol=Protocol.SCTP)], [], set(), TIMEOUT),
        ([WEB, ADMIN], [], {80, 81}, 0.0),
        ([WEB, ADMIN], [], {80}, TIMEOUT_WITH_SOME),
        ([], ["80/tcp", "443"], {443}, 0.0),
        ([], ["80/tcp"], set(), TIMEOUT_WITH_SOME),
        ([LOGS], ["514/udp", "strange/tcp"], set(), 0.0),
    ],
)
def test_a_task_is_open_from_then_on(
    published: list[PortConfig], exposed: list[str], listening: set[int], seconds: float
) -> None:
    ports = ready_ports_of(published, exposed)
    assert ports.are_open(listening, seconds)
    assert not seconds or not ports.are_open(listening, seconds - 0.1)


@pytest.mark.parametrize(
    ("usual", "listening", "seconds"),
    [
        (0, set(), 0.0),
        (1, {41873}, 0.0),
        (1, set(), TIMEOUT),
        (2, {80, 9090}, 0.0),
        (2, {9090}, TIMEOUT_WITH_SOME),
    ],
)
def test_where_no_port_is_named_the_other_tasks_are_the_measure(
    usual: int, listening: set[int], seconds: float
) -> None:
    ports = ready_ports_of([], [], usual)
    assert ports.are_open(listening, seconds)
    assert not seconds or not ports.are_open(listening, seconds - 0.1)
    assert bool(ports.missed(listening)) == bool(seconds)


@pytest.mark.parametrize(
    ("published", "exposed", "listening", "seconds"),
    [
        ([LOGS], [], {514}, 0.0),
        ([LOGS], ["601/tcp", "515/udp"], {515}, TIMEOUT_WITH_SOME),
        ([LOGS, *CALLS], [], {514}, 0.0),
        ([], ["514/udp"], {41873}, TIMEOUT_WITH_SOME),
        ([WEB, LOGS], [], set(), 0.0),
        ([], ["443/tcp", "443/udp"], set(), 0.0),
    ],
)
def test_one_udp_port_is_waited_for_where_no_tcp_port_says_as_much(
    published: list[PortConfig], exposed: list[str], listening: set[int], seconds: float
) -> None:
    ports = ready_ports_of(published, exposed)
    assert ports.take_datagrams(listening, seconds)
    assert not seconds or not ports.take_datagrams(listening, seconds - 0.1)


def test_a_routed_port_is_waited_for_and_one_on_loopback_is_named() -> None:
    ports = ready_ports_of([], ["80/tcp"], routed=frozenset({8080}))
    assert not ports.are_open({80}, 1.0)
    assert ports.are_open({8080}, 0.0)
    assert "port 8080 only on loopback" in ports.missed(set(), on_loopback={8080, 9000})
