"""What a hub remembers of its sites: incidents, and the labels of those that have left. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.model import FleetSite, SiteHistory, SiteIncident, Table
from swarmlet.model.fleet import SILENT

KEPT_SECONDS: Final = 30 * 86_400.0
#: Of one site. One more takes the place of the oldest that has ended.
INCIDENTS_MAX: Final = 30
#: A problem that is back so soon is the same incident, or one that flaps would displace all others.
SAME_WITHIN_SECONDS: Final = 300.0
#: Sites that have left. One more takes the place of the one that left first.
DEPARTED_MAX: Final = 500


def history_of(state: ClusterState, site: str) -> SiteHistory:
    found: SiteHistory | None = state.find(Table.SITE_HISTORY, site)
    return found or SiteHistory(id=site)


def recent(incidents: Sequence[SiteIncident], now: float) -> list[SiteIncident]:
    return [one for one in incidents if not one.ended_at or one.ended_at > now - KEPT_SECONDS]


def updated(
    incidents: tuple[SiteIncident, ...], problems: Mapping[str, SiteIncident], now: float
) -> tuple[SiteIncident, ...]:
    """*problems* are those of now, by their IDs. Nothing changes unless one has begun or ended.

    Those that a site had when it fell silent go on, since nobody has seen them end.
    """
    lasting = {one.id for one in incidents if not one.ended_at}
    begun = [one for id_, one in problems.items() if id_ not in lasting]
    ended = set() if SILENT in problems else lasting - problems.keys()
    if not (begun or ended):
        return incidents
    found = [
        replace(one, ended_at=now) if one.id in ended and not one.ended_at else one
        for one in recent(incidents, now)
    ]
    for new in begun:
        last = next((one for one in reversed(found) if one.id == new.id), None)
        if last is not None and new.began_at - last.ended_at < SAME_WITHIN_SECONDS:
            found.remove(last)
            new = replace(new, began_at=last.began_at)
        found.append(new)
    kept = sorted(found, key=lambda one: (not one.ended_at, one.ended_at))[-INCIDENTS_MAX:]
    return tuple(sorted(kept, key=lambda one: one.began_at))


def note_departure(draft: Draft, site: FleetSite, now: float) -> None:
    rows = draft.state.rows(Table.SITE_HISTORY).values()
    departed = sorted((one for one in rows if one.left_at), key=lambda one: one.left_at)
    for oldest in departed[: 1 - DEPARTED_MAX]:
        draft.delete(oldest)
    history = history_of(draft.state, site.id)
    incidents = updated(history.incidents, {}, now)
    draft.put(replace(history, incidents=incidents, left_at=now, labels=site.labels))
