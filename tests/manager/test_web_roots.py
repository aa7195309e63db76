"""The name constraints of the swarm's CA and its replacement, as OpenSSL's clients see them."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from dataclasses import replace

import pytest

from swarmlet.api.monitoring.ingress import root_conditions
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.files.tlskeys import load_site
from swarmlet.identity import siteca
from swarmlet.manager import certificates, webroots
from swarmlet.manager.certificates import DAY, OF_DASHBOARD, Action
from swarmlet.manager.errors import BadRequest
from swarmlet.model import FloatingIp, HostCertificate, IssuerKey, Role, Table
from swarmlet.model.issuers import SWARM_CA
from swarmlet.model.proxies import DASHBOARD, INGRESS, read_proxy
from swarmlet.model.routes import LABEL
from tests.manager.world import World, service_spec

NOW = time.time()


def accepts(root: bytes, pem: bytes, host: str) -> bool:
    """Whether a strict client that trusts only *root* completes a handshake with *host*."""
    client, server = (
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
    )
    client.load_verify_locations(cadata=root.decode())
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    load_site(server, pem)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    near, far = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, True)
    for end in near, far:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    try:
        near.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


class Site(World):
    """One manager, with the ingress and the dashboard."""

    def __init__(self, routes: str, *domains: str) -> None:
        super().__init__(1)
        self.now, (node,) = NOW, self.state.nodes.values()
        facts = replace(node.facts, schema=SCHEMA, hostname="shop", address="203.0.113.1")
        assert self.state.cluster is not None
        self.write(replace(node, facts=facts, role=Role.MANAGER))
        self.write(replace(self.state.cluster, level=SCHEMA))
        self.add_network("ingress", ingress=True)
        self.web = self.add_service(replace(service_spec(), labels={LABEL: routes}))
        settings = {"Listen": ":80", "ListenTLS": ":443", "SwarmCA": True, "Domains": [*domains]}
        self.put(read_proxy(INGRESS, settings))
        self.name_dashboard()
        self.write(webroots.new_root(self.state))

    @property
    def root(self) -> IssuerKey:
        found = webroots.current(self.state)
        assert found is not None
        return found

    def name_dashboard(self, *hosts: str) -> None:
        self.put(read_proxy(DASHBOARD, {"Listen": ":9443", "Hosts": [*hosts]}))

    def route(self, routes: str) -> None:
        self.update(self.web, replace(service_spec(), labels={LABEL: routes}))

    def rotate(self, overlap: float | None) -> None:
        """Without an *overlap*, finish."""
        draft = Draft(self.state)
        if overlap is None:
            webroots.finish(self.view, draft)
        else:
            webroots.rotate(overlap, self.view, draft)
        assert self.commit(draft.change())

    def settle(self) -> dict[str, bytes]:
        """Do what is due, and return the certificates."""
        for due, host, action in certificates.plan(self.state, NOW):
            row = self.state.find(Table.CERTIFICATE, host) or HostCertificate(id=host)
            if due <= NOW and action is Action.FORGET:
                draft = Draft(self.state)
                draft.delete(row)
                assert self.commit(draft.change())
            elif due <= NOW:
                root, names = (
                    certificates.signer(self.state, host),
                    certificates.names_for(self.state, host),
                )
                assert root is not None
                pem = siteca.sign(root.certificate, root.key, names, NOW, root.cross_signed)
                self.write(certificates.signed(row, pem))
        assert all(step.due > NOW for step in certificates.plan(self.state, NOW))
        return {host: row.pem for host, row in self.state.rows(Table.CERTIFICATE).items()}

    def notes(self) -> dict[str, str]:
        return {note.subject: note.summary for note in root_conditions(self.view)}


def test_a_stolen_key_is_good_only_for_the_names_of_the_site() -> None:
    root = Site("www.example.com, *.apps.example.net, *.com, 198.51.100.7", "*.Example.org").root
    own = "www.example.com a.apps.example.net example.org a.b.example.org shop till.lan a.home.arpa"
    own += " localhost 10.1.2.3 192.168.0.1 fd00::1 198.51.100.7 203.0.113.1"
    others = (
        "example.com bank.com badexample.org bank.shop h9 1.in-addr.arpa 198.51.100.8 2001:db8::1"
    )
    for host in (*own.split(), *others.split()):
        pem = siteca.sign(root.certificate, root.key, [host], NOW)
        is_own = host in own.split()
        assert (accepts(root.certificate, pem, host), webroots.permits(root, host)) == (is_own,) * 2


def test_a_later_name_is_left_out_and_spoils_no_certificate() -> None:
    site = Site("10.0.0.9")
    site.settle()
    assert site.notes() == {}
    site.route("10.0.0.9, 10.0.0.8, 198.51.100.7, late.example.com, late.lan")
    site.name_dashboard("swarm.example.com", "swarm.lan")
    site.put(FloatingIp(id="198.51.100.9"))
    pems, root = site.settle(), site.root.certificate
    assert set(pems) == {OF_DASHBOARD, "10.0.0.9", "10.0.0.8", "late.lan"}
    assert all(accepts(root, pems[OF_DASHBOARD], one) for one in ("swarm.lan", "shop", "127.0.0.1"))
    assert accepts(root, pems["10.0.0.8"], "10.0.0.9")
    left_out = "swarm.example.com, 198.51.100.9, 198.51.100.7, late.example.com"
    assert site.notes() == {"names": f"the swarm's certificates leave out {left_out}"}


@pytest.mark.parametrize("is_constrained", [True, False])
def test_both_roots_are_valid_until_the_overlap_ends(is_constrained: bool) -> None:
    site = Site("www.example.com, 10.0.0.9")
    if not is_constrained:  # as the release 1.0.0 made it
        root, key = siteca.new_root("swarm")
        site.write(replace(site.root, certificate=root, key=key))
        assert set(site.notes()) == {"unconstrained"}
    old = site.root
    site.route("www.example.com, 10.0.0.9, late.example.net")
    site.name_dashboard("swarm.example.net")
    site.settle()
    site.rotate(DAY)
    new, pems = site.root.certificate, site.settle()
    hosts = {"www.example.com": "www.example.com", "10.0.0.9": "10.0.0.9", OF_DASHBOARD: "shop"}
    for row, host in hosts.items():
        assert accepts(old.certificate, pems[row], host)
        assert accepts(new, pems[row], host)
    assert accepts(new, pems["late.example.net"], "late.example.net")
    assert set(site.notes()) == ({"rotation", "names"} if is_constrained else {"rotation"})
    kept = webroots.previous(site.state)
    assert kept is not None
    forged = siteca.sign(old.certificate, old.key, ["bank.com"], NOW, kept.cross_signed)
    assert not accepts(new, forged, "bank.com"), "the new constraints bind the old key too"
    with pytest.raises(BadRequest, match="being replaced already"):
        site.rotate(DAY)

    site.rotate(None)
    pems = site.settle()
    for row, host in (hosts | {OF_DASHBOARD: "swarm.example.net"}).items():
        assert accepts(new, pems[row], host)
        assert not accepts(old.certificate, pems[row], host)
    assert (site.notes(), set(site.state.rows(Table.ISSUER_KEY))) == ({}, {SWARM_CA})


def test_without_an_overlap_nothing_of_the_old_root_is_served() -> None:
    site = Site("www.example.com, gone.example.com")
    site.settle()
    site.rotate(DAY)
    site.route("www.example.com")
    site.rotate(0)
    site.route("www.example.com, gone.example.com")
    pems = site.settle()
    assert set(pems) == {OF_DASHBOARD, "www.example.com"}
    assert accepts(site.root.certificate, pems["www.example.com"], "www.example.com")
    assert webroots.previous(site.state) is None


@pytest.mark.parametrize("domain", ["", "https://example.com", "10.0.0.1", "*.*.com", "bücher.de"])
def test_what_is_not_a_domain_is_refused(domain: str) -> None:
    with pytest.raises(SpecError, match=r"^--domain: .* is not a domain"):
        Site("shop", domain)
