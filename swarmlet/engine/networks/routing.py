"""Networks whose containers are reached at their own addresses: Docker's gateway modes. Pure.

    nat              they have the host's address outside; its ports lead to theirs
    nat-unprotected  so too, and a client with a route to them reaches all of their ports
    routed           they have their own address outside, and their published ports are open there
    isolated         of an internal network: the host has no address there

Ports that are routed take none of the host, so a container's record does not have them.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from overlay.topology import IPAddress, Opening, Protocol, goes_by_lan, is_interface
from swarmlet.engine.records import (
    NO_NETWORK,
    Attachment,
    ContainerRecord,
    LocalNetwork,
    PortRequest,
)

MODE_OPTIONS = {
    version: f"com.docker.network.bridge.gateway_mode_ipv{version}" for version in (4, 6)
}
MODES = NAT, UNPROTECTED, ROUTED, ISOLATED = "nat", "nat-unprotected", "routed", "isolated"
#: The host's interfaces, with colons between, by which published ports are reached as if routed.
TRUSTED_OPTION = "com.docker.network.bridge.trusted_host_interfaces"
#: The address that the containers of a bridge have outside.
SOURCE_OPTIONS = {version: f"com.docker.network.host_ipv{version}" for version in (4, 6)}
ANY = {4: "0.0.0.0", 6: "::"}


def mode_of(network: LocalNetwork, version: int) -> str:
    if network.internal or network.parent:
        return ISOLATED
    return network.options.get(MODE_OPTIONS[version], NAT)


def sources_of(options: Mapping[str, str]) -> dict[int, IPAddress]:
    """Return by version of IP the addresses of the SOURCE_OPTIONS, but for what cannot be one."""
    found: dict[int, IPAddress] = {}
    for version, option in SOURCE_OPTIONS.items():
        with suppress(ValueError):
            address = ipaddress.ip_address(options.get(option, "").replace("%", "?"))
            is_for_wires = not (
                address.is_unspecified or address.is_loopback or address.is_multicast
            )
            if address.version == version and is_for_wires:
                found[version] = address
    return found


def is_shut_in(attached: Iterable[Attachment], networks: Mapping[str, LocalNetwork]) -> bool:
    """Whether none of *attached* leads out by the host: on a LAN the way out is the LAN's own."""
    return not any(_leads_out(a, networks) for a in attached)


def _leads_out(attachment: Attachment, networks: Mapping[str, LocalNetwork]) -> bool:
    if attachment.swarm:
        return not attachment.swarm.internal
    if attachment.network == NO_NETWORK:
        return False
    network = networks.get(attachment.network)  # the default bridge is in no table
    return network is None or not (network.internal or network.goes_by_lan)


def is_internal(attachment: Attachment, networks: Mapping[str, LocalNetwork]) -> bool:
    """Such networks come last among a container's interfaces and its own lines in /etc/hosts.

    A server that listens at the address of its host name must be where published ports arrive.
    """
    network = attachment.swarm or networks.get(attachment.network)
    return network is not None and network.internal


def way_out(record: ContainerRecord, networks: Mapping[str, LocalNetwork]) -> Attachment | None:
    """Return the network whose options say how the ports of *record* are published.

    Of those that lead out by the host it is the first with the highest priority; an overlay only if
    there is no other. None: the host is not its way out, so no port of the host can lead to it.
    """
    by_host = [a for a in record.config.attachments if _leads_out(a, networks)]
    lans = (
        a.priority
        for a in record.config.attachments
        if (lan := networks.get(a.network)) and lan.goes_by_lan
        if lan.has_ipv4 and not lan.internal
    )
    if goes_by_lan(lans, (a.priority for a in by_host)):
        return None  # its answers would leave by the LAN
    return max(by_host, key=lambda a: (not a.swarm, a.priority), default=None)


def is_direct(network: LocalNetwork) -> bool:
    """Whether anything of *network* may be reached by a route to it."""
    modes = {mode_of(network, version) for version in ANY}
    return ISOLATED not in modes and (modes != {NAT} or bool(network.options.get(TRUSTED_OPTION)))


def trusted_of(text: str) -> tuple[str, ...]:
    """Return the interfaces of a TRUSTED_OPTION. Raises ValueError."""
    names = tuple(filter(None, text.split(":")))
    if not all(map(is_interface, names)):
        raise ValueError(f"{text[:40]!r} is not a list of interfaces, such as eth0:wg0")
    return names


def routed_versions(record: ContainerRecord, networks: Mapping[str, LocalNetwork]) -> list[int]:
    """Those of IP in which the ports of *record* are routed, as its way out has it."""
    way = way_out(record, networks)
    if way is None or (first := networks.get(way.network)) is None:
        return []
    has = {4: first.has_ipv4, 6: first.ipv6 is not None or not first.has_ipv4}
    return [version for version in ANY if has[version] and mode_of(first, version) == ROUTED]


def translated(requests: Iterable[PortRequest], routed: Sequence[int]) -> Iterator[PortRequest]:
    """Return what is left of *requests* for ports of the host, beside the *routed* versions."""
    for request in requests:
        left = [version for version in versions_of(request) if version not in routed]
        if len(left) == 1 and not request.address:
            yield replace(request, address=ANY[left[0]])
        elif left:
            yield request


def versions_of(request: PortRequest) -> tuple[int, ...]:
    return (6 if ":" in request.address else 4,) if request.address else (4, 6)


def openings(
    record: ContainerRecord, requests: Sequence[PortRequest], networks: Mapping[str, LocalNetwork]
) -> Iterator[Opening]:
    """Return what is open at the addresses of *record*, which publishes *requests*."""
    for a in record.config.attachments:
        if (network := networks.get(a.network)) is None:
            continue
        trusted = trusted_of(network.options.get(TRUSTED_OPTION, ""))
        for address in map(ipaddress.ip_address, filter(None, (a.address, a.address_ipv6))):
            mode = mode_of(network, address.version)
            own = (r for r in requests if address.version in versions_of(r))
            ports = frozenset((Protocol(r.protocol), r.target) for r in own)
            if mode == UNPROTECTED:
                yield Opening(address, None)
            elif mode == ROUTED:
                yield Opening(address, ports)
            elif mode == NAT and trusted and ports:
                yield Opening(address, ports, trusted)
