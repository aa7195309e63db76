"""What the settings of a pod name, and its task will not find. Pure.

Such a program starts, and then fails with a name that is right in Kubernetes.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Container, Iterator, Mapping
from typing import Any

from swarmlet.stack.companions import all_containers, references
from swarmlet.stack.payloads import Key, Known
from swarmlet.stack.tree import Spot

Document = dict[str, Any]
#: Each pair of words in a host's name that may be a Service and its namespace.
_HOST = re.compile(r"(?<![\w-])([a-z0-9-]+)\.(?=([a-z0-9-]+)(\.svc\b|(?![\w.-])))")
_LINK = re.compile(r"\$[({]?([A-Z0-9_]+_SERVICE_(?:HOST|PORT))\b")
_ASKS_API = re.compile(r"kubernetes_sd_configs|peer_discovery_k8s|\bkubernetes\.default\b")


def tell_other_namespaces(spot: Spot, text: str, namespace: str, services: Container[Key]) -> None:
    """*services* are those of the files, which are known without `.svc`, too."""
    hosts = {
        f"{name}.{at}"
        for name, at, svc in _HOST.findall(text)
        if at != namespace and name != "kubernetes" and (svc or (at, name) in services)
    }
    if hosts:
        spot.remark(
            f"cannot reach {', '.join(sorted(hosts))} from namespace {namespace}: each has a "
            "network of its own; put both into one namespace, or use a published port"
        )


def tell_unreachable(
    spot: Spot, namespace: str, spec: Document, known: Known, services: Container[Key]
) -> None:
    """Remark on the workload at *spot*, whose service is *spec*."""
    text = "\n".join(_settings(spec, known.used["Config"]))
    tell_other_namespaces(spot, text, namespace, services)
    if asked := _ASKS_API.search(text):
        spot.remark(f"has {asked[0]} in its settings, but there is no API of Kubernetes to ask")
    if links := sorted({name for name in _LINK.findall(text) if f"{name}=" not in text}):
        spot.remark(f"does not get {', '.join(links)}; write the Service's name and port")


def _settings(spec: Document, configs: Mapping[str, Document]) -> Iterator[str]:
    for container in all_containers(spec):
        for field in ("Env", "Command", "Args"):
            yield from container.get(field, ())
    for name in dict.fromkeys(one.get("ConfigName", "") for _, one in references(spec)):
        if name in configs:
            lines = base64.b64decode(configs[name]["Data"]).decode(errors="replace").splitlines()
            yield from (line for line in lines if not line.lstrip().startswith("#"))
