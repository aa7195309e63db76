"""Bindings keep a replica on the node that has its volumes, as Kubernetes does for local volumes.

Pure. A replica that starts on another node finds an empty volume and looks healthy, which is worse
than a replica that waits. So the scheduler puts each new task of a bound replica on the same node,
or on none, until the user abandons the data.

Nodes report the replicas whose volumes they have (agent/bindings.py), and `record` copies that into
the replicated state. There it outlives the replica's tasks, its service, the leader and the node's
membership. Before a node has reported, the replica's last task tells the node, and before there is
a task, the service's `volume_nodes` (volumeplacement.py).

A directory of the host that a single replica writes to binds it as a volume does.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import cached_property

from swarmlet.cluster.state import Draft, by_service
from swarmlet.manager import levels, volumemoves
from swarmlet.manager.constraints import first_unmet, may_keep
from swarmlet.manager.decisions import Attempt, Decisions, Forget, Steps, Store, paced
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.filters import why_away
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.stickynodes import last_with_data, recency_of
from swarmlet.manager.taskindex import TaskIndex, index_of
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Binding,
    Desired,
    Mount,
    NodeId,
    OfflinePolicy,
    Replicated,
    Service,
    ServiceId,
    Task,
    binding_id,
)
from swarmlet.model.localvolumes import (
    REPLICAS_MAX,
    Replica,
    binding_directories,
    data_volumes,
    has_slots,
    is_bound,
    is_claim,
    keeps_anonymous_volumes,
    local_volumes,
    tied_volumes,
    volume_marks,
    written_directories,
    written_paths,
)

#: How the scheduler's explanation begins for a replica whose node cannot run it.
WAITS = "waits for volume"


# Where a replica's data is.


class Bindings:
    """Answers where replicas have their data, for one view."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._state = view.state
        #: The nodes of tasks that were placed since the view was taken, by service.
        self._placed: defaultdict[ServiceId, set[NodeId]] = defaultdict(set)

    def find(self, service: Service, slot: int, tasks: Collection[Task]) -> Binding | None:
        """Return the node that a replica must run on; None if it may start anywhere.

        *tasks* are those of its slot. The result need not be a stored binding.
        """
        if not has_slots(service) or service.spec.offline is OfflinePolicy.MOVE:
            return None
        stored = self._stored(service, slot)
        own: Binding | None
        if found := found_volumes(self._view, service):
            paths = tuple(name for name in found if name.startswith("/"))
            volumes = tuple(name for name in found if name not in paths)
            own = new_binding(self._view, service, slot, min(found.values()), volumes, paths)
        elif stored is None:
            own = self._inferred(service, slot, tasks)
        elif stored.node:
            own = stored
        else:
            own = self._on_node_of(service, slot, filter(is_wanted, tasks))
        if own is not None and not service.spec.is_job and is_bound(service):
            return own
        # A job or a reader works on the data of a service, so it goes wherever that is now.
        return self._shared(service, slot, stored.abandoned if stored else (), own) or own

    def stale_copies(self, service: Service, slot: int) -> dict[NodeId, tuple[str, ...]]:
        """Return the nodes where a replica would mount abandoned volumes, with their names."""
        if not self._with_abandoned or service.spec.offline is OfflinePolicy.MOVE:
            return {}
        own, mounted = (
            self._stored(service, slot),
            _fixed_names(local_volumes(service.spec, service.replicated)),
        )
        found = {}
        for row in self._with_abandoned:
            names = set(row.volumes) if row is own else mounted.intersection(row.volumes)
            for node in (*row.abandoned, *row.cancelled):
                if stale := names - self._in_use_on[node]:
                    found[node] = tuple(sorted(stale))
        return found

    def why_held(self, binding: Binding) -> str:
        """Say why no task may start on the volumes of *binding* now; "" if one may."""
        for row in self._moving:
            if row.node == binding.node and not set(row.volumes).isdisjoint(binding.volumes):
                return f"being moved; {volumemoves.advice(self._state, row)}"
        return ""

    def note_placed(self, service: ServiceId, node: NodeId) -> None:
        """Have later tasks of the same pass follow this one to the volumes that they share."""
        self._placed[service].add(node)

    def _stored(self, service: Service, slot: int) -> Binding | None:
        row = self._state.bindings.get(binding_id(service.spec.name, slot))
        return row if row is not None and _is_about(row, service) else None

    def _inferred(self, service: Service, slot: int, tasks: Collection[Task]) -> Binding | None:
        """The binding of a replica whose node has not reported, or did before the upgrade."""
        if is_bound(service) and (last := last_with_data(service, tasks)):
            return self._on_node_of(service, slot, [last])
        reported = self._reported.get((service.spec.name, slot), ())
        copies = [(node, replica) for node, replica in reported if _is_about(replica, service)]
        if not copies:
            return None
        cluster = self._state.cluster
        node, replica = max(copies, key=lambda copy: (recency_of(cluster, copy[1]), copy[0]))
        return new_binding(self._view, service, slot, node, replica.volumes, replica.directories)

    def _on_node_of(self, service: Service, slot: int, tasks: Iterable[Task]) -> Binding | None:
        node = next((task.node for task in tasks if task.node), None)
        return new_binding(self._view, service, slot, node) if node and is_bound(service) else None

    def _shared(
        self, service: Service, slot: int, abandoned: Collection[NodeId], own: Binding | None
    ) -> Binding | None:
        """Follow other replicas to a named volume that they already use.

        A claim is one volume wherever it is mounted. Any other volume exists once on each node, so
        only a single replica or a job follows it, and only if it is in use on exactly one node.
        """
        spec, nodes = service.spec, self._state.nodes
        is_single = spec.is_job or spec.mode == Replicated(1)
        for mount in sorted(local_volumes(spec, service.replicated), key=is_claim, reverse=True):
            if not _fixed_names([mount]) or not (is_single or is_claim(mount)):
                continue
            active, others = self._holders(mount.source, service, with_own=is_claim(mount))
            holders = active.difference(abandoned)
            if not holders and own is None:
                holders = others.difference(abandoned)
            if not holders and own is None and not mount.read_only and is_bound(service):
                holders = self._nodes_of_readers(mount.source).difference(abandoned)
            if not holders:
                continue
            node = nodes.get(min(holders))
            is_allowed = node is None or not first_unmet(spec.task.placement, node)
            if is_claim(mount) or (len(holders) == 1 and is_allowed):
                return new_binding(self._view, service, slot, min(holders), (mount.source,))
        return None

    def _holders(
        self, volume: str, asking: Service, *, with_own: bool
    ) -> tuple[set[NodeId], set[NodeId]]:
        """The nodes where services use *volume*, and those of jobs and removed services."""
        active: set[NodeId] = set()
        others: set[NodeId] = set()
        for row in self._by_volume.get(volume, ()):
            user = self._state.services.get(row.service_id)
            if with_own or row.service != asking.spec.name:
                (active if user and not user.spec.is_job else others).add(row.node)
        for user in self._users.get(volume, ()):
            if with_own or user.id != asking.id:
                placed = (task.node for task in self._wanted.get(user.id, ()))
                (others if user.spec.is_job else active).update(placed, self._placed[user.id])
        for user, node in self._found.get(volume, ()):
            if user.id != asking.id:
                (active if is_bound(user) and not user.spec.is_job else others).add(node)
        return active, others

    def _nodes_of_readers(self, volume: str) -> set[NodeId]:
        """Where single replicas run that have started before any writer of *volume*."""
        nodes = set()
        for user in self._readers.get(volume, ()):
            nodes |= {task.node for task in self._wanted.get(user.id, ())} | self._placed[user.id]
        return set(filter(self._view.is_up, nodes))

    @cached_property
    def _readers(self) -> dict[str, list[Service]]:
        found: dict[str, list[Service]] = {}
        for service in self._state.services.values():
            for name, mount in tied_volumes(service).items():
                if mount.read_only and not service.spec.is_job:
                    found.setdefault(name, []).append(service)
        return found

    @cached_property
    def _found(self) -> dict[str, list[tuple[Service, NodeId]]]:
        found: dict[str, list[tuple[Service, NodeId]]] = {}
        for service in self._state.services.values():
            for name, node in found_volumes(self._view, service).items():
                found.setdefault(name, []).append((service, node))
        return found

    @cached_property
    def _reported(self) -> dict[tuple[str, int], list[tuple[NodeId, Replica]]]:
        return _by_replica(self._view)

    @cached_property
    def _by_volume(self) -> dict[str, list[Binding]]:
        """One binding for each service and node: a thousand replicas may name one volume."""
        found: dict[str, dict[tuple[str, NodeId], Binding]] = {}
        for row in self._state.bindings.values():
            for name in row.volumes if row.node else ():
                found.setdefault(name, {})[row.service, row.node] = row
        return {name: list(rows.values()) for name, rows in found.items()}

    @cached_property
    def _users(self) -> dict[str, list[Service]]:
        found: dict[str, list[Service]] = {}
        for service in filter(is_bound, self._state.services.values()):
            for name in _fixed_names(data_volumes(service.spec, service.replicated)):
                found.setdefault(name, []).append(service)
        return found

    @cached_property
    def _wanted(self) -> dict[ServiceId, list[Task]]:
        """One wanted task for each service and node."""
        tasks = (task for task in self._state.tasks.values() if task.node and is_wanted(task))
        return by_service({(task.service, task.node): task for task in tasks}.values())

    @cached_property
    def _moving(self) -> list[Binding]:
        return [row for row in self._state.bindings.values() if row.move_id]

    @cached_property
    def _with_abandoned(self) -> list[Binding]:
        return [row for row in self._state.bindings.values() if row.abandoned or row.cancelled]

    @cached_property
    def _in_use_on(self) -> defaultdict[NodeId, set[str]]:
        """Replicas on one node may share a directory. It is not stale while one is bound to it."""
        found: defaultdict[NodeId, set[str]] = defaultdict(set)
        for row in self._state.bindings.values():
            if row.service_id in self._state.services:
                found[row.node].update(row.volumes)
        return found


