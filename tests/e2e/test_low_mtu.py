"""A line between two hosts that is narrower than their interfaces, and does not say so."""

from __future__ import annotations

import shutil

import pytest

from overlay.modules import has_module
from overlay.tunnel import MISSING
from tests.e2e.cluster import Swarm, swarm
from tests.lab import Lab, eventually

pytestmark = pytest.mark.level5

VXLAN_BYTES = 50


@pytest.mark.costly
async def test_networks_fit_the_narrowest_line_while_it_is_there() -> None:
    async with swarm(workers=1) as scenario:
        h1, h2 = scenario.hosts
        await h1.run("swarmlet", "network", "create", "shop")
        await scenario.create(
            "web", "--mode", "global", "--network", "shop", "--update-monitor", "1s"
        )
        await scenario.wait_mtu("web", 1500 - VXLAN_BYTES)

        h3 = await scenario.lab.add_host()
        await scenario.lab.narrow(h3, 1372)
        await h3.start_daemon()
        await h3.wait_ready()
        await scenario.join(h3, "worker")
        await scenario.wait_running("web", 3)
        await scenario.wait_mtu("web", 1372 - VXLAN_BYTES)
        # Other hosts learn of the new task a moment after the leader has.
        checked = await eventually(lambda: h1.run("swarmlet", "net", "check", "shop"))
        assert checked.stderr.count("all work") == 3, checked

        await h3.run("swarmlet", "leave")
        await h1.run("swarmlet", "node", "rm", "--force", "h3")
        await scenario.wait_mtu("web", 1500 - VXLAN_BYTES, h1, h2)

        # All follow an interface, too, although nothing else happens in the swarm.
        for mtu_bytes in (1400, 1500):
            await h2.run("ip", "link", "set", "eth0", "mtu", str(mtu_bytes))
            await scenario.wait_mtu("web", mtu_bytes - VXLAN_BYTES, h1, h2)

        # And a line of which the kernel has been told, long before the next measurement is due.
        await scenario.lab.narrow(h2, 1372)
        await h2.run("ip", "route", "add", h1.address, "dev", "eth0", "mtu", "1372")
        await scenario.wait_mtu("web", 1372 - VXLAN_BYTES, h1, h2)


@pytest.mark.costly
@pytest.mark.skipif(not (has_module("wireguard") or shutil.which("wireguard-go")), reason=MISSING)
async def test_a_node_behind_a_router_takes_part_by_the_least_line() -> None:
    async with Lab(2, behind=1) as lab:
        scenario, (h1, h2) = Swarm(lab), lab.hosts
        await lab.narrow(h2, 1280)
        for host in lab.hosts:
            await host.start_daemon()
            await host.wait_ready()
        await h1.run("swarmlet", "init", "--encrypt-networks=false")
        await scenario.join(h2, "worker")
        await scenario.load_busybox()
        await h1.run("swarmlet", "network", "create", "shop")
        await h1.run("swarmlet", "network", "create", "--opt", "encrypted", "vault")
        await h1.run("swarmlet", "network", "create", "--ipv6", "six")
        networks = [f"--network={name}" for name in ("shop", "vault", "six")]
        await scenario.create("web", "--mode", "global", *networks, "--update-monitor", "1s")
        # WireGuard takes 60 bytes, and fills up to a multiple of 16. `exec` goes by the NAT tunnel.
        await scenario.wait_mtu("web", 1216 - VXLAN_BYTES)
        checked = await eventually(lambda: h1.run("swarmlet", "net", "check"), within=60)
        assert checked.stderr.count("all work") == 2, checked
