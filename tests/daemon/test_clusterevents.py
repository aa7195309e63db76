"""What `docker events` says of the cluster's objects."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.daemon.clusterevents import _changes, between
from swarmlet.model import UpdatePhase, UpdateStatus
from tests.manager.world import World, service_spec


def test_what_was_made_changed_and_removed_is_told_with_what_is_new() -> None:
    world = World(2)
    start = world.state
    web = world.add_service(service_spec("web", replicas=2))
    made = world.state
    (created,) = between(start, made)
    assert (created.kind, created.action, created.id) == ("service", "create", web)
    assert created.attributes == {"name": "web"}
    world.tick(5)
    world.update(web, service_spec("web", replicas=3))
    world.lose("n1")
    told = {h.kind: h for h in between(made, world.state)}
    assert told["service"].attributes == {"name": "web", "replicas.new": "3", "replicas.old": "2"}
    assert told["node"].attributes == {"name": "n1", "state.new": "down", "state.old": "ready"}
    before = world.state
    world.remove_service(web)
    assert [h.action for h in between(before, world.state)] == ["remove"]
    assert not list(between(before, before))


def test_no_event_has_an_empty_update_state() -> None:
    world = World(1)
    web = world.add_service(service_spec("web"))
    plain = world.state.services[web]
    updated = replace(plain, update=UpdateStatus(phase=UpdatePhase.COMPLETED))
    assert _changes(plain, updated) == {"updatestate.new": "completed"}
    assert _changes(updated, plain) == {}
