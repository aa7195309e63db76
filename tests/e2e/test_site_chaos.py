"""A site under chaos: `status`, the exit codes and the backups agree with what a client sees.

`scripts/chaos site` does the same for as long as one likes, with all chores and faults. Those that
time a failover are left out here, since other tests load the machine.
"""

from __future__ import annotations

import shutil
from itertools import islice
from pathlib import Path

import pytest

from tests.addons.backups.servers import needs_rclone
from tests.chaos import steps
from tests.chaos.site import running_site
from tests.e2e.replicated import POSTGRES

pytestmark = [
    pytest.mark.level5,
    needs_rclone,
    pytest.mark.skipif(
        not (POSTGRES and shutil.which("restic")), reason="needs restic, PostgreSQL"
    ),
]

SEED, ROUNDS = 9, 2
STEPS = "deploy", "rotate_secret", "power_cut", "killed_helpers"


async def test_a_site_under_chaos_tells_the_truth(tmp_path: Path) -> None:
    async with running_site(SEED, tmp_path) as site:
        for round_ in islice(steps.rounds(SEED, STEPS), ROUNDS):
            await steps.play(site, round_)
        await steps.finish(site)
    timeline = site.timeline
    assert any(request.error for request in timeline.requests), "no fault has reached the client"
    assert all((timeline.readings[-1].rows, timeline.effects, timeline.rehearsals))
