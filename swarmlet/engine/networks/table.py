"""The table of this host's own networks: creates, stores and finds them, and connects containers.

A shell around addressing.py. `bridge`, `host` and `none` are always there and in no file. Networks
of the swarm are in overlays.py.
"""

from __future__ import annotations

import ipaddress
import logging
import random
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Protocol

import trio

from overlay.hostaddresses import HostPrefix
from overlay.sublinks import knows
from overlay.topology import IPNetwork
from swarmlet.engine.errors import (
    Conflict,
    Forbidden,
    Invalid,
    NoSuch,
    Taken,
    not_connected,
)
from swarmlet.engine.names import new_id, new_network_id
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.networks import interfaces
from swarmlet.engine.records import (
    BUILT_IN,
    BUILT_IN_IDS,
    DEFAULT_NETWORK,
    HOST_NETWORK,
    NO_NETWORK,
    Attachment,
    ContainerConfig,
    ContainerRecord,
    LocalNetwork,
    LocalNetworks,
    NetworkConfig,
    Pool,
)
from swarmlet.engine.table import Store
from swarmlet.fields.reader import shown
from swarmlet.files.durable import is_disk_full
from swarmlet.files.spares import Spares
from swarmlet.model.networkoptions import IPVLAN, LAN_MODES, PARENT_OPTION
from swarmlet.model.subnets import BySubnet, gateway_fault, hides, size_in, usual_gateway
from swarmlet.network.assigned import assigned_subnets, networks_configured_by
from swarmlet.network.controller import HostNetwork
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record

logger = logging.getLogger(__name__)

# The addresses that were asked for a network of this host, checked against its subnets.


def taken_by(networks: Iterable[LocalNetwork], lan_ranges: Iterable[str]) -> dict[IPNetwork, str]:
    """The subnets that a new network may not touch, each with the name of one that has it.

    Networks on a LAN share its subnet if their ranges are apart; *lan_ranges* are the new one's.
    """
    parts: list[IPNetwork] = []
    for text in lan_ranges:
        with suppress(ValueError):  # none, or pool_in() refuses it
            parts.append(ipaddress.ip_network(text, strict=False))
    taken = {}
    for network in networks:
        for pool in filter(None, (network.pool, network.ipv6, *network.more)):
            subnet = ipaddress.ip_network(pool.subnet)
            given = ipaddress.ip_network(pool.ip_range or subnet)
            inside = [part for part in parts if part.overlaps(subnet)]
            if not (network.parent and inside) or any(map(given.overlaps, inside)):
                taken[subnet] = network.name
    return taken


def subnet_beside(asked: str, taken: Mapping[IPNetwork, str]) -> IPNetwork:
    """The IPv4 subnet that was *asked* for; others are *taken* by networks of those names.

    Raises Invalid, Forbidden.
    """
    try:
        subnet = ipaddress.ip_network(asked)
    except ValueError as exc:
        with suppress(ValueError):
            whole = ipaddress.ip_network(asked, strict=False)
            raise Invalid(f"invalid subnet {asked}: it should be {whole}") from exc
        raise Invalid(f"subnet {asked!r}: {exc}; write for example 172.20.0.0/16") from exc
    if subnet.version != 4:
        raise Invalid(f"subnet {asked} is an IPv6 subnet, which needs --ipv6")
    for other, name in taken.items():
        if other.version == subnet.version and subnet.overlaps(other):
            raise Forbidden(
                f"Pool overlaps with other one on this address space: {asked} and {other} "
                f"of network {name}"
            )
    return subnet


def subnet_of_ipv6(text: str, id_: str, taken: Mapping[IPNetwork, str]) -> IPNetwork:
    """Return IPv6 addresses for the network *id_*: those in *text*, or some of its own.

    Raises Invalid, Forbidden.
    """
    # Unique local addresses with a global id by chance (RFC 4193).
    if size := size_in(text or "::/64"):
        text = f"fd{id_[:2]}:{id_[2:6]}:{id_[6:10]}::/{size}"
    try:
        if "%" in text:
            raise ValueError("it names an interface")
        subnet = ipaddress.IPv6Network(text)
    except ValueError as exc:
        raise Invalid(f"subnet {text!r}: {exc}; write for example fd00:20::/64") from exc
    for theirs, name in taken.items():
        if theirs.version == 6 and subnet.overlaps(theirs):
            raise Forbidden(
                f"Pool overlaps with other one on this address space: {text} and "
                f"{theirs} of network {name}"
            )
    return subnet


