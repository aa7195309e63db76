"""A host forwards for its containers, and that does not make it a router. Level 4."""

from __future__ import annotations

import socket

import pytest

from overlay import netns
from swarmlet.setup.doctor.traffic import forwarding, routing
from tests.overlay.lab import (
    OUTSIDE,
    TIMEOUT,
    answering,
    ask_tcp,
    laboratory,
    reconciling,
    run_in,
    topology_of,
)
from tests.overlay.test_dual_stack import wanted

pytestmark = pytest.mark.level4

OFFICE_6, PLANT_6 = "2001:db8:1::", "2001:db8:2::"
HIDE = "add table inet own { chain c { type nat hook postrouting priority srcnat; masquerade; }; }"


@pytest.fixture
def lab(tmp_path):
    """The client is in an office. The second host is a machine behind the first one."""
    with laboratory(tmp_path, hosts=2) as lab:
        host, machine = lab.hosts
        run_in(host.namespace, "sysctl", "-qw", "net.ipv4.ip_forward=0")
        for namespace, card, address in (
            (host.namespace, "eth0", f"{PLANT_6}1"),
            (host.namespace, "eth1", f"{OFFICE_6}1"),
            (machine.namespace, "eth0", f"{PLANT_6}2"),
            (lab.client, "eth0", f"{OFFICE_6}2"),
        ):
            conf = f"net.ipv6.conf.{card}"
            run_in(namespace, "sysctl", "-qw", f"{conf}.accept_dad=0", f"{conf}.disable_ipv6=0")
            run_in(namespace, "ip", "address", "add", f"{address}/64", "dev", card, "nodad")
        run_in(machine.namespace, "ip", "link", "delete", "eth1")
        for router in str(OUTSIDE[1]), f"{OFFICE_6}1":
            run_in(lab.client, "ip", "route", "add", "default", "via", router)
        yield lab


def told_of(host):
    found = netns.run_in_netns(host.namespace, lambda: [*routing("network")])
    return {one.name: one.detail for one in found}


def arrives(lab, version, *, seconds=TIMEOUT, sender=""):
    """Whether a datagram gets from the office to the machine."""
    machine = lab.hosts[1]
    family, address = socket.AF_INET, str(machine.address)
    if version == 6:
        family, address = socket.AF_INET6, f"{PLANT_6}2"

    def opened(namespace):
        return netns.run_in_netns(namespace, lambda: socket.socket(family, socket.SOCK_DGRAM))

    with opened(machine.namespace) as server, opened(lab.client) as client:
        server.bind((address, 502))
        server.settimeout(seconds)
        client.bind((sender, 0))
        client.sendto(b"stop", (address, 502))
        try:
            return server.recv(9) == b"stop"
        except TimeoutError:
            return False


@pytest.mark.parametrize("version", [4, 6])
async def test_networks_that_were_apart_stay_so_until_the_host_translates(lab, version):
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, []))
        await host.reconciler.converge(wanted(lab, host))
        assert not arrives(lab, version, seconds=0.3)
        await host.reconciler.converge(topology_of(lab, host, []))  # IPv6 is still forwarded
        assert await host.reconciler.heal() == 0
        assert not arrives(lab, version, seconds=0.3)
        assert told_of(host)[f"IPv{version} routing"].startswith("none between")
        run_in(host.namespace, "nft", HIDE)
        assert arrives(lab, version)


async def test_the_address_of_a_container_does_not_open_the_way(lab):
    host = lab.hosts[0]
    topology = topology_of(lab, host, [])
    forged = str(topology.gateway[9])
    run_in(lab.client, "ip", "address", "add", forged, "dev", "lo")
    async with reconciling(host):
        await host.reconciler.converge(topology)
        assert not arrives(lab, 4, seconds=0.3, sender=forged)


@pytest.mark.parametrize("version", [4, 6])
async def test_a_router_stays_one(lab, version):
    host = lab.hosts[0]
    run_in(host.namespace, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    run_in(host.namespace, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, []))
        await host.reconciler.converge(wanted(lab, host))
        assert arrives(lab, version)
        assert not told_of(host)
    # It did not take routes from the machines that it routes for.
    assert run_in(host.namespace, "sysctl", "-n", "net.ipv6.conf.eth0.accept_ra") == "1\n"


