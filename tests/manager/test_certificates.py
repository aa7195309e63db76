"""Which hosts get a certificate from which issuer, and when."""

from __future__ import annotations

import dataclasses
import time

import pytest

from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.identity import siteca
from swarmlet.manager import certificates, routing
from swarmlet.manager.certificates import DAY, HOUR, MINUTE, Action
from swarmlet.manager.errors import BadRequest
from swarmlet.model import CERTIFICATE, AcmeOrder, HostCertificate, IssuerKey, Proxy, Secret, Table
from swarmlet.model.issuers import SWARM_CA
from swarmlet.model.proxies import INGRESS, read_proxy, write_proxy
from swarmlet.model.routes import LABEL
from tests.addons.ingress.pairs import pair
from tests.manager.world import World, service_spec

NOW = time.time()
SHOP = "shop.example.com"
ACME = {"ACMEEmail": "ops@example.com"}
ROOT = siteca.new_root("swarm")


class Site(World):
    def __init__(self, routes: str, **settings: object) -> None:
        super().__init__(1)
        (node,) = self.state.nodes.values()
        self.write(dataclasses.replace(node, facts=dataclasses.replace(node.facts, schema=SCHEMA)))
        self.write(dataclasses.replace(self.state.cluster, level=SCHEMA))
        self.add_network("ingress", ingress=True)
        self.shop = self.add_service(dataclasses.replace(service_spec(), labels={LABEL: routes}))
        self.enable(**settings)

    def enable(self, **settings: object) -> None:
        self.put(read_proxy(INGRESS, {"Listen": ":80", "ListenTLS": ":443", **settings}))

    @property
    def proxy(self) -> Proxy:
        found: Proxy = self.state.rows(Table.PROXY)[INGRESS]
        return found

    @property
    def row(self) -> HostCertificate:
        return self.state.find(Table.CERTIFICATE, SHOP) or HostCertificate(id=SHOP)

    def due(self, now: float = NOW) -> dict[str, Action]:
        return {s.host: s.action for s in certificates.plan(self.state, now) if s.due <= now}

    def issue(self, now: float = NOW) -> None:
        pem = b"".join(pair(SHOP, days=88))  # it began two days ago
        self.write(certificates.issued(self.proxy, self.row, pem, now))

    def refuse(self, now: float = NOW, **how) -> None:
        self.write(certificates.failed(self.proxy, self.row, "no", now, **how))

    def sign(self, now: float = NOW) -> None:
        self.write(certificates.signed(self.row, siteca.sign(*ROOT, [SHOP], now)))

    def advise(self, start: float, end: float) -> None:
        self.write(certificates.advised(self.row, NOW + start * DAY, NOW + end * DAY))

    def renew(self, *hosts: str) -> None:
        self.now, draft = NOW, Draft(self.state)
        certificates.force_renewal(hosts, self.view, draft)
        self.commit(draft.change())

    def served(self) -> list[bytes]:
        return [one.data for one in routing.proxy_secrets(self.state).values()]


def test_each_host_goes_to_the_issuer_that_can_serve_it() -> None:
    others = "*.example.com", "till", "till.local", "10.0.0.9"
    site = Site(", ".join((SHOP, f"{SHOP}/api 81", "/ 80", "a..b", *others)))
    assert certificates.plan(site.state, NOW) == []
    site.enable(**ACME)
    assert site.due() == {SHOP: Action.ORDER}
    explained = {host for host, why, _ in certificates.describe(site.state, site.proxy, NOW) if why}
    assert explained == set(others)
    site.enable(**ACME, SwarmCA=True)
    assert site.due() == {SHOP: Action.ORDER} | dict.fromkeys(others, Action.SIGN)
    site.enable(**ACME, ACMEDirectory="https://ca.internal/acme")
    assert site.due() == dict.fromkeys((SHOP, "till", "till.local"), Action.ORDER)
    site.enable(**ACME, NodeLabel="nowhere")
    assert site.due() == {}, "no ingress would answer the challenge"


