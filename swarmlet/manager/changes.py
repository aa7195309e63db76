"""Decisions become guarded changes: ids, times and addresses are put in here.

Pure but for the chance it is given. What a decision was computed from guards it: a task that was
changed meanwhile, or a service that was, makes the change a conflict, and the loop looks again.
"""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from string import digits
from typing import TypeAlias

from swarmlet.cluster.state import CHANGE_BYTES_MAX, STEP_BYTES_MAX, Change, ClusterState, Draft
from swarmlet.docker.logins import carry_login
from swarmlet.fields.errors import SpecError
from swarmlet.manager.addresses import AddressCounts
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.decisions import (
    Adopt,
    Attach,
    Attempt,
    Connect,
    Decision,
    End,
    Forget,
    NewTask,
    Place,
    Relist,
    RollBack,
    Run,
    SetDesired,
    SetUpdate,
    Store,
    straight,
)
from swarmlet.manager.errors import Exhausted
from swarmlet.manager.routing import check_owner
from swarmlet.manager.updater import UNDER_WAY
from swarmlet.model import (
    Object,
    PortConfig,
    Revision,
    Service,
    ServiceSpec,
    Task,
    TaskId,
    TaskTemplate,
    UpdatePhase,
    UpdateStatus,
    revision_id,
)
from swarmlet.model.identifiers import ID_ALPHABET, ID_CHARACTERS
from swarmlet.model.localvolumes import has_several, local_volumes

#: Decisions in one change, a step of some milliseconds: others have their turn behind it. A task is
#: about 300 bytes, and an entry must stay far below its limit.
DECISIONS_MAX = 50
#: A larger change is made in halves: tasks that ended bring the ends of their logs.
PUTS_BYTES_MAX = CHANGE_BYTES_MAX // 2
#: What a change with one decision has beside its records: guards and ids.
CHANGE_OVERHEAD = 4096
HEX = f"{digits}abcdef"
#: How a paused update goes on when its service is updated again.
RESUMED = {
    UpdatePhase.PAUSED: UpdatePhase.UPDATING,
    UpdatePhase.ROLLBACK_PAUSED: UpdatePhase.ROLLBACK_STARTED,
}


def new_id(rng: random.Random) -> str:
    """25 characters of base 36, as Docker's ids: 129 bits of chance."""
    return "".join(rng.choices(ID_ALPHABET, k=ID_CHARACTERS))


def new_task_id(rng: random.Random) -> TaskId:
    """The ids of its containers begin with it, and many tools take those only in hexadecimal.

    A digit and a letter come first, so that it reads neither as a name, like `db`, nor as a number.
    """
    first = *rng.choices(digits), *rng.choices("acdf")
    return TaskId("".join((*first, *rng.choices(HEX, k=ID_CHARACTERS - len(first)))))


#: A change, and the tasks and nodes in it that got no address, by id, each with the reason.
Made: TypeAlias = tuple[Change, dict[str, str]]


def changes_of(
    state: ClusterState,
    decisions: Sequence[Decision],
    *,
    term: int,
    now: float,
    rng: random.Random,
    attempt: Attempt = straight,
    address_counts: AddressCounts | None = None,
) -> Iterator[Made]:
    """Yield the changes that carry out *decisions*, each with the tasks that got no address.

    All are computed from *state*: they touch different objects, so each holds without the others.
    One that is too large or fails is made in halves, until a decision that cannot be carried out is
    alone.
    """
    allocator = Allocator(state, rng, address_counts=address_counts)

    def make(some: Sequence[Decision]) -> Made:
        draft = Draft(state)
        refused: dict[str, str] = {}
        for decision in some:
            try:
                _enact(state, draft, decision, allocator, now, rng)
            except Exhausted as exc:
                refused[subject_of(decision).id] = str(exc)
        change = draft.change(term=term)
        size = sum(len(put.body) for put in change.puts)
        most = PUTS_BYTES_MAX if len(some) > 1 else STEP_BYTES_MAX - CHANGE_OVERHEAD
        if size > most:
            raise OverflowError(f"its records would have {size} bytes; at most {most} are allowed")
        return change, refused

    left = [decisions[i : i + DECISIONS_MAX] for i in range(0, len(decisions), DECISIONS_MAX)]
    while left:
        some = left.pop(0)
        made = (
            attempt(subject_of(some[0]), partial(make, some))
            if len(some) == 1
            else _try(make, some)
        )
        if made is None and len(some) > 1:
            half = len(some) // 2
            left[:0] = [some[:half], some[half:]]
        elif made is not None and (made[0].puts or made[0].deletes or made[1]):
            yield made