def _address_in(subnet: IPNetwork, asked: str, what: str) -> str:
    """*asked*, "" if that is nothing. Raises Invalid for what is not an address in *subnet*."""
    if not asked:
        return ""
    try:
        inside = "%" not in asked and ipaddress.ip_address(asked) in subnet
    except ValueError:
        inside = False
    if not inside:
        raise Invalid(f"{what} {shown(asked)} is not an address in the subnet {subnet}")
    return str(ipaddress.ip_address(asked))  # addresses are compared as text


def address_in_one(subnets: Sequence[IPNetwork], asked: str, what: str) -> str:
    """As _address_in(), for any of *subnets*."""
    alike = [subnet for subnet in subnets if (subnet.version == 6) == (":" in asked)] or subnets
    for subnet in alike[1:]:
        with suppress(Invalid):
            return _address_in(subnet, asked, what)
    return _address_in(alike[0], asked, what)


def pool_in(subnet: IPNetwork, asked: Pool, reserved: Collection[str], *, is_lan: bool) -> Pool:
    """*asked*, with a gateway. That of a LAN is its router, whatever the range. Raises Invalid."""
    ip_range = _range_in(subnet, asked.ip_range)
    usual = usual_gateway(subnet, "" if is_lan else ip_range, reserved)
    if not usual:
        raise Invalid(f"failed to allocate gateway: {subnet} has no address for it; take a /64")
    gateway = _address_in(subnet, asked.gateway, "gateway") or usual
    if fault := gateway_fault(subnet, gateway):
        raise Invalid(f"failed to allocate gateway: {fault}")
    return Pool(str(subnet), gateway, ip_range)


def _range_in(subnet: IPNetwork, asked: str) -> str:
    if not asked:
        return ""
    try:
        part = ipaddress.ip_network(asked, strict=False)
    except ValueError:
        raise Invalid(f"IP range {shown(asked)} is not a subnet such as {subnet}") from None
    if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
        raise Invalid(f"IP range {asked} is not in the subnet {subnet}")
    return str(part)


#: Networks of one host; each is a namespace with a bridge.
NETWORKS_MAX = 500


class Publish(Protocol):
    """Sends an event to all who subscribed to events."""

    def __call__(
        self, kind: str, action: str, id_: str, attributes: Mapping[str, str], /
    ) -> None: ...


