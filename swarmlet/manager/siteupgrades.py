"""What a site does about its hub's order to run a release of swarmlet. Pure.

The hub rolls a release out as it does a stack (rollouts.py). Its revision 0 stands for the version
that each site had, so there is always one to go back to. The site carries an order out as an
ordinary upgrade (upgrades.py), and keeps the order's ID in that record.

What always holds
    - A site goes to an older version only by the rollback of an upgrade that its hub has ordered.
    - Such an upgrade is not finalized by itself before its rollout is complete.
    - An upgrade or a rollback that a user has begun at the site is not interrupted.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from swarmlet.manager import upgrades
from swarmlet.manager.upgrades import FINALIZED, ROLLED_BACK, ROLLING_BACK, UPGRADING, is_going_back
from swarmlet.model import Upgrade
from swarmlet.model.fleet import parse_order_id
from swarmlet.model.versions import is_older
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Order:
    id: str
    release: str  # "" for revision 0
    is_complete: bool  # its rollout


@dataclass(frozen=True, slots=True)
class SiteNode:
    name: str  # boxes that were set up from one image often share it
    version: str
    is_down: bool


@dataclass(frozen=True, slots=True)
class Site:
    upgrade: Upgrade | None
    nodes: Sequence[SiteNode]
    problems: Mapping[str, str] = frozendict()  # of the services that are not well, by their names

    def behind(self, release: str) -> list[SiteNode]:
        return [
            node
            for node in self.nodes
            if node.version != release and not is_older(release, node.version)
        ]


@dataclass(frozen=True, slots=True)
class Progress:
    """What the site reports about the order *id*. The state is one of STACK_STATES."""

    id: str
    state: str
    message: str = ""


@dataclass(frozen=True, slots=True)
class Start:
    """Fetch the packages, and begin the upgrade."""


def next_step(order: Order, site: Site) -> Upgrade | Start | Progress:
    """An Upgrade is to be stored, and the next step taken at once."""
    own = site.upgrade
    if own is None or not own.order:
        return _start_if_behind(order, site)
    (number, serial, _), (own_number, own_serial, _) = map(parse_order_id, (order.id, own.order))
    if serial < own_serial:  # from a hub that was restored, or whose next wave is yet to come
        return _progress(own, site, is_rollback=is_going_back(own))
    if own.release == order.release:
        if serial > own_serial and (own.halted or is_going_back(own)):
            return _start_if_behind(order, site)
        updated = replace(own, order=order.id, awaits_fleet=not order.is_complete)
        return updated if updated != own else _progress(own, site, is_rollback=False)
    # Revision numbers begin again on a hub that was restored, or that has removed the rollout.
    if serial > own_serial and number <= own_number and not is_older(own.release, order.release):
        return _roll_back(own, order)
    if serial == own_serial and (own.halted or own.phase is not ROLLED_BACK):
        return _progress(own, site, is_rollback=True)
    # A rollback can end before the ordered release, if that was never finalized either.
    return _start_if_behind(order, site)


def _roll_back(own: Upgrade, order: Order) -> Upgrade | Progress:
    if own.phase is FINALIZED:
        return Progress(order.id, "failed", f"the upgrade to {own.release} is finalized")
    is_on_its_way = is_going_back(own) and not own.halted
    return replace(own if is_on_its_way else upgrades.roll_back(own), order=order.id)


def _start_if_behind(order: Order, site: Site) -> Start | Progress:
    last = site.upgrade
    if not order.release:
        return Progress(order.id, "deployed")
    if last is not None and not last.halted and last.phase in (UPGRADING, ROLLING_BACK):
        return Progress(order.id, "deploying", f"the upgrade to {last.release} must end first")
    is_halted = last is not None and last.halted and last.release == order.release
    if not (is_halted or site.behind(order.release)):
        return Progress(order.id, "deployed")
    for node in site.nodes:
        if is_older(order.release, node.version):
            reason = f"{node.name} runs the newer version {node.version}"
            return Progress(order.id, "failed", reason)
    return Start()


def _progress(own: Upgrade, site: Site, *, is_rollback: bool) -> Progress:
    if own.halted:
        return Progress(own.order, "failed", own.halted)
    if is_rollback:
        return Progress(own.order, "deployed" if own.phase is ROLLED_BACK else "deploying")
    if is_going_back(own):
        return Progress(own.order, "failed", "a user has rolled it back at the site")
    behind, count = site.behind(own.release), len(site.nodes)
    if own.phase is UPGRADING or not all(node.is_down for node in behind):
        message = f"{count - len(behind)} of {count} nodes run {own.release}"
        return Progress(own.order, "deploying", message)
    for name, problem in sorted(site.problems.items()):
        if own.awaits_fleet and name not in own.known_problems:
            return Progress(own.order, "unhealthy", problem)
    message = f"{behind[0].name} is off, and catches up" if behind else ""
    return Progress(own.order, "deployed", message)
