"""Finds the node for a service that begins to mount a volume, before its spec is stored. Pure.

A node creates an empty volume for any name that it does not have. So a single replica or a job has
to go to the node where its volumes have files, whoever made them, and those that share a volume
have to go there together. The result is stored as the service's `volume_nodes`, which the scheduler
follows (bindings.py). Where no node will do, or several would, the change is refused.

Nothing here moves a replica that already has its volumes, even if they are split.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import field, replace
from functools import cached_property

from swarmlet.cluster.state import ClusterState, by_service
from swarmlet.manager import levels
from swarmlet.manager.bindings import Bindings, found_volumes
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.decisions import at_once
from swarmlet.manager.filters import Version, read_version, why_full, why_unfit
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.taskindex import index_of
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Binding,
    Mount,
    NodeId,
    Replicated,
    Service,
    ServiceId,
    Table,
    Task,
    TaskId,
)
from swarmlet.model.localvolumes import (
    binding_directories,
    is_bound,
    local_volumes,
    tied_volumes,
    written_paths,
)
from swarmlet.model.replicatedvolumes import volume_name
from swarmlet.util.records import dataclass

#: Nodes that a message names.
NAMED_MAX = 5


@dataclass(frozen=True, slots=True)
class Survey:
    """What the nodes have just said about some volumes, and about directories by their paths."""

    #: For each node that answered, whether those that it has hold any files.
    files: Mapping[NodeId, Mapping[str, bool]] = frozendict()
    remote: Set[str] = frozenset()  # volumes that a node has as a network share or in memory
    devices: Set[str] = frozenset()  # volumes that a node has as a disk or a directory of its own

    def having(self, name: str) -> set[NodeId]:
        return {node for node, files in self.files.items() if name in files}

    def filled(self, name: str) -> set[NodeId]:
        return {node for node, files in self.files.items() if files.get(name)}

    def may_have_files(self, node: NodeId, name: str) -> bool:
        return node not in self.files or self.files[node].get(name, False)


@dataclass(frozen=True, slots=True)
class DataPlan:
    """What a service's record is to say of its data after a change. The fields are as in that."""

    volume_nodes: Mapping[str, NodeId] = frozendict()
    replaced_volumes: tuple[str, ...] = ()


def with_data(state: ClusterState, service: Service, plan: DataPlan | None) -> Service:
    """Return *service* as it is stored when a user creates or updates it."""
    if plan is None:
        return service
    return replace(
        service,
        volume_nodes=plan.volume_nodes,
        replaced_volumes=plan.replaced_volumes,
        binds_directories=levels.has(state, levels.RELEASE_1_1),
    )


@dataclass(slots=True)
class Placed:
    #: By the name of a service: its new `volume_nodes`. Those that are missing keep theirs.
    volume_nodes: dict[str, Mapping[str, NodeId]] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class _Member:
    """A service with volumes whose node is not settled yet."""

    service: Service
    volumes: Mapping[str, Mount]
    home: NodeId  # where other data holds it; "" if none does
    allowed: Set[NodeId]

    @property
    def name(self) -> str:
        return self.service.spec.name


def nodes_text(view: View, nodes: Collection[NodeId]) -> str:
    rows = view.state.nodes
    names = sorted(name_of(rows[id_]) if id_ in rows else id_ for id_ in nodes)
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return f"node{'s' * (len(names) > 1)} {', '.join(names[:NAMED_MAX])}{more}"


def is_unsettled(current: Service | None, service: Service) -> bool:
    """Whether *service*, as the next version of *current*, may need a node for its data."""
    if service.spec.mode == Replicated(0) or not _data_of(service):
        return False
    if current is None or _starts_again(current, service):
        return True
    return not _data_of(service) <= _mounted(current)


def is_being_placed(view: View, volumes: Set[str], seconds: float) -> bool:
    """Whether a service of the last *seconds* has one of *volumes*, and is about to get its node.

    Docker's client creates the services of a stack faster than the scheduler places them.
    """
    for service in view.state.services.values():
        is_due = service.spec.schedule is None and service.spec.mode != Replicated(0)
        if (
            is_due
            and view.now - service.created_at < seconds
            and volumes & tied_volumes(service).keys()
        ):
            tasks = (task for task in view.state.tasks.values() if task.service == service.id)
            if not any(task.node or task.id in view.explanations for task in tasks):
                return True
    return False


def _data_of(service: Service) -> set[str]:
    return {*tied_volumes(service), *binding_directories(service, written_paths(service.spec))}


