"""Which revision of a stack each site of a fleet is to run, and how a rollout proceeds. Pure.

A site runs the newest revision that selects it, and that is complete or whose rollout has admitted
it. Each order has a serial number, the index of the hub's log at which a user or the rollout has
decided it. A site never goes to a lower one, so it only goes back if that was decided.
"""

from __future__ import annotations

import enum
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from swarmlet.cluster.state import ClusterState
from swarmlet.fields.errors import SpecError
from swarmlet.manager.stacks import grouped
from swarmlet.model import FleetRevision, FleetSite, Rollout, RolloutPhase, Table

ROLLING, PAUSED, HALTED, COMPLETE, ROLLED_BACK = RolloutPhase
WAVES_MAX: Final = 10
#: Complete revisions that are kept for a rollback, though no site would get them now.
SPARE_REVISIONS: Final = 3


class SiteProgress(enum.Enum):
    """What the hub knows of a site, with regard to the revision that is being rolled out."""

    OFFLINE = enum.auto()
    RECONNECTING = enum.auto()  # silent for a moment, as all are after a change of the leader
    BUSY = enum.auto()  # it is connected, and has not proved the revision yet
    PROVED = enum.auto()  # it has run the revision in good health for the soak time
    FAILED = enum.auto()


def parse_waves(text: str) -> tuple[str, ...]:
    """Read `1,25%,100%`: how many sites have the revision after each wave. Raises SpecError."""
    waves = tuple(wave.strip() for wave in text.split(","))
    form = r"[1-9][0-9]{0,3}|([1-9][0-9]?|100)%"
    if len(waves) > WAVES_MAX or not all(re.fullmatch(form, wave) for wave in waves):
        reason = f"is not up to {WAVES_MAX} numbers or percentages of sites, such as 1,25%,100%"
        raise SpecError("Waves", f"{text[:60]!r} {reason}")
    return waves if waves[-1] == "100%" else (*waves, "100%")


def wave_size(wave: str, sites: int) -> int:
    return math.ceil(sites * int(wave[:-1]) / 100) if wave.endswith("%") else min(int(wave), sites)


def selects(selector: Mapping[str, str], site: FleetSite) -> bool:
    """Each site has its name as the label `name`."""
    return selector.items() <= {**site.labels, "name": site.id}.items()


def by_stack(state: ClusterState) -> dict[str, list[FleetRevision]]:
    """The oldest first."""
    return grouped(state.rows(Table.FLEET_REVISION).values())


def order_for(
    revisions: Sequence[FleetRevision], rollout: Rollout, site: FleetSite
) -> tuple[FleetRevision, int] | None:
    """Return the revision that *site* is to run, and the serial number of that order."""
    serial = 0
    for revision in reversed(revisions):
        if not selects(revision.selector, site):
            continue
        is_current = revision.number == rollout.number
        if revision.withdrawn:
            serial = max(serial, revision.withdrawn)
        elif is_current and site.id in rollout.reverted:
            serial = max(serial, rollout.reverted[site.id])
        elif revision.is_complete or (is_current and site.id in rollout.admitted):
            return revision, max(serial, rollout.serial if is_current else revision.serial)
    return None


def advance(rollout: Rollout, sites: Mapping[str, SiteProgress], index: int) -> Rollout:
    """Return the rollout's next state. *sites* are those that it selects, the preferred first."""
    if rollout.phase not in (ROLLING, PAUSED):
        return rollout
    sites = {name: one for name, one in sites.items() if name not in rollout.reverted}
    admitted = {name: sites[name] for name in rollout.admitted if name in sites}
    if failed := [name for name, one in admitted.items() if one is SiteProgress.FAILED]:
        reverted = frozendict({**rollout.reverted, **dict.fromkeys(failed, index)})
        return replace(rollout, phase=HALTED, reverted=reverted)
    waiting = {name: one for name, one in sites.items() if name not in admitted}
    if rollout.phase is PAUSED or SiteProgress.RECONNECTING in waiting.values():
        return rollout
    if any(one in (SiteProgress.BUSY, SiteProgress.RECONNECTING) for one in admitted.values()):
        return rollout
    ready = [name for name, one in waiting.items() if one is not SiteProgress.OFFLINE]
    if not rollout.admitted and (first := waiting.keys() & rollout.first):
        # No other site takes their place unless one of them has had the revision.
        return replace(rollout, admitted=tuple(name for name in ready if name in first))
    members = [sites[name] for name in rollout.admitted[rollout.wave_start :] if name in sites]
    if members and SiteProgress.PROVED not in members:
        # All of this wave have gone offline. The revision may be the cause, so only one more site
        # is risked in their place.
        if ready and not rollout.has_substitute:
            return replace(rollout, admitted=(*rollout.admitted, ready[0]), has_substitute=True)
        return rollout
    # A wave without sites, as at the start, is filled before another begins.
    for wave in range(rollout.wave + bool(members), len(rollout.waves)):
        if more := ready[: max(0, wave_size(rollout.waves[wave], len(sites)) - len(admitted))]:
            return replace(
                rollout,
                wave=wave,
                wave_start=len(rollout.admitted),
                admitted=(*rollout.admitted, *more),
                has_substitute=False,
            )
    if SiteProgress.PROVED in admitted.values():
        return replace(rollout, phase=COMPLETE, wave=len(rollout.waves) - 1)
    return rollout


def resumed(rollout: Rollout, index: int, skipped: Iterable[str] = ()) -> Rollout:
    """Sites that have failed try again, unless they are *skipped*."""
    if rollout.phase is PAUSED and not skipped:
        return replace(rollout, phase=ROLLING)
    earlier = {name: at for name, at in rollout.reverted.items() if at <= rollout.serial}
    reverted = frozendict({**earlier, **dict.fromkeys(skipped, index)})
    return replace(rollout, phase=ROLLING, serial=index, reverted=reverted)


def obsolete(revisions: Sequence[FleetRevision]) -> list[FleetRevision]:
    """Those that no site can get any more, and no rollback would return to."""
    found, spare = [], SPARE_REVISIONS
    for place, revision in reversed(list(enumerate(revisions[:-1]))):
        is_covered = any(
            newer.is_complete
            and not newer.withdrawn
            and newer.selector.items() <= revision.selector.items()
            for newer in revisions[place + 1 :]
        )
        if revision.withdrawn:
            found += [revision] if is_covered else []
        elif not revision.is_complete or (is_covered and (spare := spare - 1) < 0):
            found.append(revision)
    return found
