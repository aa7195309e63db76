"""A swarm that is changed while its hosts fail. scripts/chaos upkeep does it for any time."""

from __future__ import annotations

import pytest

from tests.e2e.maintenance import upkeep
from tests.seeds import fresh

pytestmark = pytest.mark.level5


@pytest.mark.costly
async def test_it_becomes_what_was_asked_for():
    (seed,) = fresh("upkeep")
    async with upkeep(3, seed=seed) as swarm:
        await swarm.play(["secret", "network", "keys"], ["crash"])
