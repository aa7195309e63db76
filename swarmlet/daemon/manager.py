"""A manager: Raft and the store on this node and, while it leads, the loops that write.

A shell: composition only. Nesting is dependency: the replica runs outside, a term of leadership
inside of it, and ends with it.
"""

from __future__ import annotations

import dataclasses
import logging
import math
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from raft.disk import DirectoryLocked
from raft.machine import ChangeRefused, NotLeader, ReadTimedOut, ReplicaStatus, TransferFailed
from raft.membership import Change, ChangeKind, ServerChange
from raft.messages import ServerId
from raft.replica import Replica
from raft.scan import LogDamaged, LogMissing
from raft.walframes import WrongKey
from swarmlet.cluster.session import RESTORE_GAP, ManagerView, Redirect
from swarmlet.cluster.state import SCHEMA, Draft
from swarmlet.cluster.store import ChangeConflict, OutcomeUnknown, Store
from swarmlet.cluster.store import NotLeader as StoreNotLeader
from swarmlet.daemon.config import RAFT_FOLDER
from swarmlet.daemon.logkeys import LogKeyKeeper, keys_for_raft
from swarmlet.daemon.raftlog import cluster_bytes
from swarmlet.daemon.rafttransport import RaftLink
from swarmlet.daemon.splitbrain import (
    FIRST_TIMEOUT,
    PERIOD,
    TIMEOUT,
    SplitBrainDetector,
    find_successor,
)
from swarmlet.fields.errors import SpecError
from swarmlet.identity import Vault, new_key
from swarmlet.identity.certificates import digest_of
from swarmlet.manager import autolock
from swarmlet.manager.control import Control
from swarmlet.manager.dispatcher import Dispatcher, ReportCopy
from swarmlet.manager.downcheck import ReachNode
from swarmlet.manager.errors import ControlError
from swarmlet.manager.forcenewcluster import forget_keys, is_reborn, rebirth, without_retired
from swarmlet.manager.gossipkeys import first_key
from swarmlet.manager.imagepins import PinImage
from swarmlet.manager.imageplatforms import LookUp, Survey, unknown
from swarmlet.manager.leadership import Leadership, new_gossip_key
from swarmlet.manager.membership import (
    AddLearner,
    Demote,
    Promote,
    Remove,
    SetRole,
    better_leader,
    handicap,
    next_change,
    voters_wanted,
)
from swarmlet.manager.networks import default_ingress, lacks_ingress
from swarmlet.manager.observations import Observations
from swarmlet.manager.view import View
from swarmlet.model import (
    Cluster,
    ClusterId,
    Node,
    NodeFacts,
    NodeId,
    NodeState,
    Role,
)
from swarmlet.network.interfaces import is_unplugged
from swarmlet.swim.settings import read_settings
from swarmlet.transport import FrameStream, Transport
from swarmlet.upgrade.layout import usable_level
from swarmlet.util.boundary import Boundary
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.waiting import leaf_of, wait_any

if TYPE_CHECKING:
    from swarmlet.daemon.founding import Founding

logger = logging.getLogger(__name__)

# Why a manager cannot take part in Raft, and what to do about it, in an operator's words.
#
#  The node goes on without it: gossip, containers and the API on this host.


_ANEW = (
    "On another manager run `swarmlet node demote` and then `swarmlet node promote` for this node: "
    "it begins with an empty log and gets everything from the others."
)
_ALONE = "If no majority of managers is left, run `swarmlet recover` on the one with the best log."


class ManagerFault(Exception):
    """This manager takes no part in Raft; the text says why and what to do."""


