"""Removes old backups of one swarm from a repository."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from swarmlet.addons.backups import catalog
from swarmlet.addons.backups.catalog import Snapshot
from swarmlet.addons.backups.restic import Restic
from swarmlet.model.backups import COMPLETE, PARTIAL


def expired_backups(
    restic: Restic, snapshots: Collection[Snapshot], keep: Mapping[str, int]
) -> set[str]:
    """Return manifests. Partial backups compete with all others, but push out no complete one."""
    cluster = f"cluster={next(iter(snapshots)).value('cluster')}"
    expired = restic.expired([cluster, "manifest"], keep)
    if any(one.value("outcome") == PARTIAL for one in snapshots):
        expired -= {one.id for one in snapshots if one.value("outcome") == COMPLETE}
        expired |= restic.expired([cluster, f"outcome={COMPLETE}"], keep)
    return expired


def remove_backups(
    restic: Restic,
    snapshots: Collection[Snapshot],
    manifests: Collection[str],
    now: float,
    *,
    may_prune: bool,
) -> None:
    backups, parts = catalog.removable(snapshots, manifests, now)
    restic.forget(backups)  # first, so that no backup is ever listed without its parts
    restic.forget(parts)
    if (backups or parts) and may_prune:
        restic.prune()
