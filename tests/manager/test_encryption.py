"""Encrypted networks: nodes that cannot encrypt are told of none, and get none of their tasks."""

from __future__ import annotations

import dataclasses

import pytest

from swarmlet.cluster.session import ItemKey, Kind
from swarmlet.manager.assignmentitems import node_view
from swarmlet.manager.encryption import (
    NEW,
    may_yet_encrypt,
    next_step,
    refuse_plain_nodes,
    refuse_without_wireguard,
)
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.levels import RELEASE_1_0
from swarmlet.manager.view import View
from swarmlet.model import Connection, Network, NodeId, PortConfig
from swarmlet.network.tunnelkeys import known_to_all
from tests.manager.test_allocator import publish
from tests.manager.test_assignments import told
from tests.manager.world import World, on_network, service_spec


def with_vault(*able: str) -> tuple[World, Network]:
    """A cluster where some nodes can encrypt."""
    world = World(3)
    vault = world.add_network("vault")
    spec = dataclasses.replace(vault.spec, options={"encrypted": ""})
    nodes = [
        dataclasses.replace(
            node, facts=dataclasses.replace(node.facts, tunnel_keys=(f"0:{'k' * 43}=",))
        )
        for node in world.state.nodes.values()
        if node.id in able
    ]
    vault = dataclasses.replace(vault, spec=spec)
    world.write(vault, *nodes)
    return world, vault


def test_its_tasks_go_where_there_is_wireguard() -> None:
    world, vault = with_vault("n2")
    web = world.add_service(on_network(service_spec(replicas=3), vault))
    world.tick(5)
    assert set(world.nodes_of(web)) == {"n2"}
    key = ItemKey(Kind.NETWORK, vault.id)
    assert key in told(world, "n2")
    node = world.state.nodes[NodeId("n2")]
    world.write(dataclasses.replace(node, facts=dataclasses.replace(node.facts, tunnel_keys=())))
    assert key not in told(world, "n2"), "rather cut off than in plain text"


def test_so_do_tasks_that_publish_a_port_by_an_encrypted_ingress() -> None:
    world, vault = with_vault("n2")
    world.write(dataclasses.replace(vault, spec=dataclasses.replace(vault.spec, ingress=True)))
    web = world.add_service(publish(service_spec(), PortConfig(target=80, published=8080)))
    world.tick(5)
    assert set(world.nodes_of(web)) == {"n2"}


def test_it_is_refused_with_what_to_install() -> None:
    world, _ = with_vault("n1", "n2")
    with pytest.raises(Conflicting, match=r"node n3 .*apt-get install wireguard-go"):
        refuse_plain_nodes(world.state, dict.fromkeys(world.state.nodes, Connection.READY))
    refuse_plain_nodes(with_vault("n1", "n2", "n3")[0].state, {})


@pytest.mark.parametrize("seen", [Connection.DISCONNECTED, Connection.UNKNOWN])
def test_a_node_that_ended_as_it_joined_is_not_said_to_lack_wireguard(seen: Connection) -> None:
    world, _ = with_vault("n1", "n2")
    refuse_plain_nodes(world.state, {NodeId("n3"): seen})


def test_a_node_that_has_just_joined_is_waited_for() -> None:
    world, _ = with_vault("n1", "n2")
    joined_at = world.state.nodes[NodeId("n3")].created_at
    assert may_yet_encrypt(world.state, joined_at + 1)
    assert not may_yet_encrypt(world.state, joined_at + NEW)
    assert not may_yet_encrypt(with_vault("n1", "n2", "n3")[0].state, joined_at + 1)


def test_a_network_that_is_encrypted_by_default_needs_only_one_node_with_wireguard() -> None:
    refuse_without_wireguard(with_vault("n2")[0].state, {})
    with pytest.raises(Conflicting, match=r"install wireguard-go.*--encrypt-networks=false"):
        refuse_without_wireguard(with_vault()[0].state, {})


def test_a_node_goes_on_changing_its_key_only_when_every_node_knows_the_last_step() -> None:
    world, _ = with_vault("n1", "n2", "n3")
    own = NodeId("n1")

    def known_after_steps(keys: tuple[str, ...], *heard: str) -> tuple[str, ...] | None:
        node, cluster = world.state.nodes[own], world.state.cluster
        assert cluster is not None
        facts = dataclasses.replace(node.facts, tunnel_keys=keys)
        cluster = dataclasses.replace(cluster, level=RELEASE_1_0)
        acknowledged = dict.fromkeys(world.state.nodes, world.state.index)
        world.write(dataclasses.replace(node, facts=facts), cluster)
        while True:
            acknowledged |= dict.fromkeys(map(NodeId, heard), world.state.index)
            view = View(state=world.state, now=1e12, acknowledged=acknowledged)
            if (changed := next_step(view).cluster) is None:
                break
            world.write(cluster := changed)
        views = {id_: node_view(one) for id_, one in world.state.nodes.items()}
        return known_to_all(views[own], views.values(), cluster.tunnel_keys_known)

    for keys in ("0:old", "1:new"), ("1:new", "0:old"):
        assert known_after_steps(keys, "n1", "n2") is None, "n3 reaches no manager"
        assert known_after_steps(keys, "n1", "n2", "n3") == keys