def explain(failure: BaseException, folder: Path) -> str | None:
    """Return what to say of *failure*, which ended a server of Raft; None if it is a bug."""
    failure = leaf_of(failure)
    match failure:
        case LogMissing():
            return (
                f"the raft log in {folder} is gone, and with it what this manager has voted. "
                f"{_ANEW} If it was the only manager, put a copy of the directory back."
            )
        case LogDamaged():
            return f"the raft log in {folder} is damaged: {failure}. {_ANEW} {_ALONE}"
        case WrongKey():
            return (
                f"the raft log in {folder} cannot be opened: {failure}. The identity directory "
                f"beside it must be the one that it was written with: put that back. Or: {_ANEW}"
            )
        case BadMessage():
            return (
                f"this release of swarmlet cannot read the cluster's state ({failure}): "
                "a newer one wrote it. Install here what the other managers run."
            )
        case DirectoryLocked():
            return f"{failure}: is another daemon running on {folder.parent}? Stop one of the two."
        case OSError():
            return (
                f"the disk under {folder} failed: {failure}. Nothing was answered that is not on "
                f"it. See to the disk, then restart the daemon. {_ALONE}"
            )
    return None


EPOCH_BITS = 62
#: Seconds that a change of Raft's membership may take.
MEMBERSHIP_TIMEOUT = 30.0
#: Seconds until a refused change of membership is tried again.
MEMBERSHIP_RETRY = 2.0
#: Seconds for a new leader to have its own entry committed and applied.
CATCH_UP_TIMEOUT = 10.0
#: Seconds for a majority to confirm its leader, before the status is looked at again.
CONFIRM_SECONDS = 1.0
#: Seconds from one try to hand leadership over to the next: no change is made during one.
GIVE_WAY_PAUSE = 30.0


class Term:
    """What exists while this node leads."""

    def __init__(self, leadership: Leadership, control: Control, dispatcher: Dispatcher) -> None:
        self.leadership = leadership
        self.control = control
        self.dispatcher = dispatcher


