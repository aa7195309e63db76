"""When a job runs, and how many tasks a service has by what they use: of Spec.Swarmlet. Pure."""

from __future__ import annotations

from typing import Any

from swarmlet.docker.times import nanoseconds
from swarmlet.fields.reader import Fields, without_empty
from swarmlet.model import Autoscale, Overlap, Schedule


def read_schedule(fields: Fields | None) -> Schedule | None:
    """An empty text of cron takes the schedule away."""
    if fields is None:
        return None
    schedule = Schedule(
        cron=fields.text("Cron"),
        time_zone=fields.text("TimeZone"),
        overlap=fields.choice("Overlap", Overlap, Overlap.ALLOW),
        suspended=fields.flag("Suspended"),
        deadline=fields.seconds("Deadline"),
        history=fields.integer("History", least=0),
    )
    fields.done()
    return schedule if schedule.cron else None


def write_schedule(schedule: Schedule) -> dict[str, Any]:
    shown = {
        "TimeZone": schedule.time_zone,
        "Overlap": "" if schedule.overlap is Overlap.ALLOW else str(schedule.overlap),
        "Suspended": schedule.suspended,
        "Deadline": nanoseconds(schedule.deadline),
        "History": schedule.history,
    }
    return {"Cron": schedule.cron, **without_empty(shown)}


def read_autoscale(fields: Fields | None) -> Autoscale | None:
    """None or 0 as the most tasks takes it away."""
    if fields is None:
        return None
    scale = Autoscale(
        least=fields.integer("Min", 1),
        most=fields.integer("Max"),
        nano_cpus=fields.integer("NanoCPUs", least=0),
        memory_bytes=fields.integer("MemoryBytes", least=0),
    )
    fields.done()
    return scale if scale.most else None


def write_autoscale(scale: Autoscale) -> dict[str, Any]:
    amounts = {"NanoCPUs": scale.nano_cpus, "MemoryBytes": scale.memory_bytes}
    return {"Min": scale.least, "Max": scale.most, **without_empty(amounts)}
