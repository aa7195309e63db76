"""Allocator: addresses that are not taken yet; ports by ports.py, and subnets by subnets.py.

Pure but for the chance that it is given (MAC addresses). What is taken is read from the state;
an address goes to the task in the change that creates the task. All of it runs on the leader,
one change after the other (leadership.py), so two changes cannot take the same thing.

Addresses are given next-fit, so that one which a task left is the last to be used again: other
hosts may still hold it in their neighbour tables. A MAC is random, not derived from the
address, so that the same address again is not the same neighbour again (moby#52661).

An IPv6 address is paired with the IPv4 one and not stored, unless the network has pools for it.
"""

from __future__ import annotations

import ipaddress
import itertools
import math
import random
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from operator import itemgetter
from typing import TypeAlias

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import ClusterState
from swarmlet.fields.errors import SpecError
from swarmlet.manager.addresses import AddressCounts, packed, parse_address, parse_subnet
from swarmlet.manager.errors import Exhausted
from swarmlet.manager.lookup import is_away, is_on_ingress
from swarmlet.manager.ports import Ports
from swarmlet.manager.subnets import choose_subnet, choose_vni
from swarmlet.model import (
    Cluster,
    Endpoint,
    EndpointMode,
    Network,
    NetworkId,
    NetworkSpec,
    NodeId,
    OfflinePolicy,
    PortConfig,
    Service,
    ServiceSpec,
    Table,
    Task,
    VirtualAddress,
)
from swarmlet.model.specs import Subnet
from swarmlet.model.subnets import IPNetwork, ends_of, ipv6_beside

IPAddress: TypeAlias = IPv4Address | IPv6Address
Holder: TypeAlias = Endpoint | VirtualAddress

INGRESS_NAME = "ingress"


