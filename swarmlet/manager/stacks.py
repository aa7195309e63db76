"""The rules for the revisions of stacks, and for followed stacks. Pure.

The leader's process calls begin() before the first change, and succeed() or fail() after the last
(stack/deployer.py). The revision keeps what was submitted until then, so that the next leader can
go on. One that is too large for that counts as interrupted soon after a change of leader. So does
that of a client of 1.0.0, which deploys by itself, when its heartbeats end.

A rollback is a revision that names the one that it restores, so the user who asks for it needs no
right to see or change the specs.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager import levels
from swarmlet.manager.deployments import Deployments, id_of, is_resumable
from swarmlet.manager.errors import BadRequest, Conflicting, NotFound
from swarmlet.manager.stackcontent import Content, changes, decode, drift, encode, snapshot
from swarmlet.model import (
    NAMESPACE,
    DeployState,
    FleetRevision,
    FollowedStack,
    ServiceSpec,
    StackRevision,
    Table,
)
from swarmlet.model.replicatedvolumes import named_mounts
from swarmlet.model.stacks import FOLLOWED_MAX, LEASE_SECONDS, short_id
from swarmlet.util.records import dataclass

DEPLOYING, DEPLOYED, FAILED, INTERRUPTED = DeployState
#: Revisions of one stack, and how many of the deployed ones keep their images.
REVISIONS_MAX: Final = 10
WITH_IMAGES_MAX: Final = 3
#: The compressed content of one revision. The bytes of all of them, with the secrets and configs
#: that only they still need.
CONTENT_BYTES_MAX: Final = 256 << 10
BYTES_MAX: Final = 4 << 20
#: About what a revision takes besides its content and its message.
REVISION_BYTES: Final = 1024
#: Revisions that one change deletes to make room.
EVICTED_MAX: Final = 100
#: A larger submission is not stored.
SUBMISSION_BYTES_MAX: Final = 160 << 10
CHANGES_MAX: Final = 20
MESSAGE_MAX: Final = 2000
WARNINGS_MAX, WARNING_CHARACTERS_MAX = 20, 500
REJECTED_MAX: Final = 16


@dataclass(frozen=True, slots=True)
class Report:
    """What the leader's process has last found of a followed stack's source."""

    at: float
    wanted: str = ""
    waiting: str = ""  # why that is not deployed yet
    error: str = ""


class Activity:
    """What one leader has heard from deployers and from its process. None of it is stored."""

    def __init__(self, now: float) -> None:
        self._began = now  # the deployers have yet to find this leader
        self._heartbeats: dict[str, float] = {}
        self.reports: dict[str, Report] = {}
        self.deployments = Deployments()

    def hear(self, revision: str, now: float) -> None:
        recent = {id_: at for id_, at in self._heartbeats.items() if now - at < LEASE_SECONDS}
        self._heartbeats = recent | {revision: now}

    def state_of(self, row: StackRevision, now: float) -> DeployState:
        deployment = self.deployments.find(row.stack, id_of(row))
        if is_resumable(row) or (deployment is not None and deployment.outcome is None):
            return row.state
        heard = max(self._began, row.created_at, self._heartbeats.get(row.id, 0.0))
        return INTERRUPTED if row.state is DEPLOYING and now - heard >= LEASE_SECONDS else row.state


def by_stack(state: ClusterState) -> dict[str, list[StackRevision]]:
    """The revisions of each stack, the oldest first."""
    return grouped(state.rows(Table.STACK_REVISION).values())


def grouped[R: (StackRevision, FleetRevision)](revisions: Iterable[R]) -> dict[str, list[R]]:
    found: dict[str, list[R]] = {}
    for row in sorted(revisions, key=lambda row: row.number):
        found.setdefault(row.stack, []).append(row)
    return found


def revision_id(stack: str, number: int) -> str:
    return f"{stack}/{number}"


def find(state: ClusterState, stack: str, number: int) -> StackRevision:
    """Raises NotFound."""
    row: StackRevision | None = state.find(Table.STACK_REVISION, revision_id(stack, number))
    if row is None:
        raise NotFound("revision", f"{number} of stack {stack}")
    return row


def followed(state: ClusterState, stack: str) -> FollowedStack | None:
    row: FollowedStack | None = state.find(Table.FOLLOWED_STACK, stack)
    return row


def last_deployed(rows: Sequence[StackRevision]) -> StackRevision | None:
    return next((row for row in reversed(rows) if row.state is DEPLOYED), None)


def _content_of(row: StackRevision | None) -> Content:
    return decode(row.content) if row and row.content else Content()


# Deployments.


def begin(draft: Draft, activity: Activity, asked: StackRevision) -> StackRevision:
    """Add *asked* as the next revision of its stack, and return it. Raises ControlError.

    If the stack was changed in another way since its last deployment, what it is now becomes a
    revision first. Otherwise a rollback would undo those changes, too.
    """
    rows, now = by_stack(draft.state).get(asked.stack, []), asked.created_at
    newest, good = rows[-1] if rows else None, last_deployed(rows)
    if newest and activity.state_of(newest, now) is DEPLOYING and _excludes(newest, asked):
        raise Conflicting(
            f"revision {newest.number} of stack {asked.stack} is being deployed by {newest.by}; "
            f"wait until `swarmlet stack history {asked.stack}` shows its end"
        )
    for row in rows:
        if row.state is DEPLOYING and activity.state_of(row, now) is INTERRUPTED:
            draft.put(replace(row, state=INTERRUPTED))
        elif row.submission:  # the next leader must not deploy it over this one
            draft.put(replace(row, submission=b""))
    # Without any deployed revision, an atomic deployment returns to whatever it has found.
    if newest is None or newest is good or (asked.atomic and not good and not newest.atomic):
        content = snapshot(draft.state, asked.stack)
        if drift(before := _content_of(good), content) and (good is None or good.content):
            found = StackRevision(id="", stack=asked.stack, created_at=now, is_found=True)
            found = replace(found, incomplete_jobs=_incomplete_jobs(draft.state, content))
            found = _with_files_of(good, found)
            content = replace(content, waits=before.waits)
            good = _append(draft, rows, _deployed(found, before, content, now))
    if asked.atomic and good and not good.content:
        raise BadRequest(
            f"stack {asked.stack} is too large to be kept, so it cannot be rolled back"
        )
    is_kept = levels.has(draft.state, levels.RELEASE_1_1)
    if not is_kept or len(asked.submission) > SUBMISSION_BYTES_MAX:
        asked = replace(asked, submission=b"")
    row = _append(draft, rows, replace(asked, fallback=good.number if good else 0))
    _evict(draft, asked.stack)
    return row


def _with_files_of(other: StackRevision | None, row: StackRevision) -> StackRevision:
    return replace(row, unset=other.unset if other else (), files=other.files if other else b"")


def with_new_files(state: ClusterState, asked: StackRevision) -> StackRevision | None:
    """The newest revision with the files of *asked*, which has changed no object.

    None if it has them already, or if it is not what runs.
    """
    earlier = (row for row in by_stack(state).get(asked.stack, ()) if row.id != asked.id)
    row = max(earlier, key=lambda row: row.number, default=None)
    if not (row and row.state is DEPLOYED and asked.files) or _with_files_of(asked, row) == row:
        return None
    if drift(_content_of(row), snapshot(state, row.stack)):
        return None
    return replace(_with_files_of(asked, row), warnings=asked.warnings)


def renew_files(draft: Draft, asked: StackRevision) -> None:
    if row := with_new_files(draft.state, asked):
        draft.put(row)


def _incomplete_jobs(state: ClusterState, content: Content) -> tuple[str, ...]:
    done = {(task.service, task.spec_version) for task in state.tasks.values() if task.completed}
    return tuple(
        one.spec.name
        for one in state.services.values()
        if one.spec.name in content.services and _is_single_run(one.spec)
        if not one.completed_earlier and (one.id, one.spec_version) not in done
    )


def _is_single_run(spec: ServiceSpec) -> bool:
    return spec.is_job and spec.schedule is None


def completed_jobs(row: StackRevision) -> list[str]:
    """Those that a rollback to *row* does not run again."""
    jobs = (name for name, spec in _content_of(row).services.items() if _is_single_run(spec))
    return sorted(set(jobs).difference(row.incomplete_jobs))


def version_of(state: ClusterState, stack: str) -> str:
    """A text that differs once an object of the stack has changed."""
    content = snapshot(state, stack)
    kinds = "services", "networks", "secrets", "configs"
    ordered = {kind: dict(sorted(getattr(content, kind).items())) for kind in kinds}
    return hashlib.sha256(encode(Content(**ordered))).hexdigest()[:32]


def _excludes(running: StackRevision, asked: StackRevision) -> bool:
    """Plain deployments may overlap, as with Docker. A rollback would undo the other's changes."""
    return any(row.atomic or row.restores is not None for row in (running, asked))


