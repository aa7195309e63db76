"""What the managers do for the ingress and the function gateway. Pure.

Both reach tasks on the ingress network, where every node has an address and no task can reach
another. So a routed service is on that network, as if it published a port. All nodes know its tasks
there and whether they are ready. The nodes that run a proxy are told the routes besides, and so are
the managers, on which one may be started by hand.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from operator import attrgetter

from swarmlet.cluster.session import HostTask, ProxySecret, RouteView
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.decisions import Attach, Decisions
from swarmlet.manager.errors import Conflicting
from swarmlet.manager.filters import VersionId
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    CERTIFICATE,
    HOST_NETWORK,
    HostCertificate,
    Issuers,
    Protocol,
    Proxy,
    PublishMode,
    Service,
    ServiceSpec,
    Table,
    Task,
)
from swarmlet.model.issuers import ACME, SWARM_CA
from swarmlet.model.proxies import INGRESS, listeners_of
from swarmlet.model.routeclaims import Labels, check_claims, contested
from swarmlet.model.routes import (
    CHALLENGE,
    FUNCTION,
    ISSUED,
    LABEL,
    check_routes,
    is_routed,
    valid_routes,
)
from swarmlet.streams.addresses import is_loopback

#: The tables that proxy_secrets() reads, besides the services and the settings.
SECRET_TABLES = Table.SECRET, Table.CERTIFICATE


def admit(state: ClusterState, asked: Proxy) -> Proxy:
    """Refuse ports that the swarm uses otherwise on every node. Raises Conflicting."""
    ports = {port for _, port, _ in listeners_of(asked)}
    for service in state.services.values():
        for port in service.ports:
            is_everywhere = port.mode is PublishMode.INGRESS and not (port.ip or port.iface)
            if port.published in ports and port.protocol is Protocol.TCP and is_everywhere:
                raise Conflicting(
                    f"port {port.published} is published by service {service.spec.name}; "
                    "remove that port from it, or choose another one with --listen"
                )
    return asked


def check_label(spec: ServiceSpec, old: Service | None = None) -> None:
    """Refuse invalid routes, unless a release before 1.0.0 has stored them. Raises SpecError."""
    label = spec.labels.get(LABEL, "")
    if old is None or label != old.spec.labels.get(LABEL, ""):
        check_routes(label)


def check_owner(state: ClusterState, spec: ServiceSpec) -> None:
    """Refuse a route whose host and path belong to somebody else. Raises SpecError."""
    if LABEL in spec.labels:
        check_claims(route_labels(state), spec.name, spec.labels)


def route_labels(state: ClusterState) -> dict[str, Labels]:
    """The labels of the services that have routes, by name."""
    specs = (service.spec for service in state.services.values())
    return {spec.name: spec.labels for spec in specs if LABEL in spec.labels}


def route_warnings(state: ClusterState, spec: ServiceSpec) -> list[str]:
    """Say where the routes of *spec* will not do what they seem to."""
    if not (routes := valid_routes(spec.labels.get(LABEL, ""))):
        return []
    warnings = [
        f"{' and '.join(owners)} share the route {place}, and not all of them have a weight="
        for place, owners in contested(route_labels(state) | {spec.name: spec.labels})
        if any(route.place == place for route in routes)
    ]
    published = {
        port.target
        for port in spec.endpoint.ports
        if port.protocol is Protocol.TCP and not (port.ip and is_loopback(port.ip))
    }
    is_on_host = spec.task.network_mode == HOST_NETWORK
    how = "is on the host's network" if is_on_host else "is also published"
    return warnings + [
        f"service {spec.name}: port {port} {how}, where auth= and allow= do not guard it"
        for port in sorted({route.port for route in routes if route.is_guarded})
        if is_on_host or port in published
    ]


def routed_services(state: ClusterState) -> list[Service]:
    return [service for service in state.services.values() if is_routed(service.spec.labels)]


def routed_hosts(state: ClusterState) -> set[str]:
    labels = (service.spec.labels.get(LABEL, "") for service in state.services.values())
    return {host for label in labels if label for host in _hosts_in(label)}


@lru_cache(4096)
def _hosts_in(label: str) -> tuple[str, ...]:
    return tuple(route.host for route in valid_routes(label) if route.host)


class LateAddresses:
    """Gives an address to the running tasks of a service that has got a route, without a restart.

    Other tasks get theirs when they are placed, so there is work only after a service has changed.
    """

    def __init__(self) -> None:
        self._settled: tuple[object, object] = None, None

    def attach(self, view: View, *_: object) -> Decisions:
        state, ingress = view.state, view.state.ingress
        services = state.tables.get(Table.SERVICE)
        if ingress is None or (self._settled[0] is services and self._settled[1] is ingress):
            return Decisions()
        routed = {service.id for service in routed_services(state)}
        lacking = [
            Attach(task)
            for task in (state.tasks.values() if routed else ())
            if task.service in routed and task.node and is_wanted(task)
            if all(endpoint.network != ingress.id for endpoint in task.endpoints)
            if (template := state.template_of(task)) and not template.network_mode
        ]
        if not lacking:
            self._settled = services, ingress
        return Decisions(lacking)


def depend_on_tasks(services: list[Service], versions: frozenset[VersionId]) -> list[Service]:
    """Those whose RouteView names tasks, or may. *versions* are those that have tasks."""
    current = {(service.id, service.spec_version) for service in services}
    updating = {id_ for id_, _ in versions - current}
    return [one for one in services if one.id in updating or one.spec.task.network_mode]


def route_views(view: View, services: list[Service], *, with_tasks: bool) -> Iterator[RouteView]:
    state = view.state
    tasks: dict[str, list[Task]] = {one.id: [] for one in services} if with_tasks else {}
    for task in state.tasks.values() if tasks else ():
        if task.service in tasks and task.node and task.outcome is None:
            tasks[task.service].append(task)
    for service in services:
        own = sorted(tasks.get(service.id, ()), key=attrgetter("id"))
        routes, previous = service.spec.labels.get(LABEL, ""), service.previous_spec
        before = previous.labels.get(LABEL, "") if previous else ""
        older = (task.id for task in own if task.spec_version != service.spec_version)
        outdated = tuple(older) if before not in ("", routes) else ()
        yield RouteView(
            id=service.id,
            name=service.spec.name,
            routes=routes,
            is_function=FUNCTION in service.spec.labels,
            routes_before=before if outdated else "",
            outdated=outdated,
            on_host=tuple(
                HostTask(task.id, task.node, view.is_ready(task))
                for task in own
                if (template := state.template_of(task)) and template.network_mode == HOST_NETWORK
            ),
        )


def proxy_secrets(state: ClusterState) -> Mapping[str, ProxySecret]:
    """The secrets that an ingress needs, by id: certificates, answers to challenges, and logins."""
    labels = (service.spec.labels.get(LABEL, "") for service in state.services.values())
    named = {route.logins for text in labels if "auth=" in text for route in valid_routes(text)}
    return dict(_issued_secrets(state)) | {
        row.id: ProxySecret(
            name=row.name, labels=row.labels, data=row.data, created_at=row.created_at
        )
        for row in state.rows(Table.SECRET).values()
        if not row.removed
        and (CERTIFICATE in row.labels or CHALLENGE in row.labels or row.name in named)
    }


def is_served(issuers: Issuers, row: HostCertificate) -> bool:
    """Whether *row* has a certificate of a kind that is enabled."""
    is_enabled = issuers.swarm_ca if row.issuer == SWARM_CA else bool(issuers.directory)
    return bool(row.pem) and is_enabled


def _issued_secrets(state: ClusterState) -> Iterator[tuple[str, ProxySecret]]:
    proxy: Proxy | None = state.find(Table.PROXY, INGRESS)
    if proxy is None or not proxy.issuers.has_any:
        return
    hosts = routed_hosts(state)
    for host, row in state.rows(Table.CERTIFICATE).items():
        if host in hosts and is_served(proxy.issuers, row):
            labels = {ISSUED: SWARM_CA if row.issuer == SWARM_CA else ACME}
            issued = ProxySecret(name="", labels=labels, data=row.pem, created_at=row.updated_at)
            yield f"certificate {host}", issued
        if row.order is not None and row.order.token:
            labels, answer = {CHALLENGE: row.order.token}, row.order.answer.encode()
            yield f"challenge {host}", ProxySecret(name="", labels=labels, data=answer)
