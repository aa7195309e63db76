"""On a site: stores the hub's orders as followed stacks, and tells how far each has come.

The loop of `stack follow` (addons/gitops) deploys them, and goes on when the hub is gone.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused
from swarmlet.docker.times import nanoseconds
from swarmlet.model.fleet import IMAGES_MISSING, SOURCE, awaiting_window, parse_order_id
from swarmlet.model.stacks import failed_task_lines

PATH = "/swarmlet/stacks"
#: Between two tries to fetch images.
EVERY_SECONDS = 10.0
#: Stacks of which a report has the failed tasks, and the warnings.
DETAILED_MAX = 3
#: Conditions that say that a deployed stack is not healthy.
UNHEALTHY = (
    "service-replicas",
    "service-crash-loop",
    "service-update",
    "stack-unfinished",
    "route-errors",
)


class Stacks:
    def __init__(self, daemon: Daemon, site: str) -> None:
        self._daemon, self._site = daemon, site
        #: The hub's last message, until all of it is stored.
        self.message: Mapping[str, Any] | None = None
        #: The ID and the reason of each order that could not be stored.
        self._refused: dict[str, tuple[str, str]] = {}
        self._held: dict[str, str] = {}  # the IDs of those that wait for the site's settings

    async def update(self, *, holds_new: bool = False) -> dict[str, Any]:
        """Store what the hub has ordered, and return each stack's Follow. Raises ClientError.

        With *holds_new*, a stack that the site does not have yet waits for a later call.
        """
        follows, message = await self._follows(), self.message
        if message is None:
            return follows
        names = message["Stacks"]
        self._refused = {name: one for name, one in self._refused.items() if name in names}
        for name, follow in follows.items():
            if follow["Source"] == SOURCE and name not in names:
                await self._daemon.ask("DELETE", f"{PATH}/{name}/follow")
        orders = {name: one for name, one in message["Orders"].items() if name in names}
        self._held = {
            name: one["ID"] for name, one in orders.items() if holds_new and name not in follows
        }
        for name in orders.keys() - self._held.keys():
            await self._store(
                name, message["Orders"][name], message["Variables"], follows.get(name)
            )
        if self.message is message and not self._held:
            self.message = None
        return await self._follows()

    async def _follows(self) -> dict[str, Any]:
        rows = await self._daemon.ask("GET", PATH)
        return {row["Name"]: row["Follow"] for row in rows if row["Follow"]}

    async def _store(
        self, name: str, order: Mapping[str, Any], variables: Mapping[str, str], follow: Any
    ) -> None:
        if follow and follow["Source"] != SOURCE:
            self._refused[name] = (
                order["ID"],
                f"the site follows this stack from {follow['Source']}",
            )
            return
        # A hub that was restored from a backup has older orders than the site.
        if (
            follow
            and parse_order_id(order["ID"])[1:] <= parse_order_id(follow["Settings"]["ID"])[1:]
        ):
            return
        settings = {"ID": order["ID"], "Site": self._site, "Images": json.dumps(order["Images"])}
        settings |= {key: "true" for key in ("Earlier", "Waits") if order.get(key)}
        variables = order.get("Variables", variables)
        body = {
            "Source": SOURCE,
            "Settings": settings,
            "Credentials": {"Project": order["Project"], "Variables": json.dumps(variables)},
            "Every": nanoseconds(EVERY_SECONDS),
            "Timeout": nanoseconds(order["Timeout"]),
            **({"BackupFirst": True} if order.get("BackupFirst") else {}),
        }
        try:
            await self._daemon.ask("PUT", f"{PATH}/{name}/follow", body)
            self._refused.pop(name, None)
        except Refused as exc:
            if exc.status >= 500:
                raise
            self._refused[name] = order["ID"], str(exc)

    def report(
        self, follows: Mapping[str, Any], conditions: Sequence[Mapping[str, str]]
    ) -> dict[str, Any]:
        """*conditions* must be newer than *follows*."""
        found = {
            name: {
                "ID": follow["Settings"]["ID"],
                **_state_of(name, follow, conditions),
                "Evidence": "\n".join(failed_task_lines(follow.get("FailedTasks", ()))),
                "Warnings": follow.get("Warnings"),
            }
            for name, follow in follows.items()
            if follow["Source"] == SOURCE
        }
        for key in ("Evidence", "Warnings"):  # the hub takes reports only up to a size
            for one in [one for one in found.values() if one[key]][DETAILED_MAX:]:
                del one[key]
        for name, id_ in self._held.items():
            found[name] = {"ID": id_, "State": "deploying", "Message": "it waits for the settings"}
        for name, (id_, reason) in self._refused.items():
            found[name] = {"ID": id_, "State": "failed", "Message": reason}
        return found


def _state_of(
    name: str, follow: Mapping[str, Any], conditions: Sequence[Mapping[str, str]]
) -> dict[str, Any]:
    id_, error = follow["Settings"]["ID"], follow["Error"]
    if follow["Applied"] == id_:
        for one in conditions:
            is_ours = one["Subject"] == name or one["Subject"].startswith(f"{name}_")
            if is_ours and one["Kind"] in UNHEALTHY and one["Severity"] != "note":
                return {"State": "unhealthy", "Message": one["Summary"]}
        return {"State": "deployed"}
    # An error without a wanted ID is that of a leader which was away for a moment.
    if id_ in follow["Rejected"] or (error and follow["Wanted"] and IMAGES_MISSING not in error):
        return {"State": "failed", "Message": error}
    if follow.get("DueAt") and not error and follow["Waiting"].endswith(follow["Window"]):
        return awaiting_window(follow["DueAt"])
    return {"State": "deploying", "Message": error or follow["Waiting"]}
