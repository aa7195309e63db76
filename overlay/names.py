"""What names mean to one sandbox. Pure.

A sandbox sees the names of the networks that it is on, and no others. `web` and `web.shop`
(with the network's name) are one name. The reverse of an address is its canonical name with the
network's, as Docker answers. Addresses on hosts that are thought dead are left out.

A name on several networks may be another container's on each, so one network answers for it, in
both versions of IP. A name that the sandbox's own stack has on any of its networks means only that,
also while it has no ready task: another stack's `db` on a shared network must not stand in.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from overlay.rulesets import RESOLVER_ADDRESS
from overlay.topology import (
    Attachment,
    IPAddress,
    IPNetwork,
    Name,
    Network,
    NetworkId,
    Sandbox,
    SandboxId,
    Topology,
)


@dataclass(frozen=True, slots=True)
class NetworkNames:
    """The names of one network; shared by all sandboxes on it."""

    network: str
    subnet: IPNetwork | None  # in which nobody else gives names: None on a LAN
    addresses: Mapping[str, tuple[IPAddress, ...]]  # names in lower case
    reverse: Mapping[IPAddress, str]
    outside: Mapping[str, str] = field(default_factory=dict)  # names that stand for others
    more_subnets: tuple[IPNetwork, ...] = ()

    @property
    def subnets(self) -> tuple[IPNetwork, ...]:
        return (self.subnet, *self.more_subnets) if self.subnet else ()


@dataclass(frozen=True, slots=True)
class NameView:
    """The names of one sandbox, by network in the order in which they are looked up.

    *servers* are to be asked for all others; without any the host's, unless the sandbox
    *is_shut_in*: questions would carry its data out. If *networks* leave out names of other stacks,
    those are still found in *unfiltered*, with their network's name.
    """

    networks: tuple[NetworkNames, ...]
    servers: tuple[IPAddress, ...] = ()
    is_shut_in: bool = False
    unfiltered: tuple[NetworkNames, ...] = ()

    def addresses(self, name: str) -> tuple[IPAddress, ...] | None:
        """Return the addresses of *name*, in lower case; None if there is no such name here.

        A name without addresses is one whose tasks are all away.
        """
        found = self._find(name, lambda names: names.addresses)
        if not found:
            return None
        return next(filter(None, found), ())

    def outside(self, name: str) -> str:
        """Return the name that *name*, in lower case, stands for; "" if it stands for itself."""
        return next(iter(self._find(name, lambda names: names.outside)), "")

    def may_be_domain(self, name: str) -> bool:
        """Whether *name* is an alias that name servers of the outside may know, too."""
        can_ask = bool(self.servers) or not self.is_shut_in
        is_alias = any(name in names.addresses for names in self.networks)
        first, _, last = name.rpartition(".")  # a task's name ends in its id
        return can_ask and is_alias and bool(first) and last.isalpha() and first != "tasks"

    def _find[T](self, name: str, table_of: Callable[[NetworkNames], Mapping[str, T]]) -> list[T]:
        """What each network says of `web`, or the one that is named of `web.shop`."""
        if found := [table[name] for table in map(table_of, self.networks) if name in table]:
            return found
        return [
            table[first]
            for names in (*self.networks, *self.unfiltered)
            if name.endswith(ending := f".{names.network.lower()}")
            if (first := name.removesuffix(ending)) in (table := table_of(names))
        ]

    def reverse(self, address: IPAddress) -> str | None:
        """Return the name of *address*; None if it has none here."""
        for names in (*self.networks, *self.unfiltered):
            if address in names.reverse:
                return f"{names.reverse[address]}.{names.network}"
        return None

    def covers(self, address: IPAddress) -> bool:
        """Whether only we can know the name of *address*."""
        return any(address in subnet for names in self.networks for subnet in names.subnets)


def views(topology: Topology) -> dict[SandboxId, NameView]:
    """Return what each sandbox of this host sees."""
    known = {network.id: network for network in topology.networks}
    lans = {network.id for network in known.values() if network.parent and not network.internal}
    common = _Tables(topology, [entry for entry in topology.names if not entry.ceded], known)
    of_stacks: dict[tuple[str, frozenset[NetworkId]], _Tables] = {}
    by_network: dict[NetworkId, list[Name]] = {id_: [] for id_ in known}
    for entry in topology.names:
        by_network[entry.network].append(entry)
    shared: dict[object, NameView] = {}  # hundreds of sandboxes see the same

    def tables_of(sandbox: Sandbox) -> _Tables:
        if not sandbox.stack:
            return common
        on = frozenset(attachment.network for attachment in sandbox.attachments)
        if (key := (sandbox.stack, on)) not in of_stacks:
            own = _own_first([entry for id_ in on for entry in by_network[id_]], sandbox.stack)
            of_stacks[key] = common if own is None else _Tables(topology, own, on)
        return of_stacks[key]

    def view_of(sandbox: Sandbox) -> NameView:
        on = [(a.network, a.priority) for a in sandbox.attachments]
        is_shut_in = not (sandbox.gateway or any(network in lans for network, _ in on))
        tables = tables_of(sandbox)
        starts = tables.names_of(sandbox)
        key = *on, sandbox.aliases, sandbox.name_servers, is_shut_in, starts, tables
        if key not in shared:
            # Told to ask itself, the resolver asks the host's.
            servers = tuple(one for one in sandbox.name_servers if str(one) != RESOLVER_ADDRESS)
            seen = _seen_by(sandbox, known, tables.networks(starts))
            unfiltered = () if tables is common else (common.networks(())[id_] for id_, _ in on)
            shared[key] = NameView(seen, servers, is_shut_in, tuple(unfiltered))
        return shared[key]

    return {sandbox.id: view_of(sandbox) for sandbox in topology.sandboxes}


def _own_first(entries: Sequence[Name], stack: str) -> list[Name] | None:
    """Return the *entries* that *stack* is told of; None if all others are told the same."""
    own = {entry.name.lower() for entry in entries if entry.stack == stack}
    served = {entry.name.lower() for entry in entries if entry.stack == stack and not entry.ceded}

    def is_told(entry: Name) -> bool:
        if entry.stack == stack:
            return not (entry.ceded and entry.name.lower() in served)
        return not (entry.ceded or entry.name.lower() in own)

    if all(is_told(entry) != entry.ceded for entry in entries):
        return None
    return list(filter(is_told, entries))


def _seen_by(
    sandbox: Sandbox, known: Mapping[NetworkId, Network], names: Mapping[NetworkId, NetworkNames]
) -> tuple[NetworkNames, ...]:
    """Return the names of *sandbox* in Docker's order: its own aliases, then its networks."""

    def rank(attachment: Attachment) -> tuple[int | str, ...]:
        network = known[attachment.network]
        is_local, lacks_ipv6 = not network.vni, not network.subnet_ipv6
        lacks_ipv4 = network.subnet.version == 6  # it would hide a name from IPv4 programs
        return (
            is_local,
            -attachment.priority,
            lacks_ipv4,
            network.internal,
            lacks_ipv6,
            network.name,
        )

    ids = [attachment.network for attachment in sorted(sandbox.attachments, key=rank)]
    own = (_aliases(names[id_], id_, sandbox) for id_ in ids)
    return (*filter(None, own), *(names[id_] for id_ in ids))


