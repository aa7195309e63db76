"""Gives containers their addresses on this host's networks, and builds the local topology.

Pure. A container on a network of this host has an address there, chosen at its start and kept while
it runs, and names that the others on it can ask for. Its way out, and the way in for published
ports, is the host's own bridge, as for tasks: that is also the whole of the network `bridge`.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, TypeAlias

from overlay.memo import Memo
from overlay.naming import Naming, derived_mac
from overlay.sublinks import VETH
from overlay.topology import (
    NAME_LENGTH_MAX,
    WAY_OUT,
    Alias,
    IPAddress,
    IPNetwork,
    Name,
    Network,
    NetworkId,
    check_mac,
    is_name,
)
from overlay.topology import Attachment as Interface
from swarmlet.docker.units import NO
from swarmlet.engine.errors import Conflict, Invalid, Taken
from swarmlet.engine.networks import routing
from swarmlet.engine.networks.ports import host_ports, openings_of
from swarmlet.engine.records import (
    BUILT_IN,
    DEFAULT_NETWORK,
    HOST_NETWORK,
    NO_NETWORK,
    OF_CONTAINER,
    OF_PATH,
    PROJECT,
    Attachment,
    ContainerRecord,
    LocalNetwork,
    Pool,
)
from swarmlet.model.networkoptions import (
    NAME_OPTION,
    endpoint_settings,
    flag_of,
    needs_ipv6,
    takes_ipv6,
)
from swarmlet.model.subnets import ends_of, free_subnet
from swarmlet.network.local import LocalSandbox, LocalTopology, is_router, mac_of, manages_network
from swarmlet.util.numerals import SHORT_ID

#: A range of addresses, and the length of the subnets that new networks get of it.
SubnetPool: TypeAlias = tuple[IPNetwork, int]
#: Of a subnet: room for a thousand containers.
PREFIX_LENGTH = 22
#: Where subnets come from, in this order: most of the range that Docker has, for a thousand
#: networks; the last one is for hosts where a VPN has all of the others.
_POOLS = "172.18.0.0/15 172.20.0.0/14 172.24.0.0/13 172.16.0.0/15 192.168.0.0/16 100.64.0.0/10"
POOLS = tuple((ipaddress.ip_network(text), PREFIX_LENGTH) for text in _POOLS.split())
FULL_ID = re.compile("[0-9a-f]{64}")
#: Docker's options: of a network, whether its containers reach each other, and whether they have
#: the host's address outside. PREFIX_OPTION is how the names of its interfaces begin.
PREFIX_OPTION = "com.docker.network.container_iface_prefix"
TOGETHER_OPTION = "com.docker.network.bridge.enable_icc"
MASQUERADE_OPTION = "com.docker.network.bridge.enable_ip_masquerade"


def has_sandbox(record: ContainerRecord) -> bool:
    """Whether the container has a network of its own that the host must make."""
    return has_own_network(record.config.network)


def has_own_network(mode: str) -> bool:
    """Whether *mode* names networks: not none, the host's, a container's or a namespace's."""
    return mode not in (HOST_NETWORK, NO_NETWORK) and not mode.startswith((OF_CONTAINER, OF_PATH))


def topology_of(
    records: Iterable[ContainerRecord],
    networks: Mapping[str, LocalNetwork],
    memo: Memo | None = None,
    managed: Collection[str] = (),
) -> LocalTopology:
    """Return what the host's network must have for *records*, the containers that are up.

    *memo* are of the topology before. In the networks of the containers *managed* is another one
    that may change them. A container whose network cannot be is left out, and harms no other.
    """
    memo = memo or Memo()
    memo.turn()
    records = sorted((r for r in records if has_sandbox(r)), key=lambda record: record.id)
    try:
        return _topology_of(records, networks, memo, managed)
    except ValueError:
        faults = {r.id: fault for r in records if (fault := fault_of(r, networks))}
        rest = [record for record in records if record.id not in faults]
        return replace(_topology_of(rest, networks, memo, managed), faults=faults)


def fault_of(record: ContainerRecord, networks: Mapping[str, LocalNetwork]) -> str:
    """Why no kernel can give *record* its network; "" if one can."""
    try:
        _topology_of([record], networks, Memo(), ())
    except ValueError as exc:
        return str(exc)
    return ""


