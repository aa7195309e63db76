"""/services: create, list, inspect, update, remove. Their logs are in logs.py."""

from __future__ import annotations

import dataclasses
import re
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

import trio

from swarmlet.agent.taskconfig import high_id_notices
from swarmlet.agent.templates import has_templates
from swarmlet.agent.validation import check_asked
from swarmlet.api.cluster.datachecks import check_data
from swarmlet.api.cluster.lookup import error_of, find_service
from swarmlet.api.cluster.mountchecks import check_mounts, check_replicated
from swarmlet.api.cluster.redaction import MASK, mask_service
from swarmlet.api.cluster.servicecounts import waits_for_schedule
from swarmlet.api.cluster.volumes import write_bindings, write_waiting
from swarmlet.api.convert.service import (
    discarded_of_service,
    read_service_spec,
    with_swap_of,
    write_service,
)
from swarmlet.api.convert.specspelling import with_wording, write_as_written
from swarmlet.api.convert.vms import discarded_in_machines
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import (
    Filters,
    matches_exactly,
    matches_prefix,
    matches_swarm_labels,
    parse_filters,
)
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import OPERATOR, VIEWER, Right
from swarmlet.cluster.state import by_service
from swarmlet.docker.placement import spread_faults
from swarmlet.docker.times import timestamp
from swarmlet.engine.names import generate
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager import history, volumeoptions
from swarmlet.manager.bindings import Bindings
from swarmlet.manager.errors import SpecError
from swarmlet.manager.hostconflicts import port_faults
from swarmlet.manager.imagepins import Pinned, images_in, login_of, pin, with_images
from swarmlet.manager.lookup import check_version
from swarmlet.manager.stickynodes import has_home
from swarmlet.manager.view import View
from swarmlet.model import (
    Global,
    GlobalJob,
    Replicated,
    ReplicatedJob,
    Service,
    ServiceSpec,
    Task,
    UpdatePhase,
)
from swarmlet.model.localvolumes import has_replicated_volumes
from swarmlet.util.numerals import is_number
lazy from swarmlet.api.monitoring.workloads import write_service_status
lazy from swarmlet.api.users.operators import check_rollback, scaled_or_restarted
lazy from swarmlet.images.credentials import decode_credentials_untrusted


def began_no_run(service: Service) -> bool:
    """Whether it is a scheduled job whose latest update gave a client nothing to wait for."""
    is_run_older = service.spec_version_at < service.updated_at
    return waits_for_schedule(service) or (service.spec.schedule is not None and is_run_older)


def last_execution(service: Service, tasks: Iterable[Task]) -> str:
    """When its latest run began, by its own *tasks*.

    `due_at` misses a forced run, and moves with the schedule.
    """
    if not service.run_version:
        return timestamp(0.0)
    made = (task.created_at for task in tasks if task.spec_version == service.run_version)
    return timestamp(min(made, default=service.due_at))


def completed_update(service: Service) -> dict[str, Any]:
    """The UpdateStatus at which Docker's client stops waiting for tasks."""
    at = timestamp(service.updated_at)
    return {
        "State": str(UpdatePhase.COMPLETED),
        "Message": "the job waits for its schedule",
        "StartedAt": at,
        "CompletedAt": at,
    }


FILTERS = ("id", "label", "mode", "name", "runtime")
MODES: Mapping[type, str] = {
    Replicated: "replicated",
    Global: "global",
    ReplicatedJob: "replicated-job",
    GlobalJob: "global-job",
}
#: Tokens of some clouds are long.
REGISTRY_AUTH_CHARACTERS_MAX = 16 * 1024


async def list_services(call: Call) -> Answer:
    filters = parse_filters(call.request.query, FILTERS)
    view = call.view
    services = [s for s in view.state.services.values() if _matches(s, filters)]
    services.sort(key=lambda service: service.spec.name)
    with_status = call.request.query.flag("status")
    needs_tasks = with_status or any(
        waits_for_schedule(one) or has_home(one) or has_replicated_volumes(one) for one in services
    )
    bindings = Bindings(view)
    tasks = by_service(view.state.tasks.values()) if needs_tasks else {}

    def write(service: Service) -> dict[str, Any]:
        own = tasks.get(service.id, ())
        document = _write(service, own, view, bindings, masked=call.masked)
        if with_status:
            status = write_service_status(view, service, own, bindings, is_masked=call.masked)
            document["ServiceStatus"] = status
        return document

    return await json_list_response(map(write, services))


