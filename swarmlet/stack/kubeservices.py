"""Services of Kubernetes: names and ports for the workloads that they select. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

from swarmlet.model.podnames import tasks_name
from swarmlet.model.specs import ORDINAL, OUTSIDE
from swarmlet.numerals import is_number
from swarmlet.stack.ingresses import Backend
from swarmlet.stack.kubeobjects import Manifest
from swarmlet.stack.naming import DEFAULT, IMAGE, NO_IMAGE, labelled, scoped
from swarmlet.stack.pods import Document
from swarmlet.stack.tree import Spot

OUTSIDE_NAME = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*\Z")
Workload = tuple[Manifest, Document, Mapping[str, str], Mapping[str, int]]


def add_services(
    found: Sequence[Manifest], pods: Sequence[Workload], services: dict[str, dict[str, Document]]
) -> dict[str, dict[str, Backend]]:
    """Read the Services among *found*. Both *services* and the result are by namespace and name."""
    backends: dict[str, dict[str, Backend]] = {}
    for one in found:
        if one.kind == "Service":
            if one.spot.at("spec", "type").text() == "ExternalName":
                _stand_for(one, services.setdefault(one.namespace, {}))
                continue
            mine = [pod[1:] for pod in pods if pod[0].namespace == one.namespace]
            backends.setdefault(one.namespace, {})[one.name] = _service(one, mine)
    for one in found:
        if (
            one.kind == "Service"
            and one.is_headless
            and one.name in backends.get(one.namespace, {})
        ):
            for spec in backends[one.namespace][one.name].specs:
                _name_tasks(one, spec)
    return backends


def read_ports(template: Spot, spec: Document) -> dict[str, int]:
    """Ports of the container by name; those that the node is to open are published."""
    found = {}
    pod = template.at("spec")
    for container in (*pod.at("containers").each(), *pod.at("initContainers").each()):
        for port in container.at("ports").each():
            number, protocol = port.at("containerPort").number(), _protocol(port)
            found[port.at("name").text(str(number))] = number
            if host := port.at("hostPort").number():
                _publish(spec, host, number, protocol, "host")
                if (address := port.at("hostIP").text()) not in ("", "0.0.0.0"):
                    bound = {"Target": number, "Published": host, "Protocol": protocol}
                    ports = spec.setdefault("Swarmlet", {}).setdefault("Ports", [])
                    ports.append({**bound, "IP": address})
    return found


def _protocol(port: Spot) -> str:
    return port.at("protocol").text("TCP").lower()


def _publish(spec: Document, published: int, target: int, protocol: str, mode: str) -> None:
    port = {"Protocol": protocol, "TargetPort": target, "PublishMode": mode}
    spec["EndpointSpec"]["Ports"].append(
        {**port, **({"PublishedPort": published} if published else {})}
    )


def _service(
    one: Manifest, pods: Iterable[tuple[Document, Mapping[str, str], Mapping[str, int]]]
) -> Backend:
    """Give its names and ports to the services whose pods it selects."""
    known: dict[str, int] = {}
    spot = one.spot.at("spec")
    kind, selector = spot.at("type").text("ClusterIP"), spot.at("selector").pairs()
    chosen = [pod for pod in pods if selector and selector.items() <= pod[1].items()]
    if not chosen:
        spot.at("selector").remark("selects no pod in these files, and so it has no effect")
        spot.at("ports")
    names = _names_of(one)
    for spec, _, ports in chosen:
        hostname = spec["TaskTemplate"]["ContainerSpec"].get("Hostname", "")
        own = [f"{hostname}.{name}" for name in names] if ORDINAL in hostname else []
        for network in spec["TaskTemplate"]["Networks"]:
            if "Aliases" in network:
                network["Aliases"] = list(dict.fromkeys([*network["Aliases"], *names, *own]))
            else:
                spot.at("selector").remark(
                    f"{spec['Name']} has hostNetwork, so this name does not lead to it; use the "
                    "address of its node"
                )
        for port in spot.at("ports").each():
            number, target = port.at("port").number(), port.at("targetPort")
            wanted = target.text(str(number))
            if not is_number(wanted) and wanted not in ports:
                if not any(wanted in known_as for _, _, known_as in chosen):
                    target.refuse(f"no port of the pod has the name {wanted!r}")
                continue  # it is a port of others that are selected, too
            inner = ports.get(wanted, int(wanted) if is_number(wanted) else 0)
            known |= dict.fromkeys((str(number), port.at("name").text(str(number))), inner)
            if kind == "LoadBalancer":
                port.at("nodePort")
                _publish(spec, number, inner, _protocol(port), "ingress")
            elif kind == "NodePort":
                _publish(spec, port.at("nodePort").number(), inner, _protocol(port), "ingress")
            if _protocol(port) and inner != number and not one.is_headless:
                _translate(port, spec, number, inner)
    return Backend(tuple(pod[0] for pod in chosen), known)


def _name_tasks(one: Manifest, spec: Document) -> None:
    """Have the names of a headless Service give the addresses of the tasks of *spec*.

    When all Services have been read: another one may need the virtual address beside them.
    """
    with_unready = one.spot.at("spec", "publishNotReadyAddresses").flag()
    if not (
        with_unready or spec["EndpointSpec"]["Ports"] or spec.get("Swarmlet", {}).get("InnerPorts")
    ):
        spec["EndpointSpec"]["Mode"] = "dnsrr"
        return
    names, tasks = _names_of(one), OUTSIDE + tasks_name(spec["Name"], with_unready=with_unready)
    for network in spec["TaskTemplate"]["Networks"]:
        if "Aliases" in network:
            network["Aliases"] = [a + tasks if a in names else a for a in network["Aliases"]]


def _stand_for(one: Manifest, services: dict[str, Document]) -> None:
    """Give a name of the world outside another one in the namespace.

    That is a service without tasks, so it comes, changes and goes without touching others.
    """
    spot = one.spot.at("spec")
    spot.at("ports"), spot.at("sessionAffinity")
    outside = spot.at("externalName")
    target = outside.text().rstrip(".")
    if not OUTSIDE_NAME.match(target) or target.rpartition(".")[2].isdecimal():
        outside.refuse(f"{target!r} is not a name in DNS, such as db.example.com")
        return
    full = scoped(one.namespace, one.name)
    aliases = [f"{name}{OUTSIDE}{target}" for name in _names_of(one)]
    if full in services:  # it needs another name, which a Compose file would make an alias
        full, aliases = f"{full}-outside", [*aliases, f"{one.name}-outside"]
    network = {"Target": scoped(one.namespace, DEFAULT), "Aliases": aliases}
    spec: Document = {
        "Name": full,
        "Labels": {**labelled(one.namespace, one.labels), IMAGE: NO_IMAGE},
        "TaskTemplate": {
            "ContainerSpec": {"Image": NO_IMAGE, "Labels": labelled(one.namespace, {})},
            "Networks": [network],
        },
        "EndpointSpec": {"Mode": "dnsrr"},
        "Mode": {"Replicated": {"Replicas": 0}},
    }
    services[spec["Name"]] = spec


def _names_of(one: Manifest) -> list[str]:
    """The names of a Service, as programs of Kubernetes ask for it."""
    domain = f"{one.name}.{one.namespace}"
    return [one.name, domain, f"{domain}.svc", f"{domain}.svc.cluster.local"]


def _translate(port: Spot, spec: Document, number: int, inner: int) -> None:
    """Let clients in the swarm connect to *number* where the container listens at *inner*."""
    ports = spec.setdefault("Swarmlet", {}).setdefault("InnerPorts", [])
    written = {"Port": number, "Target": inner, "Protocol": _protocol(port)}
    others = [one for one in ports if (one["Port"], one["Protocol"]) == (number, _protocol(port))]
    if not others:
        ports.append(written)
    elif written not in others:
        port.remark(f"is port {others[0]['Target']} of the container already, by another Service")
