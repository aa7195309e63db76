"""How an exported workload is reached in Kubernetes: its Services and Ingresses. Pure.

The opposite of kubeservices.py and ingresses.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from swarmlet.ingress.routes import LABEL, Route, read_routes
from swarmlet.model.podnames import tasks_name
from swarmlet.model.specs import ORDINAL, OUTSIDE
from swarmlet.stack.exporting import given
from swarmlet.stack.ingresses import REDIRECT
from swarmlet.stack.naming import dns_label

Document = dict[str, Any]
#: What Kubernetes takes as a `nodePort`, unless it is set up otherwise; 0 leaves it the choice.
NODE_PORTS = frozenset((0, *range(30000, 32768)))


def manifest(stack: str, version: str, kind: str, name: str, **more: Any) -> Document:
    meta: Document = {"name": name}
    if stack != "default":
        meta["namespace"] = dns_label(stack)
    return {"apiVersion": version, "kind": kind, "metadata": meta, **more}


def write_names_outside(stack: str, spec: Document) -> Iterator[Document]:
    for network in spec["TaskTemplate"].get("Networks") or ():
        for name, _, outside in (a.partition(OUTSIDE) for a in network.get("Aliases") or ()):
            if outside and "." not in name:
                body = {"type": "ExternalName", "externalName": outside}
                yield manifest(stack, "v1", "Service", name, spec=body)


def write_services(stack: str, name: str, spec: Document, labels: Document) -> Iterator[Document]:
    own = spec.get("Swarmlet") or {}
    aliases: list[str] = []
    for network in spec["TaskTemplate"].get("Networks") or ():
        aliases += network.get("Aliases") or ()
    inner = {one["Target"]: one["Port"] for one in own.get("InnerPorts") or ()}
    published = [
        port
        for port in spec["EndpointSpec"].get("Ports") or ()
        if port.get("PublishMode") != "host"
    ]
    ports: dict[tuple[int, str], Document] = {}
    for one in own.get("InnerPorts") or ():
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
    routes = read_routes(name, spec["Labels"].get(LABEL, ""))
    for route in routes:
        ports.setdefault((route.port, "tcp"), {"port": route.port, "targetPort": route.port})
    listed = _named_ports(list(ports.values()))
    ready, every = (tasks_name(spec["Name"], with_unready=flag) for flag in (False, True))
    pairs = [alias.partition(OUTSIDE)[::2] for alias in aliases if ORDINAL not in alias]
    headless = {alias: meant for alias, meant in pairs if meant in (ready, every)}
    aliases = [alias for alias, meant in pairs if not meant or alias in headless]
    names = [one for one in aliases if f"{one}.{stack}" in aliases]
    names = names or ([name] if listed else [])
    kind = "LoadBalancer" if balances else "NodePort" if published and not apart else ""
    for alias in names:
        body: Document = {"type": kind, "selector": labels, "ports": listed}
        if spec["EndpointSpec"].get("Mode") == "dnsrr" or alias in headless:
            body |= {"type": "", "clusterIP": "None"}
            body["publishNotReadyAddresses"] = headless.get(alias) == every
        else:
            kind = ""  # the others are names alone
        if not body["type"]:
            body["ports"] = [given({**one, "nodePort": 0}) for one in listed]
        yield manifest(stack, "v1", "Service", alias, spec=given(body))
    if apart:
        body = {"type": "LoadBalancer", "selector": labels, "ports": _outer_ports(published)}
        yield manifest(stack, "v1", "Service", f"{name[:53]}-published", spec=body)
    if routes:
        numbers = {one["targetPort"]: one["port"] for one in listed}
        for is_plain in sorted({one.is_plain for one in routes}):
            rules = [
                _rule(one, names[0], numbers[one.port])
                for one in routes
                if one.is_plain == is_plain
            ]
            known_as = f"{name}-http" if is_plain else name
            version = "networking.k8s.io/v1"
            made = manifest(stack, version, "Ingress", known_as, spec={"rules": rules})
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
