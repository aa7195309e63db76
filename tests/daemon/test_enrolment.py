"""Certificates that a leader gives out."""

from __future__ import annotations

import dataclasses
from unittest.mock import AsyncMock, Mock

import pytest
from cryptography import x509

from swarmlet.daemon.enrolment import ManagerEnrolment, _new_node
from swarmlet.identity import CertificateAuthority, ClusterClock, JoinFacts, KeyPair
from swarmlet.identity import Role as CertificateRole
from swarmlet.identity.certificates import digest_of
from swarmlet.manager import rootrotation
from swarmlet.model import Role, Roots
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


async def test_a_stolen_root_stays_until_the_node_has_shown_its_new_certificate() -> None:
    world, key = World(1), KeyPair.generate().public_key
    old, new = (CertificateAuthority.create("c" * 26, now=NOW) for _ in range(2))
    world.now, cluster, (node,) = NOW, world.state.cluster, world.state.nodes.values()
    assert cluster
    active = old.certificate, new.certificate
    roots = Roots(active=active, version=2, phase="reissue", since=NOW, compromised=True)
    cluster = dataclasses.replace(cluster, ca_certificate=new.certificate, ca_key=new.key.pem)
    world.write(dataclasses.replace(cluster, roots=roots))
    world.write(dataclasses.replace(node, issuer=digest_of(old.certificate)))
    leadership, serve = lead(world), AsyncMock()
    enrolment = ManagerEnrolment(leadership.store, lambda: leadership, Mock())
    before = old.issue(key, node=node.id, role=CertificateRole.WORKER, now=NOW)
    issued = await enrolment.renew(Mock(node=node.id, public_key=key), key)
    for shown in before, issued.chain[0]:
        assert rootrotation.next_step(leadership.view).cluster is None
        peer = Mock(certificate=Mock(node=node.id, der=shown))
        await enrolment.noting_issuers(serve).handle(Mock(peer=peer))
    assert "phase=stable" in rootrotation.next_step(leadership.view).did
    assert serve.await_count == 2


async def test_the_ipv6_address_of_a_joiner_is_kept_for_the_check_of_its_family() -> None:
    facts = JoinFacts(name="pi", address="[fd00::2]:7", version="1")
    node = _new_node(Mock(), b"", facts, Mock(role=Role.WORKER, labels={}), lead(World(1)))
    assert (node.facts.address, node.facts.port) == ("fd00::2", 7)