def _topology_of(
    records: Sequence[ContainerRecord],
    networks: Mapping[str, LocalNetwork],
    memo: Memo,
    managed: Collection[str],
) -> LocalTopology:
    attached = [r for r in records if any(a.network in networks for a in r.config.attachments)]
    used = {a.network for r in attached for a in r.config.attachments if a.network in networks}
    return LocalTopology(
        networks=tuple(
            memo.make((network.id, "network"), network, partial(_network, network))
            for network in sorted(networks.values(), key=lambda network: network.id)
            if network.id in used
            or memo.make((network.id, "lasts"), network, partial(_lasts, network))
        ),
        sandboxes=tuple(
            memo.make(r.id, (r.config, own, shared), partial(_sandbox, r, own, shared))
            for r in records
            for own, shared in [(_networks_of(r, networks), r.id in managed)]
        ),
        host_ports=tuple(
            port
            for r in records
            if r.ports
            for port in memo.make((r.id, "ports"), r.ports, partial(host_ports, r))
        ),
        openings=tuple(one for record in attached for one in openings_of(record, networks)),
        names=tuple(_names(attached, networks, memo)),
    )


def has_named_link(network: LocalNetwork) -> bool:
    return bool(network.link) and not Naming().is_own(network.link)


def _lasts(network: LocalNetwork) -> bool:
    """Whether the host is on it without containers, too: its programs may listen there."""
    try:
        return has_named_link(network) and bool(_network(network))
    except ValueError:
        return False  # its containers are told why


def _networks_of(
    record: ContainerRecord, networks: Mapping[str, LocalNetwork]
) -> dict[str, LocalNetwork]:
    """Its drafts depend on these alone, so that another network more does not outdate them."""
    return {
        a.network: networks[a.network] for a in record.config.attachments if a.network in networks
    }


def _network(network: LocalNetwork) -> Network:
    return Network(
        id=NetworkId(network.id),
        name=_in_dns(network),
        vni=0,
        subnet=ipaddress.ip_network(network.subnet),
        mtu_bytes=network.mtu or None,
        subnet_ipv6=ipaddress.IPv6Network(network.ipv6.subnet) if network.ipv6 else None,
        more_subnets=tuple(ipaddress.ip_network(pool.subnet) for pool in network.more),
        apart=_is_apart(network),
        host_address=gateway_of(network) if not network.parent else None,
        host_address_ipv6=ipaddress.IPv6Address(network.ipv6.gateway)
        if network.ipv6 and not (network.internal or network.parent)
        else None,
        **(_lan_of(network) if network.parent else {}),
        multicast=not network.parent,
        open=tuple(version for version in (4, 6) if _is_open(network, version)),
        internal=network.internal,
        internal_addresses=tuple(_internal_addresses(network)),
        sources=() if network.parent else tuple(routing.sources_of(network.options).values()),
        link=network.link,
    )


def _is_apart(network: LocalNetwork) -> bool:
    return network.options.get(TOGETHER_OPTION, "true") in NO


def _is_open(network: LocalNetwork, version: int) -> bool:
    is_routed = routing.mode_of(network, version) == routing.ROUTED
    return is_routed or network.options.get(MASQUERADE_OPTION, "true") in NO


def _lan_of(network: LocalNetwork) -> dict[str, Any]:
    goes_out = network.ipv6 is not None and not network.internal
    wire, mode = network.driver, network.mode
    if network.host_bridge:
        wire, mode = VETH, "private" if _is_apart(network) else "bridge"
    return {
        "parent": network.parent,
        "wire": wire,
        "mode": mode,
        "flag": flag_of(network.driver, network.options),
        "vlan": network.vlan,
        "router": None if network.goes_by_host and network.has_ipv4 else gateway_of(network),
        "more_routers": tuple(ipaddress.ip_address(pool.gateway) for pool in network.more),
        "router_ipv6": ipaddress.IPv6Address(_router_in(network, network.ipv6))
        if network.ipv6 and goes_out
        else None,
    }


def gateway_of(network: LocalNetwork) -> IPAddress | None:
    """Where containers on *network* go out; None: nowhere."""
    return None if network.internal else ipaddress.ip_address(_router_in(network, network.pool))


def _router_in(network: LocalNetwork, pool: Pool) -> str:
    """On a bridge of the host the gateway may be the host's address, and the router another one."""
    key = f"DefaultGatewayIPv{6 if ':' in pool.subnet else 4}"  # Docker's names
    other = network.reserved.get(key, "") if network.host_bridge else ""
    return other if other and (":" in other) == (":" in pool.subnet) else pool.gateway


def _internal_addresses(network: LocalNetwork) -> Iterator[IPAddress]:
    """Those of the host on *network*, if that is an internal bridge."""
    if network.internal and network.is_routed_here:
        for pool in filter(None, (network.pool, network.ipv6)):
            address = ipaddress.ip_address(pool.gateway)
            if network.options.get(routing.MODE_OPTIONS[address.version]) != routing.ISOLATED:
                yield address


