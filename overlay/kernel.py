"""One pass over the namespaces of this host: read what is ours, or apply operations.

Sync: a Pass lives in one thread that dies with it, because it wanders from namespace to
namespace (nshandles.py).
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import groupby
from pathlib import Path
from types import TracebackType
from typing import assert_never

from overlay import (
    defaultbridge,
    dockeruser,
    flush,
    netlink,
    netlinkwrites,
    netns,
    nftables,
    shaping,
    sysctls,
)
from overlay.fastpath import port_request
from overlay.faults import Faults
from overlay.flush import finish_zones, step_to_zones
from overlay.hostaddresses import mark_lost
from overlay.hostbridges import index_in_order, named_links, new_index
from overlay.linklocal import follow_mac
from overlay.naming import ENCRYPTED_VXLAN, TUNNEL_NAMESPACE, Naming, holds_bridge
from overlay.nshandles import NamespaceHandles
from overlay.plan import Create, Delete, Operation, ends_of, leads_to_host, link_of
from overlay.portconflicts import Care, example
from overlay.resources import (
    HOST,
    Bridge,
    FdbEntry,
    InterfaceAddress,
    Key,
    Link,
    LinkSettings,
    Namespace,
    Neighbour,
    Passage,
    PortEntry,
    PortSettings,
    Resource,
    Route,
    Rule,
    Ruleset,
    Shaper,
    Shortcut,
    ShortcutPort,
    ShortcutProgram,
    Sublink,
    Sysctl,
    Veth,
    Vxlan,
)
from overlay.rtnetlink import Message
from overlay.rulesets import bridge_ruleset
from overlay.savedsettings import PROC_SYS_NET, SavedSettings
from overlay.staleflows import Survivors
from overlay.sublinks import VETH, alias_of, create_sublink, plug_in, read_sublink
from overlay.tables import Chain
from overlay.topology import IPAddress, Topology

logger = logging.getLogger(__name__)

LINKS = (Bridge, Vxlan, Veth, Sublink)
#: What cannot be batched: it concerns more than one namespace, or is not netlink.
DONE_SINGLY = (Namespace, Sysctl, Passage, Ruleset, ShortcutProgram, Shortcut, *LINKS)
#: Links that go in one request. Meanwhile no process on the host can change an interface.
LINKS_DELETED_MAX = 100
#: What a request may answer because things already are as it wants them. It may hide another
#: object of that name; the next read shows it as stale, so tolerance never lies.
ALREADY_SO = {
    (Create, errno.EEXIST),
    (Delete, errno.ENOENT),
    (Delete, errno.ENODEV),
    (Delete, errno.ESRCH),
    (Delete, errno.EADDRNOTAVAIL),
}


@dataclass(frozen=True, slots=True)
class Failure:
    """An operation that the kernel refused."""

    operation: Operation
    reason: str
    is_invalid: bool = False  # EINVAL: waiting does not help


@dataclass(slots=True)
class Memory:
    """What a pass may take over from the one before: what is known of rulesets.

    *given* are descriptors of existing namespaces, to be kept under these names.
    """

    rulesets: flush.Tables = field(default_factory=dict)
    given: dict[str, int] = field(default_factory=dict)
    faults: Faults = field(default_factory=Faults)


class Pass:
    """One look at the kernel or one change of it.

    Args:
        directory: where the namespaces' files are; ours alone.
        host: the namespace that is called HOST here.
        memory: carried from pass to pass by the caller, who runs one pass at a time.
    """

    def __init__(self, directory: Path, host: Path, naming: Naming, memory: Memory) -> None:
        self._directory = directory
        self._saved = SavedSettings(directory.parent, naming)
        self._naming = naming
        self._memory = memory
        self._visits = NamespaceHandles(directory, host, naming)
        self._tried: nftables.Tried = {}
        #: namespaces that the last read() could not read, and why
        self.unread: dict[str, str] = {}
        #: namespaces in which apply() found something that it did not expect
        self.doubted: set[str] = set()

    def __enter__(self) -> Pass:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._visits.close()

    # Reading.

    def read(
        self, desired: Collection[Resource], scope: frozenset[str] | None = None
    ) -> frozenset[Resource]:
        """Return what is ours in the namespaces of *scope* (None: in all).

        *desired* says which sysctls matter, and helps to recognise rulesets. A sandbox that cannot
        be read (its root can make anything there) is in *unread*, and keeps no other
        from being read.
        """
        self.unread = {}
        sysctls: dict[str, list[Sysctl]] = {}
        rulesets: dict[tuple[str, str], tuple[Chain, ...]] = {}
        locks: dict[Key, bool | None] = {}
        there = netns.listing(self._directory, scope)
        tables: dict[str, netlink.Table] = {}
        for resource in desired:
            match resource:
                case Sysctl(namespace):
                    sysctls.setdefault(namespace, []).append(resource)
                case Ruleset(namespace, name, chains):
                    rulesets[namespace, name] = chains
                case PortSettings():
                    locks[resource.key] = resource.locked
                case Namespace(namespace) if not there.get(namespace):
                    tables[namespace] = netlink.Table({}, frozenset())
        found: set[Resource] = {Namespace(name, mounted) for name, mounted in there.items()}
        host = [HOST] if scope is None or HOST in scope else []
        for namespace in [*host, *(name for name, mounted in there.items() if mounted)]:
            try:
                table = netlink.read(self._visits.socket(namespace), namespace, self._naming)
                if namespace == HOST:
                    table = mark_lost(self._visits.socket(HOST), table)
                here: set[Resource] = set()
                here.update(self._read_sysctls(namespace, sysctls.get(namespace, []), table))
                if holds_bridge(namespace):
                    names = {link.index: name for name, link in table.links.items()}
                    here.update(self._visits.shortcuts_of(namespace).read(names))
                here.update(self._read_rulesets(namespace, rulesets))
            except Exception as exc:
                if namespace == HOST:
                    raise
                self.unread[namespace] = self._memory.faults.reason_of(exc, namespace)
                continue
            tables[namespace] = table
            found |= here
            for resource in table.resources:
                if isinstance(resource, PortSettings) and resource.locked is None:
                    # A kernel before 5.18 cannot lock a port: nothing to set.
                    resource = replace(resource, locked=locks.get(resource.key))
                found.add(resource)
            if namespace == HOST:
                found.update(self._read_passage(desired))
        if scope is None:
            alive = self._visits.opened()
            for key in [key for key in self._memory.rulesets if key[:2] not in alive]:
                del self._memory.rulesets[key]
        for namespace, table in tables.items():
            for link in table.links.values():
                if veth := netlink.pair(namespace, link, self._naming, tables):
                    found.add(veth)
                elif sublink := read_sublink(namespace, link, self._naming, tables.get(HOST)):
                    found.add(sublink)
        return frozenset(found | self._lost(desired))

    def _lost(self, desired: Collection[Resource]) -> set[Resource]:
        """Return what is wanted on interfaces of the host that it has not got now.

        As if it were there: nothing can be done until such an interface is back, and nothing else
        has to wait for it. So it is with a VLAN that the host has by itself.
        """
        wanted = [resource for resource in desired if isinstance(resource, Sublink)]
        here = netlink.read_links(self._visits.socket(HOST), HOST) if wanted else {}
        lost = {(link.namespace, link.name) for link in wanted if link.parent not in here}
        for name in (link.name for link in wanted if link.namespace == HOST and link.name in here):
            if not netlink.is_ours(here[name], HOST, self._naming):
                lost.add((HOST, name))
        return {r for r in desired if lost and (r.namespace, link_of(r)) in lost}

    def mtu_bytes_of(self, address: IPAddress) -> int | None:
        """Return the MTU of the host's interface that has *address*, None if none has."""
        return netlink.mtu_bytes_of(self._visits.socket(HOST), address)

    def care(self) -> Care:
        """Return the most that this machine can do about connections that clash."""
        try:
            nft = nftables.open_nft()
            return next((c for c in reversed(Care) if nftables.takes(nft, example(c))), Care.NONE)
        except OSError:
            return Care.NONE  # whatever is missing, the tables themselves will say so

    def mind_forwarding(self, topology: Topology) -> dict[int, list[str] | None]:
        """See to what follows from it that the host forwards for us. Return Designer.routed."""
        self._visits.enter(HOST)
        self._saved.keep_advertised_routes()  # `ifup` sets accept_ra again
        self._saved.take_over_guards()
        ours = partial(named_links, self._naming)
        wanted = {4: True, 6: topology.forwards_ipv6 or self._saved.has_switched(6)}
        return {version: self._saved.routed(version, ours) for version, on in wanted.items() if on}

    def filters_bridges(self) -> bool:
        """Whether this machine has nftables for bridges."""
        with suppress(OSError):
            if nftables.takes(nftables.open_nft(), bridge_ruleset(), "bridge"):
                return True
        logger.warning("DHCP answers of containers reach the host: no CONFIG_NF_TABLES_BRIDGE")
        return False

    def reserve_ports(self, topology: Topology) -> None:
        self._visits.enter(HOST)
        self._saved.reserve({port for _, port in topology.ports})

    def can_copy(self) -> bool:
        """Whether this machine can copy packets, for the default bridge."""
        try:
            return nftables.takes(nftables.open_nft(), defaultbridge.example())
        except OSError:
            return False

    def _read_sysctls(
        self, namespace: str, wanted: Sequence[Sysctl], table: netlink.Table
    ) -> Iterator[Sysctl]:
        if wanted:
            self._visits.enter(namespace)
        values = sysctls.read(PROC_SYS_NET, [sysctl.name for sysctl in wanted])
        for sysctl, value in zip(wanted, values, strict=True):
            if value is None:
                if not sysctl.link or sysctl.link in table.links:
                    # The kernel has no such thing (no IPv6, no br_netfilter): nothing to set.
                    yield sysctl
                continue
            is_chosen = sysctl.default and value != sysctl.default
            yield sysctl if is_chosen else Sysctl(namespace, sysctl.name, value, sysctl.link)

    def _read_rulesets(
        self, namespace: str, wanted: Mapping[tuple[str, str], tuple[Chain, ...]]
    ) -> Iterator[Ruleset]:
        self._visits.enter(namespace)
        memory, nft = self._memory.rulesets, nftables.open_nft()
        is_unchanged = False
        names = self._naming
        for table in (
            (names.bridge_table,) if holds_bridge(namespace) else (names.table, names.table_6)
        ):
            key = (namespace, self._visits.inode(namespace), table)
            if is_unchanged and key not in memory and (namespace, table) not in wanted:
                continue  # most sandboxes have none for IPv6
            known = nftables.verify(
                nft, table, wanted.get((namespace, table)), memory.get(key), self._tried
            )
            is_unchanged = known is not None and known is memory.get(key)
            if known is None:
                memory.pop(key, None)
                continue
            memory[key] = known
            yield Ruleset(namespace, table, known.chains)

    def has_own_rules(self) -> bool:
        """Whether the last who changed rules in the host's namespace were we, as far as known."""
        known = [k.generation for (where, *_), k in self._memory.rulesets.items() if where == HOST]
        with suppress(OSError):
            self._visits.enter(HOST)
            return set(known) == {nftables.generation()}
        return False

    def _read_passage(self, desired: Collection[Resource]) -> Iterator[Passage]:
        self._visits.enter(HOST)
        nft, links = nftables.open_nft(), self._naming.links
        wanted = next((one for one in desired if type(one) is Passage), None)
        if wanted is None:
            if dockeruser.has_rules(nft, links):
                yield Passage(HOST, links)
        elif dockeruser.is_open(nft, links, wanted.named) is not False:
            yield wanted

    # Applying.

    def apply(self, operations: Iterable[Operation]) -> list[Failure]:
        """Do *operations* in order; go on past those that fail, and return them."""
        failures: list[Failure] = []
        for (operation_kind, resource_kind, namespace), group in groupby(operations, key=_group):
            batch = list(group)
            may_group = namespace != HOST or resource_kind is Veth
            if operation_kind is Delete and resource_kind in LINKS and may_group:
                failures += self._delete_links(namespace, batch)
            elif resource_kind in DONE_SINGLY:
                failures += self._apply_singly(batch)
            else:
                failures += self._apply_batch(namespace, batch)
        return failures

    def _apply_batch(self, namespace: str, batch: Sequence[Operation]) -> Iterator[Failure]:
        requests: list[tuple[Operation, Message]] = []
        for operation in batch:
            try:
                requests.append((operation, self._request(operation)))
            except Exception as exc:
                yield from self._failure(operation, exc)
        if not requests:
            return
        try:
            errors = self._visits.socket(namespace).execute([message for _, message in requests])
        except Exception as exc:
            for operation, _ in requests:
                yield from self._failure(operation, exc)
            return
        for (operation, _), error in zip(requests, errors, strict=True):
            route, is_cut_off = operation.resource, error and error.errno == errno.ENETUNREACH
            if is_cut_off and isinstance(route, Route) and route.is_in_subnet:
                # Somebody has removed the route to the subnet, by which its router is found.
                on_link = Create(replace(route, is_in_subnet=False))
                yield from self._apply_batch(namespace, [on_link])
            elif error:
                yield from self._failure(operation, error)

    def _delete_links(self, namespace: str, batch: Sequence[Operation]) -> Iterator[Failure]:
        """Delete many links as one group: the kernel waits for its readers once, not for each."""
        for start in range(0, len(batch), LINKS_DELETED_MAX):
            links = batch[start : start + LINKS_DELETED_MAX]
            if len(links) > 1:
                with suppress(OSError):  # then each by itself, which says what is wrong with which
                    self._delete_group(namespace, [link.resource for link in links])
                    continue
            yield from self._apply_singly(links)

    def _delete_group(self, namespace: str, links: Sequence[Resource]) -> None:
        sock = self._visits.socket(namespace)
        group = new_index()  # a number that no group has, as for interfaces
        ends = [end for link in links if isinstance(link, LINKS) for end in ends_of(link)]
        names = [name for where, name in ends if where == namespace]
        for name in names if namespace == HOST else ():
            self._visits.link(HOST, name)  # raises unless it is ours
        for end in ends:
            self._visits.lose_link(*end)
        # One that is gone already does not matter.
        sock.execute([netlinkwrites.set_group(name, group) for name in names])
        sock.request(netlinkwrites.delete_group(group))

    def _apply_singly(self, batch: Sequence[Operation]) -> Iterator[Failure]:
        for operation in batch:
            try:
                self._apply_one(operation)
            except Exception as exc:
                yield from self._failure(operation, exc)

    def _failure(self, operation: Operation, error: Exception) -> Iterator[Failure]:
        # A link that could not be made is never "already so": another one has the name.
        made = isinstance(operation, Create) and isinstance(operation.resource, LINKS)
        if isinstance(error, OSError) and (type(operation), error.errno) in ALREADY_SO and not made:
            self.doubted.add(operation.resource.namespace)
            return
        reason = self._memory.faults.reason_of(error, operation.resource.namespace or "host")
        yield Failure(operation, reason, isinstance(error, OSError) and error.errno == errno.EINVAL)

    def _apply_one(self, operation: Operation) -> None:
        create = isinstance(operation, Create)
        match operation.resource:
            case Namespace(namespace) if create:
                self._visits.create(namespace, self._memory.given.get(namespace))
            case Namespace(namespace):
                self._visits.remove(namespace)
            case Sysctl() as sysctl:
                self._set_sysctl(sysctl)
            case Passage(namespace, links, named):
                self._visits.enter(namespace)
                if create:
                    dockeruser.open_to(nftables.open_nft(), links, named)
                else:
                    dockeruser.close_to(nftables.open_nft(), links)
            case Ruleset(namespace, table, chains):
                self._change_ruleset(namespace, table, chains if create else None)
            case ShortcutProgram(namespace):
                self._visits.shortcuts_of(namespace).set_program(create)
            case Shortcut(namespace, mac, port) as shortcut:
                if create:
                    self._visits.enter(namespace)
                    self._visits.shortcuts_of(namespace).put(
                        shortcut, self._visits.index(namespace, port)
                    )
                else:
                    self._visits.shortcuts_of(namespace).remove(mac)
            case (Bridge() | Vxlan() | Veth() | Sublink()) as link:
                if create:
                    self._create_link(link)
                else:
                    if link.namespace == HOST:
                        self._visits.index(
                            HOST, link.name
                        )  # the host may have one of that name itself
                    self._visits.lose_link(link.namespace, link.name)
                    self._visits.socket(link.namespace).request(
                        netlinkwrites.delete_link(link.name)
                    )
            case other:
                raise AssertionError(other)

    def _create_link(self, link: Link) -> None:
        index = _index_for(link.namespace, link.name)
        match link:
            case Bridge():
                self._do(link.namespace, netlinkwrites.create_bridge(link, index, self._naming))
            case Vxlan():
                # No alias: every link in such a namespace is ours.
                descriptor = self._visits.descriptor(link.namespace)
                within = TUNNEL_NAMESPACE if link.name == ENCRYPTED_VXLAN else HOST
                self._do(within, [netlinkwrites.create_vxlan(link, index, descriptor)])
            case Veth():
                peer = link.peer_namespace
                peer_index = _index_for(peer, link.peer_name)
                messages = netlinkwrites.create_veth(
                    link, index, peer_index, self._visits.descriptor(peer), self._naming
                )
                self._do(link.namespace, messages)
                # A crash before this leaves a pair that reads as lost, and is made again.
                self._do(peer, [netlinkwrites.set_alias(peer_index, self._naming.second_end)])
            case Sublink():
                if link.namespace != HOST:
                    with suppress(OSError):  # one that a crash left without its alias
                        self._visits.socket(link.namespace).request(
                            netlinkwrites.delete_link(link.name)
                        )
                parent = netlink.find_link(self._visits.socket(HOST), HOST, link.parent)
                descriptor = self._visits.descriptor(link.namespace)
                if link.kind == VETH:
                    port = new_index()
                    self._do(HOST, plug_in(link, index, port, parent, descriptor, self._naming))
                else:
                    self._do(HOST, [create_sublink(link, index, parent.index, descriptor)])
                alias = alias_of(link, self._naming)
                self._do(link.namespace, [netlinkwrites.set_alias(index, alias)])
            case _:
                assert_never(link)

    def _do(self, namespace: str, messages: Sequence[Message]) -> None:
        """Do *messages*, and raise what the kernel had against the first that it refused."""
        for error in self._visits.socket(namespace).execute(messages):
            if error:
                raise error

    def _set_sysctl(self, sysctl: Sysctl) -> None:
        self._visits.enter(sysctl.namespace)
        path = PROC_SYS_NET / sysctl.name
        if sysctl.namespace == HOST and not sysctl.link:
            self._saved.keep(sysctl.name, ours=named_links(self._naming))
        path.write_text(sysctl.value)

    def restore(self) -> None:
        """Give the host its own settings back, and remove what remembers them."""
        self._visits.enter(HOST)
        self._saved.restore()
        with suppress(OSError):  # not empty: the caller has said so already
            self._directory.rmdir()

    def _change_ruleset(self, namespace: str, table: str, chains: tuple[Chain, ...] | None) -> None:
        self._visits.enter(namespace)
        key = (namespace, self._visits.inode(namespace), table)
        known = self._memory.rulesets.pop(key, None)
        nft = nftables.open_nft()
        if chains is None:
            nftables.remove(nft, table)
            return
        refill = namespace == HOST
        with suppress(OSError):  # either way the table gets what it should have
            refill = refill and nftables.has_others(self._naming.prefix)
        is_ipv4 = table == self._naming.table  # no client came over IPv6 before there were zones
        first = step_to_zones(known, chains) if is_ipv4 else None
        made = nftables.replace(nft, table, first or chains, known, refill=refill)
        made = flush.from_the_start(made)
        flush.carry_over(self._visits, self._memory.rulesets, namespace, made.generation)
        self._memory.rulesets[key] = made
        if first or made.generation == nftables.NEVER:
            self.doubted.add(namespace)  # one more change follows, or another program made one
        if first:
            finish_zones(self._visits, namespace, first, chains)
            self._memory.rulesets[key] = replace(made, chains=chains)

    def _request(self, operation: Operation) -> Message:
        create = isinstance(operation, Create)
        match operation.resource:
            case LinkSettings() as settings:
                link = self._visits.link(settings.namespace, settings.name)
                follow_mac(self._visits.socket(settings.namespace), link, settings.mac)
                master = (
                    self._visits.index(settings.namespace, settings.master)
                    if settings.master
                    else 0
                )
                return netlinkwrites.apply_settings(settings, link.index, master)
            case PortSettings() as port:
                return netlinkwrites.apply_port(port, self._visits.index(port.namespace, port.name))
            case Shaper(namespace, link, rate):
                return shaping.request(self._visits.index(namespace, link), rate if create else 0)
            case ShortcutPort(namespace, link):
                return port_request(self._visits.index(namespace, link), create=create)
            case InterfaceAddress() as address:
                index = self._visits.index(address.namespace, address.link)
                return netlinkwrites.address_request(address, index, create=create)
            case Route() as route:
                index = self._visits.index(route.namespace, route.link) if route.link else 0
                return netlinkwrites.route_request(route, index, create=create)
            case Rule() as rule:
                return netlinkwrites.rule_request(rule, create=create)
            case (FdbEntry() | PortEntry()) as entry:
                index = self._visits.index(entry.namespace, entry.link)
                return netlinkwrites.entry_request(entry, index, create=create)
            case Neighbour() as neighbour:
                index = self._visits.index(neighbour.namespace, neighbour.link)
                return netlinkwrites.neighbour_request(neighbour, index, create=create)
            case other:
                raise AssertionError(other)

    # Forgetting.

    def forget(
        self, topology: Topology, survivors: Survivors, where: Collection[str] | None = None
    ) -> None:
        """End the flows that are over and what ARP knows of what moved, in *where* or everywhere.

        Raises:
            OSError: some of it could not be done.
        """
        if where is None:
            where = {HOST, *(sandbox.id for sandbox in topology.sandboxes)}
        if HOST in where:
            flush.announce_arrivals(self._visits, topology, survivors)
        flush.end_flows(self._visits, self._memory.rulesets, topology, survivors, where)
        flush.forget_neighbours(self._visits, topology, survivors, where)


def _index_for(namespace: str, name: str) -> int:
    return new_index() if namespace == HOST or holds_bridge(namespace) else index_in_order(name)


def _group(operation: Operation) -> tuple[type[Operation], type[Resource], str]:
    """Pairs that lead to the host are deleted from there: each comes from another namespace."""
    resource = operation.resource
    from_host = isinstance(operation, Delete) and leads_to_host(resource)
    return type(operation), type(resource), HOST if from_host else resource.namespace
