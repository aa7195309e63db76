"""The settings that a hub gives its sites. The hub reads the site file, and each applies it."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import trio

from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.model.fleet import SITE_NAME, awaiting_window
from swarmlet.util.waiting import Notifier
lazy from swarmlet.addons.fleet.project import Project
lazy from swarmlet.sitefile.loading import Mistakes, load_for_site
lazy from swarmlet.sitefile.settings import write_settings

PATH = "/swarmlet/site/settings/order"
#: Seconds until the daemon is asked again: while an order waits, and after it has refused one.
WAITING_SECONDS, REFUSED_SECONDS = 5.0, 300.0
#: A new floating IP has no holder for a moment, so a condition counts only once it has lasted.
GRACE_SECONDS = 30.0
#: The conditions that say that a section does not work, and their subject if they have others.
UNHEALTHY: Mapping[str, tuple[str, ...]] = frozendict(
    floating_ips=("floating-ip", "floating-ip-conflict"),
    ingress=("proxy-down/ingress",),
    dashboard=("proxy-down/dashboard",),
    alerts=("alert-failing",),
    backups=("backup-failed",),
)


def for_site(site: str, order: Mapping[str, Any], variables: Mapping[str, str]) -> dict[str, Any]:
    """On the hub: *order* with the site's own settings in place of the file, or with a `Fault`."""
    project = Project.unpack(order["Project"])
    (path,), found = project.paths, {key: order[key] for key in ("ID", "Earlier", "Waits")}
    try:
        own = {**variables, SITE_NAME: site}
        settings = load_for_site(project.read(path), path, project.variables, own)
    except Mistakes as exc:
        return found | {"Fault": str(exc)}
    return found | {"Settings": write_settings(settings)}


class Settings:
    """On a site. Applying can take a minute, so run() does it beside the reports."""

    def __init__(self, daemon: Daemon, changed: Notifier) -> None:
        self._daemon, self._changed = daemon, changed
        self._order: Mapping[str, Any] | None = None
        self._ordered = Notifier()
        self._progress: dict[str, Any] | None = None
        self._unwell_since = math.inf

    def take(self, order: Mapping[str, Any] | None) -> None:
        if order != self._order:
            self._order, self._unwell_since = order, math.inf
            self._progress = order and {"ID": order["ID"], "State": "deploying"}  # type: ignore[assignment]
            self._ordered.ring()

    @property
    def is_pending(self) -> bool:
        """Whether a first deployment has to wait: the settings decide if its volumes get copies."""
        progress = self._progress
        return (
            progress is not None and progress["State"] != "deployed" and not progress.get("DueAt")
        )

    async def run(self) -> None:
        while True:
            ordered, order, pause = self._ordered.rung, self._order, math.inf
            if order is not None:
                progress, pause = await self._apply(order)
                if order is self._order and progress != self._progress:
                    self._progress = progress
                    self._changed.ring()
            with trio.move_on_after(pause):
                await self._ordered.wait_beyond(ordered)

    async def _apply(self, order: Mapping[str, Any]) -> tuple[dict[str, Any], float]:
        """Also return the seconds until it is to be tried again."""
        failed = {"ID": order["ID"], "State": "failed"}
        if "Fault" in order:
            return failed | {"Message": order["Fault"]}, math.inf
        try:
            answer = await self._daemon.ask("POST", PATH, order, seconds=180.0)
        except ClientError as exc:
            if isinstance(exc, Refused) and exc.status == 400:
                return failed | {"Message": str(exc)}, REFUSED_SECONDS
            return failed | {"State": "deploying", "Message": str(exc)}, WAITING_SECONDS
        if answer["DueAt"]:
            return {"ID": answer["ID"], **awaiting_window(answer["DueAt"])}, WAITING_SECONDS
        return answer | {"State": "deployed"}, math.inf

    def report(self, conditions: Sequence[Mapping[str, str]]) -> dict[str, Any] | None:
        """Only a section that the order has changed can make it unhealthy."""
        if (progress := self._progress) is None:
            return None
        kinds = {kind for name in progress.get("Changed", ()) for kind in UNHEALTHY.get(name, ())}
        for one in conditions:
            if kinds & {one["Kind"], one["ID"]} and one["Severity"] != "note":
                text = ": ".join(filter(None, (one["Summary"], one["Cause"])))
                self._unwell_since = min(self._unwell_since, now := trio.current_time())
                is_lasting = now - self._unwell_since >= GRACE_SECONDS
                return progress | {
                    "State": "unhealthy" if is_lasting else "deploying",
                    "Message": text,
                }
        self._unwell_since = math.inf
        return progress
