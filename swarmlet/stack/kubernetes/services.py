"""Translates Services to names and ports of the workloads that they select. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from swarmlet.model.podnames import tasks_name
from swarmlet.model.specs import ORDINAL, OUTSIDE
from swarmlet.stack.document import Spot
from swarmlet.stack.kubernetes.ingresses import Backend
from swarmlet.stack.kubernetes.objects import Manifest
from swarmlet.stack.kubernetes.pods import INDEX_LABEL, NAME_LABEL, Document
from swarmlet.stack.labels import DEFAULT, IMAGE, NO_IMAGE, labelled, scoped
from swarmlet.stack.origins import note_origin, port_text
from swarmlet.util.numerals import is_number

OUTSIDE_NAME = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*\Z")


class Workload(NamedTuple):
    manifest: Manifest
    spec: Document  # of its service
    labels: Mapping[str, str]  # of its pods
    ports: Mapping[str, int]  # of its containers, by name


class _PodIndex:
    """Finds workloads by name and by labels, so that no Service has to look at all of them."""

    def __init__(self, pods: Iterable[Workload]) -> None:
        self.named = {(pod.manifest.namespace, pod.manifest.name): pod for pod in pods}
        self._labelled: dict[tuple[str, tuple[str, str] | None], list[Workload]] = {}
        for (namespace, _), pod in self.named.items():
            for label in (None, *pod.labels.items()):
                self._labelled.setdefault((namespace, label), []).append(pod)

    def selected(self, namespace: str, selector: Mapping[str, str]) -> list[Workload]:
        labels = (pair for pair in selector.items() if pair[0] not in (NAME_LABEL, INDEX_LABEL))
        groups = (self._labelled.get((namespace, label), []) for label in (None, *labels))
        return [
            pod
            for pod in min(groups, key=len)
            if selector.items() <= {**pod.labels, **_member(selector, pod)}.items()
        ]


def add_services(
    found: Sequence[Manifest], pods: Sequence[Workload], services: dict[str, dict[str, Document]]
) -> dict[str, dict[str, Backend]]:
    """Read the Services among *found*. Both *services* and the result are by namespace and name."""
    backends: dict[str, dict[str, Backend]] = {}
    served: list[tuple[Manifest, Document]] = []
    index = _PodIndex(pods)
    for one in (one for one in found if one.kind == "Service"):
        if one.spot.at("spec", "type").text() == "ExternalName":
            _stand_for(one, services.setdefault(one.namespace, {}))
            continue
        chosen = _choose(one, index)
        namesake = index.named.get((one.namespace, one.name))
        if chosen and namesake and namesake not in chosen:  # the name is the Service's
            _set_aliases(namesake.spec, (a for a in _aliases(namesake.spec) if a != one.name))
        if _name_member(one, chosen):
            chosen = []
        backends.setdefault(one.namespace, {})[one.name] = _service(one, chosen)
        served += [(one, pod.spec) for pod in chosen]
    balanced = {spec["Name"] for one, spec in served if not one.is_headless}
    for one, spec in served:
        if one.is_headless:
            _name_tasks(one, spec, needs_address=spec["Name"] in balanced)
    return backends


def gives_up_port(spec: Document, running: Mapping[str, Any]) -> bool:
    """Whether it frees a port of the nodes, which a Service may now lead to another workload."""

    def published(one: Mapping[str, Any]) -> set[int]:
        ports = (one.get("EndpointSpec") or {}).get("Ports") or ()
        return {port["PublishedPort"] for port in ports if port.get("PublishedPort")}

    return bool(published(running) - published(spec))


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


def _aliases(spec: Document) -> list[str]:
    return list(spec["TaskTemplate"]["Networks"][0].get("Aliases", ()))


def _set_aliases(spec: Document, aliases: Iterable[str]) -> None:
    if not _is_on_host(spec):
        spec["TaskTemplate"]["Networks"][0]["Aliases"] = list(dict.fromkeys(aliases))


def _is_on_host(spec: Document) -> bool:
    return "Aliases" not in spec["TaskTemplate"]["Networks"][0]


def _target_port(port: Spot, pod: Workload) -> int:
    """Where *pod* listens for a Service's *port*; 0 if it has no port of that name."""
    wanted = port.at("targetPort").text(str(port.at("port").number()))
    return int(wanted) if is_number(wanted) else pod.ports.get(wanted, 0)


def _member(selector: Mapping[str, str], pod: Workload) -> dict[str, str]:
    """The labels of the one pod of a StatefulSet that *selector* may mean."""
    number = selector.get(INDEX_LABEL) or selector.get(NAME_LABEL, "").rpartition("-")[2]
    if pod.manifest.kind != "StatefulSet" or not is_number(number):
        return {}
    return {NAME_LABEL: f"{pod.manifest.name}-{number}", INDEX_LABEL: number}


