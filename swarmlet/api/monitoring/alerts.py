"""/swarmlet/alerts: where messages about the conditions go. No answer has an alert's URL.

GET                             the list
POST                            {"Name", "URL", "After", "Heartbeat", "Severity"}: add one
GET, DELETE .../{name}          one of them
POST .../{name}/test            send a test message now; 502 with the reason if that fails
POST .../{name}/silence         {"Duration", "Condition"}: send nothing about it, or about anything
DELETE .../{name}/silence       end all silences, or that of ?condition=
GET .../{name}/claim            for other managers: whether this one reports the loss of the leader

Durations are nanoseconds, as in Docker's API.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import OPERATOR, VIEWER, Right
from swarmlet.api.monitoring.conditions import KINDS, assess
from swarmlet.api.monitoring.routes import site_of_leader
from swarmlet.api.monitoring.site import Severity, verdict
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels
from swarmlet.manager.errors import NotFound
from swarmlet.manager.kinds import Delete
from swarmlet.model import Alert, Table
from swarmlet.model.objects import SINCE
from swarmlet.model.validation import check_name
lazy from swarmlet.api.monitoring.delivery import deliver
lazy from swarmlet.api.monitoring.messages import has_news, write_incident, write_test
lazy from swarmlet.model.alerts import WEBHOOKS, check_url, scheme_of, shown_url

_PATH = "/swarmlet/alerts"
DAY = 86_400.0
AFTER_DEFAULT, AFTER_MAX = 60.0, 7 * DAY
HEARTBEAT_MIN, HEARTBEAT_MAX = 10.0, 31 * DAY
SILENCE_DEFAULT, SILENCE_MAX = 3600.0, 366 * DAY
CONDITION_CHARACTERS_MAX = 300
SEVERITIES = {"warning": Severity.WARNING, "critical": Severity.CRITICAL}


def _find(call: Call) -> Alert:
    found: Alert | None = call.view.state.find(Table.ALERT, call.params["name"])
    if found is None:
        raise NotFound("alert", call.params["name"])
    return found


def _silences(call: Call, alert: Alert) -> dict[str, float]:
    return {condition: end for condition, end in alert.silences.items() if end > call.view.now}


def _write(call: Call, alert: Alert) -> dict[str, Any]:
    alerting, silences = call.node.alerting, _silences(call, alert)
    failure = alerting.failures().get(alert.id) if alerting else None
    return {
        "Name": alert.id,
        "CreatedAt": timestamp(alert.created_at),
        "Receiver": shown_url(alert.url),
        "After": nanoseconds(alert.after),
        "Heartbeat": nanoseconds(alert.heartbeat),
        "Severity": Severity(alert.severity).name.lower(),
        "State": "failing" if failure else "silenced" if "" in silences else "active",
        "Failure": failure
        and {
            "Error": failure.error,
            "Since": timestamp(failure.since),
            "Attempts": failure.attempts,
        },
        "Silences": [{"Condition": one, "Until": timestamp(end)} for one, end in silences.items()],
        "Incidents": [
            write_incident(one) | {"Waiting": has_news(one)} for one in alert.state.incidents
        ],
    }


async def list_all(call: Call) -> Answer:
    rows = call.view.state.rows(Table.ALERT)
    return json_response([_write(call, rows[name]) for name in sorted(rows)])


async def inspect(call: Call) -> Answer:
    return json_response(_write(call, _find(call)))


async def add(call: Call) -> None:
    await call.control.put(await checked(call, await call.request.body.json()))


async def checked(call: Call, document: Any) -> Alert:
    """Raises ApiError, ControlError and SpecError."""
    fields = Fields(document)
    name, url = fields.text("Name"), fields.take("URL")
    after, heartbeat = fields.seconds("After", AFTER_DEFAULT), fields.seconds("Heartbeat")
    severity = SEVERITIES.get(fields.text("Severity") or "warning")
    fields.done()
    if "://" in name:  # the refusal of a name would quote it
        raise SpecError("Name", "is a URL; give the alert a name such as shop-12")
    check_name(name, "Name", "receiver of alerts")
    check_url(url if isinstance(url, str) else "")
    if after > AFTER_MAX:
        raise SpecError("After", "must be at most 7 days")
    if heartbeat and not HEARTBEAT_MIN <= heartbeat <= HEARTBEAT_MAX:
        raise SpecError("Heartbeat", "must be from 10 seconds to 31 days")
    if severity is None:
        raise SpecError("Severity", "must be warning or critical")
    levels.require(call.view.state, SINCE[Table.ALERT], "alerts")
    if scheme_of(url) not in WEBHOOKS and (error := await deliver(url, None)):
        raise ApiError(400, error)
    return Alert(id=name, url=url, after=after, heartbeat=heartbeat, severity=int(severity))


async def remove(call: Call) -> None:
    await call.control.delete(Delete(table=Table.ALERT, ids=(_find(call).id,)))


async def send_test(call: Call) -> Answer:
    alert, found = _find(call), verdict(assess(await site_of_leader(call)))
    here = call.node.status
    error = await deliver(alert.url, write_test(alert.id, here.cluster_id, here.name, found))
    if call.node.alerting is not None:
        call.node.alerting.tested(alert.id, error)
    if error:
        raise ApiError(502, f"alert {alert.id}: {error}")
    return Response(204)


async def silence(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    seconds, condition = fields.seconds("Duration", SILENCE_DEFAULT), fields.text("Condition")
    fields.done()
    if not 1 <= seconds <= SILENCE_MAX:
        raise SpecError("Duration", "must be from 1 second to 366 days")
    is_known = condition.partition("/")[0] in KINDS and not condition.endswith("/")
    if condition and (not is_known or len(condition) > CONDITION_CHARACTERS_MAX):
        reason = f"must be a kind, or an ID such as node-down/h3. The kinds are {', '.join(KINDS)}"
        raise SpecError("Condition", reason)
    alert = _find(call)
    silences = _silences(call, alert) | {condition: call.view.now + seconds}
    await call.control.put(replace(alert, silences=frozendict(silences)))


async def unsilence(call: Call) -> None:
    alert, condition = _find(call), call.request.query.text("condition")
    silences = _silences(call, alert) if condition else {}
    if condition and silences.pop(condition, None) is None:
        raise ApiError(404, f"alert {alert.id} has no silence for {condition[:100]}")
    await call.control.put(replace(alert, silences=frozendict(silences)))


async def claim(call: Call) -> Answer:
    alerting = call.node.alerting
    return json_response(alerting.claim(call.params["name"]) if alerting else {})


ROUTES = (
    Route("GET", _PATH, list_all, Right.MANAGE, VIEWER),
    Route("POST", _PATH, Once(add, 201, lambda name: {"Name": name}), Right.MANAGE),
    Route("GET", f"{_PATH}/{{name}}", inspect, Right.MANAGE, VIEWER),
    Route("DELETE", f"{_PATH}/{{name}}", Once(remove, 204), Right.MANAGE),
    Route("POST", f"{_PATH}/{{name}}/test", send_test, Right.MANAGE),
    Route("POST", f"{_PATH}/{{name}}/silence", Once(silence, 204), Right.MANAGE, OPERATOR),
    Route("DELETE", f"{_PATH}/{{name}}/silence", Once(unsilence, 204), Right.MANAGE, OPERATOR),
    Route("GET", f"{_PATH}/{{name}}/claim", claim, Right.NODE),
)
