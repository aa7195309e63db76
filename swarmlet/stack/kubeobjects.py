"""The objects in manifests of Kubernetes, with what all kinds have in common. Pure."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator
from typing import Any

from swarmlet.stack.leftout import SERVER, SERVER_MARKS
from swarmlet.stack.naming import NAME_ONLY
from swarmlet.stack.remainder import (
    ANNOTATION,
    Remainder,
    read_remainder,
)
from swarmlet.stack.tree import Findings, Items, Map, Place, Spot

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
