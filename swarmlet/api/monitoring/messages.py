"""The messages of alerts, as JSON with a title and a text for people. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from swarmlet.api.monitoring.site import Severity, duration
from swarmlet.docker.times import timestamp
from swarmlet.model import Incident
from swarmlet.util.records import dataclass

#: Incidents that the text describes. The JSON has all.
DESCRIBED_MAX = 10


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
    title = _headline(ordered[0]) + (f" (and {len(ordered) - 1} more)" if ordered[1:] else "")
    paragraphs = list(map(_paragraph, ordered[:DESCRIBED_MAX]))
    if more := len(ordered[DESCRIBED_MAX:]) + message.unlisted:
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


def _headline(incident: Incident) -> str:
    word = "Resolved" if incident.completed_at else Severity(incident.severity).name.capitalize()
    return f"{word}: {incident.summary}"


def _paragraph(incident: Incident) -> str:
    began = timestamp(incident.since)[:19].replace("T", " ")
    lines = [_headline(incident), "" if incident.completed_at and incident.told else incident.cause]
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
