"""How the members of a network find each other: addresses, virtual IPs and names.

Pure. Each is kept in the *memo* for as long as what it is made of stays the same.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from ipaddress import IPv6Address
from typing import Any, TypeAlias, cast

from overlay.memo import Memo
from overlay.topology import (
    NAME_LENGTH_MAX,
    Endpoint,
    IPAddress,
    Name,
    NetworkId,
    Protocol,
    VirtualIp,
)
from swarmlet.cluster.session import EndpointView, NetworkView, ServiceNetwork, ServiceView
from swarmlet.model import ORDINAL, OUTSIDE, NodeId, ServiceId
from swarmlet.model.podnames import tasks_name
from swarmlet.model.subnets import ipv6_beside
from swarmlet.util.numerals import SHORT_ID

#: Addresses that are parsed once: at each change that took half of the time, with 400 services.
ADDRESSES_KEPT = 1 << 14

Networks: TypeAlias = Mapping[Any, NetworkView]
#: Addresses of the ready tasks by service and network, of IPv4 and IPv6.
_Ready: TypeAlias = Mapping[tuple[ServiceId, str], list[IPAddress]]


@lru_cache(ADDRESSES_KEPT)
def ip(text: str) -> IPAddress:
    return ipaddress.ip_address(text)


def ipv6_of(network: NetworkView | None, address: IPAddress, given: str = "") -> IPv6Address | None:
    """The IPv6 address beside *address*, if the *network* has any: as *given*, or paired."""
    if network is None or not network.subnet_ipv6:
        return None
    if given:
        return cast(IPv6Address, ip(given))
    return ipv6_beside(str(address), network.subnet, network.subnet_ipv6)


def _both(network: NetworkView, holder: EndpointView | ServiceNetwork) -> tuple[IPAddress, ...]:
    """The address of *holder*, and the IPv6 one."""
    own = ip(holder.address)
    other = ipv6_of(network, own, holder.address_ipv6)
    return (own,) if other is None else (own, other)


def _addresses_of(endpoint: EndpointView, network: NetworkView) -> tuple[IPAddress, ...]:
    return _both(network, endpoint) if endpoint.takes_ipv6 else (ip(endpoint.address),)


def ready_addresses(endpoints: Iterable[EndpointView], networks: Networks) -> _Ready:
    return _by_service((e for e in endpoints if e.ready), networks)


def stand_ins(endpoints: Iterable[EndpointView], networks: Networks) -> _Ready:
    """Where a virtual IP leads while no task is ready: to one whose ports are waited for.

    Members of a cluster meet at one port before they open that for clients. One task only: a script
    that has waited for a port must not be refused by another task next.
    """
    opening = sorted((e for e in endpoints if e.opening), key=lambda e: e.task)
    return _by_service({(e.service, e.network): e for e in opening}.values(), networks)


def _by_service(endpoints: Iterable[EndpointView], networks: Networks) -> _Ready:
    found: dict[tuple[ServiceId, str], list[IPAddress]] = {}
    # The same order on every host and at every look.
    for endpoint in sorted(endpoints, key=lambda e: int(ip(e.address))):
        key = (endpoint.service, str(endpoint.network))
        found.setdefault(key, []).extend(_addresses_of(endpoint, networks[endpoint.network]))
    return found


def _served(
    network: NetworkView, entry: ServiceNetwork, tasks: Collection[IPAddress]
) -> Iterator[IPAddress]:
    """A service's virtual address, and the IPv6 one unless its ready *tasks* have none."""
    for one in _both(network, entry):
        if not tasks or any(task.version == one.version for task in tasks):
            yield one


def _entries(
    services: Iterable[ServiceView], networks: Networks, ready: _Ready
) -> Iterator[tuple[ServiceView, ServiceNetwork, NetworkView, list[IPAddress]]]:
    """Each service on each of its networks, with the addresses of its ready tasks there."""
    for service in services:
        for entry in service.networks:
            if (network := networks.get(entry.network)) is not None:
                yield service, entry, network, ready.get((service.id, network.id), [])


def virtual_ips(
    services: Iterable[ServiceView], networks: Networks, ready: _Ready, memo: Memo
) -> Iterator[VirtualIp]:
    for service, entry, network, tasks in _entries(services, networks, ready):
        key = service.id, network.id, "virtual"
        yield from memo.each(key, _virtual_ips, service, entry, network, tasks)


def _virtual_ips(
    service: ServiceView, entry: ServiceNetwork, network: NetworkView, tasks: Sequence[IPAddress]
) -> Iterator[VirtualIp]:
    for address in _both(network, entry) if entry.address else ():
        yield VirtualIp(
            network=NetworkId(network.id),
            address=address,
            backends=tuple(task for task in tasks if task.version == address.version),
            translated=tuple(
                (Protocol(one.protocol.value), one.port, one.target) for one in service.inner
            ),
            service=service.id,
        )


def endpoints_of(
    told: Iterable[EndpointView],
    networks: Networks,
    vteps: Mapping[NodeId, IPAddress],
    memo: Memo,
) -> Iterator[Endpoint]:
    for one in told:
        key = one.task, one.network
        yield from memo.each(key, _endpoints, one, networks[one.network], vteps[one.node])