def host_addresses(networks: Mapping[str, LocalNetwork]) -> Iterator[str]:
    """Those that the host has on *networks* while containers are there."""
    for network in networks.values():
        if not (network.internal or network.parent):
            yield from (pool.gateway for pool in (network.pool, network.ipv6) if pool)
        yield from map(str, _internal_addresses(network))


def _sandbox(
    record: ContainerRecord, networks: Mapping[str, LocalNetwork], is_managed: bool
) -> LocalSandbox:
    attached = [
        a for a in record.config.attachments if a.address and (a.swarm or a.network in networks)
    ]
    default = next((a for a in record.config.attachments if a.network == DEFAULT_NETWORK), None)
    interface = ""
    if default is not None:
        interface = default.interface or "eth0"
        if default.asked_mac:
            check_mac(default.asked_mac)
    elif not routing.is_shut_in(attached, networks):
        interface = WAY_OUT
    return LocalSandbox(
        id=record.id,
        attachments=tuple(
            Interface(
                network=NetworkId(a.network),
                address=ipaddress.ip_address(a.address),
                mac=a.mac,
                interface=a.interface,
                address_ipv6=ipaddress.IPv6Address(a.address_ipv6) if a.address_ipv6 else None,
                link_local=_link_local(record, a),
                settings=endpoint_settings(a.options),
                priority=a.priority,
            )
            for a in attached
        ),
        interface=interface,
        mac=default.asked_mac if default is not None else "",
        settings=endpoint_settings(default.options) if default is not None else (),
        link_local=_link_local(record, default) if default is not None else (),
        is_on_bridge=default is not None,
        priority=default.priority if default is not None else 0,
        network_in=max(record.config.limits.network_in, 0),
        network_out=max(record.config.limits.network_out, 0),
        aliases=tuple(_aliases(attached)),
        name_servers=tuple(map(ipaddress.ip_address, record.config.dns)),
        manages_itself=is_managed or manages_network(record.config),
        forwards=is_managed or is_router(record.config),
        privileged=record.config.privileged,
        takes_ipv6=takes_ipv6([record.config.sysctls], {}),
        project=record.config.labels.get(PROJECT, ""),
    )


def _link_local(record: ContainerRecord, attachment: Attachment) -> tuple[IPAddress, ...]:
    """As with Docker, a container that turns IPv6 off starts without the IPv6 ones."""
    has_ipv6 = takes_ipv6([record.config.sysctls], attachment.options)
    asked = map(ipaddress.ip_address, attachment.link_local)
    return tuple(one for one in asked if one.version == 4 or has_ipv6)


def _aliases(attached: Iterable[Attachment]) -> Iterator[Alias]:
    """`--link` on these networks: names for whatever bears the other's name at the moment."""
    for a in attached:
        for link in a.links:
            reference, _, alias = link.partition(":")
            name = reference[:SHORT_ID] if FULL_ID.fullmatch(reference) else reference
            yield Alias(NetworkId(a.network), alias, name)


def _names(
    records: Iterable[ContainerRecord], networks: Mapping[str, LocalNetwork], memo: Memo
) -> Iterator[Name]:
    """A name that several containers of a project have is there once, with the addresses of all."""
    found: dict[tuple[str, str, str], list[Name]] = {}
    for record in records:
        own = _networks_of(record, networks)
        basis, make = (record.name, record.config, own), partial(_own_names, record, own)
        for one in memo.make((record.id, "names"), basis, make):
            found.setdefault((one.network, one.name, one.stack), []).append(one)
    for first, *others in found.values():
        if others:
            addresses = {address for one in (first, *others) for address in one.addresses}
            yield replace(
                first,
                addresses=tuple(sorted(addresses, key=lambda one: (one.version, int(one)))),
                canonical=any(one.canonical for one in (first, *others)),
            )
        else:
            yield first


def _own_names(record: ContainerRecord, networks: Mapping[str, LocalNetwork]) -> list[Name]:
    return [
        Name(
            network=NetworkId(a.network),
            name=name,
            addresses=tuple(map(ipaddress.ip_address, filter(None, (a.address, a.address_ipv6)))),
            canonical=name == record.name and len(name) <= NAME_LENGTH_MAX,
            stack=record.config.labels.get(PROJECT, ""),
        )
        for a in record.config.attachments
        if a.network in networks and a.address
        for name in filter(is_name, names_of(record, a))
    ]


