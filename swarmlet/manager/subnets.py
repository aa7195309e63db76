"""Chooses and checks the subnets and VNIs of new networks, macvlan and ipvlan included. Pure."""

from __future__ import annotations

import ipaddress
import itertools
import random
import zlib
from collections.abc import Iterable, Mapping

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import ClusterState
from swarmlet.fields.errors import SpecError
from swarmlet.manager.addresses import parse_subnet
from swarmlet.manager.errors import Exhausted
from swarmlet.manager.hostconflicts import Used, used_addresses
from swarmlet.model import (
    Cluster,
    ClusterSpec,
    Network,
    NetworkId,
    NetworkSpec,
    NodeId,
)
from swarmlet.model.networkoptions import (
    FLAG_OPTION,
    FLAGS,
    IPVLAN,
    LAN_MODES,
    PARENT_OPTION,
    mode_of,
    wire_of,
    wire_with,
)
from swarmlet.model.specs import Subnet
from swarmlet.model.subnets import hides, roomy_subnet, usual_gateway
from swarmlet.model.validation import INTERFACE
from swarmlet.util.numerals import is_number

# What a network of the swarm must be to be a part of a LAN (macvlan, ipvlan).


def check_lan(spec: NetworkSpec) -> None:
    """Raises SpecError."""
    if not spec.subnet:
        reason = "is missing: give the LAN's, as in --subnet 192.168.1.0/24"
        raise SpecError("ipam.config[0].subnet", reason)
    if not INTERFACE.match(parent := spec.options.get(PARENT_OPTION, "")):
        wrong = f"{parent[:40]!r} is not the name of an interface" if parent else "is missing"
        reason = f"{wrong}: name that of the nodes on the LAN, as in -o parent=eth0"
        raise SpecError(f"options.{PARENT_OPTION}", reason)
    option, modes = LAN_MODES[spec.driver]
    if (mode := mode_of(spec.driver, spec.options)) not in modes:
        raise SpecError(f"options.{option}", f"{mode[:40]!r} is not {' or '.join(modes)}")
    if spec.driver == IPVLAN and (flag := spec.options.get(FLAG_OPTION)) and flag not in FLAGS:
        raise SpecError(f"options.{FLAG_OPTION}", f"{flag[:40]!r} is not {' or '.join(FLAGS)}")
    if spec.ingress:
        raise SpecError("ingress", "the ingress network is an overlay: say --driver overlay")
    if spec.encrypted:
        raise SpecError("options.encrypted", "only an overlay can be: leave it out")


def check_wire(spec: NetworkSpec, others: Iterable[Network]) -> None:
    """Raises SpecError if one of the *others* has its parent in another way.

    Of networks that are made from a configuration, each node names the parent for itself.
    """
    parent, wire = spec.options.get(PARENT_OPTION), wire_of(spec.driver, spec.options)
    for network in others:
        other = network.spec
        is_beside = other.is_lan and other.options.get(PARENT_OPTION) == parent
        theirs = wire_with(other.driver, mode_of(other.driver, other.options), network.ipvlan_flag)
        if is_beside and theirs != wire and not (spec.config_from or other.config_from):
            reason = f"network {other.name} uses {parent} as {theirs}: {wire} cannot be there, too"
            raise SpecError(f"options.{PARENT_OPTION}", reason)


def are_apart(one: Subnet, other: Subnet) -> bool:
    """Whether they are parts of one subnet that have no address in common."""
    ranges = [ipaddress.ip_network(s.ip_range) for s in (one, other) if s.ip_range]
    is_same = ipaddress.ip_network(one.subnet) == ipaddress.ip_network(other.subnet)
    return len(ranges) == 2 and is_same and not ranges[0].overlaps(ranges[1])


VNI_MIN, VNI_MAX = 4097, (1 << 24) - 1
#: The ingress network is larger than others by so many bits, where the pool allows it: each node
#: has an address there, and each task that publishes a port.
INGRESS_BITS = 4
#: Where subnets come from when the hosts use all of the default pool themselves.
SPARE_POOLS = ("100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16")


def refuse_on_ingress(state: ClusterState, address: str) -> None:
    """Raises SpecError: a host with *address* would lose its own network to the ingress network.

    Every host has an interface there.
    """
    ingress = state.ingress
    if (
        ingress
        and address
        and ipaddress.ip_address(address) in ipaddress.ip_network(ingress.subnet)
    ):
        raise SpecError(
            "address",
            f"{address} is in {ingress.subnet}, which this swarm uses for published ports: move "
            "that network (`swarmlet network rm`, then `create --ingress --subnet`), or this host",
        )


def refuse_other_family(state: ClusterState, address: str) -> None:
    """Raises SpecError: the others reach each other over IPv4 and not over IPv6, or the reverse."""
    others = {node.facts.address for node in state.nodes.values() if node.facts.address}
    versions = {ipaddress.ip_address(other).version for other in others}
    if address and versions and ipaddress.ip_address(address).version not in versions:
        raise SpecError(
            "address",
            f"{address}: the nodes of this swarm reach each other by IPv{min(versions)}. Give an "
            "address of that with --advertise-addr",
        )