async def check_spec(spec: ServiceSpec) -> None:
    volumeoptions.check_service(spec)
    if has_templates(spec.task):
        await trio.to_thread.run_sync(check_asked, spec)
    else:
        check_asked(spec)


async def create_service(call: Call) -> Sequence[str]:
    body = await call.request.body.json()
    spec = with_wording(read_service_spec(body), body)
    if not spec.name:
        taken = {service.spec.name for service in call.view.state.services.values()}
        spec = dataclasses.replace(spec, name=generate(taken, secrets.SystemRandom()))
    await check_spec(spec)
    # Docker's clients count on a service being created whatever its nodes have.
    warnings = await check_mounts(call, spec, None) if call.request.is_of_own_cli else []
    new_volumes = await check_replicated(call, spec, warnings)
    data = await check_data(call, spec, warnings)
    control = call.control
    control.see_own_host(await call.node.engine.network.observer.look())
    await control.create_service(
        _in_range(spec),
        registry_auth=_registry_auth(call),
        ask_registry=_asks_registry(call, spec),
        awaits_images=not call.request.is_of_own_cli,  # as Docker; our commands refuse a typo
        new_volumes=new_volumes,
        data=data,
        completed=_has_completed(call),
    )
    return [*control.warnings, *warnings, *_warnings_of(spec, body)]


def _has_completed(call: Call) -> bool:
    """Ours, for the rollback of a stack."""
    return call.is_by_admin and call.request.query.flag("completed")


def _in_range(spec: ServiceSpec) -> ServiceSpec:
    """*spec* with a number of tasks that its autoscaling allows. Tools send 1 if none is given."""
    if spec.autoscale is None or not isinstance(spec.mode, Replicated):
        return spec
    return dataclasses.replace(spec, mode=Replicated(spec.autoscale.nearest(spec.mode.replicas)))


def _warnings_of(spec: ServiceSpec, body: Any) -> list[str]:
    discarded = [*discarded_of_service(body), *discarded_in_machines(spec.task)]
    users = high_id_notices(spec.name, spec.task)
    fields = Fields(body)
    older, own = fields.take("Networks"), fields.within("TaskTemplate").take("Networks")
    if older and own and older != own:
        discarded.append("Networks has no effect beside TaskTemplate.Networks; change that one")
    return [*spread_faults(spec.task.placement.spread), *discarded, *users]


async def inspect_service(call: Call) -> Answer:
    view = call.view
    service = find_service(view.state, call.params["id"])
    tasks = [task for task in view.state.tasks.values() if task.service == service.id]
    warnings = [fault.advice for fault in port_faults(view, service, tasks)]
    # Docker fills in defaults only when asked to. Our clients of every release count on them
    # without asking, and those built on Docker's always say what they want.
    as_written = not call.request.query.flag("insertDefaults", default=True)
    document = _write(
        service, tasks, view, Bindings(view), warnings, masked=call.masked, as_written=as_written
    )
    if call.request.is_of_docker_cli and began_no_run(service):
        document["UpdateStatus"] = completed_update(service)
    return json_response(document)


