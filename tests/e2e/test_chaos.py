"""What users do wrong harms nobody else.

scripts/chaos users does the same for as long as one likes.
"""

from __future__ import annotations

import pytest

from tests.e2e.chaos import ROWS, bad_days
from tests.seeds import fresh

pytestmark = pytest.mark.level5


async def test_a_good_service_notices_nothing_of_all_that_goes_wrong_beside_it() -> None:
    (seed,) = fresh("bad days")
    async with bad_days(3, seed=seed) as days:
        for row in ROWS:
            await days.play(row)
