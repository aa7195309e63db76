"""What does one more service or container cost the host's network, beside hundreds of others?

In this process, in network namespaces of its own: the reconciler alone, without managers and
containers. The peer is the same beside a tenth of them, so that "ratio" tells how the cost grows: 1
is a change that costs only itself. The processor's time includes the kernel's share and hardly
depends on what else the machine does; the seconds include what the kernel waits for.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import trio

from overlay.reconciler import NOTICE_SECONDS
from overlay.topology import (
    Attachment,
    Endpoint,
    GatewayPort,
    Ingress,
    Network,
    NetworkId,
    Protocol,
    PublishedPort,
    Sandbox,
    SandboxId,
    Topology,
    Underlay,
    VirtualIp,
)
from scripts.benchmarks.report import OURS, Report
from tests.overlay.lab import Host, ingress_gateway, laboratory, mac_of, reconciling, run_in

SERVICES = (200, 400)
CONTAINERS = (500,)
ENDPOINTS = (1000,)
#: Hosts that those endpoints are on.
OTHER_HOSTS = 50
INGRESS = Network(
    id=NetworkId("ingress"), name="ingress", vni=4096, subnet=IPv4Network("10.0.0.0/16")
)
GATEWAY = IPv4Network("172.30.0.0/16")
PORT_MIN = 20_000
#: Place of the first address: the hosts have the 200 before it.
FIRST = 300


async def measure(report: Report, side: str, *, quick: bool) -> None:
    for kind, topology_of, sizes in (
        ("service", with_services, SERVICES),
        ("container", with_containers, CONTAINERS),
        ("remote endpoint", with_endpoints, ENDPOINTS),
    ):
        for size in sizes[:1] if quick else sizes:
            with tempfile.TemporaryDirectory() as folder, laboratory(Path(folder), hosts=1) as lab:
                await _beside(report, side, lab.hosts[0], kind, topology_of, size)


async def _beside(
    report: Report,
    side: str,
    host: Host,
    kind: str,
    topology_of: Callable[[Host, int], Topology],
    size: int,
) -> None:
    number = size if side == OURS else size // 10

    async def take(what: str, work: Awaitable[object]) -> None:
        spent, started = time.process_time(), time.monotonic()
        await work
        report.add(side, f"{what}, processor", "s", time.process_time() - spent)
        report.add(side, what, "s", time.monotonic() - started)

    converge = host.reconciler.converge
    async with reconciling(host):
        await take(f"{size} {kind}s at once", converge(topology_of(host, number)))
        await take(f"one more {kind} beside {size}", converge(topology_of(host, number + 1)))
        await take(f"one {kind} less beside {size}", converge(topology_of(host, number)))
        await take(f"a look at all {size} {kind}s", host.reconciler.heal())
        await trio.sleep(2 * NOTICE_SECONDS)  # for it to rest after our own changes
        await take(f"back after a firewall's flush, beside {size} {kind}s", _healed(host))
        await take(f"{size} {kind}s removed", converge(topology_of(host, 0)))


async def _healed(host: Host) -> None:
    run_in(host.namespace, "nft", "flush", "ruleset")
    while not run_in(host.namespace, "nft", "list", "tables"):  # noqa: ASYNC110
        await trio.sleep(0.02)


def with_containers(host: Host, number: int) -> Topology:
    """Return what *host* is told while *number* containers were run there by hand."""
    return Topology(
        underlay=Underlay(address=host.address),
        gateway=GATEWAY,
        sandboxes=tuple(_sandbox(place) for place in range(FIRST, FIRST + number)),
    )


def with_services(host: Host, number: int) -> Topology:
    """Return what *host* is told of *number* services, each with a published port and one task."""
    topology = with_containers(host, number)
    addresses = [IPv4Address("10.0.0.0") + place for place in range(FIRST, FIRST + number)]
    return replace(
        topology,
        networks=(INGRESS,),
        endpoints=tuple(
            Endpoint(network=INGRESS.id, address=a, mac=mac_of(a), vtep=host.address)
            for a in addresses
        ),
        sandboxes=tuple(
            replace(
                sandbox,
                attachments=(
                    Attachment(network=INGRESS.id, address=a, mac=mac_of(a), interface="eth0"),
                ),
            )
            for sandbox, a in zip(topology.sandboxes, addresses, strict=True)
        ),
        virtual_ips=tuple(
            VirtualIp(network=INGRESS.id, address=a + 10_000, backends=(a,)) for a in addresses
        ),
        published_ports=tuple(
            PublishedPort(
                protocol=Protocol.TCP, port=PORT_MIN + place, target_port=80, backends=(a,)
            )
            for place, a in enumerate(addresses)
        ),
        ingress=Ingress(network=INGRESS.id, gateways=(ingress_gateway(host),)),
    )


def with_endpoints(host: Host, number: int) -> Topology:
    """Return what *host* is told of one task of its own, and *number* on other hosts."""
    topology = with_services(host, 1)
    addresses = [IPv4Address("10.0.0.0") + FIRST + 1 + place for place in range(number)]
    remote = (
        Endpoint(
            network=INGRESS.id, address=a, mac=mac_of(a), vtep=host.address + 1 + n % OTHER_HOSTS
        )
        for n, a in enumerate(addresses)
    )
    return replace(topology, endpoints=(*topology.endpoints, *remote))


def _sandbox(place: int) -> Sandbox:
    address = GATEWAY[place]
    assert isinstance(address, IPv4Address)
    return Sandbox(
        id=SandboxId(f"task{place}"),
        gateway=GatewayPort(address=address, mac=mac_of(address, "06")),
    )
