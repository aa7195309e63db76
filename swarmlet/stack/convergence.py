"""Decides when a service has converged, and which progress lines are shown until then. Pure.

Convergence looks at what the API says, again and again, and answers each time with a Look: the
lines to show, whether it is over, and why it failed if it did. It follows the docker client
(all tasks run, then they are watched for a while) and goes beyond it in one thing: a service that
cannot start is given up with the reason, where the docker client waits for ever.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypeAlias

from swarmlet.docker.tasks import host_names, how_far, place_of
from swarmlet.docker.times import parse_moment
from swarmlet.model.specs import BACKOFF_LIMIT
from swarmlet.util.numerals import SHORT_ID, is_number
from swarmlet.util.records import dataclass
from swarmlet.util.texts import printable

Document: TypeAlias = Mapping[str, Any]

#: Docker's states of a task in their order; what comes after running is the end of it.
STATES = (
    "new", "allocated", "pending", "assigned", "accepted", "preparing", "ready", "starting",
    "running", "complete", "shutdown", "failed", "rejected", "remove", "orphaned",
)  # fmt: skip
ORDER = {state: number for number, state in enumerate(STATES, 1)}
RUNNING = ORDER["running"]
#: The states of an update that the leader has not ended yet.
UNDER_WAY = ("updating", "rollback_started")
#: Bars beyond this number tell nobody anything (the docker client draws as many).
BARS_MAX = 20
BAR_CHARACTERS = 50
ERROR_CHARACTERS = 200
MONITOR_SECONDS = 5.0
#: A slot whose tasks failed so often, and that never ran, will not run by itself.
FAILURES_MAX = 3
#: Seconds that a global job may be without any node: one that has just joined is not up yet.
NO_NODE_SECONDS = 10.0
#: Seconds that the leader has to make a successor for a task that had failed before.
SUCCESSOR_SECONDS = 5.0
#: Seconds that a replica may wait for its data: its node may only be opening a new session.
BOUND_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Line:
    """*key* stays the same while *text* changes: on a terminal the line is redrawn in place."""

    key: str
    text: str
    is_error: bool = False
    #: Worth a line of its own where nothing can be redrawn.
    is_news: bool = True

    def __str__(self) -> str:
        return f"{self.key}: {self.text}"


@dataclass(frozen=True, slots=True)
class Look:
    lines: tuple[Line, ...]
    done: bool = False
    error: str = ""
    due_in: float = math.inf  # seconds until the next look says more though nothing has changed


class Convergence:
    """Mutable: one watcher steps it.

    *old_failures* counts what had failed before the change (count_failures); *wants_rollback*
    says that going back is what was asked for, and no failure. *unchanged_at* is the time of day
    at which a deployment found nothing to change in the service. Unless it *advises*, an error has
    only the cause: a rollback may have changed or removed the service when that is read.
    """

    def __init__(
        self,
        name: str,
        *,
        old_failures: Mapping[str, int] | None = None,
        wants_rollback: bool = False,
        unchanged_at: float | None = None,
        advises: bool = True,
    ) -> None:
        self._advises = advises
        self._unchanged_at = unchanged_at
        self._name = name
        self._failures = 0
        self._wants_rollback = wants_rollback
        self._old_failures = old_failures or {}
        self._forgiven = self._old_failures
        self._stable_since: float | None = None
        self._was_stable = False
        self._no_node_since: float | None = None
        self._stuck_since: float | None = None
        self._held_since: float | None = None

    def forgive(self, tasks: Sequence[Document]) -> None:
        """Let the failures so far be no reason to stop waiting while the swarm keeps trying."""
        self._forgiven = count_failures(tasks)

    def step(
        self,
        service: Document,
        tasks: Sequence[Document],
        nodes: Sequence[Document],
        now: float,
        waiting: Collection[str] = (),
    ) -> Look:
        """Look once. *tasks* are those of the current spec; *now* is a monotonic clock.

        The places *waiting* for their nodes are not waited for here.
        """
        if error := self._held_by_data(service, now):
            return Look((), error=error)
        if _is_job(service):
            return self._step_job(service, tasks, nodes, now)
        status = service.get("UpdateStatus") or {}
        state, message = status.get("State", ""), status.get("Message", "")
        if state in ("paused", "rollback_paused") and not self._has_recovered(service, tasks):
            what = "update" if state == "paused" else "rollback"
            return Look((), error=f"the {what} of {self._name} paused: {message}")
        rolls_back = state in ("rollback_started", "rollback_completed")
        up = {node["ID"] for node in nodes if node["Status"]["State"] != "down"}
        current = _current(tasks, up, service)
        current = {key: task for key, task in current.items() if place_of(task) not in waiting}
        left_out = self._left_out(service, state, current)
        if _is_global(service) and not left_out:
            # A task that was stopped stays in the list, also where no other is to follow it.
            current = {key: task for key, task in current.items() if not _was_stopped(task)}
        wanted = _wanted(service, current) - len(waiting)
        running = sum(_is_running(task) or _is_finished(task, service) for task in current.values())
        word = "rolling back update: " if rolls_back else ""
        progress = f"{word}{running} out of {wanted} tasks"
        if running > wanted:
            progress = f"{word}{running} tasks run, {wanted} are wanted"
        if _is_global(service) and not current:
            progress = "waiting for new tasks"
        lines = [Line("overall progress", progress)]
        if rolls_back and message:
            lines.append(Line("rollback", message))
        lines += _task_lines(self._name, current, wanted, nodes)
        if waiting:
            named = ", ".join(
                f"{self._name}.{place}" for place in sorted(waiting, key=int)[:BARS_MAX]
            )
            lines.append(Line("later", f"{named}: when the node is back, see `swarmlet node ls`"))
        failures = self._count_new(tasks)
        # A node starts a task again by itself, and between two looks it runs: only the count tells.
        has_failed_since, self._failures = failures > self._failures, failures
        is_stable = running == wanted and not (_is_global(service) and not current)
        is_stable = is_stable and self._held_since is None
        if is_stable and not (has_failed_since and self._stable_since is not None):
            if self._stable_since is None and self._unchanged_at is not None:
                ran = self._unchanged_at - max(map(_state_since, current.values()), default=0.0)
                self._stable_since = now - max(ran, 0.0)
            return self._verify(service, lines, state, now, may_end=wanted > 0 or not waiting)
        is_next_node = _is_global(service) and state in UNDER_WAY and not has_failed_since
        if self._stable_since is not None and not is_next_node:
            lines.append(Line("verify", "Detected task failure", is_error=True))
        self._stable_since = None
        error = left_out or self._hopeless(service, tasks, current)
        return Look(tuple(lines), error=error or self._given_up(service, current, now))

    def _held_by_data(self, service: Document, now: float) -> str:
        """Name a replica that waits for the node with its volumes, once that has lasted."""
        held = next((one for one in service.get("Bindings") or () if one["Waiting"]), None)
        stuck = (one for one in service.get("WaitingForVolumes") or () if one["Stuck"])
        held = held or next(stuck, None)
        if held is None or self._held_since is None:
            self._held_since = now if held else None
        if held is None or self._held_since is None or now - self._held_since < BOUND_SECONDS:
            return ""
        replica, advice = f"{self._name}.{held['Slot']}", ""
        if "Stuck" in held:
            advice = ". It starts when the volume is available, but this command stops waiting"
        elif "--abandon-data" not in held["Waiting"]:
            advice = (
                ". It starts when that node can run it, but this command stops waiting; `swarmlet "
                f"service update --abandon-data {replica}` starts it elsewhere without that data"
            )
        return f"{replica} {held['Waiting']}{advice}"

    def _has_recovered(self, service: Document, tasks: Sequence[Document]) -> bool:
        """Whether all tasks of an unchanged service run, although an earlier update paused."""
        if self._unchanged_at is None or _is_global(service):
            return False  # without a task of this spec on each node, that cannot be told
        well = {_place(task) for task in tasks if _is_running(task) or _is_finished(task, service)}
        return len(well) == _wanted(service, {})

    def _given_up(self, service: Document, current: Mapping[str, Document], now: float) -> str:
        """Name a task that failed before the change and gets no successor, once all others run."""
        policy = service["Spec"]["TaskTemplate"].get("RestartPolicy") or {}
        may_end = policy.get("Condition") == "none" or policy.get("MaxAttempts")
        left = [t for t in current.values() if not _is_running(t) and not _is_finished(t, service)]
        if not (may_end and left and all(map(_is_last_try, left))):
            self._stuck_since = None
            return ""
        if self._stuck_since is None:
            self._stuck_since = now
        if now - self._stuck_since < SUCCESSOR_SECONDS:
            return ""
        return self._explain(left[:1], _failures_of(left[0]), for_good=True)

    def _left_out(self, service: Document, state: str, current: Mapping[str, Document]) -> str:
        """Name a place where start-first has ended with the old task; "" if there is none."""
        key = {"completed": "UpdateConfig", "rollback_completed": "RollbackConfig"}.get(state)
        config = service["Spec"].get(key) or {}
        may_fail = config.get("FailureAction") == "continue" or config.get("MaxFailureRatio")
        if config.get("Order") != "start-first" or not may_fail:
            return ""
        for _, task in sorted(current.items()):
            if ORDER.get(task["Status"]["State"], 0) > RUNNING and not _is_finished(task, service):
                why = _one_line(_why(task) or "its new task did not stay up")
                return (
                    f"{self._name}.{place_of(task)[:SHORT_ID]} was not updated: {why}. See "
                    f"`swarmlet service ps --no-trunc {self._name}`, then correct it with "
                    "`swarmlet service update`"
                )
        return ""

    def _step_job(
        self, service: Document, tasks: Sequence[Document], nodes: Sequence[Document], now: float
    ) -> Look:
        """A job is over when a task has ended well in each of its places."""
        if schedule := (service["Spec"].get("Swarmlet") or {}).get("Schedule"):
            return Look((Line("job", f"runs by its schedule: {schedule['Cron']}"),), done=True)
        if (service.get("JobStatus") or {}).get("CompletedEarlier"):
            return Look((Line("job", "complete"),), done=True)
        lost = {node["ID"] for node in nodes if node["Status"]["State"] == "down"}
        lost |= {node["ID"] for node in nodes if node["Spec"]["Availability"] == "drain"}
        places: dict[str, Document] = {}
        for task in sorted(tasks, key=lambda task: str(task["CreatedAt"])):
            before = places.get(_place(task))
            away = _is_global(service) and task.get("NodeID") in lost and not _is_complete(task)
            if not away and (before is None or not _is_complete(before)):
                places[_place(task)] = task
        counts = service["Spec"]["Mode"].get("ReplicatedJob") or {}
        wanted = counts.get("TotalCompletions", len(places))
        completed = sum(map(_is_complete, places.values()))
        if _is_global(service) and not places:
            return Look(
                (Line("job progress", "waiting for tasks"),), error=self._no_node(service, now)
            )
        self._no_node_since = None
        lines = [Line("job progress", f"{completed} out of {wanted} complete")]
        lines += _task_lines(self._name, places, wanted, nodes)
        if completed >= wanted:
            return Look((*lines, Line("job", "complete")), done=True)
        left = {place: task for place, task in places.items() if not _is_complete(task)}
        failed = [task for task in tasks if _place(task) in left]
        error = self._over_limit(service, tasks) or self._hopeless(service, failed, left)
        return Look(tuple(lines), error=error)

    def _over_limit(self, job: Document, tasks: Sequence[Document]) -> str:
        """Say that a job has ended because its slots together have failed too often, if it has."""
        limit = (job["Spec"].get("Labels") or {}).get(BACKOFF_LIMIT, "")
        failed = [task for task in tasks if task["Status"]["State"] == "failed"]
        if not is_number(limit) or len(failed) <= int(limit):
            return ""
        return self._explain(failed, len(failed), for_good=True)

    def _no_node(self, job: Document, now: float) -> str:
        """Say that no node is to run a global *job*, once that has lasted; else return ""."""
        is_wanted = (job.get("ServiceStatus") or {}).get("DesiredTasks") != 0
        if is_wanted or self._no_node_since is None:
            self._no_node_since = now
        if now - self._no_node_since < NO_NODE_SECONDS:
            return ""
        return (
            f"no node can run {self._name}: none is ready, active and meets its constraints. It "
            "runs when there is one, but this command stops waiting; see `swarmlet node ls`, then "
            "change its constraints, or use --detach"
        )

    def _verify(
        self, service: Document, lines: list[Line], state: str, now: float, *, may_end: bool
    ) -> Look:
        """*may_end*: an update under way has some place that does not wait for its node."""
        if self._stable_since is None:
            self._stable_since = now
        monitor = _monitor(service)
        left = monitor - (now - self._stable_since)
        if left > 0:
            seconds = math.ceil(left)
            news = not self._was_stable
            self._was_stable = True
            text = (
                f"Waiting {seconds} second{'s' * (seconds != 1)} to verify that tasks are stable..."
            )
            return Look((*lines, Line("verify", text, is_news=news)), due_in=left - seconds + 1)
        if state in UNDER_WAY and may_end:
            # The leader still watches the last tasks. Or, of a global service, there are nodes
            # whose turn has not come: they have no new task to count.
            return Look(tuple(lines))
        verified = (
            *lines,
            *_bound_lines(service),
            Line("verify", f"Service {self._name} converged"),
        )
        if state.startswith("rollback") and not self._wants_rollback:
            reason = (service.get("UpdateStatus") or {}).get("Message", "")
            return Look(verified, done=True, error=f"{self._name} was rolled back: {reason}")
        return Look(verified, done=True)

    def _hopeless(
        self, service: Document, tasks: Sequence[Document], current: Mapping[str, Document]
    ) -> str:
        """Why waiting longer is of no use; "" while there is hope."""
        failures: dict[str, list[Document]] = {}
        for task in tasks:
            if self._new_failures_of(task):
                failures.setdefault(_place(task), []).append(task)
        policy = service["Spec"]["TaskTemplate"].get("RestartPolicy") or {}
        for place, failed in sorted(failures.items()):
            live = current.get(place)
            count = self._count_new(failed)
            if live is not None and _is_running(live) and live not in failed:
                continue
            ends = live is None or ORDER.get(live["Status"]["State"], 0) > RUNNING
            gives_up = policy.get("Condition") == "none" or (
                0 < policy.get("MaxAttempts", 0) < count
            )
            recent = sum(_failures_of(task) - self._forgiven.get(task["ID"], 0) for task in failed)
            # The history may be too short to show that all attempts are used up.
            may_be_last = ends and policy.get("MaxAttempts")
            if (count if may_be_last else recent) >= FAILURES_MAX or (gives_up and ends):
                return self._explain(failed, count, ends and gives_up)
        return ""

    def _new_failures_of(self, task: Document) -> int:
        return _failures_of(task) - self._old_failures.get(task["ID"], 0)

    def _count_new(self, tasks: Sequence[Document]) -> int:
        return sum(self._new_failures_of(task) for task in tasks)

    def _explain(self, failed: Sequence[Document], count: int, for_good: bool) -> str:
        last = max(failed, key=lambda task: str(task["CreatedAt"]))
        slot = place_of(last)[:SHORT_ID]
        times = "failed" if count == 1 else f"failed {count} times"
        why = _one_line(_why(last) or last["Status"].get("Message", ""))
        if not self._advises:
            return f"{self._name}.{slot} {times}: {why}"
        after = (
            "Its restart policy does not start it again"
            if for_good
            else "The swarm keeps trying, but this command stops waiting"
        )
        return (
            f"{self._name}.{slot} {times}: {why}. {after}; see `swarmlet service ps --no-trunc "
            f"{self._name}` and `swarmlet service logs {self._name}`, then correct it with "
            f"`swarmlet service update`, or remove it with `swarmlet service rm {self._name}`"
        )


def _bound_lines(service: Document) -> list[Line]:
    """Say which nodes the replicas of *service* are bound to from now on."""
    bindings = service.get("Bindings") or []
    nodes = list(dict.fromkeys(one["Hostname"] for one in bindings))[:BARS_MAX]
    if not nodes:
        return []
    where = f"node{'s' * (len(nodes) > 1)} {', '.join(nodes)}"
    names = [*bindings[0]["Volumes"], *bindings[0].get("Directories", ())]
    kind = f"volume{'s' * (len(names) > 1)} " if bindings[0]["Volumes"] else ""
    volumes = f"{kind}{', '.join(names)}"
    return [Line("data", f"{service['Spec']['Name']} is bound to {where} by {volumes}")]


def rotation_lines(swarm: Document, nodes: Sequence[Document]) -> list[Line]:
    """How far the nodes have moved to the newest root certificate."""
    wanted = swarm["TLSInfo"]
    issuer = ("CertIssuerSubject", "CertIssuerPublicKey")

    def count(names: Sequence[str]) -> str:
        moved = [all(n["Description"]["TLSInfo"][k] == wanted[k] for k in names) for n in nodes]
        return f"{sum(moved)} out of {len(nodes)} nodes"

    away = [n["Description"]["Hostname"] for n in nodes if n["Status"]["State"] == "down"]
    lines = [Line("trust the new root", count(["TrustRoot"])), Line("signed by it", count(issuer))]
    if away:
        lines.append(Line("away, and not waited for", ", ".join(sorted(away))))
    return lines


def count_failures(tasks: Sequence[Document]) -> dict[str, int]:
    """How often each task has failed so far."""
    return {task["ID"]: count for task in tasks if (count := _failures_of(task))}


def _failures_of(task: Document) -> int:
    """Its own end, and the times that its node started it again, but not after a power cut."""
    status = task["Status"]
    ended = status["State"] in ("failed", "rejected")
    return max(0, int(status.get("Attempt", 0) - status.get("LostAttempts", 0))) + ended


def awaited_nodes(service: Document, nodes: Sequence[Document]) -> set[str]:
    """The nodes that are away, if tasks of *service* wait for theirs."""
    own = service["Spec"].get("Swarmlet") or {}
    is_pinned = own.get("Offline") == "pin" or "Bindings" in service
    if "Replicated" not in service["Spec"]["Mode"] or not (is_pinned or own.get("ReplaceAfter")):
        return set()
    return {
        node["ID"]
        for node in nodes
        if node["Spec"]["Availability"] != "drain"
        if node["Status"]["State"] == "down"
        or (is_pinned and node["Spec"]["Availability"] == "pause")
    }


def waiting_places(wanted: Sequence[Document], awaited: Collection[str]) -> set[str]:
    """The places whose *wanted* tasks, of any version, are all on *awaited* nodes."""
    elsewhere = {place_of(task) for task in wanted if task.get("NodeID") not in awaited}
    return {place_of(task) for task in wanted} - elsewhere


def _current(tasks: Sequence[Document], up: set[str], service: Document) -> dict[str, Document]:
    """The one task that counts in each place: lowest desired state, then lowest observed."""
    chosen: dict[str, Document] = {}
    for task in tasks:
        node = task.get("NodeID", "")
        if node and node not in up and not _is_finished(task, service):
            continue
        place = _place(task)
        other = chosen.get(place)
        if other is None or _rank(task) < _rank(other):
            chosen[place] = task
    return chosen


def _rank(task: Document) -> tuple[int, int, str]:
    # Of two that have ended the younger one counts, so its creation is taken backwards.
    observed = ORDER.get(task["Status"]["State"], 0)
    age = "".join(chr(0x10FFFF - ord(c)) for c in str(task["CreatedAt"]))
    return (ORDER.get(task["DesiredState"], 0), min(observed, RUNNING + 1), age)


def _place(task: Document) -> str:
    return place_of(task).zfill(9)  # so that they are in order


def _state_since(task: Document) -> float:
    return parse_moment(task["Status"]["Timestamp"]).timestamp()


def _is_job(service: Document) -> bool:
    return not service["Spec"]["Mode"].keys().isdisjoint(("ReplicatedJob", "GlobalJob"))


def _is_complete(task: Document) -> bool:
    return bool(task["Status"]["State"] == "complete")


def _is_last_try(task: Document) -> bool:
    """Whether it has failed, and the leader does not say when it tries again."""
    status = task["Status"]
    return status["State"] in ("failed", "rejected") and not _why(task).startswith("tried again")


def _was_stopped(task: Document) -> bool:
    return bool(task["Status"]["State"] == "shutdown")


def _wanted(service: Document, current: Mapping[str, Document]) -> int:
    if _is_global(service):
        return len(current)
    return int(service["Spec"]["Mode"]["Replicated"]["Replicas"])


def _is_global(service: Document) -> bool:
    return not service["Spec"]["Mode"].keys().isdisjoint(("Global", "GlobalJob"))


def _is_running(task: Document) -> bool:
    wanted = ORDER.get(task["DesiredState"], 0) <= RUNNING
    return wanted and task["Status"]["State"] == "running"


def _is_finished(task: Document, service: Document) -> bool:
    """It ended well and is not started again: nothing more will come."""
    policy = service["Spec"]["TaskTemplate"].get("RestartPolicy") or {}
    return task["Status"]["State"] == "complete" and policy.get("Condition") in (
        "none",
        "on-failure",
    )


def _monitor(service: Document) -> float:
    config = service["Spec"].get("UpdateConfig") or {}
    return (config.get("Monitor") or 0) / 1e9 or MONITOR_SECONDS


def _task_lines(
    name: str, current: Mapping[str, Document], wanted: int, nodes: Sequence[Document]
) -> list[Line]:
    if not 0 < wanted <= BARS_MAX:
        return []
    hostnames = host_names(nodes)
    lines = []
    for number, (_, task) in enumerate(sorted(current.items()), 1):
        place = hostnames.get(task.get("NodeID", ""), "?")
        key = place if place_of(task) == task.get("NodeID") else f"{number}/{wanted}"
        state = task["Status"]["State"]
        if error := _why(task):
            lines.append(Line(key, _one_line(error)[:ERROR_CHARACTERS], is_error=True))
        elif doing := how_far(task):
            lines.append(Line(key, f"{state:<9} {doing}", is_news=doing.startswith("waiting")))
        elif ORDER.get(state, 99) <= RUNNING:
            lines.append(Line(key, f"{state:<9} {_bar(ORDER[state])}", is_news=False))
        else:
            lines.append(Line(key, state, is_news=False))
    return lines


def _why(task: Document) -> str:
    """What is wrong with a task. Of one that waits for its next start: how it ended.

    Its error counts down the seconds until then, and each of them would be news.
    """
    status = task["Status"]
    field = "Message" if status["State"] == "ready" and status.get("Err") else "Err"
    return str(status.get(field, ""))


def _bar(step: int) -> str:
    filled = BAR_CHARACTERS * step // RUNNING
    if filled >= BAR_CHARACTERS:
        return f"[{'=' * BAR_CHARACTERS}>]"
    return f"[{'=' * filled}>{' ' * (BAR_CHARACTERS - filled)}]"


def _one_line(text: str) -> str:
    return " ".join(printable(text).split())
