"""The API as a whole: every resource's routes in one router, and the two ways to serve it."""

from __future__ import annotations

from swarmlet.api.backend import LocalNode
from swarmlet.api.cluster import routes
from swarmlet.api.containers import queries
from swarmlet.api.host import netcheck, networks, system
from swarmlet.api.http.call import Route
from swarmlet.api.http.router import LateRoutes, Router
from swarmlet.http.listeners import client_context, serve_tcp, serve_unix
from swarmlet.http.serving import serve_stream
lazy from swarmlet.api.cluster import membership, reboots, sitesettings, upgrade
lazy from swarmlet.api.containers import attach, execs, files, lifecycle, portforward, usage
lazy from swarmlet.api.fleet import routes as fleet
lazy from swarmlet.api.host import build, directories, disk, images, registries, volumes
lazy from swarmlet.api.monitoring import alerts
lazy from swarmlet.api.monitoring import routes as monitoring
lazy from swarmlet.api.nodes import routes as nodes
lazy from swarmlet.api.users import routes as users

__all__ = [
    "EARLY_ROUTES",
    "LATE_ROUTES",
    "client_context",
    "make_router",
    "serve_stream",
    "serve_tcp",
    "serve_unix",
]

#: What a host answers from its start.
EARLY_ROUTES: tuple[Route, ...] = (
    *system.ROUTES,
    *networks.ROUTES,
    *netcheck.ROUTES,
    *queries.ROUTES,
)


def _routes_of_containers() -> tuple[Route, ...]:
    return (
        *lifecycle.ROUTES,
        *attach.ROUTES,
        *portforward.ROUTES,
        *execs.ROUTES,
        *files.ROUTES,
        *usage.ROUTES,
    )


def _routes_of_images() -> tuple[Route, ...]:
    return (
        *registries.SEARCH_ROUTES,  # before the images, one of which may be called so
        *registries.ROUTES,
        *images.ROUTES,
        *registries.MANIFEST_ROUTES,
    )


#: What further calls need, in the order in which it is loaded until one has its route. So what
#: every swarm uses comes first, and an idle manager has none of the rest in its memory.
LATE_ROUTES = (
    LateRoutes(_routes_of_containers, "/(commit|containers|exec|swarmlet/(containers|stats))"),
    LateRoutes(_routes_of_images, "/(auth|distribution|images|swarmlet/(bundle|images|manifests))"),
    LateRoutes(
        lambda: (*disk.ROUTES, *build.ROUTES),
        "/(build|containers|grpc|images|plugins|session|swarmlet/build|system)",
    ),
    LateRoutes(
        lambda: (*volumes.ROUTES, *directories.ROUTES), "/(swarmlet/)?(volumes|directories)"
    ),
    LateRoutes(
        lambda: nodes.ROUTES,
        "/swarmlet/(report|history/shells|nodes/[^/]+/(connect|logs|doctor|shell|resize|report)$)",
    ),
    LateRoutes(lambda: membership.ROUTES),
    LateRoutes(routes.of_swarm),
    LateRoutes(routes.of_services),
    LateRoutes(lambda: monitoring.ROUTES),
    LateRoutes(routes.of_logs, "/(services|tasks|swarmlet/stacks)/.+/logs"),
    LateRoutes(routes.of_stacks),
    LateRoutes(routes.of_volumes),
    LateRoutes(routes.of_backups),
    LateRoutes(routes.others),
    LateRoutes(lambda: alerts.ROUTES),
    LateRoutes(lambda: users.ROUTES),
    LateRoutes(lambda: upgrade.ROUTES),
    LateRoutes(lambda: reboots.ROUTES, "/swarmlet/(reboot|rebalance|host/reboot)"),
    LateRoutes(lambda: sitesettings.ROUTES),
    LateRoutes(lambda: fleet.ROUTES),
)


def make_router(node: LocalNode) -> Router:
    return Router(node, EARLY_ROUTES, LATE_ROUTES)
