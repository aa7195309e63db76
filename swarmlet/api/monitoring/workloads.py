"""The conditions of services and jobs, and the state that follows from them. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from swarmlet.api.cluster.servicecounts import job_status, service_status
from swarmlet.api.cluster.volumes import write_waiting
from swarmlet.api.convert.task import state_name, state_of
from swarmlet.api.monitoring.site import Condition, Severity, duration
from swarmlet.cluster.state import by_service
from swarmlet.manager.bindings import WAITS, Bindings, bound_replicas
from swarmlet.manager.failover import load_of
from swarmlet.manager.filters import Version, read_version, why_full, why_unfit
from swarmlet.manager.hostconflicts import holders_in, name_of, port_faults
from swarmlet.manager.stickynodes import has_home
from swarmlet.manager.view import SlotKey, View, history_key, is_wanted, slot_key
from swarmlet.model import Node, Service, Task, TaskState, UpdatePhase, last_words
lazy from swarmlet.model.schedules import next_due

NOTE, WARNING, CRITICAL = Severity
#: A replica is in a crash loop when it has ended so many times within so many seconds.
CRASHES, CRASH_SECONDS = 3, 1800.0
#: Seconds for which a new task may start, and a job's run may be late, before that is a problem.
GRACE_SECONDS = 60.0
#: Seconds without a new task, besides its delay and its monitoring, after which an update is stuck.
STUCK_SECONDS = 600.0
_UPDATING = (UpdatePhase.UPDATING, UpdatePhase.ROLLBACK_STARTED)
_PAUSED = (UpdatePhase.PAUSED, UpdatePhase.ROLLBACK_PAUSED)
_UPDATE_STATES: frozendict[UpdatePhase | None, str] = frozendict(
    {
        UpdatePhase.UPDATING: "updating",
        UpdatePhase.ROLLBACK_STARTED: "rolling-back",
        **dict.fromkeys(_PAUSED, "update-paused"),
    }
)


def workload_conditions(view: View, *, is_masked: bool) -> Iterator[Condition]:
    tasks, bindings, holders = (
        by_service(view.state.tasks.values()),
        Bindings(view),
        holders_in(view),
    )
    for service in view.state.services.values():
        own, name = tasks.get(service.id, []), service.spec.name
        yield from _conditions(view, service, own, bindings, is_masked)
        yield from () if service.spec.is_job else _on_one_node(view, service, own)
        if faults := port_faults(view, service, own, holders):
            summary = f"service {name} cannot publish a port"
            yield Condition("port-taken", name, WARNING, summary, faults[0].advice, _ps(service))


def _conditions(
    view: View, service: Service, tasks: Sequence[Task], bindings: Bindings, is_masked: bool
) -> Iterator[Condition]:
    if service.spec.is_job:
        yield from _job(view, service, tasks, is_masked)
    else:
        yield from _replicas(view, service, tasks, bindings, is_masked)
        yield from _update(view, service, tasks)


def write_service_status(
    view: View, service: Service, tasks: Sequence[Task], bindings: Bindings, *, is_masked: bool
) -> dict[str, Any]:
    """Docker's ServiceStatus, and the service's State with its Reason and Severity."""
    status: dict[str, Any] = service_status(service, tasks, view)
    conditions = _conditions(view, service, tasks, bindings, is_masked)
    worst = max(conditions, key=lambda one: one.severity, default=None)
    reason = worst.cause if worst else ""
    if service.spec.is_job:
        status |= job_status(service, tasks, view)
        state, message = _job_state(status, tasks, worst), status["Message"]
        reason = message if message and state == "waiting" else reason or message
    else:
        state = _service_state(service, status, worst)
        if state not in ("running", "crash-loop"):
            reason = _waiting_replicas(view, service, tasks, bindings) or reason
    severity = worst.severity.name.lower() if worst else ""
    return status | {"State": state, "Reason": reason, "Severity": severity}


def _service_state(service: Service, counts: dict[str, Any], worst: Condition | None) -> str:
    if worst is None:
        return "running" if counts["DesiredTasks"] else "stopped"
    if worst.kind in ("service-crash-loop", "service-waiting"):
        return worst.kind.removeprefix("service-")
    if worst.kind == "service-replicas" and worst.severity is not NOTE:
        return "degraded" if counts["RunningTasks"] else "down"
    return _UPDATE_STATES.get(service.update.phase, "starting") if service.update else "starting"


def _job_state(counts: dict[str, Any], tasks: Sequence[Task], worst: Condition | None) -> str:
    if counts["FailedTasks"]:
        return "failed"
    if worst is not None and worst.kind == "job-waiting":
        return "waiting"
    if counts["RunningTasks"]:
        return "running"
    is_over = counts["CompletedTasks"] and not any(map(is_wanted, tasks))
    return "completed" if is_over else "pending"


def _waiting_replicas(
    view: View, service: Service, tasks: Sequence[Task], bindings: Bindings
) -> str:
    """Name the first replica that waits for its data."""
    bound = bound_replicas(view, bindings, service, tasks) if has_home(service) else ()
    waiting = [(binding.slot, text) for binding, text in bound if text]
    waiting = waiting or [(w["Slot"], w["Waiting"]) for w in write_waiting(view, service, tasks)]
    if not waiting:
        return ""
    others = f"; {len(waiting) - 1} more in `service ps`" if len(waiting) > 1 else ""
    return f"{service.spec.name}.{waiting[0][0]} {waiting[0][1]}{others}"


def _ps(service: Service) -> str:
    return f"swarmlet service ps --no-trunc {service.spec.name}"


def _replicas(
    view: View, service: Service, tasks: Sequence[Task], bindings: Bindings, is_masked: bool
) -> Iterator[Condition]:
    """Yield at most one condition: the one that best explains why replicas are missing."""
    name, counts = service.spec.name, service_status(service, tasks, view)
    running, desired = counts["RunningTasks"], counts["DesiredTasks"]
    looping = _crash_loops(view, service, tasks, is_masked) if desired else {}
    if looping:
        # Such a replica runs now and then, which must not change the severity each time.
        others = [task for task in tasks if slot_key(task) not in looping]
        severity = WARNING if any(map(view.is_ready, others)) else CRITICAL
        summary = f"service {name} is in a crash loop ({len(looping)} of {desired} replicas)"
        cause, logs = next(iter(looping.values())), f"swarmlet service logs --tail 20 {name}"
        yield Condition("service-crash-loop", name, severity, summary, cause, logs)
        return
    if running >= desired:
        return
    severity, count = WARNING if running else CRITICAL, f"{running} of {desired} replicas"
    missing = [task for task in tasks if is_wanted(task) and not _runs(view, task)]
    waits = [view.explanations.get(task.id, "") for task in missing if not task.node]
    if has_home(service):
        waits += (text for _, text in bound_replicas(view, bindings, service, tasks))
    if cause := next((text for text in waits if text.startswith(WAITS)), ""):
        summary = f"service {name} waits for its data and runs {count}"
        yield Condition("service-waiting", name, severity, summary, cause, _ps(service))
        return
    if running and missing and all(t.only_node and not view.is_up(t.only_node) for t in missing):
        return  # a global service runs wherever it can, and the node has its own condition
    fault = _fault(view, service, tasks, missing, is_masked)
    since = max((task.created_at for task in missing), default=service.updated_at)
    is_updating = service.update is not None and service.update.phase in _UPDATING
    if not fault and (view.now - since < GRACE_SECONDS or (is_updating and running)):
        severity = NOTE
    cause = fault or _progress(view, missing)
    summary = f"service {name} runs {count}"
    yield Condition("service-replicas", name, severity, summary, cause, _ps(service))


def _on_one_node(view: View, service: Service, tasks: Sequence[Task]) -> Iterator[Condition]:
    """Tasks do not move back to a node that returns, so one failure would stop all of them."""
    wanted = [task for task in tasks if is_wanted(task)]
    if len(wanted) < 2 or any(t.node != wanted[0].node or not _runs(view, t) for t in wanted):
        return
    if has_home(service) or service.replicated:  # its data decides where it runs
        return
    version, nodes = read_version(view.state, wanted[0]), view.state.nodes
    others = (node for node in nodes.values() if node.id != wanted[0].node)
    if version and (other := next((n for n in others if _would_take(view, n, version)), None)):
        name = service.spec.name
        summary = f"all replicas of service {name} run on node {name_of(nodes[wanted[0].node])}"
        cause = (
            f"node {name_of(other)} could take some, but running tasks do not move by themselves"
        )
        command = f"swarmlet service update --force {name}"
        yield Condition("service-one-node", name, NOTE, summary, cause, command)


def _would_take(view: View, node: Node, version: Version) -> bool:
    return not (why_unfit(view, node, version.needs) or why_full(load_of(view, node), version))


def _runs(view: View, task: Task) -> bool:
    return view.is_up(task.node) and state_of(task, view.status_of(task)) is TaskState.RUNNING


def _fault(
    view: View, service: Service, tasks: Sequence[Task], missing: Sequence[Task], is_masked: bool
) -> str:
    """Say what keeps a replica from running; "" if nothing is known to."""
    for task in missing:
        node = view.state.nodes.get(task.node)
        if node is not None and not view.is_up(node.id):
            return f"node {name_of(node)} is down"
        if (seen := view.status_of(task)).error:
            return _why(seen.error, seen.exit_code, last_words(seen.log_tail), is_masked)
    well = {slot_key(task) for task in tasks if is_wanted(task) and _runs(view, task)}
    others = [task for task in tasks if slot_key(task) not in well]
    return view.why_failed(service) or _last_error(view, service, others, is_masked)


def _last_error(view: View, service: Service, tasks: Sequence[Task], is_masked: bool) -> str:
    current = [task for task in tasks if task.spec_version == service.due_version]
    ends = [end for task in current for end in _ends(view, task, is_masked)]
    rejected = [t for t in current if t.outcome and t.outcome.state is TaskState.REJECTED]
    ends += ((task.updated_at, view.status_of(task).error) for task in rejected)
    return max(ends)[1] if ends else ""


def _progress(view: View, missing: Sequence[Task]) -> str:
    if not missing:
        return "no task has been created for the others"
    task = min(missing, key=history_key)
    seen = view.status_of(task)
    state = state_name(state_of(task, seen))
    if seen.state is TaskState.RUNNING:
        state = "running without being healthy"
    return f"a task that was created {duration(view.now - task.created_at)} ago is {state}"


def _why(error: str, code: int | None, line: str, is_masked: bool) -> str:
    text = error or f"it exits with code {code}"
    return f"{text}; last log line: {line}" if line and line not in text and not is_masked else text


def _ends(view: View, task: Task, is_masked: bool) -> Iterator[tuple[float, str]]:
    """Yield when and why each container of *task* has ended by itself."""
    seen, outcome = view.observations.get(task.id), task.outcome
    skew = view.wrong_clocks.get(task.node, 0.0)
    for end in seen.ends if seen is not None else ():
        is_outcome = outcome is not None and seen is not None and end.attempt >= seen.attempt
        # A container without an exit code was lost with its host.
        if not (end.by_hand or end.exit_code is None or is_outcome):
            yield end.at - skew, _why(end.error, end.exit_code, end.last_words, is_masked)
    if outcome is not None and outcome.state in (TaskState.FAILED, TaskState.COMPLETE):
        line = last_words(outcome.log_tail)
        yield outcome.at, _why(outcome.error, outcome.exit_code, line, is_masked)


def _crash_loops(
    view: View, service: Service, tasks: Sequence[Task], is_masked: bool
) -> dict[SlotKey, str]:
    """Return the slots whose containers end again and again, each with the last reason."""
    ends: dict[SlotKey, list[tuple[float, str]]] = {}
    for task in tasks:
        if task.spec_version == service.spec_version:
            ends.setdefault(slot_key(task), []).extend(_ends(view, task, is_masked))
    wanted = {slot_key(task): task for task in tasks if is_wanted(task)}
    found = {}
    for slot, all_ends in ends.items():
        if len(all_ends) < CRASHES or slot not in wanted:
            continue
        (first, _), *_, (last, reason) = sorted(all_ends)[-CRASHES:]
        # The loop is over when the replica has run for longer than those crashes took together.
        calm = max(GRACE_SECONDS, last - first) if _runs(view, wanted[slot]) else CRASH_SECONDS
        if last - first <= CRASH_SECONDS and view.now - last < calm:
            found[slot] = reason
    return found


def _update(view: View, service: Service, tasks: Sequence[Task]) -> Iterator[Condition]:
    update, name = service.update, service.spec.name
    if update is None:
        return
    is_rollback = update.phase in (UpdatePhase.ROLLBACK_STARTED, UpdatePhase.ROLLBACK_PAUSED)
    what = f"the {'rollback' if is_rollback else 'update'} of service {name}"
    if update.phase in _PAUSED:
        command = _ps(service) if is_rollback else f"swarmlet service rollback {name}"
        yield Condition(
            "service-update", name, WARNING, f"{what} is paused", update.message, command
        )
    elif update.phase in _UPDATING:
        config = service.spec.rollback if is_rollback else service.spec.update
        idle = view.now - max([update.started_at, *(task.created_at for task in tasks)])
        if idle > STUCK_SECONDS + config.delay + config.monitor:
            cause = f"it has started no task for {duration(idle)}"
            yield Condition(
                "service-update", name, WARNING, f"{what} is stuck", cause, _ps(service)
            )
        else:
            yield Condition(
                "service-update", name, NOTE, f"{what} is in progress", "", _ps(service)
            )


def _job(
    view: View, service: Service, tasks: Sequence[Task], is_masked: bool
) -> Iterator[Condition]:
    name, schedule, status = (
        service.spec.name,
        service.spec.schedule,
        job_status(service, tasks, view),
    )
    late = [
        task for task in tasks if is_wanted(task) and view.now - task.created_at > GRACE_SECONDS
    ]
    blocked = [task for task in late if not view.is_up(task.node)]
    if status["FailedTasks"]:
        done = {task.place for task in tasks if task.completed}
        failed = [task for task in tasks if task.place not in done] or tasks
        cause = ": ".join(
            filter(None, (status["Message"], _last_error(view, service, failed, is_masked)))
        )
        logs = f"swarmlet service logs --tail 20 {name}"
        yield Condition("job-failed", name, WARNING, f"job {name} has failed", cause, logs)
    elif blocked and (cause := _fault(view, service, (), blocked, is_masked)):
        yield Condition("job-waiting", name, WARNING, f"job {name} cannot run", cause, _ps(service))
    if schedule is None or schedule.suspended:
        return
    overdue = view.now - next_due(schedule, service.due_at)
    if overdue > GRACE_SECONDS:
        reason = "its previous run has not ended" if late else "no leader started it in time"
        cause = f"it was due {duration(overdue)} ago, and {reason}"
        yield Condition(
            "job-missed", name, WARNING, f"job {name} has missed a run", cause, _ps(service)
        )