def _mounted(service: Service) -> set[str]:
    mounts = local_volumes(service.spec, service.replicated)
    paths = (one.source for part in service.spec.task.containers for one in part.mounts)
    return {*(volume_name(mount.source, service, 1) for mount in mounts), *paths}


def _starts_again(current: Service, service: Service) -> bool:
    """Whether it was stopped, or is free to move and gets other constraints."""
    is_free = current.spec.is_job or not is_bound(current)
    old, new = (one.spec.task.placement.constraints for one in (current, service))
    return (is_free and old != new) or current.spec.mode == Replicated(0)


def place(
    view: View,
    services: Sequence[Service],
    survey: Survey,
    *,
    start_empty: Mapping[str, Set[str]] = frozendict(),
    chosen: NodeId = NodeId(""),
) -> Placed:
    """Place *services*, which are new or are the next versions of those with their ids.

    *start_empty* has, by service, the volumes whose files it may do without. *chosen* is the node
    that an earlier call has given this service together with others, which may not exist yet.
    """
    placer, placed = _Placer(view, services, survey, start_empty), Placed()
    current = view.state.services
    members = [placer.member(one) for one in services if is_unsettled(current.get(one.id), one)]
    for group in _groups(members):
        placer.place(group, chosen, placed)
    return placed


def _groups(members: Iterable[_Member]) -> list[list[_Member]]:
    groups: list[list[_Member]] = []
    for member in members:
        linked = [g for g in groups if any(one.volumes.keys() & member.volumes for one in g)]
        groups = [group for group in groups if group not in linked]
        groups.append([*(one for group in linked for one in group), member])
    return groups


