"""Checks that services keep their data through a change, before any of their tasks is stopped.

This asks the nodes which volumes have files. The rules are in manager/volumeplacement.py and in
volumechanges.py. Creating a service, updating one and the dry run of a deployment all come here.
Their query may have

    startEmpty=A,B      the service may start without the files of these volumes
    volumeNode=ID       the node that the dry run has chosen for the service's group
    checkData=false     nothing is refused: there was a dry run, or the spec has run before
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import field, replace

import trio

from swarmlet.api.cluster import volumechanges
from swarmlet.api.cluster.mountchecks import ask_nodes, declared_volumes
from swarmlet.api.cluster.volumechanges import Replacement
from swarmlet.api.convert.service import read_service_spec
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, json_response
from swarmlet.manager import levels, volumeplacement, volumerequests
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.replication import Mounts
from swarmlet.manager.view import View
from swarmlet.manager.volumeplacement import DataPlan, Survey
from swarmlet.model import NAMESPACE, NodeId, Service, ServiceId, ServiceSpec, binding_id
from swarmlet.model.localvolumes import (
    START_EMPTY,
    binding_directories,
    has_replicated_volumes,
    is_of_one_node,
    listed_in,
    tied_volumes,
    written_paths,
)
from swarmlet.model.replicatedvolumes import named_mounts
from swarmlet.model.routes import FUNCTION
from swarmlet.model.validation import check_service
from swarmlet.util.records import dataclass

#: Seconds that a change waits for the scheduler to place a new service that has its volumes.
PLACING_SECONDS, PLACING_LOOKS = 3.0, 60


@dataclass(slots=True)
class Findings:
    """The mappings are by the names of services."""

    plans: dict[str, DataPlan] = field(default_factory=dict)
    directories: dict[str, list[str]] = field(default_factory=dict)  # that will bind the replica
    faults: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


async def check_data(call: Call, spec: ServiceSpec, warnings: list[str]) -> DataPlan:
    """Return what is to be stored with *spec*, and add to *warnings*. Raises BadRequest."""
    found = await examine(call, [spec])
    if found.faults and (call.request.query.flag("checkData", True) or not call.is_by_admin):
        raise BadRequest("\n".join(found.faults))
    warnings += found.warnings
    return found.plans[spec.name]


async def dry_run(call: Call) -> Answer:
    """Check the `Specs` of a deployment together. `Nodes` has the `volumeNode` for each."""
    specs = Fields(await call.request.body.json()).take("Specs")
    read = list(map(read_service_spec, specs if isinstance(specs, list) else ()))
    for spec in read:
        check_service(spec)
    found = await examine(call, read, is_plan=True)
    nodes = {
        name: min(plan.volume_nodes.values(), default="") for name, plan in found.plans.items()
    }
    told = {"Faults": found.faults, "Warnings": found.warnings}
    return json_response({"Nodes": nodes, "Directories": found.directories, **told})


async def examine(call: Call, specs: Sequence[ServiceSpec], *, is_plan: bool = False) -> Findings:
    """Check *specs* together. A plan looks at all their directories, not only new ones."""
    view = call.view
    known = {service.spec.name: service for service in view.state.services.values()}
    services = [_next_version(view, known.get(spec.name), spec) for spec in specs]
    names, paths = set[str](), set[str]()
    changes: dict[str, list[Replacement]] = {}
    for service in (one for one in services if FUNCTION not in one.spec.labels):
        if (current := known.get(service.spec.name)) is not None:
            changes[service.spec.name] = await _replacements(call, current, service.spec)
            names.update(name for one in changes[service.spec.name] for name in (one.old, one.new))
        names.update(_names_to_ask(view, current, service))
        had = written_paths(current.spec) if current and not is_plan else ()
        paths.update(set(written_paths(service.spec)).difference(had))
    survey = await _survey(call, {name for name in names | paths if name and "{{" not in name})
    services = [_with_default_copies(view, service, survey) for service in services]
    for _ in range(PLACING_LOOKS if names else 0):
        if not volumeplacement.is_being_placed(call.view, names, PLACING_SECONDS):
            break
        await trio.sleep(PLACING_SECONDS / PLACING_LOOKS)

    view, found = call.view, Findings()
    placed = volumeplacement.place(
        view,
        [one for one in services if FUNCTION not in one.spec.labels],
        survey,
        start_empty={spec.name: _may_be_left(call, spec) for spec in specs},
        chosen=NodeId(call.request.query.text("volumeNode")),
    )
    found.faults += placed.faults
    found.warnings += placed.warnings
    for service in services:
        name, current = service.spec.name, known.get(service.spec.name)
        found.plans[name] = DataPlan(placed.volume_nodes.get(name, service.volume_nodes))
        if current is not None and name in changes:
            _examine_update(call, current, service, changes[name], survey, found)
        elif current is None and not call.request.is_of_own_cli:
            found.warnings += _twins(view, service)
        local = [path for path in written_paths(service.spec) if survey.having(path)]
        found.directories[name] = list(binding_directories(service, local))
        if local and has_replicated_volumes(service):
            found.warnings.append(
                f"service {name} moves with its replicated volume, but the directory "
                f"{', '.join(local)} does not move: on another node it has other files, or none"
            )
    return found


async def _replacements(call: Call, current: Service, spec: ServiceSpec) -> list[Replacement]:
    declared: list[str] = []
    if volumechanges.unmounted(current, spec):
        for node in volumechanges.nodes_of(call.view, current)[:1]:
            declared = await declared_volumes(call, node, current.spec.task.container.image)
    return volumechanges.replacements(call.view, current, spec, declared)


def _examine_update(
    call: Call,
    current: Service,
    service: Service,
    changes: Sequence[Replacement],
    survey: Survey,
    found: Findings,
) -> None:
    view, spec, name = call.view, service.spec, service.spec.name
    shared = volumechanges.shared_by_replicas(view, current, service)
    for volume in [one for one in shared if one not in survey.remote][:1]:
        found.faults.append(volumechanges.second_writer_text(name, volume))
    plan, left = found.plans[name], _may_be_left(call, spec)
    emptied = {
        one.old: one
        for one in changes
        # The flag may name the new volume too. A key stays in its file, so it must name the old.
        if one.old not in left and one.new not in _flagged(call, spec)
        if volumechanges.empties(view, current, one, survey, plan.volume_nodes)
    }
    left |= {mount.source for container in spec.task.containers for mount in container.mounts}
    replaced = [old for old in current.replaced_volumes if old not in left]
    for one in emptied.values():
        text = volumechanges.replacement_text(view, name, one)
        if call.request.is_of_own_cli:
            advice = volumechanges.replacement_advice(spec, one)
            found.faults.append(f"{text}. {advice}")
        else:  # Docker's clients have no way to say that it is meant
            found.warnings.append(f"{text}; a rollback of the service returns to them")
            replaced.append(one.old)
    found.plans[name] = replace(plan, replaced_volumes=tuple(dict.fromkeys(replaced)))


def _flagged(call: Call, spec: ServiceSpec) -> set[str]:
    return _in_stack(spec, set(call.request.query.text("startEmpty").split(",")) - {""})


def _may_be_left(call: Call, spec: ServiceSpec) -> set[str]:
    """The volumes without whose files the service may start."""
    return _flagged(call, spec) | _in_stack(spec, listed_in(spec.labels, START_EMPTY))


def _next_version(view: View, current: Service | None, spec: ServiceSpec) -> Service:
    service = (
        replace(current, spec=spec) if current else Service(id=ServiceId(spec.name), spec=spec)
    )
    return replace(
        service,
        replicated=Mounts(view).sources_of(service) if view.state.volumes else (),
        binds_directories=levels.has(view.state, levels.RELEASE_1_1),
    )


def _with_default_copies(view: View, service: Service, survey: Survey) -> Service:
    """The swarm's default replicates the new volumes that no node has."""
    mounts = volumerequests.mounts_by_default(view.state, service.spec)
    new = (mount.source for mount in mounts if not survey.having(mount.source))
    return replace(service, replicated=(*service.replicated, *new))


