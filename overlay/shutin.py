"""Published ports of a sandbox that has no way out, being on internal networks alone. Pure.

Clients keep their own addresses. The kernel drops a packet whose sender it has no route to, and
must find some route for an answer before the mark can lead that back to the entry host. So such a
sandbox has a default route by the ingress network, which only those answers may take.
"""

from __future__ import annotations

from overlay.naming import MARK_BASE, MARK_MASK
from overlay.resources import Route
from overlay.tables import FAMILY, Chain
from overlay.topology import IPNetwork


def route_to_clients(namespace: str, table: int, interface: str, ingress: IPNetwork) -> Route:
    everything = ingress.supernet(new_prefix=0)
    return Route(namespace, table, everything, everything.network_address, interface)


def answers_only(interface: str, ingress: IPNetwork) -> Chain:
    """Whatever else takes that route fails at once, as it would without one.

    A task that goes round this gets no further: its host forwards nothing new from there.
    """
    error = "icmp type net-unreachable" if ingress.version == 4 else "icmpv6 type no-route"
    rule = (
        f'oifname "{interface}" ct mark & {MARK_MASK:#x} != {MARK_BASE:#x} '
        f"{FAMILY[ingress.version]} daddr != {ingress} reject with {error}"
    )
    return Chain("shut_in", (rule,), "type filter hook output priority filter")
