"""The calls that a swarm answers, in groups that are each loaded when they are first needed."""

from __future__ import annotations

from swarmlet.api.http.call import Route
lazy from swarmlet.api.cluster import (
    attachments,
    backuprepository,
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
    volumeoperations,
    volumes,
    watch,
)
lazy from swarmlet.api.host import mountsources


def of_swarm() -> tuple[Route, ...]:
    return (*swarm.ROUTES, *recovery.ROUTES, *recovery.BACKUP_ROUTES)


def of_services() -> tuple[Route, ...]:
    return (
        *nodes.ROUTES,
        *services.ROUTES,
        *volumes.BINDING_ROUTES,
        *datachecks.ROUTES,
        *mountsources.ROUTES,
        *tasks.ROUTES,
        *secrets.ROUTES,
        *attachments.ROUTES,
        *imagetags.ROUTES,
        *containerlookup.ROUTES,
        *watch.ROUTES,
    )


def of_logs() -> tuple[Route, ...]:
    return logs.ROUTES


def of_stacks() -> tuple[Route, ...]:
    return (*dryrun.ROUTES, *stacks.ROUTES, *deployments.ROUTES, *prefetch.ROUTES)


def of_volumes() -> tuple[Route, ...]:
    return (
        *volumeoperations.ROUTES,
        *nodevolumes.ROUTES,
        *directories.ROUTES,
        *replicatedvolumes.ROUTES,
    )


def of_backups() -> tuple[Route, ...]:
    return (*backupschedule.ROUTES, *backuprequests.ROUTES, *backuprepository.ROUTES)


def others() -> tuple[Route, ...]:
    return (*floatingips.ROUTES, *proxies.ROUTES, *history.ROUTES)
