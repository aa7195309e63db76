"""The tasks of services as `service ps` lists them, with earlier containers and the next start.

Pure. A node restarts containers that end there, and the cluster's state does not record it. Here
each container that ended has a row of its own, as a replaced task has with Docker. A task is shown
as running only if it does: not while it waits for its next start or for a node that is away, nor in
the middle of a crash loop without a word about that.
"""

from __future__ import annotations

import dataclasses
import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

from swarmlet.docker.units import human_age
from swarmlet.manager.bindings import Bindings, waiting_text
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.reaper import history_limit
from swarmlet.manager.slots import tried_again_at
from swarmlet.manager.view import View
from swarmlet.model import (
    Desired,
    End,
    Node,
    NodeState,
    Observation,
    Outcome,
    Task,
    TaskId,
    TaskState,
    last_words,
)
from swarmlet.model.identifiers import row_id
from swarmlet.model.localvolumes import is_bound, is_replaced_when_lost
from swarmlet.util.records import dataclass

#: Ends in a row that make a loop.
LOOP_ENDS = 3
#: A loop is over when its task has run for so many times as long as it used to, or so many seconds.
LOOP_OVER_TIMES, LOOP_OVER_SECONDS = 3, 10.0
#: A row's times are told apart by the microsecond.
TICK = 1e-6


@dataclass(frozen=True, slots=True)
class Row:
    """*task* as it is listed. Its node knows it, or the container that it was, as *source*."""

    task: Task
    seen: Observation
    source: str
    is_past: bool = False  # one of several containers of the task, which has a row itself


def rows_of(view: View, tasks: Iterable[Task], *, masked: bool = False) -> Iterator[Row]:
    """*tasks* has all tasks of a place, or none. *masked*: reasons quote no logs."""
    places: dict[tuple[str, object], list[Task]] = {}
    for task in tasks:
        places.setdefault((task.service, task.place), []).append(task)
    for mine in places.values():
        for task in mine:
            known = view.observations.get(task.id)
            began = task.created_at
            for end in known.ends if known is not None else ():
                yield _past(task, end, began)
                # An end that a node finds at its boot must not put the task above its successor.
                is_replaced = any(task.created_at < other.created_at <= end.at for other in mine)
                began = began + TICK if is_replaced else max(began + TICK, end.at)
            listed = dataclasses.replace(task, created_at=began) if known and known.ends else task
            yield Row(listed, _seen(view, task, mine, masked=masked), task.id)


def ids_beginning(view: View, start: str) -> dict[str, Task]:
    """The ids of rows that begin so, with their tasks. They cost much less than the rows."""
    tasks = view.state.tasks
    if (exact := tasks.get(TaskId(start))) is not None:
        return {start: exact}
    found: dict[str, Task] = {id_: tasks[id_] for id_ in tasks if id_.startswith(start)}
    for id_, known in view.observations.items():
        if known.ends and id_ in tasks:
            past = (row_id(end.container) for end in known.ends)
            found |= {row: tasks[id_] for row in past if row.startswith(start)}
    return found


def in_slots_of(tasks: Collection[Task], some: Iterable[Task]) -> list[Task]:
    """Those of *tasks* that share a place with one of *some*: rows_of() needs all of a place."""
    places: dict[str, set[object]] = {}
    for task in some:
        places.setdefault(task.service, set()).add(task.place)
    return [t for t in tasks if t.service in places and t.place in places[t.service]]


def recent(view: View, rows: Sequence[Row]) -> list[Row]:
    """*rows* without the oldest containers, where more have ended than the history may have."""
    past = sorted((row for row in rows if row.is_past), key=lambda row: row.task.created_at)
    services = {row.task.service for row in past}
    tasks = (row.task for row in rows if row.task.service in services)
    ended = Counter((task.service, task.place) for task in tasks if task.outcome)
    gone = set()
    for row in past:
        place = row.task.service, row.task.place
        if ended[place] > history_limit(view.state, row.task.service):
            ended[place] -= 1
            gone.add(row.source)
    return [row for row in rows if not (row.is_past and row.source in gone)]


def _past(task: Task, end: End, began: float) -> Row:
    if end.exit_code is None:
        state = TaskState.SHUTDOWN
    else:
        state = TaskState.FAILED if end.error else TaskState.COMPLETE
    # What it wrote last says why it ended, if no user did that.
    tail = (end.last_words,) if end.last_words and not end.by_hand else ()
    message = "finished" if state is TaskState.COMPLETE else state.name.lower()
    outcome = Outcome(
        state=state,
        at=end.at,
        message=message,
        error=end.error,
        exit_code=end.exit_code,
        log_tail=tail,
    )
    row = dataclasses.replace(
        task,
        id=row_id(end.container),
        desired=Desired.SHUTDOWN,
        outcome=outcome,
        created_at=began,
        updated_at=end.at,
    )
    seen = Observation(
        state=state,
        at=end.at,
        message=message,
        error=end.error,
        exit_code=end.exit_code,
        container=end.container,
        log_tail=tail,
    )
    return Row(row, seen, end.container, is_past=True)


