"""This host's membership in a cluster: init, join, running as a node, and leave.

A shell. It begins and ends Nodes: at the daemon's start, by init, join, restore and leave, and with
another role. The daemon loads it when the first of these happens, and with it Raft, gossip and the
manager, of which a host by itself needs nothing.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import IO, TYPE_CHECKING

import trio

from swarmlet.agent.bindings import forget_earlier_restore
from swarmlet.agent.nodestorage import leave_storage
from swarmlet.api.backend import (
    InitRequest,
    JoinRequest,
    LocalNode,
    LocalState,
    LocalStatus,
    ManagerAddress,
    Restored,
    RestoreRequest,
)
from swarmlet.cluster.assignment import ADVICE_FOR_AHEAD
from swarmlet.cluster.state import SCHEMA
from swarmlet.daemon import clonednode
from swarmlet.daemon.components import end_helpers
from swarmlet.daemon.config import IDENTITY_FOLDER, RAFT_FOLDER, BadState, Membership, Settings
from swarmlet.daemon.imagesharing import NodeSharing
from swarmlet.daemon.joining import (
    end_tasks,
    follow_settings,
    forget_cluster,
    join_cluster,
)
from swarmlet.daemon.node import Node
from swarmlet.daemon.quorum import votes_missed_by
from swarmlet.daemon.raftlog import discard_superseded_log
from swarmlet.daemon.removal import removed_text
from swarmlet.engine.executor import Executor
from swarmlet.engine.overrides import Overrides
from swarmlet.http.serving import Respond
from swarmlet.identity import (
    Credentials,
    DamagedIdentity,
    Locked,
    MistypedKey,
    Vault,
    parse_unlock_key,
)
from swarmlet.images.store import ImageStore
from swarmlet.manager.errors import BadRequest, Conflicting, Unavailable
from swarmlet.model import ClusterId, NodeId, Role
from swarmlet.network.controller import HostNetwork
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.boundary import Boundary
from swarmlet.util.waiting import Stopped, leaf_of, run_unless, wait_any
lazy from swarmlet.cluster.store import NotLeader
lazy from swarmlet.daemon.backup import (
    Backup,
    as_requested,
    back_up,
    describe,
    read_backup_untrusted,
    restore_cluster,
)
lazy from swarmlet.daemon.founding import found_cluster
lazy from swarmlet.daemon.logkeys import keys_for_raft
lazy from swarmlet.daemon.recovery import NodeRecovery
lazy from swarmlet.daemon.unlocking import wait_for_key
lazy from swarmlet.manager.view import remember

if TYPE_CHECKING:
    from swarmlet.daemon.founding import Founding
    from swarmlet.manager.control import Control
    from swarmlet.manager.leadership import Leadership
    from swarmlet.manager.view import View

logger = logging.getLogger(__name__)

#: Seconds that init waits for its own vote and the first entries: for slow machines.
FOUND_TIMEOUT = 120.0
#: Seconds that join and a change of role wait for the first session; the node goes on trying.
SESSION_TIMEOUT = 15.0
#: Seconds for which a worker stays active without a session: its calls wait for the next leader.
BETWEEN_LEADERS = 5.0
#: Seconds that join then waits for a manager's vote, which it gets when it has the log.
VOTE_TIMEOUT = 15.0
#: Seconds that a leaving node waits for the role that the swarm wants of it.
ROLE_TIMEOUT = 15.0
#: Seconds of these that a manager without a leader waits to hear that it was demoted.
DEMOTION_TIMEOUT = 5.0
#: What long lines add to a change of role. A leader hands over first, and all find the next one.
ROLE_ROUND_TRIPS = 24
#: Writes to the disk what a node begins with.
Preparation = Callable[[], Awaitable[tuple[Membership, Credentials, "Founding | None"]]]
#: Seconds in which a starting node hears of the others: until then it reports none as away.
HEARING_SECONDS = 5.0
#: Seconds between two checks for a lost majority, while a leader is waited for.
QUORUM_LOOK = 0.25
#: How long a planned restart of the daemon is said to take.
BACK_IN = 30.0


class MembershipController:
    """The cluster's half of swarmlet.api.backend.LocalNode.

    Args:
        nursery: What the Node runs in.
        begun: Is told of each Node that begins, with the event of its end.
    """

    def __init__(
        self,
        *,
        settings: Settings,
        boundary: Boundary,
        images: ImageStore,
        supervisor: Supervisor,
        executor: Executor,
        overrides: Overrides,
        network: HostNetwork,
        local: LocalNode,
        respond: Respond,
        nursery: trio.Nursery,
        begun: Callable[[Node, trio.Event], None],
    ) -> None:
        self.node: Node | None = None
        self._settings = settings
        self._boundary = boundary
        self._images = images
        self._supervisor = supervisor
        self._executor = executor
        self._overrides = overrides
        self._network = network
        self._local, self._respond = local, respond
        self._nursery = nursery
        self._begun = begun
        self._vault = Vault(settings.state_dir / IDENTITY_FOLDER)
        self._rng = random.SystemRandom()
        self._node_since = 0.0
        self._node_scope = trio.CancelScope()
        self._node_gone = trio.Event()
        self._round_trip_before = 0.0
        self._changing = trio.Lock()  # one init, join or leave at a time
        self._pending = False
        self._excused_until = 0.0  # it changes its role, and is active though it has no session
        self._error = ""

    # Life.

    async def resume(self) -> None:
        """Be the node again that this host was, with no manager in reach if need be."""
        try:
            membership = Membership.load(self._settings.state_dir)
            if membership is None:
                # What an unfinished init or join left.
                await forget_cluster(self._settings, self._vault)
                return
            if (original := clonednode.read_note(self._settings.state_dir)) is not None:
                self._nursery.start_soon(self._withdraw, original)  # it may have been cut off
                raise BadState(clonednode.advice_for_copy(self._settings.state_dir, original))
            credentials = self._vault.load()
            if credentials is None:
                raise BadState(
                    f"the identity in {self._vault.folder} is gone: put a copy back, or run "
                    "`swarmlet leave --force` and join again"
                )
            membership = await follow_settings(membership, self._settings)
            await trio.to_thread.run_sync(self._vault.open_with_machine)
            async with self._changing:  # it may have to withdraw before it has begun
                await self._begin(membership, credentials, must_listen=False)
        except (BadState, DamagedIdentity, Locked, OSError) as exc:
            self._error = str(exc)
            logger.error("node not started reason=%s", exc)

    async def halt(self) -> None:
        """The host shuts down: stop the tasks."""
        await self._changing.acquire()  # for good: in another role the node would start them again
        if self.node is not None:
            self.node.agent.link.poke()
            self.node.storage.unmount_when_unused()
            await self.node.agent.worker.halt()

    async def stop(self) -> None:
        """Before the cancellation: say goodbye where it helps."""
        if self.node is not None:
            with trio.move_on_after(5.0):
                await self.node.stop(back_in=BACK_IN)

    async def _begin(
        self,
        membership: Membership,
        credentials: Credentials,
        founding: Founding | None = None,
        *,
        must_listen: bool = True,
    ) -> Node:
        node = Node(
            settings=replace(self._settings, name=membership.name or self._settings.name),
            membership=membership,
            vault=self._vault,
            credentials=credentials,
            supervisor=self._supervisor,
            images=self._images,
            executor=self._executor,
            overrides=self._overrides,
            network=self._network,
            boundary=self._boundary,
            local=self._local,
            respond=self._respond,
            rng=random.Random(self._rng.getrandbits(64)),
            withdraw=lambda original: self._nursery.start_soon(self._withdraw, original),
        )
        self._node_gone = trio.Event()
        self.node, self._node_since = node, trio.current_time()
        try:
            await self._nursery.start(self._live, node, founding, must_listen)
        except BaseException:
            self.node = None
            raise
        node.on_role = self._role_changed
        # It may have got another role meanwhile.
        if node.credentials.role is not credentials.role or node.rejoins:
            self._role_changed()
        self._error = ""
        self._begun(node, self._node_gone)
        if node.lock and self._vault.is_sealed:
            self._nursery.start_soon(self._unlock_with_others, node, self._node_gone)
        logger.info("node started node=%s role=%s address=%s", node.id, node.role, node.address)
        return node

    async def _live(
        self,
        node: Node,
        founding: Founding | None,
        must_listen: bool,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        try:
            with trio.CancelScope() as self._node_scope:
                await node.run(founding=founding, must_listen=must_listen, task_status=task_status)
        finally:
            node.close()
            self._node_gone.set()

    async def _end(self) -> None:
        self._node_scope.cancel()
        await self._node_gone.wait()
        self.node = None

    async def _withdraw(self, original: str) -> None:
        """Stop being the node that also runs at *original*. A farewell would count for that one."""
        async with self._changing:
            if self.node is None and not self._error:
                return  # it has left meanwhile
            self._error = clonednode.advice_for_copy(self._settings.state_dir, original)
            with self._boundary.contained("withdrawal of a copy"):
                if self.node is not None:
                    logger.error("node withdrawn reason=%s", self._error)
                    await self._end()
                    await trio.to_thread.run_sync(
                        clonednode.leave_note, self._settings.state_dir, original
                    )
                await end_tasks(self._supervisor)
                await self._end_helpers()
                await self._network.leave()

    # What the API asks.

    def status(self, of_host: LocalStatus) -> LocalStatus:
        """Return *of_host* with what this host is in its cluster."""
        node = self.node
        if node is None:
            state = LocalState.ERROR if self._error else LocalState.INACTIVE
            if self._pending:
                state = LocalState.PENDING
            return replace(of_host, state=state, error=self._error)
        fault = node.manager.fault if node.manager is not None else node.lock
        takes_part = node.manager is not None and not fault
        now, lost_at = trio.current_time(), node.agent.link.lost_at
        is_excused = now < max(self._excused_until, lost_at + BETWEEN_LEADERS)
        in_touch = node.agent.link.connected or takes_part or is_excused
        state = LocalState.ACTIVE if in_touch else LocalState.PENDING
        error = (
            removed_text(node.agent, node.id)
            or fault
            or votes_missed_by(node)
            or ("" if in_touch else node.agent.link.why_no_session)
        )
        return replace(
            of_host,
            state=LocalState.LOCKED if node.lock else state,
            name=node.settings.host_name,
            node_id=node.id,
            cluster_id=ClusterId(node.cluster_id),
            role=Role.WORKER if node.superseded else node.role,
            is_leader=self.control is not None,
            leader=node.leader,
            has_majority=takes_part and not error,
            index=node.manager.store.state.index if node.manager else node.agent.assignment.index,
            managers=tuple(
                ManagerAddress(
                    node=m.node, address=m.address, port=m.port, name=node.name_of(m.node)
                )
                for m in node.managers()
            ),
            address=node.address,
            domain=node.membership.domain,
            error=error or (ADVICE_FOR_AHEAD if node.agent.keeps_newer else ""),
        )

    @property
    def leadership(self) -> Leadership | None:
        term = self.node.manager.term if self.node is not None and self.node.manager else None
        return term.leadership if term is not None else None

    @property
    def control(self) -> Control | None:
        term = self.node.manager.term if self.node is not None and self.node.manager else None
        return term.control if term is not None else None

    @property
    def last_known(self) -> tuple[View, str] | None:
        node = self.node
        if node is None or node.manager is None or node.manager.store.state.cluster is None:
            return None
        if trio.current_time() < self._node_since + HEARING_SECONDS:
            return None
        reason = votes_missed_by(node)
        if not reason:
            return None
        state, gossip = node.manager.store.state, node.gossip
        return remember(state, gossip.alive(), time.time(), gossip.serving), reason

    async def catch_up(self) -> bool:
        manager = self.node.manager if self.node is not None else None
        if manager is None or manager.view is None:
            return False
        try:
            await run_unless(manager.wait_current, lambda: bool(self.last_known), every=QUORUM_LOOK)
        except NotLeader, Stopped:
            return self.last_known is not None
        return True

    @property
    def recovery(self) -> NodeRecovery:
        return NodeRecovery(
            self.node,
            folder=self._settings.state_dir / RAFT_FOLDER,
            keys=lambda: keys_for_raft(self._vault),
            restart=self._restart_alone,
        )

    async def _restart_alone(self, work: Callable[[], None]) -> None:
        await self._restart_node(work)
        assert self.node is not None
        # Clients ask next where to join, and only its session tells the state of a new address.
        with trio.move_on_after(SESSION_TIMEOUT):
            await self.node.agent.link.wait_connected()

    def sharing(self, local: LocalNode) -> NodeSharing:
        pinner = self.node.pinner if self.node is not None else None
        return NodeSharing(self.node, pinner, self.leadership, local)

    # Into a cluster and out of it.

    async def init(self, request: InitRequest) -> NodeId:
        """Make a new cluster with this node as its first manager."""
        return await self._begin_alone(
            "init", lambda: found_cluster(request, self._settings, self._vault)
        )

    async def backup(self, phrase: str) -> tuple[Iterator[bytes], str]:
        """Return a backup of the swarm that *phrase* opens, and why it may be old, if it may."""
        node = self.node
        if node is not None and node.lock:
            raise Conflicting(f"this manager cannot make a backup: {node.lock}")
        if node is None or node.manager is None or node.manager.store.state.cluster is None:
            raise Conflicting("only a manager of a swarm can make a backup of it")
        if node.manager.store.state.cluster.rehearsal is not None:
            raise Conflicting("this swarm is a rehearsal, whose backup would pass for the real one")
        return await back_up(node, node.settings.host_name, phrase)

    async def restore(self, file: IO[bytes], phrase: str, request: RestoreRequest) -> Restored:
        """Become the manager that made the backup in *file*, which is read in a thread."""
        found: list[Restored] = []

        async def read() -> Backup:
            backup = await trio.to_thread.run_sync(
                partial(read_backup_untrusted, file, phrase, schema=SCHEMA)
            )
            found.append(describe(backup))
            return await as_requested(backup, request, self._settings, self._executor.volumes)

        async def prepare() -> tuple[Membership, Credentials, None]:
            # The state is let go here, before the new manager loads its own copy from the disk.
            return await restore_cluster(await read(), request, self._settings, self._vault)

        if request.only_checks:
            async with self._changing:
                self._refuse_second("restore")
                node, volumes = (await read()).node, self._executor.volumes
                # What a rehearsal or an earlier try has left.
                await forget_cluster(self._settings, self._vault)
                await trio.to_thread.run_sync(forget_earlier_restore, volumes, node)
        else:
            await self._begin_alone("restore", prepare)
        return found[0]

    async def _begin_alone(self, what: str, prepare: Preparation) -> NodeId:
        """Begin as the only manager of what *prepare* lays down on the disk."""
        async with self._changing:
            self._refuse_second(what)
            try:
                node = await self._begin(*await prepare())
                with trio.move_on_after(FOUND_TIMEOUT) as time_limit:
                    await node.agent.link.wait_connected()
                if time_limit.cancelled_caught:
                    raise Unavailable(
                        f"the cluster did not come up within {FOUND_TIMEOUT:g} s: look at the "
                        "log of the daemon"
                    )
                await node.store_membership()
            except BaseException:
                with trio.CancelScope(shield=True):
                    await self._give_up()
                raise
            logger.info("cluster begun cluster=%s node=%s", node.cluster_id, node.id)
            return node.id

    async def join(self, request: JoinRequest) -> tuple[str, ...]:
        """Make this host a node of the cluster whose token is given. Return warnings."""
        async with self._changing:
            self._refuse_second("join")
            try:
                self._pending = True
                try:
                    membership, credentials, warnings = await join_cluster(
                        request, self._settings, self._vault
                    )
                finally:
                    self._pending = False
                node = await self._begin(membership, credentials)
                with trio.move_on_after(SESSION_TIMEOUT):
                    await node.agent.link.wait_connected()
            except BaseException:
                with trio.CancelScope(shield=True):
                    await self._give_up()
                raise
            logger.info("cluster joined cluster=%s node=%s", node.cluster_id, node.id)
        if node.manager is not None:
            # Whoever has joined a third manager may stop another one next.
            with trio.move_on_after(VOTE_TIMEOUT + ROLE_ROUND_TRIPS * self._round_trip()):
                await node.manager.wait_for_voters()
        return warnings

    async def leave(self, *, force: bool) -> None:
        """Take this host out of its cluster: its tasks end, and nothing of it stays here.

        Returns when every container of a task has ended, however long that may take it.
        """
        was_in = self.node is not None or self._pending or bool(self._error)
        if not force:
            await self._wait_for_role()
        async with self._changing:
            node = self.node
            if node is None and not self._error:
                if was_in:
                    return  # an earlier caller, which did not wait, has brought it out
                raise Unavailable("this node is not part of a swarm")
            if node is not None and node.role is Role.MANAGER and not force:
                raise Unavailable(
                    "You are attempting to leave the swarm on a node that is participating as a "
                    "manager: that takes its vote and its copy of the cluster's "
                    "state away. Demote it first (`swarmlet node demote` on another manager), or "
                    "leave with --force; if it is the last manager, the cluster ends with it"
                )
            if node is not None:
                await node.leave(self._round_trip())
                await self._end()
            with self._still_in("leaving failed", "run `swarmlet leave` again"):
                await end_tasks(self._supervisor)
                await self._end_helpers()
                await self._network.leave()
                await forget_cluster(self._settings, self._vault)
            self._error = ""
            logger.info("cluster left")

    async def unlock(self, key: str) -> None:
        """Open this manager's log with the unlock key, and take part again."""
        if (node := self.node) is None or not node.lock:
            raise Conflicting("swarm is not locked: this node needs no key")
        try:
            await trio.to_thread.run_sync(self._vault.unlock, parse_unlock_key(key))
        except (MistypedKey, Locked) as exc:
            raise BadRequest(f"invalid key: {exc}") from exc
        await self._take_part(node)

    async def _unlock_with_others(self, node: Node, gone: trio.Event) -> None:
        with self._boundary.contained("unlocking by another manager"):
            await wait_any([partial(wait_for_key, node, self._vault), gone.wait])
            if not gone.is_set():
                await self._take_part(node)

    async def _take_part(self, locked: Node) -> None:
        """Start again as a manager. A person and another manager may both have brought the key."""

        def seal_again() -> None:
            try:
                self._vault.seal_to_this_machine()
            except OSError as exc:  # a full disk: the next start asks for the key again
                logger.warning("log not sealed to this machine reason=%s", exc)
            logger.info("manager unlocked")

        await self._restart_node(seal_again, only=locked)

    def _refuse_second(self, what: str) -> None:
        if self.node is not None:
            raise Conflicting(
                f"this node is part of a swarm already (as {self.node.role} of cluster "
                f"{self.node.cluster_id}): run `swarmlet leave` before another {what}"
            )
        if self._error:
            raise Conflicting(f"this node has state of a cluster that it cannot use: {self._error}")

    async def _end_helpers(self) -> None:
        """End the processes that outlive the daemon, but not the node."""
        await end_helpers(self._settings.run_dir)
        await leave_storage(self._executor)

    async def _give_up(self) -> None:
        if self.node is not None:
            await self._end()
        await self._end_helpers()
        await self._network.leave()
        await forget_cluster(self._settings, self._vault)

    async def _restart_node(self, work: Callable[[], None], *, only: Node | None = None) -> None:
        """End this node's life, do *work* on its disk, and begin another life. Tasks go on.

        With *only*, nothing happens if that life has ended meanwhile.
        """
        async with self._changing:
            node = self.node
            if only is not None and node is not only:
                return
            if node is None:
                raise Unavailable("this node is not part of a swarm")
            await self._end()
            try:
                await trio.to_thread.run_sync(work)
            finally:
                with self._still_in("the node did not start again", "restart the daemon"):
                    await self._begin(node.membership, node.credentials, must_listen=False)

    @contextmanager
    def _still_in(self, what: str, advice: str) -> Iterator[None]:
        """After a failure in here no node runs, but the disk has the cluster: do not seem free."""
        try:
            yield
        except Exception as exc:
            self._error = f"{what} ({leaf_of(exc)}): mend that, and {advice}"
            raise

    def _round_trip(self) -> float:
        """To the managers. A life in another role has measured none at first."""
        measured = self.node.calls.round_trip(None) if self.node is not None else 0.0
        return max(measured, self._round_trip_before)

    # Another role.

    async def _wait_for_role(self) -> None:
        """A manager that was demoted a moment ago is a worker soon."""
        longer = ROLE_ROUND_TRIPS * self._round_trip()
        with trio.move_on_after(ROLE_TIMEOUT + longer):
            while (node := self.node) is not None and node.manager is not None:
                gone = self._node_gone
                with trio.move_on_after(DEMOTION_TIMEOUT + longer / 2):
                    await wait_any([partial(_hear_of_role, node), gone.wait])
                if not gone.is_set() and not _is_changing_role(node):
                    return
                await gone.wait()
                async with self._changing:
                    pass  # the other life has begun

    def _role_changed(self) -> None:
        """The node has a certificate of another role: it begins another life in it."""
        self._nursery.start_soon(self._change_role)

    async def _change_role(self) -> None:
        async with self._changing:
            node = self.node
            if node is None:
                return
            # The session ends on purpose: the node is not looking for its managers.
            until = self._excused_until = trio.current_time() + SESSION_TIMEOUT
            self._round_trip_before = node.calls.round_trip(None)
            await node.stop(back_in=BACK_IN)
            await self._end()
            if node.rejoins:
                with self._boundary.contained("removal of the superseded log"):
                    state_dir = self._settings.state_dir
                    await trio.to_thread.run_sync(discard_superseded_log, state_dir, self._vault)
            logger.info("role changed role=%s", node.credentials.role)
            # As they are now: it may have renewed its certificate while it stopped.
            node = await self._begin(node.membership, node.credentials, must_listen=False)
            gone = self._node_gone
        with trio.move_on_at(until):
            await wait_any([node.agent.link.wait_connected, gone.wait])
        if self._excused_until == until:  # else the next change has begun
            self._excused_until = 0.0


async def _hear_of_role(node: Node) -> None:
    """Return once this manager knows what was decided before, maybe at another manager."""
    assert node.manager is not None
    if not _is_changing_role(node) and not await node.manager.has_leader():
        await trio.sleep_forever()  # no leader tells it; if its session does, this life ends


def _is_changing_role(node: Node) -> bool:
    """A manager that is out of Raft already, or not yet in it, is told by its session alone."""
    assert node.manager is not None
    stored = node.manager.store.state.nodes.get(node.id)
    told = node.agent.find_node(node.id)
    return Role.WORKER in (node.role, stored and stored.spec.role, told and told.role)
