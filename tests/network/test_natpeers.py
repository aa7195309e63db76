"""The NAT tunnel to nodes that can only dial out: whom each end knows, and who relays."""

from __future__ import annotations

import threading
from ipaddress import ip_address
from unittest.mock import AsyncMock, Mock

import trio

from overlay.naming import NAT_TUNNEL_SUBNET
from swarmlet.cluster.session import Kind, NodeView
from swarmlet.model import NodeId
from swarmlet.network import nattunnel
from swarmlet.network.controller import HostNetwork
from swarmlet.network.natpeers import choose_address, nat_tunnel_peers, needs_nat_tunnel, place_of
from tests.doubles import do_without_threads
from tests.lab import eventually
from tests.network.test_controller import SLOW, SlowKernel, slow_host
from tests.network.test_topology import assignment

KNOWN = {f"p{number}": f"198.51.100.{number}" for number in range(1, 6)}
HIDDEN = ("s1", "s2", "s3")


def node(id_: str) -> NodeView:
    address = choose_address(NodeId(id_), ())
    return NodeView(
        id=NodeId(id_),
        name=id_,
        address=KNOWN.get(id_, address),
        port=7947,
        detour_address=address,
        detour_key=f"key of {id_}",
    )


NODES = [node(id_) for id_ in (*KNOWN, *HIDDEN)]
PLACES = {one.id: one.detour_address for one in NODES}


def relay_between(one: str, other: str, silent: tuple[str, ...] = ()) -> str:
    """The peer by which *one* sends to *other*, for both are behind routers."""
    peers = nat_tunnel_peers(NODES, NodeId(one), behind=True, alive=PLACES.keys() - silent)
    (relay,) = (peer for peer in peers if PLACES[NodeId(other)] in peer.beyond)
    return relay.key


def test_who_is_reached_by_all_only_waits_for_those_behind_routers() -> None:
    peers = nat_tunnel_peers(NODES, NodeId("p1"), behind=False)
    assert {peer.key for peer in peers} == {f"key of {id_}" for id_ in HIDDEN}
    assert {(peer.endpoint, peer.beyond, peer.keepalive) for peer in peers} == {("", (), 0)}


def test_who_is_behind_a_router_dials_all_others_again_and_again() -> None:
    peers = nat_tunnel_peers(NODES, NodeId("s1"), behind=True)
    assert {peer.endpoint for peer in peers} == set(KNOWN.values())
    assert all(peer.keepalive and peer.port == 7950 for peer in peers)


def test_both_ends_find_the_same_node_between_them_and_another_when_it_is_silent() -> None:
    for one, other in (("s1", "s2"), ("s1", "s3"), ("s2", "s3")):
        relay = relay_between(one, other)
        assert relay_between(other, one) == relay
        gone = (relay.removeprefix("key of "),)
        next_one = relay_between(one, other, gone)
        assert next_one != relay
        assert relay_between(other, one, gone) == next_one
        assert relay_between(one, other, tuple(KNOWN)), "all silent: the fault may be here"


def test_an_address_is_one_nodes_alone_and_stays() -> None:
    first, second = NODES[0], NODES[1]
    taken = second.detour_address
    assert ip_address(taken) in NAT_TUNNEL_SUBNET
    assert choose_address(second.id, NODES) == taken
    thief = NodeView(id=NodeId("a"), name="", address="", port=0, detour_address=taken)
    assert choose_address(second.id, [thief]) not in ("", taken), "the lesser id keeps it"
    assert choose_address(first.id, [thief]) == first.detour_address


def test_networks_send_to_where_the_answer_can_come_from() -> None:
    public, hidden = NODES[0], NODES[-1]
    assert needs_nat_tunnel(hidden)
    assert not needs_nat_tunnel(public)
    here, behind = ip_address(KNOWN["p2"]), ip_address(PLACES[NodeId("s1")])
    assert place_of(public, here) == public.address
    assert place_of(public, behind) == public.detour_address
    assert place_of(hidden, here) == place_of(hidden, behind) == hidden.address


