"""Translates a pod's affinities and spread constraints to a Placement. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from swarmlet.stack.document import Spot
from swarmlet.stack.kubernetes.nodeaffinity import node_label, read_constraints
from swarmlet.stack.kubernetes.objects import selects

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
ABOUT_OTHERS = "is about other pods; here only tasks of one service are kept apart"


def read_placement(
    namespace: str, pod: Spot, labels: Mapping[str, str], volumes: Iterable[Spot]
) -> dict[str, Any]:
    """*labels* are those of the pod, and *volumes* the specs of its PersistentVolumes."""
    required = pod.at("affinity", "nodeAffinity", REQUIRED)
    constraints = read_constraints(pod.at("nodeSelector").pairs(), required)
    if node := pod.at("nodeName").text():
        constraints.append(f"node.hostname=={node}")
    for volume in volumes:
        constraints += read_constraints({}, volume.at("nodeAffinity", "required"))
    placement: dict[str, Any] = {"Constraints": constraints} if constraints else {}

    anti = pod.at("affinity", "podAntiAffinity")
    for term in anti.at(REQUIRED).each():
        key = term.at("topologyKey")
        if not _is_about_itself(term, namespace, labels):
            term.at("labelSelector").refuse(f"{ABOUT_OTHERS}, so use a nodeSelector")
        elif "hostname" in key.text():
            placement["MaxReplicas"] = 1
        else:
            key.refuse(
                "is not supported: tasks can be required to differ only in their host; write "
                "topologySpreadConstraints to spread them"
            )

    keys = []
    preferred = [one.at("podAffinityTerm") for one in anti.at(PREFERRED).each()]
    for term in (*preferred, *pod.at("topologySpreadConstraints").each()):
        key = term.at("topologyKey")
        if not _is_about_itself(term, namespace, labels):
            term.at("labelSelector").remark(ABOUT_OTHERS)
        elif key and "hostname" not in key.text():  # tasks are spread over hosts anyway
            keys.append(key.text())
    if keys:
        descriptors = dict.fromkeys(map(node_label, keys))
        placement["Preferences"] = [{"Spread": {"SpreadDescriptor": one}} for one in descriptors]
    return placement


def _is_about_itself(term: Spot, namespace: str, labels: Mapping[str, str]) -> bool:
    """Whether *term* selects the pod that has it."""
    namespaces, differing = term.at("namespaces").texts(), term.at("mismatchLabelKeys").texts()
    return (
        selects(term.at("labelSelector"), labels)
        and (not namespaces or namespace in namespaces or term.at("namespaceSelector").is_given)
        and labels.keys().isdisjoint(differing)
    )
