"""With IPv6 on the ingress network, tasks see the addresses of their clients of IPv6."""

from __future__ import annotations

from functools import partial

import pytest

from tests.e2e.cluster import WAITS_FOR_NODE, Swarm, swarm
from tests.e2e.netmodel import ipv6_of
from tests.e2e.test_sequences import GIVE_IPV6
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

CLIENT = ipv6_of("h99")
SUBNET = "fd01::/64"


def server(at: str = "80") -> tuple[str, ...]:
    """It tells each client who that is."""
    page = "mkdir -p /w/cgi-bin; cd /w; printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' >cgi-bin/me"
    return "sh", "-c", f"{page}; chmod +x cgi-bin/me; exec httpd -f -p {at}"


async def give_lan_ipv6(s: Swarm) -> None:
    for host in s.hosts:
        await host.run("sh", "-ec", GIVE_IPV6.format(link="eth0", address=ipv6_of(host.name)))
    await s.lab.client("sh", "-ec", GIVE_IPV6.format(link="br0", address=CLIENT))


async def give_ipv6(s: Swarm, *options: str) -> None:
    await give_lan_ipv6(s)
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


async def _a_firewall_of_any_kind_is_found_by_trying(s: Swarm, host: Host) -> None:
    shut = "chain last { type filter hook forward priority 0; meta nfproto ipv6 reject; };"
    await host.run("nft", f"table inet own {{ {shut} }}")
    done = await s.first.run("swarmlet", "net", "check", "--format={{.From}} {{.To}}", check=False)
    assert (done.code, done.stdout) == (1, f"h1 {host.name} [{ipv6_of(host.name)}]:8080\n")
    await host.run("nft", "delete table inet own")


async def _flushed_local_routes_come_back(s: Swarm, host: Host) -> None:
    routes = partial(host.run, "ip", "-6", "route")
    await routes("flush", "table", "local", "dev", "swl-ingress")
    await eventually(
        partial(routes, "show", "table", "local", "dev", "swl-ingress"),
        until=lambda said: "local fd01::" in said.stdout and "ff00::/8" in said.stdout,
    )
    assert await eventually(partial(seen, s, host, 8080)) == CLIENT


async def test_no_subnet_of_ipv6_is_given_twice() -> None:
    async with swarm(1, 1, image=False) as s:
        create = partial(s.first.run, "swarmlet", "network", "create", "--ipv6", check=False)
        await s.first.run("sh", "-ec", GIVE_IPV6.format(link="eth0", address=ipv6_of("h1")))
        await create("-d", "overlay", "--subnet=fd02::/64", "shop")
        await create("-d", "bridge", "--subnet=fd01::/80", "early")
        for subnet, why in (
            ("fd02::/48", "network shop"),
            ("fd77::/80", "h1 has fd77::/64 (eth0)"),
            (SUBNET, "h1 has fd01::/80 (a bridge network)"),
        ):
            done = await create("-d", "overlay", "--ingress", f"--subnet={subnet}", "ingress")
            assert why in done.stderr
        await s.first.run("swarmlet", "network", "rm", "early")
        await create("-d", "overlay", "--ingress", f"--subnet={SUBNET}", "ingress", check=True)
        # A host that joins can still bring such a bridge.
        h2 = s.hosts[1]
        await h2.run("swarmlet", "leave")
        await h2.run(
            "swarmlet", "network", "create", "-d", "bridge", "--ipv6", "--subnet=fd01::/80", "early"
        )
        await s.join(h2, "worker")
        await eventually(
            partial(h2.run, "swarmlet", "network", "inspect", "early"),
            until=lambda said: f"{SUBNET} (network ingress)" in said.stdout + said.stderr,
        )
        done = await create("-d", "bridge", "--subnet=fd01::1:0:0:0/80", "late")
        assert "ingress" in done.stderr


async def test_a_host_keeps_its_lan_when_the_ingress_network_has_those_addresses() -> None:
    async with swarm(1, 0) as s:
        await give_ipv6(s, f"--subnet={SUBNET}")
        await s.first.run("ip", "address", "add", "fd01::ffff/64", "dev", "eth0", "nodad")
        await s.create("web", "-p", "8080:80", "--detach", command=server())
        assert "." in await eventually(partial(seen, s, s.first, 8080))
        assert "swl-ingress" not in (await s.first.run("ip", "-6", "route")).stdout
        said = await checked(s.first)
        assert f"overlaps this host's {SUBNET} (eth0)" in said
        assert "all work" in said
        await eventually(
            partial(s.first.run, "swarmlet", "network", "inspect", "ingress"),
            until=lambda shown: f"h1 has {SUBNET} (eth0)" in shown.stdout + shown.stderr,
        )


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
        said = (await h1.run("swarmlet", "net", "check")).stderr
        await _a_firewall_of_any_kind_is_found_by_trying(s, h2)
        assert "h2 to h1 over IPv6: 3 paths tested, all work" in said
        await _flushed_local_routes_come_back(s, h2)
        await _what_is_in_the_way_is_named(s, h2)
        for host in h2, h1:
            await host.stop_daemon()
        assert await eventually(partial(seen, s, h2, 8080)) == CLIENT
        await h2.start_daemon()  # with no manager to tell it
        await eventually(partial(seen, s, h2, 8081))
        assert await eventually(partial(seen, s, h2, 8080)) == CLIENT
