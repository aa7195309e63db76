"""A running node of a cluster: transport, gossip, agent, and on managers Raft and the store.

A shell: composition. Nesting is dependency: the transport and gossip are outside, the agent and
the manager inside.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import platform
import random
import time
from collections.abc import Callable, Collection, Mapping
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet import VERSION
from swarmlet.agent.agent import Agent
from swarmlet.agent.images import serve_blobs
from swarmlet.agent.nodestorage import NodeAccess, NodeStorage
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import (
    BlobRequest,
    CloneNotice,
    FloatingView,
    ManagerView,
    Welcome,
)
from swarmlet.cluster.state import SCHEMA, ClusterState
from swarmlet.daemon.admission import NodeAdmission, ToldNodes, recheck_forever, who_may
from swarmlet.daemon.clonednode import CloneDetector
from swarmlet.daemon.components import Scope, run_components
from swarmlet.daemon.config import Membership, Settings, parse_address, present_address
from swarmlet.daemon.gossip import NodeGossip
from swarmlet.daemon.imagesharing import NodeSharing
from swarmlet.daemon.joining import open_journal
from swarmlet.daemon.listeners import (
    NodeListeners,
    follow_nat_tunnel,
    open_node_port,
    open_when_possible,
)
from swarmlet.daemon.peercalls import Calls
from swarmlet.daemon.quorum import votes_missed_by
from swarmlet.daemon.raftlog import prepare_log, run_once_there_is_room
from swarmlet.daemon.roots import RootFollower
from swarmlet.daemon.splitbrain import SplitBrainDetector, ask_epoch, is_promoted_again
from swarmlet.engine.executor import Executor
from swarmlet.engine.overrides import Overrides
from swarmlet.http.connections import Clients
from swarmlet.http.exchange import ApiError
from swarmlet.http.exchange import Peer as ApiPeer
from swarmlet.http.listeners import serve_peer
from swarmlet.http.serving import Respond
from swarmlet.identity import ClusterClock, Credentials, Vault
from swarmlet.identity import Role as CertificateRole
from swarmlet.images.store import ImageStore
from swarmlet.model import ARCHITECTURES, NodeFacts, NodeId, Role
from swarmlet.network.controller import HostNetwork
from swarmlet.network.natpeers import elsewhere
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.streams.addresses import is_loopback
from swarmlet.streams.tls import TlsStream
from swarmlet.swim.messages import Ping, SyncDigest
from swarmlet.swim.sealing import Keyring
from swarmlet.transport import (
    CertificateAuthorityService,
    EndOfStream,
    Framed,
    FrameStream,
    ManagerAddress,
    Peer,
    Protocol,
    Raw,
    Renewer,
    Transport,
)
from swarmlet.upgrade.layout import usable_level
from swarmlet.util.boundary import Boundary
from swarmlet.util.codec import BadMessage
from swarmlet.util.hostmemory import memory_bytes
from swarmlet.util.waiting import Notifier
lazy from swarmlet.daemon.enrolment import ManagerEnrolment
lazy from swarmlet.daemon.floatingips import FloatingIps
lazy from swarmlet.daemon.imagepinning import ImagePinner
lazy from swarmlet.daemon.manager import Manager
lazy from swarmlet.daemon.proxies import NodeProxies

if TYPE_CHECKING:
    from swarmlet.api.backend import LocalNode
    from swarmlet.daemon.alerting import Alerting
    from swarmlet.daemon.founding import Founding
    from swarmlet.manager.leadership import Leadership
    from swarmlet.model.requestcounts import RequestCounts

logger = logging.getLogger(__name__)

# What a node tells the managers of its machine and its release.


@cache
def machine_facts() -> NodeFacts:
    """What a node says of its machine and its release."""
    return NodeFacts(
        architecture=ARCHITECTURES.get(platform.machine(), platform.machine()),
        nano_cpus=len(os.sched_getaffinity(0)) * 10**9,
        memory_bytes=memory_bytes(),
        engine_version=VERSION,
    )


#: Seconds to tell the others that this node leaves for good, and round trips besides.
FAREWELL_WITHIN, FAREWELL_ROUND_TRIPS = 10.0, 12
#: Seconds for a stream to another node that a caller waits for.
DIAL_WITHIN = 5.0
#: How often the floor of time is written, at most: an idle disk stays idle.
FLOOR_INTERVAL = 86_400.0
#: Seconds between two looks at the host's address, and at its domain.
ADDRESS_LOOK, DOMAIN_LOOK = 1.0, 20.0

LOCKED = "it has been locked since its start: run `swarmlet unlock` on it"
SEALED = (
    "its state is sealed to another machine, and it is asking the other managers for the key; if "
    "none is left, run `swarmlet unlock` on it with the recovery key"
)


class Node:
    """One life of this node, from the daemon's start, or its join, to its end."""

    def __init__(
        self,
        *,
        settings: Settings,
        membership: Membership,
        vault: Vault,
        credentials: Credentials,
        supervisor: Supervisor,
        images: ImageStore,
        executor: Executor,
        overrides: Overrides,
        network: HostNetwork,
        boundary: Boundary,
        local: LocalNode,
        respond: Respond,
        rng: random.Random,
        withdraw: Callable[[str], None] = lambda original: None,
    ) -> None:
        """*withdraw* is told the address of another host that goes on as this node."""
        self.settings = settings
        self._network = network
        self.boundary = boundary
        self._membership = membership
        self._storing = trio.Lock()
        self._vault = vault
        self._credentials = credentials
        self.local: LocalNode = local
        self.respond = respond
        self._peers = Clients()
        self.rng = rng
        self.id = NodeId(credentials.node)
        self.cluster_id = credentials.cluster
        self._listen = parse_address(membership.listen)
        network.local_address = membership.data_card or membership.card
        self.journal = open_journal(settings.state_dir, vault)
        self.clock = ClusterClock(
            time.time, float(self.journal.number("floor")), steady=time.monotonic
        )
        self._floor_written = self.clock.floor
        self.manager: Manager | None = None
        network.observer.is_log_short = self._is_log_short
        self.transport = Transport(
            lambda: self._credentials,
            NodeAdmission(
                lambda: self._credentials,
                self.clock,
                state=self._state,
                feeds=lambda: self.manager is not None and self.manager.is_fed,
                told=lambda: ToldNodes(self.agent.assignment.index, self.agent.find_node),
            ),
        )
        self.calls = Calls(self, DIAL_WITHIN)
        self._may: Mapping[NodeId, Role] = {}  # who belongs to the cluster, as this node was told
        self.on_role: Callable[[], None] | None = None  # the certificate is for another role now
        self.gossip = NodeGossip(
            node=self.id,
            address=lambda: (self.address, self.port),
            is_manager=self.role is Role.MANAGER,
            journal=self.journal,
            transport=self.transport,
            suspect=self._suspect,
            returned=self._returned,
            serve=self._serve_by,
            want_keys=lambda: self.agent.link.dial_now(),
            clock_set=lambda node: self.agent.network.reset_peer(node),
            rng=rng,
            boundary=boundary,
        )
        self._nursery: trio.Nursery | None = None
        self.floating: FloatingIps | None = None  # once the swarm has one
        self._proxies: NodeProxies | None = None  # once one is used on this node
        self.alerting: Alerting | None = None  # on a manager, while the swarm has alerts
        self.run_dir: Path = supervisor.run_dir
        #: Rings when a component of every node may have become wanted.
        self.changed = Notifier()
        self._images = images
        self.pinner: ImagePinner | None = None  # on a manager
        self.renewer = Renewer(
            vault,
            self.transport,
            credentials=lambda: self._credentials,
            adopt=self._use,
            managers=self._authorities,
            now=self.clock.now,
            rng=rng,
        )
        self.transport.on_ended = self.renewer.hear_ended
        self._roots = RootFollower(
            credentials=lambda: self._credentials,
            adopt=self._use,
            recheck=self.transport.recheck,
            renew=self.renewer.hurry,
            nodes=lambda: len(self.agent.nodes()),
            rng=rng,
        )
        self._dead: Collection[NodeId] = ()
        access = NodeAccess(
            listen=self._listen,
            credentials=lambda: self._credentials,
            floor=lambda: self._floor_written,
            is_dead=lambda node: node in self._dead,
            has_leader=lambda: self.agent.link.connected,
        )
        self.storage: NodeStorage = NodeStorage(
            self.id, access, executor, lambda: self.agent.link.poke(), boundary
        )
        self.agent = Agent(
            node=self.id,
            node_name=settings.host_name,
            executor=executor,
            overrides=overrides,
            network=network,
            journal=self.journal,
            images=images,
            address=lambda: self.address,
            underlay=lambda: self._membership.underlay(self.address),
            facts=self._facts,
            other_managers=self._other_managers,
            connect=self.calls.open_session,
            dial_sync=self.calls.open_sync,
            distance=self.gossip.distance,
            reach=self.gossip.reach,
            storage=self.storage.report,
            limit_applied=lambda index: self._proxies.limit(index) if self._proxies else index,
            assigned=self._assigned,
            welcomed=self._welcomed,
            hear_time=self._hear_time,
            rng=rng,
            boundary=boundary,
        )
        self.clones = CloneDetector(
            self.id,
            (membership.advertise, self.port),
            self.agent.assignment.index,
            epoch=lambda: self.agent.assignment.epoch if len(self.agent.nodes()) > 1 else 0,
            suspects=self.gossip.own_copies,
            suspected=self.gossip.copied,
            dial=self.calls.open_clone_check,
            withdraw=withdraw,
            remain=network.reclaim_tunnels,
            has_peers=self._has_peers,
        )
        self._superseded = SplitBrainDetector.load(settings.state_dir)
        #: Whether it is to begin again without the log that it kept after a recovery elsewhere.
        self.rejoins = False
        #: Why its manager waits for a key, which its tasks do not; else "".
        self.lock = ""
        if credentials.role is CertificateRole.MANAGER and vault.locked:
            self.lock = SEALED if vault.is_sealed else LOCKED
        if credentials.role is CertificateRole.MANAGER and not self.lock:
            self.manager = self._make_manager()

    # What it is.

    @property
    def address(self) -> str:
        """Where other nodes reach this one."""
        return self._network.nat_tunnel.own_address or self._membership.advertise

    @property
    def port(self) -> int:
        return self._listen[1]

    @property
    def role(self) -> Role:
        return Role(self._credentials.role.value)

    @property
    def leader(self) -> NodeId | None:
        """The leader, as far as this node knows."""
        if self.manager is not None:
            leader = self.manager.leader
            if leader is not None:
                return leader.node
        return self.agent.link.leader

    @property
    def superseded(self) -> SplitBrainDetector | None:
        """Set while this node keeps the log of a swarm that was recovered without it."""
        return self.manager.superseded if self.manager is not None else self._superseded

    def _is_log_short(self) -> bool:
        return self.manager is not None and self.manager.store.seconds_short_of_space() is not None

    def _has_peers(self) -> bool:
        if self.manager is not None and self.manager.term is not None:
            return any(self.manager.term.dispatcher.addresses_seen())
        return self.agent.link.leader not in (None, self.id)

    def name_of(self, id_: str) -> str:
        view = self.agent.find_node(id_)
        return view.name if view is not None else ""

    def managers(self) -> tuple[ManagerView, ...]:
        cluster = self.agent.cluster()
        return cluster.managers if cluster is not None else ()

    @property
    def floating_ips(self) -> tuple[str, ...]:
        """Those of the swarm, whoever holds them."""
        cluster = self.agent.cluster()
        return cluster.floating.addresses if cluster is not None and cluster.floating else ()

    @property
    def proxies(self) -> NodeProxies:
        """The ingress and the gateway on this node. They are loaded when they are asked for."""
        if self._proxies is None:
            if self._nursery is None:
                raise ApiError(503, "this node is starting; try again in a moment")
            self._proxies = NodeProxies(
                self.agent,
                self.gossip,
                store=lambda: self.manager.store if self.manager and self._state() else None,
                run_dir=self.run_dir,
                socket_path=self.settings.socket_path,
            )
            self.changed.ring()
        return self._proxies

    @property
    def has_proxies(self) -> bool:
        return self._proxies is not None

    def request_counts(self) -> list[tuple[str, RequestCounts]]:
        return self._proxies.request_counts() if self._proxies is not None else []

    @property
    def credentials(self) -> Credentials:
        return self._credentials

    @property
    def membership(self) -> Membership:
        return self._membership

    def _use(self, credentials: Credentials) -> None:
        """New streams show *credentials* from now on; in another role, another life begins."""
        before, self._credentials = self._credentials, credentials
        self.storage.poke()
        if credentials.role is not before.role and self.on_role is not None:
            self.on_role()

    def _state(self) -> ClusterState | None:
        """The replicated state, if this manager has it."""
        if self.manager is None or self.manager.store.state.cluster is None or self.superseded:
            return None
        return self.manager.store.state

    # Life.

    async def run(
        self,
        *,
        founding: Founding | None = None,
        must_listen: bool = True,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Be a node until cancelled.

        With *must_listen* an OSError says that the port cannot be had. Without, a node that comes
        back goes on without it and tries again: its address may come later (DHCP), and what is
        assigned must run all the same.
        """
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self.calls.run)
            nursery.start_soon(self.boundary.keep_up, self.clones.run)
            if must_listen:
                node_port = await open_node_port(*self._listen, ipv6=":" in self.address)
                await nursery.start(self._serve, node_port)
            else:
                nursery.start_soon(self._serve_when_possible)
            has_room = await self._prepare_log()
            if self.manager is not None:
                self.manager.founding = founding
                if has_room:
                    await nursery.start(self.manager.run)
                else:  # its tasks do not wait for that
                    nursery.start_soon(run_once_there_is_room, self.manager, self._prepare_log)
                nursery.start_soon(recheck_forever, self.manager.store, self.transport)
                nursery.start_soon(run_components, self, Scope.MANAGER)
            await nursery.start(self.renewer.run)
            nursery.start_soon(self._roots.run)
            nursery.start_soon(run_components, self, Scope.NODE)
            await nursery.start(self.agent.run)
            if self._membership.follows_address:
                nursery.start_soon(self.boundary.keep_up, self._follow_address)
            task_status.started()
            await trio.sleep_forever()

    async def _prepare_log(self) -> bool:
        folder = self.settings.state_dir
        return await prepare_log(folder, self._vault, self._credentials, self.managers())

    async def _serve(
        self,
        node_port: NodeListeners,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        with node_port.datagrams:
            async with trio.open_nursery() as nursery:
                await nursery.start(self.transport.serve, node_port.listeners, self._handlers())
                nursery.start_soon(self.gossip.run, node_port.datagrams)
                task_status.started()
                nat_tunnel = self._network.nat_tunnel
                await follow_nat_tunnel(
                    *self._listen, lambda: nat_tunnel.own_address, self._serve_nat_tunnel
                )

    async def _serve_when_possible(self) -> None:
        await self._serve(await open_when_possible(*self._listen, ipv6=":" in self.address))

    async def _serve_nat_tunnel(self, node_port: NodeListeners) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.transport.serve, node_port.listeners, self._handlers())
            nursery.start_soon(self.gossip.run_on_nat_tunnel, node_port.datagrams)

    async def _follow_address(self) -> None:
        """Notice another address from the DHCP server, and tell the other nodes."""
        while True:
            await trio.sleep(DOMAIN_LOOK if self._membership.domain else ADDRESS_LOOK)
            term = self.manager.term if self.manager else None
            seen = term.dispatcher.addresses_seen() if term else ()
            name, toward = self._membership.interface, elsewhere(self.agent.nodes(), self.id, seen)
            try:
                if self._membership.domain:
                    look = partial(present_address, is_forwarded=bool(self._membership.card))
                    before = self._membership.advertise
                    address = await trio.to_thread.run_sync(
                        look, name, toward, before, abandon_on_cancel=True
                    )
                else:
                    address = present_address(name, toward)
            except OSError, ValueError:
                continue  # no route just now: the old address is the best guess
            if address != self._membership.advertise and address not in self.floating_ips:
                await self._move(address)

    async def _move(self, address: str) -> None:
        logger.info("own address changed before=%s now=%s", self._membership.advertise, address)
        self._membership = dataclasses.replace(self._membership, advertise=address)
        self._tell_address()
        self.agent.link.moved()
        self.clones.moved()
        await self._store_membership()

    def _tell_address(self) -> None:
        """Others reach this node at another address."""
        self.gossip.moved()
        self._network.poke()
        self.agent.link.poke()
        if self.manager is not None:
            self.manager.link.moved()

    async def store_membership(self) -> None:
        """One write after the other, each of what holds then. Raises OSError."""
        async with self._storing:
            await trio.to_thread.run_sync(self._membership.store, self.settings.state_dir)

    async def _store_membership(self) -> None:
        try:
            await self.store_membership()
        except OSError as exc:  # a full disk: the next start finds it out again
            logger.warning("list of managers not stored reason=%s", exc)

    async def stop(self, *, back_in: float) -> None:
        """End in order: leadership goes to another, the leader learns how long we are away."""
        if self.floating is not None:
            self.floating.end(back_in=back_in)
        if self.manager is not None:
            await self.manager.stop()
        await self.agent.link.farewell(back_in)
        self._write_floor()

    async def leave(self, round_trip: float = 0.0) -> None:
        """Leave the cluster for good: the others are told, then containers and network go.

        The tasks have others in their places elsewhere, however long they take to end here.
        """
        if self.floating is not None:
            self.floating.end()
        await self.clones.look()
        if self.clones.has_lost:
            return  # the others would take its farewell for the original's
        await self.storage.close()  # after the farewell the other copies would not answer
        with trio.move_on_after(FAREWELL_WITHIN + FAREWELL_ROUND_TRIPS * round_trip):
            await self.gossip.leave()
            await self.agent.link.farewell(0.0, round_trip)
        await self.agent.worker.stop_all()

    def close(self) -> None:
        """After run() has ended."""
        self.journal.close()

    def _handlers(self) -> Mapping[Protocol, Framed | Raw]:
        handlers: dict[Protocol, Framed | Raw] = {
            Protocol.API: Raw(self._serve_api),
            Protocol.SYNC: Framed(self._serve_sync),
        }
        if self.manager is not None:
            needs = self.manager.store, self._leadership, self.calls.open_leaders_ca, self.clock
            enrolment = ManagerEnrolment(*needs)
            authority = CertificateAuthorityService(enrolment)
            handlers[Protocol.RAFT] = Framed(self.manager.link.serve)
            handlers[Protocol.SESSION] = enrolment.noting_issuers(self.manager.serve_session)
            handlers[Protocol.CA] = enrolment.noting_issuers(authority.serve)
        return handlers

    def _leadership(self) -> Leadership | None:
        term = self.manager.term if self.manager is not None else None
        return term.leadership if term is not None else None

    async def _look_up_image(self, image: str, login: str) -> frozenset[str]:
        return await NodeSharing(self, self.pinner, self._leadership()).runs_on(image, login)

    def _make_manager(self) -> Manager:
        # Workers need nothing of them.
        self.pinner = ImagePinner(self._images, self._leadership)
        return Manager(
            state_dir=self.settings.state_dir,
            vault=self._vault,
            cluster=self.cluster_id,
            node=self.id,
            transport=self.transport,
            address=lambda: (self.address, self.port),
            whereabouts=self.gossip.whereabouts,
            facts=self._facts,
            reach=self.gossip.reach,
            reach_within=self.gossip.reach_within,
            round_trips=self.gossip.round_trips,
            least_round_trips=self.gossip.least_round_trips,
            missing_quorum=partial(votes_missed_by, self),
            is_after_boot=lambda: self.agent.is_after_boot,
            on_lead=lambda: self.agent.link.dial_now(),  # after a long wait it asks seldom
            lead=partial(run_components, self, Scope.LEADER),
            report_copy=self.gossip.report_copy,
            pin_image=self.pinner.choose,
            look_up_image=self._look_up_image,
            ask_epoch=partial(ask_epoch, self),
            boundary=self.boundary,
            rng=self.rng,
        )

    # Facts.

    def _facts(self) -> NodeFacts:
        # Until they are known, these are what they were: a restart writes nothing to the log.
        own = self.agent.find_node(self.id)
        detour_address, detour_key = self._network.nat_tunnel.facts
        server, fault = 0, self.lock
        if self.superseded is not None:
            fault = ""  # to the recovered swarm it is a worker, with no server of Raft
        elif self.manager is not None:
            server, fault = self.manager.replica.server, self.manager.fault
        elif self.lock:  # it keeps its place among the managers
            server = next((m.raft_server for m in self.managers() if m.node == self.id), 0)
        return dataclasses.replace(
            machine_facts(),
            schema=usable_level(SCHEMA),
            hostname=self.settings.host_name,
            address=self.address,
            port=self.port,
            raft_server=server,
            raft_fault=fault,
            underlay_mtu=self.agent.network.underlay_mtu or (own.underlay_mtu if own else 0),
            tunnel_keys=self.agent.network.tunnel_keys or (own.tunnel_keys if own else ()),
            detour_address=detour_address,
            detour_key=detour_key,
            data_address=self._membership.data_address,
        )

    # What the assignment says.

    def _assigned(self, assignment: Assignment) -> None:
        self.storage.assign(assignment)
        self.changed.ring()
        if self._proxies is not None:
            self._proxies.assigned()
        self._look_at_role()
        cluster = self.agent.cluster()
        self._assign_floating(cluster.floating if cluster is not None else None)
        if cluster is None:
            return
        # The managers to ask first if the journal is lost: those of the join may be gone.
        membership = self._membership.with_managers((m.address, m.port) for m in cluster.managers)
        if membership != self._membership and self._nursery is not None:
            self._membership = membership
            self._nursery.start_soon(self._store_membership)
        keys = {key.epoch: key.key for key in cluster.gossip_keys}
        if cluster.gossip_epoch in keys:
            keyring = Keyring(self.cluster_id.encode(), keys, cluster.gossip_epoch)
            self.gossip.configure(keyring, cluster.gossip_preset, cluster.gossip_knobs)
        nodes = self.agent.nodes().values()
        self.gossip.set_known(nodes)
        before, self._may = self._may, who_may(nodes)
        if any(self._may.get(node) != role for node, role in before.items()):
            self.transport.recheck()
        if cluster.trust is not None:
            self._roots.follow(cluster.trust)

    def _assign_floating(self, view: FloatingView | None) -> None:
        if view is not None and self.floating is None:
            self.floating = FloatingIps(
                self.id,
                self.gossip,
                is_member=lambda node: node in self._may,
                shuts_down=lambda: self._network.observer.view.shuts_down,
                has_ingress=lambda: self._proxies is not None and self._proxies.has_ingress(),
            )
        if self.floating is not None:
            self.floating.assign(view)

    def _look_at_role(self) -> None:
        """Get the certificate of the role that the store wants of this node."""
        own = self.agent.find_node(self.id)
        if (superseded := self.superseded) is not None:
            if not self.rejoins and is_promoted_again(self, superseded):
                self.rejoins = True
                if self.on_role is not None:
                    self.on_role()
        elif own is not None and own.role is not self.role:
            self.renewer.hurry()

    def _welcomed(self, welcome: Welcome, peer: Peer) -> None:
        if peer.node is not None:
            # After a cut we may be dead for each other, and it tells the others.
            self.gossip.look_at(NodeId(peer.node))
        is_found = self._membership.follows_address and not self._membership.interface
        if is_found and self._network.nat_tunnel.hear(welcome.seen, self._membership.advertise):
            logger.info("reached from elsewhere address=%s seen=%s", self.address, welcome.seen)
            self._tell_address()
        if self._network.nat_tunnel.own_address and is_loopback(self._listen[0]):
            logger.warning("no node reaches this one: listen must be 0.0.0.0 or a card's address")
        if peer.certificate is not None:
            self.clock.learn(welcome.now, peer.certificate)
            self.clock.follow(welcome.now, peer.certificate)
        if self.clock.floor - self._floor_written > FLOOR_INTERVAL:
            self._write_floor()

    def _hear_time(self, now: float, leader: Peer) -> None:
        if leader.certificate is not None:
            self.clock.follow(now, leader.certificate)
        # Nodes ignore the time of a leader whose certificate has ended: it renews first.
        latest = now if leader.node == self.id else self.clock.now()
        if self._credentials.certificate.not_after < latest:
            self.renewer.hear_ended()  # the clocks have been set right

    def _write_floor(self) -> None:
        if int(self.clock.floor) > int(self._floor_written):
            self.journal.set_number("floor", int(self.clock.floor))
            self._floor_written = self.clock.floor

    def _other_managers(self) -> list[ManagerView]:
        """Where managers may be that no assignment names, or that have moved since it did."""
        found = self.gossip.whereabouts(self.managers())
        if self.manager is not None:
            found.append(ManagerView(node=self.id, address=self.address, port=self.port))
            if self.manager.leader is not None:
                found.append(self.manager.leader)
        for text in self._membership.managers:
            address, port = parse_address(text)
            found.append(ManagerView(node=NodeId(""), address=address, port=port))
        return found

    # What gossip tells.

    def _suspect(self, node: NodeId) -> None:
        term = self.manager.term if self.manager is not None else None
        if term is not None:
            term.dispatcher.suspect(node)

    def _returned(self, node: NodeId) -> None:
        if any(manager.node == node for manager in self.managers()):
            self.agent.link.dial_now()

    def _serve_by(self, alive: Collection[NodeId], dead: Collection[NodeId]) -> None:
        self.agent.network.mask(alive=alive, dead=dead)
        self._dead = frozenset(dead)
        self.storage.poke()
        if self._proxies is not None:
            self._proxies.poke()
        self.agent.link.doubt(self.gossip.unheard)

    # Streams to and from other nodes.

    def _authorities(self) -> list[ManagerAddress]:
        """Who may sign a certificate, the leader first: all that are asked for a session."""
        leader = self.leader
        known = sorted((*self.managers(), *self._other_managers()), key=lambda m: m.node != leader)
        return [ManagerAddress(self.calls.where(m.address, m.port), m.node or None) for m in known]

    async def _serve_api(self, peer: Peer, stream: TlsStream) -> None:
        assert peer.node is not None
        assert peer.role is not None
        api_peer = ApiPeer(NodeId(peer.node), Role(peer.role.value))
        await serve_peer(self._peers, stream, self.respond, api_peer)

    async def _serve_sync(self, stream: FrameStream) -> None:
        """Gossip's exchanges, and blobs of images; a stream without a word only proves us."""
        try:
            first = await stream.receive()
        except EndOfStream:
            return
        match first:
            case BlobRequest():
                await serve_blobs(self.agent.images.store, stream, first)
            case Ping() | SyncDigest():
                await self.gossip.serve_sync(stream, first)
            case CloneNotice():
                await self.clones.serve(stream, first)
            case _:
                raise BadMessage(f"{type(first).__name__} does not begin a sync stream")
