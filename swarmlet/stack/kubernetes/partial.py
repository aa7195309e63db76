"""Manifests that are applied without the others of their namespace. Pure.

Kubernetes keeps a Service, an Ingress and an autoscaler as objects of their own, which an apply of
other objects does not touch. Here they are parts of a workload's service, so what an absent object
gave it is carried over.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from swarmlet.model import ORDINAL, OUTSIDE
from swarmlet.model.podnames import tasks_name
from swarmlet.model.routes import LABEL as ROUTES
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.labels import NO_IMAGE, OWN_ROUTES
from swarmlet.stack.origins import AUTOSCALER, port_text, read_origins, write_origins

Document = dict[str, Any]
#: In the place of an object's name, where a service has no record of it. No file has this name.
UNKNOWN = "?"


def with_kept(stack: Stack, running: Mapping[str, Document]) -> tuple[Stack, list[str]]:
    """*stack* with what objects of other files have given its services, and what to say of that.

    *running* has the specs of the stack's services in the swarm, with names for ids.
    """
    services, said = copy.deepcopy(dict(stack.services)), []
    in_files = _InFiles.of(stack)
    for name, spec in services.items():
        origins = {origin: list(parts) for origin, parts in stack.origins.get(name, {}).items()}
        current = running.get(name)
        if current and not (_stands_for_outside(spec) or _stands_for_outside(current)):
            keeper = _Keeper(stack.name, in_files, spec, current, origins)
            ways_in = [*keeper.services(), *keeper.routes()]
            if kept := ", ".join((*ways_in, *keeper.autoscaler())):
                said.append(
                    f"{name} keeps what these files do not have: {kept}; --prune removes that"
                )
            if ways_in:
                said.append(
                    f"{name}: kept ports and routes lead to the same container ports as before; if "
                    "those have changed, apply all its files together"
                )
        if origins:
            write_origins(spec, origins)
    return replace(stack, services=services), said


class _InFiles(NamedTuple):
    """The objects of the files, and the published ports and routes that they give to anything."""

    objects: set[str]
    ports: set[tuple[int, str]]
    routes: set[str]

    @classmethod
    def of(cls, stack: Stack) -> _InFiles:
        specs = stack.services.values()
        ports = (port for spec in specs for port in spec["EndpointSpec"].get("Ports") or ())
        return cls(
            {f"{kind}/{name}" for kind, name in stack.objects},
            {(one["PublishedPort"], one["Protocol"]) for one in ports if one.get("PublishedPort")},
            {route.split()[0] for spec in specs for route in _routes(spec["Labels"], ROUTES)},
        )


class _Keeper:
    """Each public method adds parts of *current* to *spec* and *origins*, and names them."""

    def __init__(
        self,
        namespace: str,
        in_files: _InFiles,
        spec: Document,
        current: Document,
        origins: dict[str, list[str]],
    ) -> None:
        self._namespace = namespace
        self._spec = spec
        self._current = current
        self._origins = origins
        self._before = read_origins(current) or {}
        self._in_files = in_files

    def _keeps(self, part: str, guess: str) -> bool:
        """Whether *part* is of an absent object. Without a record it is taken to be of *guess*."""
        givers = [origin for origin, parts in self._before.items() if part in parts] or [guess]
        absent = [origin for origin in givers if origin not in self._in_files.objects]
        for origin in absent:
            self._origins.setdefault(origin, []).append(part)
        return bool(absent)

    def services(self) -> Iterator[str]:
        spec, current, namespace = self._spec, self._current, self._namespace
        has = _selected_by(spec, namespace)  # also by the note of an export
        had = _selected_by(current, namespace)
        absent = sorted(one for one in had - has if f"Service/{one}" not in self._in_files.objects)
        if not absent:
            return
        endpoint, before = spec["EndpointSpec"], current["EndpointSpec"]
        # Names that gave the addresses of tasks go on doing so beside a virtual address.
        headless = [*(has if endpoint["Mode"] == "dnsrr" else ())]
        headless += absent if before["Mode"] == "dnsrr" else ()
        is_headless = before["Mode"] == "dnsrr" and (not has or endpoint["Mode"] == "dnsrr")
        endpoint["Mode"] = "dnsrr" if is_headless else "vip"
        self._keep_names(absent, () if is_headless else headless)
        self._keep_ports(f"Service/{absent[0]}")
        yield f"the names and ports of Service {', '.join(absent)}"

    def _keep_names(self, absent: Collection[str], headless: Collection[str]) -> None:
        namespace = self._namespace
        before = {one["Target"]: one.get("Aliases") or () for one in _networks(self._current)}
        tasks = OUTSIDE + tasks_name(self._spec["Name"], with_unready=False)
        for network in (one for one in _networks(self._spec) if before.get(one["Target"])):
            kept = [a for a in before[network["Target"]] if _service_of(a, namespace) in absent]
            aliases = {a.partition(OUTSIDE)[0]: a for a in (*network.get("Aliases", ()), *kept)}
            network["Aliases"] = [
                alias + tasks
                if _service_of(alias, namespace) in headless and alias == name and "{{" not in name
                else alias
                for name, alias in aliases.items()
            ]
            _sort_as(network["Aliases"], before[network["Target"]])

    def _keep_ports(self, guess: str) -> None:
        """A port that the files give to anything else is not kept."""
        ports = self._spec["EndpointSpec"].setdefault("Ports", [])
        for port in self._current["EndpointSpec"].get("Ports") or ():
            is_free = (port.get("PublishedPort"), port["Protocol"]) not in self._in_files.ports
            is_of_service = port["PublishMode"] == "ingress"  # those of the host are the pod's own
            if is_of_service and is_free and port not in ports:
                ports += [port] if self._keeps(port_text(port), guess) else []
        _sort_as(ports, self._current["EndpointSpec"].get("Ports") or ())
        if before := (self._current.get("Swarmlet") or {}).get("InnerPorts"):
            inner = self._spec.setdefault("Swarmlet", {}).setdefault("InnerPorts", [])
            taken = {(port["Port"], port["Protocol"]) for port in inner}
            kept = [port for port in before if self._keeps(port_text(port), guess)]
            inner += [port for port in kept if (port["Port"], port["Protocol"]) not in taken]
            _sort_as(inner, before)

    def routes(self) -> Iterator[str]:
        """Those of Ingresses: the workload's own come and go with its annotation."""
        labels, had = self._spec["Labels"], self._current["Labels"]
        if OWN_ROUTES in labels and OWN_ROUTES not in had and not self._before:
            return  # 0.1.0 and 0.2.0 did not note which routes are a workload's own: all may be
        if not _selected_by(self._spec, self._namespace):
            return  # an Ingress leads to a workload only by way of a Service
        kept = [
            route
            for route in _routes(had, ROUTES)
            if route not in _routes(had, OWN_ROUTES)
            and route.split()[0] not in self._in_files.routes
            if self._keeps(route, f"Ingress/{UNKNOWN}")
        ]
        if kept:
            routes = [*_routes(labels, ROUTES), *kept]
            is_same = sorted(routes) == sorted(_routes(had, ROUTES))
            labels[ROUTES] = had[ROUTES] if is_same else ", ".join(routes)
            yield f"the routes {', '.join(kept)}"

    def autoscaler(self) -> Iterator[str]:
        spec, scale = self._spec, (self._current.get("Swarmlet") or {}).get("Autoscale")
        is_free = "Replicated" in spec["Mode"] and "Autoscale" not in spec.get("Swarmlet", {})
        if scale and is_free and self._keeps(AUTOSCALER, f"HorizontalPodAutoscaler/{UNKNOWN}"):
            spec.setdefault("Swarmlet", {})["Autoscale"] = scale
            yield "its autoscaler"


