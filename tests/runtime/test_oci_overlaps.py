"""A call of swarmlet-oci is overtaken by another one on the same container."""

from __future__ import annotations

import fcntl

import pytest

from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.oci.lifecycle import Runtime
from swarmlet.runtime.oci.records import Store
from tests.runtime.bundles import Bench, document

pytestmark = pytest.mark.level4


def create(bench: Bench) -> Runtime:
    bench.call("create", "--bundle", str(bench.bundle(document("sleep", "999"))), "web")
    return Runtime(Store(str(bench.root)))


def delete_before(bench, monkeypatch, owner, name, *, again=False):
    def overtaken(*args):
        monkeypatch.undo()
        bench.call("delete", "web")
        if again:
            create(bench)
        return getattr(owner, name)(*args)

    monkeypatch.setattr(owner, name, overtaken)


@pytest.mark.parametrize("again", [False, True])
def test_the_second_delete_succeeds_and_spares_a_new_container(bench, monkeypatch, again):
    runtime = create(bench)
    delete_before(bench, monkeypatch, fcntl, "flock", again=again)
    runtime.delete("web", force=True)
    bench.call("state", "web", code=0 if again else 1)


def test_state_says_that_it_does_not_exist(bench, monkeypatch):
    runtime = create(bench)
    delete_before(bench, monkeypatch, Store, "document")
    with pytest.raises(NoSuchContainer):
        runtime.state("web")


def test_a_pause_waits_for_its_turn(bench, monkeypatch):
    runtime = create(bench)
    delete_before(bench, monkeypatch, fcntl, "flock")
    with pytest.raises(NoSuchContainer):
        runtime.freeze("web", frozen=True)
