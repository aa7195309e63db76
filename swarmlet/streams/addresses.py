"""Addresses of hosts as text. Pure."""

from __future__ import annotations

from ipaddress import ip_address


def format_address(address: tuple[str, int]) -> str:
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """*host* is a name or an address, without brackets. No name is looked up."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def without_port(authority: str) -> str:
    """The host that a `Host` header names; an IPv6 address keeps its brackets."""
    host, colon, port = authority.rpartition(":")
    return host if colon and not port.strip("0123456789") else authority
