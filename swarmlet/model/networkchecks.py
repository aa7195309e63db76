"""What the spec of a network must be before it enters the store, as in validation.py. Pure."""

from __future__ import annotations

import ipaddress

from swarmlet.fields.errors import SpecError
from swarmlet.model.specs import NetworkSpec, Subnet
from swarmlet.model.validation import (
    MTU_OPTION,
    SWARM_DRIVERS,
    check_address,
    check_labels,
    check_name,
    check_network,
    read_mtu,
)

#: Of one network. Each is compared with every other one.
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
    if len(spec.subnets) > SUBNETS_MAX:
        raise SpecError("ipam.config", f"more than {SUBNETS_MAX} subnets; give larger ones")
    for position, one in enumerate(spec.subnets):
        _check_subnet(spec, position, one)
    for name, address in spec.reserved.items() if spec.subnet else ():
        path = f"ipam.config[0].auxiliary_addresses.{name}"
        parsed = _check_plain(address, path)
        own = [one.subnet for one in spec.subnets]
        if ":" in address and spec.subnet_ipv6:
            own = [spec.subnet_ipv6]
        if not any(parsed in check_network(subnet, path) for subnet in own):
            raise SpecError(path, f"{address} is not in {' or '.join(own)}")
    if not spec.subnet and (spec.gateway or spec.ip_range or spec.reserved or spec.more):
        what = "a gateway" if spec.gateway else "an IP range" if spec.ip_range else "an address"
        raise SpecError("ipam.config[0].subnet", f"{what} needs a subnet: give it with --subnet")
    if spec.ingress and spec.more:
        raise SpecError(
            "ipam.config[1].subnet", "the ingress network has one subnet: give a larger"
        )
    if spec.ingress and not spec.has_ipv4:
        raise SpecError("ingress", "the ingress network has IPv4: leave out --ipv4=false")
    if spec.subnet_ipv6:
        path = "ipam.config[1].subnet"
        if not spec.ipv6:
            raise SpecError(path, f"{spec.subnet_ipv6} is of IPv6, which needs --ipv6")
        if check_network(spec.subnet_ipv6, path).version != 6:
            raise SpecError(path, f"{spec.subnet_ipv6} is not an IPv6 subnet such as fd00:20::/64")


def _check_subnet(spec: NetworkSpec, position: int, one: Subnet) -> None:
    path = f"ipam.config[{position}]"
    subnet = check_network(one.subnet, f"{path}.subnet")
    if subnet.version == 6 and not spec.ipv6:
        raise SpecError(f"{path}.subnet", f"{subnet} is of IPv6, which needs --ipv6")
    longest = subnet.max_prefixlen - HOST_BITS_MIN
    if not 8 <= subnet.prefixlen <= longest:
        raise SpecError(f"{path}.subnet", f"/{subnet.prefixlen} is not /8 to /{longest}")
    for other in spec.subnets[:position]:
        if subnet.version == 6 or not spec.has_ipv4:
            raise SpecError(f"{path}.subnet", "a network has one subnet of IPv6; give one")
        if subnet.overlaps(ipaddress.IPv4Network(other.subnet)):
            raise SpecError(f"{path}.subnet", f"{subnet} overlaps {other.subnet}")
    if one.gateway and _check_plain(one.gateway, f"{path}.gateway") not in subnet:
        raise SpecError(f"{path}.gateway", f"{one.gateway} is not in {subnet}")
    if one.ip_range:
        part = check_network(one.ip_range, f"{path}.ip_range")
        if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
            raise SpecError(f"{path}.ip_range", f"{part} is not in {subnet}")


def _check_plain(text: str, path: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    return check_network(str(check_address(text, path)), path).network_address
