"""What the doctor makes of the rules of iptables."""

from __future__ import annotations

import pytest

from swarmlet.setup.doctor.iptables import Packet, Table


@pytest.mark.parametrize(
    ("rules", "stops"),
    [
        ("-A INPUT -p udp -m udp --dport 4000:5000 -j ACCEPT", False),
        ("-A INPUT -p tcp -m tcp --dport 4789 -j ACCEPT", True),
        ("-A INPUT -p udp -m udp ! --dport 4789 -j ACCEPT", True),
        ("-A INPUT -p udp -m udp --sport 4789 -j ACCEPT", True),
        ("-A INPUT -i lo -j ACCEPT", True),
        ("-A INPUT -i eth+ -j ACCEPT", False),
        ("-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", True),
        ("-A INPUT -s 10.0.0.9/32 -j ACCEPT", True),
        ("-A INPUT -s 10.0.0.9/32 -j DROP; -A INPUT -j ACCEPT", False),
        ("-A INPUT -p udp -j REJECT --reject-with icmp-port-unreachable; -A INPUT -j ACCEPT", True),
        ('-A INPUT -m comment --comment "not -j DROP" -j ACCEPT', False),
        ("-A INPUT -j LOG --log-prefix x; -A INPUT; -A INPUT -j ACCEPT", False),
        ("-A INPUT -j a; -A a -j b; -A b -p udp -j ACCEPT", False),
        ("-A INPUT -j a; -A INPUT -j ACCEPT; -A a -j DROP", True),
        ("-A INPUT -g a; -A INPUT -j ACCEPT; -A a -p tcp -j ACCEPT", True),
        (
            "-A INPUT -j a; -A INPUT -j ACCEPT; "
            "-A a -m addrtype --dst-type LOCAL -j RETURN; -A a -j DROP",
            False,
        ),
    ],
)
def test_a_packet_is_followed_through_the_chains(rules: str, stops: bool) -> None:
    table = Table("\n".join(("-P INPUT DROP", *rules.split("; "))))
    assert table.stops("INPUT", Packet(protocol="udp", port=4789, comes_by="eth0")) == stops