def test_a_session_by_the_nat_tunnel_says_nothing_of_the_router(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(nattunnel, "is_own", lambda address: address != "198.51.100.9")
    end = nattunnel.NatTunnel(tmp_path, lambda: None, lambda: True)
    end.begin(NodeId("s1"))
    assert end.hear("198.51.100.9", "192.168.1.10")
    assert not end.hear(PLACES[NodeId("s1")], "192.168.1.11")
    assert end.own_address == PLACES[NodeId("s1")]


async def test_a_node_that_has_left_relays_no_more(tmp_path, monkeypatch, autojump_clock) -> None:
    """It is listed until `node rm`, and gossip does not call it dead."""
    do_without_threads(monkeypatch)
    monkeypatch.setattr("swarmlet.network.encryption.can_encrypt", lambda: True)
    monkeypatch.setattr(nattunnel.NatTunnel, "run", staticmethod(trio.sleep_forever))
    monkeypatch.setattr("swarmlet.network.pathmtu.PathMtus.want", lambda *_: None)
    monkeypatch.setattr(SlowKernel, "converge", AsyncMock())
    async with slow_host(tmp_path, monkeypatch, "s1") as host:
        await trio.sleep(SLOW)
        host.nat_tunnel.hear("198.51.100.9", "192.168.1.10")
        host.assign(assignment(*((Kind.NODE, one.id, one) for one in NODES)))
        for last in map(NodeId, KNOWN):
            host.mask(alive={last}, dead=frozenset())
            await trio.sleep(SLOW)
            assert host.nat_tunnel.relay_to(PLACES[NodeId("s2")]) == PLACES[last]


async def test_a_change_of_relay_that_failed_halfway_is_undone(
    tmp_path, monkeypatch, autojump_clock
) -> None:
    make = AsyncMock(side_effect=["", "it was killed", ""])
    do_without_threads(monkeypatch)
    monkeypatch.setattr("swarmlet.network.encryption.make_tunnel", make)
    for name in "is_made", "greet":
        monkeypatch.setattr(nattunnel, name, lambda *_: True)
    end = nattunnel.NatTunnel(tmp_path, lambda: None, lambda: True)
    end.begin(NodeId("s1"))
    end.hear("198.51.100.9", "192.168.1.10")
    for relay in "p1", "p2", "p1":
        end.want(NODES, {NodeId(relay)})
        with trio.move_on_after(1):
            await end._keep()
    assert (make.call_args, end.fault) == (make.call_args_list[0], "")


async def test_a_host_behind_a_router_dials_again_once_it_has_wireguard(
    tmp_path, monkeypatch, autojump_clock
) -> None:
    do_without_threads(monkeypatch)
    monkeypatch.setattr(nattunnel, "is_there", lambda _: False)
    end = nattunnel.NatTunnel(tmp_path, lambda: None, lambda: trio.current_time() > 60)
    end.dial_again = Mock()
    assert not end.hear("198.51.100.9", "192.168.1.10")
    with trio.move_on_after(120):
        await end._keep()
    end.dial_again.assert_called_once()
    assert end.hear("198.51.100.9", "192.168.1.10")


async def test_the_event_loop_never_searches_the_path_for_wireguard(tmp_path, monkeypatch) -> None:
    """A directory of the PATH may be on a file server that hangs."""
    threads = []
    monkeypatch.setattr("swarmlet.network.encryption.has_module", lambda _: False)
    monkeypatch.setattr("shutil.which", lambda _: threads.append(threading.current_thread()))
    monkeypatch.setattr(HostNetwork, "tunnel_ports", (7948, 7949))
    async with slow_host(tmp_path, monkeypatch, "s1") as host:
        await eventually(lambda: threads)
        assert not host.nat_tunnel.hear("198.51.100.9", "192.168.1.10")
        assert "wireguard-go" in host.encryption_fault
    assert threading.current_thread() not in threads