def _in_dns(network: LocalNetwork) -> str:
    """What stands for *network* in `web.shop`: its name, or its id if DNS cannot hold that."""
    return network.name if is_name(network.name, NAME_LENGTH_MAX) else network.id[:SHORT_ID]


def names_of(record: ContainerRecord, attachment: Attachment) -> tuple[str, ...]:
    """What the container is called on a network; the same name may be several containers'."""
    names = (record.name, *attachment.aliases, record.id[:SHORT_ID], record.config.hostname)
    return tuple(dict.fromkeys(filter(None, names)))


# Addresses.


def attach(
    record: ContainerRecord,
    networks: Mapping[str, LocalNetwork],
    others: Iterable[ContainerRecord],
) -> ContainerRecord:
    """Return *record* with an address, a MAC and an interface on each of its networks.

    What it has it keeps. *others* are all other containers.

    Raises:
        Taken: an address is another's, or a network is full.
        Conflict: a network was removed while the container was stopped.
        Invalid: it asks for what no kernel can do.
    """
    attachments: list[Attachment] = []
    taken: dict[str, set[str]] = {}
    promised: dict[str, set[str]] = {}  # to stopped containers: given only to one that asks, too
    chooses = any(a.network not in BUILT_IN and not a.swarm for a in record.config.attachments)
    for other in others if chooses else ():
        for a in other.config.attachments:
            theirs = (a.address, a.address_ipv6, a.mac)
            taken.setdefault(a.network, set()).update(filter(None, theirs))
            promised.setdefault(a.network, set()).update(_requested_addresses(a))
    interfaces = _name_interfaces(record, networks)
    for a, interface in zip(record.config.attachments, interfaces, strict=True):
        if a.swarm:
            _check_on_swarm(record, a, networks)
        if a.network in BUILT_IN or a.swarm:  # the managers have given it its address
            attachments.append(replace(a, interface=interface))
            continue
        network = networks.get(a.network) or _named(networks, a.name)
        if network is None:
            name = a.name or a.network[:SHORT_ID]
            raise Conflict(
                f"network {name} was removed while container {record.name} was stopped: create it "
                f"again, or take the container off it: `network disconnect {name} {record.name}`"
            )
        if network.id != a.network and network.id in {b.network for b in record.config.attachments}:
            continue  # it was connected to the new network of that name meanwhile
        is_off = not takes_ipv6([record.config.sysctls], a.options)
        if is_off and not network.has_ipv4:
            raise Invalid(needs_ipv6(network.name, f"container {record.name}"))
        if network.id != a.network:  # the new one may have another subnet
            for asked in filter(None, (a.asked_address, a.asked_ipv6)):
                check_address(network, asked)
        others_asked = promised.get(network.id, set()) - {*_requested_addresses(a), ""}
        used = taken.get(network.id, set()) | others_asked
        asked = a.asked_address if network.has_ipv4 else a.asked_ipv6
        address = a.address or _first_address(network, 4 if network.has_ipv4 else 6, used, asked)
        address_ipv6 = a.address_ipv6
        if network.ipv6 and not address_ipv6 and not is_off:
            address_ipv6 = _first_address(network, 6, used, a.asked_ipv6)
        has = replace(a, network=network.id, address=address, address_ipv6=address_ipv6)
        mac = a.mac or a.asked_mac or mac_of(ipaddress.ip_address(address))
        if mac in used and not a.mac:  # it would take the frames of the one that has it
            if a.asked_mac:
                advice = "stop the container that has it"
                raise Taken(f"MAC address {mac} is taken on network {network.name}: {advice}")
            mac = derived_mac(address, record.id)
        attachments.append(replace(has, mac=mac, interface=interface))
    record = record.changed(config=replace(record.config, attachments=tuple(attachments)))
    if has_sandbox(record) and (fault := fault_of(record, networks)):
        raise Invalid(fault)
    return record


def _name_interfaces(record: ContainerRecord, networks: Mapping[str, LocalNetwork]) -> list[str]:
    """For each of its networks the one that it has or asks for, else the next free one."""
    attachments = record.config.attachments
    names = [a.interface or a.options.get(NAME_OPTION, "") for a in attachments]
    unnamed = (place for place, name in enumerate(names) if not name)
    for place in sorted(unnamed, key=lambda n: routing.is_internal(attachments[n], networks)):
        on = networks.get(attachments[place].network)
        prefix = on.options.get(PREFIX_OPTION, "eth") if on else "eth"
        names[place] = next(name for n in count() if (name := f"{prefix}{n}") not in names)
    return names


