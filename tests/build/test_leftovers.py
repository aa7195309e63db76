"""A prune takes all that builds have left, however they ended, and nothing that one still needs."""

from __future__ import annotations

import errno
import gc
import os
import threading
import weakref
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.build import contexts, solver
from swarmlet.build.buildkit.control import CONTROL
from swarmlet.build.buildkit.protocol import control
from swarmlet.build.errors import BuildError
from swarmlet.build.request import BuildRequest
from swarmlet.files.trees import remove_tree
from swarmlet.grpc.connection import Status
from swarmlet.images.layers import Layers
from tests.build.test_memory import LONG
from tests.build.yard import archive

pytestmark = pytest.mark.level4

RANDOM = "RUN head -c 99 /dev/urandom > /random\n"


def prune_before_each_command(yard, monkeypatch):
    run = solver.Solver._run

    async def overtaken(*words):
        await yard.builder.prune()
        return await run(*words)

    monkeypatch.setattr(solver.Solver, "_run", overtaken)


@pytest.mark.parametrize("how", ["done again", "pruned meanwhile"])
async def test_layers_of_forgotten_steps_go(yard, monkeypatch, how):
    before = yard.images.disk_usage()
    text = f"FROM busybox\n{RANDOM}RUN true\nFROM busybox\nCOPY --from=0 /random /copy\n"
    if how == "done again":
        await yard.build(text)
    else:
        prune_before_each_command(yard, monkeypatch)
    await yard.build(text, no_cache=True)
    await yard.images.collect(())
    await yard.builder.prune()
    assert yard.images.disk_usage().blob_bytes == before.blob_bytes


async def test_a_prune_spares_a_cache_between_two_commands(yard, monkeypatch):
    prune_before_each_command(yard, monkeypatch)
    run = "RUN --mount=type=cache,target=/cache"
    await yard.build(f"FROM busybox\n{run} touch /cache/fetched\n{run} ls /cache\n")
    assert yard.said == "fetched\n"


@pytest.mark.parametrize("how", ["prune", "no cache"])
async def test_a_cache_that_takes_long_to_remove_holds_up_no_other(yard, monkeypatch, how):
    large = "FROM busybox\nRUN --mount=type=cache,target=/large touch /large/many\n"
    await yard.build(large)
    began, may_end, removed = threading.Event(), threading.Event(), []

    def slowly(path):
        if (path / "many").exists():
            began.set()
            removed.append(may_end.wait(30))
        remove_tree(path)

    for module in ("builder", "mounts"):
        monkeypatch.setattr(f"swarmlet.build.{module}.remove_tree", slowly)
    async with trio.open_nursery() as nursery:
        anew = partial(yard.build, large, no_cache=True)
        nursery.start_soon(yard.builder.prune if how == "prune" else anew)
        assert await trio.to_thread.run_sync(began.wait, 30)
        await yard.build("FROM busybox\nRUN --mount=type=cache,target=/other true\n")
        assert not removed
        may_end.set()


async def test_a_prune_takes_what_a_killed_daemon_left(yard):
    (yard.folder / "build/run/1/context").mkdir(parents=True)
    await yard.builder.prune()
    assert not list(yard.folder.glob("build/*/*"))


@pytest.mark.parametrize("is_begun", [True, False])
async def test_a_context_goes_whose_build_never_came_to_its_steps(yard, monkeypatch, is_begun):
    async def context():
        yield archive({})

    token, _ = yard.builder.contexts.stage("shop", b"")
    if is_begun:
        with pytest.raises(BuildError, match="Dockerfile"):
            await yard.builder.build(BuildRequest(staged=token), context(), AsyncMock())
    else:
        monkeypatch.setattr(contexts, "UPLOAD_TIMEOUT", -1.0)
    await yard.builder.prune()
    assert not list(yard.folder.glob("build/contexts/*"))


async def test_a_prune_that_is_given_up_removes_what_it_has_set_aside(yard):
    await yard.build(f"FROM busybox\n{RANDOM}")
    await yard.images.collect(())
    with trio.move_on_after(0):
        await yard.images.forget_steps(older_than=0)
    assert not list(yard.folder.glob("**/old-*"))


async def test_a_build_brings_a_layer_while_that_is_unpacked(yard, monkeypatch):
    def overtaken(layers, work, *facts):
        monkeypatch.undo()
        (yard.folder / "tree").mkdir()
        layers.adopt(yard.folder / "tree", *facts)
        return layers._take(work, *facts)

    monkeypatch.setattr(Layers, "_take", overtaken)
    assert await yard.images.unpack(yard.images.resolve("busybox").digest)
    assert not list(yard.folder.glob("**/new-*"))


async def test_on_a_full_disk_caches_go_and_buildx_is_told_why_it_fails(yard, monkeypatch):
    (cache := yard.folder / "build/caches/large").mkdir(parents=True)
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    monkeypatch.setattr(yard.images.builds, "save", Mock(side_effect=full))
    call = AsyncMock(path=f"{CONTROL}Prune")
    call.receive.return_value = control["PruneRequest"]().SerializeToString()
    with pytest.raises(Status, match="No space left"):
        await yard.builder.kit.handle(Mock(), call)
    assert not cache.exists()


async def test_the_steps_of_a_build_leave_the_memory_at_its_end(yard, monkeypatch):
    solvers, run = [], solver.Solver.run

    async def noted(self):
        solvers.append(weakref.ref(self))
        return await run(self)

    monkeypatch.setattr(solver.Solver, "run", noted)
    gc.disable()
    try:
        await yard.build("FROM busybox\nENV a=1\n")
        assert [one() for one in solvers] == [None]
    finally:
        gc.enable()


async def test_the_bound_on_long_values_is_for_all_stages_together(yard):
    stages = "".join(f"FROM s{number} AS s{number + 1}\nARG b=$a\n" for number in range(100))
    with pytest.raises(BuildError, match="put long values into files"):
        await yard.build(f"FROM scratch AS s0\n{LONG}{stages}")
