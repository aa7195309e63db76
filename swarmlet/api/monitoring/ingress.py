"""The notes about routes and about the swarm's CA for web sites. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.manager.routing import route_labels
from swarmlet.manager.view import View
from swarmlet.model.routeclaims import contested


def ingress_notes(view: View) -> Iterator[Condition]:
    for place, owners in contested(route_labels(view.state)):
        summary = f"{' and '.join(owners)} share the route {place}"
        cause = "each gets some of its requests; remove one route, or give all of them a weight="
        yield Condition("route-shared", place, Severity.NOTE, summary, cause, "swarmlet ingress ls")
