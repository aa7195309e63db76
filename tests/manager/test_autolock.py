"""When the managers are sealed, and to which key."""

from __future__ import annotations

from dataclasses import replace

import pytest

from swarmlet.cluster.state import Draft
from swarmlet.manager import autolock, levels
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.model import Fleet, NodeSpec, Role
from tests.manager.world import World

KEY, OTHER = b"k" * 32, b"o" * 32


def swarm_of(managers: int) -> World:
    world = World(nodes=4)
    for name in list(world.state.nodes)[:managers]:
        world.edit_node(name, role=Role.MANAGER, spec=NodeSpec(role=Role.MANAGER))
    return world


def keep(world: World, holder: str, key: bytes = KEY, *, replace: bool = False) -> None:
    draft = Draft(world.state)
    autolock.keep_recovery_key(world.view, draft, key=key, holder=holder, replace=replace)
    world.commit(draft.change())


def settled(world: World) -> tuple[bool, int]:
    """Whether the managers are sealed after the leader's step, and the number of their keys."""
    if (cluster := autolock.next_step(world.view).cluster) is not None:
        world.write(cluster)
    assert autolock.next_step(world.view).cluster is None, "an idle swarm writes nothing"
    return world.state.cluster.seals_managers, world.state.cluster.log_key


def test_sealing_waits_for_three_managers_and_for_a_key_outside_the_swarm():
    world = swarm_of(3)
    assert settled(world) == (False, 0)
    keep(world, autolock.NOBODY)
    assert settled(world) == (False, 0)
    keep(world, autolock.USER)
    assert settled(world) == (True, 1)
    world.edit_node("n3", role=Role.WORKER, spec=NodeSpec(role=Role.WORKER))
    assert settled(world) == (False, 2)
    assert world.state.cluster.recovery_key == KEY, "for a manager that was away"


def test_only_a_user_replaces_the_key_and_the_logs_follow():
    world = swarm_of(3)
    keep(world, autolock.USER)
    settled(world)
    for holder, replaces in ((autolock.USER, False), (autolock.HUB, True), (autolock.NOBODY, True)):
        with pytest.raises(Conflicting):
            keep(world, holder, OTHER, replace=replaces)
    keep(world, autolock.USER, OTHER, replace=True)
    assert settled(world) == (True, 2)


@pytest.mark.parametrize("is_shown", [False, True])
@pytest.mark.parametrize("how", ["left", "removed"])
def test_a_key_that_only_the_hub_had_counts_no_more_without_the_hub(how, is_shown):
    world = swarm_of(3)
    world.write(Fleet(id="fleet"))
    if is_shown:
        keep(world, autolock.USER)
    keep(world, autolock.HUB)
    assert settled(world) == (True, 1)
    draft = Draft(world.state)
    if how == "left":
        draft.delete(world.state.find(Fleet.table, "fleet"))
    else:
        autolock.forget_hub(world.view, draft)
    world.commit(draft.change())
    assert settled(world) == ((True, 1) if is_shown else (False, 2))


def test_autolock_ends_sealing_and_no_manager_hands_out_a_key():
    world = swarm_of(3)
    keep(world, autolock.USER)
    settled(world)
    cluster = world.state.cluster
    cluster = replace(cluster, spec=replace(cluster.spec, autolock=True))
    world.write(autolock.locked(cluster, lambda: OTHER))
    assert settled(world) == (False, 2)
    assert not world.state.cluster.recovery_key
    with pytest.raises(BadRequest, match="autolock"):
        keep(world, autolock.USER)


def test_nothing_is_sealed_while_an_upgrade_can_be_rolled_back():
    world = swarm_of(3)
    world.write(replace(world.state.cluster, level=levels.RELEASE_1_0))
    assert not autolock.could_seal(world.state)
    with pytest.raises(BadRequest, match="recovery keys"):
        keep(world, autolock.USER)
