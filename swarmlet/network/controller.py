"""The network controller: one loop that keeps this host's network as its containers need it.

A shell; needs.py makes the topology. A caller that needs a sandbox attaches it and waits; other
changes (assignments, gossip's verdicts) only poke. Several requests become one pass.

It lives as long as the daemon, in a cluster or out of it: tasks bring an assignment, standalone
containers a LocalTopology. While neither is there, nothing of ours is in the kernel.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from pathlib import Path

import trio

from overlay import NotConverged, Reconciler, Resolver, views
from overlay.faults import Faults
from overlay.memo import Memo
from overlay.names import NameView
from overlay.resolver import SocketKeeper
from overlay.resources import Resource
from overlay.savedsettings import PROC_SYS_NET
from overlay.topology import (
    IPAddress,
    IPNetwork,
    Listener,
    Protocol,
    SandboxId,
    Topology,
    VirtualIp,
)
from overlay.tunnel import MISSING
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ClusterView, EndpointView, Kind, NetworkView, NodeView
from swarmlet.model import NodeId, tunnel_port
from swarmlet.network.encryption import BEGINS, Encryption, Wanted
from swarmlet.network.host import HostObserver
from swarmlet.network.interfaces import local_address_toward
from swarmlet.network.ipv6proxy import Ipv6Proxy, Ipv6Servers, MeshServers
from swarmlet.network.local import LocalTopology
from swarmlet.network.nattunnel import NatTunnel
from swarmlet.network.needs import NO_NODE, Needs
from swarmlet.network.pathmtu import PathMtus, mtus_of
from swarmlet.network.reservations import Reservations
from swarmlet.network.tunnelkeys import known_to_all, peers, public_keys
from swarmlet.util.boundary import Boundary
from swarmlet.util.waiting import FairSemaphore, Notifier

logger = logging.getLogger(__name__)

# Up to which assignment all sandboxes of this host have followed.
#
# The leader lets a task stop when no load balancer sends to it any more. Sandboxes follow a few at
# a time, and while changes keep coming some always lag; but each has at least what it was last
# given.


class AppliedVersion:
    def __init__(self) -> None:
        self.applied = 0  #: the index that all have
        self._next = 0  # a later one, which only those in _lacking do not have
        self._lacking: frozenset[str] = frozenset()

    def note(self, index: int, behind: frozenset[str]) -> None:
        """All sandboxes follow the assignment of *index* now, but those that are *behind*."""
        if self._lacking & behind:
            self._lacking &= behind
            return
        if not behind:
            self.applied = index
        elif self._lacking:
            self.applied = self._next
        self._next, self._lacking = index, behind


# New backends of virtual IPs are gathered while a crowd of tasks waits for its networks.
#
# A backend more changes the rules of every sandbox on its network. If each of hundreds that start
# were added at once, those in line would wait for nothing else.


#: Seconds for which a backend may be left out, for each sandbox of the host, and at most. The rules
#: of a sandbox take 3 ms to change.
SECONDS_EACH = 0.03
SECONDS_MAX = 15.0


class BackendBatch:
    def __init__(self) -> None:
        self._since: float | None = None

    @property
    def holds_back(self) -> bool:
        """Whether the last topology lacked a backend."""
        return self._since is not None

    def step(self, old: Topology | None, new: Topology, now: float, *, crowded: bool) -> Topology:
        """Return what is to follow *old*: *new*, or that without backends that can wait."""
        since = now if self._since is None else self._since
        self._since = None
        time_limit = min(SECONDS_EACH * len(new.sandboxes), SECONDS_MAX)
        if old is None or not crowded or now - since >= time_limit:
            return new
        before = {(vip.network, vip.address): vip for vip in old.virtual_ips}
        vips = tuple(
            was if (was := before.get((vip.network, vip.address))) and _grew(was, vip, new) else vip
            for vip in new.virtual_ips
        )
        if vips == new.virtual_ips:
            return new
        self._since = since
        return replace(new, virtual_ips=vips)


def _grew(old: VirtualIp, new: VirtualIp, topology: Topology) -> bool:
    """Whether *old* still serves well. A first backend, and one in place of another, never wait."""
    if old == new or not old.backends or old.translated != new.translated:
        return False
    return set(old.backends) < set(topology.live(new.network, new.backends))


#: Seconds until a pass that left something undone is tried again.
RETRY = 1.0
#: Seconds for which a sandbox that the kernel refuses is tried again; waiting in line is free.
ATTACH_TIMEOUT = 30.0
#: Sandboxes that are made at once. While a pass makes some of them, the next ones get ready.
ATTACH_AT_ONCE = 32
#: Seconds that a pass waits for the resolver to listen in new sandboxes.
RESOLVER_TIMEOUT = 2.0
#: Seconds for which an idle network stays: the next container may be the next command.
LINGER = 10.0
NETNS_FOLDER = "netns"


class NetworkFailed(Exception):
    """The sandbox's network could not be made; the text says what differs."""


