"""The calls that a swarm answers: loaded with the first of them, for a host alone has none."""

from __future__ import annotations

from swarmlet.api.cluster import (
    attachments,
    backuprequests,
    backupschedule,
    containerlookup,
    datachecks,
    deployments,
    directories,
    dryrun,
    floatingips,
    history,
    imagetags,
    logs,
    nodes,
    nodevolumes,
    prefetch,
    proxies,
    recovery,
    replicatedvolumes,
    secrets,
    services,
    stacks,
    swarm,
    tasks,
    volumes,
    watch,
)
from swarmlet.api.host import mountsources
from swarmlet.api.http.call import Route

ROUTES: tuple[Route, ...] = (
    *swarm.ROUTES,
    *recovery.ROUTES,
    *recovery.BACKUP_ROUTES,
    *backupschedule.ROUTES,
    *backuprequests.ROUTES,
    *nodes.ROUTES,
    *services.ROUTES,
    *volumes.BINDING_ROUTES,
    *nodevolumes.ROUTES,
    *directories.ROUTES,
    *replicatedvolumes.ROUTES,
    *dryrun.ROUTES,
    *datachecks.ROUTES,
    *mountsources.ROUTES,  # only a swarm's leader asks for these
    *tasks.ROUTES,
    *secrets.ROUTES,
    *attachments.ROUTES,
    *floatingips.ROUTES,
    *proxies.ROUTES,
    *imagetags.ROUTES,
    *logs.ROUTES,
    *containerlookup.ROUTES,
    *watch.ROUTES,
    *history.ROUTES,
    *stacks.ROUTES,
    *deployments.ROUTES,
    *prefetch.ROUTES,
)
