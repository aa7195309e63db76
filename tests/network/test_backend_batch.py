"""Which backends of a virtual IP wait while a crowd of tasks starts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from overlay.topology import Topology, VirtualIp
from swarmlet.network.controller import SECONDS_MAX, BackendBatch
from tests.overlay.clusters import INGRESS, address_on, cluster


def behind(*numbers: int) -> Topology:
    backends = tuple(address_on(INGRESS, number) for number in numbers)
    vip = VirtualIp(network=INGRESS, address=address_on(INGRESS, 100), backends=backends)
    return replace(cluster(), virtual_ips=(vip,))


def test_one_more_waits_but_not_for_ever() -> None:
    gathering, old, new = BackendBatch(), behind(10), behind(10, 11)
    assert gathering.step(old, new, 0.0, crowded=True) == old
    assert gathering.holds_back
    assert gathering.step(old, new, SECONDS_MAX, crowded=True) == new
    assert gathering.step(new, behind(10, 11, 12), SECONDS_MAX, crowded=True) == new


def test_it_comes_when_the_crowd_is_gone() -> None:
    gathering, old, new = BackendBatch(), behind(10), behind(10, 11)
    gathering.step(old, new, 0.0, crowded=True)
    assert gathering.step(old, new, 0.0, crowded=False) == new
    assert not gathering.holds_back


@pytest.mark.parametrize(
    ("old", "new"), [((), (10,)), ((10, 11), (10,)), ((10,), (11, 12)), ((10,), ())]
)
def test_what_never_waits(old: tuple[int, ...], new: tuple[int, ...]) -> None:
    assert BackendBatch().step(behind(*old), behind(*new), 0.0, crowded=True) == behind(*new)


def test_one_that_stands_in_for_those_of_a_dead_node_does_not_wait() -> None:
    new = behind(10, 11, 12)
    dead = new.vtep_of[INGRESS, address_on(INGRESS, 11)]
    assert dead != new.underlay.address
    new = replace(new, masked=frozenset({dead}))
    assert BackendBatch().step(behind(11), new, 0.0, crowded=True) == new
