"""Sandboxes that manage their own network, as a VPN's does. Level 4."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from overlay.monitor import LINKS
from overlay.netlink import RTM_NEWLINK
from overlay.topology import Network, Topology
from tests.lab import eventually
from tests.overlay.lab import (
    Host,
    Lab,
    laboratory,
    reconciling,
    rest,
    rest_until_told,
    run_in,
    socket_in,
    topology_of,
)
from tests.overlay.oracle import picture
from tests.overlay.shop import OFFICE, SHOP, WEB

pytestmark = pytest.mark.level4

TASK = WEB[0]
VPN = """
ip link add tun0 type veth peer name tun1
ip link set tun0 up
ip route replace default dev tun0
ip address add 10.1.0.250/24 dev eth1
ip link set eth1 mtu 1300
sysctl -qw net.ipv4.conf.all.rp_filter=2
"""


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with laboratory(tmp_path, hosts=2) as lab:
        yield lab


def managing(lab: Lab, *more: Network, itself: bool = True) -> Topology:
    task = replace(TASK, networks=(*TASK.networks, *more))
    topology = topology_of(lab, lab.hosts[0], [task])
    boxes = tuple(replace(box, manages_itself=itself) for box in topology.sandboxes)
    return replace(topology, sandboxes=boxes)


def inside(host: Host, script: str) -> str:
    return run_in(host.sandbox(TASK.name), "sh", "-ec", script)


async def test_what_it_has_changed_stays_also_for_the_next_daemon(lab: Lab) -> None:
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(managing(lab))
        inside(host, VPN)
        before = picture(host)
        assert await host.reconciler.heal() == 0
    again = host.restarted()
    async with reconciling(again):
        # The side car that could change it has ended meanwhile.
        await again.reconciler.converge(managing(lab, itself=False))
        assert await again.reconciler.heal() == 0
    assert picture(host) == before
    await again.reconciler.remove_all()
    assert [path.name for path in host.run_dir.iterdir()] == []


@pytest.mark.parametrize("restarted", [False, True])
async def test_it_gets_another_network_and_keeps_its_changes(lab: Lab, restarted: bool) -> None:
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(managing(lab))
    inside(host, VPN)
    host = host.restarted() if restarted else host
    async with reconciling(host):
        await host.reconciler.converge(managing(lab, OFFICE))
        await rest(host)
        assert f"{TASK.address(OFFICE)}/24" in inside(host, "ip address show eth2")
        await host.reconciler.converge(managing(lab))
        await rest(host)
    assert "eth2" not in inside(host, "ip link")
    assert inside(host, "ip route show default").split()[:3] == ["default", "dev", "tun0"]


@pytest.mark.parametrize("own", [False, True])
async def test_our_way_out_is_never_wider_than_its_interface(lab: Lab, own: bool) -> None:
    host = lab.hosts[0]
    yard = replace(OFFICE, vni=0, host_address=OFFICE.subnet[1], mtu_bytes=1400)
    wide = managing(lab, yard)
    wide = replace(wide, networks=tuple(yard if n.id == yard.id else n for n in wide.networks))
    async with reconciling(host):
        await host.reconciler.converge(wide)
        assert "mtu 1400" in inside(host, "ip route show default")
        if own:
            inside(host, VPN)
        # A node with a narrow path has joined.
        await host.reconciler.converge(
            replace(wide, underlay=replace(wide.underlay, mtu_bytes=1350))
        )
        assert await host.reconciler.heal() == 0
        assert f"dev {'tun0' if own else 'gw0'}" in inside(host, "ip route show default")
        inside(host, f"busybox ping -c 1 -W 60 -s 1360 {yard.host_address}")
        assert "mtu 1400" not in inside(host, "ip route")


async def test_what_is_ours_is_healed_there_too(lab: Lab) -> None:
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(managing(lab))
        await rest(host)
        before = picture(host)
        for damage in ("nft flush ruleset", "ip rule delete pref 83", "ip link delete gw0"):
            inside(host, damage)
            assert await host.reconciler.heal()
            assert picture(host) == before, damage
        # An interface that is made again is made whole.
        bridge = host.run_dir / "netns" / f"overlay@{SHOP.id}"
        port = next(w for w in run_in(bridge, "ip", "-br", "link").split() if w.startswith("p-"))
        run_in(bridge, "ip", "link", "set", port.partition("@")[0], "alias", "nonsense")
        assert await host.reconciler.heal()
        assert picture(host) == before


async def test_the_ways_back_of_the_mesh_wait_for_an_interface_that_it_has_shut(lab: Lab) -> None:
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(managing(lab))
        await rest_until_told(host)
        before = picture(host)
        inside(host, "ip link set eth0 down")
        assert await host.reconciler.heal() == 0
        with socket_in(host.sandbox(TASK.name), socket.SOCK_RAW, family=socket.AF_NETLINK) as own:
            cut_short = struct.pack("=IHHII", 16, RTM_NEWLINK, 0, 0, 0)
            own.sendto(cut_short, (0, LINKS))  # the task's own notice must not end the watch
        inside(host, "ip link set eth0 up")
        await eventually(lambda: picture(host), until=lambda now: now == before)
        # The socket that told of it must not keep the namespace alive.
        with host.sandbox(TASK.name).open() as kept:
            await host.reconciler.converge(topology_of(lab, host, []))
            path = Path(f"/proc/{os.getpid()}/fd/{kept.fileno()}")
            groups = "awk", "NR > 1 && $4 != 0", "/proc/net/netlink"
            await eventually(lambda: run_in(path, *groups), until=lambda listening: not listening)
