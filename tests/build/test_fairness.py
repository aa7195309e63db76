"""Builds take turns: with each other, and with the rest of the daemon."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest
import trio

from swarmlet.build import builder, solver
from swarmlet.build.builder import BUILDS_MAX
from swarmlet.build.progress import Noted
from swarmlet.build.request import BuildRequest
from tests.build.yard import archive

pytestmark = pytest.mark.level4


async def test_a_build_that_waits_says_so_and_gets_its_turn(yard):
    notes, built = [], []
    sending, may_send = trio.Semaphore(0), trio.Event()

    async def context():
        sending.release()
        await may_send.wait()
        yield archive({"Dockerfile": "FROM busybox\nENV a=1"})

    async def tell(event):
        if isinstance(event, Noted) and "waiting" in event.text:
            notes.append(event)
            may_send.set()

    async def build():
        built.append(await yard.builder.build(BuildRequest(), context(), tell))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for _ in range(BUILDS_MAX):
                nursery.start_soon(build)
                await sending.acquire()
            await build()
    assert (len(notes), len(built)) == (1, BUILDS_MAX + 1)


async def test_others_have_their_turn_while_a_dockerfile_is_worked_out(yard, monkeypatch):
    turns = []

    def after_a_turn(function):
        def call(*arguments):
            trio.from_thread.run(trio.lowlevel.checkpoint)  # refused within the loop
            turns.append(function.__name__)
            return function(*arguments)

        return call

    async def context():
        yield archive({"Dockerfile": "FROM busybox\nENV a=1"})

    async def tell(event):
        pass

    monkeypatch.setattr(builder, "read_dockerfile", after_a_turn(builder.read_dockerfile))
    monkeypatch.setattr(solver, "evaluate", after_a_turn(solver.evaluate))
    await yard.builder.build(BuildRequest(), context(), tell)
    assert turns == ["read_dockerfile", "evaluate"]


async def test_the_first_build_does_not_take_the_second_for_a_leftover(yard, monkeypatch):
    made, is_dir = [], Path.is_dir
    second = threading.Thread(target=lambda: made.append(yard.builder._make_folder()))

    def overtaken(path):
        if path.name == "run" and second.ident is None:
            second.start()
            second.join(0.2)  # in vain, if it waits for its turn
        return is_dir(path)

    monkeypatch.setattr(Path, "is_dir", overtaken)
    made.append(yard.builder._make_folder())
    second.join()
    assert list(map(is_dir, made)) == [True, True]


async def test_builds_that_end_together_do_not_remove_the_same_folder(yard, monkeypatch):
    removed, remove_tree, second = [], builder.remove_tree, threading.Event()

    def remove_slowly(path):
        removed.append(path)
        if len(removed) > 1:
            second.set()
        second.wait(0.2)  # in vain, if it waits for its turn
        remove_tree(path)

    monkeypatch.setattr(builder, "remove_tree", remove_slowly)
    with yard.builder.lend_folder():
        pass
    await yard.builder._clean()
    assert len(removed) == 1


async def test_builds_at_the_same_time_share_their_steps(yard):
    made = set()

    async def build():
        image = await yard.build("FROM busybox\nWORKDIR /a\nCOPY f .\nRUN echo ran\n", {"f": ""})
        made.add(image.id)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(build)
        nursery.start_soon(build)
    assert (len(made), yard.said) == (1, "ran\n")
