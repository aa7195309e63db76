"""One change costs that change, and comes to the same as a look at everything. Level 4."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from overlay import netlink, netlinkwrites, netns, tables
from overlay.naming import Naming, sandbox_port
from overlay.netlink import Table
from overlay.rtnetlink import NetlinkSocket
from overlay.topology import HostPort, Protocol, Redirect, SandboxId, Topology
from tests.overlay.clusters import topologies
from tests.overlay.lab import Host, Lab, Task, laboratory, reconciling, run_in, topology_of
from tests.overlay.shop import SHOP

pytestmark = pytest.mark.level4

FIRST, SECOND, THIRD, FOURTH = (Task(f"task{n}", 0, (SHOP,), n) for n in (11, 12, 13, 14))


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with laboratory(tmp_path_factory.mktemp("lab"), hosts=1) as lab:
        yield lab


@pytest.fixture
def host(lab: Lab) -> Host:
    return lab.hosts[0].restarted()


@pytest.fixture
def looked_at(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The namespaces that were read."""
    found: list[str] = []
    read = netlink.read

    def noting(sock: NetlinkSocket, namespace: str, naming: Naming) -> Table:
        found.append(namespace)
        return read(sock, namespace, naming)

    monkeypatch.setattr(netlink, "read", noting)
    return found


async def test_only_what_is_new_is_looked_at(lab: Lab, host: Host, looked_at: list[str]) -> None:
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, [FIRST, SECOND]))
        await host.reconciler.heal()  # new links of the host's own are looked at twice
        looked_at.clear()
        await host.reconciler.converge(topology_of(lab, host, [FIRST, SECOND, THIRD, FOURTH]))
        assert looked_at == [THIRD.name, FOURTH.name]
        looked_at.clear()
        await host.reconciler.converge(topology_of(lab, host, [FIRST]))
        assert looked_at == []
        assert not host.sandbox(SECOND.name).exists()
        assert await host.reconciler.heal() == 0


async def test_a_port_more_writes_no_table_whole_and_looks_at_nothing(
    lab: Lab, host: Host, looked_at: list[str], monkeypatch
) -> None:
    """The tables of IPv4 and IPv6 both change, with more notices than their socket holds."""

    def with_ports(count: int) -> Topology:
        numbers, tcp, own = range(9000, 9000 + count), Protocol.TCP, SandboxId(FIRST.name)
        ports = (HostPort(protocol=tcp, port=n, sandbox=own, target_port=80) for n in numbers)
        ways = (Redirect(protocol=tcp, port=n, to=n + 20000) for n in numbers)
        return topology_of(lab, host, [FIRST], host_ports=tuple(ports), redirects=tuple(ways))

    async with reconciling(host):
        await host.reconciler.converge(with_ports(300))
        await host.reconciler.heal()
        looked_at.clear()
        monkeypatch.setattr(tables, "whole", whole := Mock(wraps=tables.whole))
        for count in 301, 302:
            await host.reconciler.converge(with_ports(count))
        assert (whole.call_count, looked_at) == (0, [])
        assert await host.reconciler.heal() == 0


async def test_the_links_of_a_bridge_go_in_one_request(lab: Lab, host: Host, monkeypatch) -> None:
    """The kernel waits for its readers after each."""
    singly, together = Mock(wraps=netlinkwrites.delete_link), Mock(wraps=netlinkwrites.delete_group)
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, [FIRST, SECOND, THIRD, FOURTH]))
        monkeypatch.setattr(netlinkwrites, "delete_link", singly)
        monkeypatch.setattr(netlinkwrites, "delete_group", together)
        await host.reconciler.converge(topology_of(lab, host, [FIRST]))
    assert (singly.call_count, together.call_count) == (0, 2)  # the network's, the gateway's


async def test_what_somebody_broke_meanwhile_is_no_obstacle(lab: Lab, host: Host) -> None:
    """Nothing looks before a change: what it needs may be gone, or be there already."""
    bridge = host.sandbox("gateway@")
    async with reconciling(host):
        await host.reconciler.converge(topology_of(lab, host, [FIRST, SECOND, THIRD]))
        port = sandbox_port(SandboxId(SECOND.name))
        run_in(bridge, "ip", "link", "delete", port)
        await host.reconciler.converge(topology_of(lab, host, [FIRST]))
        assert port not in run_in(bridge, "ip", "link")
        run_in(bridge, "ip", "link", "add", port, "type", "bridge")
        await host.reconciler.converge(topology_of(lab, host, [FIRST, SECOND]))
        assert "veth" in run_in(bridge, "ip", "-d", "link", "show", port)
        run_in(bridge, "ip", "link", "delete", "br0")
        await host.reconciler.converge(topology_of(lab, host, [FIRST, SECOND, THIRD]))
        assert await host.reconciler.heal() == 0


async def test_a_namespace_that_was_given_is_the_sandboxes(
    lab: Lab, host: Host, tmp_path: Path
) -> None:
    """By the number that its descriptor has in the process, whatever the pass has open."""
    path = tmp_path / "given"
    lab.make_namespace(path)
    descriptor = os.open(path, os.O_RDONLY)
    try:
        async with reconciling(host):
            with host.reconciler.given(FOURTH.name, descriptor):
                await host.reconciler.converge(topology_of(lab, host, [FIRST, FOURTH]))
        assert host.sandbox(FOURTH.name).stat().st_ino == path.stat().st_ino
    finally:
        os.close(descriptor)
        netns.remove(path)


@settings(max_examples=5, deadline=None)
@given(st.lists(topologies(), min_size=3, max_size=3))
def test_a_look_at_everything_finds_nothing_after_any_change(
    lab: Lab, following: list[Topology]
) -> None:
    async def follow() -> None:
        host = lab.hosts[0].restarted()
        async with reconciling(host):
            for topology in following:
                await host.reconciler.converge(topology)
                assert await host.reconciler.heal() == 0

    trio.run(follow)