def found_volumes(view: View, service: Service) -> dict[str, NodeId]:
    """Return those `volume_nodes` of *service* that still count."""
    if not service.volume_nodes:
        return {}
    mounted = {*tied_volumes(service), *binding_directories(service, written_paths(service.spec))}
    pairs = service.volume_nodes.items()
    return {name: node for name, node in pairs if name in mounted and node in view.state.nodes}


def _is_about(record: Binding | Replica, service: Service) -> bool:
    """Whether *record* is of volumes that *service* uses. Its name may have been another's."""
    if record.has_anonymous and keeps_anonymous_volumes(service.spec):
        return True
    if binding_directories(service, record.directories):
        return True
    if not is_bound(service):
        return False
    is_same = record.service_id == service.id
    return is_same or not set(record.marks).isdisjoint(volume_marks(service.spec.task))


def _fixed_names(mounts: Iterable[Mount]) -> set[str]:
    """The names of volumes that are the same for every task."""
    return {mount.source for mount in mounts if mount.source and "{{" not in mount.source}


def _by_replica(view: View) -> dict[tuple[str, int], list[tuple[NodeId, Replica]]]:
    """The copies that nodes have reported, by the service's name and the slot."""
    found: dict[tuple[str, int], list[tuple[NodeId, Replica]]] = {}
    replicated = {one.name for one in view.state.volumes.values() if not one.removed}
    services = {service.spec.name: service for service in view.state.services.values()}
    for node, replicas in view.replicas.items():
        for replica in replicas if node in view.state.nodes else ():
            if replicated and not replicated.isdisjoint(replica.volumes or ()):  # it was converted
                plain = (name for name in replica.volumes or () if name not in replicated)
                replica = replace(replica, volumes=tuple(plain))
            if replica.directories and (service := services.get(replica.service)):
                binding = binding_directories(service, replica.directories)
                replica = replace(replica, directories=binding)
            if replica.slot and (replica.volumes != () or replica.directories):
                found.setdefault(replica.key, []).append((node, replica))
    return found


