"""Keeps a sandbox on several networks from forwarding between them, unless it is a router. Pure.

A new namespace takes net.ipv4.ip_forward from the machine's first one, where it is on. So anybody
with a packet socket could send through a web server to the database behind it. The sysctl stays as
it is: users set it, and programs that expect Docker look at it. The IPv6 one is not inherited.
"""

from __future__ import annotations

from overlay.tables import Chain
from overlay.topology import Attachment, GatewayPort, Sandbox, Topology


def chains(topology: Topology, sandbox: Sandbox) -> tuple[Chain, ...]:
    """The ingress network has its own guards, and the way out leads to no other sandbox."""
    ingress = topology.ingress and topology.ingress.network
    ports: list[Attachment | GatewayPort] = [a for a in sandbox.attachments if a.network != ingress]
    if sandbox.gateway and sandbox.gateway.meets:
        ports.append(sandbox.gateway)
    if len(ports) < 2 or sandbox.forwards:
        return ()
    rules = tuple(
        f'iifname "{port.interface}" drop'
        for port in ports
        if ("ipv4/conf", "forwarding", "1") not in port.settings
    )
    return (Chain("crossing", rules, "type filter hook forward priority filter"),)
