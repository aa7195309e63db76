"""The agent: this node's assignment, and everything that carries it out.

A shell: composition. Starts from the stored assignment before any contact; the link brings
newer ones. Each whole assignment is on disk before it is acknowledged.
"""

from __future__ import annotations

import logging
import os
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace

import trio

from swarmlet.agent.bindings import Replicas
from swarmlet.agent.details import containers_of
from swarmlet.agent.exited import by_task
from swarmlet.agent.images import Images, keep_copies
from swarmlet.agent.journal import Journal
from swarmlet.agent.link import HeldImages, Link, ReachNode
from swarmlet.agent.persistence import AssignmentWriter, UnreadyNote
from swarmlet.agent.templates import Place
from swarmlet.agent.worker import Worker
from swarmlet.cluster.assignment import Assignment, Receiver
from swarmlet.cluster.session import (
    Assign,
    ClusterView,
    ImageView,
    Kind,
    ManagerView,
    NetworkView,
    NodeView,
    Welcome,
)
from swarmlet.engine.executor import Executor
from swarmlet.engine.host import is_booting
from swarmlet.engine.overrides import Overrides
from swarmlet.engine.taskids import task_of
from swarmlet.engine.tasks import TaskDetails
from swarmlet.images.store import ImageStore
from swarmlet.model import NodeFacts, NodeId, Observation, TaskId
from swarmlet.model.replicatedvolumes import StorageReport
from swarmlet.network.controller import HostNetwork
from swarmlet.transport import FrameStream, Peer
from swarmlet.util.boundary import Boundary

logger = logging.getLogger(__name__)

#: Seconds for which running tasks wait for a manager's word, if the journal is lost.
UNTOLD_TIMEOUT = 60.0


