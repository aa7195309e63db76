"""The interfaces of this host that its networks name: a LAN's parent, a bridge's name. Sync.

A name that is free becomes that of the host's interface on the network (overlay/hostlinks.py). With
INHIBIT_OPTION, or where the host has that bridge already, the containers are ports of a bridge of
the host instead, as on a LAN. If the host is the gateway there, they also have the usual way out,
since we put no rules on a bridge that others use.
"""

from __future__ import annotations

import ipaddress
import logging
import socket
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from overlay import hostbridges
from overlay.hostaddresses import HostPrefix
from overlay.sublinks import VLAN, knows
from overlay.topology import IPAddress, is_interface
from swarmlet.docker.units import NO, YES
from swarmlet.engine.errors import Forbidden, Invalid
from swarmlet.engine.networks.addressing import MASQUERADE_OPTION, gateway_of, has_named_link
from swarmlet.engine.records import NETWORKS_FILE, LocalNetwork, LocalNetworks
from swarmlet.model.networkoptions import PARENT_OPTION, split_parent
from swarmlet.network.host import NAMING
from swarmlet.network.interfaces import is_own
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.recordfile import DamagedRecord, read_record

logger = logging.getLogger(__name__)

NAME_OPTION = "com.docker.network.bridge.name"
INHIBIT_OPTION = "com.docker.network.bridge.inhibit_ipv4"


class Named(NamedTuple):
    """The fields of a LocalNetwork that its options give."""

    link: str = ""
    host_bridge: str = ""
    makes_bridge: bool = False
    gives_address: bool = False


def name_fault(name: str) -> str:
    """Why NAME_OPTION cannot be *name*; "" if it can. Pure."""
    if name and (not is_interface(name) or name in ("all", "default")):  # the kernel's own words
        return "give up to 15 letters, digits, '.', '_' or '-', such as br-shop"
    if name.startswith(own := NAMING.links.rstrip("*")):
        return f"those that begin with {own} are for swarmlet's own interfaces"
    return ""


def named_by(
    options: Mapping[str, str],
    id_: str,
    subnet: str,
    others: Iterable[LocalNetwork],
    of_host: Collection[HostPrefix],
) -> Named:
    """Return what the *options* of the new bridge network *id_* come to. Raises Forbidden."""
    is_inhibited = options.get(INHIBIT_OPTION) in YES
    name = options.get(NAME_OPTION) or (f"br-{id_[:SHORT_ID]}" if is_inhibited else "")
    if not name:
        return Named()
    for other in others:
        if name in (other.link, other.host_bridge):
            raise Forbidden(
                f"cannot create network ({name}): conflicts with network {other.name} ({name}): "
                "networks have same bridge name"
            )
    link = hostbridges.find(name)
    # Ours may linger after its network was removed.
    if link is None or link.alias == NAMING.second_end:
        return Named(host_bridge=name, makes_bridge=True) if is_inhibited else Named(link=name)
    if link.kind != "bridge":
        raise Forbidden(f"this host's interface {name} is not a bridge: choose another name")
    own = sorted(str(one.subnet) for one in of_host if one.interface == name and one.is_link)
    if is_inhibited or _is_among(subnet, own):
        return Named(host_bridge=name)
    if not own:
        return Named(host_bridge=name, gives_address=True)
    raise Forbidden(
        f"this host has a bridge {name} with addresses already: to put containers on it, give "
        f"--subnet {own[0]}; else choose another name"
    )


def with_way_out(network: LocalNetwork) -> LocalNetwork:
    """Return the new *network* with a `link` or `goes_by_host`, if its router is the host."""
    if network.is_routed_here and not (network.internal or network.link):
        return replace(network, link=NAMING.bridge_link(network.id))
    options = network.options
    is_plain = options.get(INHIBIT_OPTION) in YES or options.get(MASQUERADE_OPTION) in NO
    if not network.host_bridge or network.internal or is_plain:
        return network
    router = str(gateway_of(network))
    is_given = network.gives_address and router == network.gateway
    return replace(network, goes_by_host=is_given or is_own(router))


