"""Certificates that a leader gives out."""

from __future__ import annotations

import dataclasses
from unittest.mock import Mock

from cryptography import x509

from swarmlet.daemon.enrolment import ManagerEnrolment
from swarmlet.identity import CertificateAuthority, ClusterClock, KeyPair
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
