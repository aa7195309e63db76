"""Addresses of hosts as text. Pure."""

from __future__ import annotations


def format_address(address: tuple[str, int]) -> str:
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def without_port(authority: str) -> str:
    """The host that a `Host` header names; an address of IPv6 keeps its brackets."""
    host, colon, port = authority.rpartition(":")
    return host if colon and not port.strip("0123456789") else authority
