"""What a published port needs of this host's kernel."""

from __future__ import annotations

from collections.abc import Iterable

from overlay.modules import has_module
from overlay.sockets import has_sctp
from swarmlet.agent.errors import UnusableTemplate


def missing_protocols() -> tuple[str, ...]:
    """Return what no port of this host can have. A module that is at hand is not loaded for it."""
    return () if has_module("sctp") or has_sctp() else ("sctp",)


def check_protocols(ports: Iterable[tuple[int, str]]) -> None:
    """Raises UnusableTemplate if one of *ports*, (number, protocol), cannot be served here."""
    port = next((number for number, protocol in ports if protocol == "sctp"), None)
    if port is not None and not has_sctp():
        raise UnusableTemplate(f"port {port}/sctp: the kernel of this host has no SCTP")
