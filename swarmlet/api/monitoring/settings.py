"""The settings that a swarm has, and the condition that they differ from its hub's. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from swarmlet.api.convert.swarm import write_cluster_spec
from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.cluster.state import ClusterState
from swarmlet.docker.times import nanoseconds
from swarmlet.manager import sitesettings
from swarmlet.model import Alert, BackupSchedule, Table, backups
from swarmlet.model.fleet import SETTINGS_DRIFT
from swarmlet.model.proxies import DASHBOARD, INGRESS, write_proxy
from swarmlet.sitefile.changes import find_changes
from swarmlet.sitefile.settings import Settings, proxy_values
from swarmlet.sitefile.table import PARTIAL, SECTIONS, read_document

DRIFT_SHOWN = 5


def current_settings(state: ClusterState) -> Settings:
    """With their secrets."""
    assert state.cluster is not None
    spec, row = write_cluster_spec(state.cluster.spec), sitesettings.stored(state)
    settings: Settings = {name: read_document(SECTIONS[name], spec) for name in PARTIAL}
    settings["volumes"] = {key: one or 0 for key, one in settings["volumes"].items()}
    settings["floating_ips"] = sorted(state.rows(Table.FLOATING_IP))
    for name in (INGRESS, DASHBOARD):
        proxy = state.find(Table.PROXY, name)
        settings[name] = proxy_values(name, write_proxy(proxy)) if proxy else False
    settings["alerts"] = {
        name: _alert(one) for name, one in sorted(state.rows(Table.ALERT).items())
    }
    schedule = state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
    settings["backups"] = _backups(schedule) if schedule else False
    window = {one.key: getattr(row, one.key) for one in SECTIONS["maintenance"]}
    return settings | {"maintenance": window if row.window else False}


def _alert(alert: Alert) -> dict[str, Any]:
    times = {"after": nanoseconds(alert.after), "heartbeat": nanoseconds(alert.heartbeat)}
    return {"to": alert.url, **times, "severity": Severity(alert.severity).name.lower()}


def _backups(row: BackupSchedule) -> dict[str, Any]:
    return {
        "to": row.repository,
        "password": row.password,
        **backups.access_of(row.variables),
        "every": nanoseconds(row.every),
        "keep": dict(row.keep),
        "include": list(row.included),
        "exclude": list(row.excluded),
        "read_limit": row.read_limit,
        "share_with_hub": row.shares_with_hub,
        "allow_root_disk": False,
    }


def drift_conditions(state: ClusterState) -> Iterator[Condition]:
    """A site that has left its fleet, or takes no more orders, has settings of its own."""
    fleet, applied = state.find(Table.FLEET, "fleet"), sitesettings.stored(state).applied
    if fleet is None or fleet.view_only or not applied:
        return
    changes = find_changes(current_settings(state), json.loads(applied))
    if lines := [line for some in changes.values() for line in some]:
        more = f" and {len(lines) - DRIFT_SHOWN} more" if len(lines) > DRIFT_SHOWN else ""
        summary = f"the settings differ from the hub's: {', '.join(changes)}"
        cause = f"the hub's would change {'; '.join(lines[:DRIFT_SHOWN])}{more}"
        command = "swarmlet fleet configure  # on the hub"
        yield Condition(SETTINGS_DRIFT, "", Severity.WARNING, summary, cause, command)
