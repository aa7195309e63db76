"""On the hub: enrollment files, and the blank machines that wait with them.

POST /swarmlet/fleet/enrollment-files      {"TTL", "Approval"} -> {"ID", "Text", "Warnings"}
GET, DELETE .../enrollment-files[/{id}]    those that are valid; revoke one
GET /swarmlet/fleet/machines[/{id}]        {id} may be a code or the beginning of an ID
POST .../machines/{id}/approve             {"Into", "NewSite" or "Restore", "Role", "Replace",
                                           "Name", "Labels", "Variables"} -> {"ID", "Warnings"}
DELETE .../machines/{id}                   withdraw the approval

For the hub's process: POST .../enrollment-files/{id}/use with {"ID", "Code", "Facts"}, and the
routes of machineorders.py. Only that process knows the machines that are not approved.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from swarmlet.api.fleet import machineorders, processclient
from swarmlet.api.fleet.records import the_hub
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import Draft
from swarmlet.docker.times import timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager import approvals, levels
from swarmlet.manager.view import View
from swarmlet.model import Approval, EnrollmentFile, FleetMachine, Table, enrollment
from swarmlet.model.fleet import Token, fingerprint

_FILES, _MACHINES = "/swarmlet/fleet/enrollment-files", "/swarmlet/fleet/machines"
DAY = 86_400.0
ONE_USE_TTL, TTL_MAX = 30 * DAY, 3660 * DAY
#: The least that names a machine or a file by its ID.
PREFIX_CHARACTERS = 8


def _read_approval(call: Call, fields: Fields) -> Approval:
    return enrollment.read_approval(fields, call.author.name if call.author else "swarmlet")


async def create_file(call: Call) -> Answer:
    hub, fields = the_hub(call), Fields(await call.request.body.json())
    given = fields.child("Approval")
    approval = None if given is None else _read_approval(call, given)
    ttl = fields.seconds("TTL") or (ONE_USE_TTL if approval else 0)
    fields.done()
    if ttl and not 1 <= ttl <= TTL_MAX:
        raise SpecError("TTL", "must be from 1 second to 10 years")
    levels.require(call.view.state, levels.RELEASE_1_1, "enrollment files")
    end = int(call.view.now + ttl) if ttl else 0
    token = Token(hub.addresses, fingerprint(hub.certificate), end, secrets.token_bytes(16))
    file = EnrollmentFile(id=token.id, expires_at=end, approval=approval)
    warnings = await machineorders.foresee(call, approval) if approval else []
    await call.control.change(lambda view, draft: approvals.add_file(view, draft, file))
    text = enrollment.write_file(token, is_for_one=approval is not None)
    return json_response(_write_file(file) | {"Text": text, "Warnings": warnings}, 201)


def _write_file(file: EnrollmentFile) -> dict[str, Any]:
    return {
        "ID": file.id,
        "Becomes": enrollment.describe(file.approval) if file.approval else "",
        "ExpiresAt": timestamp(file.expires_at) if file.expires_at else None,
    }


async def list_files(call: Call) -> Answer:
    the_hub(call)
    files = sorted(approvals.valid_files(call.view), key=lambda one: one.created_at)
    rows = [_write_file(one) | {"CreatedAt": timestamp(one.created_at)} for one in files]
    return json_response(rows)


async def revoke_file(call: Call) -> None:
    the_hub(call)
    given = call.params["id"]

    def step(view: View, draft: Draft) -> None:
        files = view.state.rows(Table.ENROLLMENT_FILE).values()
        if not (found := [one for one in files if _begins(one.id, given)]):
            reason = f"there is no enrollment file {given[:70]}"
            raise ApiError(404, f"{reason}; see `swarmlet fleet provision --list`")
        for file in found:
            draft.delete(file)

    await call.control.change(step)


def _begins(id_: str, given: str) -> bool:
    return len(given) >= PREFIX_CHARACTERS and id_.startswith(given.lower())


async def use_file(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    facts = json.dumps(enrollment.read_facts_untrusted(fields.within("Facts")))
    machine = FleetMachine(id=fields.text("ID"), code=fields.text("Code"), facts=facts)

    def step(view: View, draft: Draft) -> None:
        approvals.use_file(view, draft, call.params["id"], machine)

    await call.control.change(step)


def _write(id_: str, stored: FleetMachine | None, link: Mapping[str, Any] | None) -> dict[str, Any]:
    """*link* is what the hub's process knows of a machine that is connected."""
    row: dict[str, Any] = {"ID": id_, "Suggested": "", "Step": "", "Error": "", **(link or {})}
    if stored is None:
        return row | {"State": "waiting", "Site": "", "Becomes": "", "Step": "", "Error": ""}
    if link is None:
        row |= {"Code": stored.code, **json.loads(stored.facts)}
    state = "offline" if link is None else "failed" if link["Error"] else "approved"
    row |= {"Site": stored.approval.site, "Becomes": enrollment.describe(stored.approval)}
    return row | (
        {"State": "done", "Step": "", "Error": ""} if stored.done_at else {"State": state}
    )


