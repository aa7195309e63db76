"""A DHCP client of the host hears no container. Level 4."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from overlay import netns
from tests.overlay.lab import TIMEOUT, laboratory, reconciling, settle, socket_in
from tests.overlay.test_local import at_home

pytestmark = pytest.mark.level4

ETH_P_ALL = 3


@pytest.mark.parametrize("link", ["", "br-home"])
async def test_answers_of_a_container_do_not_reach_the_host(tmp_path: Path, link: str) -> None:
    """dhcpcd reads every frame of an interface by a packet socket, so that is where we listen."""
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        topology = at_home(lab, "a")
        networks = tuple(replace(one, link=link) for one in topology.networks)
        async with reconciling(host):
            await host.reconciler.converge(replace(topology, networks=networks))
            assert await host.reconciler.heal() == 0
        settle(*host.namespaces)
        client = netns.run_in_netns(
            host.namespace,
            lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)),
        )
        with client, socket_in(host.sandbox("a"), socket.SOCK_DGRAM) as server:
            client.settimeout(TIMEOUT)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            for address in "255.255.255.255", str(networks[0].host_address):
                server.sendto(b"an offer", (address, 68))
            server.sendto(b"the end", (address, 69))
            while b"the end" not in (frame := client.recv(2000)):
                assert b"an offer" not in frame
