"""Networks of one host alone: a bridge without VXLAN. Level 4, and a look at the resources."""

from __future__ import annotations

import socket
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import Path

import pytest
import trio

from overlay.desired import desired, overlay_mtu_bytes
from overlay.naming import LINK_LOCAL_NAMESPACE, Naming, overlay_namespace
from overlay.netns import run_in_netns
from overlay.resources import Ruleset, Vxlan
from overlay.topology import (
    Attachment,
    GatewayPort,
    HostPort,
    Listener,
    Network,
    NetworkId,
    Protocol,
    Redirect,
    Sandbox,
    SandboxId,
    Topology,
    Underlay,
)
from tests.overlay.lab import (
    OUTSIDE,
    TIMEOUT,
    UNDERLAY,
    Lab,
    answering,
    ask_tcp,
    ask_udp,
    laboratory,
    mac_of,
    reconciling,
    run_in,
    settle,
    socket_in,
)

UDP, DATAGRAMS = Protocol.UDP, socket.SOCK_DGRAM
YARD = Network(id=NetworkId("yard"), name="yard", vni=0, subnet=IPv4Network("172.20.0.0/16"))
SHED = Network(id=NetworkId("shed"), name="shed", vni=0, subnet=IPv4Network("172.21.0.0/16"))


def box(name: str, network: Network, number: int) -> Sandbox:
    address = IPv4Address(network.subnet[number])
    attachment = Attachment(network=network.id, address=address, mac=mac_of(address))
    return Sandbox(id=SandboxId(name), attachments=(attachment,))


def topology(lab: Lab | None, host: int, *sandboxes: Sandbox) -> Topology:
    """That of a host of *lab*, or of none."""
    return Topology(
        underlay=Underlay(address=lab.hosts[host].address if lab else UNDERLAY[1]),
        gateway=IPv4Network("172.31.192.0/20"),
        networks=(YARD, SHED),
        sandboxes=sandboxes,
    )


def test_two_local_networks_need_no_vni_and_make_no_device() -> None:
    asked = Topology(
        underlay=Underlay(address=IPv4Network("10.66.0.0/24")[1]),
        gateway=IPv4Network("172.31.192.0/20"),
        networks=(YARD, SHED),
    )
    resources = desired(asked, Naming("swl"), 1500)
    assert not [r for r in resources if isinstance(r, Vxlan)]
    guards = [
        rule
        for r in resources
        if isinstance(r, Ruleset)
        for chain in r.chains
        for rule in chain.rules
        if "@th" in rule
    ]
    assert guards == []
    assert overlay_mtu_bytes(1500, YARD) == 1500


def test_a_narrow_underlay_does_not_take_ipv6_from_a_network() -> None:
    overlay = replace(YARD, vni=4097)
    assert overlay_mtu_bytes(1280, overlay) == 1230
    assert overlay_mtu_bytes(1280, replace(overlay, subnet_ipv6=IPv6Network("fd00::/64"))) == 1280


