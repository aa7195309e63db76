"""Frames go past the bridges, and none that a bridge would drop. Mostly level 4."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from overlay import fastpath
from overlay.desired import Designer
from overlay.fastpath import REMOTE_MAX, FastPath
from overlay.memo import together
from overlay.modules import COUNTS_SHORTCUTS, is_since
from overlay.naming import Naming, overlay_namespace, sandbox_port
from overlay.resources import Shortcut
from overlay.topology import Endpoint, SandboxId
from tests.overlay.lab import (
    UNDERLAY,
    Host,
    Lab,
    answering,
    ask_udp,
    laboratory,
    mac_of,
    reconciling,
    rest,
    run_in,
)
from tests.overlay.shop import SHOP, WEB, place
from tests.overlay.test_isolation import Listener, mac_on, send_frame, send_udp
from tests.overlay.test_local import SHED, YARD, box, topology

A, B, C = (box(name, YARD, number) for name, number in (("a", 11), ("b", 12), ("c", 13)))
ASKED = 20


@pytest.fixture(autouse=True)
def _needs_the_kernel(request: pytest.FixtureRequest) -> None:
    """By what tc finds, and not by our own probe: a program that does not load must fail here."""
    if not request.node.get_closest_marker("level4"):
        return
    script = "tc qdisc add dev lo ingress && tc filter add dev lo ingress bpf bytecode '1,6 0 0 0'"
    tried = subprocess.run(["unshare", "--net", "sh", "-c", script], capture_output=True)
    if tried.returncode or not is_since(COUNTS_SHORTCUTS, os.uname().release):
        pytest.skip("this kernel is older than 6.7, or lacks sch_ingress or cls_bpf")


@pytest.fixture
async def yard(tmp_path: Path) -> AsyncIterator[Lab]:
    with laboratory(tmp_path, hosts=1) as lab:
        async with reconciling(*lab.hosts):
            await lab.hosts[0].reconciler.converge(topology(lab, 0, A, B, C))
            yield lab


def packets(namespace: Path, link: str, way: str) -> int:
    (found,) = json.loads(run_in(namespace, "ip", "-j", "-s", "link", "show", link))
    return int(found["stats64"][way]["packets"])


async def sent_by_the_port(host: Host, network: str, sandbox: str, address: object) -> int:
    """Ask *address* from *sandbox*; return how many answers the port of its bridge has sent."""
    port = host.sandbox(network), sandbox_port(SandboxId(sandbox)), "tx"
    await ask_udp(host.sandbox(sandbox), address, 80)  # with ARP, which is for the bridge
    before = packets(*port)
    for _ in range(ASKED):
        await ask_udp(host.sandbox(sandbox), address, 80)
    return packets(*port) - before


@pytest.mark.level4
async def test_frames_from_another_host_go_past_the_bridge_and_are_counted(cluster: Lab) -> None:
    web1 = place(cluster, WEB[0])
    before = packets(web1, "eth1", "rx")
    network, other = overlay_namespace(SHOP.id), WEB[1].address(SHOP)
    assert await sent_by_the_port(cluster.hosts[0], network, "web1", other) < ASKED / 2
    assert packets(web1, "eth1", "rx") - before >= ASKED, "`stats` shows them"


@pytest.mark.level4
@pytest.mark.parametrize(
    "damage",
    [
        "tc filter del block 1",
        "tc qdisc del dev {port} ingress",
        "ip link delete {port}",
        "ip link delete br0",
    ],
)
async def test_shortcuts_between_neighbours_are_healed(yard: Lab, damage: str) -> None:
    (host,), network = yard.hosts, overlay_namespace(YARD.id)
    await rest(host)
    run_in(host.sandbox(network), *shlex.split(damage.format(port=sandbox_port(B.id))))
    assert await host.reconciler.heal()
    assert await host.reconciler.heal() == 0
    async with answering(host.sandbox("b"), "b", 80):
        assert await sent_by_the_port(host, network, "a", YARD.subnet[12]) < ASKED / 2


@pytest.mark.level4
async def test_a_port_stays_locked_and_isolated(yard: Lab) -> None:
    (host,) = yard.hosts
    a, b, c = (host.sandbox(name) for name in "abc")
    target = str(YARD.subnet[12])
    to_b = partial(
        send_frame, a, "eth0", to_mac=mac_on(b, "eth0"), source="172.20.0.11", target=target
    )
    async with Listener(b) as listener:
        for other in (mac_on(c, "eth0"), "02:00:00:00:00:77"):
            to_b(from_mac=other)
        to_b(from_mac=mac_on(a, "eth0"), data=b"own")
        assert await listener.first() == b"own"
        apart = replace(YARD, apart=True), SHED
        await host.reconciler.converge(replace(topology(yard, 0, A, B, C), networks=apart))
        to_b(from_mac=mac_on(a, "eth0"))
        send_udp(b, target, b"as it should")
        assert await listener.first() == b"as it should"


@pytest.mark.level4
async def test_a_daemon_without_them_takes_them_away(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        network = overlay_namespace(YARD.id)
        for host in (lab.hosts[0], lab.hosts[0].restarted(shortcuts=False)):
            async with reconciling(host):
                await host.reconciler.converge(topology(lab, 0, A, B))
        assert "ingress" not in run_in(host.sandbox(network), "tc", "qdisc")
        async with answering(host.sandbox("b"), "b", 80):
            assert await sent_by_the_port(host, network, "a", YARD.subnet[12]) >= ASKED


@pytest.mark.level4
async def test_a_release_that_does_not_know_them_is_not_misled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It leaves the table as it is, and gives the MAC of a deleted port to a new one."""
    with laboratory(tmp_path, hosts=1) as lab:
        (host,) = lab.hosts
        async with reconciling(host):
            await host.reconciler.converge(topology(lab, 0, A, B))
        monkeypatch.setattr(FastPath, "read", lambda *_: ())
        older = host.restarted(shortcuts=False)
        async with reconciling(older):
            await older.reconciler.converge(topology(lab, 0, A, box("heir", YARD, 12)))
            async with answering(host.sandbox("heir"), "heir", 80):
                assert (await ask_udp(host.sandbox("a"), YARD.subnet[12], 80)).startswith("heir")