async def _rows(call: Call) -> list[dict[str, Any]]:
    """Those that need an admin come first."""
    the_hub(call)
    links = (await processclient.state(call.node, "/machines")).get("Machines", {})
    stored = {one.id: one for one in approvals.recent_machines(call.view)}
    rows = [_write(id_, stored.get(id_), links.get(id_)) for id_ in links.keys() | stored.keys()]
    order = "failed", "waiting", "approved", "offline", "done"
    return sorted(rows, key=lambda row: (order.index(row["State"]), row["Code"]))


async def _find(call: Call) -> dict[str, Any]:
    given, rows = call.params["id"], await _rows(call)
    code = enrollment.as_code(given)
    found = [row for row in rows if row["Code"] == code or _begins(row["ID"], given)]
    found = [row for row in found if row["State"] != "done"] or found[:1]
    if not found:
        raise ApiError(404, f"there is no machine {given[:70]}; see `swarmlet fleet machine ls`")
    if len(found) > 1:
        ids = ", ".join(row["ID"][:12] for row in found[:5])
        advice = "give the ID that the machine shows on its console"
        raise ApiError(409, f"several machines have the code {code} ({ids}); {advice}")
    return found[0]


async def list_machines(call: Call) -> Answer:
    return await json_list_response(await _rows(call))


async def inspect(call: Call) -> Answer:
    return json_response(await _find(call))


async def approve(call: Call) -> list[str]:
    approval = _read_approval(call, Fields(await call.request.body.json()))
    row = await _find(call)
    facts = enrollment.read_facts_untrusted(Fields(row))
    machine = FleetMachine(
        id=row["ID"], code=row["Code"], facts=json.dumps(facts), approval=approval
    )
    approvals.approve(call.view, Draft(call.view.state), machine)  # before the site is asked
    approval, warnings = await machineorders.check(call, approval, facts)

    def step(view: View, draft: Draft) -> str:
        approvals.approve(view, draft, replace(machine, approval=approval))
        return machine.id

    await call.control.change(step)
    return warnings


async def withdraw(call: Call) -> None:
    row = await _find(call)

    def step(view: View, draft: Draft) -> None:
        if (machine := view.state.find(Table.FLEET_MACHINE, row["ID"])) is None:
            advice = "it is listed until it is switched off, or its file is revoked"
            raise ApiError(409, f"machine {row['Code']} has no approval to withdraw; {advice}")
        draft.delete(machine)

    await call.control.change(step)


_APPROVE = Once(approve, 200, lambda made: {"ID": made, "Warnings": []})
ROUTES = (
    Route("POST", _FILES, create_file, Right.MANAGE),
    Route("GET", _FILES, list_files, Right.MANAGE),
    Route("DELETE", f"{_FILES}/{{id}}", Once(revoke_file, 204), Right.MANAGE),
    Route("POST", f"{_FILES}/{{id}}/use", Once(use_file, 204), Right.MANAGE),
    Route("GET", _MACHINES, list_machines, Right.MANAGE, VIEWER),
    Route("GET", f"{_MACHINES}/{{id}}", inspect, Right.MANAGE, VIEWER),
    Route("POST", f"{_MACHINES}/{{id}}/approve", _APPROVE, Right.MANAGE),
    Route("DELETE", f"{_MACHINES}/{{id}}", Once(withdraw, 204), Right.MANAGE),
    *machineorders.ROUTES,
)