def _append(draft: Draft, rows: list[StackRevision], row: StackRevision) -> StackRevision:
    number = rows[-1].number + 1 if rows else 1
    row = replace(row, id=revision_id(row.stack, number), number=number, updated_at=row.created_at)
    draft.put(row)
    rows.append(row)
    return row


def _deployed(row: StackRevision, before: Content, content: Content, now: float) -> StackRevision:
    lines, data = changes(before, content), encode(content)
    if len(lines) > CHANGES_MAX:
        lines[CHANGES_MAX:] = [f"and {len(lines) - CHANGES_MAX} more"]
    row = replace(row, state=DEPLOYED, updated_at=now, changes=tuple(lines), submission=b"")
    if len(data) > CONTENT_BYTES_MAX:
        return replace(row, message="the stack is too large to be kept")
    return replace(row, content=data, images=content.images(), payloads=content.payloads())


def unfinished(state: ClusterState, stack: str, number: int) -> StackRevision:
    """The revision that a deployer still works on. Raises NotFound, Conflicting."""
    row = find(state, stack, number)
    if row.state is not DEPLOYING:
        raise Conflicting(
            f"revision {number} of stack {stack} has ended as {row.state}; see `swarmlet stack "
            f"history {stack}`"
        )
    return row


def succeed(
    draft: Draft,
    row: StackRevision,
    waits: Mapping[str, Mapping[str, str]],
    now: float,
    *,
    has_changed: bool,
    is_verified: bool = True,
) -> int:
    """Finish *row* with what the stack is now. Return the number of the revision that has that."""
    earlier = [one for one in by_stack(draft.state)[row.stack] if one.number < row.number]
    good, content = last_deployed(earlier), snapshot(draft.state, row.stack)
    before = _content_of(good)
    is_same = not has_changed and row.restores is None and not drift(before, content)
    if good and good is earlier[-1] and is_same:
        renew_files(draft, row)
        draft.delete(row)
        number = good.number
    else:
        # Manifests may deploy only a part of their namespace.
        both = {**before.waits, **waits}
        kept = {
            name: {other: how for other, how in both[name].items() if other in content.services}
            for name in content.services.keys() & both.keys()
        }
        if not is_verified:
            row = replace(row, incomplete_jobs=_incomplete_jobs(draft.state, content))
        draft.put(_deployed(row, before, replace(content, waits=kept), now))
        number = row.number
    if (follow := followed(draft.state, row.stack)) and row.is_followed:
        draft.put(replace(follow, applied=row.source, revision=number, error="", images=()))
    elif follow and row.restores and row.restores == follow.revision:
        draft.put(replace(follow, revision=number))
    _evict(draft, row.stack)
    return number


