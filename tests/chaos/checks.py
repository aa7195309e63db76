"""The five checks. Each yields a sentence for each violation in a timeline. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby

from tests.chaos.timeline import Request, Timeline

MINUTE = 60.0
FAILOVER_SECONDS = 30.0
ALERT_SECONDS = 180.0
RECOVERY_SECONDS = 300.0
#: The client works if none of its requests fails for so many seconds.
WORKING_SECONDS = 10.0
#: `status` has a minute to notice an outage, and an alert then waits for a minute by default. So a
#: shorter outage may end without a message.
ALERTED_OUTAGE_SECONDS = 2 * MINUTE
#: An answer of `status` stands for so many seconds, unless the node gives another.
STATUS_SECONDS = 15.0


def rows_are_kept(timeline: Timeline) -> Iterator[str]:
    """1. Each acknowledged row is there, unless a command was told to give it up."""
    for reading in timeline.readings:
        if lost := sorted(_owed_rows(timeline, reading.at) - reading.rows):
            yield f"at {reading.at:.0f} s, {len(lost)} acknowledged rows are lost: {lost[:10]}"


def well_means_working(timeline: Timeline) -> Iterator[str]:
    """2. After a minute of "well" the client works, also 30 s after any one host is cut off."""
    changes = [t for one in timeline.faults + timeline.commands for t in (one.began, one.ended)]
    for node, since, at in _well_minutes(timeline):
        # What has happened within that minute may not have been noticed yet: see the next check.
        if not any(at - MINUTE < change <= at for change in changes):
            recent = (one for one in timeline.requests if at - WORKING_SECONDS < one.ended <= at)
            if failed := [one for one in recent if one.error]:
                yield f"{node} says well from {since:.0f} to {at:.0f} s, but {_tell(failed)}"
                break
    for fault in timeline.faults:
        others = (one for one in timeline.faults + timeline.commands if one is not fault)
        due = fault.began + FAILOVER_SECONDS
        end = min(fault.ended, due + WORKING_SECONDS)
        is_alone = not any(one.overlaps(fault.began, end) for one in others)
        if fault.cuts_one_host and is_alone and was_well_for_a_minute(timeline, fault.began):
            late = [one for one in timeline.requests if due <= one.began < end and one.error]
            if late:
                yield f"30 s after {fault.name} at {fault.began:.0f} s, {_tell(late)}"


def outages_are_reported(timeline: Timeline) -> Iterator[str]:
    """3. After a minute of failures `status` names the cause, and both alerts arrive, once."""
    for began, ended in outages(timeline):
        title = f"the client fails from {began:.0f} to {ended:.0f} s"
        said = [one for one in timeline.statuses if began + MINUTE <= one.at <= ended]
        if well := next((one for one in said if one.is_well), None):
            yield f"{title}, but {well.node} says well at {well.at:.0f} s"
        # A fault may have ended before the outage that it causes begins.
        near = (one for one in timeline.faults if one.overlaps(began - MINUTE, ended))
        causes = {cause for fault in near for cause in fault.causes}
        named = {problem for one in said for problem in one.problems}
        if said and not causes & {*named, *(problem.partition("/")[0] for problem in named)}:
            yield f"{title}, but status names {sorted(named)}, and none of {sorted(causes)}"
        due = _alerts_due(timeline, began + MINUTE)
        if ended - began >= ALERTED_OUTAGE_SECONDS and due is not None:
            for receiver in ("site", "hub"):
                if not was_alerted(timeline, receiver, began, due):
                    yield f"{title}, but the {receiver}'s alert has not arrived by {due:.0f} s"
    yield from _repeats_with_other_ids(timeline)


def commands_have_their_effect(timeline: Timeline) -> Iterator[str]:
    """4. A command that exits with 0 has had its effect, and a complete backup restores."""
    for one in timeline.effects:
        if one.found != one.wanted:
            yield f"`{one.command}` succeeded, but at {one.at:.0f} s {one.found} != {one.wanted}"
    for tried in timeline.rehearsals:
        if tried.error:
            yield f"backup {tried.backup} is complete, but does not restore: {tried.error}"
        elif lost := sorted(_owed_rows(timeline, tried.began) - tried.rows):
            yield f"backup {tried.backup} is complete, but lacks {len(lost)} rows: {lost[:10]}"


def site_recovers(timeline: Timeline) -> Iterator[str]:
    """5. After the faults the site becomes well by itself, or with one command that it names."""
    for recovery in timeline.recoveries:
        began, ended = recovery.began, min(recovery.ended, timeline.now)
        title = f"after the faults have ended at {began:.0f} s"
        repairs = [one.name for one in timeline.repairs if began <= one.began <= ended]
        if len(repairs) > 1:
            yield f"{title}, the site needs several commands: {repairs}"
        if ended - began >= RECOVERY_SECONDS:
            last = {one.node: one.problems for one in timeline.statuses if one.at <= ended}
            left = sorted(frozenset().union(*last.values()))
            yield f"{title}, the site is not well and working by {ended:.0f} s: {left}"


CHECKS = (
    rows_are_kept,
    well_means_working,
    outages_are_reported,
    commands_have_their_effect,
    site_recovers,
)


def violations(timeline: Timeline) -> list[str]:
    return [f"check {n}: {text}" for n, check in enumerate(CHECKS, 1) for text in check(timeline)]


def outages(timeline: Timeline) -> Iterator[tuple[float, float]]:
    """Yield the times of a minute or more without an acknowledgement, that nobody asked for."""
    asked = [one for one in timeline.commands if one.asks_for_outage]
    requests = sorted(timeline.requests, key=lambda one: one.began)

    def has_failed(request: Request) -> bool:
        is_exempt = any(one.overlaps(request.began, request.ended) for one in asked)
        return bool(request.error) and not is_exempt

    for failed, group in groupby(requests, has_failed):
        run = list(group)
        if failed and run[-1].began - run[0].began >= MINUTE:
            yield run[0].began, run[-1].began


def was_well_for_a_minute(timeline: Timeline, at: float) -> bool:
    return any(at - STATUS_SECONDS <= end <= at for _, _, end in _well_minutes(timeline))


def was_alerted(timeline: Timeline, receiver: str, began: float, due: float) -> bool:
    """Whether a problem was reported between the two times, or before and never resolved."""
    events = [one for one in timeline.events if one.receiver == receiver and one.at <= due]
    last = {one.condition: one for one in events}
    return any(one.state != "resolved" for one in last.values()) or any(
        one.state != "resolved" and one.at >= began for one in events
    )


def _owed_rows(timeline: Timeline, at: float) -> set[int]:
    restores = [one for one in timeline.restores if one.at <= at]
    return {
        request.row
        for request in timeline.requests
        if not request.error and request.ended <= at
        if not any(
            one.backup_began <= request.ended and request.began <= one.at for one in restores
        )
    }


def _well_minutes(timeline: Timeline) -> Iterator[tuple[str, float, float]]:
    """Yield the node, since when and until when, for each answer that ends a minute of "well"."""
    runs: dict[str, tuple[float, float]] = {}
    for one in timeline.statuses:
        since, last = runs.pop(one.node, (one.at, one.at))
        if one.is_well:
            since = since if one.at - last <= STATUS_SECONDS else one.at
            runs[one.node] = since, one.at
            if one.at - since >= MINUTE:
                yield one.node, since, one.at


def _alerts_due(timeline: Timeline, after: float) -> float | None:
    """When there have been a leader and an uplink for three minutes; None if not yet."""
    cuts = [one for one in timeline.faults if one.cuts_uplink]
    since = last = None
    for one in timeline.statuses:
        if one.at < after or not one.has_leader:
            continue
        is_broken = last is None or one.at - last > STATUS_SECONDS
        if is_broken or any(cut.overlaps(last or one.at, one.at) for cut in cuts):
            since = one.at
        last = one.at
        if since is not None and one.at - since >= ALERT_SECONDS:
            return since + ALERT_SECONDS
    return None


def _repeats_with_other_ids(timeline: Timeline) -> Iterator[str]:
    last = {}
    for one in timeline.events:
        # Managers that do not reach each other each report that they have no leader.
        key = one.receiver, one.condition, one.sender if one.condition == "no-leader" else ""
        before, last[key] = last.get(key), one
        if before is not None and before.state == one.state and before.id != one.id:
            yield f"at {one.at:.0f} s, the {one.receiver} repeats {before.id} as {one.id}"


def _tell(failed: list[Request]) -> str:
    return f"{len(failed)} requests fail, the last at {failed[-1].began:.0f} s: {failed[-1].error}"
