"""What the kernel has to forget when the cluster changes. Level 1."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address
from typing import Any

import pytest

from overlay.staleflows import Datagrams, Flow, Survivors, survivors
from overlay.topology import Protocol, PublishedPort, Topology, VirtualIp
from tests.overlay.clusters import INGRESS, SUBNETS, VTEPS, address_on, cluster

VIP = address_on(INGRESS, 100)
#: On our host, on the second, on the third.
HERE, SECOND, THIRD = (address_on(INGRESS, number) for number in (10, 11, 12))
NOBODY = IPv4Address("127.0.0.11")


def datagrams(backend: IPv4Address, *, asked: IPv4Address = VIP) -> Flow:
    return Flow(asked=asked, backend=backend, is_datagram=True, is_answered=False)


def connection(backend: IPv4Address, *, asked: IPv4Address = VIP, is_answered: bool = True) -> Flow:
    return Flow(asked=asked, backend=backend, is_datagram=False, is_answered=is_answered)


def with_backends(*backends: IPv4Address, topology: Topology | None = None) -> Topology:
    vip = VirtualIp(network=INGRESS, address=VIP, backends=backends)
    return replace(topology or cluster(), virtual_ips=(vip,))


@pytest.mark.parametrize(
    "new",
    [
        with_backends(HERE, SECOND),
        with_backends(HERE, SECOND, THIRD),  # one more takes nothing from anybody
    ],
)
def test_nothing_is_looked_for_while_nobody_leaves(new: Topology) -> None:
    assert survivors(with_backends(HERE, SECOND), new) is None


def test_datagrams_leave_a_backend_that_leaves_and_connections_stay() -> None:
    keep = survivors(with_backends(HERE, SECOND), with_backends(HERE))
    assert keep is not None
    assert keep.ends(datagrams(SECOND))
    assert not keep.ends(connection(SECOND))
    assert keep.is_over(asked=VIP, backend=SECOND, is_datagram=True)
    assert not keep.ends(connection(SECOND, is_answered=False)), "it may answer just now"
    assert not keep.ends(datagrams(HERE))
    assert keep.concerned == {SUBNETS[INGRESS]}


def test_a_silent_host_keeps_the_connections_that_it_has_answered() -> None:
    """It may only be slow, and its tasks are still there if it is not dead."""
    old = with_backends(HERE, SECOND)
    keep = survivors(old, replace(old, masked=frozenset({VTEPS[1]})))
    assert keep is not None
    assert keep.ends(datagrams(SECOND))
    assert not keep.ends(connection(SECOND))
    assert keep.ends(connection(SECOND, is_answered=False))


def test_the_only_host_of_a_service_keeps_what_it_has_not_answered() -> None:
    """There is no other one to ask, and it may answer after all."""
    old = with_backends(SECOND, THIRD)
    keep = survivors(old, replace(with_backends(SECOND), masked=frozenset({VTEPS[1]})))
    assert keep is not None
    assert not keep.ends(connection(SECOND, is_answered=False))


def test_no_flow_survives_its_endpoint() -> None:
    old = with_backends(HERE, SECOND)
    gone = tuple(e for e in old.endpoints if e.address != SECOND)
    keep = survivors(old, with_backends(HERE, topology=replace(cluster(), endpoints=gone)))
    assert keep is not None
    assert keep.ends(connection(SECOND))
    assert keep.moved == {INGRESS: {SECOND}}


def test_an_address_with_another_mac_has_moved() -> None:
    old = with_backends(HERE)
    other = tuple(
        replace(e, mac="02:00:00:00:00:99") if e.address == THIRD else e for e in old.endpoints
    )
    keep = survivors(old, replace(old, endpoints=other))
    assert keep is not None
    assert keep.moved == {INGRESS: {THIRD}}
    assert keep.concerned == frozenset()


def test_datagrams_leave_an_address_that_is_another_tasks_within_one_change() -> None:
    """Its host was away meanwhile. That task may be of another service."""
    old = with_backends(HERE, THIRD)
    other = tuple(
        replace(e, mac="02:00:00:00:00:99") if e.address == THIRD else e for e in old.endpoints
    )
    keep = survivors(old, replace(old, endpoints=other))
    assert keep is not None
    assert keep.concerned == {SUBNETS[INGRESS]}
    assert keep.ends(datagrams(THIRD))
    assert not keep.ends(datagrams(HERE))


def test_virtual_ips_are_new_to_a_sandbox_that_is_connected_while_it_runs() -> None:
    new = with_backends(HERE)
    apart = tuple(replace(sandbox, attachments=()) for sandbox in new.sandboxes)
    keep = survivors(replace(new, sandboxes=apart), new)
    assert keep is not None
    assert keep.served == {VIP}
    assert keep.concerned == {SUBNETS[INGRESS]}
    assert survivors(replace(new, sandboxes=()), new) is None, "a new one has sent nothing yet"


def test_an_address_that_is_new_here_may_have_been_anothers() -> None:
    """While no daemon ran, or before it could be seen by this one: ARP would go on asking there."""
    new = with_backends(HERE, SECOND)
    started = survivors(None, new)
    assert started is not None
    assert {SECOND, THIRD} <= started.moved[INGRESS]
    without = replace(new, endpoints=tuple(e for e in new.endpoints if e.address != SECOND))
    keep = survivors(without, new)
    assert keep is not None
    assert keep.moved == {INGRESS: {SECOND}}


def test_who_was_refused_is_let_in_when_somebody_is_there() -> None:
    keep = survivors(with_backends(), with_backends(HERE))
    assert keep is not None
    assert keep.ends(datagrams(NOBODY))
    assert not keep.ends(datagrams(NOBODY, asked=NOBODY)), "the resolver's own"


def test_what_is_redirected_to_the_loopback_of_ipv6_was_not_refused() -> None:
    keep = survivors(with_backends(), with_backends(HERE))
    assert keep is not None
    flow = Flow(asked=IPv6Address("fd00::5"), backend=IPv6Address("::1"), is_datagram=False)
    assert not keep.ends(flow)
    assert keep.ends(replace(flow, is_answered=False))


def test_a_port_that_opens_concerns_the_host_s_own_clients() -> None:
    port = PublishedPort(protocol=Protocol.UDP, port=53, target_port=53, backends=())
    closed = replace(with_backends(HERE), published_ports=(port,))
    opened = replace(closed, published_ports=(replace(port, backends=(HERE,)),))
    keep = survivors(closed, opened)
    assert keep is not None
    assert closed.gateway in keep.concerned


def test_flows_of_others_are_never_over() -> None:
    keep = survivors(None, with_backends(HERE))
    assert keep is not None
    stranger = IPv4Address("172.17.0.2")
    assert not keep.ends(datagrams(stranger, asked=IPv4Address("10.66.0.1")))


def test_a_daemon_that_starts_ends_whatever_is_not_wanted() -> None:
    keep = survivors(None, with_backends(HERE))
    assert keep is not None
    assert keep.ends(datagrams(SECOND))
    assert not keep.ends(connection(SECOND))
    assert keep.ends(connection(address_on(INGRESS, 77)))


def test_who_forgets_late_leaves_an_address_that_is_another_services_by_then() -> None:
    before, between = with_backends(HERE, SECOND), with_backends(HERE)
    owed = survivors(before, between)
    assert owed is not None
    keep = survivors(before, before, [owed])
    assert keep is not None
    assert keep.ends(datagrams(SECOND))
    assert not keep.ends(datagrams(HERE))


@pytest.mark.parametrize(
    ("flow", "is_astray"),
    [
        ({"port": 53, "is_to_host": True}, True),
        ({"answer_port": 53, "is_from_host": True}, True),
        ({"port": 53, "is_from_host": True}, False),  # the host asks another name server
        ({"port": 53, "answer_port": 53}, False),  # it routes for others
        ({"answer_port": 53, "is_hidden": True}, False),  # and hides them
        ({"port": 54, "is_to_host": True}, False),
    ],
)
def test_only_flows_at_the_hosts_own_port_end_when_that_is_published(flow, is_astray) -> None:
    nothing: frozenset[Any] = frozenset()
    keep = Survivors(nothing, nothing, nothing, opened=frozenset({53}))
    usual = {"sender": IPv4Address("192.0.2.1"), "port": 40_000, "answer_port": 40_001}
    assert keep.is_astray(Datagrams(**usual | flow)) is is_astray


def test_a_closed_port_ends_its_datagrams_though_their_backend_serves_another() -> None:
    kept = PublishedPort(protocol=Protocol.UDP, port=53, target_port=53, backends=(HERE, SECOND))
    new = replace(cluster(), published_ports=(kept,))
    keep = survivors(replace(new, published_ports=(kept, replace(kept, port=54))), new)
    assert keep is not None

    def is_astray(port: int, backend: IPv4Address) -> bool:
        usual = Datagrams(IPv4Address("192.0.2.1"), port, 40_000, is_sent_on=True, is_to_host=True)
        return keep.is_astray(replace(usual, backend=backend, backend_port=53))

    assert is_astray(54, SECOND)
    assert not is_astray(53, SECOND)
    assert not is_astray(54, IPv4Address("192.0.2.9")), "another program's rule leads there"


def test_each_further_step_of_forgetting_has_the_addresses_of_the_first() -> None:
    topology = with_backends(HERE, SECOND)
    first = survivors(None, topology)
    assert first is not None
    further = survivors(topology, topology, [first])
    assert further is not None
    assert further.known is first.known
