"""Clients of IPv6 by an ingress network that has it. Level 4."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from ipaddress import IPv6Address, IPv6Network
from pathlib import Path

import pytest
import trio
from trio.socket import SocketType

from overlay.desired import desired
from overlay.naming import Naming
from overlay.resources import HOST
from overlay.topology import IPAddress, Protocol, PublishedPort, Redirect, Topology
from tests.lab import eventually
from tests.overlay.lab import (
    INGRESS,
    TIMEOUT,
    Host,
    Lab,
    Task,
    laboratory,
    reconciling,
    run_in,
    settle,
    topology_of,
)
from tests.overlay.shop import place
from tests.overlay.test_dual_stack import (
    GATEWAY,
    KINDS,
    PORT,
    SIX,
    WORLD,
    answering,
    ask,
    socket_in,
)
from tests.overlay.test_portconflicts import talk

pytestmark = pytest.mark.level4

DUAL = replace(INGRESS, subnet_ipv6=SIX)
#: Both are on the first host. The second task has no way out.
WEB, SHUT_IN = TASKS = [Task("web", 0, (DUAL,), 11), Task("shut", 0, (DUAL,), 12)]
ENTRIES = WORLD[1], WORLD[2]
#: Behind a router, whose link to it takes 1,280 bytes.
FAR = IPv6Network("2001:db8:1::/64")
PROTOCOLS = Protocol.TCP, Protocol.UDP


def beside(address: IPAddress, subnet: IPv6Network = SIX) -> IPv6Address:
    return subnet[address.packed[-1]]


def wanted(lab: Lab, host: Host, behind: Task) -> Topology:
    plain, backend = topology_of(lab, host, TASKS), behind.address(DUAL)
    sandboxes = tuple(
        replace(
            s,
            attachments=tuple(replace(a, address_ipv6=beside(a.address)) for a in s.attachments),
            gateway=replace(s.gateway, address_ipv6=beside(s.gateway.address, GATEWAY))
            if s.gateway and s.id == WEB.name
            else None,
        )
        for s in plain.sandboxes
    )
    return replace(
        plain,
        gateway_ipv6=GATEWAY if sandboxes else None,
        sandboxes=sandboxes,
        endpoints=(
            *plain.endpoints,
            *(replace(e, address=beside(e.address)) for e in plain.endpoints),
        ),
        published_ports=tuple(
            PublishedPort(
                protocol=one,
                port=PORT,
                target_port=PORT,
                backends=(backend,),
                backends_ipv6=(beside(backend),),
            )
            for one in PROTOCOLS
        ),
        redirects=tuple(Redirect(protocol=one, port=PORT, to=1) for one in PROTOCOLS),
    )


def give(namespace: Path, link: str, address: IPv6Address, router: IPv6Address | None) -> None:
    conf = "net.ipv6.conf"
    run_in(namespace, "sysctl", f"{conf}.{link}.accept_dad=0", f"{conf}.{link}.disable_ipv6=0")
    run_in(namespace, "ip", "address", "add", f"{address}/64", "dev", link, "nodad")
    if router:
        run_in(namespace, "ip", "route", "add", "default", "via", str(router))


@dataclass
class Mesh:
    lab: Lab
    stack: ExitStack

    async def publish(self, behind: Task) -> None:
        for host in self.lab.hosts:
            await host.reconciler.converge(wanted(self.lab, host, behind))

    async def bound(self, at: Task | Path, kind: socket.SocketKind) -> SocketType:
        """A server in a task, or a client that always has the same port."""
        namespace = place(self.lab, at) if isinstance(at, Task) else at
        made = self.stack.enter_context(socket_in(namespace, kind))
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        await made.bind(("::", PORT if isinstance(at, Task) else 40_000))
        if isinstance(at, Task) and kind == socket.SOCK_STREAM:
            made.listen()
        return made

    async def connect(
        self, server: SocketType, entry: IPv6Address, at: Path | None = None
    ) -> tuple[SocketType, SocketType]:
        client = await self.bound(at or self.lab.client, socket.SOCK_STREAM)
        with trio.fail_after(TIMEOUT):
            await client.connect((str(entry), PORT))
            return client, self.stack.enter_context((await server.accept())[0])


@pytest.fixture
async def mesh(tmp_path: Path) -> AsyncIterator[Mesh]:
    with laboratory(tmp_path, hosts=2) as lab, ExitStack() as stack:
        give(lab.client, "eth0", WORLD[100], None)
        for host, address in zip(lab.hosts, ENTRIES, strict=True):
            give(host.namespace, "eth1", address, WORLD[100])
        async with reconciling(*lab.hosts):
            made = Mesh(lab, stack)
            await made.publish(WEB)
            settle(*(path for host in lab.hosts for path in host.namespaces))
            yield made


async def heard(sock: SocketType, within: float = TIMEOUT) -> tuple[bytes, tuple[str, int]] | None:
    with trio.move_on_after(within):
        data, sender = await sock.recvfrom(9000)
        return data, sender[:2]
    return None


async def test_tasks_see_their_clients_by_every_host(mesh: Mesh) -> None:
    lab = mesh.lab
    for task in TASKS:
        await mesh.publish(task)
        async with answering(place(lab, task)):
            said = {await ask(lab.client, entry, kind) for entry in ENTRIES for kind in KINDS}
        assert said == {str(WORLD[100])}
    assert [await host.reconciler.heal() for host in lab.hosts] == [0, 0]
    with pytest.raises(OSError, match="not permitted"):
        await ask(place(lab, SHUT_IN), WORLD[100], socket.SOCK_DGRAM)
    without = replace(wanted(lab, lab.hosts[1], WEB), has_ipv6=False, redirects=())
    assert not [
        r for r in desired(without, Naming(), 1500) if r.namespace == HOST and "::" in repr(r)
    ]


async def test_a_card_that_is_too_narrow_for_ipv6_carries_it_all_the_same(mesh: Mesh) -> None:
    lab = mesh.lab
    for host in lab.hosts:
        run_in(host.namespace, "ip", "link", "set", "eth0", "mtu", "1200")
        await host.reconciler.heal()
    async with answering(place(lab, WEB)):
        assert {await ask(lab.client, ENTRIES[1], kind) for kind in KINDS} == {str(WORLD[100])}


async def test_one_port_of_a_client_at_two_hosts(mesh: Mesh) -> None:
    server = await mesh.bound(WEB, socket.SOCK_STREAM)
    ports = []
    for _ in range(2):
        for client, served in [await mesh.connect(server, entry) for entry in ENTRIES]:
            await talk(client, served, b"a")
            ports.append(served.getpeername()[1])
            served.close()
            assert await client.recv(10) == b""
            client.close()
        await eventually(lambda: not run_in(mesh.lab.client, "ss", "-Htn"))
    assert ports[:2] == ports[2:]
    client, task = [await mesh.bound(at, socket.SOCK_DGRAM) for at in (mesh.lab.client, WEB)]
    questions = []
    for entry in ENTRIES:
        await client.sendto(b"?", (str(entry), PORT))
        questions.append(await heard(task))
    for entry, question in zip(ENTRIES, questions, strict=True):
        assert question
        await task.sendto(b"!", question[1])
        assert await heard(client) == (b"!", (str(entry), PORT))


@pytest.mark.parametrize("size", [1350, 4000])
async def test_large_packets_pass_a_narrow_path(mesh: Mesh, size: int) -> None:
    lab, far, data = mesh.lab, mesh.lab.fabric, bytes(size)
    run_in(
        lab.client,
        "ip",
        "link",
        "add",
        "far",
        "up",
        "type",
        "veth",
        "peer",
        "far",
        "netns",
        str(far),
    )
    run_in(far, "ip", "link", "set", "far", "up")
    give(lab.client, "far", FAR[1], None)
    give(far, "far", FAR[2], FAR[1])
    run_in(lab.client, "sysctl", "net.ipv6.conf.all.forwarding=1", "net.ipv6.conf.far.mtu=1280")
    client, task = [await mesh.bound(at, socket.SOCK_DGRAM) for at in (far, WEB)]

    async def echo() -> object:
        """The first ones are lost, by which their senders learn."""
        await client.sendto(data, (str(ENTRIES[1]), PORT))
        if question := await heard(task, 0.1):
            await task.sendto(*question)
        return await heard(client, 0.1)

    assert await eventually(echo) == (data, (str(ENTRIES[1]), PORT))
    server = await mesh.bound(WEB, socket.SOCK_STREAM)
    for entry in reversed(ENTRIES):
        pair = await mesh.connect(server, entry, far)
        assert pair[0].getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1450 - 60
        for sender, receiver in pair, pair[::-1]:
            left = await sender.send(data)
            with trio.fail_after(TIMEOUT):
                while left:
                    left -= len(await receiver.recv(size))


async def test_a_task_that_leaves_keeps_its_connections_and_loses_its_datagrams(mesh: Mesh) -> None:
    lab, entry = mesh.lab, (str(ENTRIES[1]), PORT)
    pair = await mesh.connect(await mesh.bound(WEB, socket.SOCK_STREAM), ENTRIES[1])
    client, old, new = [
        await mesh.bound(at, socket.SOCK_DGRAM) for at in (lab.client, WEB, SHUT_IN)
    ]
    await client.sendto(b"?", entry)
    question = await heard(old)
    assert question
    again = lab.hosts[1].restarted()
    async with reconciling(again):
        await again.reconciler.converge(wanted(lab, again, WEB))
    await old.sendto(*question)
    assert await heard(client), "a new daemon leaves the flow alone"
    await mesh.publish(SHUT_IN)
    await client.sendto(b"?", entry)
    assert await heard(new)
    await talk(*pair, b"a")


async def test_datagrams_leave_an_ingress_network_that_was_replaced_in_one_change(mesh):
    """A host that was away hears of it so. The port never closes there."""
    lab, host, entry = mesh.lab, mesh.lab.hosts[1], (str(ENTRIES[1]), PORT)
    client, task = [await mesh.bound(at, socket.SOCK_DGRAM) for at in (lab.client, WEB)]
    await client.sendto(b"?", entry)
    assert await heard(task)
    before, plain = wanted(lab, host, WEB), topology_of(lab, host, TASKS)
    networks = tuple(replace(network, subnet_ipv6=None) for network in plain.networks)
    ports = tuple(replace(port, backends_ipv6=()) for port in before.published_ports)
    await host.reconciler.converge(
        replace(plain, networks=networks, published_ports=ports, redirects=before.redirects)
    )
    with socket_in(host.namespace) as proxy:
        await proxy.bind(("::", next(r.to for r in before.redirects if r.protocol is Protocol.UDP)))
        await client.sendto(b"?", entry)
        assert await heard(proxy)


async def test_only_published_ports_lead_in_and_nothing_leads_out(mesh: Mesh) -> None:
    lab, web, host = mesh.lab, place(mesh.lab, WEB), SIX[202]
    run_in(lab.client, "ip", "route", "add", str(SIX), "via", str(ENTRIES[1]))
    run_in(web, "ip", "route", "add", str(WORLD), "via", str(host))
    for source, target, address in (
        (web, place(lab, SHUT_IN), SIX[SHUT_IN.number]),
        (web, lab.hosts[1].namespace, host),
        (web, lab.client, WORLD[100]),
        (lab.client, web, SIX[WEB.number]),
    ):
        with socket_in(source) as sender, socket_in(target) as receiver:
            await receiver.bind(("::", 7))
            await sender.sendto(b"?", (str(address), 7))
            assert not await heard(receiver, 0.1), address


async def test_a_host_may_join_after_a_task_has_turned_ipv6_off(mesh: Mesh) -> None:
    host = mesh.lab.hosts[0]

    async def converge() -> None:
        plain = wanted(mesh.lab, host, WEB)
        free = tuple(replace(sandbox, manages_itself=True) for sandbox in plain.sandboxes)
        await host.reconciler.converge(replace(plain, sandboxes=free))

    await converge()
    run_in(place(mesh.lab, WEB), "sysctl", "net.ipv6.conf.all.disable_ipv6=1")
    mesh.lab.add_host()
    await converge()