class HostNetwork:
    """Owned by its run() task; all else may be called from any task.

    Nothing is done before open() was called: what exists already must be known first, or the first
    pass would remove it.
    """

    def __init__(
        self,
        *,
        address: Callable[[], str],
        gateway: str,
        run_dir: Path,
        state_dir: Path,
        boundary: Boundary,
        keeper: SocketKeeper | None = None,
        make_room: Callable[[], None] = lambda: None,
        own_ports: Collection[int] = (),
    ) -> None:
        """*address* is this host's own while it is in no cluster; *keeper* the resolver's.

        *make_room* is called in a thread whenever the network has come up (sysctls.py).
        """
        self._make_room = make_room
        self._address_alone = address
        self._gateway: IPNetwork = ipaddress.ip_network(gateway)
        self._run_dir, self._boundary = run_dir, boundary
        self._faults = Faults()
        self._needs = Needs(address, self._gateway, state_dir, self._faults)
        self._reconciler = Reconciler(run_dir=run_dir, on_other_mtu=self.poke)
        self._resolver = Resolver(run_dir=run_dir, keeper=keeper)
        self._ipv6_proxy = Ipv6Proxy(boundary)
        self._reserved = Reservations(own_ports)
        self._ipv6_servers = Ipv6Servers(self.path_of, self.poke)
        self.mesh_servers = MeshServers(self.path_of)
        self._encryption = Encryption(run_dir, state_dir, self.poke)
        self.nat_tunnel = NatTunnel(state_dir, self.poke, lambda: self._encryption.has_wireguard)
        self._paths = PathMtus(lambda: self._tell_leader())
        self.observer = HostObserver(
            self._gateway,
            state_dir,
            lambda: self._ipv6_proxy.inodes() | self._reserved.inodes(),
            lambda: (self.local_address or self._needs.address()) if self._in_cluster else "",
        )
        #: This host's own address, where a router forwards the advertised one of a LAN to it.
        self.local_address = ""
        #: To be held while a new sandbox is asked for, and descriptors are opened for it. Each
        #: service is a group, and so are builds, and the standalone containers.
        self.turns = FairSemaphore(ATTACH_AT_ONCE)
        self._disputed: frozenset[Listener] = frozenset()  # as the last pass had them
        self._in_cluster = False
        self._unused: set[str] = set()  # of them, those that were never whole: nothing runs there
        self._is_open = False
        self._is_leaving = False
        self._requested, self._done = Notifier(), Notifier()
        self._applied_generation = 0  # the last generation that a pass has looked at
        self._urgent = 0  # the last generation for a new sandbox, or for a standalone container
        self._following = AppliedVersion()
        self._waiting = 0  # callers, for a pass
        self._views: Mapping[SandboxId, NameView] = {}
        self._memo = Memo()
        self._tell_leader: Callable[[], None] = lambda: None
        self._failures: dict[str, str] = {}
        self._misconfigured: dict[str, str] = {}  # of them, those that will not mend
        self.topology: Topology | None = None  # the latest that the kernel was to have
        self._gathering = BackendBatch()

    def path_of(self, sandbox: str) -> str:
        """The namespace file of *sandbox*."""
        return str(self._run_dir / NETNS_FOLDER / sandbox)

    @property
    def applied(self) -> int:
        """The index of the assignment that the kernel follows."""
        return self._following.applied

    @property
    def underlay_mtu(self) -> int:
        """The least MTU of this host's interface and its paths to the others; 0: not known yet."""
        own = self._needs.assignment.find(Kind.NODE, self._needs.own, NodeView)
        told = own.underlay_mtu if own else 0
        return self._paths.narrowest(told)

    @property
    def tunnel_keys(self) -> tuple[str, ...]:
        """The public keys of this host, for encrypted networks (NodeFacts)."""
        return self._encryption.public_keys

    @property
    def tunnel_fault(self) -> str:
        """Why encrypted networks do not work here; "" if they do."""
        return self._encryption.fault

    @property
    def tunnel_ports(self) -> tuple[int, ...]:
        """The UDP ports of encrypted networks; none if the swarm does not encrypt for this node."""
        own = self.assignment.find(Kind.NODE, self.node, NodeView)
        clusters = self.assignment.all(Kind.CLUSTER, ClusterView)
        networks = self.assignment.all(Kind.NETWORK, NetworkView)
        is_on = any(c.encrypt_networks for c in clusters) or any(n.encrypted for n in networks)
        return tuple(tunnel_port(own.port, number) for number in (0, 1)) if own and is_on else ()

    @property
    def encryption_fault(self) -> str:
        """What this host lacks for the swarm's encrypted networks, also before it is on one."""
        if not (ports := self.tunnel_ports):
            return ""
        if (fault := self._encryption.fault) == BEGINS:
            held = {one.port for one in self.observer.present if one.protocol is Protocol.UDP}
            has_tunnel = any(n.encrypted for n in self.assignment.all(Kind.NETWORK, NetworkView))
            if not self._encryption.has_wireguard:
                fault = MISSING
            elif (taken := held.intersection(ports)) and not has_tunnel:
                fault = f"UDP port {min(taken)} is in use by another program"
            else:
                fault = ""
        return fault and f"encrypted networks do not work on this node: {fault}"

    def reclaim_tunnels(self) -> None:
        """A copy of this node withdraws, to which other nodes may be sending our traffic."""
        self._encryption.reclaim()

    def reset_peer(self, id_: NodeId) -> None:
        """That node has booted or set its clock: let WireGuard take its handshakes again."""
        if id_ != self.node and (node := self.assignment.find(Kind.NODE, id_, NodeView)):
            self._encryption.reset(public_keys(node))
            self.nat_tunnel.reset(node.detour_key)

    @property
    def common_mtu_bytes(self) -> int:
        """The least MTU that is known of any host's way to the others."""
        return self._reconciler.statistics().underlay_mtu_bytes

    async def heal(self) -> frozenset[Resource]:
        """Look at the whole kernel now; return what was put right. Raises NotConverged."""
        return await self._reconciler.mend()

    async def wanted(self) -> frozenset[Resource]:
        """What the kernel should have now."""
        return await self._reconciler.wanted()

    def gateway_address_of(self, sandbox: str) -> IPAddress | None:
        """The sandbox's address on the host's bridge; None while it has none."""
        return self._needs.gateway_address_of(sandbox)

    @property
    def gateway(self) -> IPNetwork:
        """The subnet of the host's bridge; the host has its first address."""
        return self._gateway

    @property
    def assignment(self) -> Assignment:
        """What the cluster wants here; empty outside of one."""
        return self._needs.assignment

    @property
    def attached(self) -> Collection[str]:
        """The tasks that have a sandbox, or wait for one."""
        return self._needs.sandboxes

    @property
    def serving(self) -> Collection[str]:
        """The tasks of this host that are ready."""
        return self._needs.serving

    @property
    def node(self) -> NodeId:
        """This host's node in its cluster; "" outside of one."""
        return self._needs.own

    @property
    def generation(self) -> int:
        """Grows with each change of the assignment, and of what this host's containers need."""
        return self._requested.rung

    async def wait_requested(self, beyond: int) -> None:
        await self._requested.wait_beyond(beyond)

    async def wait_assigned(self) -> None:
        """Return when this host has an assignment, or is in no cluster."""
        while self._in_cluster and not self.assignment.find(Kind.NODE, self.node, NodeView):
            await self._requested.wait()

    async def wait_endpoint(self, id_: str, mac: str) -> EndpointView:
        """Return the endpoint with that *mac*, when this node has been told of it."""
        while True:
            generation = self._requested.rung
            found = self._needs.assignment.find(Kind.ENDPOINT, id_, EndpointView)
            if found is not None and found.mac == mac:
                return found
            await self._requested.wait_beyond(generation)

    # Tasks.

    def join(
        self,
        own: NodeId,
        address: Callable[[], str],
        tell_leader: Callable[[], None] = lambda: None,
    ) -> None:
        """This host is node *own* now. Waits for open(): the tasks that are here adopt first.

        *tell_leader* is called when `applied` or `underlay_mtu` has changed.
        """
        self._needs.own, self._needs.address, self._in_cluster = own, address, True
        self._tell_leader = tell_leader
        self._needs.sandboxes.clear()
        self._is_open = False
        self.nat_tunnel.begin(own)

    async def leave(self) -> None:
        """This host is in no cluster any more: take away what tasks had, and wait for it."""
        self._needs.own, self._needs.address, self._in_cluster = NO_NODE, self._address_alone, False
        self._needs.assignment, self._needs.masked = Assignment(), frozenset()
        self._tell_leader = lambda: None
        self._needs.sandboxes.clear()
        self._is_leaving, self.mesh_servers.is_needed = True, False
        self.open()
        await self.wait_pass()
        await self._encryption.forget()
        await self.nat_tunnel.forget()

    def open(self, *, with_tasks: bool = False) -> None:
        """The sandboxes that exist are known: begin to keep them.

        A node waits until those of its tasks are, too: else they would be taken away.
        """
        if with_tasks or not self._in_cluster:
            self._is_open = True
            self._requested.ring()

    def assign(self, assignment: Assignment) -> None:
        self._needs.assign(assignment)
        networks = assignment.all(Kind.NETWORK, NetworkView)
        self.mesh_servers.is_needed = any(n.ingress and n.subnet_ipv6 for n in networks)
        self._requested.ring()

    def renumber(self, assignment: Assignment) -> None:
        """*assignment* says the same as the last one, at a later index."""
        if self.applied == self._needs.assignment.index:
            self._following.applied = assignment.index
            self._tell_leader()
        self._needs.assignment = assignment

    def mask(self, *, alive: Collection[NodeId], dead: Collection[NodeId]) -> None:
        """Take the backends of the *dead* out of every load balancer, until they are not named.

        Until a manager says who is ready only those of the *alive* are in one. And only the
        *alive* relay for a host behind a router.
        """
        counts = self._needs.assignment.remembered or self.nat_tunnel.own_address
        if dead != self._needs.masked or (counts and alive != self._needs.alive):
            self._requested.ring()
        self._needs.alive, self._needs.masked = frozenset(alive), frozenset(dead)

    def serve(self, task: str, ready: bool) -> None:
        """Whether the own *task* can be sent to: what counts until a manager says who is ready."""
        if ready != (task in self._needs.serving):
            self._needs.serving ^= {task}
            if self._needs.assignment.remembered:
                self._requested.ring()

    async def announce(self, task: str) -> None:
        """The own *task* is about to start: have it find itself by its service's names at once.

        A manager's word would come after its first question. Before attach() this costs no pass.
        """
        if task not in self._needs.announced:
            self._needs.announced.add(task)
            if task in self._needs.sandboxes:
                self._requested.ring()
                with trio.move_on_after(RESOLVER_TIMEOUT):
                    await self.wait_pass()

    def retract(self, task: str) -> None:
        """The container that was announced has ended, or will not start."""
        if task in self._needs.announced:
            self._needs.announced.remove(task)
            self._requested.ring()

    def poke(self) -> None:
        """Look again: the host's own address may have changed, or its way to others."""
        self._requested.ring()

    async def attach(self, sandbox: str, namespace: int | None = None) -> str:
        """Make the network of the task *sandbox* and return its namespace file.

        *namespace* is the descriptor of one that was made for it (Supervisor.new_network).

        Raises:
            NetworkFailed: it could not be made; detach() forgets the request.
        """
        with ExitStack() as stack:
            if namespace is not None:
                stack.enter_context(self.given(sandbox, namespace))
            self._needs.sandboxes.add(sandbox)
            self._unused.add(sandbox)
            self._requested.ring()
            self._urgent = self._requested.rung
            await self.wait_attached(sandbox)
            self._unused.discard(sandbox)
        return self.path_of(sandbox)

    def given(self, sandbox: str, namespace: int) -> AbstractContextManager[None]:
        """Within the block *sandbox* is not made, but is that of the descriptor *namespace*."""
        return self._reconciler.given(sandbox, namespace)

    def adopt(self, sandboxes: Iterable[str]) -> None:
        """These exist already: containers in them survived this daemon's restart."""
        self._needs.sandboxes |= set(sandboxes)

    def detach(self, sandbox: str) -> None:
        self.retract(sandbox)
        self._unused.discard(sandbox)
        if sandbox in self._needs.sandboxes:
            self._needs.sandboxes.discard(sandbox)
            self._requested.ring()

    # Standalone containers.

    @property
    def local(self) -> LocalTopology:
        return self._needs.local

    def set_local(self, local: LocalTopology, passing: frozenset[str] = frozenset()) -> None:
        """From now on keep *local* beside the assignment.

        The sandboxes *passing* will not be there after a reboot: their addresses are not kept.
        """
        self._needs.passing = passing
        if local != self._needs.local:
            self._needs.local = local
            self._reserved.update(local.host_ports)
            self.observer.containers = local.host_ports
            self.observer.sandboxes = len(local.sandboxes)
            self._requested.ring()
            self._urgent = self._requested.rung

    def set_configs(self, configs: Mapping[str, str]) -> None:
        """Take the documents of this host's configuration networks, by name (lans.py)."""
        if configs != self._needs.configs:
            self._needs.configs = configs
            self._requested.ring()

    async def wait_pass(self) -> None:
        """Return when a pass has seen to what was requested last."""
        await self._wait_applied(self._requested.rung)

    async def wait_attached(self, sandbox: str) -> None:
        """Return when *sandbox* is as was requested last. Raises NetworkFailed."""
        await self.wait_pass()
        if reason := self._needs.local.faults.get(sandbox) or self._needs.refused.get(sandbox):
            raise NetworkFailed(reason)
        with trio.move_on_after(ATTACH_TIMEOUT):
            while sandbox in self._failures and sandbox not in self._misconfigured:
                await self._done.wait()
        if sandbox not in self._failures:
            return
        reason = self._misconfigured.get(sandbox) or self._failures[sandbox]
        raise NetworkFailed(f"the container's network could not be made: {reason}")

    # The loop.

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the kernel as requested, until cancelled, which leaves it as it is."""
        await self._needs.load()
        await self.observer.load()
        self._needs.restarted = self._has_leftovers()  # a tmpfs has them
        task_status.started()
        await self.wait_open()
        if self._is_idle and self._has_leftovers():
            await self._remove_all()
        while True:
            while self._is_idle:
                self._is_leaving = False
                generation = self._requested.rung
                self._mark_applied(generation)
                await self._requested.wait_beyond(generation)
            async with trio.open_nursery() as nursery:
                await nursery.start(self._reconciler.run)
                await nursery.start(self._resolver.run)
                nursery.start_soon(self._ipv6_proxy.run)
                sides = self.observer, self._encryption, self.nat_tunnel, self._paths
                for side in (*sides, self._ipv6_servers, self.mesh_servers, self._reserved):
                    nursery.start_soon(self._boundary.keep_up, side.run)
                nursery.start_soon(self._follow_programs)
                nursery.start_soon(self._make_room_after, self._done.rung)
                await self._keep()
                nursery.cancel_scope.cancel()
            await self._remove_all()

    async def wait_open(self) -> None:
        """Until this host knows whether it is in a swarm, and what it has been told there."""
        # A flag and not an Event: join() may close it again while callers wait.
        while not self._is_open:
            await self._requested.wait()

    @property
    def _is_idle(self) -> bool:
        return not (self._in_cluster or self.local.sandboxes or self.local.networks)

    async def _keep(self) -> None:
        """One pass for each request, until nothing on this host needs a network."""
        while not (self._is_idle and self._is_leaving):
            await self.wait_open()
            generation = self._requested.rung
            await self._pass(generation)
            if self._reconciler.behind and not self._failures:
                continue
            is_undone = self._failures or self._gathering.holds_back
            time_limit = LINGER if self._is_idle else RETRY if is_undone else float("inf")
            with trio.move_on_after(time_limit) as waiting:
                await self._requested.wait_beyond(generation)
            if waiting.cancelled_caught and self._is_idle:
                return

    async def _make_room_after(self, passes: int) -> None:
        await self._done.wait_beyond(passes)  # the first rules load conntrack's module
        with self._boundary.contained("limits of the kernel"):
            await trio.to_thread.run_sync(self._make_room)

    async def _follow_programs(self) -> None:
        """Leave a published port to a program that has it now, and take it back at its end.

        The same for addresses of the ingress network that the host has on another link.
        """
        overlap = self.observer.overlap
        while True:
            since = self.observer.changed.rung
            before, overlap = overlap, self.observer.overlap
            if self.observer.disputed != self._disputed or overlap != before:
                self._requested.ring()
            await self.observer.changed.wait_beyond(since)

    def _has_leftovers(self) -> bool:
        folder = self._run_dir / NETNS_FOLDER
        return folder.is_dir() and any(folder.iterdir())

    async def _remove_all(self) -> None:
        self._resolver.update({})
        await self._resolver.close_all()
        with self._boundary.contained("removal of the network"):
            try:
                await self._reconciler.remove_all()
            except (NotConverged, OSError) as exc:
                logger.warning("network not removed reason=%s", exc)

    async def _pass(self, generation: int) -> None:
        index = self.assignment.index
        with self._boundary.contained("NAT tunnel"):
            self.nat_tunnel.want(tuple(self.assignment.all(Kind.NODE, NodeView)), self._needs.alive)
        try:
            topology = await self._topology()
            servers = await self._ipv6_servers.update(topology)
            topology = replace(topology, redirects=self._ipv6_proxy.update(topology, servers))
            crowded, now = self.turns.is_crowded, trio.current_time()
            topology = self._gathering.step(self.topology, topology, now, crowded=crowded)
            if self.topology is None and self._needs.restarted:
                # The first look at hundreds of sandboxes takes seconds, and their questions wait.
                there = {path.name for path in (self._run_dir / NETNS_FOLDER).glob("*")}
                await self._serve({id_: v for id_, v in views(topology).items() if id_ in there})
            # Most passes bring nothing new. The same object has all that was worked out of it.
            self._memo.turn()
            self.topology = topology = self._memo.same("topology", topology)
            try:
                await self._reconciler.converge(
                    topology,
                    gives_way=lambda: self._waiting > 0 or self._requested.rung > generation,
                    # A crowd would cut every step short, and the others would lag for long.
                    is_awaited=lambda: self._urgent > generation and not self.turns.is_crowded,
                )
                differing: dict[str, str] = {}
                self._misconfigured = {}
            except NotConverged as exc:
                self._misconfigured = exc.misconfigured
                # Else a container would run as if its ports were open.
                publishing = [port.sandbox for port in topology.host_ports if exc.lacks_ports]
                owners = exc.owners(sandbox.id for sandbox in topology.sandboxes)
                differing = dict.fromkeys([*owners, *publishing], str(exc))
            await self.mesh_servers.update(topology)
            self._measure_paths(topology.underlay.address)
            if differing.keys() <= self._unused:
                applied = self.applied
                self._following.note(index, self._reconciler.behind)
                if self.applied != applied:
                    self._tell_leader()
            await self._serve_names(topology)
            self._fail(self._needs.left_out | differing | self._encrypt(topology))
        except Exception as exc:
            reason = str(exc) if isinstance(exc, OSError | ValueError) else ""
            reason = reason or self._faults.reason_of(exc, "all")
            self._fail(dict.fromkeys(self._needs.all_sandboxes() or {"*"}, reason))
        self._mark_applied(generation)

    def _measure_paths(self, here: IPAddress) -> None:
        others = (node for node in self.assignment.all(Kind.NODE, NodeView) if node.id != self.node)
        self._paths.want(self._reconciler.statistics().measured_mtu_bytes, mtus_of(others, here))

    def _encrypt(self, topology: Topology) -> dict[str, str]:
        """Have the tunnel for encrypted networks; return the sandboxes that must wait for it."""
        encrypted = {network.id for network in topology.networks if network.encrypted}
        cluster = next(self.assignment.all(Kind.CLUSTER, ClusterView), None)
        epoch = cluster.gossip_keys[-1].epoch if cluster and cluster.gossip_keys else 0
        own = self.assignment.find(Kind.NODE, self.node, NodeView)
        nodes = self.assignment.all(Kind.NODE, NodeView)
        listed = known_to_all(own, nodes, cluster.tunnel_keys_known) if own and cluster else None
        if not encrypted or own is None:
            self._encryption.want(None, epoch, listed)
            return {}
        wanted = Wanted(
            address=topology.underlay.address,
            port=own.port,
            mtu_bytes=self.common_mtu_bytes,
            peers=peers(
                self.assignment.all(Kind.NODE, NodeView), self.node, topology.underlay.address
            ),
        )
        self._encryption.want(wanted, epoch, listed)
        if not (fault := self._encryption.fault):
            return {}
        return {
            sandbox.id: fault
            for sandbox in topology.sandboxes
            if any(attachment.network in encrypted for attachment in sandbox.attachments)
        }

    def _mark_applied(self, generation: int) -> None:
        self._applied_generation = generation
        self._done.ring()

    async def _wait_applied(self, generation: int) -> None:
        self._waiting += 1
        try:
            while self._applied_generation < generation:
                await self._done.wait()
        finally:
            self._waiting -= 1

    async def _serve_names(self, topology: Topology) -> None:
        """A name is not told before the rules that lead to its virtual IP are there."""
        behind = self._reconciler.with_old_rules
        names = self._memo.make("views", topology, lambda: views(topology))
        await self._serve(names | {i: v for i, v in self._views.items() if i in behind})

    async def _serve(self, names: Mapping[SandboxId, NameView]) -> None:
        """A task must not start before its resolver answers, nor wait for another's that cannot."""
        self._views = names
        self._resolver.update(names)
        with trio.move_on_after(RESOLVER_TIMEOUT):
            await self._resolver.wait_looked()

    def _fail(self, failures: dict[str, str]) -> None:
        # Each host's first task on an encrypted network waits for the tunnel, which is normal.
        now, before = (
            {k: v for k, v in f.items() if v != BEGINS} for f in (failures, self._failures)
        )
        if now and now != before:
            logger.warning("network incomplete reason=%s", next(iter(now.values())))
        elif before and not now:
            logger.info("network works again")
        self._failures = failures

    async def _topology(self) -> Topology:
        topology = await self._needs.topology(self.topology)
        # Looked at again: what is published from now on may be a program's already.
        self.observer.look_at_ports(topology.ports)
        self._disputed = self.observer.disputed
        await self.observer.store()
        self.observer.watch_ingress(topology.ingress_subnets.get(6))
        return replace(
            topology,
            underlay=replace(
                topology.underlay, local_address=self._local_address_for(topology.underlay.address)
            ),
            listeners=topology.listeners | self._disputed,
            has_ipv6=(PROC_SYS_NET / "ipv6").exists() and not self.observer.overlap,
        )

    def _local_address_for(self, address: IPAddress) -> IPAddress | None:
        if self.local_address and self._in_cluster and str(address) == self._needs.address():
            return ipaddress.ip_address(self.local_address)
        return local_address_toward(address)
