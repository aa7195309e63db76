"""Binds each PersistentVolumeClaim to the PersistentVolume that it stands for. Pure.

The swarm has no object for either, so the files alone decide. They also say which claims are
replicated volumes. The mounts of a service tell where its data is, but not of which claim: they
only serve to notice that an apply would move it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from swarmlet.model.localvolumes import is_of_one_node
from swarmlet.model.replicatedvolumes import SIZE_MIN, whole_mib, write_size
from swarmlet.stack.document import Spot
from swarmlet.stack.kubernetes.configmaps import Key, Known
from swarmlet.stack.kubernetes.objects import selects
from swarmlet.stack.kubernetes.quantities import read_bytes
from swarmlet.stack.labels import scoped
from swarmlet.stack.sidecars import all_containers

Document = dict[str, Any]
#: How the place of a claim without a PersistentVolume begins.
OF_NODE = "the volume "
#: The storage classes that every swarm has, with their copies.
REPLICATED_CLASSES = {"replicated": "2", **{f"replicated-{n}": str(n) for n in (1, 2, 3)}}


class _Storage(NamedTuple):
    """What a claim asks for, or what a PersistentVolume offers."""

    spec: Spot
    storage_class: str
    size: int  # 0 if the file names none
    modes: frozenset[str]

    @classmethod
    def read(cls, spot: Spot, *size: str) -> _Storage:
        spec = spot.at("spec")
        modes = frozenset(spec.at("accessModes").texts())
        return cls(spec, spec.at("storageClassName").text(), read_bytes(spec.at(*size)), modes)

    def satisfies(self, claim: _Storage) -> bool:
        has_modes = not self.modes or claim.modes <= self.modes
        return has_modes and (not self.size or claim.size <= self.size)


def bind(claims: Mapping[Key, Spot], volumes: Mapping[str, Spot]) -> dict[Key, Spot]:
    """Return the spec of the PersistentVolume of each claim that has one.

    A claim gets the volume that it names or that names it. Otherwise, as in Kubernetes, it gets the
    smallest of those that satisfy it, and prefers those with few access modes.
    """
    offers = {name: _Storage.read(one, "capacity", "storage") for name, one in volumes.items()}
    named = _bind_by_name(claims, volumes)
    bound = {key: offers.pop(name).spec for key, name in named.items()}
    free = sorted(
        (name for name, offer in offers.items() if not offer.spec.at("claimRef", "name")),
        key=lambda name: (len(offers[name].modes), offers[name].size),
    )
    for key, spot in claims.items():
        claim = _Storage.read(spot, "resources", "requests", "storage")
        wanted, selector = claim.spec.at("volumeName"), claim.spec.at("selector")
        class_name = claim.spec.at("storageClassName")  # "" is a class, too
        if key in bound or not (wanted or selector or class_name.is_given):
            continue
        asked = wanted or selector
        for name in () if wanted else free:
            if offers[name].storage_class == claim.storage_class and _is_selected(
                key[0], selector, volumes[name]
            ):
                asked = asked or claim.spec
                if offers[name].satisfies(claim):
                    bound[key] = offers.pop(name).spec
                    free.remove(name)
                    break
        if asked and key not in bound:
            asked.remark(
                "no PersistentVolume in these files is free for it, so it is a node's volume"
            )
    for name, offer in offers.items():
        for field in ("hostPath", "local", "nfs", "nodeAffinity", "mountOptions"):
            offer.spec.at(field)
        volumes[name].remark(
            "is not used: name it as volumeName in a PersistentVolumeClaim of these files; "
            "volumeClaimTemplates always get volumes of their nodes"
        )
    return bound


def replication_of(claim: Spot, classes: Mapping[str, Spot]) -> dict[str, str]:
    """Return the options of the volume if the storage class of *claim* replicates it.

    *classes* are those of the files. Without one of that name, a few names are built in.
    """
    name = claim.at("spec", "storageClassName").text()
    options = {"copies": REPLICATED_CLASSES[name]} if name in REPLICATED_CLASSES else {}
    if name in classes and is_replicating(classes[name]):
        options = dict(classes[name].at("parameters").pairs())
    if not options:
        return {}
    size = claim.at("spec", "resources", "requests", "storage")
    if not size:
        claim.refuse("a replicated volume needs a size: write spec.resources.requests.storage")
    return {**options, "size": write_size(whole_mib(max(read_bytes(size), SIZE_MIN)))}


def is_replicating(storage_class: Spot) -> bool:
    return storage_class.at("parameters", "copies").is_given


def find_settled(
    claims: Mapping[Key, Spot], volumes: Mapping[str, Spot], bound: Mapping[Key, Spot]
) -> set[Key]:
    """The claims whose place is not guessed: they have a volume by name, or ask for none."""
    ways = "volumeName", "selector", "storageClassName"
    return _bind_by_name(claims, volumes).keys() | {
        key
        for key, claim in claims.items()
        if not (key in bound or any(claim.at("spec", how) for how in ways))
    }


def _bind_by_name(claims: Mapping[Key, Spot], volumes: Mapping[str, Spot]) -> dict[Key, str]:
    """Return the volume of each claim that has it as volumeName, or is its claimRef."""
    reserved: dict[str, list[str]] = {}  # by the name of the claim
    for name, volume in volumes.items():
        reserved.setdefault(volume.at("spec", "claimRef", "name").text(), []).append(name)
    free, bound = dict(volumes), {}
    for key, claim in claims.items():
        for name in (claim.at("spec", "volumeName").text(), *reserved.get(key[1], ())):
            if name in free and _is_open_to(key[0], free[name]):
                bound[key] = name
                del free[name]
                break
    return bound


def _is_open_to(namespace: str, volume: Spot) -> bool:
    return volume.at("spec", "claimRef", "namespace").text(namespace) == namespace


def _is_selected(namespace: str, selector: Spot, volume: Spot) -> bool:
    labels = volume.at("metadata", "labels").pairs()
    return selects(selector, labels) and _is_open_to(namespace, volume)


def mount_path(mount: Spot) -> str:
    """Kubernetes takes a path without its first slash, too."""
    return "/" + mount.at("mountPath").text().strip("/")


def volumes_of(namespace: str, pod: Spot, known: Known) -> list[Spot]:
    """The specs of the PersistentVolumes that *pod* mounts."""
    keys = dict.fromkeys((namespace, claim.text()) for claim, *_ in _claimed(pod, known))
    return [known.volumes[key] for key in keys if key in known.volumes]


def writes_to_host_path(namespace: str, pod: Spot, known: Known) -> bool:
    """Whether a claim of *pod* is a directory that another node would make empty."""
    written = (
        claim for claim, mount, *_ in _claimed(pod, known) if not mount.at("readOnly").flag()
    )
    volumes = filter(None, (known.volumes.get((namespace, claim.text())) for claim in written))
    paths = filter(None, (volume.at("hostPath") for volume in volumes))
    return any(path.at("type").text() in ("", "DirectoryOrCreate") for path in paths)


def check_places(namespace: str, pod: Spot, known: Known) -> None:
    """Remark where a claim of *pod* gets another place; refuse it if that may be an accident."""
    for claim, mount, mounted, before in _claimed(pod, known):
        key, part = (namespace, claim.text()), mount.at("subPath").text()
        persistent = _place_of_volume(known.volumes.get(key))
        root = persistent or f"{OF_NODE}{scoped(*key)}"
        place = _below(root, part)
        if place in before:
            continue
        if persistent and (others := _other_users(root, known)):
            claim.remark(f"shares {root} with {', '.join(others)}")
        is_of_node = not persistent and all(one.startswith(OF_NODE) for one in before)
        if not before or (is_of_node and known.is_exported):  # its remainder names the volume
            continue
        had = " or ".join(before)
        is_meant = _is_meant(key, mounted, part, known)
        if is_of_node or is_meant or any(_is_in(one, root) for one in before):
            claim.remark(f"changes from {had} to {place}; no data is copied")
            continue
        advice = (
            "write volumeName into the claim to say which PersistentVolume is meant"
            if persistent
            else "apply the claim and its PersistentVolume too"
        )
        claim.refuse(
            f"the service has its data at {had}, and would get {place}; {advice}, or remove the "
            "service first to continue without that data"
        )


def has_data_on_node(service: Mapping[str, Any]) -> bool:
    """Whether it writes to a volume that outlasts its tasks, and that other nodes do not have."""
    written = (one for one in _mounts(service) if not one.get("ReadOnly"))
    named = (one for one in written if _place_of_mount(one).startswith(OF_NODE))
    return any(is_of_one_node(_driver_options(one)) for one in named)


def _is_meant(key: Key, mounted: Document | None, part: str, known: Known) -> bool:
    """Whether the files say that the claim *key*, with the subPath *part*, replaces *mounted*."""
    if key not in known.settled:
        return False
    if key in known.volumes or not mounted or mounted.get("ReadOnly"):
        return True
    # A claim that asks for no volume may have had one whose claimRef named it, now left out.
    had = _place_of_mount(mounted)
    roots = filter(None, map(_place_of_volume, known.volumes.values()))
    return had.startswith(OF_NODE) or any(had == _below(root, part) for root in roots)


def _claimed(pod: Spot, known: Known) -> Iterator[tuple[Spot, Spot, Document | None, list[str]]]:
    """Each mounted claimName, its volumeMount, what is mounted there, and where the data may be.

    That is the place at the same path, or for a new path those that the service would lose.
    """
    volumes = {volume.at("name").text(): volume for volume in pod.at("volumes").each()}
    pairs = []
    for container in (*pod.at("containers").each(), *pod.at("initContainers").each()):
        there = {one["Target"]: one for one in known.as_it_runs(container).get("Mounts") or ()}
        mounts = container.at("volumeMounts").each()
        pairs += [(mount, there.get(mount_path(mount))) for mount in mounts]
    kept = [mounted for _, mounted in pairs]
    lost = [one for one in _mounts(known.running) if one not in kept] if known.running else []
    for mount, mounted in pairs:
        if (volume := volumes.get(mount.at("name").text())) is None:
            continue
        claim = volume.at("persistentVolumeClaim", "claimName")
        if claim and "{{" not in claim.text():  # not one that each task has for itself
            places = {_place_of_mount(one) for one in ([mounted] if mounted else lost)}
            yield claim, mount, mounted, sorted(places - {""})


def _other_users(root: str, known: Known) -> list[str]:
    """The other services that have the directory or share *root*, or a part of it."""
    return sorted(
        name
        for name, spec in known.earlier.services.items()
        if spec is not known.running
        and any(_is_in(_place_of_mount(one), root) for one in _mounts(spec))
    )


def _mounts(service: Mapping[str, Any]) -> list[Document]:
    return [one for container in all_containers(service) for one in container.get("Mounts") or ()]


def _below(root: str, part: str) -> str:
    return f"{root}/{part}" if part else root


def _is_in(place: str, root: str) -> bool:
    return place == root or place.startswith(f"{root}/")


def _place_of_mount(mount: Document) -> str:
    """`/srv`, `nas:/export` or `the volume NAME`, with its subPath; "" if it goes with its task."""
    source: str = mount.get("Source") or ""
    if mount.get("Type") == "bind":
        return source
    if not source or source.startswith("{{.Task.ID}}"):
        return ""
    volume = mount.get("VolumeOptions") or {}
    options = _driver_options(mount)
    root = f"{OF_NODE}{source}"
    if options.get("type") == "nfs" and options.get("o", "").startswith("addr="):
        root = options["o"].removeprefix("addr=").partition(",")[0] + options.get("device", "")
    return _below(root, volume.get("Subpath") or "")


def _driver_options(mount: Document) -> Mapping[str, str]:
    return ((mount.get("VolumeOptions") or {}).get("DriverConfig") or {}).get("Options") or {}


def _place_of_volume(volume: Spot | None) -> str:
    """`/srv` or `nas:/export`; "" for a directory that the node chooses."""
    if volume is None:
        return ""
    if share := volume.at("nfs"):
        return f"{share.at('server').text()}:{share.at('path').text()}"
    folder = volume.at("hostPath") or volume.at("local")
    return (folder.at("path").text().rstrip("/") or "/") if folder else ""
