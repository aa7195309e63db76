"""A context that comes in a request of its own."""

from __future__ import annotations

import pytest
import trio

from swarmlet.build.buildkit.sessions import Jobs
from swarmlet.build.errors import BuildError


async def pieces(*, breaks=False):
    yield b"one"
    if breaks:
        await trio.sleep_forever()
    yield b"two"


async def upload(jobs, **how):
    with trio.move_on_after(1000), jobs.join("id") as job:
        await job.upload(pieces(**how))


async def build(jobs, *, waits=0):
    with jobs.join("id") as job, job.building():
        await trio.sleep(waits)
        return [piece async for piece in job.context()]


async def test_an_upload_waits_for_a_build_that_waits_for_its_turn(autojump_clock, nursery):
    jobs = Jobs()
    nursery.start_soon(upload, jobs)
    await trio.sleep(1)
    assert await build(jobs, waits=600) == [b"one", b"two"]


async def test_half_of_a_context_is_not_built(autojump_clock, nursery):
    jobs = Jobs()
    nursery.start_soon(lambda: upload(jobs, breaks=True))
    with pytest.raises(BuildError, match="broke off"):
        await build(jobs)


async def test_neither_waits_for_ever_for_the_other(autojump_clock):
    jobs = Jobs()
    with pytest.raises(BuildError, match="has sent no context"):
        await build(jobs)
    with pytest.raises(BuildError, match="no build has asked"):
        await upload(jobs)
