"""The rules for storing a fleet and its sites. Pure."""

from __future__ import annotations

from typing import Final

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.errors import Conflicting
from swarmlet.model import Fleet, FleetSite, Table

SITES_MAX: Final = 2000


def admit(asked: Fleet, current: Fleet | None) -> Fleet:
    """*asked* is new if it has no version. Raises Conflicting."""
    if not asked.version:
        check_in_no_fleet(current)
    return asked


def check_in_no_fleet(current: Fleet | None) -> None:
    """Raises Conflicting."""
    if current is not None:
        part = f"the site {current.site}" if current.site else "the hub"
        raise Conflicting(f"this swarm is already {part} of a fleet; `swarmlet fleet leave` first")


def check_no_sites(state: ClusterState) -> None:
    """Raises Conflicting."""
    if state.rows(Table.FLEET_SITE):
        raise Conflicting("this hub still has sites; remove them with `swarmlet fleet rm` first")
    if state.rows(Table.ROLLOUT):
        raise Conflicting("this hub still has stacks; remove them with `swarmlet fleet rollout rm`")


def admit_site(state: ClusterState, asked: FleetSite, current: FleetSite | None) -> FleetSite:
    """*asked* is new if it has no version. Raises Conflicting."""
    if asked.version:
        return asked
    if not state.rows(Table.FLEET):
        raise Conflicting("this swarm is no longer the hub of a fleet")
    if current is not None:
        raise Conflicting(
            f"the name {asked.id} is taken; choose another, or run "
            f"`swarmlet fleet rm {asked.id}` on the hub"
        )
    if len(state.rows(Table.FLEET_SITE)) >= SITES_MAX:
        raise Conflicting(f"a fleet has at most {SITES_MAX} sites")
    return asked
