"""How figures and ports look in tables."""

from __future__ import annotations

from swarmlet.cli.container import container_row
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


def test_a_containers_row_has_one_name_and_one_line() -> None:
    document: dict[str, object] = {
        **dict.fromkeys(("Id", "Image", "State", "Status"), ""),
        **dict.fromkeys(("Mounts", "Ports", "Labels")),
        "Created": 0,
        "Names": ["/db", "/web/db"],
        "Command": 'echo "ü\\"\n\033',
        "NetworkSettings": {"Networks": {}},
        "ImageManifestDescriptor": {"platform": {"architecture": "amd64", "os": "linux"}},
    }
    row = container_row(document, no_trunc=False)
    assert (row["Names"], row["Platform"]) == ("db", "linux/amd64")
    assert row["Command"] == r'"echo \"ü\\\"\n\x1b"'
    assert container_row(document, no_trunc=True)["Names"] == "db,web/db"