def _seen(view: View, task: Task, siblings: list[Task], *, masked: bool) -> Observation:
    """What is to be shown of *task*; *siblings* are all of its place."""
    seen = view.status_of(task)
    if task.outcome is not None:
        if task.outcome.state is TaskState.REJECTED:
            at = tried_again_at(view, task, siblings)
            if at is not None:
                error = f"tried again {_in_time(at - view.now)}: {seen.error}"
                return dataclasses.replace(seen, error=error)
        return seen
    node = view.state.nodes.get(task.node)
    # Proxies send requests to what is shown as running, and it does run.
    goes_on = task.node in (view.serving or ()) and task.desired <= Desired.RUNNING
    if node is not None and node.state is NodeState.DOWN and not goes_on:
        return _away(view, task, node, siblings)
    if task.desired > Desired.RUNNING or seen.state.is_terminal:
        return seen
    ends = _ends_before(view, task, siblings, seen, masked=masked)
    if ends is None:
        return seen
    starts_at = seen.restarts_at or task.not_before
    waits = seen.restarts_at > 0 or starts_at > view.now
    parts = []
    if ends.is_loop(view, seen):
        span = human_age(view.now - ends.since).lower()
        parts.append(f"crash loop: ended {ends.count} times in {span}")
    if waits:
        parts.append(f"restarts {_in_time(starts_at - view.now)}, after {ends.reason}")
    elif seen.error:
        parts.append(seen.error)
    elif parts:
        parts.append(f"the last time with {ends.reason}")
    message = f"ended: {ends.reason}" if waits else seen.message
    return dataclasses.replace(seen, message=message, error="; ".join(parts))


# A node that is away.


def _away(view: View, task: Task, node: Node, siblings: Sequence[Task]) -> Observation:
    """The state of *task* is unknown: say what becomes of it."""
    name = name_of(node)
    state, message = TaskState.ORPHANED, "its node is down"
    is_replaced = any(
        other.outcome is None and other.desired <= Desired.RUNNING and other.node != task.node
        for other in siblings
    )
    due = _replaced_at(view, task, node)
    if task.desired > Desired.RUNNING:
        error = f"moved off node {name}" if is_replaced else f"stops when node {name} is back"
        error += ", which is down"
    elif is_replaced:
        error = f"node {name} is down; another task will replace this one"
    elif due is not None and view.serving is not None:
        error = f"node {name} does not answer; without a leader nothing is started elsewhere"
    elif due is not None:
        error = f"node {name} is down; started elsewhere {_in_time(due - view.now)}"
    else:
        state, message = TaskState.PENDING, "waits for its node"
        error = _why_it_waits(view, task, name, siblings)
    return Observation(state=state, at=node.state_since, message=message, error=error)


def _why_it_waits(view: View, task: Task, node: str, siblings: Sequence[Task]) -> str:
    service = view.state.services.get(task.service)
    bound = service is not None and is_bound(service)
    if service and bound and (binding := Bindings(view).find(service, task.slot, siblings)):
        return waiting_text(binding, "down")
    text = f"waits for its node {node}, which is down"
    if service is not None and service.spec.is_job and task.slot:
        return f"{text} and may still run it; `swarmlet node rm {node}` starts it elsewhere"
    return text


def _replaced_at(view: View, task: Task, node: Node) -> float | None:
    """When *task* is started elsewhere; None: it stays with its node."""
    service = view.state.services.get(task.service)
    if service is None or not is_replaced_when_lost(service):
        return None
    return node.state_since + service.spec.replace_after


# Tasks that end again and again.


@dataclass(frozen=True, slots=True)
class _Ends:
    """The ends before the present life of a task: how many since when, and the last of them."""

    count: int
    since: float
    at: float
    reason: str

    def is_loop(self, view: View, seen: Observation) -> bool:
        if self.count < LOOP_ENDS:
            return False
        usual = (self.at - self.since) / self.count
        has_run = view.now - seen.at if seen.state is TaskState.RUNNING else 0.0
        return has_run < max(LOOP_OVER_TIMES * usual, LOOP_OVER_SECONDS)


def _ends_before(
    view: View, task: Task, siblings: Sequence[Task], seen: Observation, *, masked: bool
) -> _Ends | None:
    failed = [
        other
        for other in siblings
        if other.outcome is not None
        and other.desired <= Desired.RUNNING
        and other.outcome.state in (TaskState.FAILED, TaskState.COMPLETE)
        and other.spec_version == task.spec_version
        and other.created_at < task.created_at
    ]
    count = seen.attempt + (seen.restarts_at > 0) + len(failed)
    count -= sum(end.by_hand for end in seen.ends)
    for other in failed:
        known = view.observations.get(other.id)
        count += known.attempt if known is not None else 0
    since = min((other.created_at for other in failed), default=task.created_at)
    if seen.ends:
        last = seen.ends[-1]
        at, code, error, words = last.at, last.exit_code, last.error, last.last_words
    elif failed:
        out = max(failed, key=lambda other: other.created_at).outcome
        assert out is not None
        at, code, error, words = out.at, out.exit_code, out.error, last_words(out.log_tail)
    else:
        return None
    return _Ends(count, since, at, _reason(code, error, "" if masked else words))


def _reason(code: int | None, error: str, words: str) -> str:
    """`exit code 1: cannot open /data: No such file`"""
    error = error.removeprefix("task: ")
    if code is None:
        return error
    parts = [f"exit code {code}", "" if error.startswith("non-zero exit") else error, words]
    return ": ".join(filter(None, parts))


def _in_time(seconds: float) -> str:
    return f"in {human_age(math.ceil(seconds))}".lower() if seconds > 0 else "now"
