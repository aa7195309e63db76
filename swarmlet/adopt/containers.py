"""Plans the containers of a project: the same again, from what Docker's `inspect` shows. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from swarmlet.adopt.inventory import Document
from swarmlet.adopt.plan import Plan, keeps_subnets
from swarmlet.adopt.projects import SHARED_NAMESPACES, joined_container, name_of, volume_mounts
from swarmlet.api.convert.create import read_create
from swarmlet.fields.errors import SpecError
from swarmlet.util.numerals import SHORT_ID

#: The kinds of `docker diff`.
MODIFIED, ADDED, DELETED = 0, 1, 2
#: What a daemon puts into each container.
OF_DAEMON = "/.dockerenv", "/dev", "/proc", "/sys", "/sbin/docker-init", "/usr/sbin/docker-init"
PATHS_NAMED_MAX = 3


def plan_containers(plan: Plan) -> None:
    for container in plan.project.containers:
        name, owner = name_of(container), f"container {name_of(container)}"
        if name in plan.swarmlet.containers:
            plan.refuse(f"swarmlet has a {owner} already: remove or rename it")
        if container["HostConfig"]["AutoRemove"]:
            plan.refuse(f"{owner} was started with --rm, so stopping it would delete it")
        plan.check_binds(owner, container)
        if deleted := changed_paths(container, plan.docker.changes[name], DELETED):
            plan.lose(f"{owner} gets files back that it has deleted from its image: {few(deleted)}")
        body = plan.containers[name] = _body(plan, container)
        try:
            read_create(body)
        except SpecError as exc:
            plan.refuse(f"{owner}: {exc}")


def _body(plan: Plan, container: Document) -> Document:
    config = {**container["Config"], "Image": plan.add_image(container)}
    host = {**container["HostConfig"], **_mounts(plan, container)}
    for key in SHARED_NAMESPACES:
        if other := joined_container(host.get(key) or "", plan.docker):
            host[key] = f"container:{other}"
    if host["NetworkMode"].startswith("container:"):  # `inspect` shows that container's
        config |= {"Hostname": "", "Domainname": "", "ExposedPorts": None}
    if host.get("Runtime") == plan.docker.info["DefaultRuntime"] == "runc":
        del host["Runtime"]
    endpoints = {
        network: _endpoint(plan, container, network, endpoint)
        for network, endpoint in container["NetworkSettings"]["Networks"].items()
    }
    if endpoints and host["NetworkMode"] not in (*endpoints, "default"):  # an ID, or one it left
        by_id = (one for one in endpoints if _has_id(plan, one, host["NetworkMode"]))
        host["NetworkMode"] = next(by_id, min(endpoints))
    return {**config, "HostConfig": host, "NetworkingConfig": {"EndpointsConfig": endpoints}}


def _has_id(plan: Plan, network: str, id_: str) -> bool:
    return network in plan.docker.networks and plan.docker.networks[network]["Id"].startswith(id_)


def _mounts(plan: Plan, container: Document) -> Document:
    """Name every volume, also those that Docker has made or has taken from other containers."""
    host = container["HostConfig"]
    binds = [text for text in host["Binds"] or () if ":" in text]
    mounts = [one for one in host.get("Mounts") or () if one["Type"] != "volume" or "Source" in one]
    targets = [*(text.split(":")[1] for text in binds), *(one["Target"] for one in mounts)]
    named = set(map(PurePosixPath, targets))
    for mount in container["Mounts"]:
        if mount["Type"] != "tmpfs" and PurePosixPath(mount["Destination"]) not in named:
            source = mount.get("Name") or mount["Source"]
            binds.append(f"{source}:{mount['Destination']}:{'rw' if mount['RW'] else 'ro'}")
    for mount in volume_mounts(container):
        plan.add_volume(mount["Name"])
    return {"Binds": binds, "Mounts": mounts, "VolumesFrom": None}


def _endpoint(plan: Plan, container: Document, name: str, endpoint: Document) -> Document:
    plan.add_network(name)
    asked = {key: endpoint.get(key) for key in ("Links", "DriverOpts", "GwPriority")}
    short_id = container["Id"][:SHORT_ID]
    asked["Aliases"] = [one for one in endpoint.get("Aliases") or () if one != short_id]
    network, fixed = plan.docker.networks.get(name), endpoint.get("IPAMConfig") or {}
    if network and keeps_subnets(network):
        # On a LAN, routers and DHCP servers may know it by these.
        return asked | {"IPAMConfig": fixed, "MacAddress": endpoint.get("MacAddress", "")}
    address = fixed.get("IPv4Address") or fixed.get("IPv6Address")
    if address and network and network["Driver"] == "bridge":
        plan.lose(
            f"container {name_of(container)} gets another address than {address}, since Docker's "
            f"network {name} keeps its subnet"
        )
    return asked


def changed_paths(container: Document, changes: Sequence[Document], *kinds: int) -> list[str]:
    """Return the paths of these *kinds* in `docker diff`, without mount points and repetitions.

    That is an added directory but not what is in it, and a modified file but not its parents.
    """
    mounted = [one["Destination"] for one in container["Mounts"]]
    mounted += [*(container["HostConfig"].get("Tmpfs") or ()), *OF_DAEMON]
    kind_of = {PurePosixPath(one["Path"]): one["Kind"] for one in changes}
    parents = {path.parent for path in kind_of}
    # Docker would send a mount's files along with a directory above it.
    above_mounts = {parent for one in mounted for parent in PurePosixPath(one).parents}

    def wanted() -> Iterator[PurePosixPath]:
        for path, kind in kind_of.items():
            is_included = kind_of.get(path.parent) == ADDED and path.parent not in above_mounts
            is_parent = path in above_mounts or (kind == MODIFIED and path in parents)
            if kind in kinds and not (is_included or is_parent):
                yield path

    return sorted(str(path) for path in wanted() if not any(map(path.is_relative_to, mounted)))


def few(paths: Sequence[str]) -> str:
    more = len(paths) - PATHS_NAMED_MAX
    return ", ".join(paths[:PATHS_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
