"""The variables of a container of Kubernetes, and what its pod is told of itself. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation
from typing import Any
from urllib.parse import quote

from swarmlet.model import ORDINAL
from swarmlet.model.secretenv import NO_FILE, placeholder
from swarmlet.stack.payloads import Known
from swarmlet.stack.tree import Spot

QUANTITY = re.compile(r"([0-9.]+(?:[eE][0-9]+)?)(m|k|[KMGTPE]i?)?\Z")
UNITS = {"m": Decimal("0.001"), "k": Decimal(1000)}
UNITS |= {letter: Decimal(1000) ** power for power, letter in enumerate("KMGTPE", 1)}
UNITS |= {f"{letter}i": Decimal(1024) ** power for power, letter in enumerate("KMGTPE", 1)}
#: fieldRef: what a task can know of itself, as templates.
FIELDS = {
    "metadata.name": "{{.Task.Name}}",
    "metadata.uid": "{{.Task.ID}}",
    "spec.nodeName": "{{.Node.Hostname}}",
    "status.podIP": "{{.Task.Address}}",
    "status.hostIP": "{{.Node.Address}}",
    "status.podIPs": "{{.Task.Address}}",
    "status.hostIPs": "{{.Node.Address}}",
}
#: Labels that each pod of a StatefulSet gets.
NAME_LABEL, INDEX_LABEL = "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"
#: The number of a pod of a StatefulSet and of an indexed Job, and the variable with the latter.
POD_INDEX = f"metadata.labels['{INDEX_LABEL}']"
JOB_INDEX = "metadata.annotations['batch.kubernetes.io/job-completion-index']"
JOB_VARIABLE = "JOB_COMPLETION_INDEX"


def quantity(text: str) -> Decimal:
    """`500m`, `128Mi`, `1.5`."""
    found = QUANTITY.match(text)
    try:
        if found is not None:
            return Decimal(found[1]) * UNITS.get(found[2] or "", Decimal(1))
    except InvalidOperation:
        pass
    raise ValueError(f"{text!r} is not a quantity; write for example 500m, 2 or 128Mi")


def stateful_fields(name: str) -> dict[str, str]:
    """What the pods of the StatefulSet *name* know of themselves. Their peers go by that name."""
    named = "metadata.name", f"metadata.labels['{NAME_LABEL}']"
    return {**dict.fromkeys(named, f"{name}-{ORDINAL}"), POD_INDEX: ORDINAL}


def read_field(path: Spot, marks: Mapping[str, str]) -> str:
    """The value at a fieldRef's *path*. A label or annotation that the pod lacks is empty."""
    is_mark = path.text().startswith(("metadata.labels['", "metadata.annotations['"))
    if path.text() not in marks and not is_mark:
        path.refuse(f"{path.text()!r} is not known to a task; there are {', '.join(marks)}")
    return marks.get(path.text(), "")


def environment(
    namespace: str, one: Spot, pod: Spot, known: Known, marks: Mapping[str, str]
) -> tuple[dict[str, str], list[dict[str, Any]]]:
    """Return the container's variables, and references to the secrets whose values they take."""
    found = {JOB_VARIABLE: marks[JOB_INDEX]} if JOB_INDEX in marks else {}
    secrets: dict[str, str] = {}  # the name in the swarm, by target

    def values(kind: str, reference: Spot, only: str | None = None) -> dict[str, str]:
        """Of the ConfigMap or Secret at *reference*: all its keys, or *only* one."""
        name = reference.at("name").text()
        if kind == "ConfigMap":
            data = known.find(kind, namespace, reference, name)
            keys = list(data)
        else:
            data = known.data[kind].get((namespace, name), {})
            files = known.files(kind, namespace, reference, name)
            keys = sorted(files)  # the same order whether it is in the files or in the swarm
        is_optional = reference.at("optional").flag()
        if only not in (None, *keys) and known.has(kind, namespace, name) and not is_optional:
            reference.at("key").refuse(f"{only!r} is not in it; there are {keys}")
        texts = {}
        for key in (key for key in keys if only in (None, key)):
            if not _is_text(data.get(key, b"")):
                # With envFrom, Kubernetes passes over the binaryData of a ConfigMap.
                if only is not None or kind == "Secret":
                    reference.refuse(f"{key!r} is not text, as variables are; mount it as a file")
            elif kind == "ConfigMap":
                texts[key] = literal(data[key].decode())
            elif not data.get(key, files[key] not in known.earlier.empty):
                texts[key] = ""  # the swarm keeps no empty secret
            else:
                target = f"{NO_FILE}{quote(name)}/{quote(key)}"
                secrets[target], texts[key] = files[key], placeholder(target)
        return texts

    for source in one.at("envFrom").each():
        prefix = source.at("prefix").text()
        for key, kind in (("configMapRef", "ConfigMap"), ("secretRef", "Secret")):
            if reference := source.at(key):
                found |= {f"{prefix}{k}": text for k, text in values(kind, reference).items()}
    for variable in one.at("env").each():
        name, source = variable.at("name").text(), variable.at("valueFrom")
        if not source:
            found[name] = expand(literal(variable.at("value").text()), found)
            continue
        for key, kind in (("configMapKeyRef", "ConfigMap"), ("secretKeyRef", "Secret")):
            if reference := source.at(key):
                for text in values(kind, reference, reference.at("key").text()).values():
                    found[name] = text
        if path := source.at("fieldRef", "fieldPath"):
            found[name] = read_field(path, marks)
        if amount := source.at("resourceFieldRef"):
            found[name] = read_amount(amount, one, pod)
            if not found[name]:
                del found[name]
    references = [
        {"File": {"Name": target, "UID": "0", "GID": "0", "Mode": 0o444}, "SecretName": full}
        for target, full in sorted(secrets.items())
        if any(placeholder(target) in value for value in found.values())
    ]
    return found, references


def read_amount(spot: Spot, one: Spot, pod: Spot) -> str:
    """A limit or request of the container, rounded up to units of the divisor; "" for no limit."""
    if name := spot.at("containerName").text():
        containers = (*pod.at("containers").each(), *pod.at("initContainers").each())
        one = next((other for other in containers if other.at("name").text() == name), one)
    kind, _, resource = spot.at("resource").text().partition(".")
    given = one.at("resources", kind, resource) or one.at("resources", "limits", resource)
    divisor = spot.at("divisor").read(quantity, Decimal(1)) or Decimal(1)
    if not given and kind == "limits":
        # Kubernetes says what the node has. Programs find that out themselves: GOMAXPROCS is one.
        spot.remark(f"the container has no {kind}.{resource}, so this is left out")
        return ""
    return str(math.ceil(given.read(quantity, Decimal(0)) / divisor))


def _is_text(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return b"\0" not in data


def literal(text: str) -> str:
    """What is a template to the swarm, and text to Kubernetes."""
    return text.replace("{{", '{{"{{"}}')


def expand(text: str, env: Mapping[str, str]) -> str:
    """$(NAME) of what is known; $$ is a dollar."""
    return re.sub(
        r"\$\$|\$\(([-._a-zA-Z0-9]+)\)",
        lambda m: "$" if m[0] == "$$" else env.get(m[1], m[0]),
        text,
    )
