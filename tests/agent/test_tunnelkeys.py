"""The keys of encrypted networks: each node makes its own, and changes them without a gap."""

from __future__ import annotations

from ipaddress import ip_address

from swarmlet.agent.tunnelkeys import (
    SETTLED,
    TunnelKey,
    TunnelKeys,
    advance,
    devices,
    peers,
    tunnels,
)
from swarmlet.model import NodeId
from swarmlet.session import NodeView


def new_key(number: int) -> TunnelKey:
    return TunnelKey(number=number, private=f"private{number}", public=f"public{number}")


def node(id_: str, address: str, *keys: str) -> NodeView:
    return NodeView(id=NodeId(id_), name=id_, address=address, port=7947, tunnel_keys=keys)


def test_others_learn_of_a_key_before_it_is_used_and_use_it_before_the_old_one_goes() -> None:
    def told(keys: TunnelKeys) -> list[str]:
        return [text[0] for text in keys.public]

    keys = advance(None, 1, 0.0, new_key)
    assert told(keys) == ["0"]
    assert advance(keys, 1, 9e9, new_key) is keys, "only gossip's next key brings another"
    keys = advance(keys, 2, 100.0, new_key)
    assert told(keys) == ["0", "1"]
    assert advance(keys, 3, 100.0 + SETTLED - 1, new_key) is keys
    keys = advance(keys, 3, 100.0 + SETTLED, new_key)
    assert told(keys) == ["1", "0"]
    keys = advance(keys, 3, 100.0 + 2 * SETTLED, new_key)
    assert told(keys) == ["1"]
    assert told(advance(keys, 3, 9e9, new_key)) == ["1", "0"], "3 came while 2 was under way"


def test_a_clock_that_was_set_back_does_not_stop_it() -> None:
    keys = advance(advance(None, 1, 0.0, new_key), 2, 9e9, new_key)
    assert advance(keys, 2, 5.0, new_key).is_used


def test_each_key_is_a_device_and_a_peer_with_the_same_port_and_address() -> None:
    keys = advance(advance(None, 1, 0.0, new_key), 2, 0.0, new_key)
    mine = devices(keys, ip_address("10.0.0.5"), 7947, "wg")
    nodes = [node("a", "10.0.0.5", *keys.public), node("b", "10.0.0.6")]
    theirs = peers(nodes, NodeId("b"), ip_address("10.0.0.6"))
    assert [(d.port, d.address) for d in mine] == [(p.port, p.address) for p in theirs]
    assert [p.port for p in theirs] == [7948, 7949]
    assert peers(nodes, NodeId("a"), ip_address("10.0.0.5")) == ()
    assert tunnels(nodes, {NodeId("a"): ip_address("10.0.0.5")}) == {
        ip_address("10.0.0.5"): ip_address(mine[0].address)
    }


def test_a_key_that_two_nodes_name_is_the_first_ones() -> None:
    nodes = [node("a", "10.0.0.5", "0:k"), node("b", "10.0.0.6", "0:k")]
    (peer,) = peers(nodes, NodeId("c"), ip_address("10.0.0.7"))
    assert peer.endpoint == "10.0.0.5"
