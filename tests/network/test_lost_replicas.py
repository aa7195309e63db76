"""Connections to a task on a dead node end once another task has taken its place. Level 1."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest

from overlay.names import _networks
from overlay.staleflows import Flow, survivors
from swarmlet.cluster.session import Kind
from swarmlet.model import ORDINAL
from tests.network.test_topology import SERVICE, SHOP, built, endpoint, usual


@pytest.mark.parametrize(
    ("masked", "lost", "ends"),
    [
        pytest.param(("b",), True, True, id="given up"),
        pytest.param((), True, False, id="its host answers"),
        pytest.param(("b",), False, False, id="it finishes its connections on a bad line"),
    ],
)
def test_only_a_lost_task_on_a_silent_host_loses_its_connections(masked, lost, ends):
    old = replace(endpoint("t8", "b", 8, ready=False), slot=5)
    before = usual((Kind.ENDPOINT, "t8.shop1", replace(old, ready=True)))
    after = usual(beside_t5(lost=lost))
    keep = survivors(built(before), built(after, masked=masked))
    assert keep is not None
    flow = Flow(ip_address("10.128.0.2"), ip_address(old.address), is_datagram=False)
    assert keep.ends(flow) is ends


def beside_t5(**changes):
    """Another task of the slot that t5 serves, on node b."""
    other = replace(endpoint("t8", "b", 8, ready=False), slot=5, **changes)
    return Kind.ENDPOINT, "t8.shop1", other


def test_the_name_of_a_slot_leads_to_the_successor_alone():
    entry = replace(SERVICE.networks[0], aliases=(f"db-{ORDINAL}",))
    given = usual(beside_t5(lost=True), (Kind.SERVICE, "s1", replace(SERVICE, networks=(entry,))))
    topology = built(given, masked=("b",))
    names = _networks(topology, topology.names, [one.id for one in topology.networks])[SHOP]
    assert names.addresses["db-4"] == (ip_address("10.128.0.5"),)


@pytest.mark.parametrize("lost", [False, True])
def test_a_host_name_goes_with_its_lost_task(lost):
    topology = built(usual(beside_t5(lost=lost, hostname="db")), masked=("b",))
    assert any(one.name == "db" for one in topology.names) is not lost
