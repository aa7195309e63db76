"""Which flows of IPv6 to a host's own ports the kernel has to forget. Level 1."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Network, IPv6Address, IPv6Network

import pytest

from overlay.resources import HOST
from overlay.staleflows import Datagrams, Flow, reached, survivors
from overlay.topology import Attachment, Network, NetworkId, Protocol, Redirect, Topology
from tests.overlay.clusters import cluster

CLIENT, ASKED = IPv6Address("2001:db8::9"), IPv6Address("2001:db8::1")
GATEWAY, BRIDGE = IPv6Network("fd01::/64"), IPv6Network("fd02::/64")

pytestmark = pytest.mark.parametrize("subnet", [GATEWAY, BRIDGE], ids=["gateway", "bridge"])


def publishing(subnet: IPv6Network) -> Topology:
    """Port 53 leads to port 5353 of a sandbox with the tenth address of *subnet*."""
    usual, four = cluster(), IPv4Network("172.18.0.0/24")
    bridge = Network(
        id=NetworkId("own"),
        name="own",
        vni=0,
        subnet=four,
        subnet_ipv6=BRIDGE,
        host_address=four[1],
        host_address_ipv6=BRIDGE[1],
    )
    there = Attachment(
        network=bridge.id,
        address=four[10],
        address_ipv6=BRIDGE[10],
        mac="02:00:00:00:00:10",
        interface="eth0",
    )
    (sandbox,) = usual.sandboxes
    assert sandbox.gateway
    sandbox = replace(
        sandbox,
        gateway=replace(sandbox.gateway, address_ipv6=GATEWAY[10]),
        attachments=(there,) if subnet == BRIDGE else (),
    )
    return replace(
        usual,
        gateway_ipv6=GATEWAY,
        networks=(*usual.networks, bridge),
        sandboxes=(sandbox,),
        redirects=(Redirect(protocol=Protocol.UDP, port=53, to=40_000, onward=(subnet[10], 5353)),),
    )


def test_flows_to_a_sandbox_and_to_the_host_itself_go_on(subnet):
    keep = survivors(None, publishing(subnet))
    assert keep is not None
    assert not keep.ends(Flow(ASKED, subnet[10], is_datagram=True))
    assert not keep.ends(Flow(ASKED, subnet[1], is_datagram=False))


def test_datagrams_outlive_a_restart_but_not_their_way(subnet):
    old = publishing(subnet)
    proxied = replace(old, redirects=(replace(old.redirects[0], onward=None),))
    flow = Datagrams(CLIENT, 53, 50_000, is_sent_on=True, backend=subnet[10], backend_port=5353)
    for keep, is_astray in (survivors(None, old), False), (survivors(old, proxied), True):
        assert keep is not None
        assert keep.is_astray(flow) is is_astray


def test_a_connection_ends_with_its_sandbox(subnet):
    old = publishing(subnet)
    new = replace(old, sandboxes=(), redirects=())
    keep = survivors(old, new)
    assert keep is not None
    assert subnet in keep.concerned & reached(new, [HOST])[HOST]
    assert keep.ends(Flow(ASKED, subnet[10], is_datagram=False))
