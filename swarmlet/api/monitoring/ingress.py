"""The conditions of routes, and the notes about the swarm's CA for web sites. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from swarmlet.api.monitoring.site import Condition, ProxyState, Severity, Site, duration
from swarmlet.manager import certificates, webroots
from swarmlet.manager.routing import route_labels
from swarmlet.manager.view import View
from swarmlet.model import Replicated, Table
from swarmlet.model.proxies import INGRESS
from swarmlet.model.requestcounts import WINDOWS
from swarmlet.model.routeclaims import contested
from swarmlet.model.routes import FUNCTION, LABEL, valid_routes

#: Requests that a window needs for its share of errors to mean something.
REQUESTS_MIN = 10
#: A route with more than the first share of errors has a warning. From the second it is critical.
WARNING_SHARE, CRITICAL_SHARE = 0.5, 0.9


def ingress_conditions(site: Site, view: View, found: Sequence[Condition]) -> list[Condition]:
    """A service's critical condition among those *found* explains its errors already."""
    critical = (one for one in found if one.severity is Severity.CRITICAL)
    down = {one.subject for one in critical if one.kind.startswith("service-")}
    routes = () if site.ingress is None else _of_routes(view, site.ingress, down)
    return [*routes, *_shared(view), *root_conditions(view)]


def _shared(view: View) -> Iterator[Condition]:
    for place, owners in contested(route_labels(view.state)):
        summary = f"{' and '.join(owners)} share the route {place}"
        cause = "each gets some of its requests; remove one route, or give all of them a weight="
        yield Condition("route-shared", place, Severity.NOTE, summary, cause, "swarmlet ingress ls")


def _of_routes(
    view: View, nodes: Sequence[ProxyState], down: Collection[str]
) -> Iterator[Condition]:
    specs = sorted((one.spec for one in view.state.services.values()), key=lambda one: one.name)
    routed = [
        (spec, found) for spec in specs if (found := valid_routes(spec.labels.get(LABEL, "")))
    ]
    is_on = view.state.find(Table.PROXY, INGRESS) is not None or any(n.listens for n in nodes)
    if routed and not is_on:
        more = f" and {len(routed) - 1} more" if routed[1:] else ""
        summary = f"nothing serves the routes of service {routed[0][0].name}{more}"
        cause, command = "the ingress is not enabled", "swarmlet ingress enable"
        yield Condition("route-unserved", "", Severity.WARNING, summary, cause, command)
        return
    for spec, routes in routed:
        name, what = spec.name, f"the route {routes[0].place}"
        what += f" and {len(routes) - 1} more" if routes[1:] else ""
        if spec.mode == Replicated(0) and FUNCTION not in spec.labels:
            summary, cause = f"service {name} does not serve {what}", "it is scaled to 0"
            command = f"swarmlet service scale {name}=1"
            yield Condition("route-unserved", name, Severity.NOTE, summary, cause, command)
        elif name not in down:
            yield from _errors(name, what, nodes)


def _errors(service: str, what: str, nodes: Sequence[ProxyState]) -> Iterator[Condition]:
    """The shortest window with enough requests decides."""
    counts = zip(*(node.errors[service] for node in nodes if service in node.errors), strict=False)
    for seconds, of_nodes in zip(WINDOWS, counts, strict=False):
        requests, errors = map(sum, zip(*of_nodes, strict=True))
        if requests < REQUESTS_MIN:
            continue
        if errors > WARNING_SHARE * requests:
            severity = (
                Severity.CRITICAL if errors >= CRITICAL_SHARE * requests else Severity.WARNING
            )
            summary = f"service {service} answers mostly with errors at {what}"
            cause = f"{errors} of {requests} requests within {duration(seconds)} got a status 5xx"
            command = f"swarmlet service logs --tail 20 {service}"
            yield Condition("route-errors", service, severity, summary, cause, command)
        return


def root_conditions(view: View) -> Iterator[Condition]:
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
