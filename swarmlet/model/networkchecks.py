"""What the spec of a network must be before it enters the store, as in validation.py. Pure."""

from __future__ import annotations

import ipaddress

from swarmlet.fields.errors import SpecError
from swarmlet.model.specs import NetworkSpec, Subnet
from swarmlet.model.subnets import IPNetwork, gateway_fault
from swarmlet.model.validation import (
    MTU_MIN,
    MTU_OPTION,
    SWARM_DRIVERS,
    check_address,
    check_labels,
    check_name,
    check_network,
    read_mtu,
)
from swarmlet.util.numerals import is_number

#: Of one family in one network. Each is compared with every other one.
SUBNETS_MAX = 64
#: The smallest subnet has eight addresses.
HOST_BITS_MIN = 3


def check_network_spec(spec: NetworkSpec) -> None:
    check_name(spec.name, "name", "network")
    check_labels(spec.labels, "labels")
    if spec.driver not in SWARM_DRIVERS:
        raise SpecError("driver", f"{spec.driver!r} is not supported; use overlay")
    if MTU_OPTION in spec.options:
        read_mtu(spec.options[MTU_OPTION], f"options.{MTU_OPTION}")
    if max(len(spec.subnets), len(spec.subnets_ipv6)) > SUBNETS_MAX:
        raise SpecError("ipam.config", f"more than {SUBNETS_MAX} subnets; give larger ones")
    _check_subnets_are_named(spec)
    subnets: list[IPNetwork] = []
    for position, one in enumerate((*spec.subnets, *spec.subnets_ipv6)):
        path, is_beside = f"ipam.config[{position}]", position >= len(spec.subnets)
        subnet = _check_subnet(spec, one.subnet, f"{path}.subnet", is_beside=is_beside)
        for other in filter(subnet.overlaps, subnets):
            raise SpecError(f"{path}.subnet", f"{subnet} overlaps {other}")
        _check_parts(one, subnet, path)
        # Nothing goes by the gateway of an overlay, and the first release took any address for it.
        if spec.is_lan and one.gateway and (fault := gateway_fault(subnet, one.gateway)):
            raise SpecError(f"{path}.gateway", fault)
        subnets.append(subnet)
    for name, address in spec.reserved.items():
        path = f"ipam.config[0].auxiliary_addresses.{name}"
        parsed = _check_plain(address, path)
        alike = [subnet for subnet in subnets if subnet.version == parsed.version]
        if not alike:
            raise _needs_subnet("an address")
        if not any(parsed in subnet for subnet in alike):
            raise SpecError(path, f"{address} is not in {' or '.join(map(str, alike))}")
    if spec.ingress and spec.more:
        raise SpecError(
            "ipam.config[1].subnet", "the ingress network has one subnet: give a larger"
        )
    if spec.ingress and has_small_mtu(spec):  # every node is on it, whatever its release
        raise SpecError(f"options.{MTU_OPTION}", f"the ingress network needs {MTU_MIN} or more")
    if spec.ingress and not spec.has_ipv4:
        raise SpecError("ingress", "the ingress network has IPv4: leave out --ipv4=false")


def has_small_mtu(spec: NetworkSpec) -> bool:
    text = spec.options.get(MTU_OPTION, "")
    return is_number(text) and 0 < int(text) < MTU_MIN


def _check_subnets_are_named(spec: NetworkSpec) -> None:
    if not spec.subnet and (spec.gateway or spec.ip_range or spec.more):
        raise _needs_subnet(
            "a gateway" if spec.gateway else "an IP range" if spec.ip_range else "each entry"
        )
    if spec.subnet_ipv6:
        return
    if spec.ip_range_ipv6 or spec.more_ipv6:
        raise _needs_subnet("an IP range" if spec.ip_range_ipv6 else "each entry")
    if (
        spec.gateway_ipv6
        and not _check_plain(spec.gateway_ipv6, "ipam.config[1].gateway").is_link_local
    ):
        raise _needs_subnet("a gateway")


def _needs_subnet(what: str) -> SpecError:
    return SpecError("ipam.config[0].subnet", f"{what} needs a subnet: give it with --subnet")


def _check_subnet(spec: NetworkSpec, text: str, path: str, *, is_beside: bool) -> IPNetwork:
    subnet = check_network(text, path)
    if subnet.version == 6 and not (spec.ipv6 or is_beside):
        raise SpecError(path, f"{subnet} is of IPv6, which needs --ipv6")
    if subnet.version != (version := 4 if spec.has_ipv4 and not is_beside else 6):
        raise SpecError(path, f"{subnet} is not a subnet of IPv{version}")
    shortest, longest = 1 if is_beside else 8, subnet.max_prefixlen - HOST_BITS_MIN
    if not shortest <= subnet.prefixlen <= longest:
        raise SpecError(path, f"/{subnet.prefixlen} is not /{shortest} to /{longest}")
    return subnet


def _check_parts(one: Subnet, subnet: IPNetwork, path: str) -> None:
    if one.gateway:
        gateway = _check_plain(one.gateway, f"{path}.gateway")
        is_on_link = gateway.version == subnet.version == 6 and gateway.is_link_local
        if gateway not in subnet and not is_on_link:
            raise SpecError(f"{path}.gateway", f"{one.gateway} is not in {subnet}")
    if one.ip_range:
        part = check_network(one.ip_range, f"{path}.ip_range")
        if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
            raise SpecError(f"{path}.ip_range", f"{part} is not in {subnet}")


def _check_plain(text: str, path: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    return check_network(str(check_address(text, path)), path).network_address