def test_a_users_certificate_spares_the_order_until_it_is_about_to_end() -> None:
    site, labels = Site(SHOP, **ACME), {CERTIFICATE: ""}
    site.write(Secret(id="bad", name="bad", labels=labels, data=pair(SHOP)[0]))
    assert site.due() == {SHOP: Action.ORDER}
    own = b"".join(pair("*.example.com", days=30))
    site.write(Secret(id="own", name="own", labels=labels, data=own))
    assert site.due(NOW + 29 * DAY) == {}
    assert site.due(NOW + 30 * DAY - HOUR) == {SHOP: Action.ORDER}


def test_nothing_is_due_until_two_thirds_of_the_lifetime_are_over() -> None:
    site = Site(SHOP, **ACME)
    site.issue()
    site.enable(**ACME, AccessLog=True)
    assert site.due(NOW + 57 * DAY) == {}
    assert site.due(NOW + 59 * DAY) == {SHOP: Action.ORDER}
    site.refuse(NOW + 59 * DAY)
    assert site.served() == [site.row.pem], "a failed renewal leaves the certificate in use"


def test_a_clock_that_is_far_ahead_does_not_order_again_and_again() -> None:
    site, later = Site(SHOP, **ACME), NOW + 1000 * DAY
    site.issue(later)
    assert site.due(later + DAY) == {}


def test_failures_stay_below_five_an_hour_and_never_end_the_attempts() -> None:
    site, times = Site(SHOP, **ACME), [NOW]
    for _ in range(12):
        site.refuse(times[-1])
        (step,) = certificates.plan(site.state, times[-1])
        times.append(step.due)
    assert all(fifth - first > HOUR for first, fifth in zip(times, times[4:], strict=False))
    assert times[1] - times[0] == 2 * MINUTE
    assert times[-1] - times[-2] == DAY
    site.issue(times[-1])
    assert (site.row.failures, site.row.error) == (0, "")


def test_enabling_again_retries_at_once_but_not_against_a_rate_limit() -> None:
    site = Site(SHOP, **ACME)
    site.refuse()
    assert site.due() == {}
    site.enable(**ACME)
    assert site.due() == {SHOP: Action.ORDER}
    site.refuse(is_limited=True, retry_after=3 * DAY)
    site.enable(**ACME)
    assert site.due(NOW + 3 * DAY - 1) == {}
    assert site.due(NOW + 3 * DAY) == {SHOP: Action.ORDER}
    site.enable(**ACME, ACMEDirectory="https://ca.internal/acme")
    assert site.due() == {SHOP: Action.ORDER}


def test_an_order_outlives_a_failure_unless_the_ca_has_ended_it() -> None:
    site, order = Site(SHOP, **ACME), AcmeOrder(directory="d", key=b"key", token="t", answer="t.a")
    site.write(HostCertificate(id=SHOP, order=order), IssuerKey(id=SWARM_CA, key=b"root"))
    site.refuse()
    assert site.served() == [b"t.a"], "and no key of an order or an issuer leaves the managers"
    site.refuse(is_over=True)
    assert site.served() == []


def test_the_swarms_ca_stands_in_only_while_acme_gives_no_valid_certificate() -> None:
    site = Site(SHOP, **ACME, SwarmCA=True)
    site.refuse()
    assert site.due() == {SHOP: Action.SIGN}
    site.sign()
    assert site.due() == {}
    assert site.due(NOW + 2 * MINUTE) == {SHOP: Action.ORDER}
    site.issue()
    for day, due in (87, {}), (89, {SHOP: Action.SIGN}):
        site.refuse(NOW + day * DAY)
        assert site.due(NOW + day * DAY) == due


@pytest.mark.parametrize(
    "signed_at", [0.0, NOW - 250 * DAY, NOW + 30 * DAY], ids=["1970", "old", "future"]
)
def test_the_swarms_ca_renews_what_is_old_or_was_signed_by_a_wrong_clock(signed_at: float) -> None:
    site = Site(SHOP, SwarmCA=True)
    site.sign(signed_at)
    assert site.due(signed_at) == {}
    assert site.due() == {SHOP: Action.SIGN}


def test_a_certificate_that_is_not_needed_is_kept_unserved_until_it_ends() -> None:
    site = Site(SHOP, **ACME)
    site.issue()
    site.enable()
    assert site.served() == []
    site.enable(**ACME)
    assert (site.due(), site.served()) == ({}, [site.row.pem])
    site.remove_service(site.shop)
    assert (site.due(NOW + 87 * DAY), site.served()) == ({}, [])
    assert site.due(NOW + 89 * DAY) == {SHOP: Action.FORGET}


