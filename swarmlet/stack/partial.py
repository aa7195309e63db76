"""Manifests that are applied without the others of their namespace. Pure.

Kubernetes keeps a Service, an Ingress and an autoscaler as objects of their own, which a workload
that is applied alone does not touch. Here they are parts of its service, and are carried over.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from swarmlet.ingress.routes import LABEL as ROUTES
from swarmlet.model import OUTSIDE
from swarmlet.stack.compose import Stack
from swarmlet.stack.naming import NO_IMAGE, OWN_ROUTES

Document = dict[str, Any]
#: What a service has and the files do not give it, and whether it is kept.
Part = tuple[str, bool]


def with_kept(stack: Stack, running: Mapping[str, Document]) -> tuple[Stack, list[str]]:
    """*stack* with what objects of other files have given its services, and what to say of that.

    *running* has the specs of the stack's services in the swarm, with names for ids.
    """
    services, said = copy.deepcopy(dict(stack.services)), []
    for name, spec in services.items():
        current = running.get(name)
        if current is None or _stands_for_outside(spec) or _stands_for_outside(current):
            continue
        ways_in = [*_keep_services(spec, current, stack), *_keep_routes(spec, current, stack)]
        parts = [*ways_in, *_keep_autoscaler(spec, current, stack)]
        if kept := ", ".join(what for what, is_kept in parts if is_kept):
            said.append(f"{name} keeps what these files do not have: {kept}; --prune removes that")
        if any(is_kept for _, is_kept in ways_in):
            said.append(
                f"{name}: kept ports and routes lead to the same container ports as before; if "
                "those have changed, apply all its files together"
            )
        if lost := ", ".join(what for what, is_kept in parts if not is_kept):
            said.append(f"{name} loses {lost}; if that is not meant, apply all its files together")
    return replace(stack, services=services), said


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


def _keep_services(spec: Document, current: Document, stack: Stack) -> Iterator[Part]:
    """All or none: nothing tells which port is of which Service."""
    had = _selected_by(current, stack.name)
    has = _selected_by(spec, stack.name)  # also by the note of an export
    if absent := had - has - {name for kind, name in stack.objects if kind == "Service"}:
        if is_kept := absent == had and not has:
            _keep_names_and_ports(spec, current)
        yield f"the names and ports of Service {', '.join(sorted(absent))}", is_kept


def _keep_names_and_ports(spec: Document, current: Document) -> None:
    aliases = {one["Target"]: one.get("Aliases") or () for one in _networks(current)}
    for network in _networks(spec):
        if before := aliases.get(network["Target"]):
            network["Aliases"] = list(before)
    endpoint, had = spec["EndpointSpec"], current["EndpointSpec"]
    ports = endpoint.setdefault("Ports", [])
    # Those of the host are the pod's own.
    ports += [p for p in had.get("Ports") or () if p["PublishMode"] == "ingress" and p not in ports]
    endpoint["Mode"] = had["Mode"]
    if inner := (current.get("Swarmlet") or {}).get("InnerPorts"):
        spec.setdefault("Swarmlet", {}).setdefault("InnerPorts", inner)


def _has_any(stack: Stack, kind: str) -> bool:
    """An Ingress or autoscaler in the files may be the one that gave a service what it has."""
    return any(one == kind for one, _ in stack.objects)


def _routes(labels: Mapping[str, str], key: str) -> list[str]:
    return [route for text in labels.get(key, "").split(",") if (route := text.strip())]


def _keep_routes(spec: Document, current: Document, stack: Stack) -> Iterator[Part]:
    """Those of Ingresses: the workload's own come and go with its annotation."""
    labels, had = spec["Labels"], current["Labels"]
    has_ingress = _has_any(stack, "Ingress")
    # Earlier releases did not note which routes are a workload's own: all may be.
    if ROUTES in labels and (has_ingress or OWN_ROUTES not in had):
        return
    if given := [one for one in _routes(had, ROUTES) if one not in _routes(had, OWN_ROUTES)]:
        # An Ingress leads to a workload only by way of a Service.
        if is_kept := not has_ingress and bool(_selected_by(current, stack.name)):
            labels[ROUTES] = ", ".join(filter(None, (labels.get(ROUTES), *given)))
        yield "its routes", is_kept


def _keep_autoscaler(spec: Document, current: Document, stack: Stack) -> Iterator[Part]:
    scale = (current.get("Swarmlet") or {}).get("Autoscale")
    if scale and "Replicated" in spec["Mode"] and "Autoscale" not in spec.get("Swarmlet", {}):
        if is_kept := not _has_any(stack, "HorizontalPodAutoscaler"):
            spec.setdefault("Swarmlet", {})["Autoscale"] = scale
        yield "its autoscaler", is_kept
