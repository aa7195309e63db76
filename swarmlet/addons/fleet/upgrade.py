"""On a site: passes the hub's order to upgrade on to the daemon, and has its packages fetched."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import trio

from swarmlet.addons.fleet.stacks import EVERY_SECONDS, UNHEALTHY
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.util.waiting import Notifier, wait_any

PATH = "/swarmlet/fleet/upgrade"


class Upgrade:
    """Nothing is kept across links, since each message of the hub repeats the order."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._order: Mapping[str, Any] | None = None
        self._is_withdrawn = False  # the hub has said that it has no order
        self._missing: Sequence[Mapping[str, Any]] = ()
        self._missing_changed = Notifier()
        self._fetch_error = ""

    def take(self, order: Mapping[str, Any] | None) -> None:
        self._order, self._is_withdrawn = order, order is None

    async def step(self, conditions: Sequence[Mapping[str, str]]) -> dict[str, Any] | None:
        """Return what to report, or None without an order. Raises ClientError."""
        if (order := self._order) is None:
            self._need(())
            if self._is_withdrawn:
                await self._daemon.ask("DELETE", f"{PATH}/order")
                self._is_withdrawn = False
            return None
        unwell = [one for one in conditions if one["Kind"] in UNHEALTHY]
        health = {
            "Problems": {c["Subject"]: c["Summary"] for c in unwell if c["Severity"] != "note"},
            "Unsettled": [one["Subject"] for one in unwell],
        }
        try:
            answer: dict[str, Any] = await self._daemon.ask(
                "POST", f"{PATH}/order", {**order, **health}
            )
        except Refused as exc:
            if exc.status != 400:
                raise
            answer = {"ID": order["ID"], "State": "failed", "Message": str(exc), "Missing": ()}
        self._need(answer["Missing"])
        if self._missing and self._fetch_error:
            answer["Message"] = f"its package has not arrived yet: {self._fetch_error}"
        return answer

    def _need(self, packages: Sequence[Mapping[str, Any]]) -> None:
        if list(packages) != list(self._missing):
            self._missing, self._fetch_error = packages, ""
            self._missing_changed.ring()

    async def fetch_packages(self) -> None:
        """For ever. A transfer ends when its package is no longer needed."""
        while True:
            changed = partial(self._missing_changed.wait_beyond, self._missing_changed.rung)
            await wait_any([changed, self._fetch_first])

    async def _fetch_first(self) -> None:
        if not self._missing:
            await trio.sleep_forever()
        query = {"digest": self._missing[0]["Digest"], "size": self._missing[0]["Size"]}
        try:
            await self._daemon.ask("POST", f"{PATH}/fetch", seconds=math.inf, **query)
        except ClientError as exc:
            self._fetch_error = str(exc)
        await trio.sleep(EVERY_SECONDS)
