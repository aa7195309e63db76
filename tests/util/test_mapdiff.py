"""Copies of a mapping tell what differs as a look at every key would."""

from __future__ import annotations

import random

import pytest

from swarmlet.util.mapdiff import WRITES_KEPT, Successor, differing
from tests.seeds import fresh


def written(before, changes):
    copy = Successor(before, before, changes)
    for key, value in changes.items():
        if value is None:
            copy.pop(key, None)
        else:
            copy[key] = value
    return copy


@pytest.mark.parametrize("seed", [0, *fresh("lineage")])
def test_any_two_copies_also_of_branches_and_far_apart(seed: int) -> None:
    rng, values = random.Random(seed), [None, object(), object(), object()]
    copies = [written({}, {})]
    for _ in range(3 * WRITES_KEPT):
        before = copies[-1] if rng.random() < 0.98 else rng.choice(copies)
        keys = rng.sample(range(30), rng.randint(0, 3))
        copies.append(written(before, {key: rng.choice(values) for key in keys}))
    for _ in range(2000):
        old, new = rng.choices(copies, k=2)
        expected = [key for key in range(30) if old.get(key) is not new.get(key)]
        assert sorted(differing(old, new)) == expected
    assert max(len(copy.writes) for copy in copies) <= WRITES_KEPT


def test_only_what_was_written_is_looked_at() -> None:
    class Key(int):
        hashed = 0

        def __hash__(self) -> int:
            Key.hashed += 1
            return int(self)

    old = written({}, {Key(number): "old" for number in range(1000)})
    new = written(written(old, {Key(7): "new"}), {Key(3): None})
    Key.hashed = 0
    assert differing(old, new) == [7, 3]
    assert Key.hashed < 10