def _names_to_ask(view: View, current: Service | None, service: Service) -> Iterator[str]:
    if volumeplacement.is_unsettled(current, service):
        yield from (*tied_volumes(service), *written_paths(service.spec))
        if row := view.state.bindings.get(binding_id(service.spec.name, 1)):
            yield from (*row.volumes, *row.directories)
    if current is not None:
        yield from volumechanges.shared_by_replicas(view, current, service)


async def _survey(call: Call, names: set[str]) -> Survey:
    """*names* are volumes, and directories by their paths."""
    if not names:
        return Survey()
    paths = sorted(name for name in names if name.startswith("/"))
    nodes = [id_ for id_, node in call.view.state.nodes.items() if not node.witness]
    answers = await ask_nodes(call, nodes, paths, sorted(names.difference(paths)))
    volumes = [pair for answer in answers.values() for pair in answer.volumes.items()]
    return Survey(
        files={id_: answer.has_files for id_, answer in answers.items()},
        remote={name for name, one in volumes if not is_of_one_node(one.options)},
        devices={name for name, one in volumes if "device" in one.options},
    )


def _in_stack(spec: ServiceSpec, names: set[str]) -> set[str]:
    """*names*, also as the stack of *spec* would call what its file calls so."""
    stack = spec.labels.get(NAMESPACE)
    return names | {f"{stack}_{name}" for name in names if stack}


def _twins(view: View, service: Service) -> Iterator[str]:
    """Warn of a service that may have been renamed. Only its client knows what the file has."""
    spec, own = service.spec, service.spec.task.container
    written = [mount for mount in named_mounts(spec.task) if not mount.read_only]
    for other in view.state.services.values() if written and NAMESPACE in spec.labels else ():
        its = other.spec.task.container
        is_alike = (its.mounts, its.command, its.args) == (own.mounts, own.command, own.args)
        if is_alike and its.image.partition("@")[0] == own.image.partition("@")[0]:
            yield (
                f"service {spec.name} writes to volume {written[0].source} beside service "
                f"{other.spec.name}; if that is its old name, remove it at once, and deploy with "
                "--prune in future"
            )


ROUTES = (Route("POST", "/swarmlet/check/data", dry_run, Right.MANAGE),)