@pytest.mark.level4
async def test_boxes_of_one_host_reach_each_other_and_nobody_elsewhere(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        here, there = lab.hosts
        async with reconciling(here, there):
            boxes = (box("a", YARD, 11), box("b", YARD, 12), box("c", SHED, 13))
            await here.reconciler.converge(topology(lab, 0, *boxes))
            await there.reconciler.converge(topology(lab, 1, box("d", YARD, 14)))
            async with answering(here.sandbox("b"), "b", 80):
                answer = await ask_tcp(here.sandbox("a"), YARD.subnet[12], 80)
                assert answer == "b 172.20.0.11"
                for path in (there.sandbox("d"), here.sandbox("c")):
                    with pytest.raises(OSError, match=r"No route to host|unreachable"):
                        await ask_tcp(path, YARD.subnet[12], 80)
            bridge = here.run_dir / "netns" / overlay_namespace(YARD.id)
            assert "vxlan" not in run_in(bridge, "ip", "-d", "link")


HOME = replace(YARD, host_address=YARD.subnet[1], multicast=True)


def at_home(lab: Lab, *names: str) -> Topology:
    """Boxes with a way out, numbered from 11; ports 8080 of the host lead to the first."""
    boxes = []
    for number, name in enumerate(names, 11):
        out = IPv4Address(f"172.31.192.{number}")
        boxes.append(
            replace(box(name, HOME, number), gateway=GatewayPort(address=out, mac=mac_of(out)))
        )
    ports = tuple(
        HostPort(protocol=protocol, port=8080, sandbox=boxes[0].id, target_port=80)
        for protocol in (Protocol.TCP, Protocol.UDP)
    )
    return replace(topology(lab, 0, *boxes), networks=(HOME,), host_ports=ports)


@pytest.mark.level4
async def test_a_box_is_known_outside_by_its_address_on_its_network(tmp_path: Path) -> None:
    """Cassandra and Erlang listen there alone, and Consul tells others what its route has."""
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            await host.reconciler.converge(at_home(lab, "a", "b"))
            a, b = host.sandbox("a"), host.sandbox("b")
            async with answering(a, "a", 80), answering(host.namespace, "host", 90):
                assert "src 172.20.0.11" in run_in(a, "ip", "route", "get", "192.0.2.1")
                for address in (host.address, HOME.host_address):
                    assert await ask_tcp(b, address, 90) == "host 172.20.0.12"
                for ask in (ask_tcp, ask_udp):
                    assert await ask(lab.client, OUTSIDE[1], 8080) == f"a {OUTSIDE[100]}"
                    for client in (a, b, host.namespace):
                        assert (await ask(client, host.address, 8080)).startswith("a ")
                    assert (await ask(host.namespace, "127.0.0.1", 8080)).startswith("a ")
                    assert (await ask(host.namespace, HOME.subnet[11], 80)).startswith("a ")
            with socket_in(a, socket.SOCK_STREAM) as alone:
                alone.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                alone.bind((str(HOME.subnet[11]), 80))
                alone.listen()
                with socket_in(lab.client, socket.SOCK_STREAM) as client_socket:
                    assert client_socket.connect_ex((str(OUTSIDE[1]), 8080)) == 0
            assert await host.reconciler.heal() == 0


@pytest.mark.level4
async def test_link_local_addresses_are_for_those_that_meet(tmp_path: Path) -> None:
    own = IPv4Network("169.254.10.0/24")

    def on_bridge(name: str, number: int, *, meets: bool = True) -> Sandbox:
        out = IPv4Address(f"172.31.192.{number}")
        port = GatewayPort(address=out, mac=mac_of(out), meets=meets, link_local=(own[number],))
        return Sandbox(id=SandboxId(name), gateway=port)

    a, b, apart = on_bridge("a", 11), on_bridge("b", 12), on_bridge("apart", 13, meets=False)
    with laboratory(tmp_path, hosts=2) as lab:
        for number, host in enumerate(lab.hosts):  # with shortcuts and without
            async with reconciling(host):
                for boxes in ((apart,), (apart, a), (apart, a, b)):
                    await host.reconciler.converge(topology(lab, number, *boxes))
                async with answering(host.sandbox("a"), "a", 80):
                    assert await ask_tcp(host.sandbox("b"), own[11], 80) == f"a {own[12]}"
                    for client in (host.sandbox("b"), host.namespace):
                        assert (await ask_tcp(client, "172.31.192.11", 80)).startswith("a ")
                    with pytest.raises((trio.TooSlowError, OSError)):
                        await ask_tcp(host.sandbox("apart"), own[11], 80, seconds=0.3)
                assert await host.reconciler.heal() == 0
                await host.reconciler.converge(topology(lab, number, apart))
                assert not host.sandbox(LINK_LOCAL_NAMESPACE).exists()


@pytest.mark.level4
async def test_datagrams_follow_a_port_to_the_box_that_has_it_next(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        first = at_home(lab, "a", "b")
        ports = tuple(replace(port, sandbox=SandboxId("b")) for port in first.host_ports)
        sender = trio.socket.from_stdlib_socket(socket_in(lab.client, socket.SOCK_DGRAM))
        async with reconciling(host):
            with sender, trio.fail_after(TIMEOUT):
                for name, wanted in (("a", first), ("b", replace(first, host_ports=ports))):
                    await host.reconciler.converge(wanted)
                    async with answering(host.sandbox(name), name, 80):
                        await sender.sendto(b"?", (str(OUTSIDE[1]), 8080))
                        assert (await sender.recv(100)).startswith(name.encode())


@pytest.mark.level4
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("name", "port", "target"), [("b", 8081, 80), ("a", 8080, 81)])
async def test_datagrams_to_a_closed_port_do_not_reach_who_has_the_address_next(
    tmp_path: Path, name: str, port: int, target: int, restarts: bool
) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        other = HostPort(protocol=UDP, port=port, sandbox=SandboxId(name), target_port=target)
        with socket_in(lab.client, DATAGRAMS) as sender, socket_in(lab.client, DATAGRAMS) as later:
            async with reconciling(host):
                await host.reconciler.converge(at_home(lab, "a"))
                sender.sendto(b"for a", (str(OUTSIDE[1]), 8080))
                wanted = replace(at_home(lab, name), host_ports=(other,))
                if not restarts:
                    await host.reconciler.converge(wanted)
            if restarts:
                async with reconciling(host := host.restarted()):
                    await host.reconciler.converge(wanted)
            with socket_in(host.sandbox(name), DATAGRAMS) as server:
                server.bind(("", target))
                server.settimeout(TIMEOUT)
                sender.sendto(b"steady", (str(OUTSIDE[1]), 8080))
                later.sendto(b"new", (str(OUTSIDE[1]), port))
                assert server.recv(9) == (b"steady" if port == 8080 else b"new")


@pytest.mark.level4
@pytest.mark.parametrize("before", ["nobody", "a program", "a box that sent from it"])
async def test_a_steady_sender_arrives_once_its_port_is_published(
    tmp_path: Path, before: str
) -> None:
    """A log sender or a telephone never changes its port, and is never silent for long."""
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        wanted = at_home(lab, "a", "b")
        closed = replace(wanted, host_ports=())
        if before == "a program":
            closed = replace(wanted, listeners=frozenset({Listener(protocol=UDP, port=8080)}))
        sender = trio.socket.from_stdlib_socket(socket_in(lab.client, socket.SOCK_DGRAM))
        async with reconciling(host):
            with sender, trio.fail_after(TIMEOUT):
                await sender.bind(("", 5060))
                await host.reconciler.converge(closed)
                if before == "a box that sent from it":
                    with socket_in(host.sandbox("b"), socket.SOCK_DGRAM) as own:
                        own.bind(("", 8080))
                        own.sendto(b"here", (str(OUTSIDE[100]), 5060))
                    assert (await sender.recvfrom(100))[1][1] == 8080
                await sender.sendto(b"?", (str(OUTSIDE[1]), 8080))
                await host.reconciler.converge(wanted)
                async with answering(host.sandbox("a"), "a", 80):
                    await sender.sendto(b"?", (str(OUTSIDE[1]), 8080))
                    assert (await sender.recv(100)).startswith(b"a ")


def socket_6(namespace: Path) -> socket.socket:
    run_in(namespace, "sysctl", "-qw", "net.ipv6.conf.lo.disable_ipv6=0")
    return run_in_netns(namespace, partial(socket.socket, socket.AF_INET6, DATAGRAMS))


@pytest.mark.level4
async def test_a_client_of_the_host_may_draw_the_port_of_a_stopped_proxy(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        redirect = Redirect(protocol=UDP, port=8080, to=40_000)
        async with reconciling(host):
            await host.reconciler.converge(replace(at_home(lab, "a"), redirects=(redirect,)))
        with socket_6(host.namespace) as client, socket_6(host.namespace) as server:
            client.bind(("::1", redirect.to))
            server.bind(("::1", 53))
            client.settimeout(TIMEOUT)
            with socket_6(host.namespace) as stranger:
                stranger.sendto(b"unasked", client.getsockname())
            client.sendto(b"?", server.getsockname())
            server.sendto(b"answer", client.getsockname())
            assert client.recv(9) == b"answer"


@pytest.mark.level4
async def test_a_steady_sender_of_ipv6_follows_its_port_to_another_socket(tmp_path: Path) -> None:
    """As when the daemon that answers there has been restarted."""
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        sender = socket_6(host.namespace)
        async with reconciling(host):
            with sender:
                for _ in range(2):
                    with socket_6(host.namespace) as receiver:
                        receiver.bind(("::", 0))
                        receiver.settimeout(TIMEOUT)
                        redirect = Redirect(protocol=UDP, port=8080, to=receiver.getsockname()[1])
                        wanted = replace(at_home(lab, "a"), redirects=(redirect,))
                        await host.reconciler.converge(wanted)
                        sender.sendto(b"?", ("::1", 8080))
                        assert receiver.recv(1) == b"?"


@pytest.mark.level4
async def test_a_program_keeps_its_port_at_an_address_of_ipv6(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        wanted = replace(
            at_home(lab, "a"),
            redirects=(Redirect(protocol=UDP, port=8080, to=9),),
            listeners=frozenset({Listener(protocol=UDP, port=8080, address=IPv6Address("::1"))}),
        )
        async with reconciling(host):
            await host.reconciler.converge(wanted)
            with socket_6(host.namespace) as program:
                program.bind(("::1", 8080))
                program.settimeout(TIMEOUT)
                program.sendto(b"?", ("::1", 8080))
                assert program.recv(1) == b"?"


@pytest.mark.level4
async def test_a_port_at_the_loopback_address_is_closed_to_neighbours(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        wanted = at_home(lab, "a")
        private = [replace(p, within=IPv4Network("127.0.0.1")) for p in wanted.host_ports]
        public = [replace(port, port=8081) for port in wanted.host_ports]
        run_in(lab.client, "sysctl", "-qw", "net.ipv4.conf.all.route_localnet=1")
        run_in(lab.client, "ip", "address", "flush", "dev", "lo")
        run_in(lab.client, "ip", "route", "add", "127.0.0.1", "via", str(OUTSIDE[1]))
        async with reconciling(host):
            await host.reconciler.converge(replace(wanted, host_ports=(*private, *public)))
            server = socket_in(host.sandbox("a"), DATAGRAMS)
            with server, socket_in(lab.client, DATAGRAMS) as client:
                server.bind(("", 80))
                server.settimeout(TIMEOUT)
                client.sendto(b"private", ("127.0.0.1", 8080))
                client.sendto(b"public", (str(OUTSIDE[1]), 8081))
                assert server.recv(100) == b"public"


@pytest.mark.level4
@pytest.mark.parametrize("group", ["239.1.2.3", "255.255.255.255"])
async def test_boxes_find_each_other_by_multicast_and_broadcast(tmp_path: Path, group: str) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            await host.reconciler.converge(at_home(lab, "a", "b"))
        settle(*host.namespaces)
        hears, says = (socket_in(host.sandbox(name), socket.SOCK_DGRAM) for name in "ab")
        with hears, says:
            hears.bind(("", 9000))
            hears.settimeout(TIMEOUT)
            member = socket.inet_aton("239.1.2.3") + bytes(4)
            hears.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
            says.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            says.sendto(b"?", (group, 9000))
            assert hears.recvfrom(1)[1][0] == "172.20.0.12"
        run_in(host.sandbox("a"), "ip", "route", "add", "224.0.0.0/4", "dev", "eth0")
