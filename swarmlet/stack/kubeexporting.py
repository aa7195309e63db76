"""What runs, as manifests of Kubernetes. Pure.

Takes what exporting.py takes. The manifests are read again, and what they do not say of a service
goes into an annotation (remainder.py).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from swarmlet.api.convert.network import ASKED
from swarmlet.fields.errors import SpecError
from swarmlet.model import NAMESPACE
from swarmlet.model.networkoptions import LAN_MODES
from swarmlet.stack.exporting import given, own_options
from swarmlet.stack.kubefiles import Files
from swarmlet.stack.kubenames import join_shared, manifest, pod_of
from swarmlet.stack.kubeworkloads import CLAIM, Writer
from swarmlet.stack.manifests import read_manifests
from swarmlet.stack.naming import DEFAULT, dns_label, scoped, share_name
from swarmlet.stack.payloads import Earlier
from swarmlet.stack.remainder import ANNOTATION, find_fields, write_remainder
from swarmlet.stack.tree import Findings
from swarmlet.stack.yamltext import read_documents

Document = dict[str, Any]


def write_manifests(
    stack: str,
    services: Iterable[Document],
    present: Mapping[str, Mapping[str, Document]],
    earlier: Earlier,
) -> list[Document]:
    """*services* are specs; *present* has networks, secrets and configs by kind and name."""
    files = Files(stack, present, earlier)
    services = list(services)
    writer = Writer(stack, files, services)
    workloads: list[Document] = []
    noted: list[tuple[Document, Document, Document]] = []
    for spec in services:
        documents = list(writer.workload(spec))
        remainder: Document = {
            "stack": stack,
            "service": scoped(stack, writer.names[spec["Name"]]),
            "files": files.take_placed(),
            "networks": _networks(stack, spec, present.get("network", {})),
        }
        noted += [(document, spec, remainder) for document in documents[:1]]
        workloads += documents
    workloads = join_shared(workloads)
    maps = [manifest(stack, "v1", "ConfigMap", name, **data) for name, data in files.maps.items()]
    volumes = [
        manifest(stack, "v1", "PersistentVolumeClaim", name, spec=CLAIM)
        for name in sorted(writer.claims)
        if "{{" not in name
    ]
    for document, _, remainder in noted:
        _annotate(document, remainder)
    text = json.dumps({"kind": "List", "items": [*maps, *volumes, *workloads]})
    stacks = read_manifests(read_documents(text.encode(), stack), Findings(), stack, earlier)
    again = {name: spec for one in stacks for name, spec in one.services.items()}
    for document, spec, remainder in noted:
        with suppress(KeyError, SpecError):  # the caller reads it once more, and says what is lost
            fields = find_fields(again[remainder["service"]], spec, files.first_names)
            _annotate(document, {**remainder, "fields": fields})
    # As JSON, in which nothing is there twice: YAML would write references.
    made: list[Document] = json.loads(json.dumps([*maps, *volumes, *workloads]))
    space = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": dns_label(stack)}}
    return made if stack == DEFAULT else [space, *made]


def _annotate(document: Document, remainder: Document) -> None:
    stack = remainder["stack"]
    says_more = given(remainder).keys() - {"stack", "service"}
    if says_more or stack != dns_label(stack) or _names_a_share(document):
        text = write_remainder(given(remainder))
        document["metadata"].setdefault("annotations", {})[ANNOTATION] = text


def _names_a_share(document: Document) -> bool:
    """Whether a workload has one with a name of its own, which counts only beside a remainder."""
    volumes = pod_of(document).get("spec", {}).get("volumes", ())
    shares = (one for one in volumes if "nfs" in one)
    return any(one["name"] != share_name(**one["nfs"]) for one in shares)


def _networks(stack: str, spec: Document, rows: Mapping[str, Document]) -> list[Document]:
    """The stack's networks that *spec* is on, but for the one that manifests have anyway."""
    found = []
    for target in (one["Target"] for one in spec["TaskTemplate"].get("Networks") or ()):
        row = rows.get(target, {})
        flags = {key: row.get(key) for key in ("Internal", "Attachable", "EnableIPv6")}
        said = given({**flags, "Options": own_options(row), "IPAM": row.get(ASKED)})
        said |= {} if row.get("EnableIPv4", True) else {"EnableIPv4": False}
        if row.get("Driver") in LAN_MODES:
            said |= {"Driver": row["Driver"], "Scope": "swarm"}
        labels = row.get("Labels") or {}
        is_usual = target == scoped(stack, DEFAULT) and not said and len(labels) == 1
        if labels.get(NAMESPACE) == stack and not is_usual:
            found.append({"Name": target, "Driver": "overlay", "Labels": labels, **said})
    return found