@pytest.mark.level4
async def test_a_program_of_another_edition_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with laboratory(tmp_path, hosts=1) as lab:
        network = overlay_namespace(YARD.id)
        for edition in ("swl_earlier", fastpath.EDITION):
            monkeypatch.setattr(fastpath, "EDITION", edition)
            host = lab.hosts[0].restarted()
            async with reconciling(host):
                await host.reconciler.converge(topology(lab, 0, A, B))
                assert await host.reconciler.heal() == 0
            filters = run_in(host.sandbox(network), "tc", "filter", "show", "block", "1")
            assert filters.count("direct-action") == 1
            assert edition in filters


def test_the_table_has_room_for_all_and_one_place_for_each_mac() -> None:
    overlay = replace(YARD, vni=4097)
    far = [
        Endpoint(network=YARD.id, address=address, mac=mac_of(address), vtep=UNDERLAY[2])
        for address in list(IPv4Network("172.20.8.0/21"))
    ]
    twin = replace(far[0], address=YARD.subnet[99], mac=A.attachments[0].mac)
    asked = replace(topology(None, 0, A), networks=(overlay,), endpoints=(twin, *far))
    designer = Designer(Naming())
    designer.has_shortcuts = True
    found = [
        r
        for r in together(designer.design(asked, 1500))
        if isinstance(r, Shortcut) and r.namespace == overlay_namespace(YARD.id)
    ]
    assert len(found) == len({r.mac for r in found}) == REMOTE_MAX + 1
    assert [r.port for r in found if r.mac == twin.mac] == [sandbox_port(A.id)]
