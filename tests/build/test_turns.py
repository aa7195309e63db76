"""More builds than may run at once."""

from __future__ import annotations

import pytest
import trio

from swarmlet.build.builder import BUILDS_MAX
from swarmlet.build.events import Noted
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
