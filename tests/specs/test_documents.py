"""Whatever is in a field: a success that is true, or a refusal that names the field.

A fresh seed each run, which pytest prints; SWARMLET_LONG tries every value in every field.
"""

from __future__ import annotations

import logging
import random
from pathlib import Path

import pytest

from tests.seeds import IS_LONG, fresh
from tests.specs.leader import leader
from tests.specs.odd import mutations
from tests.specs.trying import KINDS, document_of

#: Documents of each kind in a usual run: a few seconds for all.
COUNTS = {"service": 200, "container": 75}


@pytest.mark.parametrize("kind", KINDS)
async def test_odd_values_do_no_harm(
    kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    count = 0 if IS_LONG else COUNTS.get(kind, 50)
    (seed,) = fresh(f"odd values for a {kind}")
    caplog.set_level(logging.CRITICAL, "swarmlet")
    attempt = KINDS[kind][0]
    async with leader(tmp_path) as opened:
        document = await document_of(kind, opened)
        assert await attempt(opened, document, {}) == ""
        for variant, places in mutations(document, random.Random(seed), count):
            wrong = await attempt(opened, variant, places)
            assert wrong == "", f"{wrong}\nwith {places!r:.1000}"
