"""What a machine tells the hub of itself, so that an admin can recognize it."""

from __future__ import annotations

import platform
import sys
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path
from typing import Any

from swarmlet.model import ARCHITECTURES

#: That on the label of a PC, and those of other boards.
SERIALS = (
    "/sys/class/dmi/id/product_serial",
    "/sys/firmware/devicetree/base/serial-number",
    "/sys/devices/soc0/serial_number",
)
SECTOR_BYTES = 512


def _text(path: str | Path) -> str:
    with suppress(OSError):
        return Path(path).read_text(errors="replace").strip("\0 \n")
    return ""


def _routes() -> list[tuple[str, IPv4Network, IPv4Address]]:
    """The interface, destination and gateway of each route, the preferred ones first."""
    rows = [line.split() for line in _text("/proc/net/route").splitlines()[1:]]

    def address(text: str) -> IPv4Address:
        return IPv4Address(int(text, 16).to_bytes(4, sys.byteorder))

    return [
        (row[0], IPv4Network((address(row[1]), str(address(row[7])))), address(row[2]))
        for row in sorted(rows, key=lambda row: int(row[6]))
    ]


def gateway() -> str:
    """The MAC address of the default router. Unlike a subnet, it differs from site to site."""
    router = next((str(via) for _, network, via in _routes() if not network.prefixlen), "")
    neighbours = (line.split() for line in _text("/proc/net/arp").splitlines()[1:])
    return next((row[3] for row in neighbours if row[0] == router and row[2] != "0x0"), "")


def _cards() -> list[Path]:
    """Physical ones, and the one with the default route."""
    outward = {name for name, network, _ in _routes() if not network.prefixlen}
    cards = sorted(Path("/sys/class/net").glob("*"))
    return [card for card in cards if card.name in outward or (card / "device").exists()]


def identity() -> str:
    """What differs between machines whose disks are copies of each other, and outlasts a boot."""
    fixed = (card for card in _cards() if _text(card / "addr_assign_type") == "0")
    addresses = (_text(card / "address") for card in fixed if (card / "device").exists())
    serials = "".join(map(_text, ("/sys/class/dmi/id/product_uuid", *SERIALS)))
    return serials or min(addresses, default="")


def facts(address: str) -> dict[str, Any]:
    """*address* is the one from which this machine reaches the hub."""
    own = ip_address(address) if address else None
    lans = (net for _, net, via in _routes() if own and own in net and not int(via))
    disks = (disk for disk in sorted(Path("/sys/block").glob("*")) if (disk / "device").exists())
    sizes = {disk.name: int(_text(disk / "size") or 0) * SECTOR_BYTES for disk in disks}
    return {
        "Serial": next(filter(None, map(_text, SERIALS)), ""),
        "MACs": [text for card in _cards() if (text := _text(card / "address"))],
        "Architecture": ARCHITECTURES.get(platform.machine(), platform.machine()),
        "Disks": [f"{name} {size / 1e9:.0f}GB" for name, size in sizes.items() if size >= 5e8],
        "LAN": next((f"{address}/{net.prefixlen}" for net in lans), address),
        "Gateway": gateway(),
    }
