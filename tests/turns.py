"""Which end-to-end tests a run of CI includes, since all of them would take too long on two cores.

The turn is a number that CI takes from the day of the last commit. So the tests change from day to
day, and the commit that fixes a failure meets the test that failed.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterable

import pytest

#: These have most of the end-to-end tests, and start most of the daemons.
DIRECTORIES = ("tests/e2e/", "tests/engine/", "tests/addons/", "tests/clients/")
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


def period(item: pytest.Item) -> int:
    """*item* runs in one turn of so many."""
    if item.get_closest_marker("costly"):
        return 6
    takes_turns = item.nodeid.startswith(DIRECTORIES) and item.path.name not in EVERY_RUN
    return 3 if takes_turns and item.get_closest_marker("level5") else 1


def out_of_turn(items: Iterable[pytest.Item], turn: int) -> list[pytest.Item]:
    """Those that do not run in *turn*. The tests of each file take turns among themselves."""
    places: Counter[tuple[str, int]] = Counter()
    left = []
    for item in items:
        file, turns = item.nodeid.partition("::")[0], period(item)
        if (zlib.crc32(file.encode()) + places[file, turns] + turn) % turns:
            left.append(item)
        places[file, turns] += 1
    return left