async def test_the_hosts_own_tunnel_goes_on(lab):
    host, machine = lab.hosts
    for number, one, other in (1, host, machine), (2, machine, host):
        tunnel = f"ip link add tunnel up type vxlan id 9 dstport 9 remote {other.address}"
        address = f"ip address add 192.0.2.{number}/24 dev tunnel"
        run_in(one.namespace, "sh", "-ec", f"{tunnel}; {address}")
    async with reconciling(host), answering(machine.namespace, "machine", 80):
        await host.reconciler.converge(topology_of(lab, host, []))
        assert await ask_tcp(host.namespace, "192.0.2.2", 80) == "machine 192.0.2.1"


async def test_an_interface_that_comes_later_is_kept_apart_too(lab):
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, []))
        run_in(host.namespace, "sh", "-ec", "ip l set eth1 down; ip l set eth1 name vpn up")
        assert not arrives(lab, 4, seconds=0.3)
        run_in(host.namespace, "nft", HIDE)  # as a Docker or a hotspot does
        assert arrives(lab, 4)


async def test_a_bridge_of_the_host_goes_on_bridging(lab):
    host, machine = lab.hosts
    bridge = "ip l add br0 up type bridge; ip l set eth0 master br0; ip l set eth1 master br0"
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, []))
        run_in(host.namespace, "sh", "-ec", bridge)
        run_in(host.namespace, "sysctl", "-qew", "net.bridge.bridge-nf-call-iptables=1")
        for namespace in lab.client, machine.namespace:
            run_in(namespace, "ip", "route", "replace", "default", "dev", "eth0")
        assert arrives(lab, 4)


@pytest.mark.parametrize("is_uninstalled", [False, True])
async def test_networks_stay_apart_while_forwarding_stays_on_for_another(lab, is_uninstalled):
    host = lab.hosts[0]
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, []))
    run_in(host.namespace, "nft", HIDE.replace("masquerade", "iifname hotspot masquerade"))
    await host.reconciler.remove_all()
    assert run_in(host.namespace, "sysctl", "-n", "net.ipv4.ip_forward") == "1\n"
    assert not arrives(lab, 4, seconds=0.3)
    assert told_of(host)
    if is_uninstalled:
        (host.run_dir / "sysctls").unlink()
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, []))
        await host.reconciler.heal()
        assert "guard" not in run_in(host.namespace, "nft", "list tables")
        assert not arrives(lab, 4, seconds=0.3)
    run_in(host.namespace, "nft", "delete table inet own")
    await host.reconciler.remove_all()
    assert run_in(host.namespace, "sysctl", "-n", "net.ipv4.ip_forward") == "0\n"
    assert not run_in(host.namespace, "nft", "list tables")


async def test_forwarding_that_is_off_for_single_interfaces_is_mended_or_named(lab):
    host = lab.hosts[0]

    def named():
        return netns.run_in_netns(host.namespace, lambda: [*forwarding("network", "eth0")])

    run_in(host.namespace, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    run_in(host.namespace, "sysctl", "-qw", "net.ipv4.conf.default.forwarding=0")
    async with reconciling(host), answering(lab.client, "outside", 99):
        await host.reconciler.converge(wanted(lab, host))
        assert await ask_tcp(host.sandbox("one"), OUTSIDE[100], 99) == f"outside {OUTSIDE[1]}"
    assert not named()
    run_in(host.namespace, "sysctl", "-qw", "net.ipv4.conf.eth0.forwarding=0")
    run_in(host.namespace, "sysctl", "-qw", named()[0].fix.split()[2].rstrip(","))
    assert not named()


async def test_a_card_that_is_set_up_again_goes_on_hearing_its_router(lab):
    host, setting = lab.hosts[0], "net.ipv6.conf.eth1.accept_ra"
    async with reconciling(host):
        await host.reconciler.converge(wanted(lab, host))
        run_in(host.namespace, "sysctl", "-qw", f"{setting}=1")  # as ifup does
        await host.reconciler.heal()
        assert run_in(host.namespace, "sysctl", "-n", setting) == "2\n"
    await host.reconciler.remove_all()
    assert run_in(host.namespace, "sysctl", "-n", setting) == "1\n"