@pytest.mark.parametrize(
    ("settings", "flag"),
    [
        ({"ACMEEmail": "ops"}, "--acme"),
        ({"ACMEDirectory": "https://ca"}, "--acme-directory"),
        ({**ACME, "ACMEDirectory": "http://ca"}, "--acme-directory"),
        ({**ACME, "ACMEDirectory": "https://[ca"}, "--acme-directory"),
        ({**ACME, "ACMERoots": "x" * 20_000}, "--acme-ca"),
        ({**ACME, "Listen": ""}, "--listen"),
        ({"ACMEDNS": "dns"}, "--acme-dns"),
        ({"ACMEEAB": "eab"}, "--acme-eab"),
        ({**ACME, "ACMEDNS": "dns", "ACMEDNSHub": True}, "--acme-dns-hub"),
        ({"SwarmCA": True, "ListenTLS": ""}, "--listen-tls"),
    ],
)
def test_settings_that_cannot_work_are_refused(settings: dict[str, object], flag: str) -> None:
    with pytest.raises(SpecError, match=f"^{flag}: "):
        Site(SHOP, **settings)


def test_the_settings_are_shown_as_they_were_given() -> None:
    proxy = Site(SHOP, **ACME, SwarmCA=True, ACMERoots="x", ACMEDNS="a", ACMEEAB="b").proxy
    assert read_proxy(INGRESS, write_proxy(proxy)).issuers == proxy.issuers


def test_an_invalid_route_is_refused_unless_it_is_stored_already() -> None:
    site = Site("shop:80")
    stored = site.state.services[site.shop]
    routing.check_label(stored.spec, stored)
    with pytest.raises(SpecError, match="is not a route"):
        routing.check_label(stored.spec)


def test_dns_validates_wildcards_and_needs_no_port_80() -> None:
    site = Site("*.example.com, *.com", **ACME, ACMEDNS="dns", Listen="")
    assert site.due() == {"*.example.com": Action.ORDER}


def test_the_swarms_ca_signs_no_wildcard_that_clients_refuse() -> None:
    site = Site("*.lan, *.shop.lan", SwarmCA=True)
    assert (site.due(), certificates.left_out(site.state, NOW)) == ({"*.shop.lan": Action.SIGN}, [])
    site.write(certificates.signed(HostCertificate(id="*.lan"), siteca.sign(*ROOT, ["*.lan"], NOW)))
    assert site.due()["*.lan"] is Action.FORGET, "an earlier release has signed it"


def test_the_cas_advice_moves_the_renewal_but_not_to_the_very_end() -> None:
    site = Site(SHOP, **ACME)
    site.issue()
    assert certificates.advisable(site.state, NOW) == [site.row]
    assert certificates.advisable(site.state, NOW + 89 * DAY) == []
    for start, end, not_yet, due in (70, 72, 69, 72), (200, 300, 78, 80), (-2, -1, -3, 0):
        site.advise(start, end)
        assert site.due(NOW + not_yet * DAY) == {}
        assert site.due(NOW + due * DAY) == {SHOP: Action.ORDER}
    site.issue()
    site.advise(-2, -1)
    assert site.due(NOW + DAY) == {}, "a CA that always says so gets no order after the other"


def test_a_renewal_on_request_ends_a_pause_unless_the_ca_has_asked_for_it() -> None:
    site = Site(f"{SHOP}, till.lan", **ACME)
    site.issue()
    with pytest.raises(BadRequest, match=r"gives till\.lan a certificate"):
        site.renew(SHOP, "till.lan")
    for is_limited in False, False, True:
        site.renew()
        assert (site.due(), site.served()) == ({SHOP: Action.ORDER}, [site.row.pem])
        assert certificates.renewing(site.state, NOW) == {SHOP: True}
        site.refuse(is_limited=is_limited)
    site.renew(SHOP)
    assert (site.due(), certificates.renewing(site.state, NOW)) == ({}, {SHOP: False})

    site = Site(SHOP, SwarmCA=True)
    site.sign()
    site.renew()
    assert site.due() == {SHOP: Action.SIGN}
    site.sign()
    assert site.due() == {}