def _try(make: Callable[[Sequence[Decision]], Made], some: Sequence[Decision]) -> Made | None:
    """What *make* makes of several decisions; None if that is too large, or fails."""
    try:
        return make(some)
    except Exception:  # it is raised again for the one that is to blame
        return None


def subject_of(decision: Decision) -> Object:
    """The object that *decision* is about."""
    match decision:
        case NewTask(service=service) | SetUpdate(service=service) | RollBack(service=service):
            return service
        case Run(service=service):
            return service
        case SetDesired(task=task) | Adopt(task=task) | Place(task=task) | End(task=task):
            return task
        case Attach(task):
            return task
        case Connect(node):
            return node
        case Relist(row=row) | Store(row=row) | Forget(row=row):
            return row


def _enact(
    state: ClusterState,
    draft: Draft,
    decision: Decision,
    allocator: Allocator,
    now: float,
    rng: random.Random,
) -> None:
    match decision:
        case NewTask():
            _new_task(draft, decision, now, rng)
        case SetDesired(task, desired):
            _edit(draft, task, now, desired=desired)
        case Adopt(task, service):
            draft.require(service)
            _edit(draft, task, now, spec_version=service.spec_version)
        case Place(task, node, ports):
            endpoints = allocator.endpoints_of_task(task)
            _edit(draft, task, now, node=node, endpoints=endpoints, host_ports=ports)
        case End(task, outcome):
            _edit(draft, task, now, outcome=outcome)
        case SetUpdate(service, status):
            draft.put(dataclasses.replace(service, update=status, updated_at=now))
        case RollBack():
            _roll_back(draft, decision, allocator, now)
        case Run(service, due_at):
            _run_again(draft, service, due_at, now)
        case Connect(node):
            assert state.ingress is not None
            endpoint = allocator.endpoint(state.ingress.id)
            draft.put(dataclasses.replace(node, ingress=endpoint, updated_at=now))
        case Attach(task):
            assert state.ingress is not None
            endpoint = dataclasses.replace(allocator.endpoint(state.ingress.id), is_late=True)
            _edit(draft, task, now, endpoints=(*task.endpoints, endpoint))
        case Relist(row):
            draft.put(dataclasses.replace(row, removed=False, updated_at=now))
        case Store(row):
            draft.put(row)
        case Forget(row):
            draft.delete(row)


def _edit(draft: Draft, task: Task, now: float, **fields: object) -> None:
    """Write *fields* of *task*, over what this draft has already written of it."""
    current = draft.find(task.table, task.id) or task
    draft.put(dataclasses.replace(current, updated_at=now, **fields))


def _new_task(draft: Draft, new: NewTask, now: float, rng: random.Random) -> None:
    service = new.service
    draft.require(service)
    draft.put(
        Task(
            id=new_task_id(rng),
            service=service.id,
            spec_version=new.spec_version or service.spec_version,
            slot=new.slot,
            only_node=new.only_node,
            desired=new.desired,
            not_before=new.not_before,
            attempt=new.attempt,
            created_at=now,
            updated_at=now,
        )
    )


def _run_again(draft: Draft, service: Service, due_at: float, now: float) -> None:
    """Give the job another version of the same template: it runs once for each."""
    earlier = [row for row in draft.state.revisions.values() if row.service == service.id]
    version = _new_version(service, earlier)
    draft.put(_revision(service, now))
    changed = dataclasses.replace(
        service,
        spec_version=version,
        spec_version_at=now,
        run_version=version,
        due_at=due_at,
        updated_at=now,
    )
    draft.put(changed)