def new_binding(
    view: View,
    service: Service,
    slot: int,
    node: NodeId,
    volumes: tuple[str, ...] | None = None,
    directories: tuple[str, ...] = (),
) -> Binding:
    """Without *volumes* from the node, they are named as in the spec."""
    if volumes is None:
        directories = binding_directories(service, service.directories)
    row = view.state.nodes.get(node)
    known = (one.hostname for one in view.state.bindings.values() if one.node == node)
    in_spec = (
        mount.source or mount.target for mount in data_volumes(service.spec, service.replicated)
    )
    return Binding(
        id=binding_id(service.spec.name, slot),
        service=service.spec.name,
        slot=slot,
        service_id=service.id,
        node=node,
        hostname=name_of(row) if row is not None else next(known, node),
        volumes=tuple(dict.fromkeys(in_spec)) if volumes is None else volumes,
        directories=directories,
        marks=volume_marks(service.spec.task),
        created_at=view.now,
        updated_at=view.now,
    )


# What users are told.


def waiting_text(binding: Binding, reason: str) -> str:
    """Explain why a replica waits. Without a *reason* its node was removed."""
    names = *binding.volumes, *binding.directories
    volumes = f"{'s' * (len(names) > 1)} {', '.join(names)}"
    if reason:
        return f"{WAITS}{volumes} on node {binding.hostname} ({reason})"
    return (
        f"{WAITS}{volumes} on node {binding.hostname}, which was removed; `swarmlet service update "
        f"--abandon-data {binding.id}` starts it without that data"
    )


