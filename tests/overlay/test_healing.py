"""Whatever somebody does to the kernel is put right; nothing else is touched. Level 4."""

from __future__ import annotations

import errno
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from overlay import NotConverged, netlink, netns, nftables, resources
from overlay.monitor import Monitor, Told, messages
from overlay.naming import Naming
from overlay.netlink import RTM_NEWNEIGH
from overlay.reconciler import ATTEMPT_PAUSES, NOTICE_SECONDS, Request
from overlay.topology import Topology, VirtualIp
from tests.lab import eventually
from tests.overlay.lab import (
    Host,
    Lab,
    Task,
    laboratory,
    reconciling,
    refused_in,
    rest,
    rest_until_told,
    run_in,
    topology_of,
)
from tests.overlay.oracle import picture, picture_of
from tests.overlay.shop import SHOP, VIP, WEB, wanted

pytestmark = pytest.mark.level4

HOST = "swl-host1"
SANDBOX = "web1"
OVERLAY = f"overlay@{SHOP.id}"
GATEWAY = "gateway@"
#: The first needs the module br_netfilter; the second Linux 6.2, since the link is up.
NOT_EVERYWHERE = ("sysctl -qw net.bridge.bridge-nf-call-iptables=1", "ip link set eth1 name other")


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """Two hosts for all tests: each begins with a daemon that finds everything in place."""
    with laboratory(tmp_path_factory.mktemp("lab"), hosts=2) as lab:
        yield lab


@pytest.fixture
def host(lab: Lab) -> Host:
    """The first host, with a daemon that was just started."""
    return lab.hosts[0].restarted()


def namespace(host: Host, name: str) -> Path:
    return host.namespace if name == HOST else host.run_dir / "netns" / name


@pytest.mark.parametrize(
    ("where", "damage"),
    [
        (HOST, "ip link delete swl-gw"),
        (HOST, "ip link delete swl-ingress"),
        (HOST, "ip link set swl-ingress down"),
        (HOST, "ip link set swl-ingress mtu 1300"),
        (HOST, "ip link set swl-ingress address 02:99:00:00:00:01"),
        (HOST, "ip address flush dev swl-ingress"),
        (HOST, "ip address add 10.0.0.99/24 dev swl-ingress"),
        (HOST, "sysctl -qw net.ipv4.ip_forward=0"),
        (HOST, "sysctl -qw net.ipv4.conf.swl-ingress.route_localnet=0"),
        (HOST, "sysctl -qw net.ipv4.conf.swl-ingress.rp_filter=1"),
        (HOST, "nft delete table ip swl"),
        (HOST, "nft flush chain ip swl forward"),
        (HOST, "nft add rule ip swl forward drop"),
        (HOST, "nft flush ruleset"),
        (OVERLAY, "ip link delete vx0"),
        (OVERLAY, "ip link delete br0"),
        (OVERLAY, "ip link set vx0 nomaster"),
        (OVERLAY, "ip link set vx0 down"),
        (OVERLAY, "ip link set vx0 type vxlan learning"),
        (OVERLAY, "ip link set vx0 type bridge_slave learning on"),
        (OVERLAY, "bridge fdb del 02:00:0a:01:00:0c dev vx0 self"),
        (OVERLAY, "bridge fdb replace 02:00:0a:01:00:0c dev vx0 dst 10.66.0.99 self"),
        (OVERLAY, "bridge fdb append 00:00:00:00:00:00 dev vx0 dst 10.66.0.99 self permanent"),
        (OVERLAY, "ip neigh del 10.1.0.12 dev vx0"),
        (OVERLAY, "ip neigh replace 10.1.0.12 lladdr 02:99:00:00:00:01 dev vx0 nud permanent"),
        (OVERLAY, "ip neigh add 10.1.0.99 lladdr 02:99:00:00:00:01 dev vx0 nud permanent"),
        (OVERLAY, "bridge fdb del 02:00:0a:01:00:0b dev {port} master"),
        (OVERLAY, "bridge fdb add 02:99:00:00:00:01 dev {port} master static"),
        (OVERLAY, "ip link set {port} type bridge_slave flood on locked off"),
        (OVERLAY, "ip link delete {port}"),
        (OVERLAY, "ip link set {port} alias nonsense"),
        (OVERLAY, "sysctl -qw net.bridge.bridge-nf-call-iptables=1"),
        (GATEWAY, "ip link set {port} type bridge_slave isolated off"),
        (GATEWAY, "ip link delete {port}"),
        (SANDBOX, "ip link set lo down"),
        (SANDBOX, "ip link set eth1 down"),
        (SANDBOX, "ip link delete eth0"),
        (SANDBOX, "ip link set eth1 name other"),
        (SANDBOX, "ip address flush dev eth1"),
        (SANDBOX, "ip address replace 172.30.0.99/32 dev gw0"),
        (SANDBOX, "ip route delete default"),
        (SANDBOX, "ip route flush table 1392509129"),
        (SANDBOX, "ip rule delete pref 83"),
        (SANDBOX, "nft delete table ip swl"),
        (SANDBOX, "nft flush chain ip swl vip-10.1.0.100"),
        (SANDBOX, "sysctl -qw net.ipv4.conf.all.rp_filter=1"),
    ],
)
async def test_what_somebody_breaks_is_healed(
    lab: Lab, host: Host, where: str, damage: str
) -> None:
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest(host)
        before = picture(host)
        links = run_in(namespace(host, OVERLAY), "ip", "-br", "link")
        port = next(word for word in links.split() if word.startswith("p-")).partition("@")[0]
        place, command = namespace(host, where), shlex.split(damage.format(port=port))
        if damage not in NOT_EVERYWHERE:
            run_in(place, *command)
        elif refused_in(place, *command):
            pytest.skip(f"this kernel does not let one: {damage}")
        assert picture_of(place) != before[place.name], "the damage shows"
        assert await host.reconciler.heal()
        assert picture(host) == before
        assert await host.reconciler.heal() == 0