def _roll_back(draft: Draft, decision: RollBack, allocator: Allocator, now: float) -> None:
    """Go back to the spec before this one, or pause where what it needs is not to be had."""
    service = decision.service
    assert service.previous_spec is not None
    cause = f"due to failure or early termination of {decision.reason}"
    status = UpdateStatus(
        phase=UpdatePhase.ROLLBACK_STARTED, started_at=now, message=f"update rolled back {cause}"
    )
    try:
        restored = put_spec(draft, service, service.previous_spec, allocator, now, update=status)
    except (SpecError, Exhausted) as exc:
        message = f"update paused {cause}; it cannot be rolled back: {exc}"
        paused = UpdateStatus(
            phase=UpdatePhase.PAUSED, started_at=now, message=message, halted=decision.blames_hosts
        )
        draft.put(dataclasses.replace(service, update=paused, updated_at=now))
        return
    # Forget the spec that failed: a user's own rollback would bring it again.
    draft.put(dataclasses.replace(restored, previous_spec=None))


def check_same_kind(current: Service, spec: ServiceSpec) -> None:
    if spec.name != current.spec.name:
        raise SpecError("name", "a service cannot be renamed; create another one")
    if type(spec.mode) is not type(current.spec.mode):
        raise SpecError("mode", "the mode of a service cannot be changed; create another one")


def put_spec(
    draft: Draft,
    service: Service,
    spec: ServiceSpec,
    allocator: Allocator,
    now: float,
    *,
    update: UpdateStatus | None,
) -> Service:
    """Give *service* another spec, keeping the template that its tasks were made from.

    *update* is the status of the update that this begins, or resumes if one was paused.

    Raises:
        SpecError: a published port or a route is taken, or a network gone.
        Exhausted: no address is left for a virtual one.
    """
    if spec.is_job:
        update = None  # it runs again as a whole
    replaces = (
        _replaces(spec.task, service.spec.task)
        or spec.endpoint != service.spec.endpoint
        or _runs_again(spec, service.spec)
    )
    check_owner(draft.state, spec)
    ports = allocator.ports(spec, service)
    version = _version_of(draft.state, service, spec, ports) if replaces else service.spec_version
    is_forced = spec.task.force_update != service.spec.task.force_update
    # A job that is given a schedule finishes the run that it is in.
    gets_schedule = spec.schedule is not None and service.spec.schedule is None
    run = service.spec_version if gets_schedule else service.run_version
    is_rollback = update is not None and update.phase is UpdatePhase.ROLLBACK_STARTED
    is_undone = is_rollback and spec.task.container.mounts != service.spec.task.container.mounts
    changed = dataclasses.replace(
        service,
        spec=spec,
        settled_after=service.version,
        previous_spec=service.spec if replaces else _before(service, spec),
        spec_version=version,
        run_version=version if is_forced else run,
        virtual_addresses=allocator.virtual_addresses(spec, service),
        ports=ports,
        update=update if replaces else _in_place(service, spec, update),
        spec_version_at=now if replaces else service.spec_version_at,
        image_at=service.image_at if _image(spec) == _image(service.spec) else now,
        registry_auth=carry_login(service.registry_auth, _image(service.spec), _image(spec)),
        # Another schedule, or the end of a pause, makes up for nothing.
        due_at=service.due_at if spec.schedule == service.spec.schedule else now,
        has_local_volumes=_local_volumes_after(service, spec),
        replaced_volumes=() if is_undone else service.replaced_volumes,
        had_several=service.had_several or has_several(service.spec),
        updated_at=now,
    )
    if replaces:
        draft.put(_revision(service, now))
    draft.put(changed)
    return changed


def put_size(draft: Draft, service: Service, spec: ServiceSpec, now: float) -> Service:
    """Give *service* the size and the labels of *spec*, for a program that scales it by its load.

    No user has asked for that: a paused update stays so, and a rollback goes back to the same
    version as before, at the new size.
    """
    check_owner(draft.state, spec)
    previous = service.previous_spec
    changed = dataclasses.replace(
        service,
        spec=dataclasses.replace(service.spec, mode=spec.mode, labels=spec.labels),
        previous_spec=previous and dataclasses.replace(previous, mode=spec.mode),
        updated_at=now,
    )
    draft.put(changed)
    return changed


def _local_volumes_after(service: Service, spec: ServiceSpec) -> bool | None:
    """That the volumes of *service* are remote was found out for those mounts, and no others."""
    if local_volumes(spec) == local_volumes(service.spec):
        return service.has_local_volumes
    return service.has_local_volumes or None


