"""Containers that are reached at their own addresses, and those that set their own routes."""

from __future__ import annotations

import json
from functools import partial

import pytest
import trio

from tests.engine.box import Box, box
from tests.engine.test_networks import SERVE
from tests.lab import eventually

pytestmark = pytest.mark.level5

OPTION = "com.docker.network.bridge."
SUBNET, SUBNET_6 = "192.0.2.0/24", "fd00:20::/64"
OWN, OWN_6 = "192.0.2.9", "fd00:20::9"
HOST_6, CLIENT_6 = "fd00:99::1", "fd00:99::2"
#: Serves at port 81 as well, which is never published.
TWO_PORTS = ("sh", "-c", "httpd -p 81 -h /etc; exec httpd -f -h /etc")


async def on_a_lan_with_ipv6(b: Box) -> str:
    """Give the host and the client addresses of IPv6; return the host's interface."""
    cards = []
    for run, other, own in (
        (b.lab.client, b.host.address, CLIENT_6),
        (b.host.run, b.lab.client_address, HOST_6),
    ):
        cards.append(json.loads((await run("ip", "-j", "route", "get", other)).stdout)[0]["dev"])
        await run("sysctl", "-w", f"net.ipv6.conf.{cards[-1]}.disable_ipv6=0")
        await run("ip", "address", "add", f"{own}/64", "dev", cards[-1], "nodad")
    return str(cards[-1])


async def _answers(b: Box, *places: str) -> list[str]:
    """Those of *places* at which the client gets a page."""
    script = (
        'for p; do (curl -gsf -m 2 -o /dev/null "http://$p/hostname" && echo "$p") & done; wait'
    )
    said = (await b.lab.client("sh", "-c", script, "sh", *places)).stdout.split()
    return [place for place in places if place in said]


async def create(b: Box, *options: str) -> None:
    words = [word for option in options for word in ("-o", OPTION + option)]
    subnets = "--ipv6", "--subnet", SUBNET, "--subnet", SUBNET_6
    await b.docker("network", "create", *subnets, *words, "plant")


async def test_gateway_modes_say_what_a_route_leads_to() -> None:
    async with box() as b:
        card = await on_a_lan_with_ipv6(b)
        await b.lab.client("ip", "route", "add", SUBNET, "via", b.host.address)
        await b.lab.client("ip", "route", "add", SUBNET_6, "via", HOST_6)
        nat, nat_6 = f"{b.host.address}:8080", f"[{HOST_6}]:8080"
        own, own_6, more, more_6 = (f"{a}:{port}" for port in (80, 81) for a in (OWN, f"[{OWN_6}]"))
        places = nat, nat_6, own, own_6, more, more_6
        for options, reached, shown in (
            ((), [nat, nat_6], "0.0.0.0:8080"),
            (("gateway_mode_ipv4=routed",), [nat_6, own], "[::]:8080 0.0.0.0:"),
            (("gateway_mode_ipv6=routed",), [nat, own_6], "0.0.0.0:8080 [::]:"),
            (("gateway_mode_ipv4=nat-unprotected",), [nat, nat_6, own, more], "0.0.0.0:8080"),
            ((f"trusted_host_interfaces=wg9:{card}",), [nat, nat_6, own, own_6], "0.0.0.0:8080"),
            (("trusted_host_interfaces=wg9",), [nat, nat_6], "0.0.0.0:8080"),
        ):
            await create(b, *options)
            place = "--network", "plant", "--ip", OWN, "--ip6", OWN_6, "-p", "8080:80"
            await b.docker("run", "-d", "--name", "web", *place, "busybox", *TWO_PORTS)
            await eventually(partial(_answers, b, *reached), until=reached.__eq__)
            assert await _answers(b, *(p for p in places if p not in reached)) == [], options
            assert sorted((await b.out("port", "web", "80")).split()) == sorted(shown.split())
            exposed = (await b.host.run("swarmlet", "net", "exposed")).stdout
            assert ("network plant: for clients with a route" in exposed) == bool(options)
            await b.docker("rm", "-f", "web")
            await b.docker("network", "rm", "plant")


async def test_routed_containers_go_out_as_themselves_and_need_no_port_of_the_host() -> None:
    async with box() as b:
        await on_a_lan_with_ipv6(b)
        await create(b, "gateway_mode_ipv4=routed", "gateway_mode_ipv6=routed")
        for name in ("one", "two"):
            place = "--network", "plant", "-p", "8080:80"
            await b.docker("run", "-d", "--name", name, *place, "busybox", *SERVE)
        ping = "exec", "one", "ping", "-c", "1", "-W"
        for client, subnet, host in (
            (b.lab.client_address, SUBNET, b.host.address),
            (CLIENT_6, SUBNET_6, HOST_6),
        ):
            await b.refused(*ping, "1", client)
            await b.lab.client("ip", "route", "add", subnet, "via", host)
            await b.docker(*ping, "30", client)


