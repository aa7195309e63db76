"""The calls that a swarm answers: loaded with the first of them, for a host alone has none."""

from __future__ import annotations

from swarmlet.api.calls.call import Route
from swarmlet.api.cluster import (
    backup,
    bindings,
    dryruns,
    endpoints,
    imagetags,
    logs,
    nodes,
    payloads,
    recovery,
    services,
    swarm,
    tasks,
    whereabouts,
)
from swarmlet.api.host import mountsources

ROUTES: tuple[Route, ...] = (
    *swarm.ROUTES,
    *recovery.ROUTES,
    *backup.ROUTES,
    *nodes.ROUTES,
    *services.ROUTES,
    *bindings.ROUTES,
    *dryruns.ROUTES,
    *mountsources.ROUTES,  # only a swarm's leader asks for these
    *tasks.ROUTES,
    *payloads.ROUTES,
    *endpoints.ROUTES,
    *imagetags.ROUTES,
    *logs.ROUTES,
    *whereabouts.ROUTES,
)
