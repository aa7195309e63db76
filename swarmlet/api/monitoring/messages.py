"""The messages of alerts, as JSON with a title and a text for people. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from swarmlet.api.monitoring.site import Severity, duration
from swarmlet.docker.times import timestamp
from swarmlet.model import Incident
from swarmlet.util.records import dataclass

#: Incidents, or groups of them, that the text describes. The JSON has all.
DESCRIBED_MAX = 10
#: Sites that the text names for a fault that they share.
SITES_NAMED_MAX = 30


def site_and_fault(condition: str) -> tuple[str, str]:
    """Split the ID of a hub's condition into the site and the kind of its fault; else "", ""."""
    kind, site, fault, *_ = *condition.split("/"), "", ""
    return (site, fault or kind) if kind in ("site-unwell", "site-silent") else ("", "")


def has_news(incident: Incident) -> bool:
    return incident.told < incident.severity or bool(incident.completed_at)


@dataclass(frozen=True, slots=True)
class Message:
    """Without incidents it is a heartbeat."""

    incidents: tuple[Incident, ...] = ()
    dropped: int = 0  # incidents that began and ended without a message
    unlisted: int = 0  # conditions that have lasted, and wait for room


def write_incident(incident: Incident) -> dict[str, Any]:
    kind, _, subject = incident.condition.partition("/")
    return {
        "Incident": incident.id,
        "Condition": incident.condition,
        "Kind": kind,
        "Subject": subject,
        "Severity": Severity(incident.severity).name.lower(),
        "Summary": incident.summary,
        "Cause": incident.cause,
        "Command": incident.command,
        "StartedAt": timestamp(incident.since),
        "EndedAt": timestamp(incident.completed_at) if incident.completed_at else None,
    }


def write_test(alert: str, swarm: str, node: str, verdict: str) -> dict[str, Any]:
    text = "If you can read this, the alert works."
    return _document("test", alert, swarm, node, verdict, "Test message", [text])


def write_message(
    message: Message, alert: str, swarm: str, node: str, verdict: str
) -> dict[str, Any]:
    if not message.incidents:
        text = f"The swarm is running, and its status is: {verdict}."
        return _document("heartbeat", alert, swarm, node, verdict, "Heartbeat", [text])
    ordered = sorted(message.incidents, key=lambda one: (bool(one.completed_at), -one.severity))
    groups = _grouped(ordered)
    others = len(ordered) - len(groups[0])
    title = _headline(groups[0]) + (f" (and {others} more)" if others else "")
    paragraphs = list(map(_paragraph, groups[:DESCRIBED_MAX]))
    if more := sum(map(len, groups[DESCRIBED_MAX:])) + message.unlisted:
        paragraphs.append(f"... and {more} more: see `swarmlet status --all`")
    if message.dropped:
        paragraphs.append(f"{message.dropped} more began and ended while nothing could be sent.")
    return _document("events", alert, swarm, node, verdict, title, paragraphs) | {
        "Events": [event for one in message.incidents for event in _events(one)],
        "Omitted": message.dropped + message.unlisted,
    }


def _events(incident: Incident) -> Iterator[dict[str, Any]]:
    """An event that is sent again has the same ID."""
    document = write_incident(incident)
    if incident.told < incident.severity:
        yield {"ID": f"{incident.id}:{document['Severity']}", "Status": "firing", **document}
    if incident.completed_at:
        yield {"ID": f"{incident.id}:resolved", "Status": "resolved", **document}


def _grouped(incidents: Iterable[Incident]) -> list[list[Incident]]:
    """The same news of the same fault at several sites is one group."""
    groups: dict[object, list[Incident]] = {}
    for one in incidents:
        _, fault = site_and_fault(one.condition)
        key = (fault, bool(one.completed_at), one.severity) if fault else one.id
        groups.setdefault(key, []).append(one)
    shared = [
        [group] if _sites_of(group)[1:] else [[one] for one in group] for group in groups.values()
    ]
    return [group for found in shared for group in found]


def _sites_of(group: Iterable[Incident]) -> list[str]:
    return sorted({site_and_fault(one.condition)[0] for one in group})


def _headline(group: Sequence[Incident]) -> str:
    first, sites = group[0], _sites_of(group)
    word = "Resolved" if first.completed_at else Severity(first.severity).name.capitalize()
    where = f" at {len(sites)} sites, such as" if sites[1:] else ""
    return f"{word}{where}: {first.summary}"


def _paragraph(group: Sequence[Incident]) -> str:
    incident, sites = group[0], _sites_of(group)
    began = timestamp(incident.since)[:19].replace("T", " ")
    lines = [_headline(group), "" if incident.completed_at and incident.told else incident.cause]
    if sites[1:]:
        more = f" and {len(sites) - SITES_NAMED_MAX} more" if sites[SITES_NAMED_MAX:] else ""
        lines.append(f"The sites are {', '.join(sites[:SITES_NAMED_MAX])}{more}.")
    if incident.completed_at:
        lasted = duration(incident.completed_at - incident.since)
        lines.append(f"It began at {began} UTC, and lasted {lasted}.")
    else:
        lines += f"It began at {began} UTC.", f"$ {incident.command}"
    return "\n".join(filter(None, lines))


def _document(
    type_: str, alert: str, swarm: str, node: str, verdict: str, title: str, paragraphs: list[str]
) -> dict[str, Any]:
    return {
        "Type": type_,
        "Alert": alert,
        "Swarm": swarm,
        "Node": node,
        "Verdict": verdict,
        "Title": f"[{alert}] {' '.join(title.split())}",
        "Text": "\n\n".join([*paragraphs, f"Sent by swarmlet on {node}."]),
        "Events": [],
        "Omitted": 0,
    }
