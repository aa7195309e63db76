"""A joining node takes the place of one that is down."""

from __future__ import annotations

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.daemon.config import Membership
from swarmlet.daemon.enrolment import ManagerEnrolment
from swarmlet.identity import CertificateAuthority, JoinFacts, JoinRequest, KeyPair
from swarmlet.identity import Role as TokenRole
from swarmlet.identity.certificates import digest_of
from swarmlet.identity.tokens import standing_token
from swarmlet.model import Availability, Binding, NodeSpec, ReplicatedVolume, Role
from swarmlet.transport import EnrolmentRefused
from tests.identity.makers import NOW
from tests.manager.leading import lead
from tests.manager.world import World


class Site:
    """n1 is down, and was a *role* with a label."""

    def __init__(
        self, role=Role.WORKER, *rows, witness=False, level=SCHEMA, labels=(("till", "2"),)
    ):
        world, self.root = World(2), CertificateAuthority.create("c" * 26, now=NOW)
        world.now = NOW
        keys = {"ca_certificate": self.root.certificate, "ca_key": self.root.key.pem}
        world.write(replace(world.state.cluster, token_key=b"k" * 32, level=level, **keys), *rows)
        spec = NodeSpec(role=role, labels=dict(labels), availability=Availability.DRAIN)
        world.edit_node("n1", spec=spec, role=role, witness=witness)
        world.lose("n1")
        leadership = lead(world)
        self.store = leadership.store
        self.enrolment = ManagerEnrolment(self.store, lambda: leadership, Mock())

    async def join(self, role="worker", old="n1", key=None):
        token = standing_token(digest_of(self.root.certificate), b"k" * 32, TokenRole(role), 1)
        facts = {"replace": old, "schema": str(SCHEMA)}
        said = JoinFacts(name="blank", address="192.168.1.9:7947", facts=facts)
        request = JoinRequest(token="", csr=b"", facts=said)
        return await self.enrolment.join(token, (key or KeyPair.generate()).public_key, request, "")


@pytest.mark.parametrize(
    ("role", "token", "witness"),
    [
        (Role.WORKER, "manager", False),
        (Role.MANAGER, "manager", False),
        (Role.MANAGER, "manager", True),
    ],
)
async def test_one_change_gives_it_the_name_role_and_labels(role, token, witness):
    site = Site(role, witness=witness)
    before = site.store.state
    issued = await site.join(token)
    after = site.store.state
    new = after.nodes[issued.node]
    assert after.index == before.index + 1
    assert after.nodes.keys() == {"n2", new.id}
    assert issued.name == new.facts.hostname == "n1"
    assert (new.spec.role, new.spec.labels, new.witness) == (role, {"till": "2"}, witness)
    assert (new.spec.availability is Availability.DRAIN) == witness
    assert after.cluster.version > before.cluster.version  # the old node knows the gossip keys


async def test_a_workers_token_replaces_a_worker_without_labels():
    assert (await Site(labels=()).join("worker")).name == "n1"


async def test_it_can_be_repeated_after_a_lost_answer_and_after_a_power_cut():
    data = Binding(id="db.1", node="n1", hostname="n1", volumes=("rows",))
    site, key = Site(Role.MANAGER, data, replace(data, id="x.1", node="n2")), KeyPair.generate()
    first, again = await site.join("manager", key=key), await site.join("manager", key=key)
    assert again.node == first.node
    last = await site.join("manager")  # with another key: the host has forgotten the first
    assert site.store.state.nodes.keys() == {"n2", last.node}
    assert site.store.state.nodes[last.node].spec.labels == {"till": "2"}
    for issued in first, again, last:
        (warning,) = issued.warnings
        assert issued.name == "n1"
        assert "only the old n1 has the data of db.1 in rows" in warning


ONLY_COPY = ReplicatedVolume(id="v", name="rows", nodes=("n1",), in_sync=("n1",), writer="n1")


@pytest.mark.parametrize(
    ("site", "old", "reason"),
    [
        (Site, "n2", "node n2 is up"),
        (Site, "n9", "n9"),
        (lambda: Site(Role.MANAGER), "n1", "needs a manager token"),
        (Site, "n1", "has labels that this token does not give"),
        (lambda: Site(Role.WORKER, ONLY_COPY), "n1", "only up-to-date copy of volume rows"),
        (lambda: Site(level=SCHEMA - 1), "n1", "once every manager knows"),
    ],
)
async def test_a_refusal_changes_nothing(site, old, reason):
    site = site()
    before = site.store.state
    with pytest.raises(EnrolmentRefused, match=reason):
        await site.join(old=old)
    assert site.store.state is before


def test_only_a_replacement_stores_a_name(tmp_path):
    plain = Membership(cluster="c", node="n", listen="0.0.0.0:7947", advertise="10.0.0.1")
    plain.store(tmp_path)
    assert "name" not in json.loads(Membership.path(tmp_path).read_text())
    replace(plain, name="till2").store(tmp_path)
    assert Membership.load(tmp_path).name == "till2"
