"""With IPv6 on the ingress network, tasks see the addresses of their clients of IPv6."""

from __future__ import annotations

from functools import partial

import pytest

from tests.lab import Host, eventually
from tests.swarm.cluster import WAITS_FOR_NODE, Swarm, swarm
from tests.swarm.netmodel import ipv6_of
from tests.swarm.test_sequences import GIVE_IPV6

pytestmark = pytest.mark.level5

CLIENT = ipv6_of("h99")
SUBNET = "fd01::/64"


def server(at: str = "80") -> tuple[str, ...]:
    """It tells each client who that is."""
    page = "mkdir -p /w/cgi-bin; cd /w; printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' >cgi-bin/me"
    return "sh", "-c", f"{page}; chmod +x cgi-bin/me; exec httpd -f -p {at}"


async def give_ipv6(s: Swarm, *options: str) -> None:
    for host in s.hosts:
        await host.run("sh", "-ec", GIVE_IPV6.format(link="eth0", address=ipv6_of(host.name)))
    await s.lab.client("sh", "-ec", GIVE_IPV6.format(link="br0", address=CLIENT))
    await s.first.run("swarmlet", "network", "rm", "ingress")
    await s.first.run(
        "swarmlet", "network", "create", "-d", "overlay", "--ingress", "--ipv6", *options, "ingress"
    )


async def seen(s: Swarm, host: Host, port: int) -> str:
    url = f"http://[{ipv6_of(host.name)}]:{port}/cgi-bin/me"
    return (await s.lab.client("curl", "-gs", "-m", "3", url, check=False)).stdout.strip("[]\n")


async def checked(host: Host) -> str:
    done = await host.run("swarmlet", "net", "check", check=False)
    return done.stdout + done.stderr


async def _what_is_in_the_way_is_named(s: Swarm, host: Host) -> None:
    await host.run("ip", "-6", "rule", "add", "to", SUBNET, "prohibit")
    said = await checked(host)
    assert f"`ip -6 rule add to {SUBNET} lookup main`" in said
    assert "one does not work" in said
    await host.run("ip", "-6", "rule", "del", "to", SUBNET, "prohibit")

    shut = "chain FORWARD { type filter hook forward priority 0; policy drop; };"
    await host.run("nft", f"table ip6 filter {{ {shut} }}")
    assert "ip6 filter FORWARD drops by default" in await checked(host)
    await host.run("nft", "add rule ip6 filter FORWARD ct status dnat accept")
    assert "IPv6" not in await checked(host)
    assert await eventually(partial(seen, s, host, 8080)) == CLIENT


async def test_a_host_keeps_its_lan_when_the_ingress_network_has_those_addresses() -> None:
    async with swarm(1, 0) as s:
        await give_ipv6(s, "--subnet=fd77::/64")
        await s.create("web", "-p", "8080:80", "--detach", command=server())
        assert "." in await eventually(partial(seen, s, s.first, 8080))
        assert "swl-ingress" not in (await s.first.run("ip", "-6", "route")).stdout
        said = await checked(s.first)
        assert "overlaps this host's fd77::/64 (eth0)" in said
        assert "all work" in said


async def test_a_server_of_ipv6_sees_its_clients_and_others_still_answer() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        await give_ipv6(s, f"--subnet={SUBNET}")
        there = "--constraint", "node.hostname==h1", "--detach", *WAITS_FOR_NODE
        off = "--sysctl", "net.ipv6.conf.all.disable_ipv6=1"
        await s.create("four", "-p", "8081:80", *there, command=server("0.0.0.0:80"))
        await s.create("off", "-p", "8082:80", *there, *off, command=server())
        await s.create("web", "-p", "8080:80", *there, command=server())
        for host in s.hosts:
            assert await eventually(partial(seen, s, host, 8080)) == CLIENT, "from the first on"
            for port in 8081, 8082:
                assert "." in await eventually(partial(seen, s, host, port))
        await h1.run("swarmlet", "net", "check")
        await _what_is_in_the_way_is_named(s, h2)
        for host in h2, h1:
            await host.stop_daemon()
        assert await eventually(partial(seen, s, h2, 8080)) == CLIENT
        await h2.start_daemon()  # with no manager to tell it
        await eventually(partial(seen, s, h2, 8081))
        assert await eventually(partial(seen, s, h2, 8080)) == CLIENT