def _aliases(names: NetworkNames, network: NetworkId, sandbox: Sandbox) -> NetworkNames | None:
    """Return the names that *sandbox* alone has for others among *names*, while these are up."""
    own = {
        entry.alias.lower(): names.addresses[entry.name.lower()]
        for entry in sandbox.aliases
        if entry.network == network and entry.name.lower() in names.addresses
    }
    return replace(names, addresses=own) if own else None


def _networks(
    topology: Topology, entries: Sequence[Name], ids: Collection[NetworkId]
) -> dict[NetworkId, NetworkNames]:
    forward: dict[NetworkId, dict[str, tuple[IPAddress, ...]]]
    reverse: dict[NetworkId, dict[IPAddress, str]]
    forward = {id_: {} for id_ in ids}
    reverse = {id_: {} for id_ in ids}
    outside: dict[NetworkId, dict[str, str]] = {id_: {} for id_ in ids}
    for entry in entries:
        if entry.outside:
            outside[entry.network][entry.name.lower()] = entry.outside.lower()
            continue
        table = forward[entry.network]
        # Several entries of one name (an alias that two services share) are one name.
        addresses = table.get(entry.name.lower(), ()) + entry.addresses
        if len(addresses) > 1:
            addresses = tuple(dict.fromkeys(addresses))
        table[entry.name.lower()] = _to_name(topology, entry.network, addresses)
        if entry.canonical:
            reverse[entry.network].update(dict.fromkeys(entry.addresses, entry.name))
    return {
        network.id: NetworkNames(
            network.name,
            None if network.parent else network.subnets[0],
            forward[network.id],
            reverse[network.id],
            outside[network.id],
            network.subnets[1:],
        )
        for network in topology.networks
        if network.id in ids
    }


class _Tables:
    """The names that *entries* make on the networks *ids*.

    A task that starts finds its peers too, and any that start where none is ready. Of other
    services it is a client, and is not told of a task that refuses beside one that serves.
    """

    def __init__(
        self, topology: Topology, entries: Sequence[Name], ids: Collection[NetworkId]
    ) -> None:
        networks = self._networks = _networks(topology, entries, ids)
        self._own: dict[tuple[NetworkId, IPAddress], list[str]] = {}
        self._whole: dict[NetworkId, dict[str, tuple[IPAddress, ...]]] = {}
        for entry in (entry for entry in entries if entry.starting):
            table, name = self._whole.setdefault(entry.network, {}), entry.name.lower()
            known = table.get(name) or networks[entry.network].addresses[name]
            more = _to_name(topology, entry.network, entry.starting)
            table[name] = tuple(dict.fromkeys(known + more))
            for address in entry.starting:
                self._own.setdefault((entry.network, address), []).append(name)
        self._of_clients = {
            id_: {n: ready or whole.get(n, ()) for n, ready in networks[id_].addresses.items()}
            for id_, whole in self._whole.items()
        }

    def names_of(self, sandbox: Sandbox) -> tuple[tuple[NetworkId, str], ...]:
        """Those under which it starts."""
        on = sandbox.attachments if self._own else ()
        return tuple((a.network, n) for a in on for n in self._own.get((a.network, a.address), ()))

    def networks(self, own: tuple[tuple[NetworkId, str], ...]) -> dict[NetworkId, NetworkNames]:
        """As one sees them that starts under the names *own*."""
        if not own:
            return self._networks
        seen = dict(self._networks)
        for id_ in {id_ for id_, _ in own}:
            peers = {name: self._whole[id_][name] for on, name in own if on == id_}
            seen[id_] = replace(seen[id_], addresses=ChainMap(peers, self._of_clients[id_]))
        return seen


def _to_name(
    topology: Topology, network: NetworkId, addresses: tuple[IPAddress, ...]
) -> tuple[IPAddress, ...]:
    """Return *addresses* without the tasks on masked hosts; a virtual IP is on no host."""
    if not topology.masked:
        return addresses
    live = set(topology.live(network, addresses))
    return tuple(a for a in addresses if a in live or (network, a) not in topology.vtep_of)
