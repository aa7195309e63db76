"""One operation at a time works on a volume, and one that fails is undone before it ends."""

from dataclasses import replace

import pytest

from swarmlet.cluster.state import Draft
from swarmlet.manager import volumeoperations as rules
from swarmlet.manager.errors import Conflicting
from swarmlet.model import VolumeOperation
from tests.manager.world import World

MOVE = VolumeOperation(id="a", volume="data", action="move", arguments={"Node": "n2"})


def take(world, step, *arguments, **named):
    draft = Draft(world.state)
    result = step(world.view, draft, *arguments, **named)
    assert world.commit(draft.change())
    world.now += 1
    return result


def test_a_repeated_command_follows_the_operation_and_another_is_refused():
    world = World(2)
    take(world, rules.submit, MOVE)
    take(world, rules.report, "a", note="", warning="", source="n1", volumes=("data", "wal"))
    assert take(world, rules.submit, replace(MOVE, id="b", volume="wal")) == "a"
    for other in (
        replace(MOVE, id="b", arguments={"Node": "n3"}),
        replace(MOVE, id="b", action="cancel-move", arguments={"Node": "n2", "From": "n3"}),
        replace(MOVE, id="b", action="update", arguments={"Copies": "2"}),
    ):
        with pytest.raises(Conflicting, match="a move to node n2 is under way"):
            take(world, rules.submit, other)
    assert take(world, rules.submit, replace(MOVE, id="b", action="cancel-move")) == "a"
    with pytest.raises(Conflicting, match="being undone"):
        take(world, rules.submit, replace(MOVE, id="b"))


@pytest.mark.parametrize(
    ("first", "second", "ended"),
    [
        ("", ("", False), ("cancelled", "")),
        ("", ("", True), ("done", "")),
        ("lost", ("", False), ("failed", "lost")),
        ("lost", ("", True), ("done", "")),
        ("lost", ("down", False), ("failed", "lost; it was not undone: down")),
    ],
)
def test_an_operation_ends_by_what_its_undoing_has_found(first, second, ended):
    world = World(2)
    take(world, rules.submit, MOVE)
    if first:
        take(world, rules.conclude, rules.find(world.state, "a"), first, False)
    else:
        take(world, rules.cancel, "a")
    undoing = rules.find(world.state, "a")
    assert undoing.state == "cancelling"
    take(world, rules.conclude, undoing, *second)
    take(world, rules.cancel, "a")
    one = rules.find(world.state, "a")
    assert (one.state, one.error) == ended


def test_only_the_latest_ended_operations_are_kept():
    world = World(2)
    take(world, rules.submit, replace(MOVE, id="slow", volume="big"))
    for number in range(30):
        take(world, rules.submit, replace(MOVE, id=str(number)))
        take(world, rules.conclude, rules.find(world.state, str(number)), "", True)
    assert [one.id for one in rules.in_order(world.state)] == ["slow", *map(str, range(9, 30))]
