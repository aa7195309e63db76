"""Works out what this host's tasks and containers need of its network.

A shell around topology.build: it keeps each sandbox's place on the host's bridge on the disk, looks
at the host's wires, and leaves out what is faulty. When a topology is made is up to controller.py.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from overlay.faults import Faults
from overlay.hostbridges import is_of_others
from overlay.memo import Memo
from overlay.sublinks import knows
from overlay.topology import IPAddress, IPNetwork, Topology
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import EndpointView, ItemKey, Kind, NetworkView, TaskAssignment
from swarmlet.engine.records import Places
from swarmlet.model import NodeId
from swarmlet.network.lans import Wires, needed_kinds, put_on_lans
from swarmlet.network.local import NOTHING_LOCAL, give_gateways
from swarmlet.network.topology import build
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record

logger = logging.getLogger(__name__)

# Which records of an assignment cannot be had: the others shall have their network all the same.
#
#  One record that contradicts another, or that this release misunderstands, would keep every
# sandbox of the host from its network.


#: What is left out first where two records contradict each other: the last of these kinds.
ORDER = (Kind.CLUSTER, Kind.NODE, Kind.NETWORK, Kind.SERVICE, Kind.TASK, Kind.ENDPOINT)


def leave_out(
    assignment: Assignment, build: Callable[[Assignment], object]
) -> tuple[Assignment, dict[ItemKey, Exception]]:
    """Return *assignment* without the records for which *build* raises, and what it raises.

    Of many good records and a few bad ones, which takes few calls: it is tried with halves.
    """
    faults: dict[ItemKey, Exception] = {}
    records = assignment.records
    kept: dict[ItemKey, object] = {}

    def add(keys: Sequence[ItemKey]) -> None:
        tried = kept | {key: records[key] for key in keys}
        try:
            build(replace(assignment, records=tried))
        except Exception as exc:
            if len(keys) == 1:
                faults[keys[0]] = exc
                return
            middle = len(keys) // 2
            add(keys[:middle])
            add(keys[middle:])
        else:
            kept.update(tried)

    if keys := sorted((key for key in records if key.kind in ORDER), key=_place):
        add(keys)
    return replace(assignment, records=kept), faults


def concerned(assignment: Assignment, faults: Mapping[ItemKey, Exception]) -> dict[str, str]:
    """Return the tasks that *faults* keep from their network, each with the reason."""
    reasons: dict[str, str] = {}
    for key, exc in faults.items():
        reason = f"{key.kind.name.lower()} {key.id}: {str(exc) or type(exc).__name__}"
        if key.kind is Kind.TASK:
            reasons[key.id] = reason
        elif endpoint := assignment.find(key.kind, key.id, EndpointView):
            reasons[endpoint.task] = reason
        elif key.kind is Kind.NETWORK:
            for task in assignment.all(Kind.TASK, TaskAssignment):
                if any(endpoint.network == key.id for endpoint in task.endpoints):
                    reasons[task.id] = reason
    return reasons


def _place(key: ItemKey) -> tuple[int, str]:
    return ORDER.index(key.kind), key.id


PLACES_FILE = "network"
NO_NODE = NodeId("")


class Needs:
    """Its attributes may be set at any time; one topology is made at a time."""

    def __init__(
        self, address: Callable[[], str], gateway: IPNetwork, state_dir: Path, faults: Faults
    ) -> None:
        # As topology.build has them.
        self.own = NO_NODE
        self.address = address
        self.assignment = Assignment()
        self.sandboxes: set[str] = set()  # of tasks
        self.local = NOTHING_LOCAL
        self.masked: frozenset[NodeId] = frozenset()
        self.alive: frozenset[NodeId] = frozenset()
        self.restarted = False
        self.serving: set[str] = set()
        self.announced: set[str] = set()
        #: Sandboxes that will not be there after a reboot: their places are not kept.
        self.passing: frozenset[str] = frozenset()
        #: The documents of this host's configuration networks, by name (lans.py).
        self.configs: Mapping[str, str] = {}
        #: Not in the last topology, and why: sandboxes without their LAN or an address, and own
        #: tasks whose records are faulty.
        self.refused: dict[str, str] = {}
        self.left_out: dict[str, str] = {}
        self._gateway = gateway
        self._places_file = state_dir / PLACES_FILE
        self._faults = faults
        self._gateways: dict[str, int] = {}
        self._kept: dict[str, int] = {}  # of them, what is on the disk
        self._link_kinds: set[str] = set()  # of interfaces that the kernel is known to make
        self._memo = Memo()

    def assign(self, assignment: Assignment) -> None:
        """A task that managers have called ready starts no more, also when they take it out."""
        if (serving := self.announced & self.serving) and not self.assignment.remembered:
            told = self.assignment.all(Kind.ENDPOINT, EndpointView)
            self.announced -= {e.task for e in told if e.ready and e.task in serving}
        self.assignment = assignment

    def all_sandboxes(self) -> set[str]:
        return self.sandboxes | {sandbox.id for sandbox in self.local.sandboxes}

    def gateway_address_of(self, sandbox: str) -> IPAddress | None:
        offset = self._gateways.get(sandbox)
        return self._gateway[offset] if offset is not None else None

    async def load(self) -> None:
        """Read which places on the bridge the sandboxes had."""
        try:
            places = await trio.to_thread.run_sync(read_record, self._places_file, Places)
        except DamagedRecord as exc:
            # New ones are given: containers get another address on the bridge, and nothing is lost.
            logger.error("addresses on the bridge forgotten reason=%s", exc)
            places = None
        self._kept = dict(places.offsets) if places is not None else {}
        self._gateways = dict(self._kept)

    async def _store_places(self, gateways: Mapping[str, int]) -> None:
        try:
            await trio.to_thread.run_sync(write_record, self._places_file, Places(gateways))
        except OSError as exc:
            # A full disk keeps no host from its network: new places are given after a reboot.
            logger.warning("addresses on the bridge not stored reason=%s", exc)

    async def _look_at_wires(self) -> Wires:
        """What this host has for the LANs of the assignment, as that is when this returns."""
        known = self._link_kinds  # what is missing is asked for again: its module may have come
        asked: set[str] = set()
        while True:
            networks = self.assignment.all(Kind.NETWORK, NetworkView)
            kinds = needed_kinds(networks, self.configs) - asked
            if not kinds:
                return Wires({name for _, name in socket.if_nameindex()} if asked else (), known)
            asked |= kinds
            known |= {kind for kind in kinds - known if await trio.to_thread.run_sync(knows, kind)}

    async def topology(self, before: Topology | None) -> Topology:
        """Return what is to follow the topology *before*."""
        self.left_out = {}
        # As of now: they may change while the disk is written.
        sandboxes, local = frozenset(self.sandboxes), self.local
        wanted = dict.fromkeys(sandboxes | (local.renewed & self._gateways.keys()), "")
        wanted |= {one.id: one.mac for one in local.sandboxes}
        gateways, crowded = give_gateways(self._gateway, self._gateways, wanted)
        lasting = {id_: n for id_, n in gateways.items() if id_ not in self.passing}
        if not lasting.items() <= self._kept.items():
            # Before the address is used, so that it is the same one after a reboot. What is gone
            # may stay on the disk until then.
            await self._store_places(lasting)
            self._kept = lasting
        self._gateways = gateways
        if crowded:
            sandboxes, local = sandboxes.difference(crowded), local.without(crowded)
        # Our rules would apply to an interface of another program that has taken the name.
        if taken := [one for one in local.empty_networks if is_of_others(one.link)]:
            local = replace(local, networks=tuple(n for n in local.networks if n not in taken))
        wires = await self._look_at_wires()
        of_overlays = partial(
            build,
            own=self.own,
            address=self.address(),
            gateway=self._gateway,
            gateways=gateways,
            sandboxes=sandboxes,
            masked=self.masked,
            alive=self.alive,
            restarted=self.restarted,
            serving=frozenset(self.serving),
            announced=frozenset(self.announced),
            local=local,
            memo=self._memo,
        )

        def make(assignment: Assignment) -> Topology:
            topology, self.refused = of_overlays(assignment), crowded
            told = list(assignment.all(Kind.NETWORK, NetworkView))
            if any(network.lan for network in told):
                topology, off_lan = put_on_lans(topology, told, self.configs, wires, before)
                self.refused = crowded | off_lan
            return topology

        try:
            topology = make(self.assignment)
        except Exception:
            found = await trio.to_thread.run_sync(leave_out, self.assignment, make)
            self.left_out = concerned(self.assignment, found[1])
            for key, exc in found[1].items():
                self._faults.reason_of(exc, f"{key.kind} {key.id}")
            topology = make(found[0])
        return topology
