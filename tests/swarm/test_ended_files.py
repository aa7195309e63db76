"""What can be copied from a task that has ended."""

from __future__ import annotations

from functools import partial

import pytest

from tests.lab import eventually
from tests.swarm.cluster import swarm

pytestmark = pytest.mark.level5


async def test_the_image_does_not_pass_for_files_that_are_gone():
    async with swarm(1, 0) as s:

        async def ended(name, code):
            command = "sh", "-c", f"echo result > /etc/passwd; exit {code}"
            await s.create(name, "--detach", "--restart-condition=none", command=command)
            find = partial(s.first.run, "docker", "ps", "-q", f"-fname={name}", "-fstatus=exited")
            return (await eventually(find, until=lambda said: said.stdout)).stdout.strip()

        good, bad = await ended("good", 0), await ended("bad", 1)
        for words in ("cp", f"{bad}:/etc/passwd", "-"), ("export", bad), ("diff", bad):
            ask = partial(s.first.run, "docker", *words, check=False)
            await eventually(ask, until=lambda said: "only its log is kept" in said.stderr)
        assert "result" in (await s.first.run("docker", "cp", f"{good}:/etc/passwd", "-")).stdout