@pytest.mark.parametrize(
    "damage",
    [
        "nft flush ruleset",
        "nft flush chain ip swl forward",
        "ip link delete swl-ingress",
        "ip link set swl-gw down",
        "ip address flush dev swl-ingress",
        "ip route flush dev swl-ingress",
        "ip route flush table local dev swl-gw",
        "ip link set swl-gw address 02:99:00:00:00:01",
        "sysctl -qw net.ipv4.ip_forward=0",
    ],
)
async def test_damage_that_the_kernel_tells_of_does_not_wait_for_the_next_look(
    lab: Lab, host: Host, damage: str
) -> None:
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest_until_told(host)
        before = picture(host)
        passes = host.reconciler.statistics().passes
        run_in(host.namespace, *shlex.split(damage))
        await eventually(lambda: picture(host), until=lambda now: now == before)
        # What it did itself is no reason for another look.
        await trio.sleep(2 * NOTICE_SECONDS)
        assert host.reconciler.statistics().passes <= passes + 4


@pytest.mark.parametrize("damage", ["nft flush ruleset", "ip link delete swl-ingress"])
async def test_damage_during_a_change_is_found_as_soon(
    lab: Lab, host: Host, monkeypatch: pytest.MonkeyPatch, damage: str
) -> None:
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest_until_told(host)
        before = picture(host)
        fewer = VirtualIp(network=SHOP.id, address=VIP, backends=(WEB[0].address(SHOP),))
        await host.reconciler.converge(wanted(lab, host, virtual_ips=(fewer,)))
        await rest(host)
        forget = host.reconciler._forget

        async def meddle(topology: Topology, request: Request) -> None:
            monkeypatch.undo()
            run_in(host.namespace, *damage.split())
            await forget(topology, request)

        # The last step of a change: all that the kernel tells of might be our own doing.
        monkeypatch.setattr(host.reconciler, "_forget", meddle)
        await host.reconciler.converge(wanted(lab, host))
        await eventually(lambda: picture(host), until=lambda now: now == before)


async def test_the_hosts_rules_come_back_without_a_look_at_each_sandbox(lab, host, monkeypatch):
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest_until_told(host)
        before = picture(host)
        monkeypatch.setattr(netlink, "read", read := Mock(wraps=netlink.read))
        run_in(host.namespace, "nft", "flush", "ruleset")
        await eventually(lambda: picture(host), until=lambda now: now == before)
        assert {call.args[1] for call in read.call_args_list} == {resources.HOST}