class _Placer:
    def __init__(
        self,
        view: View,
        services: Sequence[Service],
        survey: Survey,
        start_empty: Mapping[str, Set[str]],
    ) -> None:
        self._view = view
        self._survey = survey
        self._start_empty = start_empty
        self._services = {**view.state.services, **{one.id: one for one in services}}
        self._bindings = Bindings(view)
        self._chosen = Counter[NodeId]()  # tasks that this call has sent to each node

    @cached_property
    def _wanted(self) -> Mapping[ServiceId, list[Task]]:
        return by_service(filter(is_wanted, self._view.state.tasks.values()))

    def _binding(self, service: Service) -> Binding | None:
        tasks = self._wanted.get(service.id, [])
        slot = min((task.slot for task in tasks), default=1)
        return self._bindings.find(service, slot, [task for task in tasks if task.slot == slot])

    def member(self, service: Service) -> _Member:
        survey, nodes = self._survey, self._view.state.nodes
        current = self._view.state.services.get(service.id)
        volumes = {
            name: mount
            for name, mount in tied_volumes(service).items()
            if name not in survey.remote and "device" not in mount.driver_options
            if name not in survey.devices or len(survey.having(name)) == 1
        }
        binding, home, settled = self._binding(current or service), NodeId(""), set[str]()
        if binding is None:
            pass
        elif current is None or current.spec.mode == Replicated(0):
            # Its volumes may have been removed since it ran, and restored on another node.
            names = {*binding.volumes, *binding.directories, *volumes}
            if current is None:  # the volumes that it names may have newer files elsewhere
                unnamed = (name for name in binding.volumes if name.startswith(f"{binding.id}-"))
                names = {*unnamed, *binding_directories(service, binding.directories)}
            kept = {name for name in names if survey.may_have_files(binding.node, name)}
            home, settled = (binding.node, kept) if kept else (home, settled)
        elif is_bound(current) and not _starts_again(current, service):
            home, settled = binding.node, _mounted(current)
        placement = service.spec.task.placement
        able = {id_ for id_, node in nodes.items() if not node.witness}
        allowed = {id_ for id_ in able if not first_unmet(placement, nodes[id_])} or able
        unsettled = {name: mount for name, mount in volumes.items() if name not in settled}
        return _Member(service, unsettled, home, {home} if home else allowed)

    def place(self, group: Sequence[_Member], chosen: NodeId, placed: Placed) -> None:
        volumes = sorted({name for member in group for name in member.volumes})
        places = {name: found for name in volumes if (found := self._place_of(name, group))}
        allowed = set(self._view.state.nodes).union(*(one.allowed for one in group))
        for nodes in (*(one.allowed for one in group), *(nodes for nodes, _ in places.values())):
            allowed &= nodes
        if not allowed:
            self._keep_apart(group, places, placed)
            return
        if chosen in allowed:
            allowed = {chosen}
        with_files = self._with_files_in_directories(group) & allowed
        allowed = with_files or allowed
        if places and len(allowed) > 1:
            placed.faults.append(self._choice_text(group, places, allowed))
            return
        node = NodeId("")
        is_shared = len(group) > 1 or any(self._others(name, group) for name in volumes)
        if len(allowed) == 1 and (places or with_files or chosen or is_shared):
            (node,) = allowed
        elif len(group) > 1:
            node = self._choose(group, allowed)
        for member in (one for one in group if not one.home):
            names = [*member.volumes, *self._directories(member)] if node else []
            placed.volume_nodes[member.name] = frozendict.fromkeys(names, node)
        unknown = [name for name in volumes if name not in places]
        away = {id_ for id_ in allowed if id_ not in self._survey.files}
        if unknown and away and not any(one.home for one in group):
            placed.warnings.append(
                f"{nodes_text(self._view, away)} did not say whether volume {unknown[0]} has "
                f"files there, so service {group[0].name} may start with an empty one"
            )

    def _others(self, volume: str, group: Sequence[_Member]) -> list[Service]:
        """The services outside *group* that mount *volume* now, and are to go on with it."""
        ids = {member.service.id for member in group if volume in member.volumes}
        return [one for one in self._users.get(volume, ()) if one.id not in ids]

    @cached_property
    def _users(self) -> dict[str, list[Service]]:
        found: dict[str, list[Service]] = {}
        for id_, service in self._view.state.services.items():
            for name in tied_volumes(service).keys() & tied_volumes(self._services[id_]):
                found.setdefault(name, []).append(service)
        return found

    def _place_of(self, volume: str, group: Sequence[_Member]) -> tuple[set[NodeId], str] | None:
        """Return the nodes on which *volume* means what users take it for, and the reason."""
        view, others = self._view, self._others(volume, group)
        members = [one for one in group if volume in one.volumes]
        writers = {
            service.spec.name: binding.node
            for service in others
            if not (service.spec.is_job or tied_volumes(service)[volume].read_only)
            if is_bound(service) and (binding := self._binding(service))
        }
        if writers:
            nodes = set(writers.values())
            return (
                nodes,
                f"service {min(writers)} uses volume {volume} on {nodes_text(view, nodes)}",
            )
        is_written = not all(one.volumes[volume].read_only for one in members)
        if all(volume in self._start_empty.get(one.name, ()) for one in members):
            return None
        nodes = self._with_files(volume)
        # Files that are only read may be on every node, so that their readers can move.
        is_everywhere = len(nodes) > 1 and all(one.allowed <= nodes for one in members)
        if nodes and (is_written or not is_everywhere):
            return nodes, f"volume {volume} has files on {nodes_text(view, nodes)}"
        for service in others if is_written else ():
            nodes = {task.node for task in self._wanted.get(service.id, ()) if task.node}
            if nodes := nodes or set(found_volumes(view, service).values()):
                name = service.spec.name
                return nodes, f"service {name} uses volume {volume} on {nodes_text(view, nodes)}"
        return None

    def _with_files(self, volume: str) -> set[NodeId]:
        """Of a node that does not answer, only the volumes of earlier replicas are known."""
        state, survey = self._view.state, self._survey
        rows = [row for row in state.bindings.values() if volume in row.volumes]
        stale = {node for row in rows for node in (*row.abandoned, *row.cancelled)}
        bound = {row.node for row in rows} & state.nodes.keys()
        return (survey.filled(volume) - (stale - bound)) | (bound - survey.files.keys())

    def _directories(self, member: _Member) -> list[str]:
        paths = binding_directories(member.service, written_paths(member.service.spec))
        return [path for path in paths if self._survey.filled(path)]

    def _with_files_in_directories(self, group: Iterable[_Member]) -> set[NodeId]:
        """The one node that has files in their directories. It is usual that all nodes have."""
        paths = (path for member in group for path in self._directories(member))
        nodes = set[NodeId]().union(*map(self._survey.filled, paths))
        return nodes if len(nodes) == 1 else set()

    def _choose(self, group: Sequence[_Member], allowed: Set[NodeId]) -> NodeId:
        """The node for a group without files; "" if the scheduler can be left to choose.

        It can if the second of two services fits wherever the first does. In other groups it would
        place the early ones without knowing of the later ones.
        """
        view, versions = self._view, [self._version_of(member.service) for member in group]
        if all(mount.read_only for member in group for mount in member.volumes.values()):
            return NodeId("")
        loads = at_once(at_once(index_of(view)).loads(view))
        misfits = Counter[NodeId]()
        for id_, load in loads.items():
            for version in versions:
                is_unfit = why_unfit(view, load.node, version.needs) or why_full(load, version)
                misfits[id_] += bool(is_unfit)
                load.take(version)
        if len(group) == 2 and set(misfits.values()) <= {0, 2}:
            return NodeId("")
        node = min(
            allowed, key=lambda id_: (misfits[id_], loads[id_].tasks + self._chosen[id_], id_)
        )
        self._chosen[node] += len(group)
        return node

    def _version_of(self, service: Service) -> Version:
        state, service = self._view.state, replace(service, ports=service.spec.endpoint.ports)
        alone = ClusterState(state.index, {**state.tables, Table.SERVICE: {service.id: service}})
        task = Task(id=TaskId(""), service=service.id, spec_version=service.spec_version, slot=1)
        version = read_version(alone, task)
        assert version is not None
        return version

    def _keep_apart(
        self, group: Sequence[_Member], places: Mapping[str, tuple[object, str]], placed: Placed
    ) -> None:
        """No node suits all. That is accepted only if each has its own files on one node."""
        own = {
            member.name: set(member.allowed).intersection(*map(self._with_files, member.volumes))
            for member in group
        }
        if any(len(nodes) != 1 for nodes in own.values()):
            placed.faults.append(self._conflict_text(group, [why for _, why in places.values()]))
            return
        for member in group:
            (node,) = own[member.name]
            placed.volume_nodes[member.name] = frozendict.fromkeys(member.volumes, node)
            placed.warnings.append(
                f"service {member.name} gets the {', '.join(member.volumes)} of "
                f"{nodes_text(self._view, [node])}, although other services use that name elsewhere"
            )

    def _choice_text(
        self, group: Sequence[_Member], places: Mapping[str, tuple[object, str]], nodes: Set[NodeId]
    ) -> str:
        volume, (_, reason) = min(places.items())
        example = min(name_of(self._view.state.nodes[id_]) for id_ in nodes)
        return (
            f"{reason}; choose the node for {_services_text(group)} with a constraint such as "
            f"node.hostname=={example}, or remove the other copies with `swarmlet volume rm "
            f"--node NODE {volume}`"
        )

    def _conflict_text(self, group: Sequence[_Member], reasons: Sequence[str]) -> str:
        view, limits = self._view, []
        able = {id_ for id_, node in view.state.nodes.items() if not node.witness}
        for member in group:
            if member.home:
                limits.append(f"{member.name} has other data on {nodes_text(view, [member.home])}")
            elif member.allowed != able:
                limits.append(f"{member.name} may run only on {nodes_text(view, member.allowed)}")
        volumes = ", ".join(sorted({name for member in group for name in member.volumes}))
        advice = "change the constraints, or use another name for each node's volume"
        if reasons:
            advice = f"bring the data to one node with `swarmlet volume move VOLUME NODE`, {advice}"
        return (
            f"{_services_text(group)} would get an empty or separate copy of {volumes}: "
            f"{', and '.join([*reasons, *limits])}; {advice}"
        )