def stale_text(view: View, copies: dict[NodeId, tuple[str, ...]]) -> str:
    """Explain why nodes with abandoned *copies* were passed over."""
    nodes = view.state.nodes
    rows = view.state.bindings.values()

    def text(node: NodeId, names: tuple[str, ...]) -> str:
        name = name_of(nodes[node])
        if any(node in row.cancelled and names[0] in row.volumes for row in rows):
            command = f"swarmlet volume move --cancel {names[0]} {name}"
            return f"; node {name} may have the copy of a cancelled move: `{command}` removes it"
        command = f"swarmlet volume rm {' '.join(names)}"
        return f"; node {name} has an abandoned copy: run `{command}` there to use that node again"

    return "".join(text(node, names) for node, names in sorted(copies.items()) if node in nodes)


def bound_replicas(
    view: View, bindings: Bindings, service: Service, tasks: Iterable[Task]
) -> Iterator[tuple[Binding, str]]:
    """Yield each bound replica of *service*, with the reason why it waits; "" if it does not."""
    slots: dict[int, list[Task]] = {}
    for task in tasks if has_slots(service) else ():
        if task.desired < Desired.REMOVE:
            slots.setdefault(task.slot, []).append(task)
    bound = is_bound(service)
    for slot, own in sorted(slots.items()):
        wanted = list(filter(is_wanted, own))
        explanations = (view.explanations.get(task.id, "") for task in wanted if not task.node)
        waits = next((text for text in explanations if text.startswith(WAITS)), "")
        if (waits or bound) and (binding := bindings.find(service, slot, own)):
            if wanted and binding.node in view.state.nodes and not view.is_up(binding.node):
                waits = waiting_text(binding, "down")
            yield binding, waits


def placement_warnings(view: View, service: Service) -> Iterator[str]:
    """Warn of the replicas whose nodes do not meet the constraints of *service*."""
    tasks = (task for task in view.state.tasks.values() if task.service == service.id)
    for binding, _ in bound_replicas(view, Bindings(view), service, tasks):
        node = view.state.nodes.get(binding.node)
        if node is not None and (unmet := first_unmet(service.spec.task.placement, node)):
            yield (
                f"{binding.id} stops and {waiting_text(binding, f'constraint {unmet}')}; `swarmlet "
                f"service update --abandon-data {binding.id}` starts it elsewhere without that data"
            )


# Giving data up.


def abandon(view: View, draft: Draft, service: Service, slot: int | None) -> list[Binding]:
    """Free the replicas of *service* that wait for their nodes, and return their old bindings.

    A single *slot* is also freed if its task keeps failing on its node. Raises BadRequest.
    """
    state, name = view.state, service.spec.name
    tasks = [task for task in state.tasks.values() if task.service == service.id]
    copies, freed = _by_replica(view), []
    for binding, waits in bound_replicas(view, Bindings(view), service, tasks):
        node = state.nodes.get(binding.node)
        must_leave = node is None or not may_keep(service.spec.task, node)
        if slot != binding.slot and not (slot is None and (waits or must_leave)):
            continue
        wanted = [task for task in tasks if task.slot == binding.slot and is_wanted(task)]
        if node and not (must_leave or why_away(view, node)) and any(map(view.is_ready, wanted)):
            raise BadRequest(
                f"{binding.id} runs with its data on node {binding.hostname}; to move it without "
                "that data, first drain the node or change the service's constraints"
            )
        # Every copy that exists now is stale from here on, also one that 0.2.0 left.
        stale = {at for at, one in copies.get((name, binding.slot), ()) if _is_about(one, service)}
        stored = state.bindings.get(binding.id)
        abandoned = tuple(sorted(stale.union([binding.node], stored.abandoned if stored else ())))
        free = replace(binding, service_id=service.id, node=NodeId(""), hostname="")
        free = volumemoves.given_up(free)
        free = replace(free, move_id="", moving_to=NodeId(""), is_unreported=False)
        draft.put(replace(free, abandoned=abandoned, updated_at=view.now))
        for task in wanted:  # also one without a node: its successor has the current version
            draft.put(replace(task, desired=Desired.SHUTDOWN, updated_at=view.now))
        freed.append(binding)
    if freed and service.volume_nodes:
        draft.put(replace(service, volume_nodes=frozendict()))
    if not freed and slot is not None:
        raise BadRequest(f"{name}.{slot} is not bound to a node; see `swarmlet service ps {name}`")
    if not freed:
        raise BadRequest(
            f"no replica of {name} waits for its data, so nothing was abandoned; to move one that "
            f"keeps failing, name it, as in {name}.1"
        )
    return freed


