"""Sanitizes what a node reports about itself before other hosts rely on it. Pure."""

from __future__ import annotations

import dataclasses
import ipaddress
import re
from collections.abc import Iterable
from hashlib import sha256

from swarmlet.model.objects import NodeFacts
from swarmlet.model.validation import MTU_MIN

#: What a VXLAN adds to a packet.
VXLAN_BYTES = 50
#: As in NodeFacts.
WIREGUARD_KEY = re.compile(r"[A-Za-z0-9+/]{43}=")
TUNNEL_KEY = re.compile(r"[01]:[A-Za-z0-9+/]{43}=")


def usable_facts(facts: NodeFacts) -> NodeFacts:
    """Return *facts*, which a node says of itself, without what no other host could work with.

    All hosts put them into their own networks: one that cannot be a packet's address, or an MTU
    that leaves no room for a VXLAN, would stop the work on all of them.
    """
    try:
        ipaddress.ip_address(facts.address)
    except ValueError:
        facts = dataclasses.replace(facts, address="")
    if facts.address == facts.detour_address or not _is_beside(facts.data_address, facts.address):
        facts = dataclasses.replace(facts, data_address="")
    keys = facts.tunnel_keys
    if len({key[:1] for key in keys}) < len(keys) or not all(map(TUNNEL_KEY.fullmatch, keys)):
        facts = dataclasses.replace(facts, tunnel_keys=())
    if not _is_nat_tunnel(facts.detour_address, facts.detour_key):
        facts = dataclasses.replace(facts, detour_address="", detour_key="")
    if facts.underlay_mtu < MTU_MIN + VXLAN_BYTES:
        facts = dataclasses.replace(facts, underlay_mtu=0)
    return facts


def tunnel_keys_digest(of_nodes: Iterable[tuple[str, ...]]) -> bytes:
    """Return a digest of the WireGuard keys of the nodes that have two; b"" if none has."""
    changing = sorted(" ".join(keys) for keys in of_nodes if len(keys) > 1)
    return sha256("\n".join(changing).encode()).digest() if changing else b""


def _is_beside(other: str, address: str) -> bool:
    """Whether *other* is an address of the same family."""
    try:
        return ipaddress.ip_address(other).version == ipaddress.ip_address(address).version
    except ValueError:
        return False


def _is_nat_tunnel(address: str, key: str) -> bool:
    try:
        return ipaddress.IPv4Address(address).is_reserved and bool(WIREGUARD_KEY.fullmatch(key))
    except ValueError:
        return False


def storage_port(port: int) -> int:
    """The TCP port of a node's storage process: the third after *port*, which is the node's own."""
    return (port + 2) % 65_535 + 1
