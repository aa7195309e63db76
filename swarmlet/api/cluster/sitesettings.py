"""/swarmlet/site/settings: all settings of the swarm, as the document of a site file (sitefile/).

GET             those that it has, with null in place of each secret
POST ?plan=     checks a document, applies it, and answers {"Changes", "Warnings"}
POST /order     on a site, from the fleet's process: {"ID", "Settings", "Earlier", "Waits"}. Applies
                the hub's order when it is due, and tells {"DueAt", "Changed", "Warnings"}
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from swarmlet.agent.validation import check_defaults
from swarmlet.api.cluster import backupschedule, floatingips, proxies
from swarmlet.api.cluster.backuprepository import open_repository
from swarmlet.api.convert.swarm import read_cluster_spec
from swarmlet.api.fleet.records import fleet_of
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.api.monitoring import alerts
from swarmlet.api.monitoring.settings import current_settings
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import REQUEST_HEADER, Answer, ApiError, json_response
from swarmlet.manager import levels, routing, sitesettings
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.view import View
from swarmlet.model import BackupSchedule, ClusterSpec, Table, backups
from swarmlet.model.fleet import parse_order_id
from swarmlet.model.floatingips import FLOATING_IPS_MAX
from swarmlet.model.validation import check_cluster
from swarmlet.sitefile.changes import find_changes, merged, share_of
from swarmlet.sitefile.settings import Path, Settings, read_settings, with_secrets, write_settings
from swarmlet.sitefile.table import PARTIAL, SECTIONS, write_document

#: Two applications would each check against what the other is about to change.
_turn = trio.StrictFIFOLock()


def _read(document: Any, current: Settings) -> Settings:
    """With the swarm's own secrets where *document* has none. Raises ApiError."""
    mistakes: list[str] = []

    def refuse(path: Path, text: str) -> None:
        mistakes.append(": ".join(filter(None, (".".join(map(str, path))[:200], text))))

    def own(path: Path, value: Any) -> Any:
        if value is None:
            value = current
            for key in path:
                value = (value or {}).get(key)
        if value is None:
            refuse(path, "has no value, and the swarm has none to keep; set its variable")
        return value

    settings = read_settings(document, refuse)
    settings = settings if mistakes else with_secrets(settings, own)
    if mistakes:
        raise ApiError(400, "\n".join(mistakes[:20]))
    return settings


class _Application:
    """Checks the sections that differ, and only then changes them."""

    def __init__(self, call: Call, wanted: Settings) -> None:
        # It is several changes, and one that is repeated finds less to change.
        headers = {key: it for key, it in call.request.headers.items() if key != REQUEST_HEADER}
        self._call = replace(call, request=replace(call.request, headers=headers))
        self._wanted, self._current = wanted, current_settings(call.view.state)
        self.changes = find_changes(self._current, wanted)
        self.warnings: list[str] = []
        self._rows: list[Any] = []
        self._removed: list[tuple[Table, str]] = []
        self._schedule: BackupSchedule | None = None

    async def check(self, *, creates: bool) -> None:
        """With *creates*, the last step creates the repository for backups. Raises ApiError."""
        faults: list[str] = []
        for name in self.changes:
            try:
                with _naming(name):
                    await self._check_section(name, self._wanted[name], creates and not faults)
            except ApiError as exc:
                if exc.status >= 500:
                    raise
                faults.append(str(exc))
        if faults:
            raise ApiError(400, "\n".join([*faults, "Nothing was changed."]))

    async def _check_section(self, name: str, values: Any, creates: bool) -> None:
        call, state = self._call, self._call.view.state
        if name in PARTIAL:
            self._cluster_spec(state)
        elif name == "floating_ips":
            if len(values) > FLOATING_IPS_MAX:
                raise ApiError(400, f"a swarm has at most {FLOATING_IPS_MAX}")
            had = self._current[name]
            self._removed += [(Table.FLOATING_IP, one) for one in had if one not in values]
            for address in (one for one in values if one not in had):
                self._rows.append(await floatingips.checked(call, address))
        elif name == "alerts":
            had = self._current[name]
            self._removed += [(Table.ALERT, one) for one in had if one not in values]
            for key in (one for one in values if values[one] != had.get(one)):
                document = write_document(SECTIONS[name], values[key]) | {"Name": key}
                self._rows.append(await alerts.checked(call, document))
        elif name == "maintenance":
            levels.require(state, levels.RELEASE_1_1, "maintenance windows")
        elif name == "backups":
            await self._check_backups(values, creates)
        elif values:
            proxy = proxies.checked(call, name, write_document(SECTIONS[name], values))
            self._rows.append(routing.admit(state, proxy))
        else:
            self._removed.append((Table.PROXY, name))

    def _cluster_spec(self, state: ClusterState) -> ClusterSpec:
        assert state.cluster is not None
        spec = state.cluster.spec
        for name in PARTIAL:
            document = write_document(SECTIONS[name], self._wanted.get(name, {}))
            spec = read_cluster_spec(document, spec)
        check_cluster(spec)
        check_defaults(spec)
        return spec

    async def _check_backups(self, values: Any, creates: bool) -> None:
        call = self._call
        if not values:
            self.warnings.append(backupschedule.left_behind(self._current["backups"]["to"]))
            return
        if values["share_with_hub"]:
            levels.require(call.view.state, levels.RELEASE_1_1, "backups that are shared")
            if backups.is_directory(values["to"]) or not ((hub := fleet_of(call)) and hub.site):
                raise ApiError(400, "share_with_hub is for a remote repository of a fleet's site")
        document = write_document(SECTIONS["backups"], values)
        document["Variables"] = backups.variables_of(values)
        here = {"RepositoryID": "-", "Node": call.node.status.node_id}
        backupschedule.checked(call, document | here)  # before a repository is created
        found = await open_repository(
            call, document, creates=creates, on_root_disk=values["allow_root_disk"]
        )
        document["Include"] = [*values["include"], *found.pop("Include")]
        document["Include"] = [one for one in document["Include"] if one not in values["exclude"]]
        self.warnings += found.pop("Warnings")
        row = backupschedule.checked(call, document | found)
        self._schedule = replace(row, shares_with_hub=values["share_with_hub"])
        self.warnings += backupschedule.warnings_of(call, row)

    async def apply(self, **record: Any) -> None:
        """*record* has the fields for the hub's order."""
        call, wanted = self._call, self._wanted
        if self.changes.keys() & PARTIAL:  # first, since it may still be refused
            state = call.view.state
            assert state.cluster is not None
            spec, version = self._cluster_spec(state), state.cluster.version
            await call.control.update_cluster(spec, version=version)
        if "backups" in self.changes:
            await backupschedule.store(call, self._schedule)
        if "maintenance" in self.changes:
            off = {one.key: one.usual for one in SECTIONS["maintenance"]}
            record |= wanted["maintenance"] or off
        if self._rows or self._removed or record:
            await call.control.change(partial(self._write, record))

    def _write(self, record: dict[str, Any], view: View, draft: Draft) -> None:
        for table, id_ in self._removed:
            if row := view.state.find(table, id_):
                draft.delete(row)
        rows = [replace(sitesettings.stored(view.state), **record)] * bool(record)
        for row in (*self._rows, *rows):
            old = view.state.find(row.table, row.id)
            if old and row.table is Table.ALERT:  # what it has yet to send goes to the new address
                row = replace(row, silences=old.silences, state=old.state)
            draft.put(
                replace(row, created_at=old.created_at if old else view.now, updated_at=view.now)
            )