async def test_internal_networks_have_no_way_in_or_out_until_another_one_is_joined() -> None:
    async with box() as b:
        await b.docker(
            "network", "create", "--internal", "-o", f"{OPTION}gateway_mode_ipv4=isolated", "cell"
        )
        await b.docker(
            "run", "-d", "--name", "web", "--network", "cell", "-p", "8080:80", "busybox", *SERVE
        )
        assert await b.out("port", "web") == ""
        ping = "exec", "web", "ping", "-c", "1", "-W", "30", b.lab.client_address
        assert "Network is unreachable" in await b.refused(*ping)
        await b.docker("network", "connect", "bridge", "web")
        await b.docker(*ping)
        assert await b.out("port", "web") == "80/tcp -> 0.0.0.0:8080"
        await eventually(lambda: _answers(b, f"{b.host.address}:8080"), until=bool)
        await b.docker("network", "disconnect", "bridge", "web")
        assert "Network is unreachable" in await b.refused(*ping)
        await b.docker("network", "disconnect", "cell", "web")
        assert await b.out("port", "web") == await b.out("ps", "--format", "{{.Ports}}") == ""
        subnets = "--ipv6", "--subnet", SUBNET, "--subnet", SUBNET_6
        await b.docker("network", "create", "--internal", *subnets, "plain")
        await b.docker("network", "connect", "--ip", OWN, "--ip6", OWN_6, "plain", "web")
        assert "Network is unreachable" in await b.refused(*ping)
        await _see_the_host_alone_reach(b)
        await b.docker("rm", "-f", "web")
        await eventually(
            partial(b.host.run, "ip", "link"), until=lambda done: "swl-n" not in done.stdout
        )
        assert "not converged" not in b.host.log.read_text()


async def _see_the_host_alone_reach(b: Box) -> None:
    """`web` is on the internal network `plain`. Routes by the host help nobody in or out."""
    gateway, gateway_6 = "192.0.2.1", "fd00:20::1"
    for own, host in ((OWN, gateway), (f"[{OWN_6}]", gateway_6)):
        await b.host.run("curl", "-gsf", "-m", "30", f"http://{own}/hostname")
        await b.docker("exec", "web", "ping", "-c", "1", "-W", "30", host)
    assert "default" not in await b.out("exec", "web", "sh", "-c", "ip route; ip -6 route")

    await on_a_lan_with_ipv6(b)
    await b.lab.client("ip", "route", "add", SUBNET, "via", b.host.address)
    await b.lab.client("ip", "route", "add", SUBNET_6, "via", HOST_6)
    await b.docker("network", "create", "--ipv6", "open")  # now the host forwards IPv6, too
    await b.docker(
        "run", "-d", "--name", "other", "--network", "open", "-p", "81:80", "busybox", *SERVE
    )
    for host in (gateway, f"[{gateway_6}]"):
        await eventually(partial(b.host.run, "curl", "-gsf", f"http://{host}:81/hostname"))
    script = f"""
        ip route add default via {gateway} && ip -6 route add default via {gateway_6} || exit
        for to in {b.lab.client_address} {CLIENT_6} {b.host.address} {HOST_6}; do
            ping -c 1 -W 2 $to > /dev/null && echo $to &
        done
        for to in {gateway} [{gateway_6}]; do timeout 2 wget -qO- http://$to:81/hostname & done
        wait
    """
    within = "--network", "container:web", "--cap-add", "NET_ADMIN"
    assert await b.out("run", "--rm", *within, "busybox", "sh", "-c", script) == ""
    assert await _answers(b, OWN, f"[{OWN_6}]") == []


async def test_a_container_may_route_by_either_gateway() -> None:
    """The scripts of VPN clients take the one of the default route, or that of the network."""
    async with box() as b:
        await on_a_lan_with_ipv6(b)
        await create(b)
        await b.docker(
            "run", "-d", "--name", "plain", "--network", "plant", "-p", "8080:80", "busybox", *SERVE
        )
        client = b.lab.client_address
        for script, address in (
            (f"set -- $(ip route | grep default); ip route add {client} via $3", client),
            ("ip route del default; ip route add default via 192.0.2.1", client),
            ("ip route replace default via 192.0.2.1 dev eth0", client),
            ("ip -6 route del default; ip -6 route add default via fd00:20::1 dev eth0", CLIENT_6),
        ):
            vpn = "run", "--rm", "--network", "plant", "--cap-add", "NET_ADMIN", "busybox"
            await b.docker(
                *vpn, "sh", "-ec", f"{script}; ping -c 1 -W 30 {address}; ping -c 1 plain"
            )
        # The host still finds the others by their own way out.
        await b.docker(
            "run", "-d", "--network", "plant", "--cap-add", "NET_ADMIN", "busybox", *SERVE
        )
        await b.host.run("ip", "neighbour", "flush", "dev", "swl-gw")
        await eventually(lambda: _answers(b, f"{b.host.address}:8080"), until=bool)


async def test_containers_that_restart_together_lose_the_routes_of_their_last_run() -> None:
    """One pass of the network may see both the end of one and its next start."""
    script = "ip route | grep -c default; ip route del default; echo done; exec sleep 1000"
    names = [f"c{number}" for number in range(6)]
    async with box() as b:

        async def restart(name: str) -> None:
            run = "run", "-d", "--name", name, "--cap-add", "NET_ADMIN", "busybox"
            await b.docker(*run, "sh", "-c", script)
            for runs in range(1, 5):
                if runs > 1:
                    await b.docker("restart", "-t", "0", name)
                while (log := await b.out("logs", name)).count("done") < runs:  # noqa: ASYNC110
                    await trio.sleep(0.05)
                assert log.split() == ["1", "done"] * runs

        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                for name in names:
                    nursery.start_soon(restart, name)


async def test_a_restart_policy_gives_new_routes_and_the_same_address() -> None:
    script = "ip route del default && hostname -i; until [ -e /l/go ]; do sleep 0.05; done; exit 1"
    async with box() as b:
        await b.docker("run", "-d", "--name", "lower", "busybox", "sleep", "1000")
        options = "--name", "vpn", "--cap-add", "NET_ADMIN", "--restart", "on-failure:2"
        await b.docker("run", "-dv", f"{b.lab.folder}:/l", *options, "busybox", "sh", "-c", script)
        await b.docker("rm", "-f", "lower")  # its address would be the next to be given
        (b.lab.folder / "go").touch()
        await b.wait_state("vpn", "exited")
        first, *later = (await b.out("logs", "vpn")).splitlines()
        assert later == [first, first]
