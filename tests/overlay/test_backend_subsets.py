"""Whom the tasks of a large service reach by its own virtual IP. Level 1."""

from __future__ import annotations

import random
import re
from collections import Counter
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Network, ip_address

import pytest

from overlay.desired import Designer
from overlay.loadbalancer import CIRCLE_LEAST, WHOLE_MAX
from overlay.memo import RULES
from overlay.naming import Naming
from overlay.topology import Attachment, Endpoint, Network, Sandbox, SandboxId, VirtualIp
from tests.overlay.clusters import INGRESS, VTEPS, cluster

SUBNETS = IPv4Network("10.8.0.0/20"), IPv6Network("fd00:8::/64")


def addresses(number):
    return [subnet[number] for subnet in SUBNETS]


def mac(number):
    return f"02:00:00:00:{number >> 8:02x}:{number & 255:02x}"


def task(number, service="many"):
    four, six = addresses(number)
    attachment = Attachment(
        network=INGRESS, address=four, address_ipv6=six, mac=mac(number), interface="eth0"
    )
    return Sandbox(id=SandboxId(f"task{number}"), attachments=(attachment,), service=service)


def service(ready, *others):
    """A service whose *ready* tasks all run on this host, beside the sandboxes *others*."""
    network = Network(id=INGRESS, name="shop", vni=4096, subnet=SUBNETS[0], subnet_ipv6=SUBNETS[1])
    return replace(
        cluster(),
        ingress=None,
        networks=(network,),
        endpoints=tuple(
            Endpoint(network=INGRESS, address=address, mac=mac(number), vtep=VTEPS[0])
            for number in ready
            for address in addresses(number)
        ),
        sandboxes=(*map(task, ready), *others),
        virtual_ips=tuple(
            VirtualIp(
                network=INGRESS,
                address=subnet[2],
                backends=tuple(subnet[number] for number in ready),
                service="many",
            )
            for subnet in SUBNETS
        ),
    )


def rules_of(topology, designer=None):
    parts = (designer or Designer(Naming())).design(topology, 1500)
    return {id_: rules for (kind, id_), rules in parts.items() if kind == RULES}


def reached(rules, version=4):
    """The numbers of the tasks that *rules* send to."""
    (table,) = (table for table in rules if table.table.startswith("ip6") == (version == 6))
    text = " ".join(rule for c in table.chains if c.name.startswith("vip") for rule in c.rules)
    targets = set(re.findall(r"\d+ : (10\.[\d.]+|fd00:[\da-f:]+)", text))
    return {int(ip_address(target)) - int(SUBNETS[version == 6][0]) for target in targets}


def test_up_to_the_limit_every_task_reaches_all_of_its_service() -> None:
    ready = range(10, 10 + WHOLE_MAX)
    assert reached(rules_of(service(ready))["task10"]) == set(ready)


@pytest.mark.parametrize("version", [4, 6])
def test_only_its_own_tasks_reach_a_part_of_a_large_service(version: int) -> None:
    ready = range(10, 310)
    rules = rules_of(service(ready, task(400, "proxy"), task(401, "")))
    assert reached(rules["task400"], version) == reached(rules["task401"], version) == set(ready)
    assert reached(rules["task70"], version) == set(range(64, 128))


def test_a_task_that_is_not_ready_yet_reaches_some_that_are() -> None:
    ready = range(10, 310)
    some = reached(rules_of(service(ready, task(3000)))["task3000"])
    assert len(some) >= CIRCLE_LEAST
    assert some < set(ready)


@pytest.mark.parametrize("span", [200, 450, 1000, 4000])
def test_the_load_that_a_service_gives_itself_is_even(span: int) -> None:
    ready = sorted(random.Random(span).sample(range(10, 10 + span), 200))
    load: Counter[int] = Counter()
    for rules in rules_of(service(ready)).values():
        some = reached(rules)
        assert CIRCLE_LEAST // 2 <= len(some) < WHOLE_MAX
        load.update(dict.fromkeys(some, 1 / len(some)))
    assert max(load.values()) < 1.25
    assert len(load) > 0.9 * len(ready)


def test_a_task_that_goes_changes_the_rules_of_its_circle_alone() -> None:
    designer, ready = Designer(Naming()), set(range(10, 310))
    before = rules_of(service(sorted(ready)), designer)
    after = rules_of(service(sorted(ready - {70})), designer)
    changed = {id_ for id_, rules in after.items() if rules is not before[id_]}
    assert changed == {f"task{number}" for number in range(64, 128) if number != 70}
    assert not any(70 in reached(rules) for rules in after.values())
