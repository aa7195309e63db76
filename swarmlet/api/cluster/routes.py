"""The calls that a swarm answers: loaded with the first of them, for a host alone has none."""

from __future__ import annotations

from swarmlet.api.calls.call import Route
from swarmlet.api.cluster import (
    backup,
    bindings,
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

ROUTES: tuple[Route, ...] = (
    *swarm.ROUTES,
    *recovery.ROUTES,
    *backup.ROUTES,
    *nodes.ROUTES,
    *services.ROUTES,
    *bindings.ROUTES,
    *tasks.ROUTES,
    *payloads.ROUTES,
    *endpoints.ROUTES,
    *imagetags.ROUTES,
    *logs.ROUTES,
    *whereabouts.ROUTES,
)