def _image(spec: ServiceSpec) -> str:
    return spec.task.container.image


def _version_of(
    state: ClusterState, service: Service, spec: ServiceSpec, ports: tuple[PortConfig, ...]
) -> int:
    """The number of the version that *spec* is.

    An earlier one that says the same gets its own number back, and its tasks are current again: a
    rollback keeps those that the update had not come to. A job runs again as a whole.
    """
    earlier = [row for row in state.revisions.values() if row.service == service.id]
    earlier.sort(key=lambda row: row.spec_version, reverse=True)
    if not spec.is_job:
        for row in earlier:
            is_same = row.ports == ports and not _replaces(spec.task, row.task)
            if is_same and row.spec_version != service.spec_version:
                return row.spec_version
    return _new_version(service, earlier)


def _new_version(service: Service, earlier: Iterable[Revision]) -> int:
    return 1 + max([service.spec_version, *(row.spec_version for row in earlier)])


def _replaces(new: TaskTemplate, old: TaskTemplate) -> bool:
    """Whether tasks of *new* take the place of those of *old*.

    Limits are changed under the running tasks (agent/worker.py), but for less memory: the kernel
    kills what uses more, which would be every task at once. An update stops at the first failures.
    """
    memory = new.limits.memory_bytes
    if memory and not 0 < old.limits.memory_bytes <= memory:
        return True
    return dataclasses.replace(new, limits=old.limits) != old


def _runs_again(new: ServiceSpec, old: ServiceSpec) -> bool:
    """Whether a job runs again though its tasks stay as they are.

    Tools start a run by changing a label. One with a schedule waits for its time.
    """
    return new.labels != old.labels and new.is_job and new.schedule is None


def _before(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """What to go back to from *spec*, which replaces no task.

    Of an update that is not over, still to what the tasks were made from before it: else a service
    that is scaled meanwhile would be rolled back to the very version that fails, again and again.
    """
    previous, status = service.previous_spec, service.update
    if previous is None or status is None or status.phase not in {*UNDER_WAY, *RESUMED}:
        return service.spec
    # Labels that came with the update go with it: a route names a port of its version.
    had, has = service.spec.labels, spec.labels
    labels = {key: text for key, text in previous.labels.items() if had.get(key) == has.get(key)}
    labels |= {key: text for key, text in has.items() if had.get(key) != text}
    return dataclasses.replace(
        spec.with_task_of(previous), endpoint=previous.endpoint, labels=labels
    )


def _in_place(
    service: Service, spec: ServiceSpec, update: UpdateStatus | None
) -> UpdateStatus | None:
    """The status after *spec*, which replaces no task.

    Other limits are an update to Docker's clients, which wait for its end. It is over at once,
    unless the number of tasks changes, too.
    """
    status = _continued(service.update, update)
    if status is not None or update is None or spec.task.limits == service.spec.task.limits:
        return status
    if spec.mode != service.spec.mode:
        return update
    over, at = UpdatePhase.COMPLETED, update.started_at
    return dataclasses.replace(update, phase=over, completed_at=at, message="update completed")


def _continued(status: UpdateStatus | None, update: UpdateStatus | None) -> UpdateStatus | None:
    """An update under way goes on, a paused one begins again with the failures forgotten.

    As in Docker, the status of one that is over is dropped, and a rollback has one even if it
    replaces no task: clients show it.
    """
    if status is not None and status.phase in UNDER_WAY:
        return status
    if update is not None and status is not None and status.phase in RESUMED:
        return dataclasses.replace(update, phase=RESUMED[status.phase])
    is_rollback = update is not None and update.phase is UpdatePhase.ROLLBACK_STARTED
    return update if is_rollback else None


def delete_service(draft: Draft, service: Service, now: float) -> None:
    """Remove *service*; its template stays for as long as its tasks are stopping."""
    draft.put(_revision(service, now))
    draft.delete(service)


def _revision(service: Service, now: float) -> Revision:
    return Revision(
        id=revision_id(service.id, service.spec_version),
        service=service.id,
        spec_version=service.spec_version,
        task=service.spec.task,
        ports=service.ports,
        created_at=now,
        updated_at=now,
    )
