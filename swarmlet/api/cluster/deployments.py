"""/swarmlet/stacks/NAME/deployments/ID: deployments, which the leader carries out.

PUT           submits one (stack/submitting.py). The caller chooses the ID, 32 hexadecimal digits,
              so the call can be repeated
GET ?since=   its progress after that cursor, or its outcome. ID may be a revision's number
POST /cancel  interrupts it; an atomic one is rolled back
POST /report  the progress, from the leader's process (stack/deployer.py)
"""

from __future__ import annotations

import re
import zlib
from typing import Any

import trio

from swarmlet.api.cluster.stacks import stack_name, write_revision
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import stacks
from swarmlet.manager.deployments import Deployment, id_of
from swarmlet.model import DeployState, StackRevision
from swarmlet.model.stacks import CANCELLED, REMOVED, SUBMISSION_BYTES_MAX

#: The longest wait for news. It is short, since a caller that stops asking counts as gone.
WAIT_SECONDS = 2.0


def _find(call: Call) -> tuple[Deployment | None, StackRevision | None]:
    name, id_ = stack_name(call), call.params["id"]
    rows = stacks.by_stack(call.view.state).get(name, ())
    row = next((one for one in rows if id_ in (one.deployment, str(one.number))), None)
    deployments = call.control.stack_activity.deployments
    deployments.resume(call.view.state)
    return deployments.find(name, id_of(row) if row else id_), row


def _known(call: Call) -> tuple[Deployment | None, StackRevision | None]:
    if not any(found := _find(call)):
        name = stack_name(call)
        text = f"stack {name} has no such deployment; see `swarmlet stack history {name}`"
        raise ApiError(404, text)
    return found


async def submit(call: Call) -> Answer:
    """The daemon does not read the submission: a large one would take its time and memory."""
    if not re.fullmatch("[0-9a-f]{32}", id_ := call.params["id"]):
        raise ApiError(400, "the ID of a deployment has 32 hexadecimal digits")
    body = await call.request.body.read(SUBMISSION_BYTES_MAX)
    packed = await trio.to_thread.run_sync(zlib.compress, body)
    if not any(_find(call)):
        new = Deployment(stack_name(call), id_, packed, call.author)
        call.control.stack_activity.deployments.submit(new)
    return json_response({"ID": id_}, 202)


async def progress(call: Call) -> Answer:
    (deployment, row), since = _known(call), call.request.query.text("since")
    if deployment is not None and deployment.outcome is None:
        deployment.asked_at = trio.current_time()
        if not deployment.events_since(since):
            with trio.move_on_after(WAIT_SECONDS):
                await deployment.changed.wait()
    elif deployment is None and row is not None and row.state is DeployState.DEPLOYING:
        await trio.sleep(WAIT_SECONDS / 4)  # another client deploys it, or its lease runs out
    return json_response(_write(call, *_known(call), since))


def _write(
    call: Call, deployment: Deployment | None, row: StackRevision | None, since: str
) -> dict[str, Any]:
    document: dict[str, Any] = {"Events": [], "Cursor": "", "Applied": False}
    document |= {"State": "deploying", "Message": "", "Changed": row is not None}
    document |= {"Revision": 0, "Rollback": 0, "FailedTasks": []}
    if row is not None:
        revision = write_revision(call, row)
        document |= {key: revision[key] for key in ("State", "Message", "FailedTasks")}
        document |= {"Revision": row.number, "Rollback": stacks.rollback_of(call.view.state, row)}
        if row.atomic and not revision["Finished"]:  # its rollback is still to begin
            document["State"] = "deploying"
    if deployment is not None:
        document |= {"Events": deployment.events_since(since), "Cursor": deployment.cursor}
        document |= {"Applied": deployment.is_applied, "Changed": deployment.has_changed}
        document |= deployment.outcome or {"State": "deploying"}
    return document | {"Ended": document["State"] != "deploying"}


async def cancel(call: Call) -> Answer:
    deployment, row = _known(call)
    if row is not None and row.restores is not None:
        raise ApiError(409, "a rollback cannot be cancelled; deploy the stack when it has ended")
    if deployment is not None:
        deployment.stop = deployment.stop or CANCELLED
    return Response(204)


async def report(call: Call) -> Answer:
    """The answer says whether the deployment is to stop."""
    fields, (deployment, row) = Fields(await call.request.body.json()), _find(call)
    if deployment is None or deployment is not call.deployment:
        raise ApiError(409, "this leader has not given out that deployment")
    deployment.is_applied = fields.flag("Applied")
    deployment.is_detached = fields.flag("Detached")
    deployment.add_events([one.value for one in fields.field("Events").items()])
    deployments = call.control.stack_activity.deployments
    if (outcome := fields.take("Outcome")) is not None:
        if row is not None and row.state is DeployState.DEPLOYING:
            deployments.try_again(deployment)
        else:
            deployments.end(deployment, outcome)
    elif deployment.number and (row is None or row.state is not DeployState.DEPLOYING):
        deployment.stop = deployment.stop or (CANCELLED if row else REMOVED)
    return json_response({"Stop": deployment.stop})


_PATH = "/swarmlet/stacks/{name}/deployments/{id}"
ROUTES = (
    Route("PUT", _PATH, submit, Right.MANAGE),
    Route("GET", _PATH, progress, Right.MANAGE, VIEWER),
    Route("POST", f"{_PATH}/cancel", cancel, Right.MANAGE),
    Route("POST", f"{_PATH}/report", report, Right.MANAGE),
)
