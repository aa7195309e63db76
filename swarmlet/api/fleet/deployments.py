"""/swarmlet/fleet/stacks: the stacks that the hub gives to its sites, and their rollouts.

GET                     the rollouts
GET, DELETE .../{name}  one of them, with its sites; forget the stack, which the sites keep running
POST .../{name}         {"Project", "Images", "Selector", "Waves", "Soak", "Timeout", "Bandwidth",
                        "BackupFirst", "First", "Now"} begins a rollout;
                        .../{name}/plan only tells its digests and waves
POST .../{name}/pause, resume ({"Skip"}), rollback (?revision= is the one to withdraw)

The rollout of the sites' settings has the name swarmlet-settings, and its project is a site file.
GET /swarmlet/fleet/sites/{name}/orders tells how far one site is with each rollout.

For the hub's process: POST .../{name}/advance, and GET /swarmlet/fleet/orders.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.api.cluster.stacks import NAME
from swarmlet.api.fleet import processclient
from swarmlet.api.fleet.images import pinned
from swarmlet.api.fleet.progress import (
    TOO_OLD,
    orders_of,
    site_orders,
    site_progress,
    with_failures,
    write_outcome,
)
from swarmlet.api.fleet.records import the_hub, the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels, rollouts
from swarmlet.manager.rollouts import COMPLETE, HALTED, PAUSED, ROLLED_BACK, ROLLING, SiteProgress
from swarmlet.manager.view import View
from swarmlet.model import FleetRevision, Rollout, Table
from swarmlet.model.fleet import (
    PROJECT_CHARACTERS_MAX,
    REBOOT,
    SETTINGS,
    STACKS_MAX,
    UPGRADE,
    check_labels,
)
from swarmlet.model.stacks import TIMEOUT_SECONDS

_PATH = "/swarmlet/fleet/stacks"
DAY = 86_400.0
REVISIONS_MAX, IMAGES_MAX = 64, 100
#: Bytes a second. Less would look like a stalled transfer.
BANDWIDTH_MIN = 1024


def _find(state: ClusterState, name: str) -> tuple[Rollout, list[FleetRevision]]:
    if (rollout := state.find(Table.ROLLOUT, name)) is None:
        raise ApiError(
            404, f"the fleet has no rollout of {name[:70]}; see `swarmlet fleet rollout status`"
        )
    return rollout, rollouts.by_stack(state)[name]


def _write(state: ClusterState, name: str, found: Mapping[str, Any]) -> dict[str, Any]:
    rollout, revisions = _find(state, name)
    sites = site_progress(state, revisions, rollout, found)
    return {
        "Name": name,
        "Revision": rollout.number,
        "Release": revisions[-1].release,
        **write_outcome(rollout, sites),
        "CanRollBack": rollout.phase is not ROLLED_BACK and _has_earlier(revisions),
        "CreatedAt": timestamp(revisions[-1].created_at),
        "Selector": dict(revisions[-1].selector),
        "Images": dict(revisions[-1].images),
        "Waves": rollout.waves,
        "Wave": rollout.wave + 1,
        "Soak": nanoseconds(rollout.soak),
        "Sites": sorted((row for _, row in sites), key=lambda row: row["Name"]),
    }


def _has_earlier(revisions: Sequence[FleetRevision]) -> bool:
    return any(one.is_complete and not one.withdrawn for one in revisions[:-1])


async def list_all(call: Call) -> Answer:
    the_hub(call)
    found, state = await processclient.state(call.node), call.view.state
    return json_response([_write(state, name, found) for name in sorted(state.rows(Table.ROLLOUT))])


async def inspect(call: Call) -> Answer:
    the_hub(call)
    found = await processclient.state(call.node)
    return json_response(_write(call.view.state, call.params["name"], found))


async def _read(call: Call) -> tuple[FleetRevision, Rollout]:
    """Without their numbers."""
    the_hub(call)
    name, fields = call.params["name"], Fields(await call.request.body.json())
    if not NAME.fullmatch(name):
        raise ApiError(
            400, f"{name[:70]!r} is not the name of a stack: use letters, digits, - and _"
        )
    if verb := {UPGRADE: "upgrade", REBOOT: "reboot"}.get(name):
        raise ApiError(400, f"the name {name} is that of `swarmlet fleet {verb}`; choose another")
    revision, rollout = read_rollout(call, fields, name)
    if name == SETTINGS:
        levels.require(call.view.state, levels.RELEASE_1_1, "settings for sites")
    images, project = fields.texts("Images"), fields.text("Project")
    timeout = fields.seconds("Timeout") or TIMEOUT_SECONDS
    revision = replace(revision, backup_first=fields.flag("BackupFirst"))
    fields.done()
    if revision.backup_first:
        levels.require(call.view.state, levels.RELEASE_1_1, "backups before deployments")
    if not 0 < len(project) <= PROJECT_CHARACTERS_MAX or not project.isascii():
        raise SpecError("Project", "is missing, or its files have more than 70 KB when compressed")
    if len(images) > IMAGES_MAX:
        raise SpecError("Images", f"a stack of a fleet has at most {IMAGES_MAX}")
    if timeout > DAY:
        raise SpecError("Timeout", "must be at most a day")
    digests = frozendict({image: await pinned(call, image) for image in images})
    return replace(revision, project=project, images=digests, timeout=timeout), rollout


def read_rollout(call: Call, fields: Fields, name: str) -> tuple[FleetRevision, Rollout]:
    """Read what the rollouts of a stack and of an upgrade have in common. Raises SpecError."""
    selector = check_labels(fields.text_map("Selector"), is_selector=True)
    waves = rollouts.parse_waves(fields.text("Waves") or "1,25%,100%")
    soak, bandwidth = fields.seconds("Soak", 60.0), fields.integer("Bandwidth", least=0)
    if soak > 31 * DAY:
        raise SpecError("Soak", "must be at most 31 days")
    if 0 < bandwidth < BANDWIDTH_MIN:
        raise SpecError("Bandwidth", f"must be at least {BANDWIDTH_MIN} bytes a second")
    revision = FleetRevision(id="", stack=name, selector=selector, bandwidth=bandwidth)
    first: tuple[str, ...] = ()
    if chosen := check_labels(fields.text_map("First"), is_selector=True):
        sites = call.view.state.rows(Table.FLEET_SITE).values()
        first = tuple(
            one.id
            for one in sites
            if rollouts.selects(selector, one) and rollouts.selects(chosen, one)
        )
        if not first:
            raise SpecError("First", "none of the selected sites has those labels")
        waves = (str(len(first)), *(waves[1:] or waves))
    earlier = call.view.state.find(Table.ROLLOUT, name)
    failed = tuple(earlier.failures) if earlier else ()
    rollout = Rollout(id=name, waves=waves, soak=soak, first=first, preferred=failed)
    return replace(revision, is_urgent=fields.flag("Now")), rollout


async def _deploy(call: Call) -> None:
    revision, rollout = await _read(call)

    def step(view: View, draft: Draft) -> str:
        if (
            len(view.state.rows(Table.ROLLOUT).keys() - {UPGRADE, SETTINGS, REBOOT, rollout.id})
            >= STACKS_MAX
            and rollout.id != SETTINGS
        ):
            raise ApiError(409, f"a fleet has at most {STACKS_MAX} stacks")
        return begin(view, draft, revision, rollout)

    await call.control.change(step)


def begin(view: View, draft: Draft, revision: FleetRevision, rollout: Rollout) -> str:
    """Store *revision* as the newest, with its rollout, and return its number."""
    earlier = rollouts.by_stack(view.state).get(rollout.id, [])
    number, serial = earlier[-1].number + 1 if earlier else 1, view.state.index
    new = replace(revision, id=f"{rollout.id}/{number}", number=number, serial=serial)
    obsolete = rollouts.obsolete([*earlier, new])
    if new.selector and len(earlier) - len(obsolete) >= REVISIONS_MAX:
        reason = f"{rollout.id} has {REVISIONS_MAX} revisions; roll one out without --to"
        raise ApiError(409, reason)
    for row in obsolete:
        draft.delete(row)
    draft.put(replace(new, created_at=view.now, updated_at=view.now))
    draft.put(replace(rollout, number=number, serial=serial))
    return str(number)


async def plan(call: Call) -> Answer:
    return json_response(await write_plan(call, *await _read(call)))


async def write_plan(call: Call, revision: FleetRevision, rollout: Rollout) -> dict[str, Any]:
    found = await processclient.state(call.node)
    sites = site_progress(call.view.state, [revision], rollout, found)
    offline = [row["Name"] for _, row in sites if row["State"] == "offline"]
    ahead = [row["Name"] for _, row in sites if row["State"] == "ahead"]
    passed_over = {*offline, *ahead, *(row["Name"] for _, row in sites if row["State"] == TOO_OLD)}
    ready = [row["Name"] for _, row in sites if row["Name"] not in passed_over]
    ready.sort(key=lambda name: name not in rollout.first)
    waves, taken = list[list[str]](), 0
    for wave in rollout.waves:
        size = max(taken, rollouts.wave_size(wave, len(sites)))
        size = len({*ready} & {*rollout.first}) if rollout.first and not waves else size
        waves.append(ready[taken:size])
        taken = size
    return {"Images": dict(revision.images), "Waves": waves, "Offline": offline, "Ahead": ahead}


async def advance(call: Call) -> Answer:
    found, name = await processclient.state(call.node), call.params["name"]

    def decide(state: ClusterState) -> Rollout:
        rollout, revisions = _find(state, name)
        sites = site_progress(state, revisions, rollout, found)
        new = rollouts.advance(rollout, {row["Name"]: one for one, row in sites}, state.index)
        if new.phase is HALTED and rollout.phase is not HALTED:
            failures = (row for one, row in sites if one is SiteProgress.FAILED)
            return with_failures(new, [row for row in failures if row["Name"] in new.reverted])
        return new

    def step(view: View, draft: Draft) -> None:
        draft.put(new := decide(view.state))
        if new.phase is COMPLETE:
            revision = _find(view.state, name)[1][-1]
            draft.put(replace(revision, is_complete=True, serial=new.serial))

    if decide(state := call.view.state) != _find(state, name)[0]:
        await call.control.change(step)
    return Response(204)


def _require(rollout: Rollout, verb: str, *phases: object) -> None:
    if rollout.phase not in phases:
        raise ApiError(409, f"the rollout of {rollout.id} is {rollout.phase}, and cannot be {verb}")


async def pause(call: Call) -> None:
    def step(view: View, draft: Draft) -> None:
        rollout, _ = _find(view.state, call.params["name"])
        _require(rollout, "paused", ROLLING, PAUSED)
        draft.put(replace(rollout, phase=PAUSED))

    await call.control.change(step)


async def resume(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    skipped = fields.texts("Skip")
    fields.done()

    def step(view: View, draft: Draft) -> None:
        rollout, _ = _find(view.state, call.params["name"])
        _require(rollout, "resumed", PAUSED, HALTED, *[ROLLING] * bool(skipped))
        if unknown := set(skipped) - view.state.rows(Table.FLEET_SITE).keys():
            raise ApiError(404, f"site {min(unknown)[:70]} not found")
        draft.put(replace(rollouts.resumed(rollout, view.state.index, skipped), message=""))

    await call.control.change(step)


async def roll_back(call: Call) -> None:
    def step(view: View, draft: Draft) -> None:
        rollout, revisions = _find(view.state, call.params["name"])
        if (seen := call.request.query.number("revision", rollout.number)) != rollout.number:
            text = f"{rollout.id} is at revision {rollout.number} by now, not {seen}"
            raise ApiError(409, f"{text}; nothing was rolled back")
        _require(rollout, "rolled back again", ROLLING, PAUSED, HALTED, COMPLETE)
        if not _has_earlier(revisions):
            raise ApiError(409, f"no earlier revision of {rollout.id} was rolled out completely")
        draft.put(replace(revisions[-1], withdrawn=view.state.index))
        draft.put(replace(rollout, phase=ROLLED_BACK, message=""))

    await call.control.change(step)


async def remove(call: Call) -> None:
    def step(view: View, draft: Draft) -> None:
        rollout, revisions = _find(view.state, call.params["name"])
        draft.delete(rollout)
        for row in revisions:
            draft.delete(row)

    await call.control.change(step)


async def orders(call: Call) -> Answer:
    """`fleet deploy` also reads the variables, to check the files for each site."""
    the_hub(call)
    state, revisions = call.view.state, {}
    sites: dict[str, dict[str, Any]] = {
        name: {"Variables": dict(site.variables), "Orders": {}}
        for name, site in state.rows(Table.FLEET_SITE).items()
    }
    for site, revision, id_ in orders_of(state):
        sites[site.id]["Orders"][revision.stack] = {"ID": id_, "Revision": revision.id}
        revisions[revision.id] = revision
    contents = {
        id_: _write_order(one, _find(state, one.stack)[0]) for id_, one in revisions.items()
    }
    stacks = {
        name: row.phase in (ROLLING, PAUSED) for name, row in state.rows(Table.ROLLOUT).items()
    }
    return json_response({"Sites": sites, "Revisions": contents, "Stacks": stacks})


async def orders_of_site(call: Call) -> Answer:
    site, found = the_site(call), await processclient.state(call.node)
    link = found.get("Sites", {}).get(site.id, {})
    return json_response(site_orders(call.view.state, site, link))


def _write_order(one: FleetRevision, rollout: Rollout) -> dict[str, Any]:
    is_earlier = one.number < rollout.number
    if one.stack == UPGRADE:
        request = {
            "Request": json.loads(one.upgrade_request or "null"),
            "Complete": one.is_complete,
        }
        return request | {"Waits": not one.is_urgent}
    if one.stack == REBOOT:
        request = {"Request": json.loads(one.upgrade_request), "IssuedAt": one.created_at}
        return request | {"Waits": not one.is_urgent}
    order = {"Project": one.project, "Images": dict(one.images), "Timeout": one.timeout}
    return order | {
        "BackupFirst": one.backup_first,
        "Earlier": is_earlier,
        "Waits": not one.is_urgent,
    }


_STACK = f"{_PATH}/{{name}}"
ROUTES = (
    Route("GET", "/swarmlet/fleet/orders", orders, Right.MANAGE),
    Route("GET", "/swarmlet/fleet/sites/{name}/orders", orders_of_site, Right.MANAGE, VIEWER),
    Route("GET", _PATH, list_all, Right.MANAGE, VIEWER),
    Route("GET", _STACK, inspect, Right.MANAGE, VIEWER),
    Route("POST", _STACK, Once(_deploy, 201, lambda made: {"Revision": int(made)}), Right.MANAGE),
    Route("DELETE", _STACK, Once(remove, 204), Right.MANAGE),
    Route("POST", f"{_STACK}/plan", plan, Right.MANAGE),
    Route("POST", f"{_STACK}/advance", advance, Right.MANAGE),
    Route("POST", f"{_STACK}/pause", Once(pause, 204), Right.MANAGE),
    Route("POST", f"{_STACK}/resume", Once(resume, 204), Right.MANAGE),
    Route("POST", f"{_STACK}/rollback", Once(roll_back, 204), Right.MANAGE),
)
