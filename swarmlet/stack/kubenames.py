"""How an exported workload is reached in Kubernetes: its Services and Ingresses. Pure.

The opposite of kubeservices.py and ingresses.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from swarmlet.addons.ingress.routes import LABEL, Route, read_routes
from swarmlet.model.podnames import tasks_name
from swarmlet.model.specs import ORDINAL, OUTSIDE
from swarmlet.stack.exporting import given
from swarmlet.stack.ingresses import REDIRECT
from swarmlet.stack.naming import NAME_ONLY, SELECTED, dns_label, free_name

Document = dict[str, Any]
#: What Kubernetes takes as a `nodePort`, unless it is set up otherwise; 0 leaves it the choice.
NODE_PORTS = frozenset((0, *range(30000, 32768)))
SERVICE_NAME = re.compile(r"[a-z]([a-z0-9-]{0,61}[a-z0-9])?\Z")


def manifest(stack: str, version: str, kind: str, name: str, **more: Any) -> Document:
    meta: Document = {"name": name}
    if stack != "default":
        meta["namespace"] = dns_label(stack)
    return {"apiVersion": version, "kind": kind, "metadata": meta, **more}


def pod_of(document: Document) -> Document:
    """The template of a workload's pods; empty for another object."""
    pod: Document = document["spec"].get("jobTemplate", document)["spec"].get("template", {})
    return pod


def write_names_outside(stack: str, spec: Document) -> Iterator[Document]:
    for network in spec["TaskTemplate"].get("Networks") or ():
        for name, _, outside in (a.partition(OUTSIDE) for a in network.get("Aliases") or ()):
            if outside and "." not in name:
                body = {"type": "ExternalName", "externalName": outside}
                yield manifest(stack, "v1", "Service", name, spec=body)


def aliases_in_use(services: Sequence[Document]) -> set[str]:
    networks = (one for spec in services for one in spec["TaskTemplate"].get("Networks") or ())
    return {alias.partition(OUTSIDE)[0] for one in networks for alias in one.get("Aliases") or ()}


def _made_up(wanted: str, taken: set[str]) -> str:
    """A name that nothing has here. Services of one name are joined, so it must be a new one."""
    name = free_name(wanted, taken)
    taken.add(name)
    return name


def write_services(stack: str, name: str, spec: Document, taken: set[str]) -> Iterator[Document]:
    """Those of the workload *name*, and its Ingresses. Names that it makes up go into *taken*."""
    routes = read_routes(name, spec["Labels"].get(LABEL, ""))
    kind, listed, apart = _ports(spec, routes)
    aliases = _aliases(spec)
    # Only a Service gives a name together with its namespace.
    of_services = [one for one in aliases if f"{one}.{stack}" in aliases]
    # Unlike that of a workload, the name of a Service must begin with a letter.
    own = name if SERVICE_NAME.match(name) else _made_up(dns_label(f"svc-{name}"), taken)
    names = of_services or ([own] if listed else [])
    selector = {SELECTED: name}
    for alias in names:
        body: Document = {"type": kind, "selector": selector, "ports": listed}
        # A virtual address must have its ports listed. Those that lead to the same number of the
        # pod are not known here: every port does.
        if spec["EndpointSpec"].get("Mode") == "dnsrr" or aliases.get(alias) or not listed:
            body |= {"type": "", "clusterIP": "None"}
            every = tasks_name(spec["Name"], with_unready=True)
            body["publishNotReadyAddresses"] = aliases.get(alias) == every
        else:
            kind = ""  # the others are names alone
        if not body["type"]:
            body["ports"] = [given({**one, "nodePort": 0}) for one in listed]
        yield manifest(stack, "v1", "Service", alias, spec=given(body))
    if apart:
        body = {"type": "LoadBalancer", "selector": selector, "ports": apart}
        known_as = _made_up(f"{own[:53]}-published", taken)
        yield manifest(stack, "v1", "Service", known_as, spec=body)
    if not of_services and not any(mode.endswith("Job") for mode in spec["Mode"]):
        for alias in dict.fromkeys((name, *aliases) if aliases else ()):
            if alias not in names and SERVICE_NAME.match(alias):
                body = {"selector": selector, "clusterIP": "None"}
                made = manifest(stack, "v1", "Service", alias, spec=body)
                made["metadata"]["annotations"] = {NAME_ONLY: ""}
                yield made
    if routes:
        yield from _ingresses(stack, name, names[0], routes, listed, taken)


