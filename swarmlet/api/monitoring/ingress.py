"""The notes about routes and about the swarm's CA for web sites. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmlet.api.monitoring.site import Condition, Severity, duration
from swarmlet.manager import certificates, webroots
from swarmlet.manager.routing import route_labels
from swarmlet.manager.view import View
from swarmlet.model.routeclaims import contested


def ingress_notes(view: View) -> Iterator[Condition]:
    for place, owners in contested(route_labels(view.state)):
        summary = f"{' and '.join(owners)} share the route {place}"
        cause = "each gets some of its requests; remove one route, or give all of them a weight="
        yield Condition("route-shared", place, Severity.NOTE, summary, cause, "swarmlet ingress ls")
    yield from _of_root(view)


def _of_root(view: View) -> Iterator[Condition]:
    def note(subject: str, summary: str, cause: str, flag: str) -> Condition:
        command = f"swarmlet ingress ca {flag}"
        return Condition("ingress-ca", subject, Severity.NOTE, summary, cause, command)

    if (root := webroots.current(view.state)) is None:
        return
    if (old := webroots.previous(view.state)) is not None:
        left = duration(max(old.valid_until - view.now, 0))
        cause = f"the old one is valid for {left} more; install the new one on every device by then"
        yield note("rotation", "the root for web sites is being replaced", cause, "> site-root.crt")
    if webroots.permitted_names(root) is None:
        summary = "the root for web sites has no name constraints"
        cause = "whoever gets its key can pose as any site to the devices that trust it"
        yield note("unconstrained", summary, cause, "--rotate")
    if names := certificates.left_out(view.state, view.now):
        more = f" and {len(names) - 5} more" if len(names) > 5 else ""
        summary = f"the swarm's certificates leave out {', '.join(names[:5])}{more}"
        if all(webroots.permits(root, name) for name in names):
            yield note("names", summary, "only the new root permits that", "--finish")
        else:
            cause = "the root's name constraints do not permit that; a new root would"
            yield note("names", summary, cause, "--rotate")
