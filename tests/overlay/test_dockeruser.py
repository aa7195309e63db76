"""A Docker on the same host forwards for nobody but itself: our clients get through. Level 4."""

from __future__ import annotations

import math
from functools import partial
from pathlib import Path

import pytest
import trio

from overlay import Reconciler
from overlay.dockeruser import is_open, open_to, shut_to_ipv6
from overlay.netns import run_in_netns
from overlay.nftables import open_nft
from overlay.topology import Protocol, PublishedPort
from swarmlet.setup.doctor.firewalls import firewall
from tests.lab import eventually
from tests.overlay.lab import (
    INGRESS,
    OUTSIDE,
    Task,
    answering,
    ask_tcp,
    laboratory,
    reconciling,
    rest,
    run_in,
    topology_of,
)
from tests.overlay.shop import WEB, place, wanted

pytestmark = pytest.mark.level4

#: What dockerd's iptables calls leave, as far as it concerns others; and those of ip6tables.
DOCKER = """
table ip filter {
    chain DOCKER-USER { counter return; }
    chain FORWARD {
        type filter hook forward priority filter; policy drop;
        counter jump DOCKER-USER
    }
}
"""
DOCKER += DOCKER.replace("table ip ", "table ip6 ")
#: How it lists both.
TABLES = "nft -s list table ip filter; nft -s list table ip6 filter"


async def test_ports_and_the_way_out_work_beside_docker(tmp_path: Path) -> None:
    port = PublishedPort(
        protocol=Protocol.TCP, port=80, target_port=80, backends=(WEB[0].address(INGRESS),)
    )
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        async with reconciling(host):
            await host.reconciler.converge(wanted(lab, host, published_ports=(port,)))
            await rest(host)
            run_in(host.namespace, "nft", DOCKER)
            before = run_in(host.namespace, "sh", "-c", TABLES)
            assert await host.reconciler.heal()
            web1 = place(lab, WEB[0])
            async with answering(web1, "web1", 80), answering(lab.client, "outside", 99):
                assert await ask_tcp(lab.client, OUTSIDE[1], 80) == f"web1 {OUTSIDE[100]}"
                assert await ask_tcp(web1, OUTSIDE[100], 99) == f"outside {OUTSIDE[1]}"
            assert await host.reconciler.heal() == 0
            assert run_in(host.namespace, "sh", "-c", TABLES).count("swl") == 4
            # Somebody takes the rules away.
            for family in ("ip", "ip6"):
                run_in(host.namespace, "nft", f"flush chain {family} filter DOCKER-USER")
                run_in(
                    host.namespace, "nft", f"add rule {family} filter DOCKER-USER counter return"
                )
                assert await host.reconciler.heal()
                assert await host.reconciler.heal() == 0
        await host.reconciler.remove_all()
        assert run_in(host.namespace, "sh", "-c", TABLES) == before


@pytest.mark.parametrize("end", ["counter return", ""])
def test_a_named_interface_passes_after_the_administrators_rules_for_it(tmp_path, end):
    admins = 'iifname "br-shop" ip daddr 192.0.2.0/24 drop'
    with laboratory(tmp_path, hosts=1) as lab:
        host = lab.hosts[0].namespace
        run_in(host, "nft", DOCKER.replace("counter return;", f"{end};" if end else ""))
        run_in(host, "nft", f"insert rule ip filter DOCKER-USER {admins}")

        def rules_for(*named):
            assert not run_in_netns(host, lambda: is_open(open_nft(), "swl-*", named))
            run_in_netns(host, lambda: open_to(open_nft(), "swl-*", named))
            assert run_in_netns(host, lambda: is_open(open_nft(), "swl-*", named))
            listing = run_in(host, "nft", "-s", "list chain ip filter DOCKER-USER")
            return [line.strip() for line in listing.splitlines()[2:-2] if 'name "swl' not in line]

        own = [f'{side}ifname "br-shop" counter accept comment "swl-*"' for side in "oi"]
        assert rules_for("br-shop") == [admins, *own, *filter(None, [end])]
        assert "-i br-shop" in run_in(host, "iptables-nft", "-S", "DOCKER-USER")
        assert rules_for() == [admins, *filter(None, [end])]


def test_a_last_rule_that_stops_all_counts_as_a_policy(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        host = lab.hosts[0].namespace
        for rule, expected in (
            ("-A FORWARD -i eth9 -j DROP", []),
            ("-A FORWARD -j REJECT", ["ip6 filter FORWARD"]),
            ("-R FORWARD 2 -j DROP", ["ip6 filter FORWARD"]),
            ("-I FORWARD -o swl-+ -j ACCEPT", []),
        ):
            run_in(host, "ip6tables-nft", *rule.split())
            assert run_in_netns(host, lambda: shut_to_ipv6(open_nft(), "swl-*")) == expected, rule


def test_the_doctor_names_such_a_rule_too(tmp_path):
    with laboratory(tmp_path, hosts=1) as lab:
        host = lab.hosts[0].namespace
        run_in(host, "iptables-nft", "-A", "INPUT", "-j", "REJECT")
        found = run_in_netns(host, partial(firewall, "network", 2377, 4789))
        assert "drops by default in ip filter INPUT" in found.detail


NAT = (
    "nft 'table {} other {{ chain out {{ type nat hook postrouting priority 0; masquerade; }}; }}'"
)


@pytest.mark.parametrize(
    ("other", "stays"),
    [
        ("true", False),
        (f"nft '{DOCKER}'", False),  # as any firewall
        (NAT.format("ip6"), False),
        (NAT.format("inet"), True),
        ("iptables-nft -t nat -A POSTROUTING -j MASQUERADE", True),
        ("iptables-legacy -t nat -A POSTROUTING -j MASQUERADE", True),
    ],
    ids=["nobody", "firewall", "ip6", "inet", "iptables", "legacy"],
)
async def test_forwarding_stays_for_who_masquerades(
    tmp_path: Path, other: str, stays: bool
) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        run_in(host.namespace, "sysctl", "-qw", "net.ipv4.ip_forward=0")
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, []))
        run_in(host.namespace, "sh", "-c", other)
        await host.reconciler.remove_all()
        assert int(run_in(host.namespace, "sysctl", "-n", "net.ipv4.ip_forward")) == stays


