"""Addresses of hosts as text. Pure."""

from __future__ import annotations


def format_address(address: tuple[str, int]) -> str:
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
