"""Chooses the host ports that containers publish, beside those of the swarm and of other programs.
Pure.
"""

from __future__ import annotations

import ipaddress
import re
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from overlay.topology import HostPort, IPNetwork, Listener, Opening, Protocol, SandboxId
from swarmlet.engine.errors import Taken
from swarmlet.engine.networks import routing
from swarmlet.engine.records import (
    ContainerRecord,
    LocalNetwork,
    PortRequest,
    PublishedPort,
)
from swarmlet.util.records import dataclass

ANY_IPV4, ANY_IPV6 = routing.ANY[4], routing.ANY[6]
#: Docker's option of a network: the address of the host that its ports are published on.
BINDING_OPTION = "com.docker.network.bridge.host_binding_ipv4"
#: What a port is chosen from: the dynamic ports of RFC 6335.
EPHEMERAL_FIRST, EPHEMERAL_LAST = 49_153, 65_535


@dataclass(frozen=True, slots=True)
class Use:
    """A port of this host that something answers at."""

    protocol: str
    address: str  # "": every address; 0.0.0.0 and ::, every one of IPv4, and of IPv6
    port: int
    who: str

    def meets(self, protocol: str, address: str, port: int) -> bool:
        return (self.protocol, self.port) == (protocol, port) and _meet(self.address, address)


class Uses:
    """The ports of this host that are in use, and by whom."""

    def __init__(self, uses: Iterable[Use]) -> None:
        self._by_port: dict[tuple[str, int], list[Use]] = {}
        for use in uses:
            self.add(use)

    def add(self, use: Use) -> None:
        self._by_port.setdefault((use.protocol, use.port), []).append(use)

    def who_has(self, protocol: str, address: str, port: int) -> str:
        """What has the port at *address* already, "" if it is free; "" for every address."""
        for use in self._by_port.get((protocol, port), ()):
            if _meet(use.address, address):
                return use.who
        return ""


def _meet(one: str, other: str) -> bool:
    if "" in (one, other) or one == other:
        return True
    is_same_family = (":" in one) == (":" in other)
    return is_same_family and not {ANY_IPV4, ANY_IPV6}.isdisjoint((one, other))


def uses_of(record: ContainerRecord) -> Iterator[Use]:
    for port in record.ports:
        yield Use(port.protocol, port.address, port.port, f"container {record.name}")


def requested_ports(record: ContainerRecord) -> Iterator[Use]:
    """The ports without which it cannot start."""
    for request in record.config.ports:
        if len(_choices(request)) == 1:
            yield Use(request.protocol, request.address, request.first, f"container {record.name}")


def terms_of(
    record: ContainerRecord, networks: Mapping[str, LocalNetwork]
) -> tuple[str, list[int]] | None:
    """Return the *binding* and the *routed* versions for publish(); None: it gets no ports."""
    if (way := routing.way_out(record, networks)) is None:
        return None
    # Each network may narrow it, not only the way out; loopback is the narrowest.
    own = (networks.get(one.network) for one in (way, *record.config.attachments))
    asked = (network.options.get(BINDING_OPTION, "") for network in own if network)
    bindings = [one for one in asked if one not in ("", ANY_IPV4)]
    binding = min(bindings, key=_width, default="")
    return binding, routing.routed_versions(record, networks)


def _width(binding: str) -> tuple[bool, bool]:
    address = ipaddress.ip_address(binding)
    return not address.is_loopback, address.is_unspecified


def publish(
    record: ContainerRecord,
    uses: Iterable[Use],
    check_address: Callable[[str], None],
    binding: str = "",
    routed: Sequence[int] = (),
    *,
    requested: Sequence[Use] = (),
    reserved: Container[int] = (),
) -> tuple[PublishedPort, ...]:
    """Return the ports of the host that lead to *record*: those that were asked for.

    *uses* are what else answers on this host, *binding* the address of ports that name none. In
    the versions of IP that are *routed* the container needs none. The ports that others have
    *requested*, which are about to start, are left to them if there is a choice. One that is
    *reserved* is taken only if it is asked for.

    Raises:
        Taken: a port is in use, or what *check_address* raises for an address of no interface here.
    """
    if requested:
        uses = list(uses)
        with suppress(Taken):
            return publish(
                record, (*uses, *requested), check_address, binding, routed, reserved=reserved
            )
    requests = _requests(record)
    if binding:
        requests = [r if r.address else replace(r, address=binding) for r in requests]
    requests = list(routing.translated(requests, routed))
    taken = Uses(uses)
    for address in {request.address for request in requests} - {"", ANY_IPV4, ANY_IPV6}:
        check_address(address)
    found = {}
    # Where the last search in each range ended: `-P` may ask for ten thousand ports of one.
    reached: dict[tuple[str, range, tuple[str, ...]], int] = {}
    # Those with the least choice first: one with more must not take their port.
    for group in sorted(_sharing_a_port(requests), key=lambda g: len(_choices(requests[min(g)]))):
        request, addresses = requests[min(group)], tuple(group.values())
        among = request.protocol, _choices(request), addresses
        port = reached[among] = _choose(
            record, request, addresses, taken, reached.get(among, 0), reserved
        )
        for index, address in group.items():
            taken.add(Use(request.protocol, address, port, f"container {record.name}"))
            found[index] = PublishedPort(
                target=request.target, protocol=request.protocol, address=address, port=port
            )
    return tuple(found[index] for index in sorted(found))