async def update_service(call: Call) -> Sequence[str]:
    query = call.request.query
    body = await call.request.body.json()
    service = find_service(call.view.state, call.params["id"])
    version = query.number("version", -1)
    if version < 0:
        raise ApiError(400, "version: the version of the service that you changed is missing")
    is_rollback, revision = _rollback_of(query.text("rollback"))
    warnings = list[str]()
    if is_rollback:
        spec = history.spec_before(call.view.state, service, revision)
        if not call.is_by_admin:
            check_version(service, version)  # so that what is checked is what is written
            await check_rollback(call.node, call.view.state, [spec])
    elif not call.is_by_admin:
        check_version(service, version)  # else what another has changed would look forbidden
        spec = scaled_or_restarted(service.spec, body)
        await check_spec(spec)
        spec, warnings = await _before_replacing(call, spec, service)
    else:
        spec = read_service_spec(body, service.spec)
        _refuse_redacted(call, spec, service.spec)
        if _drops_swap(call):
            spec = with_swap_of(service.spec, spec)
        spec = with_wording(spec, body, service.spec)
        if spec.name != service.spec.name:
            raise SpecError("Name", "a service cannot be renamed; create one with the new name")
        await check_spec(spec)
        if not query.flag("ifChanged"):  # a deployment has had its dry run
            spec, warnings = await _before_replacing(call, spec, service)
    new_volumes = {} if is_rollback else await check_replicated(call, spec, warnings)
    data = None if is_rollback else await check_data(call, spec, warnings)
    control = call.control
    await control.update_service(
        service.id,
        _in_range(spec),
        version=version,
        rollback=is_rollback,
        revision=revision,
        autoscaled=call.is_by_admin
        and query.flag("autoscaled"),  # ours, for the gateway of functions
        if_changed=query.flag("ifChanged"),  # ours, for `stack deploy`
        registry_auth=_registry_auth(call),
        ask_registry=_asks_registry(call, spec, login_of(service, spec.task)),
        awaits_images=not call.request.is_of_own_cli,
        new_volumes=new_volumes,
        data=data,
        completed=_has_completed(call),
    )
    warnings += [*control.warnings, *_warnings_of(spec, {} if is_rollback else body)]
    if (scale := spec.autoscale) and spec.mode != service.spec.mode and not is_rollback:
        warnings.append(
            f"{spec.name} is scaled by its load and keeps {scale.least} to {scale.most} tasks; "
            f"to end that, run `swarmlet service update --autoscale-max 0 {spec.name}`"
        )
    return warnings


def _rollback_of(text: str) -> tuple[bool, int]:
    """Whether it is a rollback, and to which revision of the history; 0 for the previous spec."""
    if text in ("", "none", "previous"):  # Docker's client says "none" from 29 on
        return text == "previous", 0
    if not is_number(text) or not int(text):
        raise ApiError(400, f"rollback: {text[:60]!r} is not 'previous', 'none' or a revision")
    return True, int(text)


def _refuse_redacted(call: Call, spec: ServiceSpec, current: ServiceSpec) -> None:
    """A user who has just become an admin may still hold the spec that an operator is shown."""
    is_user = call.request.caller is not None and call.request.caller.user
    if is_user and repr(spec).count(MASK) > repr(current).count(MASK):
        raise ApiError(400, f"the spec has redacted values ({MASK}); read the service again")


async def _before_replacing(
    call: Call, spec: ServiceSpec, service: Service
) -> tuple[ServiceSpec, list[str]]:
    """Return *spec* with the images that `--force` takes, and warnings.

    Raises ControlError for an update that would only stop the tasks, or only seem to do something.
    """
    old, warnings = service.spec, []
    if spec.task == old.task:
        return spec, []
    if spec.task.force_update != old.task.force_update:
        since = service.image_at or service.spec_version_at or service.created_at
        kept = (image for image in images_in(spec) if image in images_in(old))
        images = {image: call.node.sharing.retagged(image, since) for image in kept}
        spec = dataclasses.replace(spec, task=with_images(spec.task, images))
        warnings = [
            f"image {image.partition('@')[0]}: the tag has moved, so the tasks now run {newer}"
            for image, newer in images.items()
            if newer != image
        ]
    elif call.request.is_of_own_cli:
        tags = {image.partition("@")[0]: image for image in images_in(old)}
        task = with_images(spec.task, tags)
        if dataclasses.replace(spec, task=task, as_written=old.as_written) == old:
            await _refuse_blind_update(call, spec, service)
    return spec, [*warnings, *await check_mounts(call, spec, service)]


async def _refuse_blind_update(call: Call, spec: ServiceSpec, service: Service) -> None:
    """*spec* only asks for what its tags mean now. That fails if no registry says it."""
    pinned = await preview_images(call, spec, service)
    if all(one.image in images_in(service.spec) for one in pinned.values()):
        for image, one in pinned.items():
            if one.registry_fault:
                raise ApiError(
                    502,
                    f"image {image}: the registry did not say which version this is now "
                    f"({one.registry_fault}), and the swarm has no newer one; nothing was updated",
                )


