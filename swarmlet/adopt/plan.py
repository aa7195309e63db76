"""What a project of Docker's becomes, what it loses, and what prevents its move. Pure.

This file has what containers and services share: images, volumes and networks.
"""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_network

from swarmlet.adopt.inventory import Docker, Document, Swarmlet, holds_files
from swarmlet.adopt.projects import BUILT_IN, Project
from swarmlet.stack.labels import tagged
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

#: What is left free on swarmlet's disk.
SPARE_BYTES = 256 << 20
#: swarmlet keeps an image's layers both packed and unpacked.
IMAGE_FACTOR = 2
#: Docker gives an overlay a /24 of this range unless its user has named a subnet.
DOCKERS_OVERLAYS = ip_network("10.0.0.0/8")
#: Options that name what Docker's own network still occupies.
OCCUPIED = "com.docker.network.driver.overlay.vxlanid_list", "com.docker.network.bridge.name"
DOCKERS_SOCKETS = "/var/run/docker.sock", "/run/docker.sock"


@dataclass(frozen=True, kw_only=True)
class Volume:
    body: Document
    #: The directory to copy; "" if the volume mounts a file system, whose files stay in place.
    source: str
    size: int


class Plan:
    """Filled by containers.py and services.py. Documents are bodies for swarmlet's API."""

    def __init__(self, project: Project, docker: Docker, swarmlet: Swarmlet) -> None:
        self.project, self.docker, self.swarmlet = project, docker, swarmlet
        #: The ID in Docker of each image, by its name in swarmlet.
        self.images: dict[str, str] = {}
        self.volumes: dict[str, Volume] = {}
        self.networks: dict[str, Document] = {}
        self.containers: dict[str, Document] = {}
        self.services: dict[str, Document] = {}
        self.configs: dict[str, Document] = {}
        #: With the file in which Docker has the content for a task; its API does not tell it.
        self.secrets: dict[str, tuple[Document, str]] = {}
        self.node_labels: dict[str, str] = {}
        self.losses: list[str] = []
        self.faults: list[str] = []
        options = docker.info.get("SecurityOptions") or ()
        if any(option.startswith(("name=userns", "name=rootless")) for option in options):
            self.refuse("Docker remaps user IDs, so the files of its volumes have other owners")

    def lose(self, text: str) -> None:
        if text not in self.losses:
            self.losses.append(text)

    def refuse(self, text: str) -> None:
        if text not in self.faults:
            self.faults.append(text)

    def add_image(self, container: Document) -> str:
        """Return the name for the very image that *container* runs, whose tag may have moved."""
        id_, asked = container["Image"], container["Config"]["Image"].partition("@")[0]
        digits = id_.removeprefix("sha256:")
        is_id = digits.startswith(asked.removeprefix("sha256:"))
        name = "adopted:latest" if is_id else tagged(asked)
        owners = (one.image_named(name) for one in (self.docker, self.swarmlet))
        if is_id or {*owners, self.images.get(name)} - {id_, "", None}:
            name = f"{name.rpartition(':')[0]}:adopted-{digits[:SHORT_ID]}"
        self.images[name] = id_
        return name

    def add_volume(self, name: str, new_name: str = "") -> None:
        volume, new_name = self.docker.volumes[name], new_name or name
        if volume["Driver"] != "local":
            self.refuse(f"volume {name} is of the plugin {volume['Driver']}, which swarmlet lacks")
        elif new_name in self.swarmlet.volumes:
            self.refuse(
                f"swarmlet has a volume {new_name} already: remove it with `swarmlet volume rm`"
            )
        self.volumes[new_name] = Volume(
            body={"Name": new_name, "Labels": volume["Labels"], "DriverOpts": volume["Options"]},
            source=volume["Mountpoint"] if holds_files(volume) else "",
            size=self.docker.volume_bytes.get(name, 0),
        )

    def add_network(self, name: str) -> None:
        if name in BUILT_IN:
            return
        if (network := self.docker.networks.get(name)) is None:
            self.refuse(f"network {name} no longer exists in Docker")
        elif (ours := self.swarmlet.networks.get(name)) is None:
            self.networks[name] = _network_body(network)
        elif ours["Driver"] != network["Driver"]:
            self.refuse(f"swarmlet has a network {name} already, with another driver: remove it")

    def check_binds(self, owner: str, container: Document) -> None:
        root = self.docker.info["DockerRootDir"]
        for source in (one["Source"] for one in container["Mounts"] if one["Type"] == "bind"):
            if source in DOCKERS_SOCKETS or f"{source}/".startswith(f"{root}/"):
                self.lose(f"{owner} mounts {source}, where it sees Docker and not swarmlet")

    def needed_bytes(self) -> int:
        new = set(self.images.values()) - {one["Id"] for one in self.swarmlet.images}
        images = sum(one["Size"] for one in self.docker.images if one["Id"] in new)
        return int(IMAGE_FACTOR * images + sum(one.size for one in self.volumes.values()))

    def objects(self) -> Iterator[tuple[str, str]]:
        """The kind and name of everything that swarmlet gets."""
        for kind in "image", "network", "volume", "secret", "config", "container", "service":
            yield from ((kind, name) for name in getattr(self, f"{kind}s"))


def keeps_subnets(network: Document) -> bool:
    """A bridge cannot, since Docker's stays on this host with its route."""
    if network["Driver"] != "overlay":
        return bool(network["Driver"] != "bridge")
    subnets = (ip_network(one["Subnet"]) for one in network["IPAM"]["Config"] or ())
    return any(one.prefixlen != 24 or not one.overlaps(DOCKERS_OVERLAYS) for one in subnets)


def _network_body(network: Document) -> Document:
    kept = "Name", "Driver", "Internal", "Attachable", "EnableIPv4", "EnableIPv6", "Labels"
    body = {key: network[key] for key in kept if key in network}
    options = network["Options"] or {}
    body["Options"] = {key: value for key, value in options.items() if key not in OCCUPIED}
    if keeps_subnets(network):
        body["IPAM"] = {"Config": network["IPAM"]["Config"]}
    return body
