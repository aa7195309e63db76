"""Certificates that a leader gives out."""

from __future__ import annotations

import dataclasses
from unittest.mock import Mock

import pytest
from cryptography import x509

from swarmlet.daemon.enrolment import ManagerEnrolment
from swarmlet.identity import CertificateAuthority, ClusterClock, KeyPair
from swarmlet.model import Role
from swarmlet.transport import EnrolmentUnavailable
from tests.identity.makers import DAY, NOW
from tests.manager.leading import lead
from tests.manager.world import World


async def test_a_new_certificate_has_not_ended_after_a_clock_was_far_ahead() -> None:
    world, root = World(2), CertificateAuthority.create("c" * 26, now=NOW)
    world.now, floor = NOW, NOW + 120 * DAY
    assert world.state.cluster
    cluster = world.state.cluster
    world.write(dataclasses.replace(cluster, ca_certificate=root.certificate, ca_key=root.key.pem))
    leadership, clock = lead(world), ClusterClock(lambda: NOW, floor)
    enrolment = ManagerEnrolment(leadership.store, lambda: leadership, Mock(), clock)
    issued = await enrolment.renew(
        Mock(node="n1", public_key=b"old"), KeyPair.generate().public_key
    )
    ends = x509.load_der_x509_certificate(issued.chain[0]).not_valid_after_utc.timestamp()
    assert ends > floor + 80 * DAY


async def test_a_manager_that_does_not_lead_names_the_others_to_a_node_that_renews() -> None:
    world = World(2)
    for node, role in zip(list(world.state.nodes.values()), Role, strict=True):
        facts = dataclasses.replace(node.facts, address=role.value, port=7)
        world.write(dataclasses.replace(node, role=role, facts=facts))
    enrolment = ManagerEnrolment(lead(world).store, lambda: None, Mock())
    with pytest.raises(EnrolmentUnavailable) as refusal:
        await enrolment.renew(Mock(), b"new")
    assert refusal.value.managers == (("manager", 7),)
