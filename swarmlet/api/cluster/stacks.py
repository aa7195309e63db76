"""/swarmlet/stacks: the revisions of stacks, and the stacks that follow a source.

GET    /                                    all that have revisions or are followed
GET    /NAME, DELETE /NAME                  its revisions, the oldest first, and how it is followed
POST   /NAME/revisions                      a deployment begins
GET    /NAME/revisions/N                    with its `Stack`, as stack/serialization.py reads it
POST   /NAME/revisions/N/heartbeat, finish  the deployment goes on, or has ended
POST   /NAME/rollback?to=N                  the leader's process is to restore a revision
PUT    /NAME/follow, DELETE /NAME/follow    no answer has the credentials
POST   /NAME/follow/amend                   adds `Grants`, and leaves the other settings
POST   /NAME/follow/report                  what the leader's process has found

The rules are in manager/stacks.py.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

from swarmlet.api.convert.network import write_network_spec
from swarmlet.api.convert.service import write_service_spec
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import OPERATOR, VIEWER, Right
from swarmlet.cluster.state import Draft
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels, stacks
from swarmlet.manager.errors import NotFound
from swarmlet.manager.stackcontent import decode, snapshot
from swarmlet.manager.view import View
from swarmlet.model import DeployState, FollowedStack, StackRevision, Table
from swarmlet.model.fleet import SOURCE
from swarmlet.model.objects import SINCE
from swarmlet.model.stacks import (
    EVERY_MAX,
    EVERY_MIN,
    FROM_FILE,
    FROM_NOWHERE,
    GRANTS_MAX,
    TIMEOUT_SECONDS,
    check_grants,
    check_source,
    parse_window,
    parse_zone,
)
from swarmlet.util.numerals import is_number
lazy from swarmlet.api.users.operators import check_rollback

NAME = re.compile(r"[a-zA-Z0-9][-a-zA-Z0-9_.]{0,62}")
SOURCE_CHARACTERS_MAX = 200
IMAGES_MAX = 500


def _name(call: Call) -> str:
    if not NAME.fullmatch(name := call.params["name"]):
        raise ApiError(
            400, f"{name[:70]!r} is not the name of a stack: use letters, digits, - and _"
        )
    return name


def _number(text: str) -> int:
    if not is_number(text):
        raise ApiError(400, f"{text[:40]!r} is not the number of a revision")
    return int(text)


def _followed(view: View, name: str) -> FollowedStack:
    if (row := stacks.followed(view.state, name)) is None:
        raise ApiError(404, f"stack {name} is not followed; `swarmlet stack following` lists those")
    return row


# Reading.


async def list_stacks(call: Call) -> Answer:
    state = call.view.state
    revisions = stacks.by_stack(state)
    names = sorted({*revisions, *state.rows(Table.FOLLOWED_STACK)})
    return json_response([_write(call, name, revisions.get(name, [])[-1:]) for name in names])


async def inspect(call: Call) -> Answer:
    name, state = _name(call), call.view.state
    rows = stacks.by_stack(state).get(name, [])
    if not rows and stacks.followed(state, name) is None:
        raise ApiError(404, f"stack {name} has no revisions; `swarmlet stack deploy` records them")
    return json_response(_write(call, name, rows))


def _write(call: Call, name: str, rows: list[StackRevision]) -> dict[str, Any]:
    follow = stacks.followed(call.view.state, name)
    return {
        "Name": name,
        "Revisions": [_write_revision(call, row) for row in rows],
        "Follow": follow and _write_follow(call, follow),
    }


def _activity(call: Call) -> stacks.Activity:
    """Without a leader, no deployment can go on."""
    return stacks.Activity(0.0) if call.known is not None else call.control.stack_activity


def _write_revision(call: Call, row: StackRevision) -> dict[str, Any]:
    action = "found" if row.is_found else "deploy" if row.restores is None else "rollback"
    return {
        "Number": row.number,
        "State": _activity(call).state_of(row, call.view.now),
        "Finished": row.state is not DeployState.DEPLOYING,
        "Action": action,
        "At": timestamp(row.created_at),
        "By": {"Name": row.by, "Via": row.via, "Detail": row.detail},
        "Source": row.source,
        "Followed": row.is_followed,
        "Atomic": row.atomic,
        "Restores": row.restores,
        "Restorable": bool(row.content and row.images),
        "Images": list(row.images),
        "Changes": list(row.changes),
        "Message": row.message,
    }


def _write_follow(call: Call, row: FollowedStack) -> dict[str, Any]:
    report = _activity(call).reports.get(row.id)
    return {
        "Source": row.source,
        "Settings": dict(row.settings),
        "Credentials": sorted(row.credentials),
        "Every": nanoseconds(row.every),
        "Timeout": nanoseconds(row.timeout),
        "Window": row.window,
        "TimeZone": row.time_zone,
        "CorrectDrift": row.corrects_drift,
        "Grants": list(row.grants),
        "GrantsFrom": FROM_NOWHERE if row.source == SOURCE else row.grants_from,
        "Generation": row.generation,
        "Applied": row.applied,
        "Revision": row.revision,
        "Rejected": list(row.rejected),
        "Drift": stacks.drift_of(call.view.state, row),
        "CheckedAt": report and timestamp(report.at),
        "Wanted": report.wanted if report else "",
        "Waiting": report.waiting if report else "",
        "Error": stacks.error_of(row, report),
    }


async def inspect_revision(call: Call) -> Answer:
    state = call.view.state
    row = stacks.find(state, _name(call), _number(call.params["number"]))
    document = _write_revision(call, row) | {"ImagesKept": row in stacks.with_images(state)}
    if not row.content:
        return json_response(document | {"Stack": None})
    content = decode(row.content)
    stack = {
        "Name": row.stack,
        "Services": [write_service_spec(spec) for spec in content.services.values()],
        "Networks": [write_network_spec(spec) for spec in content.networks.values()],
        "External": {"secret": sorted(content.secrets), "config": sorted(content.configs)},
        "Waits": {name: dict(content.waits.get(name, {})) for name in content.services},
    }
    return json_response(document | {"Stack": stack})


# Deployments.


def _asked(call: Call, view: View, **fields: Any) -> StackRevision:
    row = StackRevision(id="", stack=_name(call), created_at=view.now, **fields)
    caller = call.request.caller
    return replace(row, by=caller.name, via=caller.via, detail=caller.detail) if caller else row


async def begin(call: Call) -> None:
    """With `IfUnfinished`, a stack whose last deployment has succeeded gets no revision."""
    fields, state = Fields(await call.request.body.json()), call.view.state
    asked = {
        "atomic": fields.flag("Atomic"),
        "source": fields.text("Source")[:SOURCE_CHARACTERS_MAX],
        "is_followed": fields.flag("Followed"),
    }
    rows = stacks.by_stack(state).get(_name(call))
    if fields.flag("IfUnfinished") and (not rows or rows[-1].state is DeployState.DEPLOYED):
        return
    if not asked["atomic"] and not levels.has(state, SINCE[Table.STACK_REVISION]):
        return
    generation = fields.integer("Generation")
    if asked["is_followed"] and _followed(call.view, _name(call)).generation != generation:
        raise ApiError(409, "the settings for following this stack have just changed")
    activity = call.control.stack_activity

    def step(view: View, draft: Draft) -> str:
        return str(stacks.begin(draft, activity, _asked(call, view, **asked)).number)

    await call.control.change(step)


async def heartbeat(call: Call) -> Answer:
    control = call.control
    row = stacks.unfinished(control.view.state, _name(call), _number(call.params["number"]))
    control.stack_activity.hear(row.id, control.view.now)
    return Response(200)


async def finish(call: Call) -> None:
    """The answer's number is the revision that has the stack now, or that rolls it back."""
    fields = Fields(await call.request.body.json())
    outcome, message = (
        fields.choice("State", DeployState, DeployState.DEPLOYING),
        fields.text("Message"),
    )
    if outcome is DeployState.DEPLOYING:
        raise SpecError("State", "give deployed, failed or interrupted")
    waits = {name: one.text_map() for name, one in fields.field("Waits").members().items()}
    has_changed = fields.flag("Changed")

    def step(view: View, draft: Draft) -> str:
        row = stacks.unfinished(view.state, _name(call), _number(call.params["number"]))
        if outcome is DeployState.DEPLOYED:
            return str(stacks.succeed(draft, row, waits, view.now, has_changed=has_changed))
        return str(stacks.fail(draft, row, outcome, message, view.now))

    await call.control.change(step)


