"""/swarmlet/upgrade: the rolling upgrade of swarmlet itself.

PUT .../packages/DIGEST?size=N      give a package to the leader
POST [?plan=1]                      start, or only say what would be done
GET                                 the phase, and the state of each node
POST .../rollback, .../finalize
POST .../hold                       {"Hold": true} keeps it from being finalized by itself
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from swarmlet.api.cluster.upgradesurvey import survey
from swarmlet.api.host import installation
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import Draft
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import upgrades
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.upgrades import UPGRADE_ID, Host
from swarmlet.manager.view import View
from swarmlet.model import Package, Table, Upgrade
from swarmlet.upgrade.layout import MONITOR, PACKAGE_BYTES_MAX, TIMEOUT, VERSION_NAME

PATH = "/swarmlet/upgrade"
PACKAGES_MAX = 8
#: The longest timeout and the longest monitoring, in seconds.
SECONDS_MAX = 3600.0


def _find(view: View) -> Upgrade:
    if (upgrade := upgrades.stored(view)) is None:
        raise ApiError(404, "this swarm has had no upgrade; `swarmlet upgrade PACKAGE` starts one")
    return upgrade


async def inspect(call: Call) -> Answer:
    upgrade = _find(call.control.view)
    hosts = await survey(call.node, call.control.view)
    return json_response(_write(upgrade, hosts, call.control.view))


def _write(upgrade: Upgrade, hosts: list[Host], view: View) -> dict[str, Any]:
    step = upgrades.step_in(upgrade, hosts, view)
    due = 0.0 if upgrades.is_rollout_halted(view) else upgrades.finalizes_at(upgrade)
    return {
        "Version": upgrade.release,
        "Phase": upgrade.phase,
        "Halted": upgrade.halted,
        "Waiting": step.reason if isinstance(step, upgrades.Wait) else "",
        # Nothing is under way, and nothing is going to be until a node comes or a user asks.
        "Idle": step == upgrades.Wait(),
        "Hold": upgrade.hold,
        "AwaitsFleet": upgrade.awaits_fleet or upgrades.is_rollout_halted(view),
        "HealthySince": timestamp(upgrade.completed_at) if upgrade.completed_at else None,
        "FinalizesAt": timestamp(due) if due else None,
        "Nodes": [_write_node(upgrade, host, step) for host in hosts],
    }


def _write_node(upgrade: Upgrade, host: Host, step: upgrades.Step) -> dict[str, Any]:
    state, report = upgrades.state_of(upgrade, host), host.report
    if host.id == upgrade.node:
        state = "failed" if upgrade.halted else "switching"
    elif isinstance(step, upgrades.Copy) and step.target.id == host.id:
        state = "receiving"
    role = "witness" if host.is_witness else "manager" if host.is_manager else "worker"
    return {
        "ID": host.id,
        "Name": host.name,
        "Role": "leader" if host.is_leader else role,
        "Architecture": host.architecture,
        "Version": report.running if report else host.version,
        "Packaged": bool(report.current) if report else None,
        "State": state,
    }


async def start(call: Call) -> Answer:
    asked, levels = read_request(Fields(await call.request.body.json()))
    hosts = await survey(call.node, call.control.view)
    view = call.control.view
    planned = started(view, asked, hosts, levels)
    if call.request.query.flag("plan"):
        return json_response(_write(planned, hosts, view) | {"Waiting": ""})
    for package in asked.packages:
        if not any(host.has(package) for host in hosts):
            raise ApiError(409, f"the package {package.digest} has not been uploaded")
    await call.control.change(lambda view, draft: draft.put(started(view, asked, hosts, levels)))
    return Response(202)


def started(view: View, asked: Upgrade, hosts: list[Host], levels: range) -> Upgrade:
    """Return the record that begins the upgrade. Raises ControlError."""
    assert view.state.cluster is not None
    if any(reboot.is_active for reboot in view.state.rows(Table.REBOOT).values()):
        raise Conflicting("a reboot is under way; see `swarmlet node reboot`")
    before, level = upgrades.stored(view), view.state.cluster.level
    upgrade = upgrades.start(before, asked, hosts, cluster_level=level, levels=levels)
    return replace(upgrade, created_at=view.now, updated_at=view.now)


def read_request(fields: Fields) -> tuple[Upgrade, range]:
    """The client tells what the packages' manifests say. Each node checks what it unpacks."""
    packages: dict[str, Package] = {}
    releases = set()
    for one in fields.children("Packages"):
        package = Package(one.text("Architecture")[:20], one.text("Digest"), one.integer("Size"))
        releases.add((one.text("Version"), one.integer("OldestLevel"), one.integer("Level")))
        one.done()
        if not installation.DIGEST.fullmatch(package.digest):
            raise ApiError(400, "Packages: a digest is sha256: and 64 hexadecimal digits")
        if not 0 < package.size <= PACKAGE_BYTES_MAX:
            raise ApiError(400, f"Packages: a package has at most {PACKAGE_BYTES_MAX >> 20} MiB")
        packages.setdefault(package.architecture, package)  # a .deb and an archive are the same
    if len(releases) != 1 or len(packages) > PACKAGES_MAX:
        raise ApiError(400, "Packages: give packages of one version, one for each architecture")
    [(release, oldest, level)] = releases
    timeout, monitor = fields.seconds("Timeout") or TIMEOUT, fields.seconds("Monitor") or MONITOR
    hold = fields.flag("Hold")
    fields.done()
    if not VERSION_NAME.fullmatch(release) or not 0 < oldest <= level < 10_000:
        raise ApiError(400, "Packages: the version or a level is invalid")
    if not (0 < timeout <= SECONDS_MAX and 0 < monitor <= SECONDS_MAX):
        raise ApiError(400, "Timeout, Monitor: each may be an hour at most")
    asked = Upgrade(
        id=UPGRADE_ID,
        release=release,
        packages=tuple(packages.values()),
        timeout=timeout,
        monitor=monitor,
        hold=hold,
    )
    return asked, range(oldest, level + 1)


def _changing(change: Callable[[Upgrade], Upgrade]) -> Handler:
    def step(view: View, draft: Draft) -> None:
        draft.put(replace(change(_find(view)), updated_at=view.now))

    async def handle(call: Call) -> Answer:
        _find(call.control.view)
        await call.control.change(step)
        return Response(202)

    return handle


async def hold(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    is_held = fields.flag("Hold")
    fields.done()
    return await _changing(lambda upgrade: replace(upgrade, hold=is_held))(call)


ROUTES = (
    Route("GET", PATH, inspect, Right.MANAGE, VIEWER),
    Route("POST", PATH, start, Right.MANAGE),
    Route("PUT", f"{PATH}/packages/{{digest}}", installation.receive_package, Right.MANAGE),
    Route("POST", f"{PATH}/rollback", _changing(upgrades.roll_back), Right.MANAGE),
    Route("POST", f"{PATH}/finalize", _changing(upgrades.finalize), Right.MANAGE),
    Route("POST", f"{PATH}/hold", hold, Right.MANAGE),
    *installation.ROUTES,
)