async def preview_images(
    call: Call, spec: ServiceSpec, current: Service | None, *, skip: Collection[str] = ()
) -> dict[str, Pinned]:
    """Return what the images of *spec* would be now, by their names. Raises ControlError."""
    stored = login_of(current, spec.task)
    login, asks = _registry_auth(call) or stored, _asks_registry(call, spec, stored)
    found = {}
    for image in (one for one in images_in(spec) if one not in skip):
        found[image] = await pin(call.node.sharing.choose, image, spec, login, ask_registry=asks)
    return found


async def remove_service(call: Call) -> None:
    service = find_service(call.view.state, call.params["id"])
    await call.control.remove_service(service.id)


def _drops_swap(call: Call) -> bool:
    """Whether the client is older than `SwapBytes` (API 1.52), and so cannot send it back.

    Version 1.50 tells nothing: our own client asks in it, and so does a node that passes a call on.
    """
    name = call.request.headers.get("user-agent", "")
    return call.request.is_before(1, 50) or bool(re.match(r"Docker-Client/2[0-8]\.", name))


def _asks_registry(call: Call, spec: ServiceSpec, stored_login: str = "") -> bool:
    """Whether the image's registry says what its tag means; `--no-resolve-image` of our client.

    Docker's client asks it through /distribution and sends the digest. Without a digest the client
    was told not to ask, or got no answer. It gets none from a private registry without
    `--with-registry-auth`, where the service's *stored_login* does.
    """
    if call.request.is_of_docker_cli and (_registry_auth(call) or not stored_login):
        return False
    asks = call.request.query.flag("queryRegistry", default=True)
    return asks and spec.task.container.pull_policy != "never"


def _registry_auth(call: Call) -> str:
    """`--with-registry-auth`: what the nodes may show to the image's registry; "" for nothing."""
    header = call.request.headers.get("x-registry-auth", "")
    if not header or not call.is_by_admin:
        return ""
    if len(header) > REGISTRY_AUTH_CHARACTERS_MAX:
        raise ApiError(400, f"X-Registry-Auth: longer than {REGISTRY_AUTH_CHARACTERS_MAX}")
    return header if decode_credentials_untrusted(header) is not None else ""


def _write(
    service: Service,
    tasks: Iterable[Task],
    view: View,
    bindings: Bindings,
    warnings: Sequence[str] = (),
    *,
    masked: bool,
    as_written: bool = False,
) -> dict[str, Any]:
    document = write_service(
        mask_service(service) if masked else service,
        view.state.networks,
        warnings,
        write_as_written if as_written else None,
    )
    if waits_for_schedule(service):
        document["JobStatus"]["LastExecution"] = last_execution(service, tasks)
    if has_home(service) and (bound := write_bindings(view, bindings, service, tasks)):
        document["Bindings"] = bound
    if has_replicated_volumes(service) and (waiting := write_waiting(view, service, tasks)):
        document["WaitingForVolumes"] = waiting
    return document | error_of(service, view)


def _matches(service: Service, filters: Filters) -> bool:
    spec = service.spec
    return (
        matches_prefix(filters, "id", service.id)
        and matches_prefix(filters, "name", spec.name)
        and matches_swarm_labels(filters, "label", spec.labels)
        and matches_exactly(filters, "mode", MODES[type(spec.mode)])
        and matches_exactly(filters, "runtime", "container")
    )


ROUTES = (
    Route("GET", "/services", list_services, Right.READ, VIEWER),
    Route(
        "POST",
        "/services/create",
        Once(create_service, 201, lambda id_: {"ID": id_, "Warnings": None}),
        Right.MANAGE,
    ),
    Route("GET", "/services/{id}", inspect_service, Right.READ, VIEWER),
    Route(
        "POST",
        "/services/{id}/update",
        Once(update_service, 200, lambda _: {"Warnings": None}, may_skip=True),
        Right.MANAGE,
        OPERATOR,
    ),
    Route("DELETE", "/services/{id}", Once(remove_service), Right.MANAGE),
)