def join_shared(documents: Sequence[Document]) -> list[Document]:
    """Return *documents* with one Service for each name, which selects all pods that have it."""
    labels = (pod["metadata"]["labels"] for pod in map(pod_of, documents) if pod)
    pods = {one[SELECTED]: one for one in labels}
    by_name: dict[str, list[Document]] = {}
    for one in documents:
        if one["kind"] == "Service" and "selector" in one["spec"]:
            by_name.setdefault(one["metadata"]["name"], []).append(one)
    spare: set[int] = set()
    for name, services in by_name.items():
        if len(services) > 1:
            selector = {f"{SELECTED}/{name}": ""}
            for one in services:
                pods[one["spec"]["selector"][SELECTED]] |= selector
            kept, *others = sorted(services, key=_says_less)
            kept["spec"]["selector"] = selector
            spare.update(map(id, others))
    return [one for one in documents if id(one) not in spare]


def _says_less(service: Document) -> tuple[bool, ...]:
    spec = service["spec"]
    return "type" not in spec, "ports" not in spec, "annotations" in service["metadata"]


def _aliases(spec: Document) -> dict[str, str]:
    """The names of a service, each with the name of its tasks if it gives their addresses."""
    of_tasks = [tasks_name(spec["Name"], with_unready=flag) for flag in (False, True)]
    networks = spec["TaskTemplate"].get("Networks") or ()
    aliases = (alias for network in networks for alias in network.get("Aliases") or ())
    pairs = (alias.partition(OUTSIDE)[::2] for alias in aliases if ORDINAL not in alias)
    return {alias: meant for alias, meant in pairs if not meant or meant in of_tasks}


def _ports(spec: Document, routes: Sequence[Route]) -> tuple[str, list[Document], list[Document]]:
    """Return the type and the ports of its Service, and the ports of a load balancer beside it."""
    translated = (spec.get("Swarmlet") or {}).get("InnerPorts") or ()
    inner = {one["Target"]: one["Port"] for one in translated}
    published = [
        port
        for port in spec["EndpointSpec"].get("Ports") or ()
        if port.get("PublishMode") != "host"
    ]
    ports: dict[tuple[int, str], Document] = {}
    for one in translated:
        said = {"port": one["Port"], "targetPort": one["Target"]}
        ports[one["Target"], one["Protocol"]] = {**said, "protocol": one["Protocol"].upper()}
    balances = any(inner.get(p["TargetPort"]) == p.get("PublishedPort", 0) for p in published)
    # What no cluster gives out as a port of its nodes is that of a load balancer beside it.
    apart = not balances and any(p.get("PublishedPort", 0) not in NODE_PORTS for p in published)
    for one in published:
        target, protocol = one["TargetPort"], one["Protocol"]
        number, outer = inner.get(target, target), one.get("PublishedPort", 0)
        said = {"port": outer if balances and outer else number, "targetPort": target}
        said |= {} if balances or apart or not outer else {"nodePort": outer}
        ports[target, protocol] = given({**said, "protocol": protocol.upper()})
    for route in routes:
        ports.setdefault((route.port, "tcp"), {"port": route.port, "targetPort": route.port})
    kind = "LoadBalancer" if balances else "NodePort" if published and not apart else ""
    return kind, _named_ports(list(ports.values())), _outer_ports(published) if apart else []


def _ingresses(
    stack: str,
    name: str,
    service: str,
    routes: Sequence[Route],
    ports: Sequence[Document],
    taken: set[str],
) -> Iterator[Document]:
    numbers = {one["targetPort"]: one["port"] for one in ports}
    for is_plain in sorted({one.is_plain for one in routes}):
        rules = [
            _rule(one, service, numbers[one.port]) for one in routes if one.is_plain == is_plain
        ]
        known_as = _made_up(f"{name}-http", taken) if is_plain else name
        made = manifest(stack, "networking.k8s.io/v1", "Ingress", known_as, spec={"rules": rules})
        made["metadata"] |= {"annotations": {REDIRECT: "false"}} if is_plain else {}
        yield made


def _outer_ports(published: Sequence[Document]) -> list[Document]:
    numbers = {
        (one.get("PublishedPort") or one["TargetPort"], one["Protocol"].upper()): one["TargetPort"]
        for one in published
    }
    return _named_ports(
        [{"port": n, "targetPort": to, "protocol": kind} for (n, kind), to in numbers.items()]
    )


def _named_ports(ports: list[Document]) -> list[Document]:
    """Where a Service has several, each needs a name of its own."""
    if len(ports) < 2:
        return ports
    words = (one.get("protocol", "TCP").replace("TCP", "port").lower() for one in ports)
    return [{"name": f"{w}-{one['port']}", **one} for w, one in zip(words, ports, strict=True)]


def _rule(route: Route, service: str, port: int) -> Document:
    backend = {"service": {"name": service, "port": {"number": port}}}
    kind = "Exact" if route.is_exact else "Prefix"
    paths = [{"path": route.path, "pathType": kind, "backend": backend}]
    return given({"host": route.host, "http": {"paths": paths}})
