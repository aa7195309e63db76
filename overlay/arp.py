"""Packets of ARP, for IPv4 on Ethernet (RFC 826). Pure."""

from __future__ import annotations

import struct

from overlay.topology import IPAddress
from overlay.values import packed_mac

ETH_P_IP, ETH_P_ARP = 0x0800, 0x0806
BROADCAST = "ff:ff:ff:ff:ff:ff"
_REQUEST, _REPLY = (struct.pack("!HHBBH", 1, ETH_P_IP, 6, 4, kind) for kind in (1, 2))


def request(mac: bytes, sender: IPAddress, wanted: IPAddress) -> bytes:
    """One for the sender's own address announces it (RFC 5227, section 2.3)."""
    return _REQUEST + mac + sender.packed + bytes(6) + wanted.packed


def gratuitous_reply(mac: bytes, address: IPAddress) -> bytes:
    """RFC 5944, section 4.6."""
    return _REPLY + 2 * (mac + address.packed)


def is_reply_of(packet: bytes, address: IPAddress) -> bool:
    return packet.startswith(_REPLY) and packet[14:18] == address.packed


def to(link: str, mac: str = BROADCAST) -> tuple[str, int, int, int, bytes]:
    """Return the address at which a packet socket reaches *mac*."""
    return link, ETH_P_ARP, 0, 0, packed_mac(mac)
