"""Hosts and tasks that translate connections by rules of their own. Level 4."""

from __future__ import annotations

import socket
from dataclasses import replace

import pytest
import trio

from tests.overlay.lab import INGRESS, OUTSIDE, TIMEOUT, Lab, answering, ask_tcp, run_in, socket_in
from tests.overlay.shop import DESK, OFFICE, SHOP, WEB, place, wanted

pytestmark = pytest.mark.level4


def translate(namespace, hook: str, *rules: str) -> None:
    chain = f"chain {hook} {{ type nat hook {hook} priority 0; {'; '.join(rules)}; }}"
    run_in(namespace, "nft", f"add table ip own {{ {chain}; }}")


async def lead_to(lab: Lab, port: int, **of_sandbox) -> None:
    """Let port 8080 of every host lead to that *port* of the first task."""
    for host in lab.hosts:
        topology, first = wanted(lab, host), (WEB[0].address(INGRESS),)
        ports = (replace(p, target_port=port, backends=first) for p in topology.published_ports)
        boxes = tuple(replace(box, **of_sandbox) for box in topology.sandboxes)
        await host.reconciler.converge(
            replace(topology, published_ports=tuple(ports), sandboxes=boxes)
        )


async def test_a_task_passes_the_clients_of_any_host_on_to_a_peer(cluster: Lab) -> None:
    await lead_to(cluster, 81, forwards=True, manages_itself=True)
    router, peer = place(cluster, WEB[0]), WEB[1].address(SHOP)
    run_in(router, "sysctl", "-qw", "net.ipv4.ip_forward=1")
    translate(router, "prerouting", f"tcp dport 81 dnat to {peer}:80")
    translate(router, "postrouting", f"ip daddr {peer} masquerade")
    for entry in OUTSIDE[1], OUTSIDE[3]:
        assert await ask_tcp(cluster.client, entry, 8080) == f"web2 {WEB[0].address(SHOP)}"


async def test_the_rule_that_the_manual_names_keeps_answers_out_of_a_vpn(cluster: Lab) -> None:
    await lead_to(cluster, 80, manages_itself=True)
    as_wg_quick = (
        "ip route add default dev lo table 51820; ip rule add not fwmark 51820 table 51820; "
        "ip rule add table main suppress_prefixlength 0"
    )
    run_in(place(cluster, WEB[0]), "sh", "-ec", as_wg_quick)
    with pytest.raises(trio.TooSlowError):
        await ask_tcp(cluster.client, OUTSIDE[3], 8080, seconds=0.5)
    run_in(place(cluster, WEB[0]), "sh", "-c", "ip rule add fwmark 0x53000000/0xff000000 goto 83")
    assert (await ask_tcp(cluster.client, OUTSIDE[3], 8080)).startswith("web1 ")


@pytest.mark.parametrize("priority", [-100, -90], ids=["usual", "firewalld"])
async def test_a_hosts_own_port_forward_comes_first_whoever_was_loaded_last(cluster, priority):
    host = cluster.hosts[0]
    hook = f"type nat hook prerouting priority {priority}"
    forward = f"chain c {{ {hook}; tcp dport 8080 redirect to 81; }}"
    run_in(host.namespace, "nft", f"flush ruleset; add table ip own {{ {forward}; }}")
    assert await host.reconciler.heal()
    async with answering(host.namespace, "own", 81):
        assert (await ask_tcp(cluster.client, OUTSIDE[1], 8080)).startswith("own ")


async def test_a_hosts_flow_to_a_machine_with_an_overlays_address_goes_on(cluster: Lab) -> None:
    host, machine = cluster.hosts[0], str(OFFICE.subnet[77])
    run_in(cluster.client, "ip", "address", "add", machine, "dev", "lo")
    translate(host.namespace, "output", f"tcp dport 7002 dnat to {machine}:7000")
    whole = wanted(cluster, host)
    assert OFFICE in whole.networks
    with (
        socket_in(cluster.client, socket.SOCK_STREAM) as server,
        socket_in(host.namespace, socket.SOCK_STREAM) as client,
    ):
        server.bind((machine, 7000))
        server.listen()
        for sock in server, client:
            sock.settimeout(TIMEOUT)
        client.connect((str(OUTSIDE[100]), 7002))
        with server.accept()[0] as served:
            await host.reconciler.converge(replace(whole, sandboxes=whole.sandboxes[:-1]))
            served.sendall(b"news")
            assert client.recv(9) == b"news"


@pytest.mark.parametrize("change", ["task", "port"])
async def test_datagrams_that_are_pushed_through_a_hosts_own_forward_go_on(cluster, change) -> None:
    host = cluster.hosts[0]
    whole = wanted(cluster, host)
    (desk,) = (box for box in whole.sandboxes if box.id == DESK.name)
    translate(host.namespace, "prerouting", f"udp dport 7002 dnat to {whole.outer_address(desk)}:7")
    changed = replace(whole, published_ports=())
    if change == "task":
        changed = replace(whole, sandboxes=(desk,))
    with (
        socket_in(place(cluster, DESK), socket.SOCK_DGRAM) as server,
        socket_in(cluster.client, socket.SOCK_DGRAM) as client,
    ):
        server.bind(("", 7))
        for sock in server, client:
            sock.settimeout(TIMEOUT)
        client.connect((str(OUTSIDE[1]), 7002))
        client.send(b"subscribe")
        _, subscriber = server.recvfrom(9)
        await host.reconciler.converge(changed)
        server.sendto(b"news", subscriber)
        assert client.recv(9) == b"news"
