"""Programs that advertise their first address must find the same one each time."""

from __future__ import annotations

import pytest

from overlay.hostbridges import INDEX_MAX, INDEX_MIN, index_in_order
from tests.overlay.lab import Lab, run_in
from tests.overlay.shop import WEB, place


def test_indexes_and_their_lowest_bytes_are_in_the_order_of_the_names():
    indexes = [1, *map(index_in_order, ("eth0", "eth1", "eth10", "plant", "gw0"))]
    assert indexes == sorted(indexes) == sorted(indexes, key=lambda index: index & 0xFF)
    assert INDEX_MIN <= indexes[1] < index_in_order("eth999") < indexes[-1] < INDEX_MAX


@pytest.mark.level4
async def test_a_sandbox_lists_its_way_out_last(cluster: Lab):
    for task in WEB:
        lines = run_in(place(cluster, task), "ip", "-o", "-4", "address").splitlines()
        assert [line.split()[1] for line in lines] == ["lo", "eth0", "eth1", "gw0"]
