"""/swarmlet/stacks: the revisions of stacks, and the stacks that follow a source.

GET    /                                    all that have revisions or are followed
GET    /NAME                                its revisions, the oldest first, and how it is followed
DELETE /NAME                                removes all of it but its volumes
GET    /NAME/version                        a text that differs once the stack has changed
GET    /NAME/source?revision=N              the files that it was deployed from, for an admin
POST   /NAME/revisions                      a deployment begins (deployments.py submits one)
GET    /NAME/revisions/N                    with its `Stack`, as stack/serialization.py reads it
POST   /NAME/revisions/N/heartbeat, finish  the deployment goes on, or has ended
POST   /NAME/rollback?to=N&withdraw=M       the leader is to restore N, if M is still the newest
PUT    /NAME/follow, DELETE /NAME/follow    no answer has the credentials
POST   /NAME/follow/amend                   adds `Grants`, and leaves the other settings
POST   /NAME/follow/report                  what the leader's process has found

The rules are in manager/stacks.py.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import trio

from swarmlet.api.convert.network import write_network_spec
from swarmlet.api.convert.service import write_service_spec
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import OPERATOR, VIEWER, Right
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels, sitesettings, stacks
from swarmlet.manager.deployments import Deployment
from swarmlet.manager.errors import BadRequest, ControlError, NotFound
from swarmlet.manager.kinds import Delete
from swarmlet.manager.stackcontent import decode, objects_of, snapshot
from swarmlet.manager.view import View
from swarmlet.model import (
    LOG_TAIL_LINE_CHARACTERS,
    LOG_TAIL_LINES,
    DeployState,
    FailedTask,
    FollowedStack,
    StackRevision,
    Table,
)
from swarmlet.model.fleet import SOURCE
from swarmlet.model.objects import SINCE
from swarmlet.model.stacks import (
    CANCELLED,
    CHANGED_SINCE_PLAN,
    EVERY_MAX,
    EVERY_MIN,
    FAILED_TASKS_MAX,
    FROM_FILE,
    FROM_NOWHERE,
    GRANTS_MAX,
    REMOVED,
    REPLACED,
    TIMEOUT_SECONDS,
    check_grants,
    check_source,
    next_opening,
    parse_window,
    parse_zone,
)
from swarmlet.model.stacksource import PACKED_BYTES_MAX, unpack_source
from swarmlet.util.numerals import is_number
from swarmlet.util.texts import shortened
lazy from swarmlet.api.users.operators import check_rollback

NAME = re.compile(r"[a-zA-Z0-9][-a-zA-Z0-9_.]{0,62}")
SOURCE_CHARACTERS_MAX = 200
IMAGES_MAX = UNSET_MAX = 500
#: For a deployment to end when it is told to. It may first read the logs of its failed tasks.
STOP_SECONDS = 15.0


def stack_name(call: Call) -> str:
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
    name, state = stack_name(call), call.view.state
    rows = stacks.by_stack(state).get(name, [])
    if not rows and stacks.followed(state, name) is None:
        raise ApiError(404, f"stack {name} has no revisions; `swarmlet stack deploy` records them")
    target = 0
    with suppress(BadRequest):
        target = stacks.rollback_target(state, name, 0).number
    return json_response(_write(call, name, rows) | {"RollbackTo": target})


async def version(call: Call) -> Answer:
    return json_response({"Version": stacks.version_of(call.view.state, stack_name(call))})


def _write(call: Call, name: str, rows: list[StackRevision]) -> dict[str, Any]:
    follow = stacks.followed(call.view.state, name)
    return {
        "Name": name,
        "Revisions": [write_revision(call, row) for row in rows],
        "Follow": follow and _write_follow(call, follow),
    }


def _activity(call: Call) -> stacks.Activity:
    """Without a leader, no deployment can go on."""
    return stacks.Activity(0.0) if call.known is not None else call.control.stack_activity


def write_revision(call: Call, row: StackRevision) -> dict[str, Any]:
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
        "Deployment": row.deployment,
        "Warnings": list(row.warnings),
        "Unset": None if row.unset is None else list(row.unset),
        "HasSource": bool(row.files),
        "Backup": row.backup,
        "FailedTasks": [
            {
                "Name": one.name,
                "Node": one.node,
                "ExitCode": one.exit_code,
                "Error": one.error,
                "Log": list(one.log),
            }
            for one in row.failed_tasks
        ],
    }


def _write_follow(call: Call, row: FollowedStack) -> dict[str, Any]:
    report, state = _activity(call).reports.get(row.id), call.view.state
    rows = [one for one in stacks.by_stack(state).get(row.id, ()) if one.is_followed]
    last = write_revision(call, rows[-1]) if rows else {"Source": ""}
    is_current = last["Source"] in (row.applied or None, *row.rejected[-1:])
    window, zone = sitesettings.window_of(state, row)
    return {
        "Source": row.source,
        "Settings": dict(row.settings),
        "Credentials": sorted(row.credentials),
        "Every": nanoseconds(row.every),
        "Timeout": nanoseconds(row.timeout),
        "Window": window,
        "TimeZone": zone,
        "DueAt": next_opening(window, zone, call.view.now),
        "CorrectDrift": row.corrects_drift,
        "BackupFirst": row.backup_first,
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
        **{key: last[key] if is_current else [] for key in ("Warnings", "FailedTasks")},
    }


async def inspect_revision(call: Call) -> Answer:
    state = call.view.state
    row = stacks.find(state, stack_name(call), _number(call.params["number"]))
    document = write_revision(call, row) | {"ImagesKept": row in stacks.with_images(state)}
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
    return json_response(document | {"Stack": stack, "CompletedJobs": stacks.completed_jobs(row)})


async def source(call: Call) -> Answer:
    name, state, asked = stack_name(call), call.view.state, call.request.query.text("revision")
    rows = stacks.by_stack(state).get(name, [])
    if not rows:
        raise ApiError(404, f"stack {name} has no revisions; `swarmlet stack deploy` records them")
    row = stacks.find(state, name, _number(asked)) if asked else stacks.last_deployed(rows)
    if not (row := row or rows[-1]).files:
        raise ApiError(
            404,
            f"the files of revision {row.number} of stack {name} were not kept; "
            f"`swarmlet export {name}` writes a Compose file of what runs",
        )
    document = await trio.to_thread.run_sync(unpack_source, row.files)
    return json_response(document | {"Revision": row.number})


# Deployments.


def _asked(call: Call, view: View, **fields: Any) -> StackRevision:
    row = StackRevision(id="", stack=stack_name(call), created_at=view.now, **fields)
    caller = call.author
    return replace(row, by=caller.name, via=caller.via, detail=caller.detail) if caller else row


def _warnings(texts: Iterable[str]) -> tuple[str, ...]:
    short = dict.fromkeys(shortened(text, stacks.WARNING_CHARACTERS_MAX) for text in texts)
    return tuple(short)[: stacks.WARNINGS_MAX]


def _of_files(fields: Fields, state: ClusterState) -> dict[str, Any]:
    """The fields of a revision that come from its files. A client of 1.0.0 gives none."""
    if not (fields.has("Unset") and levels.has(state, levels.RELEASE_1_1)):
        return {}
    unset = (name[:SOURCE_CHARACTERS_MAX] for name in fields.texts("Unset")[:UNSET_MAX])
    files = fields.blob("Files")
    return {"unset": tuple(sorted(unset)), "files": files * (len(files) <= PACKED_BYTES_MAX)}


async def begin(call: Call) -> None:
    """With `IfUnfinished`, a stack gets a revision only if its last one has failed."""
    fields, name = Fields(await call.request.body.json()), stack_name(call)
    state, activity, deployment = call.view.state, call.control.stack_activity, call.deployment
    warnings = fields.texts("Warnings")
    if (returns_to := fields.field("ReturnsTo").integer_or_none()) is not None:
        warnings = stacks.rollback_warnings(state, name, returns_to) + warnings
    asked = {
        "atomic": fields.flag("Atomic"),
        "source": fields.text("Source")[:SOURCE_CHARACTERS_MAX],
        "is_followed": fields.flag("Followed"),
        "backup": fields.text("Backup")[:SOURCE_CHARACTERS_MAX],
        "warnings": _warnings(warnings),
        "deployment": deployment.id if deployment else "",
        "submission": deployment.submission if deployment else b"",
        **_of_files(fields, state),
    }

    planned = fields.text("Version")

    def check(state: ClusterState) -> None:
        if planned and planned != stacks.version_of(state, name):
            raise ApiError(409, f"stack {name} {CHANGED_SINCE_PLAN}")
        if deployment and deployment.stop:
            raise ApiError(409, f"the deployment was {deployment.stop}")

    check(state)
    last = [activity.state_of(row, call.view.now) for row in stacks.by_stack(state).get(name, ())]
    if fields.flag("IfUnfinished") and not {*last[-1:]} & {stacks.FAILED, stacks.INTERRUPTED}:
        if stacks.with_new_files(state, row := _asked(call, call.view, **asked)):
            await call.control.change(lambda _, draft: stacks.renew_files(draft, row))
        return
    if not asked["atomic"] and not levels.has(state, SINCE[Table.STACK_REVISION]):
        return
    generation = fields.integer("Generation")
    if asked["is_followed"] and _followed(call.view, name).generation != generation:
        raise ApiError(409, "the settings for following this stack have just changed")
    await _stop({one: REPLACED for one in _plain_deployments(call) if not one.has_caller})

    def step(view: View, draft: Draft) -> str:
        check(view.state)
        return str(stacks.begin(draft, activity, _asked(call, view, **asked)).number)

    await call.control.change(step)
    if deployment:
        rows = stacks.by_stack(call.view.state).get(name, ())
        deployment.number = next((r.number for r in rows if r.deployment == deployment.id), 0)


def _plain_deployments(call: Call) -> list[Deployment]:
    """Those under way that are neither atomic nor rollbacks. They may wait for ever."""
    name, state = stack_name(call), call.view.state
    deployments = call.control.stack_activity.deployments
    deployments.resume(state)
    rows = stacks.by_stack(state).get(name, ())
    numbers = {row.number for row in rows if not row.atomic and row.restores is None}
    return [one for one in deployments.running(name) if one.number in numbers]


async def _stop(reasons: Mapping[Deployment, str]) -> None:
    """Have the deployments end early, and give them some seconds for it."""
    for one, reason in reasons.items():
        one.stop = one.stop or reason
    with trio.move_on_after(STOP_SECONDS):
        for one in reasons:
            while one.outcome is None:
                await one.changed.wait()


async def heartbeat(call: Call) -> Answer:
    control = call.control
    row = stacks.unfinished(control.view.state, stack_name(call), _number(call.params["number"]))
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
    seen = {"has_changed": fields.flag("Changed"), "is_verified": fields.flag("Verified", True)}
    later = fields.texts("Warnings")
    failed = tuple(map(_read_failed_task, fields.children("FailedTasks")[:FAILED_TASKS_MAX]))

    def step(view: View, draft: Draft) -> str:
        row = stacks.unfinished(view.state, stack_name(call), _number(call.params["number"]))
        warnings = _warnings((*row.warnings, *later))
        row = replace(row, warnings=warnings, failed_tasks=failed)
        if outcome is DeployState.DEPLOYED:
            return str(stacks.succeed(draft, row, waits, view.now, **seen))
        return str(stacks.fail(draft, row, outcome, message, view.now))

    await call.control.change(step)


def _read_failed_task(fields: Fields) -> FailedTask:
    def short(text: str) -> str:
        return text[:LOG_TAIL_LINE_CHARACTERS]

    return FailedTask(
        name=short(fields.text("Name")),
        node=short(fields.text("Node")),
        exit_code=fields.field("ExitCode").integer_or_none(),
        error=short(fields.text("Error")),
        log=tuple(map(short, fields.texts("Log")[-LOG_TAIL_LINES:])),
    )


async def roll_back(call: Call) -> None:
    name, activity = stack_name(call), call.control.stack_activity
    number, withdrawn = (_number(call.request.query.text(key) or "0") for key in ("to", "withdraw"))

    def check(state: ClusterState) -> StackRevision:
        rows = stacks.by_stack(state).get(name, ())
        if withdrawn and rows and rows[-1].number != withdrawn:
            text = f"stack {name} is at revision {rows[-1].number} by now, not {withdrawn}"
            raise ApiError(409, f"{text}; nothing was rolled back")
        return stacks.rollback_target(state, name, number)

    state = call.view.state
    target = check(state)
    if not call.is_by_admin:
        number = target.number
        await check_rollback(call.node, state, decode(target.content).services.values())
    await _stop(
        {one: CANCELLED if one.has_caller else REPLACED for one in _plain_deployments(call)}
    )

    def step(view: View, draft: Draft) -> str:
        if not call.is_by_admin and snapshot(view.state, name) != snapshot(state, name):
            raise ApiError(409, f"stack {name} has just been changed; try again")
        to = check(view.state).number
        return str(stacks.roll_back(draft, activity, _asked(call, view), to).number)

    await call.control.change(step)


async def remove(call: Call) -> Answer:
    """Each step can be repeated. The revisions go first, or the stack's secrets would be kept."""
    name, deployments = call.params["name"], call.control.stack_activity.deployments
    follow, rows = (
        stacks.followed(call.view.state, name),
        stacks.by_stack(call.view.state).get(name),
    )

    def forget(view: View, draft: Draft) -> None:
        followed = stacks.followed(view.state, name)
        for row in (*stacks.by_stack(view.state).get(name, ()), *filter(None, [followed])):
            draft.delete(row)

    for one in deployments.running(name):  # before one of them can begin a revision
        one.stop = REMOVED
    if follow or rows:
        await call.control.change(forget)
    await _stop(dict.fromkeys(deployments.running(name), REMOVED))
    removed: list[dict[str, str]] = []
    errors: list[str] = []

    async def remove_object(table: Table, id_: Any, of_object: str) -> None:
        try:
            if table is Table.SERVICE:
                await call.control.remove_service(id_)
            elif table is Table.NETWORK:
                await call.control.remove_network(id_)
            else:
                await call.control.delete(Delete(table=table, ids=(id_,)))
            removed.append({"Kind": table.value, "Name": of_object, "ID": id_})
        except NotFound:  # another client was faster
            pass
        except ControlError as exc:  # a service of another stack may use it
            errors.append(str(exc))

    for table in (Table.SERVICE, Table.SECRET, Table.CONFIG):
        for id_, of_object in objects_of(call.view.state, table, name):
            await remove_object(table, id_, of_object)
    async with trio.open_nursery() as nursery:  # each waits for the tasks that are still on it
        for id_, of_object in objects_of(call.view.state, Table.NETWORK, name):
            nursery.start_soon(remove_object, Table.NETWORK, id_, of_object)
    if not (follow or rows or removed or errors):
        raise NotFound("stack", name)
    removed.sort(key=lambda one: one["Name"] if one["Kind"] == Table.NETWORK else "")
    return json_response({"Followed": bool(follow), "Removed": removed, "Errors": errors})


# Followed stacks.


async def follow(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    row = FollowedStack(
        id=stack_name(call),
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
        backup_first=fields.flag("BackupFirst"),
        grants=check_grants(fields.texts("Grants")),
        grants_from=FROM_FILE,
    )
    fields.done()
    _check_count(row.grants)
    if row.grants:
        levels.require(call.view.state, levels.RELEASE_1_1, "grants")
    if row.backup_first:
        levels.require(call.view.state, levels.RELEASE_1_1, "backups before deployments")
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
        row = _followed(view, stack_name(call))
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
    await call.control.change(lambda view, draft: draft.delete(_followed(view, stack_name(call))))
    call.control.stack_activity.reports.pop(stack_name(call), None)


async def report(call: Call) -> Answer:
    """Only `Images`, which were fetched for a later deployment, are stored, and only once."""
    fields, control = Fields(await call.request.body.json()), call.control
    row = _followed(control.view, stack_name(call))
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
    Route("DELETE", _STACK, remove, Right.MANAGE),
    Route("GET", f"{_STACK}/version", version, Right.MANAGE),
    Route("GET", f"{_STACK}/source", source, Right.MANAGE),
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
