"""The dashboard's settings, and when its certificate is signed."""

from __future__ import annotations

import dataclasses
import time

import pytest

from swarmlet.cluster.state import SCHEMA
from swarmlet.fields.errors import SpecError
from swarmlet.identity import siteca
from swarmlet.manager import certificates, routing
from swarmlet.manager.certificates import DAY, OF_DASHBOARD, Action
from swarmlet.model import FloatingIp, HostCertificate, Role, Table
from swarmlet.model.proxies import DASHBOARD, read_proxy, runs_on, write_proxy
from tests.manager.world import World

NOW = time.time()
ROOT = siteca.new_root("swarm")


class Site(World):
    """A manager with a host name that no certificate can have, and a worker."""

    def __init__(self, **settings) -> None:
        super().__init__(2)
        hosts = ("Till_1", "10.0.0.1", Role.MANAGER), ("h2", "10.0.0.2", Role.WORKER)
        for node, (name, address, role) in zip(list(self.state.nodes.values()), hosts, strict=True):
            facts = dataclasses.replace(node.facts, schema=SCHEMA, hostname=name, address=address)
            self.write(dataclasses.replace(node, facts=facts, role=role))
        self.proxy = self.put(read_proxy(DASHBOARD, {"Listen": ":9443", **settings}))

    def due(self, now: float = NOW) -> list[Action]:
        return [step.action for step in certificates.plan(self.state, now) if step.due <= now]

    def sign(self) -> list[str]:
        names = certificates.names_for(self.state, OF_DASHBOARD)
        row = self.state.find(Table.CERTIFICATE, OF_DASHBOARD) or HostCertificate(id=OF_DASHBOARD)
        self.write(certificates.signed(row, siteca.sign(*ROOT, names, NOW)))
        return names


def test_it_is_signed_once_and_again_for_a_new_name_or_its_age():
    site = Site(Hosts=["Swarm.Example.com", "FD00:0::5"])
    assert [runs_on(site.proxy, node) for node in site.state.nodes.values()] == [True, False]
    assert site.due() == [Action.SIGN]
    assert site.sign() == ["swarm.example.com", "fd00::5", "10.0.0.1", "localhost", "127.0.0.1"]
    assert site.due() == site.due(NOW + 200 * DAY) == []
    assert site.due(NOW + 250 * DAY) == site.due(NOW - 2 * DAY) == [Action.SIGN]
    assert site.due(NOW + 400 * DAY) == [Action.SIGN]
    assert routing.proxy_secrets(site.state) == {}

    floating = site.put(FloatingIp(id="10.0.0.100"))
    assert site.due() == [Action.SIGN]
    assert "10.0.0.100" in site.sign()
    site.delete(floating)
    assert site.due() == []


def test_nothing_is_signed_for_a_certificate_of_the_users_own():
    site = Site(Certificate="site")
    assert site.due() == []
    with pytest.raises(ValueError, match="there is no secret site"):
        certificates.dashboard_certificate(site.state, site.proxy)
    assert read_proxy(DASHBOARD, write_proxy(site.proxy)).certificate == "site"


@pytest.mark.parametrize(
    ("settings", "flag"),
    [
        ({"Listen": ""}, "--listen"),
        ({"Listen": ":0"}, "--listen"),
        ({"Hosts": ["https://swarm.example.com"]}, "--name"),
        ({"Hosts": ["a"] * 33}, "--name"),
        ({"Hosts": ["a"], "Certificate": "site"}, "--name"),
    ],
)
def test_wrong_settings_are_refused_by_their_flag(settings, flag):
    with pytest.raises(SpecError, match=flag):
        read_proxy(DASHBOARD, {"Listen": ":9443", **settings})
