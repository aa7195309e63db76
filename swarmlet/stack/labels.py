"""The names and labels of a stack's objects. They are Docker's, so that its client sees them.

Pure.
"""

from __future__ import annotations

import hashlib
import itertools
import re
from collections.abc import Container, Mapping
from typing import Any

from swarmlet.model import NAMESPACE
from swarmlet.stack.document import Spot
from swarmlet.util.numerals import is_number

Document = dict[str, Any]
IMAGE = "com.docker.stack.image"
#: Of a secret or config that has taken the place of one with another content: the name in the file.
#: What runs keeps the one that it has, so each content has a name of its own.
FIRST_NAME = "swarmlet.stack.name"
#: Of a config that stands for a file which services bind: its path, from the Compose file.
BOUND_PATH = "swarmlet.stack.path"
#: Of a service of manifests: the routes that its workload names. The others are of Ingresses.
OWN_ROUTES = "swarmlet.stack.routes"
#: The label by which Kubernetes finds the pods of an exported service. Several services that have
#: one name are found by this, a slash and that name.
SELECTED = "swarmlet.service"
#: An annotation of an exported Service for a name that a workload has here without one.
NAME_ONLY = "swarmlet.name-only"
#: What a service without tasks runs, which only has names for others.
NO_IMAGE = "scratch:latest"
#: The network of services that name none.
DEFAULT = "default"
#: The start of the name of a volume that ends with its task.
PASSING = "{{.Task.ID}}-"
#: The length of a label of DNS, and so of most names in Kubernetes.
LABEL_MAX = 63


def scoped(stack: str, name: str) -> str:
    return f"{stack}_{name}"


def project_name(text: str) -> str:
    """The name that Compose gives a project in a directory that is called *text*."""
    return re.sub("[^a-z0-9_-]", "", text.lower()).lstrip("_-")


def share_name(server: str, path: str) -> str:
    """The volume of a pod's NFS share: what the pod calls it holds in that pod alone."""
    return "nfs-" + hashlib.sha256(f"{server}:{path}".encode()).hexdigest()[:12]


def dns_label(text: str, most: int = LABEL_MAX) -> str:
    """What Kubernetes takes as a name."""
    return re.sub("[^a-z0-9]+", "-", text.lower())[:most].strip("-") or "root"


def free_name(wanted: str, taken: Container[str], most: int = LABEL_MAX) -> str:
    """*wanted*, or if that is taken `wanted-2` and so on, cut to *most* characters."""
    ends = (f"-{number}" for number in itertools.count(2))
    numbered = (wanted[: most - len(end)].rstrip("-") + end for end in ends)
    return next(name for name in itertools.chain([wanted], numbered) if name not in taken)


def distinct_labels(stack: str, names: Mapping[str, int]) -> dict[str, str]:
    """Return a name in Kubernetes for each of *names*, which come with the longest it may be.

    Where two would get the same, the one that the stack's file has called so keeps it.
    """
    wanted = {one: dns_label(one.removeprefix(f"{stack}_"), most) for one, most in names.items()}
    given: dict[str, str] = {}  # by label
    taken = set(wanted.values())
    for name in sorted(names, key=lambda one: (one != scoped(stack, wanted[one]), one)):
        label = wanted[name]
        if label in given:
            label = free_name(label, taken, names[name])
        given[label] = name
        taken.add(label)
    return {name: label for label, name in given.items()}


def tagged(image: str) -> str:
    """The tag that a name without one means, as Docker's client writes it."""
    name = image.rpartition("/")[2]
    return image if ":" in name or "@" in name else f"{image}:latest"


def is_same_image(wanted: str, current: str) -> bool:
    """Whether *current* is *wanted*, perhaps with the digest that the swarm found for it."""
    return current == wanted or tagged(current.partition("@")[0]) == tagged(wanted)


def asked_image(spec: Document) -> str:
    """The image of a service, with a digest only if its file had one."""
    image: str = spec["TaskTemplate"]["ContainerSpec"]["Image"]
    asked = spec["Labels"].get(IMAGE, "")
    return asked if asked and is_same_image(tagged(asked), image) else image.partition("@")[0]


def real_name(stack: str, name: str, spot: Spot) -> str:
    """What the swarm calls a network, volume, secret or config that the file calls *name*."""
    if given := spot.at("name").text():
        return given
    external = spot.at("external").value
    if isinstance(external, str) and external not in ("true", "false"):
        return external
    return name if is_external(spot) else scoped(stack, name)


def is_external(spot: Spot) -> bool:
    external = spot.at("external")
    if isinstance(external.value, str) and external.value not in ("true", "false"):
        return True  # its name, in the form of old
    return external.flag()


def labelled(stack: str, labels: Mapping[str, str]) -> dict[str, str]:
    return {**labels, NAMESPACE: stack}


def latest(rows: Mapping[str, Document], name: str) -> Document | None:
    """Of the secrets or configs that the file has called *name*, the one that came last."""
    found = [row for row in rows.values() if first_name(row) == name]
    return max(found, key=lambda row: _generation(row["Spec"]["Name"], name), default=None)


def next_name(row: Document, name: str, taken: Container[str]) -> str:
    """`shop_page.2` after `shop_page`, or the next one that is free."""
    number = _generation(row["Spec"]["Name"], name) + 1
    while f"{name}.{number}" in taken:
        number += 1
    return f"{name}.{number}"


def first_name(row: Document) -> str:
    """What the file has called a secret or config."""
    spec = row["Spec"]
    return str((spec.get("Labels") or {}).get(FIRST_NAME, spec["Name"]))


def name_in_file(stack: str, name: str, labels: Mapping[str, str]) -> str:
    """The key of a secret or config in the Compose file, or the path that services bind."""
    return labels.get(BOUND_PATH) or labels.get(FIRST_NAME, name).removeprefix(f"{stack}_")


def _generation(full: str, name: str) -> int:
    number = full.removeprefix(f"{name}.")
    return int(number) if number != full and is_number(number) else 1