async def test_changes_without_end_do_not_put_healing_off_for_ever(lab, host, monkeypatch):
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest(host)
        before = picture(host)
        run_in(host.sandbox(SANDBOX), "nft", "flush", "ruleset")
        monkeypatch.setattr("overlay.reconciler.HEALS_PUT_OFF_MAX", 0)
        await host.reconciler.converge(wanted(lab, host))
        assert picture(host) == before


async def test_a_new_daemon_tries_out_tables_that_are_alike_once(lab, monkeypatch):
    tasks = [Task(f"alike{number}", 1, (SHOP,), number) for number in (21, 22)]
    for host in lab.hosts[1].restarted(), lab.hosts[1].restarted():
        monkeypatch.setattr(nftables, "_try", tried := Mock(wraps=nftables._try))
        async with reconciling(host):
            await host.reconciler.converge(topology_of(lab, host, tasks))
    tables = [call.args[1] for call in tried.call_args_list]
    assert tables.count("ip swl") == 2, "the host's, and that of both of its tasks"


async def test_a_daemon_that_starts_anew_finds_nothing_to_do(lab: Lab, host: Host) -> None:
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest(host)
        before = picture(host)
    again = host.restarted()
    async with reconciling(again):
        await again.reconciler.converge(wanted(lab, again))
        assert again.reconciler.statistics().passes == 1, "one look, no work"
    assert picture(host) == before


async def test_what_is_not_ours_is_not_touched(lab: Lab, host: Host) -> None:
    """Not even where it looks like ours, in the host's namespace and in a task's."""
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest(host)
        before = picture(host)
        run_in(host.namespace, "nft", "add table ip swlx")
        await rest(host)  # that may be a firewall, for which VXLAN is tracked
        for where, command in (
            (HOST, "ip link add swl-strange type bridge"),
            (HOST, "ip link add swl-0123456789 type veth peer name swl-9876543210"),
            (HOST, "ip address add 10.99.0.1/24 dev swl-strange"),
            (HOST, "ip link set swl-strange up"),
            (HOST, "ip route add 10.98.0.0/24 via 10.99.0.7"),
            (HOST, "ip rule add fwmark 0x53000001 table 77 pref 83"),
            (HOST, "nft add table inet swl"),
            (SANDBOX, "ip tuntap add tun0 mode tun"),
            (SANDBOX, "ip address add 10.97.0.1/24 dev tun0"),
            (SANDBOX, "ip link set tun0 up"),
            (SANDBOX, "ip route add 0.0.0.0/1 via 10.97.0.2 onlink dev tun0"),
            (SANDBOX, "ip rule add from 10.97.0.0/24 table 5"),
            (SANDBOX, "nft add table ip vpn"),
        ):
            run_in(namespace(host, where), *shlex.split(command))
        strange = picture(host)
        assert strange != before
        assert await host.reconciler.heal() == 0
        assert picture(host) == strange
        for where, command in (
            (HOST, "ip link delete swl-strange"),
            (HOST, "ip link delete swl-0123456789"),
            (HOST, "ip rule delete fwmark 0x53000001 table 77 pref 83"),
            (HOST, "nft delete table ip swlx"),
            (HOST, "nft delete table inet swl"),
            (SANDBOX, "ip link delete tun0"),
            (SANDBOX, "ip rule delete from 10.97.0.0/24 table 5"),
            (SANDBOX, "nft delete table ip vpn"),
        ):
            run_in(namespace(host, where), *shlex.split(command))
        await rest(host)
        assert picture(host) == before


async def test_a_new_firewall_is_not_damage_and_its_lists_stay_unread(
    lab, host, monkeypatch, caplog
):
    monkeypatch.setattr(nftables, "replace", replace := Mock(wraps=nftables.replace))
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest(host)
        caplog.clear()
        run_in(host.namespace, "nft", "add table ip firewall")
        try:
            await rest(host)
            assert "healed" not in caplog.text
            assert replace.call_args.kwargs == {"refill": True}
        finally:
            run_in(host.namespace, "nft", "delete table ip firewall")
        await rest(host)
        assert replace.call_args.kwargs == {"refill": False}
        assert "healed" not in caplog.text, "nor is its end"