@contextmanager
def _naming(section: str) -> Iterator[None]:
    try:
        yield
    except (SpecError, BadRequest, Conflicting) as exc:
        raise ApiError(400, f"{section}: {exc}") from None
    except ApiError as exc:
        raise ApiError(exc.status, f"{section}: {exc}") from None


async def inspect(call: Call) -> Answer:
    settings = with_secrets(current_settings(call.view.state), lambda *_: None)
    for setting in (one for one in SECTIONS["swarm"] if not one.help):  # they have no effect
        del settings["swarm"][setting.key]
    return json_response(write_settings(settings))


async def apply(call: Call) -> Answer:
    document, is_plan = await call.request.body.json(), call.request.query.flag("plan")
    async with _turn:
        one = _Application(call, _read(document, current_settings(call.view.state)))
        await one.check(creates=not is_plan)
        if not is_plan:
            await one.apply()
    return json_response({"Changes": one.changes, "Warnings": one.warnings})


async def take_order(call: Call) -> Answer:
    if (fleet := fleet_of(call)) is None or not fleet.site or fleet.view_only:
        raise ApiError(409, "this swarm takes no orders from a hub")
    fields = Fields(await call.request.body.json())
    id_ = fields.text("ID")
    levels.require(call.view.state, levels.RELEASE_1_1, "settings from the hub")
    async with _turn:
        due = await _follow(call, id_, fields)
    row = sitesettings.stored(call.view.state)
    answer = {"ID": id_ if due else row.order, "DueAt": due}
    return json_response(answer | {"Changed": row.changed, "Warnings": row.warnings})


async def _follow(call: Call, id_: str, fields: Fields) -> float:
    """Return when the order is due, if that is later."""
    state, (number, *serials) = call.view.state, parse_order_id(id_)
    row, current = sitesettings.stored(state), current_settings(state)
    before, *had = parse_order_id(row.order) if row.order else (number, 0, 0)
    if row.order and serials <= had:  # a hub that was restored from a backup has older orders
        return 0.0
    ordered = _read(fields.take("Settings"), {})
    if (values := ordered.get("backups")) and not backups.is_directory(values["to"]):
        values["share_with_hub"] = True
    original = merged(share_of(current, ordered), json.loads(row.original or "{}"))
    # A section that only the withdrawn revision had would otherwise stay.
    goes_back = fields.flag("Earlier") and number < before
    wanted = merged(original, ordered) if goes_back else ordered
    one = _Application(call, {name: wanted[name] for name in SECTIONS if name in wanted})
    due = sitesettings.due_at(state, call.view.now) if fields.flag("Waits") else 0.0
    # The first order does not wait, and nor does one that only has other variables.
    if due and one.changes and number != before and not goes_back:
        return due
    await one.check(creates=True)
    await one.apply()
    applied = share_of(current_settings(call.view.state), ordered)
    if values:  # what the site includes and excludes besides is not drift
        applied["backups"] |= {"include": values["include"], "exclude": values["exclude"]}
    await _Application(call, {}).apply(
        order=id_,
        applied=json.dumps(applied),
        original=json.dumps(share_of(original, ordered)),
        changed=tuple(one.changes),
        warnings=tuple(one.warnings),
    )
    return 0.0


_PATH = "/swarmlet/site/settings"
ROUTES = (
    Route("GET", _PATH, inspect, Right.MANAGE),
    Route("POST", _PATH, apply, Right.MANAGE),
    Route("POST", f"{_PATH}/order", take_order, Right.MANAGE),
)
