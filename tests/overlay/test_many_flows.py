"""A host with many connections looks at each kind of them once. Level 4."""

from __future__ import annotations

import socket
from ipaddress import ip_address
from pathlib import Path

import pytest

from overlay.conntrack import FAMILIES, end_flows
from overlay.netns import run_in_netns
from overlay.rtnetlink import NETFILTER, NetlinkSocket
from overlay.staleflows import Flow
from tests.overlay.lab import laboratory, run_in

pytestmark = pytest.mark.level4

NAT = """table {0} test {{ chain out {{
    type nat hook output priority -100; udp dport 1 dnat to {1}; udp dport 2 dnat to {2};
}}; }}"""


@pytest.mark.parametrize(
    ("family", "stem"), [("ip", "10.9.0."), ("ip6", "fd00:9::")], ids=["IPv4", "IPv6"]
)
def test_flows_that_differ_by_their_clients_are_judged_together(
    tmp_path: Path, family: str, stem: str
) -> None:
    asked, stays, goes = (ip_address(f"{stem}{number}") for number in (1, 2, 3))
    judged: list[Flow] = []

    def is_over(flow: Flow) -> bool:
        judged.append(flow)
        return flow.backend == goes

    def work() -> tuple[int, int]:
        kind = FAMILIES[asked.version]
        for client_port in range(2000, 2050):
            with socket.socket(kind, socket.SOCK_DGRAM) as client:
                client.bind(("", client_port))
                client.sendto(b"?", (str(asked), 1 + client_port % 2))
        with NetlinkSocket(NETFILTER) as sock:
            return end_flows(sock, is_over, kind), end_flows(sock, lambda _: True, kind)

    with laboratory(tmp_path) as lab:
        run_in(lab.client, "sysctl", "-qw", "net.ipv6.conf.lo.disable_ipv6=0")
        for address in (asked, stays, goes):  # an address of IPv6 would get its route later
            run_in(lab.client, "ip", "route", "add", "local", str(address), "dev", "lo")
        run_in(lab.client, "nft", NAT.format(family, stays, goes))
        assert run_in_netns(lab.client, work) == (25, 25)
    assert sorted(str(flow.backend) for flow in judged) == [str(stays), str(goes)]
