"""The API as a whole: every resource's routes in one router, and the two ways to serve it."""

from __future__ import annotations

from swarmlet.api.backend import LocalNode
from swarmlet.api.containers import attach, execs, files, lifecycle, portforward, queries, usage
from swarmlet.api.host import (
    build,
    directories,
    disk,
    images,
    netcheck,
    networks,
    registries,
    system,
    volumes,
)
from swarmlet.api.http.call import Route
from swarmlet.api.http.router import Router
from swarmlet.http.listeners import client_context, serve_tcp, serve_unix
from swarmlet.http.serving import serve_stream
lazy from swarmlet.api.cluster import membership, routes, sitesettings, upgrade
lazy from swarmlet.api.fleet import routes as fleet
lazy from swarmlet.api.monitoring import alerts
lazy from swarmlet.api.monitoring import routes as monitoring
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

#: What a host answers also in no swarm.
EARLY_ROUTES: tuple[Route, ...] = (
    *system.ROUTES,
    *networks.ROUTES,
    *netcheck.ROUTES,
    *queries.ROUTES,
    *lifecycle.ROUTES,
    *attach.ROUTES,
    *portforward.ROUTES,
    *execs.ROUTES,
    *files.ROUTES,
    *usage.ROUTES,
    *disk.ROUTES,
    *build.ROUTES,
    *volumes.ROUTES,
    *directories.ROUTES,
    *registries.SEARCH_ROUTES,  # before the images, one of which may be called so
    *registries.ROUTES,
    *images.ROUTES,
    *registries.MANIFEST_ROUTES,
)


def make_router(node: LocalNode) -> Router:
    return Router(node, EARLY_ROUTES, LATE_ROUTES)


def routes_into_swarm() -> tuple[Route, ...]:
    return membership.ROUTES


def routes_of_swarm() -> tuple[Route, ...]:
    return routes.ROUTES


def routes_of_monitoring() -> tuple[Route, ...]:
    return monitoring.ROUTES


def routes_of_alerts() -> tuple[Route, ...]:
    return alerts.ROUTES


def routes_of_users() -> tuple[Route, ...]:
    return users.ROUTES


def routes_of_upgrades() -> tuple[Route, ...]:
    return upgrade.ROUTES


def routes_of_settings() -> tuple[Route, ...]:
    return sitesettings.ROUTES


def routes_of_fleets() -> tuple[Route, ...]:
    return fleet.ROUTES


#: What further calls need, in the order in which it is loaded until one has its route.
LATE_ROUTES = (
    routes_into_swarm,
    routes_of_swarm,
    routes_of_monitoring,
    routes_of_users,
    routes_of_alerts,
    routes_of_upgrades,
    routes_of_fleets,
    routes_of_settings,
)
