"""Translated connections outlive what they would outlive without NAT. Level 4."""

from __future__ import annotations

import socket
import struct
from functools import partial

import pytest

from overlay.conntrack import CT_DELETE, CT_GET
from overlay.netns import run_in_netns
from overlay.rtnetlink import NETFILTER, Message, NetlinkSocket, attributes
from overlay.topology import Protocol, PublishedPort, VirtualIp
from tests.overlay import test_dual_stack as dual
from tests.overlay.lab import INGRESS, OUTSIDE, TIMEOUT, laboratory, reconciling, run_in, socket_in
from tests.overlay.shop import SHOP, VIP, WEB, place, wanted

pytestmark = pytest.mark.level4

# linux/tcp.h
TCP_REPAIR, TCP_REPAIR_QUEUE, TCP_QUEUE_SEQ, RECEIVED, SENT, OFF_IN_SILENCE = 19, 20, 21, 1, 2, -1
ACK = 0x10
# linux/netfilter/nfnetlink_conntrack.h
CTA_PROTOINFO, CTA_TIMEOUT = 4, 7
PUBLISHED_PORT, TARGET_PORT = 8090, 90
PORT = PublishedPort(
    protocol=Protocol.TCP,
    port=PUBLISHED_PORT,
    target_port=TARGET_PORT,
    backends=(WEB[0].address(INGRESS),),
)
VIRTUAL = VirtualIp(network=SHOP.id, address=VIP, backends=(WEB[0].address(SHOP),))


def next_number(sock, queue):
    sock.setsockopt(socket.SOL_TCP, TCP_REPAIR, 1)
    sock.setsockopt(socket.SOL_TCP, TCP_REPAIR_QUEUE, queue)
    number = sock.getsockopt(socket.SOL_TCP, TCP_QUEUE_SEQ)
    sock.setsockopt(socket.SOL_TCP, TCP_REPAIR, OFF_IN_SILENCE)
    return number % 2**32


def send_ack(namespace, sock, ahead=0):
    (own, own_port), (peer, peer_port) = sock.getsockname(), sock.getpeername()
    numbers = (next_number(sock, SENT) + ahead) % 2**32, next_number(sock, RECEIVED)
    head = struct.pack("!HHIIBBH", own_port, peer_port, *numbers, 5 << 4, ACK, 500)
    summed = socket.inet_aton(own) + socket.inet_aton(peer) + bytes([0, 6, 0, 20]) + head
    with socket_in(namespace, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        raw.bind((own, 0))
        raw.sendto(head + struct.pack("!H2x", -int.from_bytes(summed) % 0xFFFF), (peer, 0))


@pytest.mark.parametrize("way", ["virtual IP", "published port", "way out"])
async def test_a_connection_outlives_stray_segments_and_a_slow_answer(cluster, way):
    for host in cluster.hosts:
        await host.reconciler.converge(
            wanted(cluster, host, published_ports=(PORT,), virtual_ips=(VIRTUAL,))
        )
    task, outside = place(cluster, WEB[0]), cluster.client
    here, there, address = {
        "virtual IP": (place(cluster, WEB[1]), task, (str(VIP), TARGET_PORT)),
        "published port": (outside, task, (str(OUTSIDE[3]), PUBLISHED_PORT)),
        "way out": (task, outside, (str(OUTSIDE[100]), TARGET_PORT)),
    }[way]
    with (
        socket_in(there, socket.SOCK_STREAM) as server,
        socket_in(here, socket.SOCK_STREAM) as client,
    ):
        server.bind(("", TARGET_PORT))
        server.listen()
        client.settimeout(TIMEOUT)
        client.connect(address)
        with server.accept()[0] as served:
            served.settimeout(TIMEOUT)
            for namespace, sender, receiver in (here, client, served), (there, served, client):
                send_ack(namespace, sender, ahead=2**30)
                sender.send(b"on")
                assert receiver.recv(2) == b"on"
            client.shutdown(socket.SHUT_WR)
            assert served.recv(1) == b""
            served.send(b"wait")
            assert client.recv(4) == b"wait"
            for _ in range(5):  # as for the copies of a segment that a stalled line has held
                send_ack(here, client)
            for namespace in {here, there, *(host.namespace for host in cluster.hosts)} - {outside}:
                assert all(seconds > 3000 for seconds in lifetimes(namespace))
            assert lifetimes(task)


def lifetimes(namespace):
    """Seconds for which it remembers each of its TCP connections."""
    with run_in_netns(namespace, lambda: NetlinkSocket(NETFILTER)) as sock:
        entries = [attributes(body[4:]) for body in sock.dump(CT_GET, bytes(4))]
    return [int.from_bytes(one[CTA_TIMEOUT]) for one in entries if CTA_PROTOINFO in one]


async def test_a_timeout_that_somebody_has_chosen_stays(cluster):
    host, name = cluster.hosts[0], "net.netfilter.nf_conntrack_tcp_timeout_close_wait"
    for namespace in host.namespace, place(cluster, WEB[0]):
        run_in(namespace, "sysctl", "-w", f"{name}=10")
        await host.reconciler.heal()
        assert run_in(namespace, "sysctl", "-n", name) == "10\n"


def first_sender_after_forgetting(host, task, outside, address):
    """*task* ends a connection that *host* has forgotten, and begins another."""
    made = partial(socket_in, family=socket.AF_INET if address.version == 4 else socket.AF_INET6)
    target = str(address), TARGET_PORT
    with (
        made(outside, socket.SOCK_STREAM) as server,
        made(task, socket.SOCK_STREAM) as client,
        made(task, socket.SOCK_STREAM) as later,
    ):
        server.bind(target)
        server.listen()
        client.connect(target)
        with run_in_netns(host.namespace, lambda: NetlinkSocket(NETFILTER)) as sock:
            sock.request(Message(CT_DELETE, 0, bytes(4)))
        with made(outside, socket.SOCK_RAW, socket.IPPROTO_TCP) as capture:
            capture.settimeout(TIMEOUT)
            client.close()
            later.connect(target)
            return capture.recvfrom(100)[1][0]


async def test_the_end_of_a_forgotten_connection_does_not_leave_under_an_inner_address(cluster):
    host, task, outside = cluster.hosts[0], place(cluster, WEB[0]), cluster.client
    run_in(outside, "sysctl", "-w", *(f"net.ipv4.conf.{n}.rp_filter=0" for n in ("all", "eth0")))
    assert first_sender_after_forgetting(host, task, outside, OUTSIDE[100]) == str(OUTSIDE[1])


async def test_the_end_of_a_forgotten_connection_of_ipv6_does_not_either(tmp_path):
    with laboratory(tmp_path, hosts=2) as lab:
        host = lab.hosts[0]
        own, client = dual.join_world(lab, host)
        async with reconciling(host):
            await host.reconciler.converge(dual.wanted(lab, host))
            task = host.sandbox("one")
            assert first_sender_after_forgetting(host, task, lab.client, client) == str(own)
