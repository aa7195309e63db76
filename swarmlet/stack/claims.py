"""Which PersistentVolume a claim of Kubernetes stands for. Pure.

The swarm has no object for either: only the mounts of a service that runs tell where the data of
its claims is. Kubernetes binds a claim for good, so those count where the files leave it open.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.stack.naming import scoped
from swarmlet.stack.payloads import Key, Known
from swarmlet.stack.tree import Findings, Spot

Document = dict[str, Any]


def bind(claims: Mapping[Key, Spot], volumes: Mapping[str, Spot]) -> dict[Key, Spot]:
    """The spec of the PersistentVolume of each claim that has one: by name, or one that fits."""
    for volume in volumes.values():
        for field in ("capacity", "accessModes", "volumeMode", "persistentVolumeReclaimPolicy"):
            volume.at("spec", field)
        volume.at("spec", "storageClassName"), volume.at("spec", "claimRef")
    free, bound = dict(volumes), {}
    for fits in (_is_named, _is_selected):
        for key, claim in claims.items():
            name = next((name for name, one in free.items() if fits(claim, one)), None)
            if key not in bound and name is not None:
                bound[key] = free.pop(name).at("spec")
    for key, claim in claims.items():
        asked = claim.at("spec", "volumeName") or claim.at("spec", "selector")
        if asked and key not in bound:
            asked.remark(
                "no PersistentVolume in these files is free for it, so what does not have one "
                "already gets a folder of its node"
            )
    return bound


def bind_in_order(claims: Mapping[Key, Spot], volumes: Mapping[str, Spot]) -> dict[Key, Spot]:
    """As earlier releases did, whose services have their data there: the first of its class."""
    free, bound = dict(volumes), {}
    for key, claim in claims.items():
        for name, volume in free.items():
            if _is_named(claim, volume) or (_class_of(claim) and _is_like(claim, volume)):
                bound[key] = free.pop(name).at("spec")
                break
    return bound


def _is_named(claim: Spot, volume: Spot) -> bool:
    return (
        claim.at("spec", "volumeName").text() == volume.at("metadata", "name").text()
        or volume.at("spec", "claimRef", "name").text() == claim.at("metadata", "name").text()
    )


def _class_of(one: Spot) -> str:
    return one.at("spec", "storageClassName").text()


def _is_like(claim: Spot, volume: Spot) -> bool:
    """Whether they are of one class, and neither is meant for another."""
    is_taken = claim.at("spec", "volumeName") or volume.at("spec", "claimRef", "name")
    return not is_taken and _class_of(claim) == _class_of(volume)


def _is_selected(claim: Spot, volume: Spot) -> bool:
    selector, labels = claim.at("spec", "selector"), volume.at("metadata", "labels").pairs()
    return (
        bool(selector or _class_of(claim))
        and _is_like(claim, volume)
        and selector.at("matchLabels").pairs().items() <= labels.items()
        and all(_holds(rule, labels) for rule in selector.at("matchExpressions").each())
    )


def _holds(rule: Spot, labels: Mapping[str, str]) -> bool:
    value, values = labels.get(rule.at("key").text()), rule.at("values").texts()
    return {
        "In": value in values,
        "NotIn": value not in values,
        "Exists": value is not None,
        "DoesNotExist": value is None,
    }.get(rule.at("operator").text(), False)


def volumes_of(namespace: str, pod: Spot, known: Known) -> dict[Key, Spot]:
    """The PersistentVolumes for the claims of *pod*, with those that only its service tells of."""
    found, seen = dict(known.volumes), set()
    unknown: dict[Key, Spot] = {}
    mounts = list(_mounts(pod, known))
    written = {claim.text() for claim, _, one in mounts if one and not one.get("ReadOnly")}
    for claim, mount, mounted in mounts:
        key, part = (namespace, claim.text()), mount.at("subPath").text()
        had = _volume_behind(mounted, scoped(*key), part, is_read=claim.text() not in written)
        if had is None and key not in found:
            unknown[key] = claim
        if had is None or key in seen:
            continue
        seen.add(key)
        place, asked = _place(had), _place(found.get(key))
        if place != asked and (key not in found or place == _place(known.in_order.get(key))):
            found[key] = had
            claim.remark(
                f"stays at {place or 'a folder of its node'}, where the service has its data; to "
                f"have {asked or 'a folder of its node'} instead, remove the service first"
            )
    for key, claim in unknown.items():
        if key not in seen and (lost := _unmounted(pod, known)):
            claim.remark(
                f"is a folder of its node, and the service no longer has {', '.join(lost)}; if "
                "that is its PersistentVolume, apply all the files together"
            )
    return found


def _containers(pod: Spot) -> list[Spot]:
    return [*pod.at("containers").each(), *pod.at("initContainers").each()]


def _mounts(pod: Spot, known: Known) -> Iterator[tuple[Spot, Spot, Document]]:
    """Each claimName that is mounted, its volumeMount, and what the service has at that path."""
    volumes = {volume.at("name").text(): volume for volume in pod.at("volumes").each()}
    for container in _containers(pod):
        there = {one["Target"]: one for one in known.as_it_runs(container).get("Mounts") or ()}
        for mount in container.at("volumeMounts").each():
            if (volume := volumes.get(mount.at("name").text())) is None:
                continue
            claim = volume.at("persistentVolumeClaim", "claimName")
            if claim and "{{" not in claim.text():  # not one that each task has for itself
                yield claim, mount, there.get(mount.at("mountPath").text(), {})


def _unmounted(pod: Spot, known: Known) -> list[str]:
    """The folders and shares of the service at paths where *pod* has nothing."""
    places = set()
    for container in _containers(pod):
        paths = {mount.at("mountPath").text() for mount in container.at("volumeMounts").each()}
        for one in known.as_it_runs(container).get("Mounts") or ():
            if one["Target"] not in paths:
                places.add(_place(_volume_behind(one, one.get("Source", ""), "")))
    return sorted(places - {""})


def _volume_behind(mount: Document, name: str, part: str, *, is_read: bool = False) -> Spot | None:
    """What a PersistentVolume says that gives *mount*; None if the claim *name* cannot have."""
    options = ((mount.get("VolumeOptions") or {}).get("DriverConfig") or {}).get("Options") or {}
    spec: Document
    if mount.get("Type") == "bind":
        is_made = (mount.get("BindOptions") or {}).get("CreateMountpoint")
        path = mount["Source"].removesuffix(f"/{part}")
        spec = {"hostPath": {"path": path, "type": "DirectoryOrCreate" if is_made else ""}}
    elif mount.get("Source") != name:
        return None
    elif options.get("type") == "nfs" and options.get("o", "").startswith("addr="):
        server, path = options["o"].removeprefix("addr="), options.get("device", "")
        spec = {"nfs": {"server": server, "path": path.removeprefix(":"), "readOnly": is_read}}
    else:
        spec = {}
    return Spot(spec, Findings())


def _place(volume: Spot | None) -> str:
    """`/srv` or `nas:/export`; "" for a folder that the node chooses."""
    if volume is None:
        return ""
    if share := volume.at("nfs"):
        return f"{share.at('server').text()}:{share.at('path').text()}"
    folder = volume.at("hostPath") or volume.at("local")
    return (folder.at("path").text().rstrip("/") or "/") if folder else ""