def abandon_notices(view: View, freed: Collection[Binding]) -> Iterator[str]:
    """Say what was abandoned, and which other replicas still wait for the same volumes."""
    ids = {binding.id for binding in freed}
    for binding in freed:
        volumes = ", ".join((*binding.volumes, *binding.directories))
        yield f"{binding.id} starts elsewhere without {volumes}, left on node {binding.hostname}"
        for row in view.state.bindings.values():
            is_other = row.id not in ids and row.service_id in view.state.services
            if is_other and row.node == binding.node and set(row.volumes) & set(binding.volumes):
                ids.add(row.id)
                yield f"{row.id} shares that data and stays bound to node {row.hostname}"


# Keeping the stored bindings up to date.


def record(view: View, attempt: Attempt, task_index: TaskIndex | None = None) -> Steps[Decisions]:
    """Store what nodes report of their volumes, and forget bindings whose volumes are gone."""
    decisions, state = Decisions(), view.state
    if not levels.has(state, levels.RELEASE_1_0):
        return decisions
    decisions.extend(_judge_services(view))
    copies = _by_replica(view)
    keys = copies.keys() | {(row.service, row.slot) for row in state.bindings.values()}
    if not keys:
        return decisions
    task_index = yield from index_of(view, task_index)
    services = {service.spec.name: service for service in state.services.values()}
    for (name, slot), pause in paced(sorted(keys)):
        yield from pause
        stored, service = state.bindings.get(binding_id(name, slot)), services.get(name)
        tasks = task_index.tasks_of(service.id).slots.get(slot, {}).values() if service else ()
        reported = copies.get((name, slot), [])
        row = stored and _after_reports(view, stored, dict(reported), tasks)
        if service is not None and _is_free(view, service, row):
            row = None
        elif service is not None and not (row and row.node and row.move_id):
            row = _with_new_copy(view, service, row, reported, tasks) or row
        if row is None and stored is not None:
            decisions.append(Forget(stored))
        elif row is not None and row != stored:
            decisions.append(Store(replace(row, updated_at=view.now)))
    return decisions


def _is_free(view: View, service: Service, row: Binding | None) -> bool:
    """Whether the replica may move, or its node has found all but its replicated volumes empty."""
    if service.spec.offline is OfflinePolicy.MOVE:
        return True
    if row is None or not service.replicated or row.move_id or row.abandoned or row.cancelled:
        return False
    own = (one for one in view.replicas.get(row.node, ()) if one.key == (row.service, row.slot))
    return row.has_anonymous and any(one.volumes == () for one in own)


def _with_new_copy(
    view: View,
    service: Service,
    row: Binding | None,
    reported: Iterable[tuple[NodeId, Replica]],
    tasks: Collection[Task],
) -> Binding | None:
    """Return the binding to the node that runs the replica now, if it differs from *row*."""
    for node, replica in reported:
        known = (row.node, row.service_id, row.directories) if row is not None else None
        is_same = known == (node, replica.service_id, replica.directories)
        if row and is_same and replica.volumes in (None, row.volumes):
            continue
        task = view.state.tasks.get(replica.task)
        if task is None or task.node != node or task.service != service.id:
            continue
        if row is None:
            last = last_with_data(service, tasks)
            is_current = last is not None and last.node == node
        else:
            is_current = is_wanted(task) or task.created_at > row.updated_at
        # An older node reports read-only and remote volumes, too.
        if is_current and (replica.volumes or is_bound(service)):
            return replace(
                new_binding(
                    view, service, replica.slot, node, replica.volumes, replica.directories
                ),
                marks=replica.marks,
                has_anonymous=replica.has_anonymous,
                abandoned=tuple(other for other in row.abandoned if other != node) if row else (),
                cancelled=row.cancelled if row else frozendict(),
            )
    return None


