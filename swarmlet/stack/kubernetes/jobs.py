"""Translates the counts and retries of a Job, and the schedule of a CronJob. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarmlet.docker.parsing import NANOSECONDS
from swarmlet.model.specs import BACKOFF_LIMIT
from swarmlet.stack.document import Spot
from swarmlet.stack.kubernetes.objects import why_held

Document = dict[str, Any]
#: Kubernetes' default of backoffLimit.
RETRIES = 6
#: A term of a cron field that allows every value.
_EVERY = re.compile(r"[*?](/0*1)?")


def read_job(job: Spot, spec: Document) -> None:
    """Give the service *spec* the mode and the restart policy of the JobSpec at *job*."""
    parallelism = job.at("parallelism").number(1) or 1  # with 0 it is not started at all
    # Without completions the pods work off a queue together.
    total = job.at("completions").number(parallelism)
    counts = {"TotalCompletions": total, "MaxConcurrent": min(parallelism, total)}
    spec["Mode"] = {"ReplicatedJob": counts}
    of_job, of_index = job.at("backoffLimit"), job.at("backoffLimitPerIndex")
    limit = of_job.number(RETRIES)
    attempts = of_index.number(limit)
    if of_job.is_given or not of_index.is_given:
        attempts = min(attempts, limit)
        if total > 1:
            spec["Labels"][BACKOFF_LIMIT] = str(limit)
    again = {"Condition": "on-failure", "MaxAttempts": attempts}
    spec["TaskTemplate"]["RestartPolicy"] = again if attempts else {"Condition": "none"}


def keep_finished(spec: Document, running: Mapping[str, Any]) -> None:
    """Leave out of a Job's *spec* what a release before 1.0.0 left out of the service that it made.

    That is the backoff limit, and requests that come from limits. Either would run the Job again.
    """
    if running["Mode"] != spec["Mode"]:
        return
    if BACKOFF_LIMIT not in running["Labels"]:
        spec["Labels"].pop(BACKOFF_LIMIT, None)
    for new, old in zip(_resources(spec), _resources(running), strict=False):
        for field, limit in new.get("Limits", {}).items():
            had_only_limit = _amounts(old, field) == (limit, 0)
            if had_only_limit and _amounts(new, field) == (limit, limit):
                del new["Reservations"][field]


def _resources(spec: Mapping[str, Any]) -> list[Document]:
    sidecars = (spec.get("Swarmlet") or {}).get("Containers") or ()
    return [spec["TaskTemplate"].get("Resources") or {}, *sidecars]


def _amounts(resources: Document, field: str) -> tuple[int, ...]:
    return tuple((resources.get(key) or {}).get(field, 0) for key in ("Limits", "Reservations"))


def read_schedule(spot: Spot) -> Document:
    """Return the Schedule of the CronJobSpec at *spot*. Old files put the time zone in front."""
    text, zone = spot.at("schedule").text(), spot.at("timeZone").text()
    if (found := re.match(r"(?:CRON_)?TZ=(\S+)\s+", text)) is not None:
        text, zone = text[found.end() :], zone or found[1]
    kept = [
        spot.at(f"{how}JobsHistoryLimit").number(usual)
        for how, usual in (("successful", 3), ("failed", 1))
    ]
    is_held = bool(why_held(spot.at("jobTemplate", "spec")))
    schedule = {
        "Cron": _in_debian_cron(text),
        "TimeZone": zone,
        "Overlap": spot.at("concurrencyPolicy").text("Allow").lower(),
        "Suspended": spot.at("suspend").flag() or is_held,
        "Deadline": spot.at("startingDeadlineSeconds").number() * NANOSECONDS,
        "History": 0 if kept == [3, 1] else sum(kept),
    }
    if not text:
        spot.refuse("has no schedule; write for example schedule: '0 3 * * *'")
    return {key: value for key, value in schedule.items() if value}


def _in_debian_cron(text: str) -> str:
    """Rewrite a schedule so that it names the same days here as in Kubernetes (robfig/cron).

    In both, a day must match the day of the month or the weekday, unless one of these fields is a
    star. Debian takes `*/2` for a star, and Kubernetes does not. Its week also ends at 6, so that
    `1/2` does not reach Sunday.
    """
    fields = text.split()
    if len(fields) not in (5, 6):
        return text
    *times, day, month, weekday = fields
    weekday = re.sub(r"(^|,)(\w+)/", r"\1\2-6/", weekday)
    day, weekday = (
        "*" if "," in field and any(map(_EVERY.fullmatch, field.split(","))) else field
        for field in (day, weekday)
    )
    if not (_EVERY.fullmatch(day) or _EVERY.fullmatch(weekday)):
        day, weekday = re.sub(r"[*?]", "1-31", day), re.sub(r"[*?]", "0-6", weekday)
    rewritten = [*times, day, month, weekday]
    return text if rewritten == fields else " ".join(rewritten)
