"""No empty volume is made beside a copy of its name that an earlier swarm has left."""

from dataclasses import replace

import pytest

from swarmlet.manager import volumerequests
from swarmlet.manager.errors import BadRequest, Conflicting, NotFound
from swarmlet.model.replicatedvolumes import Leftover
from tests.manager.test_bindings import spec_of, start
from tests.manager.test_replication import COPIED, Swarm
from tests.manager.world import GIB

OLD = Leftover(volume="old", name="data", original_name="data", size=2 * GIB, is_whole=True)


class WithLeftovers(Swarm):
    def __init__(self, **leftovers):
        self.leftovers = leftovers
        super().__init__(3)

    def _agents(self):
        super()._agents()
        for node, leftover in self.leftovers.items():
            report = self.view.storage[node]
            self.told.see_storage(node, replace(report, leftovers=(leftover,)))


def test_tasks_wait_until_the_newest_copy_is_adopted():
    # The clock of n2 was ahead.
    older, newer = replace(OLD, epoch=3, written_at=9.0), replace(OLD, epoch=4, written_at=1.0)
    swarm = WithLeftovers(n2=older, n3=newer)
    with pytest.raises(Conflicting, match="volume adopt data"):
        swarm.create()
    db = start(swarm, spec_of(COPIED))
    assert not swarm.running(db)
    assert "node n3 has a copy of it that this swarm does not know" in swarm.why()
    swarm.ask(volumerequests.adopt, "data", "", "")
    volume = swarm.volume()
    assert (volume.id, volume.size, volume.copies) == ("old", 2 * GIB, 2)
    assert (swarm.nodes_of(db), set(volume.in_sync)) == (["n3"], {"n2", "n3"})


def test_they_start_empty_once_it_is_deleted():
    swarm = WithLeftovers(n2=OLD)
    db = start(swarm, spec_of(COPIED))
    swarm.leftovers.clear()
    swarm.tick(8)
    assert swarm.running(db)


def test_a_copy_that_comes_late_needs_another_name_and_half_a_copy_is_refused():
    swarm = WithLeftovers(n3=replace(OLD, is_whole=False))
    swarm.create()
    with pytest.raises(BadRequest, match="inconsistent"):
        swarm.ask(volumerequests.adopt, "data", "", "")
    swarm.leftovers["n3"] = replace(OLD, name="data.leftover-abcdef")
    swarm.tick()
    with pytest.raises(NotFound):
        swarm.ask(volumerequests.adopt, "data", "n1", "")
    with pytest.raises(Conflicting, match="--name"):
        swarm.ask(volumerequests.adopt, "data", "", "")
    swarm.ask(volumerequests.adopt, "data.leftover-abcdef", "", "before")
    assert (swarm.volume("before").writer, swarm.volume().id) == ("n3", "id-data")
