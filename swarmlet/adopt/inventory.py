"""Reads what a Docker on this host has, and what swarmlet has already."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from typing import Any

from swarmlet.client.sync import Client, ClientError, Refused, Unreachable
from swarmlet.files.trees import size_of
from swarmlet.util.records import dataclass

Document = dict[str, Any]

#: Docker answers a stop only after the container's grace period.
ANSWER_SECONDS = 900.0


class AdoptError(ClientError):
    """Why a project is not adopted, and what to do."""


class DockerClient(Client):
    """Asks for no version of the API, so that a Docker of any age answers with its newest."""

    prefix = ""

    def __init__(self, host: str) -> None:
        super().__init__(host, seconds=ANSWER_SECONDS)


@dataclass(frozen=True, kw_only=True)
class Engine:
    """What both daemons can tell. Objects are by name; those of a swarm only on its managers."""

    info: Document
    containers: Mapping[str, Document] = frozendict()
    networks: Mapping[str, Document] = frozendict()
    volumes: Mapping[str, Document] = frozendict()
    images: Sequence[Document] = ()
    swarm: Document = field(default_factory=dict)
    nodes: Sequence[Document] = ()
    services: Mapping[str, Document] = frozendict()
    secrets: Mapping[str, Document] = frozendict()
    configs: Mapping[str, Document] = frozendict()

    @property
    def is_manager(self) -> bool:
        return bool(self.swarm)

    @property
    def node(self) -> Document:
        """This host's, on a manager."""
        return next(one for one in self.nodes if one["ID"] == self.info["Swarm"]["NodeID"])

    def image_named(self, name: str) -> str:
        """The ID of the image with that repository and tag; "" if there is none."""
        return next((one["Id"] for one in self.images if name in (one["RepoTags"] or ())), "")


@dataclass(frozen=True, kw_only=True)
class Docker(Engine):
    #: Those that should be running, on any node.
    tasks: Sequence[Document] = ()
    #: What each container has changed in the files of its image, by the container's name.
    changes: Mapping[str, Sequence[Document]] = frozendict()
    volume_bytes: Mapping[str, int] = frozendict()


@dataclass(frozen=True, kw_only=True)
class Swarmlet(Engine):
    free_bytes: int = 0


def read_docker(client: DockerClient) -> Docker:
    """Raises ClientError."""
    try:
        info = client.get("/info")
    except Unreachable:
        reason = "start it, run this as root, or name its socket with --docker"
        raise AdoptError(f"no Docker answers at {client.host}: {reason}") from None
    if "swarmlet" in client.get("/version").get("Platform", {}).get("Name", "").lower():
        raise AdoptError(f"{client.host} is swarmlet's own socket: name Docker's with --docker")
    found = _read_engine(client, info)
    containers, changes = {}, {}
    for name, row in found["containers"].items():
        with suppress(Refused):  # it was removed meanwhile
            changes[name] = client.get(f"/containers/{row['Id']}/changes") or ()
            containers[name] = client.get(f"/containers/{row['Id']}/json")
    if "swarm" in found:
        found["tasks"] = client.get("/tasks", filters={"desired-state": {"running": True}})
    mounted = {mount.get("Name") for one in containers.values() for mount in one["Mounts"]}
    for service in found.get("services", {}).values():
        container = service["Spec"]["TaskTemplate"].get("ContainerSpec") or {}
        mounted.update(mount.get("Source") for mount in container.get("Mounts") or ())
    sizes = {
        name: size_of(volume["Mountpoint"])
        for name, volume in found["volumes"].items()
        if name in mounted and holds_files(volume)
    }
    found["containers"] = containers
    return Docker(**found, changes=changes, volume_bytes=sizes)


def read_swarmlet(client: Client) -> Swarmlet:
    """Raises ClientError."""
    info = client.get("/info")
    disk = os.statvfs(info["DockerRootDir"])
    return Swarmlet(**_read_engine(client, info), free_bytes=disk.f_bavail * disk.f_frsize)


def _read_engine(client: Client, info: Document) -> dict[str, Any]:
    containers = client.get("/containers/json", all=True)
    found = {
        "info": info,
        # A container that others link to has further names, with a slash in them.
        "containers": {min(one["Names"], key=_depth)[1:]: one for one in containers},
        "networks": {one["Name"]: one for one in client.get("/networks")},
        "volumes": {one["Name"]: one for one in client.get("/volumes")["Volumes"] or ()},
        "images": client.get("/images/json", all=True),
    }
    if info["Swarm"].get("ControlAvailable"):
        found |= {"swarm": client.get("/swarm"), "nodes": client.get("/nodes")}
        for kind in "services", "secrets", "configs":
            found[kind] = {one["Spec"]["Name"]: one for one in client.get(f"/{kind}")}
    return found


def _depth(name: str) -> int:
    return name.count("/")


def holds_files(volume: Document) -> bool:
    """Whether its files are in Docker's directory, and not on a file system that it mounts."""
    return volume["Driver"] == "local" and "device" not in (volume["Options"] or {})