def choose_subnet(
    state: ClusterState, spec: NetworkSpec, cluster: Cluster, hosts: Mapping[NodeId, HostView]
) -> tuple[str, str]:
    """The subnet and the gateway of a new network: none that a host uses itself.

    Raises:
        SpecError: the subnet that was asked for overlaps another network's, or a host's own.
        Exhausted: the pools are used up.
    """
    if not spec.has_ipv4:
        return str(ipaddress.ip_network(spec.subnet)), gateway_of(spec.subnets[0], spec)
    used = list(used_addresses(state, hosts))
    used += [
        Used(parse_subnet(node.facts.address), node, "its own address", is_link=True)
        for node in state.nodes.values()
        if node.facts.address
    ]
    concerning = [one for one in used if one.concerns(spec)]
    for position, asked in enumerate(spec.subnets):
        path = f"ipam.config[{position}].subnet"
        _refuse_used(asked.subnet, () if spec.is_lan else concerning, path)
        _refuse_shared(spec, asked, state.networks.values(), path)
    # Hosts are on no other overlay, so those may have a piece of a host's IPv6 prefix.
    if spec.ingress and spec.subnet_ipv6:
        _refuse_used(spec.subnet_ipv6, used, f"ipam.config[{len(spec.subnets)}].subnet")
    if spec.subnet:
        return spec.subnet, gateway_of(spec.subnets[0], spec)
    pools = cluster.spec.pools
    if pools == ClusterSpec().pools:
        pools += _spare_pools(used)  # a VPN may lead to all of the usual one
    bits, more = cluster.spec.subnet_bits, INGRESS_BITS if spec.ingress else 0
    taken = [parse_subnet(one.subnet) for row in state.networks.values() for one in row.subnets]
    # Clear of the nodes' bridges too, while there is room: a container may be on both.
    for avoided, pool in itertools.product((used, concerning), map(ipaddress.ip_network, pools)):
        subnet = roomy_subnet(pool, bits, more, [*taken, *(one.subnet for one in avoided)])
        if subnet is not None:
            return str(subnet), str(subnet[1])
    raise Exhausted(
        f"the address pools ({', '.join(pools)}) have no free subnet; give the network one "
        "with --subnet that no node's host uses itself"
    )


def _spare_pools(used: Iterable[Used]) -> tuple[str, ...]:
    """Tailscale shows single addresses of the first one, but its firewall drops all the others."""
    first, *others = SPARE_POOLS
    is_used = any(one.subnet.overlaps(ipaddress.ip_network(first)) for one in used)
    return (*others, first) if is_used else SPARE_POOLS


def _refuse_used(subnet: str, used: Iterable[Used], path: str) -> None:
    wanted = ipaddress.ip_network(subnet)
    for one in used:
        if hides(wanted, one.subnet, is_link=one.is_link):
            raise SpecError(
                path,
                f"{wanted} is in use outside of the swarm: {one}. Tasks would not reach "
                "the hosts there; choose another",
            )


def unique_ipv6(rng: random.Random) -> str:
    """Return a subnet that nobody else has (RFC 4193)."""
    return str(ipaddress.IPv6Network((0xFD << 120 | rng.randrange(1 << 40) << 80, 64)))


def refuse_shared_ipv6(state: ClusterState, network: Network) -> None:
    """Raises SpecError: the new *network* could give out an IPv6 address of another one."""
    others = [other for other in state.networks.values() if not _pair_alike(network, other)]
    for position, one in enumerate(network.all_subnets):
        if ":" in one.subnet:
            _refuse_shared(network.spec, one, others, f"ipam.config[{position}].subnet")


def _pair_alike(one: Network, other: Network) -> bool:
    """Whether two networks on one LAN are apart in IPv6 because they are in IPv4."""
    subnets = [[subnet.subnet for subnet in network.subnets] for network in (one, other)]
    return one.is_paired and other.is_paired and subnets[0] == subnets[1]


def _refuse_shared(spec: NetworkSpec, asked: Subnet, others: Iterable[Network], path: str) -> None:
    wanted = parse_subnet(asked.subnet)
    advice = "; networks on one LAN need an --ip-range each" if spec.is_lan else ""
    for other in others:
        may_share = spec.is_lan and other.spec.is_lan
        for theirs in other.all_subnets:
            is_alike = (":" in theirs.subnet) == (wanted.version == 6)
            overlaps = is_alike and wanted.overlaps(parse_subnet(theirs.subnet))
            if overlaps and not (may_share and are_apart(asked, theirs)):
                reason = f"{wanted} overlaps {theirs.subnet} of network {other.spec.name}"
                raise SpecError(path, reason + advice)


def choose_vni(state: ClusterState, network: NetworkId, asked: str = "") -> int:
    """The first of the list *asked* for that can be had, else one as random as *network*'s id.

    Not the next free one, which may be of a network that was just removed: a node that no
    manager reaches still has that, and its frames would arrive in the new one.
    """
    taken = {network.vni for network in state.networks.values()}
    for number in (int(text) for text in asked.split(",") if is_number(text)):
        if 0 < number <= VNI_MAX and number not in taken:
            return number
    first = VNI_MIN + zlib.crc32(network.encode()) % (VNI_MAX + 1 - VNI_MIN)
    for vni in itertools.chain(range(first, VNI_MAX + 1), range(VNI_MIN, first)):
        if vni not in taken:
            return vni
    raise Exhausted("all VNIs are in use")


def gateway_of(one: Subnet, spec: NetworkSpec) -> str:
    """Return the gateway of a subnet of *spec*. That of a LAN is its router, whatever the range."""
    ip_range = "" if spec.is_lan else one.ip_range
    return one.gateway or usual_gateway(parse_subnet(one.subnet), ip_range, spec.reserved.values())
