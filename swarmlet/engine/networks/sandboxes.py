"""Which containers of this host have their network made, and which share one.

A shell between the table and the host's network. A container's network outlives its run while
another one is in it (`--network container:vpn`): a restart of one does not cut off the other.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from dataclasses import replace

import trio

from overlay.memo import Memo
from overlay.savedsettings import SavedSettings
from swarmlet.engine import recordfiles
from swarmlet.engine.container import Container
from swarmlet.engine.errors import Invalid, NoSuch, Taken
from swarmlet.engine.executor import Executor
from swarmlet.engine.lifecycle import Dependency, Stage, ended_with
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.networks import ports
from swarmlet.engine.networks.links import links_of
from swarmlet.engine.networks.overlays import Overlays
from swarmlet.engine.networks.ports import Use, uses_of_programs
from swarmlet.engine.networks.table import NetworkTable
from swarmlet.engine.records import DEFAULT_NETWORK, HOST_NETWORK, WITH_HOST, ContainerRecord
from swarmlet.engine.start import check_address
from swarmlet.engine.table import Table
from swarmlet.network.assigned import assigned_ports
from swarmlet.network.controller import HostNetwork
from swarmlet.network.host import check_protocols
from swarmlet.network.local import manages_network
from swarmlet.util.unusable import UnusableTemplate

#: Stages of a container that may be about to run.
COMING = (Stage.FOUND, Stage.STARTING, Stage.WAITING)
#: Seconds for a network's interface to come or go. A node that is starting makes none yet.
LINK_TIMEOUT = 5.0


class Sandboxes:
    def __init__(
        self,
        table: Table,
        networks: NetworkTable,
        overlays: Overlays,
        host: HostNetwork,
        executor: Executor,
        tasks: Callable[[], Iterable[ContainerRecord]],
    ) -> None:
        """*tasks* gives those that a user has connected to networks."""
        self._tasks = tasks
        self._table = table
        self._networks = networks
        self._overlays = overlays
        self._host = host
        self._supervisor = executor.supervisor
        self._runs = executor.records
        self._memo = Memo()
        self._dropped: set[str] = set()  # containers that wait for their last sandbox to go
        self._is_shown = True
        self._has_links = False  # whether those that networks name were waited for

    def adopt(self) -> None:
        """Find out which networks are in use by what outlived the last daemon."""
        for container in self._table.values():
            if container.runs:
                container.is_up = True
                if (owner := self._table.owner_of(container)) is not None:
                    owner.is_up = True
        for container in self._table.values():
            if not (container.is_up or container.record.wanted):
                container.record = nets.detach(container.record)
        self.show()

    async def connect(self, container: Container) -> None:
        """Give the container its addresses and ports, and wait for its sandbox.

        Raises Taken, NetworkFailed, LocalError.
        """
        await self._drop_last_sandbox(container)
        if not container.is_up:
            await self._networks.prepare(container.record.config.attachments)
            container.record = await self._overlays.join(container.record)
        if not nets.has_sandbox(container.record):
            self._give_place(container)
            if (owner := self._managed_by(container)) is not None:
                self.show()  # before it can change anything there
                await self._host.wait_attached(owner.id)
            elif container.record.config.network == HOST_NETWORK and not self._has_links:
                # At boot: its program may listen at the gateway of a bridge with a name.
                if self._host.local.networks:
                    with trio.move_on_after(LINK_TIMEOUT):
                        await self._host.wait_pass()
                self._has_links = True
            return
        async with AsyncExitStack() as stack:
            group = "builds" if container.record.config.of_build else ""
            await stack.enter_async_context(self._host.turns.take(group))
            if container.record.config.ports or container.record.config.publish_all:
                await self._host.wait_open()  # only then are the swarm's ports known
            self._give_place(container)
            record = container.record
            if record.config.userns == "private":
                namespace = await stack.enter_async_context(self._supervisor.new_network())
                stack.enter_context(self._host.given(record.id, namespace))
            self.show()
            await self._host.wait_attached(record.id)

    async def _drop_last_sandbox(self, container: Container) -> None:
        """Else it would start with the routes and rules that its last run has left.

        One that its policy restarts is still up, and keeps its addresses and ports.
        """
        if not os.path.exists(self._host.path_of(container.id)):  # noqa: ASYNC240 (in memory)
            return
        if container.is_up and container in self._used_by_others(container):
            return
        self._dropped.add(container.id)
        try:
            self.show()
            await self._host.wait_attached(container.id)  # until it is as requested: gone
        finally:
            self._dropped.remove(container.id)

    def _used_by_others(self, container: Container) -> list[Container | None]:
        """The containers whose networks are shared by any but *container*."""
        return [
            self._table.owner_of(other)
            for other in self._table.sharing()
            if other.record.config.network_of
            and other is not container
            and other.stage in (Stage.STARTING, Stage.RUNNING)
        ]

    def check_bridge(self, record: ContainerRecord) -> None:
        """Raises Taken if *record* asks for a MAC on the default bridge that another one has."""
        asked = {a.asked_mac for a in record.config.attachments if a.network == DEFAULT_NETWORK}
        for other in self._host.topology.sandboxes if self._host.topology else ():
            if other.id != record.id and other.gateway and other.gateway.mac in asked:
                raise Taken(f"MAC address {other.gateway.mac} is taken on network bridge")

    @contextmanager
    def taking_over(self, container: Container, record: ContainerRecord) -> Iterator[None]:
        """Within the block, a container that runs with the network none keeps its namespace as its
        sandbox, if it has one by its new *record*."""
        with ExitStack() as stack:
            state = container.state if container.runs else None
            if state and nets.has_sandbox(record) and not nets.has_sandbox(container.record):
                # It may have ended a moment ago: then there is nothing to keep.
                with suppress(FileNotFoundError, ProcessLookupError):
                    namespace = os.open(f"/proc/{state.pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
                    stack.callback(os.close, namespace)
                    stack.enter_context(self._host.given(record.id, namespace))
            yield

    def _give_place(self, container: Container) -> None:
        """Give the container its addresses and ports, unless it has them. Raises Taken, Invalid."""
        if container.is_up:
            return
        others = self._networks.others(container.id)
        record = nets.attach(container.record, self._networks.table, others)
        container.record, container.is_up = self.with_ports(record), True

    def with_ports(
        self, record: ContainerRecord, before: ContainerRecord | None = None
    ) -> ContainerRecord:
        """Return *record* with the ports that it asks for, if its networks let it have any.

        It keeps those that it has, unless its networks *before* had them otherwise.
        """
        table = self._networks.table
        is_asked = nets.has_sandbox(record) and (record.config.ports or record.config.publish_all)
        if not is_asked or (terms := ports.terms_of(record, table)) is None:
            return record.changed(ports=())
        if record.ports and before is not None and ports.terms_of(before, table) == terms:
            return record
        uses = [use for other in self._networks.others(record.id) for use in ports.uses_of(other)]
        had = container.had_ports if (container := self._table.get(record.id)) else ()
        kept = {(port.protocol, port.port) for port in had}
        of_swarm = assigned_ports(self._host.assignment, self._host.attached, kept)
        uses += (Use(protocol, "", port, user) for protocol, port, user in of_swarm)
        uses += uses_of_programs(self._host.observer.programs_now())
        coming = [one.record for one in self._table.values() if one.stage in COMING]
        requested = [
            use for other in coming if other.id != record.id for use in ports.requested_ports(other)
        ]
        reserved = SavedSettings(self._supervisor.run_dir).reserved_by_others()
        found = ports.publish(
            record, uses, self._check_address, *terms, requested=requested, reserved=reserved
        )
        record = record.changed(ports=found)
        try:
            check_protocols((port.target, port.protocol) for port in record.ports)
        except UnusableTemplate as exc:
            raise Invalid(str(exc)) from exc
        return record

    def _check_address(self, address: str) -> None:
        """Raises Taken. The host gets a network's gateway only with the first container there."""
        gateways = {str(self._host.gateway[1]), *nets.host_addresses(self._networks.table)}
        if address not in gateways:
            check_address(address)

    async def disconnect(self, container: Container) -> None:
        """The container has ended: take its network away, unless another one is in it."""
        owner = self._table.owner_of(container)
        if owner is None and not container.is_up:
            container.record = nets.detach(container.record)  # a start may have got no further
            return
        in_use = self._used_by_others(container)
        for one in (container, owner):
            if one is container or (one is not None and one.rests):
                one.is_up = one in in_use
                if not one.is_up:
                    one.record = nets.detach(one.record)
        # Of many that end together, one shows the host what is left.
        self._is_shown = False
        await trio.lowlevel.cancel_shielded_checkpoint()
        if not self._is_shown:
            self.show()

    def _managed_by(self, container: Container) -> Container | None:
        """The container whose network it shares and may change, as a VPN's sidecar does."""
        owner = self._table.owner_of(container)
        if owner is None or not nets.has_sandbox(owner.record):
            return None
        return owner if manages_network(container.record.config) else None

    def show(self) -> None:
        """Have the host's network be what the containers need now."""
        self._is_shown = True
        containers = [c for c in self._table.values() if c.is_up and c.id not in self._dropped]
        up = [container.record for container in containers]
        managed = {owner.id for owner in map(self._managed_by, containers) if owner is not None}
        passing = frozenset(record.id for record in up if recordfiles.is_ephemeral(record))
        tasks = [record for record in self._tasks() if record.config.attachments]
        topology = nets.topology_of([*up, *tasks], self._networks.table, self._memo, managed)
        topology = replace(topology, renewed=frozenset(self._dropped))
        self._host.set_local(topology.with_tasks({record.id for record in tasks}), passing)

    async def follow_networks(self) -> None:
        """Networks were made or removed: return when the host has the interfaces that they name."""
        before = self._host.local.networks
        self.show()
        if self._host.local.networks != before:
            with trio.move_on_after(LINK_TIMEOUT):
                await self._host.wait_pass()

    # Namespaces that are shared.

    def dependency_of(self, container: Container) -> Dependency:
        """How the container stands to those whose namespaces it shares, or that it links to."""
        if container.stage is Stage.WAITING and self._awaits_link(container):
            return Dependency.AWAITED
        found = Dependency.NONE
        for kind, id_ in container.record.config.partners.items():
            other = self._table.get(id_)
            if other is None:
                continue
            if other.stage in COMING:
                return Dependency.AWAITED
            if not other.runs:
                continue
            if container.runs and _is_cut(container, other, kind):
                found = Dependency.CUT
            elif container.stage is Stage.RESTING and self._ended_with(container, other):
                found = Dependency.LOST
        return found

    def _ended_with(self, container: Container, other: Container) -> bool:
        """Not if the host has shut down: then its own policy says whether it comes back."""
        is_together = ended_with(container.record, other.record)
        return is_together and self._runs.cause_of(container.id) != WITH_HOST

    def _awaits_link(self, container: Container) -> bool:
        """Whether one that it links to is to start. Not in a cycle: the start says why."""
        awaited = self._coming_links(container)
        seen: set[str] = set()
        further = list(awaited)
        while further:
            if (other := further.pop()).id not in seen:
                seen.add(other.id)
                further += self._coming_links(other)
        return bool(awaited) and container.id not in seen

    def _coming_links(self, container: Container) -> list[Container]:
        found = []
        for link in links_of(container.record):
            with suppress(NoSuch, Invalid):  # the start will say so
                named = self._table.find(link.partition(":")[0])
                found.append(self._table.owner_of(named) or named)
        return [other for other in found if other.stage in COMING]

    def tell_partners(self, container: Container) -> None:
        """Have the containers that share its namespaces, or may wait for it, check their ties."""
        for other in self._table.sharing():
            if other.record.config.is_partner_of(container.id):
                other.notifier.ring()
        waiting = Stage.WAITING
        for other in self._table.values():
            if other.stage is waiting and other.record.config.links:
                other.notifier.ring()


def _is_cut(container: Container, other: Container, kind: str) -> bool:
    """Whether *other* has another namespace since it was started again."""
    mine, theirs = container.state, other.state
    if mine is None or theirs is None or mine.start_ticks > theirs.start_ticks:
        return False
    try:
        namespaces = {os.readlink(f"/proc/{state.pid}/ns/{kind}") for state in (mine, theirs)}
    except OSError:
        return False  # one of them has just ended
    return len(namespaces) > 1