def _choose(one: Manifest, pods: _PodIndex) -> list[Workload]:
    """The workloads behind a Service.

    Its name gives the virtual address of each, so one that cannot answer would refuse its share
    of the connections. Charts often give their jobs and workers the labels of their server.
    """
    spot, ports = one.spot.at("spec", "selector"), one.spot.at("spec", "ports")
    selector = spot.pairs()
    if not selector:
        spot.remark("is missing, so the name leads nowhere; for a host outside write ExternalName")
        return []
    chosen = pods.selected(one.namespace, selector)
    if not chosen:
        spot.remark("selects no pod in these files, and so it has no effect")
    if one.is_headless:
        return chosen
    chosen = [p for p in chosen if any(_target_port(port, p) for port in ports.each())] or chosen
    chosen = [p for p in chosen if "ReplicatedJob" not in p.spec["Mode"]] or chosen
    # The first gets the published ports.
    return sorted(chosen, key=lambda p: p.spec["Mode"] == {"Replicated": {"Replicas": 0}})


def _name_member(one: Manifest, chosen: Sequence[Workload]) -> bool:
    """If the Service is for one pod of a StatefulSet, have its names give that task's address."""
    spot = one.spot.at("spec")
    if not chosen or not (member := _member(spot.at("selector").pairs(), chosen[0])):
        return False
    pod = chosen[0]
    names = [f"{name}{OUTSIDE}{member[NAME_LABEL]}.{one.name}" for name in _names_of(one)]
    each = f"{pod.manifest.name}-{ORDINAL}.{one.name}"
    _set_aliases(pod.spec, [*_aliases(pod.spec), *names, each])
    spot.at("publishNotReadyAddresses")
    is_published = spot.at("type").text("ClusterIP") != "ClusterIP"
    for port in spot.at("ports").each():
        port.at("name"), port.at("protocol"), port.at("nodePort")
        if is_published or _target_port(port, pod) != port.at("port").number():
            port.remark("is not kept: a single pod is reached inside the swarm, at its own ports")
    return True


def _service(one: Manifest, chosen: Sequence[Workload]) -> Backend:
    """Give its names and ports to the *chosen* workloads."""
    known: dict[str, int] = {}
    spot, names = one.spot.at("spec"), _names_of(one)
    if (unready := spot.at("publishNotReadyAddresses")).flag() and not one.is_headless:
        unready.remark("is kept only with clusterIP: None; here ready tasks alone answer")
    for spec in (pod.spec for pod in chosen):
        hostname = spec["TaskTemplate"]["ContainerSpec"].get("Hostname", "")
        own = [f"{hostname}.{name}" for name in names] if ORDINAL in hostname else []
        _set_aliases(spec, [*_aliases(spec), *names, *own])
        if _is_on_host(spec):
            spot.at("selector").remark(
                f"{spec['Name']} has hostNetwork, so this name does not lead to it; use the "
                "address of its node, and the container's own port"
            )
    for port in spot.at("ports").each() if chosen else ():
        number, target = port.at("port").number(), port.at("targetPort")
        port.at("name"), port.at("protocol"), port.at("nodePort")
        listening = [(pod.spec, inner) for pod in chosen if (inner := _target_port(port, pod))]
        if not listening and not one.is_headless:
            target.refuse(f"no port of the pod has the name {target.text()!r}")
        for spec, inner in listening:
            known |= dict.fromkeys((str(number), port.at("name").text(str(number))), inner)
            if inner != number and not one.is_headless and not _is_on_host(spec):
                _translate(port, spec, number, inner)
        _open(
            spot.at("type").text(), port, [pair for pair in listening if not _is_on_host(pair[0])]
        )
    return Backend(tuple(pod.spec for pod in chosen), known)


def _open(kind: str, port: Spot, listening: Sequence[tuple[Document, int]]) -> None:
    """Publish a Service's *port*, if its *kind* does that. One service alone can have it."""
    if kind not in ("LoadBalancer", "NodePort") or not listening:
        return
    (spec, inner), *others = listening
    node_port = port.at("nodePort").number()
    # A load balancer has a port on the nodes as well, which matters only if the file chooses it.
    ports = [node_port] if kind == "NodePort" else [port.at("port").number(), node_port or None]
    for outer in dict.fromkeys(one for one in ports if one is not None):
        _publish(spec, outer, inner, _protocol(port), "ingress")
        note_origin(spec, port, port_text(spec["EndpointSpec"]["Ports"][-1]))
    if names := ", ".join(other["Name"] for other, _ in others):
        port.remark(f"from outside the swarm it leads to {spec['Name']} alone, and not to {names}")


def _name_tasks(one: Manifest, spec: Document, *, needs_address: bool) -> None:
    """Have the names of a headless Service give the addresses of the tasks of *spec*.

    *needs_address*: another Service gives the virtual one, which clients may keep for good.
    """
    with_unready = one.spot.at("spec", "publishNotReadyAddresses").flag()
    if not (with_unready or needs_address or spec["EndpointSpec"]["Ports"]):
        spec["EndpointSpec"]["Mode"] = "dnsrr"
        return
    names, tasks = _names_of(one), OUTSIDE + tasks_name(spec["Name"], with_unready=with_unready)
    _set_aliases(spec, (a + tasks if a in names else a for a in _aliases(spec)))


def _stand_for(one: Manifest, services: dict[str, Document]) -> None:
    """Give a name of the world outside another one in the namespace.

    That is a service without tasks, so it comes, changes and goes without touching others.
    """
    spot = one.spot.at("spec")
    spot.at("ports")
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
    note_origin(spec, port, port_text(written))
    if not others:
        ports.append(written)
    elif written not in others:
        port.remark(f"is port {others[0]['Target']} of the container already, by another Service")