class Allocator:
    """One allocation after the other against *state*; what it gave it does not give again.

    *hosts* is what the nodes have told of addresses that their hosts use themselves. Without the
    *address_counts* of the state's tasks, those are counted here.
    """

    def __init__(
        self,
        state: ClusterState,
        rng: random.Random,
        hosts: Mapping[NodeId, HostView] | None = None,
        address_counts: AddressCounts | None = None,
    ) -> None:
        self._state = state
        self._counted = address_counts
        self._rng = rng
        self._hosts = hosts or {}
        self._addresses: dict[NetworkId, set[str]] = {}
        self._cursor: dict[tuple[NetworkId, int], IPAddress] = {}  # given last, by version of IP
        self._taken_over: set[tuple[NetworkId, str]] = set()

    def vni(self) -> int:
        """One that no network of the state has, for a network whose id is not known yet."""
        return choose_vni(self._state, NetworkId(self._rng.randbytes(8).hex()))

    def endpoints_of_task(self, task: Task) -> tuple[Endpoint, ...]:
        """An endpoint on each network of *task*, and on ingress if it is reached there.

        Raises:
            Exhausted: a network has no address left, or is gone.
        """
        template = self._state.template_of(task)
        targets = [NetworkId(a.target) for a in template.overlays] if template else []
        ingress = self._state.ingress
        if ingress is not None and is_on_ingress(self._state, task):
            targets.append(ingress.id)
        return tuple(self.endpoint(target) for target in targets)

    def endpoint(self, network: NetworkId) -> Endpoint:
        address, ipv6 = self._addresses_on(network)
        return Endpoint(network=network, address=address, mac=self._mac(), address_ipv6=ipv6)

    def endpoint_as_asked(self, network: Network, asked: Endpoint, ipv6: str = "") -> Endpoint:
        """An endpoint with the address and the MAC of *asked*, or with free ones where it has none.

        *ipv6* is the IPv6 address that its user has chosen.

        Raises:
            SpecError: an address is taken, or is none of *network*.
        """
        if ipv6 and not network.pools_ipv6:
            self._check_paired(network, ipv6)
        if address := asked.address:
            self._claim(network, network.subnets, address)
            if not ipv6 and address in self._chosen_ipv6.get(network.id, {}):
                name = network.spec.name
                reason = f"the IPv6 address that goes with {address} is taken on network {name}"
                raise SpecError("IPv4Address", f"{reason}: choose one with --ip6")
        stored = ""
        if pools := network.pools_ipv6:
            requested = ipv6 or asked.address_ipv6
            stored = (
                self._claim(network, pools, requested) if requested else self._next(network, pools)
            )
        return Endpoint(
            network=network.id,
            address=address or self.address(network.id),
            mac=asked.mac or self._mac(),
            address_ipv6=stored,
        )

    def _claim(self, network: Network, subnets: Sequence[Subnet], address: str) -> str:
        path = "IPv6Address" if ":" in address else "IPv4Address"
        if not any(parse_address(address) in parse_subnet(one.subnet) for one in subnets):
            known = " or ".join(one.subnet for one in subnets)
            raise SpecError(path, f"{address} is not in {known}: give one that is")
        if address in self._taken(network):
            raise SpecError(
                path, f"{address} is taken on network {network.spec.name}: ask for another"
            )
        self._taken(network).add(address)
        return address

    def _check_paired(self, network: Network, asked: str) -> None:
        name, subnet = network.spec.name, network.subnet_ipv6
        if not subnet:
            raise SpecError("IPv6Address", f"network {name} has no IPv6: create it with --ipv6")
        if ipaddress.ip_address(asked) not in parse_subnet(subnet):
            raise SpecError("IPv6Address", f"{asked} is not in {subnet}: give one that is")
        chosen, place = self._chosen_ipv6.get(network.id, {}), _beside(network, asked)
        broadcasts = (str(_ends(parse_subnet(one.subnet))[1]) for one in network.subnets)
        if place in chosen or place in self._taken(network) - {*chosen.values(), *broadcasts}:
            raise SpecError("IPv6Address", f"{asked} is taken on network {name}: ask for another")

    @cached_property
    def _chosen_ipv6(self) -> dict[NetworkId, dict[str, str]]:
        """Of containers that have chosen an IPv6 address: its place, and their IPv4 address.

        Nobody else gets the address at that place, since it would come with theirs.
        """
        found: dict[NetworkId, dict[str, str]] = {}
        for row in self._state.rows(Table.CONTAINER_ENDPOINT).values():
            if row.address_ipv6 and (network := self._state.networks.get(row.endpoint.network)):
                place = _beside(network, row.address_ipv6)
                found.setdefault(network.id, {})[place] = row.endpoint.address
        return found

    def address(self, network: NetworkId) -> str:
        """Raises Exhausted."""
        row = self._state.networks.get(network)
        if row is None:
            raise Exhausted(f"network {network} was removed")
        return self._next(row, row.subnets)

    def _addresses_on(self, network: NetworkId) -> tuple[str, str]:
        """An address, and one of IPv6 if the network has pools for that. Raises Exhausted."""
        address, row = self.address(network), self._state.networks[network]
        try:
            return address, self._next(row, row.pools_ipv6) if row.pools_ipv6 else ""
        except Exhausted:
            if (network, address) not in self._taken_over:
                self._taken(row).remove(address)  # else further tasks would blame IPv4
            raise

    def _next(self, network: Network, subnets: Sequence[Subnet]) -> str:
        taken, shunned = self._taken(network), self._chosen_ipv6.get(network.id, {})
        pools = [parse_subnet(one.ip_range or one.subnet) for one in subnets]
        version = pools[0].version
        for parsed in _next_fit(pools, self._cursor[network.id, version]):
            address = str(parsed)
            if address not in taken and address not in shunned:
                taken.add(address)
                self._cursor[network.id, version] = parsed
                return address
        if network.spec.is_lan and (address := self._take_over(network.id, version)):
            return address
        name, flag = network.spec.name, "--ip-range" if subnets[0].ip_range else "--subnet"
        advice = f"remove tasks from it or make a network with a larger {flag}"
        if network.spec.is_lan and any(self._away_on(network.id)):
            advice = (
                "a task of a node that is down may still have one: bring that node back, "
                "`node rm` it, or give the task's service `--offline move`"
            )
        raise Exhausted(
            f"network {name} ({', '.join(map(str, pools))}) has no free address; {advice}"
        )

    def _away_on(self, network: NetworkId) -> Iterator[tuple[Task, Endpoint]]:
        """The endpoints there of tasks that may still run on a node that is down."""
        for task in self._state.tasks.values():
            if task.outcome is None and is_away(self._state, task.node):
                yield from ((task, one) for one in task.endpoints if one.network == network)

    def _take_over(self, network: NetworkId, version: int) -> str:
        """Return an address that only tasks of nodes that are down have; "" if there is none.

        Such a node may be only silent, and then two tasks have the address. So it is given away
        only if its service is gone, or has asked to move at once.
        """
        services = self._state.services
        away = (
            endpoint
            for task, endpoint in self._away_on(network)
            if task.service not in services
            or services[task.service].spec.offline is OfflinePolicy.MOVE
        )
        holders = Counter(self._counts_on(network).taken.get(network, ()))
        holders.update(_stored(endpoint for _, endpoint in self._others.get(network, ())))
        holders.subtract(_stored(away))
        for address, count in holders.items():
            key = network, address
            if (
                not count
                and parse_address(address).version == version
                and key not in self._taken_over
            ):
                self._taken_over.add(key)
                return address
        return ""

    def virtual_addresses(
        self, spec: ServiceSpec, old: Service | None
    ) -> tuple[VirtualAddress, ...]:
        """One for each overlay of *spec*; networks that *old* had keep theirs.

        Raises:
            SpecError: a network is gone, as one that an earlier spec names may be.
        """
        for position, attachment in enumerate(spec.task.overlays):
            if attachment.target not in self._state.networks:
                raise SpecError(
                    f"task_template.networks[{position}].target",
                    f"network {attachment.target} was removed",
                )
        if spec.endpoint.mode is not EndpointMode.VIP:
            return ()
        kept = {v.network: v for v in old.virtual_addresses} if old else {}
        targets = [NetworkId(attachment.target) for attachment in spec.task.overlays]
        return tuple(
            kept.get(t) or self._virtual_address(t)
            for t in targets
            if not self._state.networks[t].spec.is_lan  # its other machines would not reach it
        )

    def _virtual_address(self, network: NetworkId) -> VirtualAddress:
        address, ipv6 = self._addresses_on(network)
        return VirtualAddress(network=network, address=address, address_ipv6=ipv6)

    @cached_property
    def _ports(self) -> Ports:
        """Each look of a role has an allocator, and few of them need to go through all ports."""
        return Ports(self._state)

    def ports(self, spec: ServiceSpec, old: Service | None) -> tuple[PortConfig, ...]:
        """Raises SpecError, Exhausted."""
        return self._ports.choose(spec, old)

    def subnet(self, spec: NetworkSpec, cluster: Cluster) -> tuple[str, str]:
        """The subnet and the gateway of a new network. Raises SpecError, Exhausted."""
        return choose_subnet(self._state, spec, cluster, self._hosts)

    def network(self, network: Network) -> None:
        """Count *network*, made in the same change, as taken."""
        self._state = ClusterState(
            self._state.index,
            {
                **self._state.tables,
                network.table: {**self._state.rows(network.table), network.id: network},
            },
        )

    def _counts_on(self, network: NetworkId) -> AddressCounts:
        """Where they must be counted, it is for that network alone: `network inspect` asks so."""
        return self._counted or AddressCounts(self._tasks_on.get(network, ()))

    @cached_property
    def _tasks_on(self) -> dict[NetworkId, list[Task]]:
        found: dict[NetworkId, list[Task]] = {}
        for task in self._state.tasks.values():
            for endpoint in task.endpoints:
                found.setdefault(endpoint.network, []).append(task)
        return found

    @cached_property
    def _others(self) -> dict[NetworkId, list[tuple[float, Endpoint]]]:
        """The endpoints that are not of tasks, each with the time at which its object was made."""
        found: dict[NetworkId, list[tuple[float, Endpoint]]] = {}
        for row in self._state.rows(Table.CONTAINER_ENDPOINT).values():
            # Never the newest: after `--ip` the next address is likely meant for another container.
            found.setdefault(row.endpoint.network, []).append((-math.inf, row.endpoint))
        for node in self._state.nodes.values():
            if node.ingress is not None:
                found.setdefault(node.ingress.network, []).append((node.created_at, node.ingress))
        return found

    def in_use(self, network: Network) -> set[str]:
        """The addresses that nobody else can have, of IPv4 and of IPv6."""
        taken = self._taken(network)
        if not network.is_paired:
            return taken
        rows = self._state.rows(Table.CONTAINER_ENDPOINT).values()
        own = (row for row in rows if row.endpoint.network == network.id)
        chosen = {row.endpoint.address: row.address_ipv6 for row in own}
        subnets = [parse_subnet(one.subnet) for one in network.subnets]
        return taken | {
            chosen.get(str(at)) or str(ipv6_beside(str(at), network.subnet, network.subnet_ipv6))
            for at in map(ipaddress.ip_address, filter(None, taken))
            if any(at in subnet and at not in _ends(subnet) for subnet in subnets)
        }

    def _taken(self, network: Network) -> set[str]:
        taken = self._addresses.get(network.id)
        if taken is not None:
            return taken
        virtual = [
            (service.created_at, one)
            for service in self._state.services.values()
            for one in service.virtual_addresses
            if one.network == network.id
        ]
        others: list[tuple[float, Holder]] = [*self._others.get(network.id, ()), *virtual]
        address_counts = self._counts_on(network.id)
        taken = _set_aside(network).union(
            address_counts.taken.get(network.id, ()), _stored([one for _, one in others])
        )
        if network.spec.is_lan:
            taken.update(node.facts.address for node in self._state.nodes.values())
        given = address_counts.given.get(network.id, ())
        newest_at = max([0.0, *map(itemgetter(0), [*given, *others])])
        newest = [address for at, address in given if at == newest_at]
        newest += map(packed, _stored([one for at, one in others if at == newest_at]))
        for subnets in filter(None, (network.subnets, network.pools_ipv6)):
            last = _last_of(newest, subnets)
            self._cursor[network.id, last.version] = last
        self._addresses[network.id] = taken
        return taken

    @cached_property
    def _macs(self) -> set[str]:
        """Those that are taken, and not among the address_counts."""
        tasks = () if self._counted else self._state.tasks.values()
        others = {endpoint.mac for given in self._others.values() for _, endpoint in given}
        return others | {endpoint.mac for task in tasks for endpoint in task.endpoints}

    def _mac(self) -> str:
        counted = self._counted.macs if self._counted else ()
        while True:
            # Locally administered, unicast: x2, x6, xA or xE in the first octet.
            mac = "02:" + self._rng.randbytes(5).hex(":")
            if mac not in self._macs and mac not in counted:
                self._macs.add(mac)
                return mac


