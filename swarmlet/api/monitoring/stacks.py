"""The conditions of stacks: unfinished deployments, and those of followed stacks. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarmlet.api.monitoring.site import Condition, Severity, Site
from swarmlet.manager import stacks
from swarmlet.manager.view import View
from swarmlet.model import DeployState, FollowedStack, StackRevision, Table
from swarmlet.model.specs import NAMESPACE
from swarmlet.model.stacks import short_id

NOTE, WARNING, _ = Severity
DRIFT_SHOWN = 5


def stack_conditions(site: Site, view: View) -> Iterator[Condition]:
    activity = site.stack_activity or stacks.Activity(0.0)
    unsettled = set()
    for name, rows in sorted(stacks.by_stack(view.state).items()):
        if (state := activity.state_of(rows[-1], view.now)) is not DeployState.DEPLOYED:
            unsettled.add(name)
            yield _unfinished(rows, state)
    for name, row in sorted(view.state.rows(Table.FOLLOWED_STACK).items()):
        yield _followed(view, row, activity.reports.get(name))
        if name not in unsettled and (lines := stacks.drift_of(view.state, row)):
            more = f" and {len(lines) - DRIFT_SHOWN} more" if len(lines) > DRIFT_SHOWN else ""
            summary = f"stack {name} has drifted from {short_id(row.applied) or 'its revision'}"
            command = f"swarmlet stack rollback --to {row.revision} {name}"
            cause = ", ".join(lines[:DRIFT_SHOWN]) + more
            yield Condition("stack-drift", name, WARNING, summary, cause, command)


def _unfinished(rows: Sequence[StackRevision], state: DeployState) -> Condition:
    *earlier, row = rows
    name, command = row.stack, f"swarmlet stack history {row.stack}"
    what = f"{'deployment' if row.restores is None else 'rollback'} of revision {row.number}"
    if state is DeployState.DEPLOYING:
        summary, cause = f"stack {name} is being deployed", f"the {what} is under way"
        return Condition("stack-deploying", name, NOTE, summary, cause, command)
    end = "has failed" if state is DeployState.FAILED else "was interrupted"
    summary = f"stack {name} is between two revisions: the {what} {end}"
    cause = row.message or f"deploy it again, or run `swarmlet stack rollback {name}`"
    if kept := [one.number for one in earlier if one.content and one.images]:
        target = row.restores if row.restores in kept else kept[-1]
        command = f"swarmlet stack rollback --to {target} {name}"
    return Condition("stack-unfinished", name, WARNING, summary, cause, command)


def _followed(view: View, row: FollowedStack, report: stacks.Report | None) -> Condition:
    command = f"swarmlet stack following {row.id}"
    at = f"is at {short_id(row.applied)}"
    if not row.applied:  # a stack may have been deployed in another way before it was followed
        services = view.state.services.values()
        runs = any(one.spec.labels.get(NAMESPACE) == row.id for one in services)
        at = "still runs what it had before" if runs else "has nothing deployed"
    summary = f"stack {row.id} follows {row.settings.get('URL', f'the {row.source}')} and {at}"
    if error := stacks.error_of(row, report):
        return Condition("stack-follow", row.id, WARNING, summary, error, command)
    cause = (report.waiting or "it is up to date") if report else "its source is being asked"
    return Condition("stack-followed", row.id, NOTE, summary, cause, command)