def _services_text(group: Sequence[_Member]) -> str:
    return f"service{'s' * (len(group) > 1)} {', '.join(sorted(one.name for one in group))}"


def split_volumes(view: View) -> Iterator[tuple[str, dict[ServiceId, NodeId]]]:
    """Yield each plain volume that single replicas or jobs use on different nodes, with those."""
    state, users = view.state, dict[str, list[Service]]()
    for service in state.services.values():
        for name in tied_volumes(service):
            users.setdefault(name, []).append(service)
    users = {name: services for name, services in users.items() if len(services) > 1}
    tasks = by_service(task for task in state.tasks.values() if task.node) if users else {}
    for name, services in sorted(users.items()):
        rows = (row for row in state.bindings.values() if row.node and name in row.volumes)
        bound = {row.service_id: row.node for row in rows}
        nodes = {
            one.id: bound[one.id] for one in services if one.id in bound and not one.spec.is_job
        }
        writers = [state.nodes[id_] for id_ in nodes.values() if id_ in state.nodes]
        for service in (one for one in services if writers and one.id not in nodes):
            own = tasks.get(service.id, [])
            if not service.spec.is_job:
                own = [task for task in own if is_wanted(task) and view.is_up(task.node)]
            elif not all(first_unmet(service.spec.task.placement, node) for node in writers):
                continue  # its next run follows the writer
            if own:
                nodes[service.id] = max(own, key=lambda task: task.created_at).node
        if len(set(nodes.values())) > 1:
            yield name, nodes