def _stored(holders: Iterable[Holder]) -> list[str]:
    """Their addresses, without the paired ones."""
    return [address for one in holders for address in (one.address, one.address_ipv6) if address]


def _set_aside(network: Network) -> set[str]:
    """The addresses that are never given out."""
    named = *(one.gateway for one in network.all_subnets), *network.spec.reserved.values()
    found = {_beside(network, address) for address in named if address}
    for one in (*network.subnets, *network.pools_ipv6):
        found.update(map(str, ends_of(parse_subnet(one.subnet))))
    return found


def _last_of(addresses: Sequence[bytes], subnets: Sequence[Subnet]) -> IPAddress:
    """The one of *addresses* that comes last in *subnets*; without any, where those begin."""
    for one in reversed(subnets):
        first, last = (end.packed for end in _ends(parse_subnet(one.subnet)))
        if inside := [at for at in addresses if len(at) == len(first) and first <= at <= last]:
            return ipaddress.ip_address(max(inside))
    return parse_subnet(subnets[0].subnet).network_address


def _beside(network: Network, reserved: str) -> str:
    """Return what has the place of *reserved* among the addresses that are given out: for one of
    IPv6 the IPv4 one, if they are paired."""
    reserved = str(parse_address(reserved))  # addresses are compared as text
    if ":" not in reserved or not network.is_paired:
        return reserved
    ipv6, first = parse_subnet(network.subnet_ipv6), parse_subnet(network.subnet).network_address
    place = int(ipaddress.ip_address(reserved)) - int(ipv6.network_address)
    # What comes before the first subnet has its place counted from the end (ipv6_beside).
    numbers = int(first) + place, int(first) + place - ipv6.num_addresses
    for one in network.subnets if 0 <= place < ipv6.num_addresses else ():
        low, high = map(int, _ends(parse_subnet(one.subnet)))
        if found := [number for number in numbers if low <= number <= high]:
            return str(IPv4Address(found[0]))
    return reserved


def _ends(subnet: IPNetwork) -> tuple[IPAddress, IPAddress]:
    """Its first and its last address."""
    return subnet.network_address, subnet.broadcast_address


def _next_fit(pools: Sequence[IPNetwork], last: IPAddress) -> Iterator[IPAddress]:
    """Return every address of *pools*, those after *last* first."""
    at = next((position for position, pool in enumerate(pools) if last in pool), None)
    if at is None:
        return itertools.chain.from_iterable(pools)
    place = int(last) - int(pools[at].network_address) + 1
    return itertools.chain(
        (pools[at][n] for n in range(place, pools[at].num_addresses)),
        *pools[at + 1 :],
        *pools[:at],
        (pools[at][n] for n in range(place)),
    )