async def test_what_the_kernel_sets_along_with_forwarding_is_given_back(tmp_path: Path) -> None:
    own = {"ip_forward": 0, "conf.eth0.forwarding": 1, "conf.all.accept_redirects": 0}
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        run_in(host.namespace, "sysctl", "-qw", *(f"net.ipv4.{k}={v}" for k, v in own.items()))
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, []))
        await host.reconciler.remove_all()
        found = run_in(host.namespace, "sysctl", "-n", *(f"net.ipv4.{name}" for name in own))
        assert list(map(int, found.split())) == list(own.values())


async def test_the_way_is_opened_when_the_kernel_tells_that_it_was_shut(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        # It never looks of its own accord.
        host.reconciler = Reconciler(
            run_dir=host.run_dir, host=host.namespace, heal_seconds=math.inf
        )
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, [Task("web", 0, (INGRESS,), 11)]))
            flushes = (f"flush chain {family} filter DOCKER-USER" for family in ("ip", "ip6"))
            for change in (DOCKER, *flushes):
                await rest(host)
                run_in(host.namespace, "nft", change)
                await eventually(
                    lambda: run_in(host.namespace, "sh", "-c", TABLES),
                    until=lambda rules: rules.count("swl") == 4,
                )


@pytest.mark.parametrize(
    ("chain", "rule"),
    [
        ("DOCKER-ISOLATION-STAGE-1", 'oifname "br-1" ip saddr != 172.19.0.0/16 counter drop'),
        ("DOCKER-ISOLATION-STAGE-2", 'oifname "br-1" counter drop'),
        ("DOCKER-BRIDGE", 'oifname "br-1" counter'),
        ("DOCKER-INTERNAL", 'iifname != "br-1" oifname "br-1" counter drop'),
    ],
)
async def test_what_goes_to_and_from_dockers_bridges_is_left_to_docker(
    tmp_path: Path, chain: str, rule: str
) -> None:
    admins = 'iifname "br-1" oifname "swl-*" counter return'
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        nft = partial(run_in, host.namespace, "nft")

        async def comes_to(*rules: str) -> None:
            wanted = [*rules, *(f'{side}ifname "swl-*" counter accept' for side in "oi")]
            await eventually(
                lambda: nft("-s", "list chain ip filter DOCKER-USER").splitlines()[2:-2],
                until=lambda found: [*map(str.strip, found)] == [admins, *wanted, "counter return"],
            )

        nft(DOCKER)
        nft(f"add chain ip filter {chain}; insert rule ip filter DOCKER-USER {admins}")
        host.reconciler = Reconciler(
            run_dir=host.run_dir, host=host.namespace, heal_seconds=math.inf
        )
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, [Task("web", 0, (INGRESS,), 11)]))
            await rest(host)
            nft(f"add rule ip filter {chain} {rule}")
            await comes_to(
                'iifname "swl-*" oifname "br-1" counter return comment "swl-*"',
                'iifname "br-1" oifname "swl-*" counter return comment "swl-*"',
            )
            await rest(host)
            nft(f"flush chain ip filter {chain}")
            await comes_to()


async def test_the_administrators_rules_say_who_reaches_a_published_port(tmp_path: Path) -> None:
    backends = (WEB[0].address(INGRESS),)
    port = PublishedPort(protocol=Protocol.TCP, port=80, target_port=80, backends=backends)
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        iptables = partial(run_in, host.namespace, "iptables-nft")
        ask = partial(ask_tcp, lab.client, OUTSIDE[1], 80)
        run_in(host.namespace, "nft", DOCKER.replace("counter return;", ""))
        async with reconciling(host):
            await host.reconciler.converge(wanted(lab, host, published_ports=(port,)))
            async with answering(place(lab, WEB[0]), "web1", 80):
                assert await ask()
                iptables("-A", "DOCKER-USER", "-i", "eth1", "-j", "DROP")  # at first behind ours
                await host.reconciler.heal()
                with pytest.raises(trio.TooSlowError):
                    await ask(seconds=0.3)
                iptables("-I", "DOCKER-USER", "-s", str(OUTSIDE[100]), "-j", "RETURN")
                await host.reconciler.heal()
                assert await ask()
                assert await host.reconciler.heal() == 0
        await host.reconciler.remove_all()
        assert "swl" not in iptables("-S")