def _after_reports(
    view: View, row: Binding, copies: dict[NodeId, Replica], tasks: Collection[Task]
) -> Binding | None:
    """Return *row* without the nodes whose volumes were removed; None if that leaves nothing."""
    nodes = view.state.nodes
    if row.is_unreported and (copy := copies.get(row.node)):
        # A report of an earlier stay on that node does not count: it is about to be withdrawn.
        is_running = any(task.id == copy.task and is_wanted(task) for task in tasks)
        row = replace(row, is_unreported=not is_running)
    if row.node in copies and not row.abandoned:
        return row
    # A node that has left and joined again has another id, and still its volumes.
    renamed = {one.node: node for node, one in copies.items() if one.node and one.node not in nodes}

    def holder(id_: NodeId) -> NodeId:
        node = renamed.get(id_, id_)
        is_gone = node not in copies and _has_reported_all(view, node)
        is_used = any(task.node == node and task.outcome is None for task in tasks)
        return NodeId("") if is_gone and not is_used else node

    node = row.node if row.is_unreported else holder(row.node)
    abandoned = tuple(filter(None, map(holder, row.abandoned)))
    if not (node or abandoned or row.cancelled.keys() & nodes.keys()):
        return None
    hostname = name_of(nodes[node]) if node in nodes else node and row.hostname
    return replace(row, node=node, hostname=hostname, abandoned=abandoned)


def _has_reported_all(view: View, id_: NodeId) -> bool:
    """A node acknowledges an assignment only after it has sent its whole list of replicas."""
    node, reported = view.state.nodes.get(id_), view.replicas.get(id_)
    if node is None or reported is None or levels.is_outdated(node):
        return False
    return id_ in view.acknowledged and len(reported) < REPLICAS_MAX


def _judge_services(view: View) -> Iterator[Store]:
    """Correct what the records of services say of their data, where their specs cannot tell."""
    state = view.state
    replicas = [one for reported in view.replicas.values() for one in reported]
    records: list[Binding | Replica] = [*state.bindings.values(), *replicas]
    anonymous = {one.service_id for one in records if one.has_anonymous}
    local = {one.service_id for one in records if one.volumes}
    remote = {
        task.service
        for replica in replicas
        if replica.volumes == () and (task := state.tasks.get(replica.task)) and is_wanted(task)
        if (service := state.services.get(task.service)) and service.id not in local
        if task.spec_version == service.spec_version
        and data_volumes(service.spec, service.replicated)
    }
    directories: defaultdict[str, set[str]] = defaultdict(set)
    for one in records:
        directories[one.service].update(one.directories)
    for service in state.services.values():
        verdict = service.has_local_volumes
        if service.id in anonymous:
            verdict = True
        elif service.id in remote:
            verdict = False
        elif (verdict and not view.awaits_hosts()) or (verdict is False and service.id in local):
            verdict = None
        known, found = service.directories, service.volume_nodes
        written = written_directories(service, sorted(directories.get(service.spec.name, ())))
        if written != known and levels.has(state, levels.RELEASE_1_1):
            known = known if known and view.awaits_hosts() else written
        if found and _is_superseded(view, service):
            found = frozendict()
        before = service.has_local_volumes, service.directories, service.volume_nodes
        if (verdict, known, found) != before:
            yield Store(
                replace(service, has_local_volumes=verdict, directories=known, volume_nodes=found)
            )


def _is_superseded(view: View, service: Service) -> bool:
    """Whether stored bindings now say what `volume_nodes` says. Those follow a moved volume."""
    state, found = view.state, found_volumes(view, service)
    rows = [row for row in state.bindings.values() if row.node in found.values()]
    if is_bound(service):
        return not found or any(row.service_id == service.id for row in rows)
    held = {name for row in rows if row.service_id in state.services for name in row.volumes}
    return held.issuperset(found)
