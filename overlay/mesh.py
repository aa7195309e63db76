"""The rules at both ends of the ingress network: in the entry host, and in a sandbox. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from overlay import clashes
from overlay.balancing import REFUSAL
from overlay.clashes import Care
from overlay.naming import MARK_BASE, MARK_MASK, Naming, return_mark
from overlay.publishing import PortRange
from overlay.tables import Chain
from overlay.topology import Sandbox, Topology

#: IPv4 and TCP headers without options: an MTU less these is the largest segment.
TCP_HEADERS_BYTES = 40
CLAMP = "tcp flags & (syn | rst) == syn tcp option maxseg size set"


class HostRules(NamedTuple):
    """A chain, and rules for what comes to the host itself and for handshakes that it forwards."""

    refusals: Chain
    input: tuple[str, ...]
    handshake: tuple[str, ...]


def host_rules(ports: Iterable[PortRange], naming: Naming, mtu_bytes: int) -> HostRules:
    """Return those for the host's interface on the ingress network, which has *mtu_bytes*."""
    link, clamp = f'"{naming.ingress_link}"', _clamp(mtu_bytes)
    refused = f"{REFUSAL} iifname {link} ct status dnat jump refusals"
    return HostRules(
        _refusals(ports),
        # Tasks on the ingress network have no business with the host's own services.
        input=(refused, f"iifname {link} ct state new drop"),
        handshake=(refused, f"oifname {link} {clamp}", f"iifname {link} {clamp}"),
    )


def _refusals(ports: Iterable[PortRange]) -> Chain:
    """Keep from clients the refusals of tasks that have left the mesh.

    A SYN that is repeated after a loss goes where the first one went. The refusal ends that flow
    for conntrack, so the client's next SYN finds a backend that lives. If an answer has passed this
    host and was lost beyond it, the flow ends only with the task (retirement.py).
    """
    live = sorted({backend.address for port in ports for backend in port.backends}, key=int)
    verdicts = tuple((str(address), "return") for address in live)
    return Chain("refusals", ("ip saddr vmap @refusals", "drop"), verdicts=verdicts)


def entry_chains(
    topology: Topology, sandbox: Sandbox, overlay_mtu_bytes: int, *, care: Care = Care.SAME_PORTS
) -> list[Chain]:
    """Remember by which host a connection came in, and send the answers back there.

    Nothing for a sandbox that no connection from outside comes to. *care*: what the kernel can do
    about connections that clash.
    """
    interface = next(
        (
            attachment.interface
            for attachment in sandbox.attachments
            if topology.ingress and attachment.network == topology.ingress.network
        ),
        None,
    )
    if interface is None:
        return []
    assert topology.ingress
    subnet = next(n.subnet for n in topology.networks if n.id == topology.ingress.network)
    marks = {
        gateway.mac: return_mark(gateway.address, subnet)
        for gateway in sorted(topology.ingress.gateways, key=lambda g: int(g.address))
    }
    arrived, marked = f'iifname "{interface}"', f"ct mark & {MARK_MASK:#x}"
    clamp = _clamp(overlay_mtu_bytes)
    entries = []
    if marks:
        elements = ", ".join(f"{mac} : {mark:#x}" for mac, mark in marks.items())
        entries = [f"ct direction original ct mark set ether saddr map {{ {elements} }}"]
    apart = clashes.rules(f'"{interface}"', care if marks else Care.NONE)
    # Services that share nothing but having a published port must not meet here.
    strangers = f"{marked} != {MARK_BASE:#x} drop"
    chains = [
        *apart.chains,
        # TCP takes the segment size from the route to the client, which is the gateway's: that only
        # the mark leads back here it does not know.
        Chain("arrived", (*apart.arrived, *entries, strangers, clamp)),
        Chain("entry", (f"{arrived} jump arrived",), "type filter hook prerouting priority mangle"),
        Chain("answered", (clamp, "meta mark set ct mark", *apart.answered)),
        Chain(
            "return_path",
            (f"ct direction reply {marked} == {MARK_BASE:#x} jump answered",),
            "type route hook output priority mangle",
        ),
    ]
    if outer := topology.outer_address(sandbox):
        # A server of UDP or SCTP that is bound to no address answers from the address of its route
        # to the client, which is its way out (only the mark leads back here, and that comes
        # later). So that is the address it is asked at. Clients on the link need no such help.
        wildcard = (
            f"{arrived} meta l4proto {{ udp, sctp }} ip saddr != {subnet} "
            f"{marked} == {MARK_BASE:#x}"
        )
        chains.append(
            Chain(
                "wildcard",
                (f"{wildcard} dnat ip to {outer}",),
                "type nat hook prerouting priority dstnat",
            )
        )
    return chains


def _clamp(mtu_bytes: int) -> str:
    """Keep TCP segments of both directions within *mtu_bytes*."""
    return f"{CLAMP} {mtu_bytes - TCP_HEADERS_BYTES}"
