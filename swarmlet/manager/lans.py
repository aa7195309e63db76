"""What a network of the swarm must be to be a part of a LAN (macvlan, ipvlan). Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from swarmlet.fields.errors import SpecError
from swarmlet.model import Network, NetworkSpec
from swarmlet.model.lans import (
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
from swarmlet.model.validation import INTERFACE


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
