"""A call of swarmlet-oci is overtaken by another one on the same container."""

from __future__ import annotations

import fcntl
import subprocess
import sys

import pytest

from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.oci import lifecycle
from swarmlet.runtime.oci.lifecycle import Runtime
from swarmlet.runtime.oci.records import Store
from tests.runtime.bundles import Bench, document

pytestmark = pytest.mark.level4

#: swarmlet-oci, for which a pause comes just after it has found the container running.
OVERTAKEN = """
from swarmlet.runtime.oci import command, creation
def overtaken(maker, *_):
    maker.freeze("web", frozen=True)
creation.Maker._filter = overtaken
command.main()
"""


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


def test_an_exec_that_a_pause_overtakes_is_refused_and_leaves_no_process(bench):
    runtime = create(bench)
    runtime.start("web")
    argv = [sys.executable, "-c", OVERTAKEN, "--root", str(bench.root), "exec", "web", "true"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=30)
    assert done.returncode == 255
    assert "cannot exec in a container that is paused" in done.stderr
    state = runtime.state("web")
    assert (state["status"], runtime.processes("web")) == ("paused", [state["pid"]])


def test_a_delete_that_is_cut_off_leaves_the_mounts_to_the_next(bench, monkeypatch):
    made = document("true")
    made["linux"]["namespaces"].remove({"type": "mount"})
    bench.call("create", "--bundle", str(bench.bundle(made)), "web")
    runtime = Runtime(Store(str(bench.root)))
    monkeypatch.setattr(lifecycle, "unmount", lambda *_: sys.exit())
    with pytest.raises(SystemExit):
        runtime.delete("web")
    bench.call("delete", "--force", "web")
    assert bench.picture()["mounts"] == []