def _endpoints(endpoint: EndpointView, network: NetworkView, vtep: IPAddress) -> Iterator[Endpoint]:
    for address in _addresses_of(endpoint, network):
        yield Endpoint(network=NetworkId(network.id), address=address, mac=endpoint.mac, vtep=vtep)


def names(
    services: Iterable[ServiceView],
    networks: Networks,
    endpoints: Collection[EndpointView],
    ready: _Ready,
    begun: Collection[str],
    memo: Memo,
) -> Iterable[Name]:
    """*begun* are own tasks that start or run, of which the managers may not have told yet."""
    service_names = {service.id: service.name for service in services}
    stacks = {service.id: service.stack for service in services}
    starting = _by_service(
        (e for e in endpoints if not e.ready and (e.opening or e.task in begun)), networks
    )
    of_tasks: dict[tuple[ServiceId, str], list[str]] = {}
    entries = list(_entries(services, networks, ready))
    asking = {service.id for service, entry, _, _ in entries if _names_unready(service, entry)}
    unready = _by_service((e for e in endpoints if not e.ready and e.service in asking), networks)
    answering = {(e.network, name) for e in endpoints if not e.service for name in e.names}
    for service, entry, network, tasks in entries:
        if tasks:
            answering.update((network.id, name) for name in (service.name, *entry.aliases))
    for service, entry, network, tasks in entries:
        key, basis = (service.id, network.id), (service.name, service.stack, entry, network, tasks)
        ceded = [] if tasks else [a for a in entry.aliases if (network.id, a) in answering]
        others = starting.get(key, []), unready.get(key, []), ceded
        yield from memo.each((key, "names"), _names_of_service, *basis, *others)
        of_tasks.setdefault(key, []).extend(
            name for name in (service.name, *entry.aliases) if ORDINAL in name
        )
    for endpoint in endpoints:
        yield from memo.each(
            (endpoint.task, endpoint.network, "names"),
            _names_of_endpoint,
            endpoint,
            networks[endpoint.network],
            service_names.get(endpoint.service, ""),
            stacks.get(endpoint.service, ""),
            of_tasks.get((endpoint.service, endpoint.network), []),
        )


def _names_unready(service: ServiceView, entry: ServiceNetwork) -> bool:
    ending = OUTSIDE + tasks_name(service.name, with_unready=True)
    return any(alias.endswith(ending) for alias in entry.aliases)


def _names_of_service(
    service: str,
    stack: str,
    entry: ServiceNetwork,
    view: NetworkView,
    ready: Sequence[IPAddress],
    starting: Sequence[IPAddress],
    unready: Sequence[IPAddress],
    ceded: Collection[str],
) -> Iterator[Name]:
    """*ceded* are aliases at which others answer, while this one would refuse."""
    own = partial(Name, network=NetworkId(view.id), stack=stack)
    tasks = tuple(ready)
    virtual = tuple(_served(view, entry, tasks)) if entry.address else None
    of_tasks = partial(own, addresses=tasks, starting=tuple(starting))
    for name in (service, *entry.aliases):
        if ORDINAL in name:
            continue  # one for each task
        if OUTSIDE in name:
            known_as, _, outside = name.partition(OUTSIDE)
            if outside == tasks_name(service):
                yield of_tasks(name=known_as)
            elif outside == tasks_name(service, with_unready=True):
                yield own(name=known_as, addresses=(*ready, *unready))
            else:
                yield own(name=known_as, addresses=(), outside=outside)
            continue
        if virtual is None:
            yield of_tasks(name=name)
        elif name == service or name not in ceded:
            yield own(name=name, addresses=virtual, canonical=name == service)
        elif stack:
            yield own(name=name, addresses=virtual, ceded=True)
        yield of_tasks(name=f"tasks.{name}")


def _names_of_endpoint(
    endpoint: EndpointView, network: NetworkView, service: str, stack: str, aliases: Sequence[str]
) -> Iterator[Name]:
    for position, name in enumerate(endpoint.names):  # of a standalone container
        yield name_of(endpoint, name, network, canonical=position == 0)
    for alias in aliases:
        yield name_of(
            endpoint, alias.replace(ORDINAL, str(endpoint.slot - 1)), network, stack=stack
        )
    if service and not network.ingress:
        name = f"{service}.{endpoint.slot or endpoint.node}.{endpoint.task}"
        yield name_of(endpoint, name, network, canonical=True)
        # Its host name unless it is given another, which members of a cluster tell each other.
        yield name_of(endpoint, endpoint.task[:SHORT_ID], network)


def name_of(
    endpoint: EndpointView,
    name: str,
    network: NetworkView,
    *,
    canonical: bool = False,
    stack: str = "",
) -> Name:
    addresses = _addresses_of(endpoint, network)
    canonical = canonical and len(name) <= NAME_LENGTH_MAX
    return Name(
        network=NetworkId(network.id),
        name=name,
        addresses=addresses,
        canonical=canonical,
        stack=stack,
    )
