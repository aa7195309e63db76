"""Which end-to-end tests a run of CI includes, since all of them would take too long on two cores.

The seed decides, so each change of the code meets other tests, and a second run meets the same.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

import pytest

#: These have most of the end-to-end tests, and start most of the daemons.
DIRECTORIES = ("tests/e2e/", "tests/engine/")
#: Files there whose tests run each time, unless marked costly: upgrades, the manual, and data that
#: must never be lost.
EVERY_RUN = (
    "test_membership.py",
    "test_bindings.py",
    "test_docs.py",
    "test_faults.py",
    "test_releases.py",
    "test_replicated_faults.py",
    "test_site_chaos.py",
    "test_upgrade.py",
)


def seeds_a_turn(item: pytest.Item) -> int:
    """*item* runs with one seed of so many."""
    if item.get_closest_marker("costly"):
        return 6
    takes_turns = item.nodeid.startswith(DIRECTORIES) and item.path.name not in EVERY_RUN
    return 3 if takes_turns and item.get_closest_marker("level5") else 1


def out_of_turn(items: Iterable[pytest.Item], seed: int) -> list[pytest.Item]:
    """Those that do not run with *seed*. Neighbours in a file take turns."""
    places: Counter[int] = Counter()
    left = []
    for item in items:
        seeds = seeds_a_turn(item)
        if (places[seeds] + seed) % seeds:
            left.append(item)
        places[seeds] += 1
    return left