def _check_on_swarm(
    record: ContainerRecord, on: Attachment, networks: Mapping[str, LocalNetwork]
) -> None:
    """Raises Invalid: the container would reach nobody *on* that network of the swarm."""
    assert on.swarm
    if ":" in on.swarm.subnet and not takes_ipv6([record.config.sysctls], on.options):
        raise Invalid(needs_ipv6(on.name, f"container {record.name}"))
    texts = on.swarm.subnet, on.swarm.subnet_ipv6, *on.swarm.more_subnets
    subnets = [ipaddress.ip_network(text) for text in texts if text]
    for own in _networks_of(record, networks).values():
        for subnet in () if own.parent else _network(own).subnets:  # networks may share a LAN
            if any(map(subnet.overlaps, subnets)):
                raise Invalid(
                    f"{subnet} of network {own.name} overlaps network {on.name}: container "
                    f"{record.name} cannot be on both"
                )


def _requested_addresses(attachment: Attachment) -> tuple[str, ...]:
    return attachment.asked_address, attachment.asked_ipv6, attachment.asked_mac


def _named(networks: Mapping[str, LocalNetwork], name: str) -> LocalNetwork | None:
    return next((network for network in networks.values() if network.name == name), None)


def detach(record: ContainerRecord) -> ContainerRecord:
    """Return *record* without what it had on its networks while it ran, and without ports."""
    attachments = tuple(
        replace(a, address="", address_ipv6="", mac="", interface="")
        for a in record.config.attachments
    )
    return record.changed(config=replace(record.config, attachments=attachments), ports=())


def _first_address(network: LocalNetwork, version: int, used: Collection[str], asked: str) -> str:
    """Return the address *asked* for, or one of the first subnet that has any. Raises Taken."""
    *earlier, last = (network.pool_of(asked),) if asked else network.pools(version)
    for pool in earlier:
        with suppress(Taken):
            return free_address(network, pool, used)
    return free_address(network, last, used, asked)


def free_address(network: LocalNetwork, pool: Pool, used: Collection[str], asked: str = "") -> str:
    """Return the address *asked* for, or the next one of *pool*. Raises Taken."""
    subnet = ipaddress.ip_network(pool.subnet)
    others = {pool.gateway, *network.reserved.values(), *map(str, ends_of(subnet))}
    if asked:
        if asked in used or asked in others:
            raise Taken(f"Address already in use: {asked} is taken on network {network.name}")
        return asked
    chosen = ipaddress.ip_network(pool.ip_range) if pool.ip_range else subnet
    for host in chosen:
        address = str(host)
        if address not in used and address not in others:
            return address
    raise Taken(
        f"no available IPv{chosen.version} addresses: network {network.name} has no free address "
        f"left in {chosen}"
    )


def check_address(network: LocalNetwork, address: str) -> None:
    """Raises Taken: *address* is none that a container can have on *network*."""
    is_ipv6 = ":" in address
    if not network.pools(6 if is_ipv6 else 4):
        kind = "IPv6: make it with --ipv6" if is_ipv6 else "IPv4"
        raise Taken(f"network {network.name} has no {kind}")
    subnet = ipaddress.ip_network(network.pool_of(address).subnet)
    try:
        inside = ipaddress.ip_address(address) in subnet
    except ValueError:
        inside = False
    if not inside:
        raise Taken(f"{address!r} is not in the subnet {subnet} of network {network.name}")


def pools_of(texts: Sequence[str]) -> Sequence[SubnetPool]:
    """Read the setting `address-pools`: `10.80.0.0/16:24`; the usual ones if there is none."""
    pairs = (text.split(":") for text in texts)
    return [(ipaddress.ip_network(subnet), int(length)) for subnet, length in pairs] or POOLS


def choose_subnet(pools: Iterable[SubnetPool], taken: Collection[IPNetwork]) -> IPNetwork:
    """Return a subnet of *pools* that overlaps none of *taken*. Raises Taken."""
    for pool, length in pools:
        subnet = free_subnet(pool, length, taken)
        if subnet is not None:
            return subnet
    raise Taken(
        "all predefined address pools have been fully subnetted: remove a network, or give --subnet"
    )


def find_network(networks: Mapping[str, LocalNetwork], reference: str) -> LocalNetwork | None:
    """By id, by name, by the beginning of the id. Raises Taken when that is of several."""
    if reference in networks:
        return networks[reference]
    named = [n for n in networks.values() if n.name == reference]
    found = named or [n for n in networks.values() if reference and n.id.startswith(reference)]
    if len(found) > 1:
        raise Taken(f"network {reference} is ambiguous: {len(found)} begin so; give more of the id")
    return found[0] if found else None