def _sort_as[T](items: list[T], before: Sequence[T]) -> None:
    """Keep the order that the service has: another one would count as a change."""
    items.sort(key=lambda item: before.index(item) if item in before else len(before))


def _stands_for_outside(spec: Document) -> bool:
    """Whether it is an ExternalName, and no workload."""
    return bool(spec["TaskTemplate"]["ContainerSpec"]["Image"] == NO_IMAGE)


def _networks(spec: Document) -> list[Document]:
    return spec["TaskTemplate"].get("Networks") or []


def _selected_by(spec: Document, namespace: str) -> set[str]:
    """The Services whose names it has."""
    names = (a.partition(OUTSIDE)[0] for one in _networks(spec) for a in one.get("Aliases") or ())
    parts = (name.partition(".") for name in names)
    return {first for first, _, rest in parts if rest == f"{namespace}.svc.cluster.local"}


def _service_of(alias: str, namespace: str) -> str:
    """The Service in an alias: `db`, `db.shop.svc`, or `db-ORDINAL.db` for a StatefulSet's pod."""
    name = alias.partition(OUTSIDE)[0].rpartition(f"{ORDINAL}.")[2]
    return re.sub(rf"\.{re.escape(namespace)}(\.svc(\.cluster\.local)?)?\Z", "", name)


def _routes(labels: Mapping[str, str], key: str) -> list[str]:
    return [route for text in labels.get(key, "").split(",") if (route := text.strip())]