def fail(draft: Draft, row: StackRevision, state: DeployState, message: str, now: float) -> int:
    """Finish *row*, and return the number of the revision that rolls it back; 0 if none does."""
    message = message[:MESSAGE_MAX]
    draft.put(replace(row, state=state, message=message, updated_at=now, submission=b""))
    if (follow := followed(draft.state, row.stack)) and row.is_followed and state is FAILED:
        error = f"{message} ({short_id(row.source)} has failed)"
        draft.put(replace(_rejecting(follow, row.source), error=error, images=()))
    rows = by_stack(draft.state)[row.stack]
    if not row.atomic or row.number != rows[-1].number:
        return 0
    target = next((one for one in rows if one.number == row.fallback), None)
    rollback = StackRevision(
        id="",
        stack=row.stack,
        created_at=now,
        by=row.by,
        via=row.via,
        detail=row.detail,
        restores=row.fallback,
        source=target.source if target else "",
        warnings=rollback_warnings(draft.state, row.stack, row.fallback),
    )
    return _append(draft, rows, _with_files_of(target, rollback)).number


def rollback_of(state: ClusterState, row: StackRevision) -> int:
    """The number of the revision that rolls the atomic *row* back; 0 if there is none."""
    later = state.find(Table.STACK_REVISION, revision_id(row.stack, row.number + 1))
    is_undone = row.atomic and row.state in (FAILED, INTERRUPTED)
    return row.number + 1 if is_undone and later and later.restores is not None else 0


