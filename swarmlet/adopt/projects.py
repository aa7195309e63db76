"""Divides Docker's containers into projects, each of which moves as a whole. Pure.

Containers of the two daemons share no network and no volume. So whatever shares one in Docker has
to move together, also across Compose projects. All tasks of a Docker swarm on this host are in one
project, since draining the node is the only way to stop them that deletes nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from swarmlet.adopt.inventory import Docker, Document
from swarmlet.model import NAMESPACE
from swarmlet.util.records import dataclass

COMPOSE_PROJECT = "com.docker.compose.project"
SERVICE_NAME = "com.docker.swarm.service.name"
#: Networks that each daemon has of its own.
BUILT_IN = frozenset({"bridge", "host", "none", "ingress", "docker_gwbridge"})
#: The settings by which a container joins a namespace of another, as `container:ID`.
SHARED_NAMESPACES = "NetworkMode", "PidMode", "IpcMode"
_SWARM = "swarm", ""


@dataclass(frozen=True, kw_only=True)
class Project:
    #: Of its Compose projects and stacks, and of the containers and services that are in none.
    names: tuple[str, ...]
    #: In the order of their creation. Those of tasks are apart, and only the running ones.
    containers: Sequence[Document]
    tasks: Sequence[Document]

    @property
    def name(self) -> str:
        return "+".join(self.names)

    @property
    def is_running(self) -> bool:
        return bool(self.tasks) or any(map(is_running, self.containers))


def find_projects(docker: Docker, skipped: Collection[str] = ()) -> list[Project]:
    """*skipped* are names of projects, containers and services that are left to Docker."""
    groups: list[tuple[set[tuple[str, str]], list[Document]]] = []
    for container in docker.containers.values():
        is_ended_task = bool(service_of(container)) and not is_running(container)
        if is_ended_task or not names_of(container).isdisjoint(skipped):
            continue
        shared, members = set(_shared_by(container, docker)), [container]
        for group in [group for group in groups if not group[0].isdisjoint(shared)]:
            groups.remove(group)
            shared |= group[0]
            members += group[1]
        groups.append((shared, members))
    return sorted((_project(members) for _, members in groups), key=lambda one: one.names)


def _project(members: list[Document]) -> Project:
    members.sort(key=lambda one: one["Created"])
    return Project(
        names=tuple(sorted({_project_name(one) for one in members})),
        containers=[one for one in members if not service_of(one)],
        tasks=[one for one in members if service_of(one)],
    )


def _shared_by(container: Document, docker: Docker) -> Iterator[tuple[str, str]]:
    yield "container", name_of(container)
    yield _SWARM if service_of(container) else ("project", _project_name(container))
    for network in container["NetworkSettings"]["Networks"].keys() - BUILT_IN:
        yield "network", network
    for mount in volume_mounts(container):
        yield "volume", mount["Name"]
    host = container["HostConfig"]
    for link in host.get("Links") or ():
        yield "container", link.partition(":")[0].lstrip("/")
    for key in SHARED_NAMESPACES:
        if other := joined_container(host.get(key) or "", docker):
            yield "container", other


def joined_container(mode: str, docker: Docker) -> str:
    """The name of the container that *mode* refers to; "" if it refers to none that exists."""
    kind, _, other = mode.partition(":")
    if kind != "container":
        return ""
    by_id = (name for name, one in docker.containers.items() if one["Id"].startswith(other))
    return other if other in docker.containers else next(by_id, "")


def names_of(container: Document) -> set[str]:
    """All that a user may call it by."""
    return {name_of(container), _project_name(container), service_of(container)} - {""}


def _project_name(container: Document) -> str:
    labels = labels_of(container)
    if service := service_of(container):
        return labels.get(NAMESPACE, service)
    return labels.get(COMPOSE_PROJECT) or name_of(container)


def name_of(container: Document) -> str:
    return str(container["Name"]).removeprefix("/")


def labels_of(container: Document) -> dict[str, str]:
    return container["Config"]["Labels"] or {}


def service_of(container: Document) -> str:
    return labels_of(container).get(SERVICE_NAME, "")


def is_running(container: Document) -> bool:
    """Also while it is paused, or waits for its restart."""
    return bool(container["State"]["Running"])


def volume_mounts(container: Document) -> list[Document]:
    return [mount for mount in container["Mounts"] if mount["Type"] == "volume"]