class Manager:
    def __init__(
        self,
        *,
        state_dir: Path,
        vault: Vault,
        cluster: str,
        node: NodeId,
        transport: Transport,
        address: Callable[[], tuple[str, int]],
        whereabouts: Callable[[Iterable[ManagerView]], list[ManagerView]],
        facts: Callable[[], NodeFacts],
        reach: ReachNode,
        reach_within: Callable[[NodeId], float],
        round_trips: Callable[[], Collection[float]],
        report_copy: ReportCopy,
        pin_image: PinImage,
        lead: Callable[[], Awaitable[None]],
        ask_epoch: Callable[[Node], Awaitable[int]],
        boundary: Boundary,
        rng: random.Random,
        least_round_trips: Callable[[], Collection[float]] = tuple,
        missing_quorum: Callable[[], str] = str,
        is_after_boot: Callable[[], bool] = bool,
        look_up_image: LookUp = unknown,
        on_lead: Callable[[], None] = lambda: None,
    ) -> None:
        """*lead* runs the leader's components, for one term."""
        self._run_components = lead
        self._on_lead = on_lead
        self._look_up_image = look_up_image
        self._is_after_boot = is_after_boot
        self._missing_quorum = missing_quorum
        self.store = Store()
        self._node = node
        self._cluster = cluster
        self._facts = facts
        self._reach = reach
        self._reach_within = reach_within
        self._round_trips = round_trips
        self._least_round_trips = least_round_trips
        self._report_copy = report_copy
        self._pin_image = pin_image
        self._ask_epoch = ask_epoch
        self._state_dir = state_dir
        self._boundary = boundary
        self._rng = rng
        self.link = RaftLink(
            transport=transport,
            address=address,
            find_server=self._find_server,
            server_of=self._server_of,
            whereabouts=whereabouts,
        )
        self.replica = Replica(
            directory=state_dir / RAFT_FOLDER,
            keys=keys_for_raft(vault),
            machine=self.store,
            transport=self.link,
            rng=rng,
            cluster=cluster_bytes(cluster),
            last_resorts=self._witnesses,
            keeps_reserve=True,
        )
        self.store.attach(self.replica, self.replica.seconds_short_of_space)
        self.log_key = LogKeyKeeper(vault)
        self.term: Term | None = None
        self.founding: Founding | None = None
        self._folder = state_dir / RAFT_FOLDER
        self._started = False
        #: Why this manager takes no part, and what to do; "" while it does.
        self.fault = ""
        #: Set once the swarm is known to go on without this manager's log.
        self.superseded = SplitBrainDetector.load(state_dir)
        #: Until when Raft here last knew of a leader.
        self.led_until = -math.inf

    # Life.

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Take part in Raft, and lead when elected, until cancelled.

        Without a log that can be trusted, or a disk to write it to, it does nothing instead: the
        node does what it can without its manager, and says what is wrong.
        """
        try:
            self._stop_if_superseded()
            async with trio.open_nursery() as nursery:
                await nursery.start(self.link.run, self.replica)
                await nursery.start(self._run_replica)
                self._started = True
                task_status.started()
                nursery.start_soon(self.log_key.run, self.store, self.replica)
                await self._lead_forever()
        except* ManagerFault as faults:
            self.fault = str(leaf_of(faults))
        started, self._started = self._started, False
        logger.error("manager does not take part reason=%s", self.fault)
        if not started:
            task_status.started()
        await trio.sleep_forever()

    async def _run_replica(self, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            await self.replica.run(task_status=task_status)
        except Exception as exc:
            text = explain(exc, self._folder)
            if text is None:
                raise
            raise ManagerFault(text) from exc

    async def _lead_forever(self) -> None:
        status = self.replica.status
        while True:
            self._stop_if_superseded()  # the term may have ended just as this was found out
            is_led = status.leader is not None
            if status.leads:
                await self._lead(status)
                status = self.replica.status
            else:
                status = await self.replica.wait_for_change(status)
            if is_led:
                self.led_until = trio.current_time()

    async def _lead(self, status: ReplicaStatus) -> None:
        """Lead for one term: until this server leads no more, or leads another term."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._end_with_term, status.term, nursery.cancel_scope)
            try:
                await self.replica.read_index(timeout=CATCH_UP_TIMEOUT)
                if self.founding is not None and self.store.state.cluster is None:
                    await self._found(self.founding, status.term)
                await self._be_reborn(status)
                if self.led_until == -math.inf:  # it may have been off during a recovery
                    others = status.configuration.servers()
                    await self._look_for_successor(others, FIRST_TIMEOUT)
            except (ReadTimedOut, StoreNotLeader, OutcomeUnknown, ChangeConflict) as exc:
                logger.warning("leadership not started term=%d reason=%s", status.term, exc)
                await trio.sleep(1.0)
                nursery.cancel_scope.cancel()
                return
            observations = Observations()
            survey = Survey(observations, self._look_up_image, self._boundary)
            leadership = Leadership(
                self.store,
                observations,
                own=self._node,
                term=status.term,
                rng=self._rng,
                boundary=self._boundary,
                round_trips=self._least_round_trips,
                after_boot=self._is_after_boot(),
                survey=survey,
            )
            control = Control(
                leadership,
                own=self._node,
                pin_image=self._pin_image,
                check_gossip=read_settings,
            )
            dispatcher = Dispatcher(
                leadership,
                own=self._node,
                reach=self._reach,
                reach_within=self._reach_within,
                report_copy=self._report_copy,
                wait_current=self.wait_current,
                rng=self._rng,
                is_unplugged=lambda toward: trio.to_thread.run_sync(is_unplugged, toward),
            )
            await nursery.start(dispatcher.run)
            self.term = Term(leadership, control, dispatcher)
            self._on_lead()
            logger.info("leadership began term=%d index=%d", status.term, self.store.state.index)
            if leadership.after_boot and len(self.store.state.nodes) > 1:
                logger.info("first leader after a boot, other hosts may be booting")
            try:
                nursery.start_soon(leadership.run_roles)
                nursery.start_soon(survey.run)
                nursery.start_soon(self._run_components)
                nursery.start_soon(self._boundary.keep_up, self._make_ingress_network, control)
                nursery.start_soon(self._give_way)
                nursery.start_soon(self._watch_for_successor)
                await self._keep_membership(leadership)
            finally:
                self.term = None
                leadership.ended.set()
                logger.info("leadership ended term=%d", status.term)

    async def _make_ingress_network(self, control: Control) -> None:
        """For services that got their routes from a release whose proxies needed no network."""
        reason = ""
        while any(
            lacks_ingress(self.store.state, s.spec) for s in self.store.state.services.values()
        ):
            try:
                await control.create_network(default_ingress(self.store.state))
            except (ControlError, SpecError) as exc:
                if reason != (reason := str(exc)):
                    logger.warning("routed services have no addresses reason=%s", exc)
                await trio.sleep(PERIOD)

    async def _watch_for_successor(self) -> None:
        while True:
            await trio.sleep(PERIOD)
            if silent := {one.server for one in self.replica.status.progress if one.silent}:
                await self._look_for_successor(silent, TIMEOUT)

    async def _look_for_successor(self, servers: Collection[int], within: float) -> None:
        """Raise ManagerFault if a manager with one of these *servers* is in a later epoch."""
        state = self.store.state
        if state.cluster is None:
            return
        nodes = state.nodes.values()
        others = [n for n in nodes if n.facts.raft_server in servers and n.id != self._node]
        with self._boundary.contained("search for a recovered swarm"):
            self.superseded = await find_successor(state.cluster, others, self._ask_epoch, within)
        if self.superseded is not None:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self.superseded.store, self._state_dir)
        self._stop_if_superseded()

    def _stop_if_superseded(self) -> None:
        if self.superseded is not None:
            raise ManagerFault(self.superseded.advice(self._state_dir, self._facts().hostname))

    async def _end_with_term(self, term: int, scope: trio.CancelScope) -> None:
        status = self.replica.status
        while status.leads and status.term == term:
            status = await self.replica.wait_for_change(status)
        scope.cancel()

    async def wait_current(self) -> None:
        """Return once the store here has everything that was committed before the call."""
        try:
            await self.replica.read_index(timeout=CATCH_UP_TIMEOUT)
        except ReadTimedOut as exc:
            raise StoreNotLeader(str(exc), None) from exc

    @property
    def view(self) -> View | None:
        """The state here, whoever leads; None if there is none, or this manager takes no part."""
        state = self.store.state
        return View(state=state, now=time.time()) if self._started and state.cluster else None

    async def has_leader(self) -> bool:
        """Whether one leads; in doubt, yes. The status misses a majority that was lost just now."""
        time_limit = CONFIRM_SECONDS + 2 * max(self._round_trips(), default=0.0)
        with trio.move_on_after(CATCH_UP_TIMEOUT):
            while (status := self.status) is not None and status.leader is not None:
                with suppress(ReadTimedOut):
                    await self.replica.read_index(timeout=time_limit)
                    return True
            return False
        return True

    async def _found(self, founding: Founding, term: int) -> None:
        """Write the cluster and its first node."""
        state = self.store.state
        now = time.time()
        draft = Draft(state)
        cluster = Cluster(
            id=ClusterId(self._cluster),
            spec=founding.spec,
            ca_certificate=founding.ca_certificate,
            ca_key=founding.ca_key,
            token_key=secrets.token_bytes(32),
            token_generation={role.value: 1 for role in Role},
            gossip_keys=(first_key(now, new_gossip_key),),
            gossip_epoch=1,
            epoch=new_epoch(),
            data_path_port=founding.data_path_port,
            level=usable_level(SCHEMA),
            created_at=now,
            updated_at=now,
        )
        draft.put(autolock.locked(cluster, new_key))
        facts = dataclasses.replace(self._facts(), raft_server=self.replica.server)
        draft.put(
            Node(
                id=founding.node,
                settled_after=0,
                spec=founding.node_spec,
                facts=facts,
                public_keys=(founding.public_key,),
                state=NodeState.READY,
                state_since=now,
                role=Role.MANAGER,
                created_at=now,
                updated_at=now,
                issuer=digest_of(founding.ca_certificate),
            )
        )
        await self.store.propose(draft.change(term=term))
        logger.info("cluster founded node=%s", founding.node)

    async def _be_reborn(self, status: ReplicaStatus) -> None:
        """If this server was recovered from a lost quorum: tell the state, once."""
        epoch = self._view_in(status.configuration.context_of(self.replica.server)).epoch
        state = self.store.state
        if state.cluster is None or is_reborn(state.cluster, epoch):
            return
        is_restored = status.last_index >= state.cluster.version + RESTORE_GAP
        while is_restored and (draft := forget_keys(self.store.state, self._node)):
            await self.store.propose(draft.change(term=status.term))
        state, server = self.store.state, self.replica.server
        draft = rebirth(state, own=self._node, server=server, epoch=epoch, at=time.time())
        await self.store.propose(draft.change(term=status.term))
        logger.warning("cluster recovered by this manager alone epoch=%x", epoch)

    @property
    def status(self) -> ReplicaStatus | None:
        """How Raft stands; None while this manager takes no part in it."""
        return self.replica.status if self._started else None

    async def wait_for_voters(self) -> None:
        """Return when this manager takes part, and as many vote as are meant to."""
        status = self.status
        while status is not None and not (
            status.server in status.configuration
            and len(status.voters) >= voters_wanted(len(status.configuration.servers()))
        ):
            status = await self.replica.wait_for_change(status)

    async def stop(self) -> None:
        """Hand leadership over, so that a planned stop costs no election timeout."""
        if self._started and self.replica.status.leads:
            try:
                await self.replica.transfer_leadership()
            except TransferFailed as exc:
                logger.info("leadership not handed over reason=%s", exc)

    async def _give_way(self) -> None:
        """Hand leadership to a better manager, if this one is a witness or behind a router."""
        while True:
            state, status = self.store.state, self.replica.status
            own = state.nodes.get(self._node)
            if own is None or not any(handicap(own)):
                await self.store.wait_beyond(state.index)
                continue
            in_step = {
                one.server
                for one in status.progress
                if not (one.learner or one.silent or one.recovering)
                if one.match_index >= status.commit_index
            }
            if (other := better_leader(state.nodes, in_step, own)) is None:
                await trio.sleep(MEMBERSHIP_RETRY)
                continue
            try:
                await self.replica.transfer_leadership(ServerId(other))
            except TransferFailed as exc:
                logger.info("leadership not handed over reason=%s", exc)
            await trio.sleep(GIVE_WAY_PAUSE)

    # Membership.

    async def _keep_membership(self, leadership: Leadership) -> None:
        """Make Raft's configuration follow the nodes' roles, one change at a time."""
        told = ("", "")
        while True:
            index, status = self.store.state.index, self.replica.status
            state = self.store.state
            retired = state.cluster.retired_servers if state.cluster is not None else ()
            change = None
            try:
                change = next_change(
                    without_retired(state.nodes, retired),
                    status.configuration.all_voters(),
                    status.learners,
                    own_server=self.replica.server,
                    silent=[one.server for one in status.progress if one.silent],
                )
                match change:
                    case None:
                        await self._wait_for_news(index, status)
                    case AddLearner(node, server):
                        context = self._context_of(node, server)
                        await self.replica.add_learner(
                            ServerId(server), context, timeout=MEMBERSHIP_TIMEOUT
                        )
                        logger.info("manager added node=%s server=%x", node, server)
                    case Promote(node, server):
                        await self.replica.promote(ServerId(server), timeout=MEMBERSHIP_TIMEOUT)
                        logger.info("manager votes node=%s server=%x", node, server)
                    case Demote(server):
                        step = ServerChange(ChangeKind.ADD_LEARNER, ServerId(server))
                        await self.replica.change_membership(
                            Change((step,)), timeout=MEMBERSHIP_TIMEOUT
                        )
                        logger.info("manager no longer votes server=%x", server)
                    case Remove(server):
                        await self.replica.remove(ServerId(server), timeout=MEMBERSHIP_TIMEOUT)
                        logger.info("manager removed server=%x", server)
                    case SetRole(node, role):
                        await self._set_role(leadership, node, role)
            except (ChangeRefused, NotLeader, TransferFailed) as exc:
                if told != (told := (str(change), str(exc))):
                    logger.info("membership not changed wanted=%s reason=%s", *told)
                await trio.sleep(MEMBERSHIP_RETRY)
            except (ChangeConflict, StoreNotLeader, OutcomeUnknown) as exc:
                logger.debug("role not written reason=%s", exc)
                await trio.sleep(0.1)
            except Exception as exc:  # else this leader would end, and each one after it
                self._boundary.explain(f"membership/{change}", exc)
                await trio.sleep(MEMBERSHIP_RETRY)

    async def _wait_for_news(self, index: int, status: ReplicaStatus) -> None:
        await wait_any(
            [
                lambda: self.store.wait_beyond(index),
                lambda: self.replica.wait_for_change(status),
            ]
        )

    async def _set_role(self, leadership: Leadership, node: NodeId, role: Role) -> None:
        async with leadership.writing:
            state = self.store.state
            row = state.nodes.get(node)
            if row is None or row.role is role:
                return
            draft = Draft(state)
            draft.put(dataclasses.replace(row, role=role, updated_at=leadership.now()))
            await leadership.commit(draft)
        logger.info("role of node changed node=%s role=%s", node, role)

    def _context_of(self, node: NodeId, server: int) -> bytes:
        facts = self.store.state.nodes[node].facts
        view = ManagerView(node=node, address=facts.address, port=facts.port, raft_server=server)
        return pack(view)

    # Where servers are.

    def _find_server(self, server: ServerId) -> ManagerView | None:
        for node in self.store.state.nodes.values():
            if node.facts.raft_server == server and node.facts.address:
                facts = node.facts
                return ManagerView(
                    node=node.id, address=facts.address, port=facts.port, raft_server=server
                )
        if not self._started:
            return None
        found = self._view_in(self.replica.status.configuration.context_of(server))
        return found if found.address else None

    @staticmethod
    def _view_in(context: bytes | None) -> ManagerView:
        """Return what a server's context in Raft's configuration says of it."""
        if context:
            with suppress(BadMessage):
                return unpack_untrusted(ManagerView, context)
        return ManagerView(node=NodeId(""), address="", port=0)

    def _witnesses(self) -> set[ServerId]:
        return {ServerId(n.facts.raft_server) for n in self.store.state.nodes.values() if n.witness}

    def _server_of(self, node: NodeId) -> ServerId | None:
        row = self.store.state.nodes.get(node)
        server = row.facts.raft_server if row is not None else 0
        return ServerId(server) if server else None

    # Who leads.

    @property
    def leader(self) -> ManagerView | None:
        """The leader, as far as this server knows."""
        if not self._started:
            return None
        server = self.replica.status.leader
        return self._find_server(server) if server else None

    @property
    def is_fed(self) -> bool:
        """Whether this manager leads or hears a leader."""
        return self._started and self.replica.status.leader is not None

    async def serve_session(self, stream: FrameStream) -> None:
        """The handler of sl-session/1."""
        term = self.term
        if term is not None:
            await term.dispatcher.serve(stream)
            return
        leader = self.leader
        if leader is not None and leader.node == self._node:
            leader = None  # elected just now: not ready yet
        await stream.receive()  # its Hello
        reason = self._missing_quorum() or "this manager does not lead"
        await stream.send(Redirect(reason=reason, leader=leader))


def new_epoch() -> int:
    """Return what tells the state from here on from any that another history led to."""
    return secrets.randbits(EPOCH_BITS) or 1
