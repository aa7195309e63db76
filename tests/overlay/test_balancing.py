"""Who gets which connection, and which rules say so. Level 1."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.balancing import Backend, spread, translation
from overlay.loadbalancer import VirtualChains
from overlay.memo import Memo
from overlay.mesh import entry_chains
from overlay.naming import Naming
from overlay.portconflicts import Care
from overlay.publishing import port_ranges
from overlay.rulesets import host_ruleset, sandbox_ruleset, virtual_chains
from overlay.staleflows import survivors
from overlay.tables import Chain, difference, whole
from overlay.topology import (
    HostPort,
    Listener,
    Protocol,
    PublishedPort,
    SandboxId,
    Topology,
    VirtualIp,
)
from tests.manager.test_shapes import calls_of
from tests.overlay.clusters import FEW, INGRESS, VTEPS, address_on, cluster, crowd, topologies

A, B, C = (IPv4Address(f"10.0.0.{number}") for number in (11, 12, 13))
backends = st.lists(
    st.builds(
        Backend,
        st.builds(IPv4Address, st.integers(0, 2**32 - 1)),
        st.just(80),
        st.integers(1, 3),
    ),
    min_size=1,
    max_size=20,
    unique_by=lambda backend: backend.address,
)


@FEW
@given(backends)
def test_each_backend_gets_as_many_turns_as_its_weight(given_backends: list[Backend]) -> None:
    assert Counter(spread(given_backends)) == {b: b.weight for b in given_backends}


def test_the_turns_of_one_backend_are_apart() -> None:
    local, other, third = Backend(A, weight=2), Backend(B), Backend(C)
    assert spread([local, other, third]) == [local, other, third, local]


def test_a_connection_is_sent_to_the_next_number() -> None:
    assert translation([Backend(A, 80), Backend(B, 80)]) == (
        "dnat ip to numgen inc mod 2 map { 0 : 10.0.0.11 . 80, 1 : 10.0.0.12 . 80 }"
    )
    assert " mod 2 " in translation([Backend(A, weight=2), Backend(B, weight=2)])
    assert translation([Backend(A, weight=2)]) == "dnat ip to 10.0.0.11"
    assert translation([Backend(A, 80, weight=2)]) == "dnat ip to 10.0.0.11:80"


# Rulesets: task10 is on the first host (ours), task11 on the second, task12 on the third.


def published(**fields: object) -> PublishedPort:
    behind = tuple(address_on(INGRESS, number) for number in (10, 11, 12))
    defaults: dict[str, object] = {
        "protocol": Protocol.TCP,
        "port": 8080,
        "target_port": 80,
        "backends": behind,
    }
    return PublishedPort(**{**defaults, **fields})


def rules(topology: Topology) -> dict[str, tuple[str, ...]]:
    return {chain.name: chain.rules for chain in host_ruleset(topology, Naming(), 1450)}


def test_a_local_backend_has_two_shares_of_a_published_port() -> None:
    chains = rules(replace(cluster(), published_ports=(published(),)))
    assert chains["tcp-8080"] == (
        "meta l4proto tcp dnat ip to numgen inc mod 4 map "
        "{ 0 : 10.0.0.10 . 80, 1 : 10.0.0.11 . 80, 2 : 10.0.0.12 . 80, 3 : 10.0.0.10 . 80 }",
        "meta l4proto tcp dnat ip to 10.0.0.10:80",
    )
    assert chains["published"] == (
        "tcp dport vmap { 8080 : goto tcp-8080 }",
        "tcp dport { 8080 } drop",
    )


def test_backends_on_a_host_thought_dead_leave_and_come_back() -> None:
    topology = replace(cluster(), published_ports=(published(),))
    masked = rules(replace(topology, masked=frozenset({VTEPS[1], VTEPS[2]})))
    assert masked["tcp-8080"] == ("meta l4proto tcp dnat ip to 10.0.0.10:80",)
    assert rules(topology) != masked
    own = replace(topology, masked=frozenset({VTEPS[0]}))
    assert rules(own) == rules(topology), "this host is never dead"


def test_backends_stay_where_all_their_hosts_are_thought_dead() -> None:
    topology = replace(cluster(), published_ports=(published(),), sandboxes=())
    topology = replace(topology, endpoints=topology.endpoints[1:])
    assert rules(replace(topology, masked=frozenset(VTEPS))) == rules(topology)


def test_a_port_without_backends_is_refused_not_left_to_the_host() -> None:
    topology = replace(cluster(), published_ports=(published(),), endpoints=(), sandboxes=())
    chains = rules(topology)
    assert "tcp-8080" not in chains
    assert chains["published"] == ()
    assert chains["input"][-1].endswith("type local tcp dport vmap { 8080 : goto refuse }")


def test_restricted_ports_have_rules_of_their_own_before_the_map() -> None:
    chains = rules(
        replace(
            cluster(),
            published_ports=(
                published(),
                published(within=IPv4Network("192.168.1.0/24"), target_port=81),
                published(interface="eth1", target_port=82, port=90),
            ),
        )
    )
    second, first, last, _ = chains["published"]
    assert first.startswith("ip daddr 192.168.1.0/24 tcp dport 8080 goto tcp-8080-")
    assert second.startswith('iifname "eth1" tcp dport 90 goto tcp-90-')
    assert last.startswith("tcp dport vmap")
    assert ". 81" in chains[first.split()[-1]][0]


def test_a_host_port_leads_to_its_task_by_the_gateway() -> None:
    port = HostPort(protocol=Protocol.UDP, port=53, sandbox=SandboxId("task10"), target_port=5353)
    chains = rules(replace(cluster(), host_ports=(port,)))
    assert chains["udp-53"] == ("meta l4proto udp dnat ip to 172.30.0.10:5353",)


def test_a_kernel_without_zones_is_asked_for_none() -> None:
    (sandbox,) = cluster().sandboxes
    for care in Care:
        chains = entry_chains(cluster(), sandbox, 1450, care=care)
        assert ("zone set" in str(chains)) is (care >= Care.ZONES)
        assert ("@moved" in str(chains)) is (care >= Care.SAME_PORTS)
        assert "ct mark set ether saddr" in str(chains)


def test_a_virtual_ip_without_backends_is_refused_in_the_sandbox() -> None:
    vip = VirtualIp(network=INGRESS, address=address_on(INGRESS, 100), backends=())
    topology = replace(cluster(), virtual_ips=(vip,))
    (sandbox,) = topology.sandboxes
    chains = {
        c.name: c
        for c in sandbox_ruleset(topology, sandbox, VirtualChains(topology).within(), 1450)
    }
    assert chains["output"].verdicts == (("10.0.0.100", "goto nobody"),)
    assert chains["refused"].verdicts == (("10.0.0.100", "goto refuse"),)


def test_a_backend_that_is_no_endpoint_is_left_out() -> None:
    vip = VirtualIp(
        network=INGRESS,
        address=address_on(INGRESS, 100),
        backends=(address_on(INGRESS, 11), address_on(INGRESS, 77)),
    )
    chain = VirtualChains(replace(cluster(), virtual_ips=(vip,))).within()[INGRESS][vip.address]
    assert chain == (Chain("vip-10.0.0.100", ("dnat ip to 10.0.0.11",)),)


def test_one_backend_more_among_many_changes_its_own_group_alone() -> None:
    (old,), (new,) = (VirtualChains(crowd(n)).within()[INGRESS].values() for n in (200, 201))
    assert [chain.name for chain in new if chain not in old] == [
        "vip-10.0.0.250-a0000c0",
        "vip-10.0.0.250",
    ]
    assert len(difference("ip swl", old, new) or "") < len(whole("ip swl", new)) / 5


def test_a_port_of_a_virtual_ip_may_be_another_one_of_the_backends() -> None:
    vip = VirtualIp(
        network=INGRESS,
        address=address_on(INGRESS, 100),
        backends=(address_on(INGRESS, 11),),
        translated=((Protocol.TCP, 80, 8080),),
    )
    (chain,) = VirtualChains(replace(cluster(), virtual_ips=(vip,))).within()[INGRESS][vip.address]
    assert chain.rules == ("tcp dport 80 dnat ip to 10.0.0.11:8080", "dnat ip to 10.0.0.11")


# Tables.

OLD = (
    Chain("gone", ("drop",)),
    Chain("kept", ("accept",)),
    Chain("base", ("jump gone", "jump kept"), "type filter hook input priority filter"),
)
NEW = (
    Chain("kept", ("accept",)),
    Chain("fresh", ("reject",)),
    Chain("base", ("jump kept", "jump fresh"), "type filter hook input priority filter"),
)


def test_only_what_differs_is_changed_and_in_an_order_that_nft_takes() -> None:
    assert difference("ip swl", OLD, NEW) == (
        "add chain ip swl fresh\n"
        "flush chain ip swl base\n"
        "flush chain ip swl gone\n"
        "add rule ip swl base jump kept\n"
        "add rule ip swl base jump fresh\n"
        "add rule ip swl fresh reject\n"
        "delete chain ip swl gone\n"
    )


def test_one_address_more_changes_nothing_but_the_map() -> None:
    """Whatever is replaced the kernel waits for, in each of hundreds of sandboxes."""
    old, new = (
        Chain("base", ("ip daddr vmap @base",), "type filter hook input priority filter", verdicts)
        for verdicts in (
            (("10.0.0.1", "accept"), ("10.0.0.2", "drop")),
            (("10.0.0.1", "accept"), ("10.0.0.2", "accept"), ("10.0.0.3", "drop")),
        )
    )
    assert difference("ip swl", [new], [new]) == ""
    assert difference("ip swl", [old], [new]) == (
        "delete element ip swl base { 10.0.0.2 }\n"
        "add element ip swl base { 10.0.0.2 : accept, 10.0.0.3 : drop }\n"
    )


def test_another_hook_takes_the_whole_table() -> None:
    moved = (Chain("base", (), "type filter hook output priority filter"),)
    assert difference("ip swl", OLD, moved) is None


@FEW
@given(topologies())
def test_no_chain_stands_twice_in_a_table(topology: Topology) -> None:
    names = [chain.name for chain in host_ruleset(topology, Naming(), 1450)]
    assert len(set(names)) == len(names)
    virtual = VirtualChains(topology).within()
    for sandbox in topology.sandboxes:
        names = [chain.name for chain in sandbox_ruleset(topology, sandbox, virtual, 1450)]
        assert len(set(names)) == len(names)


@pytest.mark.parametrize("bad", ["x y", 'a"', "a;b", "", "a" * 16, "a/b", "a\nb", "{"])
def test_no_interface_name_can_become_a_rule(bad: str) -> None:
    with pytest.raises(ValueError, match="interface"):
        published(interface=bad)


def test_a_table_is_replaced_in_one_transaction() -> None:
    assert whole("ip swl", NEW[:1]) == (
        "add table ip swl\ndelete table ip swl\ntable ip swl {\nchain kept {\naccept\n}\n}\n"
    )


def test_a_range_of_ports_is_one_rule() -> None:
    ports = tuple(
        HostPort(protocol=Protocol.UDP, port=n, sandbox=SandboxId("task10"), target_port=n)
        for n in range(10_000, 20_001)
    )
    chains = rules(replace(cluster(), host_ports=ports))
    assert chains["udp-10000-20000"] == ("meta l4proto udp dnat ip to 172.30.0.10",)
    assert "udp dport vmap { 10000-20000 : goto udp-10000-20000" in chains["published"][0]
    assert sum(len(found) for found in chains.values()) < 50


def test_a_range_that_leads_to_other_ports_is_one_rule_with_a_map() -> None:
    ports = tuple(published(port=n, target_port=n + 10) for n in (8080, 8081, 8082))
    chains = rules(replace(cluster(), published_ports=(*ports, published(port=8083))))
    rule, _ = chains["tcp-8080-8082"]
    assert rule.endswith(": th dport map { 8080 : 8090, 8081 : 8091, 8082 : 8092 }")
    assert ". 80 " in chains["tcp-8083"][0]


def test_a_range_costs_no_call_for_each_backend_of_each_port() -> None:
    def with_range(tasks: int) -> Topology:
        pool = tuple(address_on(INGRESS, n) for n in range(10, 10 + tasks))
        ports = (replace(published(port=n, target_port=n), backends=pool) for n in range(1, 1001))
        return replace(cluster(), published_ports=tuple(ports))

    one, many, drafts = with_range(1), with_range(20), Memo()
    assert calls_of(port_ranges, many, drafts) - calls_of(port_ranges, one) < 1000
    drafts.turn()
    assert calls_of(port_ranges, replace(many), drafts) < 1000
    assert calls_of(survivors, many, replace(many)) < 1000


def test_ports_with_other_targets_or_a_gap_between_them_are_no_range() -> None:
    pairs = (1, 1), (1, 5), (2, 2), (2, 6), (3, 3), (4, 4), (6, 6)
    ports = tuple(published(port=port, target_port=target) for port, target in pairs)
    found = port_ranges(replace(cluster(), published_ports=ports))
    assert [one.numbers for one in found] == ["1-2", "3-4", "6"]


def test_what_a_program_of_the_host_serves_is_not_taken_from_it() -> None:
    """Wherever a published port is looked for, also one that has no backend and is refused."""
    listeners = frozenset(
        {
            Listener(protocol=Protocol.TCP, port=8080),
            Listener(protocol=Protocol.TCP, port=22),  # nothing is published there
            Listener(protocol=Protocol.TCP, port=8081, address=IPv4Address("127.0.0.1")),
        }
    )
    closed = replace(published(port=8081), backends=())
    chains = rules(replace(cluster(), published_ports=(published(), closed), listeners=listeners))
    kept = (
        "meta l4proto . th dport { tcp . 8080 } return",
        "ip daddr . meta l4proto . th dport { 127.0.0.1 . tcp . 8081 } return",
    )
    for chain in ("prerouting", "output"):
        assert chains[chain][:2] == kept
    assert chains["input"].index(kept[1]) < next(
        n for n, rule in enumerate(chains["input"]) if "goto refuse" in rule
    )


def test_one_port_more_leaves_the_chains_of_the_others_alone() -> None:
    drafts = Memo()

    def chain_of_first(*numbers: int) -> Chain:
        drafts.turn()
        own = cluster().sandboxes[0].id
        ports = (
            HostPort(protocol=Protocol.TCP, port=n, sandbox=own, target_port=80) for n in numbers
        )
        chains = host_ruleset(
            replace(cluster(), host_ports=tuple(ports)), Naming("swl"), 1450, drafts=drafts
        )
        return next(chain for chain in chains if chain.name == f"tcp-{numbers[0]}")

    assert chain_of_first(8080) is chain_of_first(8080, 8082)


def test_single_chains_give_a_small_service_the_same_table() -> None:
    topology = crowd(3)
    single, divided = (
        sandbox_ruleset(topology, topology.sandboxes[0], virtual, 1450)
        for virtual in (virtual_chains(topology), VirtualChains(topology).within())
    )
    assert single == divided
