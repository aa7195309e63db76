"""Builds the sidecars and init containers of a service as the API takes them:
Spec.Swarmlet. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from swarmlet.model.validation import SIDECAR_NAME
from swarmlet.stack.document import CHAIN_MAX, Spot, names_text
from swarmlet.stack.labels import dns_label, free_name

SERVICE, CONTAINER = "service:", "container:"
#: Keys by which a service of a Compose file shares what another one has.
SHARED = {"ipc": "ipc", "pid": "pid"}
#: What is said once for all containers of a task.
OF_THE_TASK = (
    "logging",
    "memswap_limit",
    "platform",
    "scale",
    "deploy.endpoint_mode",
    "deploy.labels",
    "deploy.mode",
    "deploy.placement",
    "deploy.replicas",
    "deploy.rollback_config",
    "deploy.update_config",
)
#: Runtimes that give a container a kernel of its own.
MACHINES = ("vm", "vm-emulated")
Document = dict[str, Any]


def all_containers(spec: Mapping[str, Any]) -> list[Document]:
    """The ContainerSpec of each container of a service's tasks; the first is their own."""
    others = (spec.get("Swarmlet") or {}).get("Containers") or ()
    return [spec["TaskTemplate"]["ContainerSpec"], *(one["ContainerSpec"] for one in others)]


def references(spec: Document) -> Iterator[tuple[str, Document]]:
    """The secrets and configs that the containers of a service have as files, with their kind."""
    for container in all_containers(spec):
        for kind in ("Secret", "Config"):
            for reference in container.get(f"{kind}s") or ():
                yield kind, reference


def given_id(kind: str, reference: Mapping[str, Any]) -> str:
    """A revision has the ids of its secrets and configs. A file has only their names."""
    id_: str = reference.get(f"{kind}ID", "")
    return "" if id_ == reference[f"{kind}Name"] else id_


def mounts(spec: Mapping[str, Any], kind: str) -> Iterator[Document]:
    """The mounts of that *kind* ("bind", "volume") that the containers of a service have."""
    for container in all_containers(spec):
        yield from (one for one in container.get("Mounts") or () if one["Type"] == kind)


def container_names(services: Sequence[str]) -> dict[str, str]:
    """What the *services* of one task are called as its containers, whose names are narrower."""
    names = {name: name for name in services if SIDECAR_NAME.match(name)}
    for name in sorted(set(services) - names.keys()):
        names[name] = free_name(dns_label(name), names.values())
    return names


def as_sidecar(name: str, task: Document, own: Document) -> Document:
    """What would be a service itself, with *task* and its Spec.Swarmlet, as one of these."""
    resources = task.get("Resources") or {}
    return {
        "Name": name,
        "ContainerSpec": task["ContainerSpec"],
        **{key: value for key, value in resources.items() if key in ("Limits", "Reservations")},
        **own,
    }


def find_partners(services: Spot) -> dict[str, str]:
    """For each service of a Compose file that shares the network of another, the name of that one.

    `network_mode: service:vpn`, also of one that shares that of a third.
    """
    named = {one.at("container_name").text(): short for short, one in services.entries()}
    found = {short: _partner_of(one, services, named) for short, one in services.entries()}
    return {short: partner for short, partner in found.items() if partner}


def _partner_of(spot: Spot, services: Spot, named: Mapping[str, str]) -> str:
    """*named* has the services by their `container_name`."""
    seen: list[str] = []
    while True:
        mode = spot.at("network_mode")
        kind, _, name = mode.text().partition(":")
        if f"{kind}:" == CONTAINER:
            name = named.get(name, name)
        elif f"{kind}:" != SERVICE:
            return seen[-1] if seen else ""
        if not services.at(name) or name in seen:
            there = names_text(services.value)
            mode.refuse(f"there is no other service {name!r} in the file; there are {there}")
            return ""
        if len(seen) == CHAIN_MAX:
            mode.refuse(f"is one of more than {CHAIN_MAX} in a row; name the last service in each")
            return ""
        seen.append(name)
        spot = services.at(name)


def tell_left_out(spot: Spot, partner: Spot, spec: Document) -> None:
    """Name what the service at *spot* cannot have as it says in the tasks of *partner*.

    *spec* is the service of those tasks, with all its containers.
    """
    name = partner.path[-1]
    for keys in (path.split(".") for path in OF_THE_TASK):
        if (own := spot.at(*keys)) and own.value != partner.at(*keys).value:
            own.remark(f"is left out: that of {name} holds for all of its task")
    comes_first = spot.at("x-swarmlet", "init").flag()  # before there is anything to share
    for key, kind in SHARED.items():
        is_asked = spot.at(key).text().startswith(SERVICE)
        if kind in spec["Swarmlet"]["Shares"] and not is_asked and not comes_first:
            spot.at(key).remark(
                f"is {SERVICE}{name} here, too: what one sidecar shares with {name}, all do"
            )
    has_resolver = partner.at("network_mode").text() not in ("host", "none")
    if has_resolver and spot.at("dns").texts() not in ([], partner.at("dns").texts()):
        spot.at("dns").remark(f"is left out: that of {name} holds for all of its task")
    if partner.at("runtime").text() in MACHINES and not spot.at("runtime"):
        spot.at("runtime").remark(
            f"is not that of {name}: this sidecar runs outside its virtual machine, on the node's "
            "kernel and with the node's users"
        )


def join(spec: Document, name: str, sidecar: Document, spot: Spot) -> None:
    """Let the tasks of *spec* have the service *sidecar*, which the file has at *spot*, too."""
    for key in ("ports", "networks"):
        if spot.at(key):
            mode = spot.at("network_mode").text()
            spot.at(key).refuse(f"belongs to {mode}, whose network this is; write it there")
    own = spec.setdefault("Swarmlet", {})
    written = as_sidecar(name, sidecar["TaskTemplate"], sidecar.get("Swarmlet") or {})
    policy = sidecar["TaskTemplate"].get("RestartPolicy", {})
    restart = policy.get("Condition", "on-failure" if written.get("Init") else "any")
    if policy.keys() - {"Condition"}:
        (spot.at("deploy", "restart_policy") or spot.at("restart")).remark(
            "only the condition holds: a sidecar has no delay or limit of restarts of its own"
        )
    own.setdefault("Containers", []).append({**written, "Restart": restart})
    shared = {value for key, value in SHARED.items() if spot.at(key).text().startswith(SERVICE)}
    own["Shares"] = sorted(shared | set(own.get("Shares") or ()))