def rollback_warnings(state: ClusterState, stack: str, number: int) -> tuple[str, ...]:
    """What a return to revision *number* does not undo, and how to get the data of that time."""
    rows = by_stack(state).get(stack, [])
    then, now = (
        _content_of(next((r for r in rows if r.number == number), None)),
        snapshot(state, stack),
    )
    found = []
    later = (name for name, spec in now.services.items() if spec != then.services.get(name))
    if number and (jobs := sorted(name for name in later if _is_single_run(now.services[name]))):
        found.append(
            f"Migrations are not undone: what {', '.join(jobs)} did to the data stays, and jobs "
            f"that had completed for revision {number} are not run again."
        )
    if saved := next((row for row in rows if row.number > number and row.backup), None):
        mounts = (one for spec in then.services.values() for one in named_mounts(spec.task))
        volumes = sorted(
            {one.source for one in mounts if not one.read_only and "{{" not in one.source}
        )
        command = f"swarmlet backup restore-volume --id {saved.backup}"
        found.append(f"Backup {saved.backup} has the data from before revision {saved.number}.")
        found += (f"To restore it: {command} {one} --as {one}-restored" for one in volumes)
    return tuple(found[:WARNINGS_MAX])


def rollback_target(state: ClusterState, stack: str, number: int) -> StackRevision:
    """Revision *number*, or with 0 the last deployed one before the newest. Raises BadRequest."""
    rows = by_stack(state).get(stack, [])
    kept = {row.number: row for row in rows if row.content and row.images}
    if not number:
        number = max((one for one in kept if one != rows[-1].number), default=0)
    if (target := kept.get(number)) is None:
        which = f"revision {number}" if number else "an earlier revision"
        others = f"those that can be restored are {', '.join(map(str, kept))}; " if kept else ""
        raise BadRequest(
            f"stack {stack} cannot return to {which}: {others * bool(number)}see `swarmlet stack "
            f"history {stack}`"
        )
    return target


def roll_back(draft: Draft, activity: Activity, asked: StackRevision, number: int) -> StackRevision:
    """Begin *asked* as a rollback to what rollback_target() finds. Raises ControlError."""
    target = rollback_target(draft.state, asked.stack, number)
    stack, number = asked.stack, target.number
    asked = replace(asked, warnings=rollback_warnings(draft.state, stack, number))
    asked = _with_files_of(target, asked)
    row = begin(draft, activity, replace(asked, restores=number, source=target.source))
    if (follow := followed(draft.state, stack)) and follow.revision != number:
        if follow.applied and follow.applied != target.source:  # or it would be deployed again
            error = f"{short_id(follow.applied)} was rolled back by {asked.by}"
            follow = replace(_rejecting(follow, follow.applied), error=error)
        draft.put(replace(follow, applied=target.source, revision=number))
    return row


def _rejecting(follow: FollowedStack, source: str) -> FollowedStack:
    return replace(follow, rejected=(*follow.rejected, source)[-REJECTED_MAX:])


# What is kept.


def _evict(draft: Draft, stack: str) -> None:
    """Delete the oldest revisions beyond the limits, but none that a stack may return to."""
    ids = {*draft.state.rows(Table.STACK_REVISION)}
    ids |= {id_ for table, id_ in draft.written if table is Table.STACK_REVISION}
    rows: list[StackRevision] = [
        row for id_ in ids if (row := draft.find(Table.STACK_REVISION, id_))
    ]
    rows.sort(key=lambda row: (row.created_at, row.number))
    needed = _needed(draft, rows)
    surplus = sum(row.stack == stack for row in rows) - REVISIONS_MAX
    size, deleted = _size(draft.state, rows), 0
    for row in [row for row in rows if row.id not in needed]:
        if deleted < EVICTED_MAX and (size > BYTES_MAX or (row.stack == stack and surplus > 0)):
            draft.delete(row)
            rows.remove(row)
            surplus, deleted = surplus - (row.stack == stack), deleted + 1
            size = _size(draft.state, rows)


def _needed(draft: Draft, rows: Iterable[StackRevision]) -> set[str]:
    ordered = sorted(rows, key=lambda row: row.number)
    newest = {row.stack: row for row in ordered}
    good = {row.stack: row.id for row in ordered if row.state is DEPLOYED}
    needed = {*good.values()}
    for stack, row in newest.items():
        follow = draft.find(Table.FOLLOWED_STACK, stack)
        numbers = row.number, row.restores or 0, follow.revision if follow else 0
        needed |= {revision_id(stack, number) for number in numbers}
    return needed


