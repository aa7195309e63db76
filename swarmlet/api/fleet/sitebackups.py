"""What a hub keeps so that a site can be restored, and which copy of a site it accepts.

POST /swarmlet/fleet/backup-access                on a site: share the schedule's repository
GET /swarmlet/fleet/backup-access                 on a site, for its process: {"Access"}
GET, PUT /swarmlet/fleet/sites/{name}/backup-access   on the hub: {"Access"}, which is null, or has
                                                      Repository, Password, Variables and Swarm
PUT /swarmlet/fleet/sites/{name}/takeover         {"Takeover"}, from the hub's process
"""

from __future__ import annotations

import json
from dataclasses import replace

from swarmlet.api.fleet.records import fleet_of, the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import levels
from swarmlet.manager.view import View
from swarmlet.model import BackupSchedule, Table, backups

#: Enough for a CA's certificate and an SSH key.
ACCESS_CHARACTERS_MAX = 32 << 10


def _schedule(call: Call) -> BackupSchedule | None:
    found: BackupSchedule | None = call.view.state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
    return found


def _access(repository: str, password: str, variables: dict[str, str]) -> dict[str, object]:
    """Raises SpecError, ApiError."""
    backups.check_access(repository, password, variables)
    if backups.is_directory(repository):
        raise ApiError(400, "only a remote repository can be shared: a directory is on the site")
    access: dict[str, object] = {"Repository": repository, "Password": password}
    access["Variables"] = variables
    if len(json.dumps(access)) > ACCESS_CHARACTERS_MAX:
        raise ApiError(400, f"a hub keeps at most {ACCESS_CHARACTERS_MAX >> 10} KB of credentials")
    return access


async def share(call: Call) -> None:
    fleet, schedule = fleet_of(call), _schedule(call)
    if fleet is None or not fleet.site or schedule is None:
        raise ApiError(409, "only a site of a fleet can share its backups with a hub")
    levels.require(call.view.state, levels.RELEASE_1_1, "backups that are shared with the hub")
    _access(schedule.repository, schedule.password, dict(schedule.variables))
    await call.control.put(replace(schedule, shares_with_hub=True))


async def inspect_shared(call: Call) -> Answer:
    one, access = _schedule(call), None
    if one is not None and one.shares_with_hub:
        access = _access(one.repository, one.password, dict(one.variables))
        access["Swarm"] = call.node.status.cluster_id
    return json_response({"Access": access, "Scheduled": one is not None})


async def inspect_kept(call: Call) -> Answer:
    return json_response({"Access": json.loads(the_site(call).backup_access or "null")})


async def keep(call: Call) -> None:
    text = ""
    if (given := Fields(await call.request.body.json()).child("Access")) is not None:
        parts = given.text("Repository"), given.text("Password"), dict(given.text_map("Variables"))
        text = json.dumps(_access(*parts) | {"Swarm": given.text("Swarm")[:64]})

    def step(view: View, draft: Draft) -> None:
        if (site := the_site(call)).backup_access != text:
            levels.require(view.state, levels.RELEASE_1_1, "backups that are shared with the hub")
            draft.put(replace(site, backup_access=text))

    await call.control.change(step)


async def note_takeover(call: Call) -> None:
    number = Fields(await call.request.body.json()).integer("Takeover", least=0)

    def step(view: View, draft: Draft) -> None:
        levels.require(view.state, levels.RELEASE_1_1, "take-overs of sites")
        if (site := the_site(call)).takeover < number:
            draft.put(replace(site, takeover=number))

    await call.control.change(step)


_OWN, _SITE = "/swarmlet/fleet/backup-access", "/swarmlet/fleet/sites/{name}"
ROUTES = (
    Route("POST", _OWN, Once(share, 204), Right.MANAGE),
    Route("GET", _OWN, inspect_shared, Right.MANAGE),
    Route("GET", f"{_SITE}/backup-access", inspect_kept, Right.MANAGE),
    Route("PUT", f"{_SITE}/backup-access", Once(keep, 204), Right.MANAGE),
    Route("PUT", f"{_SITE}/takeover", Once(note_takeover, 204), Right.MANAGE),
)