async def test_a_name_that_a_stranger_has_is_reported_and_not_taken(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        run_in(host.namespace, "ip", "link", "add", "swl-gw", "type", "bridge")
        before = run_in(host.namespace, "ip", "-d", "address", "show", "swl-gw")
        async with reconciling(host):
            with pytest.raises(NotConverged, match="swl-gw") as caught:
                await host.reconciler.converge(topology_of(lab, host, [WEB[0]]))
        assert run_in(host.namespace, "ip", "-d", "address", "show", "swl-gw") == before
        assert caught.value.namespaces == {"", "gateway@"}, "the task itself is on its networks"


async def test_a_namespace_whose_file_was_lost_is_made_anew(
    lab: Lab, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The VNI is free when the kernel has taken the old one apart, after those of all other tests.
    monkeypatch.setattr("overlay.reconciler.ATTEMPT_PAUSES", (*ATTEMPT_PAUSES, *[1.0] * 60))
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest(host)
        before = picture(host)
        for name in (OVERLAY, SANDBOX, GATEWAY):
            netns.remove(host.run_dir / "netns" / name)
        (host.run_dir / "netns" / SANDBOX).touch()  # as a crash between two calls leaves it
        assert await host.reconciler.heal()
        assert picture(host) == before


async def test_nothing_is_left_of_a_host_that_leaves(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        before = picture(host)
        files = sorted(host.run_dir.rglob("*"))
        async with reconciling(host):
            await host.reconciler.converge(wanted(lab, host))
            assert picture(host) != before
        await host.reconciler.remove_all()
        assert picture(host) == before
        assert sorted(host.run_dir.rglob("*")) == files
        await host.reconciler.remove_all()
        assert picture(host) == before


@pytest.mark.parametrize("failure", [OSError(errno.ENOMEM, "no memory"), RuntimeError("no thread")])
async def test_notices_that_cannot_be_read_end_nothing_and_come_again(
    lab: Lab, host: Host, monkeypatch: pytest.MonkeyPatch, failure: Exception
) -> None:
    monkeypatch.setattr("overlay.reconciler.NOTICES_AGAIN_SECONDS", 0.0)
    readers = set()

    def refuse(*_: object) -> Told:
        readers.add(trio.lowlevel.current_task())
        raise failure

    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest_until_told(host)
        before = picture(host)
        with monkeypatch.context() as patch:
            patch.setattr(Monitor, "read", refuse)
            run_in(host.namespace, "nft", "flush", "ruleset")
            await host.reconciler.heal()
            # The loop that makes changes, and the one that waits for notices.
            await eventually(lambda: len(readers), until=lambda count: count == 2)
        await rest(host)
        run_in(host.namespace, "nft", "flush", "ruleset")
        await eventually(lambda: picture(host), until=lambda now: now == before)


async def test_the_end_of_the_last_firewall_is_noticed(cluster: Lab) -> None:
    host = cluster.hosts[0]
    rules = partial(run_in, host.namespace, "nft", "list", "ruleset")
    for change, is_tracked in ("add", True), ("delete", False):
        await rest_until_told(host)
        run_in(host.namespace, "nft", f"{change} table inet firewall")
        await eventually(rules, until=partial(tracks, is_tracked))


def tracks(expected: bool, rules: str) -> bool:
    return ("notrack" not in rules) == expected


async def test_neighbours_that_are_flushed_come_back(lab: Lab, host: Host) -> None:
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        await rest_until_told(host)
        await trio.sleep(NOTICE_SECONDS)  # a look for the sake of our own changes would mend them
        await rest(host)

        def neighbours() -> set[str]:
            return set(run_in(host.namespace, "ip", "neigh", "show", "nud", "perm").splitlines())

        before = neighbours()
        assert before
        run_in(host.namespace, "ip", "neigh", "flush", "nud", "permanent")
        await eventually(neighbours, until=lambda now: now == before)


async def test_arp_wakes_nobody(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        host, other = lab.hosts
        with netns.run_in_netns(host.namespace, partial(Monitor, Naming())) as notices:
            run_in(host.namespace, "busybox", "ping", "-c1", str(other.address))
            assert RTM_NEWNEIGH not in dict(messages(notices._sockets[0]))
