"""Reads the objects of manifests, and reports the fields that a swarm ignores. Pure."""

from __future__ import annotations

import base64
import difflib
import re
from collections.abc import Iterable, Iterator
from typing import Any

from swarmlet.stack.document import Findings, Items, Map, Place, Spot, text_of, unread
from swarmlet.stack.exportnote import (
    ANNOTATION,
    Remainder,
    read_remainder,
)
from swarmlet.stack.labels import NAME_ONLY

# What manifests have and the swarm does not: named, unless it says what is so anyway.
#
#  `kubectl get -o yaml` writes each default, so a list of all would hide the few that matter.


#: Kinds that tell a cluster of Kubernetes about itself, or that are not supported.
KINDS = {
    "PodDisruptionBudget": "is not supported; an update replaces a few tasks at a time",
    "StorageClass": "is not needed; a claim is a directory of the node, or its PersistentVolume",
    "IngressClass": "is not needed: `swarmlet ingress serve` takes them all",
    "NetworkPolicy": "is not supported; services of other namespaces are in other networks",
    **dict.fromkeys(
        ("Endpoints", "EndpointSlice"),
        "is not kept; give an address outside a name with hostAliases in the pods that use it",
    ),
    **dict.fromkeys(
        ("ServiceAccount", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"),
        "has no meaning here: containers have no accounts in the swarm",
    ),
}
#: The API groups of the kinds that are read here; "" is the core group, as in `apiVersion: v1`.
OWN_GROUPS = ("", "apps", "autoscaling", "batch", "networking.k8s.io")
#: The other kinds of those groups. A kind that is not among them either is a mistake.
UNREAD_KINDS = (
    "Binding",
    "ComponentStatus",
    "ControllerRevision",
    "Event",
    "IPAddress",
    "LimitRange",
    "Node",
    "PodTemplate",
    "ResourceQuota",
    "ServiceCIDR",
)
#: What a server adds to an object, and what the one that takes it again passes over.
SERVER = (
    "status",
    "creationTimestamp",
    "resourceVersion",
    "uid",
    "generation",
    "managedFields",
    "ownerReferences",
    "selfLink",
    "finalizers",
    "clusterIP",
    "clusterIPs",
    "ipFamilies",
    "healthCheckNodePort",
    "serviceAccount",
    "automountServiceAccountToken",
)
#: Labels and annotations that it adds.
SERVER_MARKS = (
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "batch.kubernetes.io/",
    "controller-uid",
    "job-name",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
)
#: Defaults of Kubernetes, which say what is so here, too.
USUAL = {
    "allocateLoadBalancerNodePorts": "true",
    "apiVersion": "v1",
    "dnsPolicy": "ClusterFirst",
    "enableServiceLinks": "true",
    "externalTrafficPolicy": "Cluster",
    "internalTrafficPolicy": "Cluster",
    "ipFamilyPolicy": "SingleStack",
    "kind": "PersistentVolumeClaim",
    "maxSkew": "1",
    "partition": "0",
    "procMount": "Default",
    "podReplacementPolicy": "TerminatingOrFailed",
    "preemptionPolicy": "PreemptLowerPriority",
    "progressDeadlineSeconds": "600",
    "revisionHistoryLimit": "10",
    "schedulerName": "default-scheduler",
    "sessionAffinity": "None",
    "successThreshold": "1",
    "terminationMessagePath": "/dev/termination-log",
    "terminationMessagePolicy": "File",
    "volumeMode": "Filesystem",
    "whenDeleted": "Retain",
    "whenScaled": "Retain",
    "whenUnsatisfiable": "ScheduleAnyway",
}
NO_MEANING = "has no meaning here"
#: Fields whose loss a user has to understand, and true ones that look like misspelt others.
FIELDS = {
    "activeDeadlineSeconds": "is not kept: there is no limit to how long a task runs",
    "dnsPolicy": "is not kept: tasks find Services by name, but with hostNetwork they never do",
    "externalIPs": "is not kept; type: LoadBalancer opens the ports on every node",
    "ordinals": "is not kept: the numbers of the tasks begin with 0",
    "rollingUpdate": "is not kept: an update replaces all tasks, one by one",
    "sessionAffinity": "is not kept: each connection of a client may reach another task",
    "subdomain": "is not kept: only the pods of a StatefulSet have names below a Service",
    "loadBalancerSourceRanges": "is not kept: the ports are open to all who reach a node",
    "podAffinity": "is not kept: tasks are placed whatever else runs on a node",
    "publishNotReadyAddresses": "is kept only with clusterIP: None; here ready tasks alone answer",
    "runtimeClassName": "is not kept: the tasks get the usual runtime",
    "subPathExpr": "is not kept, so the whole volume is mounted; write subPath",
    **dict.fromkeys(
        (
            "appProtocol",
            "deletionTimestamp",
            "generateName",
            "restartPolicyRules",
            "sessionAffinityConfig",
            "supplementalGroupsPolicy",
        ),
        NO_MEANING,
    ),
}
MISSPELT = 0.8


def tell_left_out(spot: Spot) -> None:
    """Remark on what nobody has read of the object at *spot*, and refuse what is misspelt."""
    for one, known in unread(spot):
        key = str(one.path[-1])
        if key in SERVER or _is_usual(key, one):
            continue
        close = difflib.get_close_matches(key, map(str, known), 1, MISSPELT)
        # protocol and protocols, or hostPID and hostIPC, are two things.
        is_misspelt = close and re.sub("[A-Z]", "", key) != re.sub("[A-Z]", "", close[0])
        if is_misspelt and key not in FIELDS and key not in USUAL:
            one.refuse(f"is not known; do you mean {close[0]}?")
        else:
            one.remark(FIELDS.get(key, NO_MEANING))


def _is_usual(key: str, spot: Spot) -> bool:
    if isinstance(spot.value, Map):
        return all(_is_usual(str(name), spot.at(str(name))) for name in spot.value)
    return USUAL.get(key) == text_of(spot.value)


#: Helm's mark of what runs at some times only.
HOOK = "helm.sh/hook"


class Manifest:
    """One object. Its findings begin with its kind and name."""

    def __init__(self, spot: Spot, namespace: str) -> None:
        self.kind = spot.at("kind").text()
        spot.at("apiVersion")
        self.name = spot.at("metadata", "name").text()
        self.namespace = spot.at("metadata", "namespace").text(namespace)
        path = (f"{self.kind}/{self.name}",)
        self.spot = Spot(spot.value, spot.findings, path, spot.place)
        for key in ("apiVersion", "kind", *SERVER):
            self.spot.at(key)
        for key in ("name", "namespace", "labels", "annotations", *SERVER):
            self.spot.at("metadata", key)
        if self.kind and not self.name:
            spot.refuse("has no metadata.name")

    @property
    def annotations(self) -> dict[str, str]:
        return self.spot.at("metadata", "annotations").pairs()

    def remainder(self) -> Remainder | None:
        annotations = self.spot.at("metadata", "annotations")
        if ANNOTATION not in annotations.pairs():
            return None
        # With the others, so that none of them counts as not read.
        spots = {key: annotations.at(key) for key in annotations.pairs()}
        return read_remainder(spots[ANNOTATION], self.namespace)

    @property
    def why_idle(self) -> str:
        """Why it is not to run now; "" if it is. A chart's hook for its removal deletes data."""
        times = self.annotations.get(HOOK, "").replace(",", " ").split()
        if times and not any(time.endswith(("install", "upgrade")) for time in times):
            what = "a test" if times[0].startswith("test") else f"a {times[0]} hook"
            return f"is {what} of the chart, and does not run"
        if self.kind == "Job" and self.spot.at("spec", "suspend").flag():
            return "is suspended, and is not started"
        return ""

    @property
    def is_headless(self) -> bool:
        return self.spot.at("spec", "clusterIP").text() == "None"

    @property
    def is_name_only(self) -> bool:
        """Whether it is a Service that export wrote for Kubernetes alone, still without ports."""
        if self.kind != "Service" or NAME_ONLY not in self.annotations:
            return False
        return self.is_headless and not self.spot.at("spec", "ports")

    @property
    def labels(self) -> dict[str, str]:
        """Annotations too, for programs read both."""
        found = {**self.annotations, **self.spot.at("metadata", "labels").pairs()}
        marks = (*SERVER_MARKS, ANNOTATION)
        return {key: value for key, value in found.items() if not key.startswith(marks)}


def each_object(documents: Iterable[Any], findings: Findings) -> Iterator[Spot]:
    """The objects, also of lists."""
    for document in documents:
        spot = Spot(document, findings, (), getattr(document, "place", Place("", 0)))
        if not isinstance(document, Map) or not spot.at("kind"):
            spot.refuse("is not a manifest of Kubernetes: it has no kind")
        elif isinstance(document.get("items"), Items) and str(document["kind"]).endswith("List"):
            yield from each_object(document["items"], findings)
        else:
            yield spot


def data_of(one: Manifest) -> dict[str, bytes]:
    """The content of a ConfigMap or Secret, by the names of its files."""
    found: dict[str, bytes] = {}
    for key, is_coded in (
        ("stringData", False),  # the first that has a name holds
        ("binaryData", True),
        ("data", one.kind == "Secret"),
    ):
        for name, text in one.spot.at(key).pairs().items():
            try:
                coded = "".join(text.split())
                content = base64.b64decode(coded, validate=True) if is_coded else text.encode()
                found.setdefault(name, content)
            except ValueError:  # a plain one for letters outside of ASCII
                one.spot.at(key, name).refuse("is not base64; write the text into stringData")
    for key in ("type", "immutable"):
        one.spot.at(key)
    return found