async def roll_back(call: Call) -> None:
    number, activity = _number(call.request.query.text("to") or "0"), call.control.stack_activity

    state = call.view.state
    if not call.is_by_admin:
        target = stacks.rollback_target(state, _name(call), number)
        number = target.number
        await check_rollback(call.node, state, decode(target.content).services.values())

    def step(view: View, draft: Draft) -> str:
        if not call.is_by_admin and snapshot(view.state, _name(call)) != snapshot(
            state, _name(call)
        ):
            raise ApiError(409, f"stack {_name(call)} has just been changed; try again")
        return str(stacks.roll_back(draft, activity, _asked(call, view), number).number)

    await call.control.change(step)


async def remove(call: Call) -> None:
    """Forget the revisions of a stack that is being removed, and stop following it."""
    name = _name(call)

    def step(view: View, draft: Draft) -> str:
        follow = stacks.followed(view.state, name)
        for row in (*stacks.by_stack(view.state).get(name, ()), *filter(None, [follow])):
            draft.delete(row)
        if draft.is_empty:
            raise NotFound("stack", name)
        return "followed" if follow else ""

    await call.control.change(step)


# Followed stacks.


async def follow(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    row = FollowedStack(
        id=_name(call),
        created_at=call.view.now,
        updated_at=call.view.now,
        source=fields.text("Source"),
        settings=frozendict(fields.text_map("Settings")),
        credentials=frozendict(fields.text_map("Credentials")),
        every=fields.seconds("Every") or 60.0,
        timeout=fields.seconds("Timeout") or TIMEOUT_SECONDS,
        window=fields.text("Window"),
        time_zone=fields.text("TimeZone"),
        corrects_drift=fields.flag("CorrectDrift"),
        grants=check_grants(fields.texts("Grants")),
        grants_from=FROM_FILE,
    )
    fields.done()
    _check_count(row.grants)
    if row.grants:
        levels.require(call.view.state, levels.RELEASE_1_1, "grants")
    check_source(row.source, row.settings, row.credentials)
    if not EVERY_MIN <= row.every <= EVERY_MAX:
        raise SpecError("Every", "give 1s to 24h")
    if row.window:
        parse_window(row.window)
    parse_zone(row.time_zone)
    await call.control.change(lambda _, draft: stacks.follow(draft, row))
    call.control.stack_activity.reports.pop(row.id, None)


def _check_count(grants: Collection[str]) -> None:
    if len(grants) > GRANTS_MAX:
        raise SpecError("Grants", f"a stack has at most {GRANTS_MAX}")


async def amend(call: Call) -> None:
    """With a `Generation` the leader's process asks: it has the first grants, or `Credentials`."""
    fields = Fields(await call.request.body.json())
    grants, generation = fields.texts("Grants"), fields.integer("Generation")
    credentials = frozendict(fields.text_map("Credentials") if generation else {})
    fields.done()
    if not generation:
        check_grants(grants)

    def step(view: View, draft: Draft) -> None:
        row = _followed(view, _name(call))
        if generation not in (0, row.generation):
            raise ApiError(409, "the settings for following this stack have just changed")
        if grants and row.source == SOURCE:
            raise ApiError(409, f"stack {row.id} comes from the hub, and needs no grants")
        row = replace(row, grants=tuple(sorted({*row.grants, *grants})), updated_at=view.now)
        _check_count(row.grants)
        if generation:
            row = replace(row, grants_from=FROM_NOWHERE, credentials=credentials or row.credentials)
            check_source(row.source, row.settings, row.credentials)
        draft.put(row)

    await call.control.change(step)


async def unfollow(call: Call) -> None:
    await call.control.change(lambda view, draft: draft.delete(_followed(view, _name(call))))
    call.control.stack_activity.reports.pop(_name(call), None)


async def report(call: Call) -> Answer:
    """Only `Images`, which were fetched for a later deployment, are stored, and only once."""
    fields, control = Fields(await call.request.body.json()), call.control
    row = _followed(control.view, _name(call))
    if row.generation != fields.integer("Generation"):
        return Response(200)
    texts = (fields.text(name)[: stacks.MESSAGE_MAX] for name in ("Wanted", "Waiting", "Error"))
    control.stack_activity.reports[row.id] = stacks.Report(control.view.now, *texts)
    if (images := fields.texts("Images")[:IMAGES_MAX]) and images != row.images:
        await control.change(
            lambda view, draft: draft.put(replace(_followed(view, row.id), images=images))
        )
    return Response(200)


def _numbered(change: Callable[[Call], Any]) -> Handler:
    return Once(change, 200, lambda made: {"Number": int(made or 0)}, may_skip=True)


_STACK = "/swarmlet/stacks/{name}"
_REVISION = f"{_STACK}/revisions/{{number}}"

ROUTES = (
    Route("GET", "/swarmlet/stacks", list_stacks, Right.MANAGE, VIEWER),
    Route("GET", _STACK, inspect, Right.MANAGE, VIEWER),
    Route("DELETE", _STACK, Once(remove, 200, lambda made: {"Followed": bool(made)}), Right.MANAGE),
    Route("POST", f"{_STACK}/revisions", _numbered(begin), Right.MANAGE),
    Route("GET", _REVISION, inspect_revision, Right.MANAGE, VIEWER),
    Route("POST", f"{_REVISION}/heartbeat", heartbeat, Right.MANAGE),
    Route("POST", f"{_REVISION}/finish", _numbered(finish), Right.MANAGE),
    Route("POST", f"{_STACK}/rollback", _numbered(roll_back), Right.MANAGE, OPERATOR),
    Route("PUT", f"{_STACK}/follow", Once(follow), Right.MANAGE),
    Route("DELETE", f"{_STACK}/follow", Once(unfollow, 204), Right.MANAGE),
    Route("POST", f"{_STACK}/follow/amend", Once(amend), Right.MANAGE),
    Route("POST", f"{_STACK}/follow/report", report, Right.MANAGE),
)
