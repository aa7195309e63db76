"""How figures and ports look in tables."""

from __future__ import annotations

from swarmlet.cli.output import port_texts


def test_neighbouring_ports_are_shown_as_a_range() -> None:
    ports = [
        {"IP": "*", "PublicPort": port, "PrivatePort": port + shift, "Type": "udp"}
        for port, shift in ((10_000, 0), (10_001, 0), (10_002, 0), (10_003, 5), (10_004, 5))
    ]
    ports.append({"PrivatePort": 80, "Type": "tcp"})
    ports.append({"IP": "::1", "PublicPort": 8080, "PrivatePort": 81, "Type": "tcp"})
    assert port_texts(ports) == [
        "80/tcp",
        "[::1]:8080->81/tcp",
        "*:10000-10002->10000-10002/udp",
        "*:10003-10004->10008-10009/udp",
    ]