class Agent:
    def __init__(
        self,
        *,
        node: NodeId,
        node_name: str,
        executor: Executor,
        overrides: Overrides,
        network: HostNetwork,
        journal: Journal,
        images: ImageStore,
        address: Callable[[], str],
        facts: Callable[[], NodeFacts],
        other_managers: Callable[[], Iterable[ManagerView]],
        connect: Callable[[ManagerView], Awaitable[FrameStream]],
        dial_sync: Callable[[NodeView], Awaitable[FrameStream]],
        distance: Callable[[NodeId], float],
        reach: ReachNode,
        assigned: Callable[[Assignment], None],
        welcomed: Callable[[Welcome, Peer], None],
        hear_time: Callable[[float, Peer], None],
        rng: random.Random,
        boundary: Boundary,
        underlay: Callable[[], str] | None = None,
        storage: Callable[[], StorageReport | None] = lambda: None,
        limit_applied: Callable[[int], int] = lambda index: index,
    ) -> None:
        """*other_managers* are tried beside those that the assignment names; *assigned* is called
        with each assignment, the stored one included; *welcomed* when a session opens, *hear_time*
        with what time it is by the leader. Networks have *underlay*, or else *address*.
        *limit_applied* lowers the index that the kernel follows to what the proxies do."""
        supervisor = executor.supervisor
        self._node = node
        self._image_store = images
        self._assigned = assigned
        self._boundary = boundary
        self._welcomed = welcomed
        self._other_managers = other_managers
        self._unready = UnreadyNote(supervisor.run_dir, supervisor.table.boot_id)
        self._receiver = Receiver(self._unready.complete(journal.load_assignment()))
        self._supervisor = supervisor
        self._is_told = trio.Event()  # what is to run here, now or before this start
        if self._receiver.current.remembered:
            self._is_told.set()
        self._receiving = trio.Lock()
        self._writer = AssignmentWriter(journal, self._receiver.current)
        self.images = Images(images, node, dial_sync, distance)
        self.network = network
        self._underlay = underlay or address
        self.worker = Worker(
            executor=executor,
            images=self.images,
            network=self.network,
            place=Place(node, node_name, os.uname().machine, address),
            overrides=overrides,
            connected=lambda: self.link.connected,
            wait_connected=self._wait_connected,
            report=self._report,
            boundary=boundary,
        )
        self.link = Link(
            managers=self._managers,
            connect=connect,
            facts=facts,
            position=lambda: (self.assignment.epoch, self.assignment.index),
            observations=self._observations,
            images=HeldImages(images).current,
            files=self._receiver.held_files,
            host=lambda: replace(self.network.observer.view, is_ahead=self.keeps_newer),
            replicas=lambda: self._replicas.told,
            storage=storage,
            applied=lambda: limit_applied(self.network.applied),
            assign=self.assign,
            begin=welcomed,
            reach=reach,
            rng=rng,
            hear_time=hear_time,
            boundary=boundary,
        )
        self._replicas: Replicas = Replicas(node, journal, executor.volumes, self.link.poke)

    @property
    def assignment(self) -> Assignment:
        return self._receiver.current

    @property
    def keeps_newer(self) -> bool:
        return self._receiver.keeps_newer

    @property
    def is_after_boot(self) -> bool:
        """Whether the host has just booted, and no leader has spoken to it since."""
        return bool(self.assignment.items) and not self.assignment.knows_ready and is_booting()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Carry out the stored assignment, and look for a manager, until cancelled."""
        async with trio.open_nursery() as nursery:
            self.network.join(self._node, self._underlay, self.link.poke)
            self.network.mesh_servers.send = self.link.report
            self.network.nat_tunnel.dial_again = self.link.moved
            self._spread(self.assignment)
            if self._is_told.is_set() or not self._has_running_tasks():
                await nursery.start(self._work)
            else:
                nursery.start_soon(self._work_when_told)
            nursery.start_soon(self.link.run)
            nursery.start_soon(self._boundary.keep_up, self._writer.run)
            nursery.start_soon(self._boundary.keep_up, self._replicas.run)
            nursery.start_soon(self._tell_of_images)
            nursery.start_soon(
                keep_copies,
                self.images,
                lambda: self.assignment.all(Kind.IMAGE, ImageView),
                self._boundary,
            )
            task_status.started()

    async def _work(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self.worker.adopt(self.assignment)
        for task, seen in self.worker.observations.items():
            # If a session is open already, it began without them.
            self.network.mesh_servers.report(task, seen)
        self.network.open(with_tasks=True)
        await self.worker.run(task_status=task_status)

    async def _work_when_told(self) -> None:
        """Leave containers and network as they are until a manager says what is to run here.

        The journal is lost, and by an empty assignment all would end. Not for ever: names are not
        answered meanwhile, nor can any container start, and the managers replace a silent node's.
        """
        logger.warning("tasks run on until a manager tells of them seconds=%d", UNTOLD_TIMEOUT)
        with trio.move_on_after(UNTOLD_TIMEOUT):
            await self._is_told.wait()
        await self._work()

    def _has_running_tasks(self) -> bool:
        of_tasks = by_task(self._supervisor.containers.values()).values()
        return any(state.status.running for states in of_tasks for state in states)

    async def _wait_connected(self) -> None:
        await self.link.wait_connected()

    def _report(self, task: TaskId, seen: Observation) -> None:
        if (entry := self.worker.tasks.get(task)) is not None:
            data = entry.data.union(entry.directories or ())
            self._replicas.see(task, seen, self.assignment, data)
        self.network.serve(task, seen.ready)
        self.network.mesh_servers.report(task, seen)

    def _observations(self) -> Mapping[TaskId, Observation]:
        complete = self.network.mesh_servers.complete
        return {task: complete(task, seen) for task, seen in self.worker.observations.items()}

    def _managers(self) -> Iterable[ManagerView]:
        cluster = next(self.assignment.all(Kind.CLUSTER, ClusterView), None)
        known = cluster.managers if cluster is not None else ()
        return (*known, *self._other_managers())

    async def _tell_of_images(self) -> None:
        """Let the leader know at once what came or went: other nodes fetch from here by that."""
        changed = self._image_store.changed
        while True:
            since = changed.rung
            self.link.poke()
            await changed.wait_beyond(since)

    async def assign(self, piece: Assign) -> int | None:
        """Take a piece of an assignment; return its index once it is whole."""
        async with self._receiving:
            before, kept_newer = self.assignment, self.keeps_newer
            difference = self._receiver.receive(piece)
            if difference is None:
                return None
            current = self.assignment
            has_changed = bool(difference.puts or difference.removes)
            if has_changed or before.remembered or current.epoch != before.epoch:
                self._unready.keep(current)
            if current.hold and not before.hold:
                logger.warning("removals postponed reason=%s", current.hold)
            if self.keeps_newer != kept_newer:
                self.link.poke()
            if has_changed:
                # This spares the disk: no change writes nothing, and passing changes little.
                # Also if the session ends now: in the next one this would not be a change.
                with trio.CancelScope(shield=True):
                    await self._writer.store(current, difference)
            if has_changed or before.remembered:
                self._spread(current)
                self.worker.assign(current)
            else:
                self.network.renumber(current)
            self._is_told.set()
            return piece.index

    def _spread(self, assignment: Assignment) -> None:
        for take in (self.images.assign, self.network.assign, self._assigned):
            try:
                take(assignment)
            except Exception as exc:  # the next ones must still be told
                self._boundary.explain(f"assignment of {take.__qualname__}", exc)

    def find_node(self, id_: str) -> NodeView | None:
        return self.assignment.find(Kind.NODE, id_, NodeView)

    def nodes(self) -> Mapping[NodeId, NodeView]:
        """All of them, which takes time: for one there is find_node()."""
        return {node.id: node for node in self.assignment.all(Kind.NODE, NodeView)}

    def networks(self) -> Iterable[NetworkView]:
        return self.assignment.all(Kind.NETWORK, NetworkView)

    def find_network(self, id_: str) -> NetworkView | None:
        return self.assignment.find(Kind.NETWORK, id_, NetworkView)

    def describe(self, container: str) -> TaskDetails | None:
        """What the engine shows of a task's *container*; None if it is not known here."""
        task = self.worker.tasks.get(task_of(container))
        known = containers_of(task, self.find_network) if task is not None else ()
        return next((one for one in known if one.container == container), None)

    def cluster(self) -> ClusterView | None:
        return next(self.assignment.all(Kind.CLUSTER, ClusterView), None)

    @property
    def needed_images(self) -> frozenset[str]:
        return frozenset(self.assignment.needed_images)
