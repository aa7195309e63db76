"""Settings that real hosts have, and hand down to every new namespace. Level 4.

A lab's hosts are not the machine's first namespace, so the tests set them by hand.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.overlay.lab import OUTSIDE, Lab, ask_tcp, laboratory, reconciling, run_in
from tests.overlay.shop import TASKS, VIP, WEB, place
from tests.overlay.test_antispoofing import lab  # noqa: F401
from tests.overlay.test_isolation import Listener, send_frame, send_udp
from tests.overlay.test_local import HOME, SHED, YARD, box, topology

pytestmark = pytest.mark.level4

#: As guides for hardening, Mullvad, wg-quick and hosts with two cards have them.
STRICT = "arp_ignore=2", "arp_announce=2", "arp_filter=1", "src_valid_mark=1"


@pytest.mark.parametrize("role", ["server", "tuned server", "router", "router by its interface"])
async def test_only_a_router_leads_from_one_network_into_another(tmp_path: Path, role: str) -> None:
    (front,), (back,) = box("web", YARD, 2).attachments, box("web", SHED, 2).attachments
    if role == "router by its interface":
        front = replace(front, settings=(("ipv4/conf", "forwarding", "1"),))
    both = front, replace(back, interface="eth1")
    web = replace(box("web", YARD, 2), attachments=both, forwards=role == "router")
    web = replace(web, manages_itself=role in ("router", "tuned server"))
    source, target = str(SHED.subnet[9]), str(SHED.subnet[3])
    with laboratory(tmp_path, hosts=1) as own:
        (host,) = own.hosts
        async with reconciling(host):
            boxes = web, box("x", YARD, 3), box("db", SHED, 3)
            await host.reconciler.converge(topology(own, 0, *boxes))
            run_in(host.sandbox("web"), "sysctl", "-qw", "net.ipv4.ip_forward=1")
            async with Listener(host.sandbox("db")) as listener:
                mac = boxes[1].attachments[0].mac
                send_frame(
                    host.sandbox("x"),
                    "eth0",
                    to_mac=front.mac,
                    from_mac=mac,
                    source=source,
                    target=target,
                )
                if "server" in role:
                    send_udp(host.sandbox("web"), target, b"its own")
                assert await listener.first() == (b"its own" if "server" in role else b"forged")


@pytest.mark.skipif(not Path("/proc/sys/net/bridge").exists(), reason="needs br_netfilter")
async def test_bridged_frames_meet_no_rules_of_ip(cluster: Lab) -> None:
    names = [f"net.bridge.bridge-nf-call-{tables}" for tables in ("iptables", "ip6tables")]
    assert run_in(cluster.hosts[0].sandbox("gateway@"), "sysctl", "-n", *names) == "0\n0\n"


def make_strict(*namespaces: Path, settings: tuple[str, ...] = STRICT) -> None:
    for namespace in namespaces:
        run_in(namespace, "sysctl", "-qw", *(f"net.ipv4.conf.all.{one}" for one in settings))


@pytest.mark.parametrize("settings", [STRICT, STRICT[:1]])
async def test_a_host_that_is_strict_about_arp_lets_containers_out(
    lab: Lab,  # noqa: F811
    settings: tuple[str, ...],
) -> None:
    host = lab.hosts[0]
    make_strict(host.namespace, *map(host.sandbox, "ac"), settings=settings)
    async with Listener(lab.client) as listener:
        for name in "ac":
            send_udp(host.sandbox(name), OUTSIDE[100], name.encode())
            assert await listener.first() == name.encode()
    async with Listener(host.sandbox("a")) as listener:
        send_udp(host.namespace, HOME.subnet[11], b"back")
        assert await listener.first() == b"back"


async def test_services_answer_on_such_hosts(cluster: Lab) -> None:
    make_strict(*(host.namespace for host in cluster.hosts), *(place(cluster, t) for t in TASKS))
    for way in (cluster.client, OUTSIDE[1], 8080), (place(cluster, WEB[0]), VIP, 80):
        answers = {(await ask_tcp(*way)).split()[0] for _ in range(4)}
        assert answers == {task.name for task in WEB}


async def test_subnets_of_an_internal_network_and_its_host_find_each_other(tmp_path: Path) -> None:
    network = replace(
        YARD, more_subnets=(SHED.subnet,), internal=True, internal_addresses=(YARD.subnet[1],)
    )
    boxes = box("a", YARD, 2), box("b", replace(SHED, id=YARD.id), 2)
    with laboratory(tmp_path, hosts=1) as own:
        (host,) = own.hosts
        async with reconciling(host):
            await host.reconciler.converge(replace(topology(own, 0, *boxes), networks=(network,)))
            make_strict(host.namespace, *map(host.sandbox, "ab"))
            for there, address in (
                (host.namespace, YARD.subnet[1]),
                (host.sandbox("b"), SHED.subnet[2]),
            ):
                async with Listener(there) as listener:
                    send_udp(host.sandbox("a"), address, b"found")
                    assert await listener.first() == b"found"
