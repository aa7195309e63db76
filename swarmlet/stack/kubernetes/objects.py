"""Reads the objects of manifests, and what several kinds have in common. Pure."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from swarmlet.stack.document import Findings, Items, Map, Place, Spot
from swarmlet.stack.exportnote import (
    ANNOTATION,
    Remainder,
    read_remainder,
)
from swarmlet.stack.labels import NAME_ONLY

#: Kinds that tell a cluster of Kubernetes about itself, or that are not supported.
IGNORED_KINDS = {
    "PodDisruptionBudget": "is not supported; an update replaces a few tasks at a time",
    "StorageClass": "is not needed; a claim is a directory of the node, or its PersistentVolume",
    "IngressClass": "is not needed: the swarm's ingress takes them all",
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
#: Labels and annotations that Kubernetes' API server adds.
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
        for key in ("apiVersion", "kind", "status"):
            self.spot.at(key)
        for key in ("name", "namespace", "labels", "annotations"):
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
        return why_held(self.spot.at("spec")) if self.kind == "Job" else ""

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


def why_held(job: Spot) -> str:
    """Why the JobSpec at *job* lets no pod start; "" if it does."""
    if job.at("suspend").flag():
        return "is suspended, and is not started"
    return "" if job.at("parallelism").number(1) else "has parallelism: 0, and is not started"


def selects(selector: Spot, labels: Mapping[str, str]) -> bool:
    """Whether *labels* meet the LabelSelector at *selector*."""
    wanted = selector.at("matchLabels").pairs()
    results = [_meets(rule, labels) for rule in selector.at("matchExpressions").each()]
    return all(results) and wanted.items() <= labels.items()


def _meets(rule: Spot, labels: Mapping[str, str]) -> bool:
    value, values = labels.get(rule.at("key").text()), rule.at("values").texts()
    results = {
        "In": value in values,
        "NotIn": value not in values,
        "Exists": value is not None,
        "DoesNotExist": value is None,
    }
    operator = rule.at("operator")
    if operator.text() not in results:
        operator.refuse(f"must be one of {', '.join(results)}")
    return results.get(operator.text(), False)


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
    return found
