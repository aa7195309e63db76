"""The leader's side of rolling reboots, and of what a site does by itself in its window."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial

from swarmlet.api.backend import Control, LocalNode
from swarmlet.api.cluster.upgradesurvey import PASSING, hosts_of
from swarmlet.api.host.reboot import PATH
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.daemon.upgrader import call_node
from swarmlet.http.exchange import ApiError, Body, as_json
from swarmlet.manager import evictions, reboots, sitesettings
from swarmlet.manager.errors import Conflicting, ControlError
from swarmlet.manager.upgrades import Host
from swarmlet.manager.view import View
from swarmlet.model import Reboot, Table

logger = logging.getLogger(__name__)

#: Seconds between two looks while a reboot is under way, and while the window is open.
BUSY_SECONDS, WINDOW_SECONDS = 0.5, 60.0
#: What the site has begun by itself and has not brought to a good end waits for the next window.
RETRY_SECONDS = 20 * 3600.0


def is_wanted(state: ClusterState) -> bool:
    settings, reboot = sitesettings.stored(state), reboots.stored(state)
    return settings.reboot or settings.rebalance or (reboot is not None and reboot.is_active)


class Maintenance:
    """Of one term of leadership."""

    def __init__(self, own: LocalNode, control: Control) -> None:
        self._own, self._control = own, control.asked_by("")
        self._led_since = control.view.now
        self._told = ""  # the boot ID of the node that has last accepted the order

    async def run(self) -> None:
        """Return when it is no longer wanted."""
        control, cursor = self._control, ""
        while is_wanted(control.view.state):
            seconds = BUSY_SECONDS
            try:
                if (reboot := reboots.stored(control.view.state)) is not None and reboot.is_active:
                    await self._advance(reboot)
                elif due := sitesettings.due_at(control.view.state, control.view.now):
                    seconds = min(due - control.view.now, 10 * WINDOW_SECONDS)
                else:
                    seconds = WINDOW_SECONDS
                    await self._use_window()
            except PASSING as exc:
                logger.info("step of maintenance is repeated reason=%s", exc)
            cursor = await control.watch([Table.REBOOT, Table.SITE_SETTINGS], cursor, seconds)

    async def _advance(self, reboot: Reboot) -> None:
        view = self._control.view
        hosts = hosts_of(self._own, view)
        is_due = reboot.origin != "window" or not sitesettings.due_at(view.state, view.now)
        step = reboots.next_step(reboot, view, hosts, led_since=self._led_since, is_due=is_due)
        if isinstance(step, Reboot):
            await self._store(step)
        elif reboot.step is reboots.REBOOTING and self._told != reboot.boot_id:
            await self._order(reboot, next(host for host in hosts if host.id == reboot.node))

    async def _order(self, reboot: Reboot, host: Host) -> None:
        """A node that has rebooted since passes the order over, so it may be repeated."""
        if host.is_down:
            return
        try:
            body = Body.of(as_json({"BootID": reboot.boot_id}))
            await call_node(self._own, host, "POST", PATH, body)
        except ApiError as exc:
            await self._store(replace(reboot, halted=f"node {host.name} cannot reboot: {exc}"))
        self._told = reboot.boot_id

    async def _store(self, reboot: Reboot) -> None:
        def step(view: View, draft: Draft) -> None:
            if (now := reboots.stored(view.state)) is None or now.version != reboot.version:
                raise Conflicting("a user has changed the reboot meanwhile")
            draft.put(reboot)
            if reboot.step is reboots.REBALANCING and not reboot.halted:
                ids = evictions.uneven(view, view.state.services.values())
                evictions.start_rebalance(view, draft, ids)

        await self._control.change(step)
        self._told = ""
        logger.info("reboot step=%s node=%s halted=%s", reboot.step, reboot.node, reboot.halted)

    async def _use_window(self) -> None:
        view = self._control.view
        settings, last = sitesettings.stored(view.state), reboots.stored(view.state)
        is_recent = last and last.step is not reboots.COMPLETE and _is_recent(last.created_at, view)
        if settings.reboot and not is_recent and (nodes := reboots.needing_reboot(view)):
            hosts, asked = hosts_of(self._own, view), Reboot(pending=tuple(nodes), origin="window")
            try:
                await self._control.change(lambda v, d: d.put(reboots.start(v, hosts, asked)))
            except ControlError as exc:
                logger.warning("nodes are not rebooted reason=%s", exc)
            else:
                return
        rows = view.state.rows(Table.REBALANCE)
        due = [
            one
            for one in view.state.services.values()
            if settings.rebalance
            if one.id not in rows or not _is_recent(rows[one.id].created_at, view)
        ]
        if due and (ids := evictions.uneven(view, due)):
            await self._control.change(partial(evictions.start_rebalance, ids=ids))


def _is_recent(at: float, view: View) -> bool:
    return view.now - at < RETRY_SECONDS
