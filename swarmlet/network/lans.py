"""Networks of the swarm that are a part of a LAN (macvlan, ipvlan), as this host has them. Pure.

The managers give out their addresses, and names work as on an overlay. But packets take the LAN
itself, by an interface that each node may name for itself: in its own configuration network
(`--config-only`) with the name that the swarm's network was made from.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv6Address, ip_address

from overlay.sublinks import VETH, VLAN
from overlay.topology import Network, Sandbox, Topology, is_interface
from swarmlet.cluster.session import NetworkView
from swarmlet.fields.reader import Fields
from swarmlet.model.networkoptions import PARENT_OPTION, split_parent, wire_with
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Wires:
    """This host's *interfaces*, and the *kinds* of them that its kernel can make."""

    interfaces: Collection[str] = ()
    kinds: Collection[str] = ()


def needed_kinds(views: Iterable[NetworkView], configs: Mapping[str, str]) -> set[str]:
    """Return the kinds of interfaces that the LANs among *views* may take; none without any."""
    kinds = set()
    for lan in (view.lan for view in views if view.lan is not None):
        own, _ = _read_config(configs.get(lan.config, "{}"))
        kinds |= {lan.driver, VLAN} if split_parent(own or lan.parent)[1] else {lan.driver}
    return kinds


def put_on_lans(
    topology: Topology,
    views: Sequence[NetworkView],
    configs: Mapping[str, str],
    wires: Wires,
    before: Topology | None = None,
) -> tuple[Topology, dict[str, str]]:
    """Return *topology* with its LANs on this host's *wires*, and why sandboxes cannot start.

    *views* are the swarm's networks, *configs* the documents of this host's configuration networks.
    Networks that were in use *before* keep their parents.
    """
    networks = {network.id: network for network in topology.networks}
    known = {str(view.id): view for view in views}
    faults: dict[str, str] = {}  # of each LAN of the swarm; "" where all is well
    for id_, network in networks.items():
        if (view := known.get(id_)) is not None and view.lan is not None:
            networks[id_], faults[id_] = _wired(network, view, configs, wires)
    closed = {str(view.id) for view in views if view.internal or view.ingress}

    def without_gateway(sandbox: Sandbox) -> Sandbox:
        """The way out of a container on the LAN is the LAN's own, unless it has another network."""
        on = {attachment.network for attachment in sandbox.attachments}
        has_other = any(id_ not in closed and not networks[id_].parent for id_ in on)
        is_on_bridge = sandbox.gateway is not None and sandbox.gateway.meets
        if has_other or is_on_bridge or on.isdisjoint(faults):
            return sandbox
        return replace(sandbox, gateway=None)

    in_use, used_before = _in_use(topology), _in_use(before) if before else set()
    lans = [n for n in networks.values() if n.parent and n.id in in_use and not faults.get(n.id)]
    clashes = _clashes(sorted(lans, key=lambda lan: (lan.id not in used_before, lan.id)))

    def without_clashes(sandbox: Sandbox) -> Sandbox:
        """The kernel would change the mode of all on that parent, and not refuse the new one."""
        kept = tuple(a for a in sandbox.attachments if a.network not in clashes)
        return sandbox if kept == sandbox.attachments else replace(sandbox, attachments=kept)

    sandboxes = tuple(without_clashes(without_gateway(one)) for one in topology.sandboxes)
    has_ipv6 = any(sandbox.gateway and sandbox.gateway.address_ipv6 for sandbox in sandboxes)
    changed = replace(
        topology,
        networks=tuple(networks.values()),
        sandboxes=sandboxes,
        # Where a task has taken over the address of one whose node is down, the last one counts.
        endpoints=tuple(sorted(topology.endpoints, key=lambda e: e.vtep not in topology.masked)),
        gateway_ipv6=topology.gateway_ipv6 if has_ipv6 else None,
    )
    return changed, {
        sandbox.id: fault
        for sandbox in topology.sandboxes
        for attachment in sandbox.attachments
        if (fault := faults.get(attachment.network) or clashes.get(attachment.network))
    }


def _in_use(topology: Topology) -> set[str]:
    return {a.network for sandbox in topology.sandboxes for a in sandbox.attachments}


def _clashes(lans: Iterable[Network]) -> dict[str, str]:
    """Return why networks cannot be on a parent that an earlier one of *lans* has in another way.

    Only this host can tell: the managers know neither its own networks nor its configurations.
    """
    first: dict[str, Network] = {}
    found: dict[str, str] = {}
    for lan in (one for one in lans if one.wire != VETH):  # a bridge's ports leave it as it is
        holder = first.setdefault(lan.parent, lan)
        theirs, own = (wire_with(one.wire, one.mode, one.flag) for one in (holder, lan))
        if own != theirs:
            found[lan.id] = (
                f"network {holder.name} uses {lan.parent} of this node as {theirs}: network "
                f"{lan.name} cannot be there as {own} at the same time"
            )
    return found


def _wired(
    network: Network, view: NetworkView, configs: Mapping[str, str], wires: Wires
) -> tuple[Network, str]:
    """Return *network* on its interface, and what keeps containers off it; "" if nothing does."""
    lan = view.lan
    assert lan is not None
    own, subnets = _read_config(configs.get(lan.config, "{}"))
    parent = own or lan.parent
    interface, vlan = split_parent(parent)
    is_made = interface in wires.interfaces and VLAN in wires.kinds  # unless the host has it itself
    fault = ""
    if lan.driver not in wires.kinds:
        fault = f"the kernel of this node has no {lan.driver} for network {view.name}"
    elif not is_interface(parent) or not (parent in wires.interfaces or is_made):
        fault = f"this node has no interface {parent[:40]!r} for network {view.name}"
        fault += (
            f"; name its own with `network create --config-only -o parent=… {lan.config}` there"
            if lan.config
            else "; keep the service to nodes that have it with a constraint"
        )
    elif subnets and view.subnet not in subnets:
        fault = (
            f"{lan.config} has {subnets[0]} on this node, and network {view.name} {view.subnet}: "
            "a network is one LAN for all nodes; make one for each LAN"
        )
    goes_out = not view.internal
    wired = replace(
        network,
        vni=0,
        multicast=False,
        parent=parent if is_interface(parent) else lan.parent,
        wire=lan.driver,
        mode=lan.mode,
        flag=lan.flag,
        vlan=vlan if is_made and not fault else 0,
        router=ip_address(view.gateway) if goes_out else None,
        router_ipv6=IPv6Address(lan.gateway_ipv6) if goes_out and lan.gateway_ipv6 else None,
        more_routers=tuple(map(ip_address, lan.more_gateways)),
    )
    return wired, fault


def _read_config(document: str) -> tuple[str, list[str]]:
    """Return the parent and the subnets of a configuration network, which the API has checked."""
    fields = Fields(json.loads(document))
    ipam = fields.child("IPAM")
    subnets = [config.text("Subnet") for config in ipam.children("Config")] if ipam else []
    return fields.text_map("Options").get(PARENT_OPTION, ""), list(filter(None, subnets))