def _is_among(subnet: str, others: Collection[str]) -> bool:
    try:
        return str(ipaddress.ip_network(subnet)) in others
    except ValueError:
        return False


def needs_preparing(network: LocalNetwork) -> bool:
    """Whether it names an interface of the host, which others may take or remove."""
    return has_named_link(network) or bool(network.parent)


def prepare(network: LocalNetwork) -> None:
    """Have what the containers of *network* need of the host's interfaces. Raises Invalid."""
    if has_named_link(network):
        there = hostbridges.find(network.link)
        if there is not None and there.alias != NAMING.second_end:
            raise Invalid(
                f"network {network.name} needs the name {network.link}, which another interface "
                "of this host has now: remove one of the two"
            )
    elif network.host_bridge:
        _have_bridge(network)
    elif network.parent:
        check_parent(split_parent(network.parent)[0] if network.vlan else network.parent)


def _have_bridge(network: LocalNetwork) -> None:
    name, there = network.host_bridge, hostbridges.find(network.host_bridge)
    if not (there.kind == "bridge" if there else network.makes_bridge):
        raise Invalid(f"network {network.name} needs the bridge {name}, which this host lacks")
    try:
        if there is None:
            hostbridges.make(name, network.id, NAMING, network.mtu)
        elif network.gives_address:
            hostbridges.set_addresses(there, _gateways(network), present=True)
    except OSError as exc:
        raise Invalid(f"bridge {name} of network {network.name} cannot be set up: {exc}") from exc


def _gateways(network: LocalNetwork) -> dict[IPAddress, int]:
    """With the lengths of their subnets."""
    pools = filter(None, (network.pool, network.ipv6))
    return {ipaddress.ip_address(p.gateway): int(p.subnet.partition("/")[2]) for p in pools}


def restore(networks: Iterable[LocalNetwork]) -> None:
    """Set up the bridges again after a reboot: other programs may wait to add their ports."""
    for network in (one for one in networks if one.makes_bridge or one.gives_address):
        try:
            _have_bridge(network)
        except (Invalid, OSError) as exc:
            logger.warning("bridge not set up network=%s reason=%s", network.name, exc)


def release(network: LocalNetwork) -> None:
    """Remove the bridge that was made for *network*, or the addresses that one got for it."""
    try:
        if network.makes_bridge:
            hostbridges.remove(network.host_bridge, network.id, NAMING)
        elif network.gives_address and (there := hostbridges.find(network.host_bridge)):
            hostbridges.set_addresses(there, _gateways(network), present=False)
    except OSError as exc:
        logger.warning("bridge not removed network=%s reason=%s", network.name, exc)


def giving_addresses(state_dir: Path) -> list[LocalNetwork]:
    """Without a daemon, return the networks whose gateways are on bridges of the host now."""
    try:
        found = read_record(state_dir / NETWORKS_FILE, LocalNetworks) or LocalNetworks()
    except DamagedRecord, OSError:
        return []
    return [one for one in found.networks if one.gives_address and is_own(one.gateway)]


def vlan_of(parent: str) -> int:
    """Return the VLAN for which *parent* is to be made; 0 if it is there. Raises Invalid."""
    interface, vlan = split_parent(parent)
    names = {name for _, name in socket.if_nameindex()}
    if not vlan or parent in names or interface not in names:
        check_parent(parent)
        return 0
    if not knows(VLAN):
        raise Invalid(f"Options.{PARENT_OPTION}: the kernel of this host has no VLANs")
    return vlan


def check_parent(name: str) -> None:
    """Raises Invalid."""
    example = "name the host's interface on the LAN, as in -o parent=eth0"
    if name == "lo":
        raise Invalid(f"Options.{PARENT_OPTION}: lo is not on a LAN: {example}")
    try:
        socket.if_nametoindex(name)
    except OSError:
        raise Invalid(
            f"Options.{PARENT_OPTION}: this host has no interface {name[:40]!r}; {example}"
        ) from None
