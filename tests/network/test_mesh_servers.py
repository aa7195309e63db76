"""How all nodes learn at which ports a task takes clients of IPv6, and what they make of it."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from overlay.sockets import Socket
from overlay.topology import Listener, Protocol, Topology
from swarmlet.cluster.assignment import Assignment, Receiver
from swarmlet.cluster.session import IPV6_PORTS_MAX, Assign, Item, Kind, ServiceView
from swarmlet.model import NodeId, Observation, PortConfig, ServiceId, TaskId, TaskState
from swarmlet.network.ipv6proxy import PAUSE_MAX, MeshServers, mesh_places
from swarmlet.network.topology import build
from tests.doubles import do_without_threads
from tests.network.test_topology import GATEWAY, INGRESS, assignment, endpoint, network, node, task

WEB = ("80/tcp",)


def assigned(*told: tuple[str, ...] | None, ports: int = 1) -> Assignment:
    """A service with a ready task for each of *told*, from t5 on."""
    published = tuple(PortConfig(target=80 + n, published=8080 + n) for n in range(ports))
    endpoints = (
        replace(endpoint(f"t{n}", "a", n, ready=True, on=INGRESS), ipv6_ports=one)
        for n, one in enumerate(told, 5)
    )
    return assignment(
        (Kind.NODE, "a", node("a", 1)),
        (Kind.NETWORK, INGRESS, replace(network(INGRESS, ingress=True), subnet_ipv6="fd00::/64")),
        (Kind.SERVICE, "s1", ServiceView(id=ServiceId("s1"), name="web", ports=published)),
        (Kind.TASK, "t5", task("t5")),
        *((Kind.ENDPOINT, one.task, one) for one in endpoints),
    )


def built(given: Assignment) -> Topology:
    return build(
        given,
        own=NodeId("a"),
        address="10.0.0.1",
        gateway=GATEWAY,
        gateways={"t5": 2},
        sandboxes={"t5"},
        masked=(),
    )


def backends(given: Assignment) -> list[str]:
    (port,) = built(given).published_ports
    return [str(address) for address in port.backends_ipv6]


@pytest.mark.parametrize(
    ("other", "expected"),
    [(WEB, ["fd00::5", "fd00::6"]), (None, ["fd00::5"]), ((), []), (("80/udp",), [])],
)
def test_all_tasks_that_have_told_must_take_ipv6(other, expected) -> None:
    assert backends(assigned(WEB, other)) == expected


def test_what_a_new_leader_has_not_heard_yet_stays() -> None:
    receiver = Receiver(assigned(WEB))
    for index, (told, expected) in enumerate([(None, ["fd00::5"]), ((), [])], 2):
        puts = tuple(Item(key.kind, key.id, body) for key, body in assigned(told).items.items())
        receiver.receive(Assign(epoch=1, index=index, sequence=1, full=True, done=True, puts=puts))
        assert backends(receiver.current) == expected


def test_not_all_is_watched() -> None:
    topology = built(assigned(ports=1000))
    assert [len(place.ports) for place in mesh_places(topology).values()] == [IPV6_PORTS_MAX]
    free = replace(topology.sandboxes[0], manages_itself=True)
    assert not mesh_places(replace(topology, sandboxes=(free,)))


async def test_the_ports_are_reported_with_readiness_and_when_they_change(
    monkeypatch, autojump_clock
) -> None:
    server = Socket(Listener(protocol=Protocol.TCP, port=80), 1)
    sockets: list[Socket] = []
    sent: list[object] = []
    do_without_threads(monkeypatch)
    monkeypatch.setattr("swarmlet.network.sockets.run_in_netns", lambda *_: sockets)
    servers = MeshServers(str)
    servers.is_needed, servers.send = True, lambda _, seen: sent.append(seen.ipv6_ports)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.run)
        await servers.update(built(assigned()))
        await trio.sleep(1000)
        sockets.append(replace(server, takes_ipv6=True))
        servers.report(TaskId("t5"), Observation(state=TaskState.RUNNING, ready=True))
        await wait_all_tasks_blocked()
        assert sent == [WEB]
        sockets[:] = [server]
        await trio.sleep(2 * PAUSE_MAX)
        assert sent == [WEB, ()]
        nursery.cancel_scope.cancel()