def _sharing_a_port(requests: Sequence[PortRequest]) -> list[dict[int, str]]:
    """Group those that differ only in their addresses, as Docker does: addresses by index."""
    groups: list[dict[int, str]] = []
    latest: dict[tuple[int, str, range], dict[int, str]] = {}
    for index, request in enumerate(requests):
        kind = request.target, request.protocol, _choices(request)
        if kind not in latest or any(_meet(request.address, one) for one in latest[kind].values()):
            latest[kind] = {}
            groups.append(latest[kind])
        latest[kind][index] = request.address
    return groups


def _choices(request: PortRequest) -> range:
    return range(request.first or EPHEMERAL_FIRST, (request.last or EPHEMERAL_LAST) + 1)


def _requests(record: ContainerRecord) -> list[PortRequest]:
    requests = list(record.config.ports)
    if record.config.publish_all:
        asked = {(r.target, r.protocol) for r in requests}
        for target, protocol in expand_exposed(*record.config.exposed):
            if (target, protocol) not in asked:
                requests.append(PortRequest(target=target, protocol=protocol))
    return requests


def shown_ports(
    record: ContainerRecord, networks: Mapping[str, LocalNetwork]
) -> list[PublishedPort]:
    """Those of a container that is up; a routed one with port 0, as Docker has it.

    One that 0.2.0 started on internal networks alone holds ports that lead nowhere.
    """
    attachments = record.config.attachments
    is_local = bool(attachments) and all(a.network in networks for a in attachments)
    if is_local and routing.is_shut_in(attachments, networks):
        return []
    routed = routing.routed_versions(record, networks)
    direct = (
        PublishedPort(target=r.target, protocol=r.protocol, address=routing.ANY[version], port=0)
        for r in (_requests(record) if routed else ())
        for version in routing.versions_of(r)
        if version in routed
    )
    return [*record.ports, *dict.fromkeys(direct)]


def _choose(
    record: ContainerRecord,
    request: PortRequest,
    addresses: Sequence[str],
    taken: Uses,
    lowest: int,
    reserved: Container[int],
) -> int:
    choices = _choices(request)
    first, last = choices.start, choices.stop - 1
    reason = ""
    for port in range(max(first, lowest), last + 1):
        if not request.first and port in reserved:
            reason = reason or f"{port} is in net.ipv4.ip_local_reserved_ports"
            continue
        for address in addresses:
            if user := taken.who_has(request.protocol, address, port):
                shown = f"[{address}]" if ":" in address else address or ANY_IPV4
                reason = f"{shown}:{port}/{request.protocol} is used by {user}"
                break
        else:
            return port
    if first != last:
        reason = f"no port from {first} to {last} is free"
    raise Taken(
        f"port is already allocated: {reason}; publish another one for container {record.name}, "
        "or stop what has it"
    )


EXPOSED = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp|))?", re.IGNORECASE)


def parse_exposed(text: str) -> tuple[range, str]:
    """Read `80`, `80/udp`, `8000-8010/tcp`. Raises ValueError."""
    match = EXPOSED.fullmatch(text)
    low, high = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if match is None or not 0 < low <= high <= 65_535:
        raise ValueError(f"{text!r} is not a port; write for example 80/tcp")
    return range(low, high + 1), (match[3] or "tcp").lower()


def expand_exposed(*texts: str) -> Iterator[tuple[int, str]]:
    """Yield each port of *texts* once: ranges that overlap cost nothing more. Raises ValueError."""
    given: defaultdict[str, bytearray] = defaultdict(lambda: bytearray(1 << 16))
    for ports, protocol in map(parse_exposed, texts):
        marks, port = given[protocol], ports.start
        while (port := marks.find(0, port, ports.stop)) >= 0:
            marks[port] = 1
            yield port, protocol


def is_exposed(text: str) -> bool:
    """Whether parse_exposed() takes it: an image may name what is not a port at all."""
    try:
        parse_exposed(text)
    except ValueError:
        return False
    return True


def openings_of(record: ContainerRecord, networks: Mapping[str, LocalNetwork]) -> Iterable[Opening]:
    """What is reached at the container's own addresses; for most networks nothing."""
    on = (networks[a.network] for a in record.config.attachments if a.network in networks)
    if not any(map(routing.is_direct, on)):
        return ()
    return routing.openings(record, _requests(record), networks)


def host_ports(record: ContainerRecord) -> tuple[HostPort, ...]:
    return tuple(
        HostPort(
            protocol=Protocol(port.protocol),
            port=port.port,
            sandbox=SandboxId(record.id),
            target_port=port.target,
            within=_within(port.address),
        )
        for port in record.ports
    )


def _within(address: str) -> IPNetwork | None:
    """None for every address of the host; 0.0.0.0 is all that it has of IPv4."""
    if not address:
        return None
    return ipaddress.ip_network(f"{ANY_IPV4}/0" if address == ANY_IPV4 else address)


# Which ports of this host the cluster, and programs beside us, use already.


def uses_of_programs(listeners: Iterable[Listener]) -> Iterator[Use]:
    for one in listeners:
        address = str(one.address or "")
        who = "another program of this host (address already in use)"
        yield Use(one.protocol.value, address, one.port, who)
