"""A node that joins when the ingress network is full."""

from __future__ import annotations

from dataclasses import replace

import trio

from swarmlet.api.convert.node import write_node
from swarmlet.cli.node import _row
from swarmlet.cluster.state import Draft
from swarmlet.model import EndpointSpec, NodeId, PortConfig
from tests.manager.leading import lead
from tests.manager.world import World, service_spec

LATE = NodeId("late")


async def test_it_says_so_and_gets_an_address_that_no_task_needs(autojump_clock, monkeypatch):
    monkeypatch.setattr("swarmlet.api.convert.node.roots_of_node", lambda *_: ())
    monkeypatch.setattr("swarmlet.api.convert.node.write_tls_info", dict)  # the world has no CA
    world = World(1)
    world.add_network("ingress", ingress=True, subnet="10.9.0.0/29")
    world.tick()
    endpoint = EndpointSpec(ports=(PortConfig(target=80, published=8080),))
    web = world.add_service(replace(service_spec(replicas=8), endpoint=endpoint))
    world.tick(5)
    world.add_node(LATE)
    leadership = lead(world)

    def shown():
        view = leadership.view
        document = write_node(view.state.nodes[LATE], view, NodeId("n1"), {})
        row = _row(document, {"NodeID": "n1"}, no_trunc=False)
        return row["Status"].partition(" ")[2], document["Status"].get("Message", "")

    assert shown() == ("", ""), "every node is without an address until the leader has looked"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leadership.run_roles)
        await trio.sleep(1)
        waiting = shown()
        draft = Draft(leadership.store.state)
        draft.delete(world.running(web)[0])
        await leadership.commit(draft)
        await trio.sleep(1)
        after_a_replacement = shown()
        draft = Draft(leadership.store.state)
        for row in (*leadership.store.state.tasks.values(), leadership.store.state.services[web]):
            draft.delete(row)
        await leadership.commit(draft)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert leadership.store.state.nodes[LATE].ingress is not None
    assert waiting[0] == "(ingress full)"
    assert "network ingress (10.9.0.0/29) has no free address" in waiting[1]
    assert after_a_replacement == waiting
    assert shown() == ("", "")