def _size(state: ClusterState, rows: Sequence[StackRevision]) -> int:
    ids = {id_ for row in rows for id_ in row.payloads}
    payloads = (state.find(Table.SECRET, id_) or state.find(Table.CONFIG, id_) for id_ in ids)
    removed = sum(len(one.data) for one in payloads if one is not None and one.removed)
    return removed + sum(REVISION_BYTES + len(row.content) + _text_size(row) for row in rows)


def _text_size(row: StackRevision) -> int:
    logs = (line for task in row.failed_tasks for line in task.log)
    return sum(map(len, (row.message, *row.warnings, *(row.unset or ()), *logs))) + len(row.files)


def with_images(state: ClusterState) -> Iterator[StackRevision]:
    """The revisions whose images no node removes as unused."""
    for stack, rows in by_stack(state).items():
        follow = followed(state, stack)
        recent = [row.number for row in rows if row.images][-WITH_IMAGES_MAX:]
        numbers = {*recent, follow.revision if follow else 0}
        yield from (row for row in rows if row.number in numbers)


def kept_images(state: ClusterState) -> Iterator[str]:
    for revision in with_images(state):
        yield from revision.images
    for follow in state.rows(Table.FOLLOWED_STACK).values():
        yield from follow.images
    for given in state.rows(Table.FLEET_REVISION).values():  # a hub keeps them for its sites
        yield from given.images.values()


def payloads_to_restore(state: ClusterState) -> set[str]:
    """The ids of the secrets and configs that the rollbacks under way bring back."""
    rows = state.rows(Table.STACK_REVISION)
    running = (row for row in rows.values() if row.state is DEPLOYING and row.restores)
    targets = (rows.get(revision_id(row.stack, row.restores)) for row in running)
    return {id_ for target in targets if target for id_ in target.payloads}


def of_removed_stacks(state: ClusterState) -> list[StackRevision]:
    """The revisions of stacks that Docker's client has removed: it does not know of them."""
    if not (stacks := by_stack(state)):
        return []
    specs = (
        row.spec for table in (Table.SERVICE, Table.NETWORK) for row in state.rows(table).values()
    )
    there = {*(spec.labels.get(NAMESPACE) for spec in specs), *state.rows(Table.FOLLOWED_STACK)}

    def had_objects(row: StackRevision) -> bool:
        """A first deployment that was rolled back has none, and its failure is to be kept."""
        is_plain = not row.atomic and row.restores is None
        return bool(row.images) or (is_plain and row.state in (FAILED, INTERRUPTED))

    gone = (rows for stack, rows in stacks.items() if stack not in there and had_objects(rows[-1]))
    return [row for rows in gone for row in rows]


# Followed stacks.


def follow(draft: Draft, asked: FollowedStack) -> None:
    """Store new settings. The stack then gets what its source says, even if that has failed."""
    current = followed(draft.state, asked.id)
    if current is None and len(draft.state.rows(Table.FOLLOWED_STACK)) >= FOLLOWED_MAX:
        raise Conflicting(f"a swarm follows at most {FOLLOWED_MAX} stacks; unfollow one first")
    draft.put(replace(asked, generation=draft.state.index))


def error_of(row: FollowedStack, report: Report | None) -> str:
    """A rejected ID is an error for as long as the source may still want it."""
    if report is None:
        return row.error
    return report.error or (row.error if not report.wanted or report.wanted != row.applied else "")


def drift_of(state: ClusterState, row: FollowedStack) -> list[str]:
    """How the stack differs from the revision that its source has deployed."""
    revision = state.find(Table.STACK_REVISION, revision_id(row.id, row.revision))
    if revision is None or not revision.content:
        return []
    return drift(decode(revision.content), snapshot(state, row.id))


def with_work(state: ClusterState, activity: Activity, now: float) -> set[str]:
    """The stacks that are followed, or whose interrupted atomic deployment is to be ended."""
    newest = (rows[-1] for rows in by_stack(state).values() if rows[-1].state is DEPLOYING)
    return {*state.rows(Table.FOLLOWED_STACK)} | {
        row.stack for row in newest if row.atomic and activity.state_of(row, now) is INTERRUPTED
    }
