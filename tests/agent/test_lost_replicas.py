"""Connections to a task on a dead node end once another task has taken its place. Level 1."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest

from overlay.names import _networks
from overlay.retirement import Flow, survivors
from swarmlet.model import ORDINAL
from swarmlet.session import Kind
from tests.agent.test_topology import SERVICE, SHOP, built, endpoint, usual


@pytest.mark.parametrize(
    ("masked", "slots", "ready", "ends"),
    [
        pytest.param(("b",), (1, 1), (False, True), True, id="replaced"),
        pytest.param((), (1, 1), (False, True), False, id="its host answers"),
        pytest.param(("b",), (1, 1), (False, False), False, id="its successor starts"),
        pytest.param(("b",), (1, 1), (True, True), False, id="the leader hears it"),
        pytest.param(("b",), (1, 2), (False, True), False, id="it is waited for"),
        pytest.param(("b",), (0, 0), (False, True), False, id="global"),
    ],
)
def test_only_a_replaced_task_on_a_silent_host_loses_its_connections(masked, slots, ready, ends):
    old = replace(endpoint("t8", "b", 8, ready=ready[0]), slot=slots[0])
    new = replace(endpoint("t9", "a", 9, ready=ready[1]), slot=slots[1])
    before = usual((Kind.ENDPOINT, "t8.shop1", replace(old, ready=True)))
    after = usual((Kind.ENDPOINT, "t8.shop1", old), (Kind.ENDPOINT, "t9.shop1", new))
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
    given = usual(beside_t5(), (Kind.SERVICE, "s1", replace(SERVICE, networks=(entry,))))
    names = _networks(built(given, masked=("b",)))[SHOP]
    assert names.addresses["db-4"] == (ip_address("10.128.0.5"),)


def test_a_successor_that_opens_its_ports_is_not_taken_for_the_replaced_task():
    topology = built(usual(beside_t5(opening=True)), masked=("b",))
    assert ip_address("10.128.0.8") in topology.addresses


def test_no_task_is_given_up_on_a_guess_of_who_is_ready():
    given = replace(usual(beside_t5()), remembered=True)
    topology = built(given, masked=("b",), restarted=True, serving=("t5",))
    assert ip_address("10.128.0.8") in topology.addresses