class NetworkTable:
    def __init__(
        self,
        path: Path,
        host: HostNetwork,
        records: Callable[[], Iterable[ContainerRecord]],
        publish: Publish,
        rng: random.Random,
        pools: Sequence[nets.SubnetPool] = nets.POOLS,
        store_later: Callable[[Store], None] | None = None,
        spares: Spares | None = None,
    ) -> None:
        self._spares = spares
        self._store_later = store_later
        self._path = path
        self.pools = pools
        self._host = host
        self._records = records
        self._publish = publish
        self._rng = rng
        self._changing = trio.Lock()
        self.table: Mapping[str, LocalNetwork] = {}
        self.configs: Mapping[str, NetworkConfig] = {}  # by name
        #: Why the networks of before are lost, until there are new ones; else "".
        self.damage = ""

    async def load(self) -> None:
        """With a damaged file there are none: a container finds a new one by its name."""
        try:
            found = await trio.to_thread.run_sync(read_record, self._path, LocalNetworks)
        except DamagedRecord as exc:
            logger.error("networks of this host lost reason=%s", exc)
            self.damage = f"this host's own networks are lost, unless you make them again: {exc}"
            found = None
        self.table = {network.id: network for network in found.networks} if found else {}
        self.configs = {config.name: config for config in found.configs} if found else {}
        self._show()
        await trio.to_thread.run_sync(interfaces.restore, list(self.table.values()))

    def _show(self) -> None:
        self._host.set_configs({name: config.document for name, config in self.configs.items()})
        bridges = [one for one in self.table.values() if one.is_routed_here]
        self._host.observer.bridges = frozenset(taken_by(bridges, ()))

    async def _keep(
        self,
        table: Mapping[str, LocalNetwork],
        configs: Mapping[str, NetworkConfig] | None = None,
    ) -> None:
        configs = self.configs if configs is None else configs
        record = LocalNetworks(tuple(table.values()), tuple(configs.values()))
        if self.damage:  # only now: until then, a daemon that starts may be able to read it
            with suppress(FileNotFoundError):
                await trio.to_thread.run_sync(self._path.replace, f"{self._path}.damaged")
            self.damage = ""
        await trio.to_thread.run_sync(
            partial(write_record, self._path, record, spares=self._spares)
        )
        self.table, self.configs = table, configs
        self._show()

    async def _store(self) -> None:
        async with self._changing:
            await self._keep(self.table)

    def find(self, reference: str) -> LocalNetwork:
        """Raises NoSuch, Invalid."""
        try:
            found = nets.find_network(self.table, reference)
        except Taken as exc:
            raise Invalid(str(exc)) from exc
        if found is None:
            raise NoSuch("network", reference)
        return found

    def identify(self, reference: str) -> str:
        """Return the id of the network that *reference* means; itself if that is none of these."""
        with suppress(NoSuch, Invalid):
            return self.find(reference).id
        return reference

    # Settings for networks to come.

    def find_config(self, reference: str) -> NetworkConfig | None:
        """By name or id."""
        by_id = (config for config in self.configs.values() if config.id == reference)
        return self.configs.get(reference) or next(by_id, None)

    async def create_config(self, name: str, document: str) -> NetworkConfig:
        """Raises Conflict."""
        async with self._changing:
            self._check_name(name)
            config = NetworkConfig(new_id(self._rng), name, time.time(), document)
            await self._keep(self.table, {**self.configs, name: config})
        return config

    async def _remove_config(self, config: NetworkConfig) -> None:
        users = [
            network.name for network in self.table.values() if network.config_from == config.name
        ]
        users += networks_configured_by(self._host.assignment, config.name)
        if users:
            raise Forbidden(
                f'configuration network "{config.name}" is in use by {", ".join(users)}'
            )
        kept = {name: one for name, one in self.configs.items() if name != config.name}
        await self._keep(self.table, kept)

    def _check_name(self, name: str) -> None:
        """Raises Conflict, Forbidden."""
        if name in (*BUILT_IN, "default"):  # `--network default` means the bridge
            raise Forbidden(f"operation is not permitted on predefined {name} network")
        if name in self.configs or any(network.name == name for network in self.table.values()):
            raise Conflict(f"network with name {name} already exists")
        if len(self.table) + len(self.configs) >= NETWORKS_MAX:
            raise Conflict(f"{NETWORKS_MAX} networks are here already: remove some first")

    # Making and removing.

    async def create(
        self,
        name: str,
        *,
        ipv4: bool = True,
        subnet: str = "",
        gateway: str = "",
        ip_range: str = "",
        reserved: Mapping[str, str] | None = None,
        internal: bool = False,
        labels: Mapping[str, str],
        options: Mapping[str, str],
        mtu: int = 0,
        ipv6: Pool | None = None,
        driver: str = DEFAULT_NETWORK,
        config_from: str = "",
        attachable: bool = False,
        ipam_options: Mapping[str, str] | None = None,
        more: Sequence[Pool] = (),
        unused: Sequence[Pool] = (),
    ) -> LocalNetwork:
        """Raises Conflict, Invalid."""
        is_lan = driver in LAN_MODES
        vlan = 0
        if is_lan and not options.get(PARENT_OPTION):
            internal = True  # as with Docker: its containers reach each other, and nothing else
        elif is_lan:
            vlan = await trio.to_thread.run_sync(interfaces.vlan_of, options.get(PARENT_OPTION, ""))
            if not await trio.to_thread.run_sync(knows, driver):
                raise Invalid(f"Driver: the kernel of this host has no {driver}")
        async with self._changing:
            self._check_name(name)
            id_ = new_network_id(self._rng)
            await self._host.observer.look_at_networks()
            named = interfaces.Named() if is_lan else await self._named(options, id_, subnet)
            is_lan |= bool(named.host_bridge) and not named.gives_address
            asked = Pool(subnet, gateway, ip_range)
            on_wire = driver in LAN_MODES and options.get(PARENT_OPTION)
            ranges = [pool.ip_range for pool in (asked, ipv6, *more) if pool and on_wire]
            taken = taken_by(self.table.values(), ranges) | self._of_swarm()
            if ipv4:
                chosen = self._subnet(subnet, taken, is_lan=is_lan)
            else:
                chosen = subnet_of_ipv6(subnet, id_, taken)
            beside = subnet_of_ipv6(ipv6.subnet, id_, taken) if ipv6 is not None else None
            every = [chosen, *([beside] if beside else ())]
            for one in more:
                taken |= dict.fromkeys(every, name)
                if ":" in one.subnet:
                    every.append(subnet_of_ipv6(one.subnet, new_network_id(self._rng), taken))
                else:
                    every.append(self._subnet(one.subnet, taken, is_lan=is_lan))
            kept = {
                name: address_in_one(every, address, f"auxiliary address {name}")
                for name, address in (reserved or {}).items()
            }
            filled = partial(pool_in, reserved=kept.values(), is_lan=is_lan)
            first = filled(chosen, asked)
            network = LocalNetwork(
                id=id_,
                name=name,
                created_at=time.time(),
                subnet=first.subnet,
                gateway=first.gateway,
                ip_range=first.ip_range,
                reserved=kept,
                ipv6=filled(beside, ipv6) if beside and ipv6 else None,
                internal=internal,
                labels=dict(labels),
                options=dict(options),
                mtu=mtu,
                driver=driver,
                config_from=config_from,
                vlan=vlan or self._vlan_made_for(options.get(PARENT_OPTION, "") if on_wire else ""),
                attachable=attachable,
                ipam_options=dict(ipam_options or {}),
                more=tuple(map(filled, every[2 if beside else 1 :], more, strict=False)),
                unused=tuple(unused),
                **named._asdict(),
            )
            self._check_wire(network)
            await self._add(network := interfaces.with_way_out(network))
        self._publish("network", "create", network.id, {"name": name, "type": driver})
        return network

    async def _named(self, options: Mapping[str, str], id_: str, subnet: str) -> interfaces.Named:
        others, of_host = list(self.table.values()), self._host.observer.networks
        return await trio.to_thread.run_sync(
            interfaces.named_by, options, id_, subnet, others, of_host
        )

    async def _add(self, network: LocalNetwork) -> None:
        try:
            if network.host_bridge:
                await trio.to_thread.run_sync(interfaces.prepare, network)
            await self._keep({**self.table, network.id: network})
        except BaseException:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(interfaces.release, network)
            raise

    def _vlan_made_for(self, parent: str) -> int:
        """The VLAN of a *parent* that is there for another network, and would go with that."""
        return max((one.vlan for one in self.table.values() if one.parent == parent), default=0)

    def _check_wire(self, network: LocalNetwork) -> None:
        """Raises Forbidden: the kernel has the interface of a LAN in one way at a time."""
        for other in self.table.values():
            is_shared = other.parent == network.parent and other.wire != network.wire
            if network.parent and is_shared and not (network.host_bridge or other.host_bridge):
                raise Forbidden(
                    f"network {other.name} is already using parent interface {other.parent}, as "
                    f"{other.wire}: {network.wire} cannot be there at the same time"
                )

    def _of_swarm(self) -> dict[IPNetwork, str]:
        """The subnets of the swarm's networks that this host knows, with their names."""
        subnets = assigned_subnets(self._host.assignment)
        return {ipaddress.ip_network(text): name for text, name in subnets.items()}

    def _subnet(self, asked: str, beside: Mapping[IPNetwork, str], *, is_lan: bool) -> IPNetwork:
        """Of a LAN they are the addresses that the host and others have there."""
        taken = {**beside, self._host.gateway: DEFAULT_NETWORK}
        observer = self._host.observer
        size = size_in(asked) if ":" not in asked else 0
        if not asked or size:
            sized = [(pool, size or n) for pool, n in self.pools if pool.prefixlen <= (size or n)]
            try:
                return nets.choose_subnet(
                    sized, [*taken, *(one.subnet for one in observer.networks)]
                )
            except Taken as exc:
                raise Conflict(str(exc)) from exc
        subnet = subnet_beside(asked, taken)
        for one in observer.networks:
            if not is_lan and hides(subnet, one.subnet, is_link=one.is_link):
                raise Forbidden(
                    f"Pool overlaps with other one on this address space: {asked} and {one}, which "
                    "containers would not reach; choose another"
                )
        return subnet

    def faults(self, references: Iterable[str]) -> dict[str, list[str]]:
        """Return what this host uses of each network's addresses: it may have new interfaces."""
        # The managers do not know of a host's bridges when they give an overlay its subnets.
        overlays = (HostPrefix(one, f"network {name}") for one, name in self._of_swarm().items())
        used = BySubnet((*self._host.observer.networks, *overlays))
        return {reference: self._faults_of(reference, used) for reference in references}

    def _faults_of(self, reference: str, used: BySubnet[HostPrefix]) -> list[str]:
        if reference == DEFAULT_NETWORK:
            subnets = {self._host.gateway: reference}
            way_out = "give the daemon another --gateway-subnet"
        elif reference in self.table and self.table[reference].is_routed_here:
            subnets = taken_by([self.table[reference]], ())
            way_out = "make the network again with other addresses"
        else:
            return []
        return sorted(
            f"this host has {one}, and network {name} {subnet}: its containers do not reach what "
            f"is there; {way_out}"
            for subnet, name in subnets.items()
            for one in used.overlapping([subnet])
        )

    async def remove(self, reference: str) -> None:
        """Raises NoSuch, Forbidden while a running container is on it.

        One that is stopped looks for a network of that name when it starts again.
        """
        if reference in BUILT_IN:
            raise Forbidden(f"{reference} is a pre-defined network and cannot be removed")
        async with self._changing:
            if (config := self.find_config(reference)) is not None:
                await self._remove_config(config)
                return
            network = self.find(reference)
            active = [r.name for r in self.users(network.id) if _has_address(r, network.id)]
            if active:
                names = ", ".join(active)
                # k3d knows this refusal by its last two words.
                raise Forbidden(
                    f"error while removing network: remove or disconnect {names} first: "
                    f"network {network.name} id {network.id} has active endpoints"
                )
            before = self.table
            # At once, so that no container that starts meanwhile joins it.
            self.table = {id_: n for id_, n in before.items() if id_ != network.id}
            try:
                await self._keep(self.table)
            except BaseException as exc:
                if not (self._store_later and is_disk_full(exc)):
                    self.table = before
                    raise
                # `system prune` must go on to what takes the room.
                logger.warning("removal of a network not stored id=%s reason=%s", network.id, exc)
                self._store_later(self._store)
            await trio.to_thread.run_sync(interfaces.release, network)
        attributes = {"name": network.name, "type": network.driver}
        self._publish("network", "destroy", network.id, attributes)

    def users(self, network: str) -> list[ContainerRecord]:
        """The containers that are on a network of ours, or on `bridge` and the like."""
        return [
            record
            for record in self._records()
            if any(a.network == network for a in record.config.attachments)
        ]

    def others(self, id_: str) -> list[ContainerRecord]:
        """All that may have addresses on these networks, but for *id_*."""
        return [record for record in self._records() if record.id != id_]

    # Containers on networks.

    def strangers(self, references: Iterable[str]) -> list[str]:
        """Return those of *references* that are no networks of this host."""
        return [
            reference
            for reference in dict.fromkeys(references)
            if nets.has_own_network(reference) and reference != DEFAULT_NETWORK
            if nets.find_network(self.table, reference) is None
        ]

    def resolve(
        self, config: ContainerConfig, swarm: Mapping[str, Attachment] = {}, *, awaits: bool = False
    ) -> tuple[Attachment, ...]:
        """The networks of a new container, with ids in the place of names; *swarm* has the swarm's.

        If it *awaits* those that do not exist, they stay names: see arrived().

        Raises:
            LocalError: one does not exist, or cannot be joined with what was asked.
        """
        mode = config.network
        if not nets.has_own_network(mode):
            if config.ports and mode not in BUILT_IN:
                raise Invalid("conflicting options: port publishing and the container type network")
            return (Attachment(network=mode),) if mode in BUILT_IN else ()
        # As with Docker, the mode's network is joined only where no other is asked for.
        asked = {a.network: a for a in config.attachments} or {mode: Attachment(network=mode)}
        resolved: dict[str, Attachment] = {}
        for attachment in asked.values():
            try:
                found = self._resolved(attachment, swarm)
            except NoSuch:
                if not (awaits and attachment.network):
                    raise
                found = replace(attachment, name=attachment.network)
            if found.network in resolved:
                raise Invalid(f"network {attachment.network} is named twice")
            resolved[found.network] = found
        first = swarm[mode].network if mode in swarm else self.identify(mode)
        return tuple(sorted(resolved.values(), key=lambda a: a.network != first))

    def arrived(self, record: ContainerRecord, swarm: Mapping[str, Attachment]) -> ContainerRecord:
        """Return *record* on the networks that it has awaited. Raises LocalError."""
        found: dict[str, Attachment] = {}
        for asked in record.config.attachments:
            one = self._resolved(asked, swarm) if asked.is_awaited else asked
            found[one.network] = one  # it may have been connected to that one since
        return record.changed(config=replace(record.config, attachments=tuple(found.values())))

    def _resolved(self, asked: Attachment, swarm: Mapping[str, Attachment]) -> Attachment:
        if asked.network == DEFAULT_NETWORK:
            if asked.asked_address or asked.asked_ipv6:
                raise Invalid(
                    "user specified IP address is supported on user defined networks only"
                )
            if asked.aliases:
                raise Invalid("network-scoped aliases are only supported for user-defined networks")
            return asked
        if asked.network == NO_NETWORK:
            return Attachment(network=NO_NETWORK)
        if asked.network == HOST_NETWORK:
            raise Conflict("container cannot be connected to host: create it with `--network host`")
        if (known := swarm.get(asked.network)) is not None:
            if known.swarm is not None and ":" in known.swarm.subnet:  # it has IPv6 alone
                asked = replace(asked, asked_address=asked.asked_address or asked.asked_ipv6)
            return replace(asked, network=known.network, name=known.name, swarm=known.swarm)
        if asked.network in self.configs:
            raise Invalid(f"{asked.network} is only settings: make a network with --config-from")
        network = self.find(asked.network)
        if asked.asked_mac and network.driver == IPVLAN:
            raise Invalid(
                f"network {network.name} is an ipvlan: all have the MAC of the host there"
            )
        for address in filter(None, (asked.asked_address, asked.asked_ipv6)):
            try:
                nets.check_address(network, address)
            except Taken as exc:
                raise Invalid(str(exc)) from exc
        return replace(asked, network=network.id, name=network.name)

    async def prepare(self, attachments: Iterable[Attachment]) -> None:
        """Have the host's interfaces that those networks name. Raises Invalid."""
        for id_ in (attachment.network for attachment in attachments):
            if (network := self.table.get(id_)) and interfaces.needs_preparing(network):
                async with self._changing:  # else its bridge might be made after its removal
                    if id_ in self.table:
                        await trio.to_thread.run_sync(interfaces.prepare, network)

    def connected(
        self,
        record: ContainerRecord,
        reference: str,
        asked: Attachment,
        swarm: Mapping[str, Attachment] = {},
        *,
        is_up: bool = True,
    ) -> ContainerRecord:
        """Return *record* with one network more; unless it *is_up*, that may be one that it has."""
        mode, on = record.config.network, {a.network for a in record.config.attachments}
        if on and NO_NETWORK in (mode, *on) and reference != NO_NETWORK:
            raise Forbidden(
                "container cannot be connected to multiple networks with one of the networks in "
                f"private (none) mode: first run `network disconnect none {record.name}`"
            )
        if mode != NO_NETWORK and not nets.has_own_network(mode):
            raise Forbidden(
                f"container {record.name} shares the network of {mode}: it cannot be connected to "
                "another one"
            )
        if reference == NO_NETWORK and on - {NO_NETWORK}:
            raise Conflict("container cannot be connected to none and another network")
        found = self._resolved(replace(asked, network=reference), swarm)
        attachments, links = record.config.attachments, record.config.links
        if found.network not in on:
            attachments = (*attachments, found)
        elif is_up:
            text = f"endpoint with name {record.name} already exists in network {reference}"
            raise Forbidden(text)
        else:  # others may know it by the aliases that it has
            had = next(a.aliases for a in attachments if a.network == found.network)
            found = replace(found, aliases=tuple(dict.fromkeys((*had, *found.aliases))))
            attachments = tuple(found if a.network == found.network else a for a in attachments)
        if found.network == DEFAULT_NETWORK:
            links = tuple(dict.fromkeys((*links, *found.links)))
        if mode == NO_NETWORK:  # not by a name that reads as another mode: `container:a`
            mode = found.name if found.name and nets.has_own_network(found.name) else found.network
        config = replace(record.config, network=mode, attachments=attachments, links=links)
        return record.changed(config=config)

    def disconnected(
        self, record: ContainerRecord, reference: str, *, is_up: bool = True
    ) -> ContainerRecord:
        id_ = self._id_of(reference, record)
        left = tuple(a for a in record.config.attachments if a.network != id_)
        if len(left) == len(record.config.attachments):
            raise not_connected(record.name, reference, is_up=is_up)
        if id_ == HOST_NETWORK:
            raise Forbidden(f"container cannot be disconnected from {reference} network")
        return record.changed(config=replace(record.config, attachments=left))

    def _id_of(self, reference: str, record: ContainerRecord) -> str:
        """The network of that name or id, or one that was there and *record* still names."""
        if reference in BUILT_IN:
            return reference
        others = [a for a in record.config.attachments if a.network not in self.table]
        if named := [a.network for a in others if reference in (a.name, a.network)]:
            return named[0]
        try:
            return (self.find_config(reference) or self.find(reference)).id
        except NoSuch:
            begun = [a.network for a in others if reference and a.network.startswith(reference)]
            if len(begun) != 1 or begun[0] in BUILT_IN:
                raise
            return begun[0]

    def name_of(self, network: str) -> str:
        found = self.table.get(network)
        return found.name if found is not None else network

    def tell(self, action: str, reference: str, record: ContainerRecord) -> None:
        """Publish that *record*, which is on the network, has been put there or is taken off."""
        id_ = self._id_of(reference, record)
        of_swarm = {a.network: a.name for a in record.config.attachments if a.swarm}
        driver = {HOST_NETWORK: "host", NO_NETWORK: "null"}.get(id_, DEFAULT_NETWORK)
        if id_ in self.table:
            driver = self.table[id_].driver
        attributes = {
            "name": of_swarm.get(id_) or self.name_of(id_),
            "type": "overlay" if id_ in of_swarm else driver,
            "container": record.id,
        }
        self._publish("network", action, BUILT_IN_IDS.get(id_, id_), attributes)


def _has_address(record: ContainerRecord, network: str) -> bool:
    """Whether it is up: a container has its address on a network from its start to its end."""
    return any(a.network == network and a.address for a in record.config.attachments)
