"""Ranges and several subnets of IPv6 by ipvlan. `scripts/vm` has a kernel for it."""

from __future__ import annotations

from functools import partial

import pytest

from tests.engine.box import box
from tests.engine.test_routing import CLIENT_6, HOST_6, on_a_lan_with_ipv6
from tests.lab import eventually
from tests.overlay.test_lan import needs

pytestmark = [pytest.mark.level5, needs("ipvlan")]

POOLS = (
    *("--subnet", "198.51.100.0/24", "--ipv6"),
    *("--subnet", "fd00:5::/64", "--ip-range", "fd00:5::9/128"),
    *("--subnet", "fd00:6::/80", "--ip-range", "fd00:6::120/124", "--gateway", "fd00:6::fe"),
    *("--aux-address", "printer=fd00:6::120"),
)
#: The address that each container gets, its subnet, and the router there.
MEMBERS = {
    "one": ("fd00:5::9", "fd00:5::/64", "fd00:5::1"),
    "two": ("fd00:6::121", "fd00:6::/80", "fd00:6::fe"),
}


@pytest.mark.parametrize(
    ("scope", "mode"),
    [("local", "l2"), ("local", "l3"), ("local", "l3s"), ("swarm", "l2"), ("swarm", "l3")],
)
async def test_containers_fill_the_ranges_in_turn_and_are_reached(scope: str, mode: str) -> None:
    async with box() as b:
        await on_a_lan_with_ipv6(b)
        options = ["-d", "ipvlan", "-o", "parent=eth0", "-o", f"ipvlan_mode={mode}"]
        if scope == "swarm":
            await b.swarmlet("init", "--advertise-addr", b.host.address)
            options += "--scope", "swarm", "--attachable"
        await b.swarmlet("network", "create", *options, *POOLS, "lan")
        await b.lab.client("sysctl", "net.ipv6.conf.all.forwarding=1")
        for name, (address, subnet, router) in MEMBERS.items():
            length = subnet.partition("/")[2]
            if mode == "l2":
                await b.lab.client(
                    "ip", "address", "add", f"{router}/{length}", "dev", "br0", "nodad"
                )
            else:
                await b.lab.client("ip", "route", "add", subnet, "via", HOST_6)
            await b.swarmlet(
                "run", "-d", "--name", name, "--network", "lan", "busybox", "httpd", "-f"
            )
            shown = (await b.inspect(name))["NetworkSettings"]["Networks"]["lan"]
            assert (shown["GlobalIPv6Address"], shown["GlobalIPv6PrefixLen"]) == (
                address,
                int(length),
            )
            fetch = partial(b.lab.client, "curl", "-gs", "-m", "5", f"[{address}]", check=False)
            await eventually(fetch, until=lambda done: "404" in done.stdout)
            said = await b.out("exec", name, "sh", "-c", f"ping -c 1 {CLIENT_6} && ip -6 route")
            assert (f"default via {router} " if mode == "l2" else "default dev eth0 ") in said
        assert MEMBERS["two"][0] in await b.out("exec", "one", "ping", "-6", "-c", "1", "two")
