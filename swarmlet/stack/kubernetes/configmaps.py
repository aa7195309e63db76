"""Translates ConfigMaps and Secrets to configs and secrets, which later manifests can use. Pure.

A file that a container has is a config or a secret of its own. Besides, a ConfigMap is kept as a
whole, as one config: another manifest may name it next week, also for variables. Of a Secret each
key is kept, used or not. What is in those nobody can read back.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import field
from typing import Any

from swarmlet.model import CERTIFICATE, CONTAINER_NAME, NAMESPACE
from swarmlet.model.validation import NAME
from swarmlet.stack.compose.container import encode
from swarmlet.stack.document import Budget, Spot
from swarmlet.stack.labels import first_name, labelled, scoped
from swarmlet.util.records import dataclass

#: The label of a config that is a whole ConfigMap, and that of what is one key: NAME/KEY.
CONFIG_MAP, FILE = "swarmlet.kubernetes.configmap", "swarmlet.kubernetes.file"
#: The label of a secret that holds one empty line in place of an empty value.
EMPTY = "swarmlet.kubernetes.empty"
#: The largest secret (manager/secrets.py), and the largest config that every release takes.
KEPT_BYTES_MAX = 500 * 1024
#: A name has 64 characters at most, and a later content adds a number such as `.12` to it.
NAME_MAX = 60
#: Namespace and name of an object.
Key = tuple[str, str]


@dataclass(frozen=True)
class Earlier:
    """What earlier manifests have left in the swarm."""

    config_maps: Mapping[Key, Mapping[str, bytes]] = frozendict()
    #: the name of the swarm's secret for each key
    secrets: Mapping[Key, Mapping[str, str]] = frozendict()
    #: the specs of the swarm's services, by their names
    services: Mapping[str, Mapping[str, Any]] = frozendict()
    #: the names of the swarm's secrets that stand for empty values
    empty: Collection[str] = ()
    #: the first names of the secrets that are certificates of the ingress
    certificates: Collection[str] = ()


def read_earlier(configs: Iterable[Any], secrets: Iterable[Any]) -> Earlier:
    """From the rows of the API, the newest last."""
    maps: dict[Key, dict[str, bytes]] = {}
    names: dict[Key, dict[str, str]] = {}
    empty, certificates = set[str](), set[str]()
    for row in configs:
        labels = row["Spec"].get("Labels") or {}
        if CONFIG_MAP in labels:
            content = json.loads(base64.b64decode(row["Spec"]["Data"]))
            data = {name: base64.b64decode(text) for name, text in content.items()}
            maps[labels.get(NAMESPACE, ""), labels[CONFIG_MAP]] = data
    for row in secrets:
        labels = row["Spec"].get("Labels") or {}
        name, _, key = labels.get(FILE, "").partition("/")
        if key:
            names.setdefault((labels.get(NAMESPACE, ""), name), {})[key] = row["Spec"]["Name"]
        if EMPTY in labels:
            empty.add(row["Spec"]["Name"])
        if CERTIFICATE in labels:
            certificates.add(first_name(row))
    return Earlier(maps, names, empty=empty, certificates=certificates)


@dataclass(frozen=True)
class Known:
    """What the files say besides workloads, and what the swarm has of earlier ones."""

    #: kind (ConfigMap, Secret) -> content by file name
    data: Mapping[str, Mapping[Key, Mapping[str, bytes]]]
    earlier: Earlier
    #: configs and secrets to be made, by kind and full name
    used: dict[str, dict[str, dict[str, Any]]] = field(
        default_factory=lambda: {"Secret": {}, "Config": {}}
    )
    #: what PersistentVolumeClaims stand for, if a PersistentVolume says it
    volumes: Mapping[Key, Spot] = frozendict()
    #: the options of those that are replicated volumes
    replicated: Mapping[Key, Mapping[str, str]] = frozendict()
    #: those whose place is not guessed (volumes.py)
    settled: Collection[Key] = ()
    #: the spec of the service of the workload that is being read, if that runs
    running: Mapping[str, Any] | None = None
    #: whether that has a remainder: export calls its shares as the swarm does
    is_exported: bool = False
    #: names of secrets that are there and stay
    kept: dict[str, None] = field(default_factory=dict)
    #: kind, namespace, name -> the config or secret of the swarm that it stands for (exportnote.py)
    placed: Mapping[tuple[str, str, str], Mapping[str, Any]] = frozendict()
    #: Counts the variables of all containers, which may multiply.
    budget: Budget = field(default_factory=Budget)

    def as_it_runs(self, container: Spot) -> Mapping[str, Any]:
        """The ContainerSpec that *container* of the workload has in the swarm; empty if none."""
        if self.running is None:
            return {}
        first = self.running["TaskTemplate"]["ContainerSpec"]
        others = (self.running.get("Swarmlet") or {}).get("Containers") or ()
        named = {one["Name"]: one["ContainerSpec"] for one in others}
        named[(first.get("Labels") or {}).get(CONTAINER_NAME)] = first
        is_first = container.path[-2:] == ("containers", 0)
        return dict(named.get(container.at("name").text(), first if is_first else {}))

    def find(self, kind: str, namespace: str, spot: Spot, name: str) -> Mapping[str, bytes]:
        key = namespace, name
        found = self.data[kind].get(key)
        if found is None and kind == "ConfigMap":
            found = self.earlier.config_maps.get(key)
        if found is None and not spot.at("optional").flag():
            spot.refuse(f"there is no {kind} {name!r}, neither in these files nor in the swarm")
        return found or {}

    def has(self, kind: str, namespace: str, name: str) -> bool:
        """Whether the files or the swarm have that ConfigMap or Secret."""
        earlier = self.earlier.secrets if kind == "Secret" else self.earlier.config_maps
        key = namespace, name
        return key in self.data[kind] or key in earlier or (kind, *key) in self.placed

    def files(self, kind: str, namespace: str, spot: Spot, name: str) -> dict[str, str]:
        """The swarm's names of the files of a ConfigMap or Secret, by their own."""
        key = namespace, name
        if (placed := self.placed.get((kind, *key))) is not None:
            data = self.data[kind].get(key, {}).get(name)
            if data is not None and ("Labels" in placed or kind == "Secret"):
                document = {"Labels": labelled(namespace, {}), **placed, "Data": encode(data)}
                self.used["Secret" if kind == "Secret" else "Config"][placed["Name"]] = document
            return {name: placed["Name"]}
        if kind == "Secret" and key not in self.data[kind] and key in self.earlier.secrets:
            found = dict(self.earlier.secrets[key])
            self.kept.update(dict.fromkeys(found.values()))
            return found
        return {
            file: self.keep(kind, namespace, name, file, data)
            for file, data in self.find(kind, namespace, spot, name).items()
        }

    def keep_template(self, namespace: str, text: str) -> str:
        """Have a config that each task fills in, and return its name."""
        name = f"about-{hashlib.sha256(text.encode()).hexdigest()[:12]}"
        full = self.keep("ConfigMap", namespace, name, "text", text.encode())
        self.used["Config"][full]["Templating"] = {"Name": "golang"}
        return full

    def keep(self, kind: str, namespace: str, name: str, file: str, data: bytes) -> str:
        """Have a file in the swarm, and return its name there."""
        full = _full_name(
            namespace, name, file, is_taken=self._clashes(kind, namespace, name, file)
        )
        labels = labelled(namespace, {FILE: f"{name}/{file}"})
        if kind == "Secret" and not data:
            labels[EMPTY] = ""
        # The swarm keeps no empty file, and charts have some: to programs an empty line is as good.
        document = {"Name": full, "Labels": labels, "Data": encode(data or b"\n")}
        self.used["Secret" if kind == "Secret" else "Config"][full] = document
        return full

    def _clashes(self, kind: str, namespace: str, name: str, file: str) -> bool:
        """Whether another object or file is spelt so too: `db` `root-key`, and `db-root` `key`."""
        joined = f"{name}-{file}"
        is_map = kind == "ConfigMap"  # which is kept as a whole, too
        earlier = self.earlier.config_maps if is_map else self.earlier.secrets
        ends = (index for index, letter in enumerate(f"{joined}-") if letter == "-")
        for other, rest in ((joined[:end], joined[end + 1 :]) for end in ends):
            keys = self.data[kind].get((namespace, other), earlier.get((namespace, other)))
            if other != name and keys is not None and (rest in keys if rest else is_map):
                return True
        return False

    def had_certificate(self, namespace: str, name: str) -> bool:
        """Whether the ingress has a certificate from an earlier version of that Secret."""
        return _full_name(namespace, name, "tls.pem") in self.earlier.certificates

    def keep_certificate(self, namespace: str, name: str, pem: bytes) -> None:
        """Have one in the swarm for the ingress."""
        full = _full_name(namespace, name, "tls.pem")
        labels = labelled(namespace, {CERTIFICATE: ""})
        self.used["Secret"][full] = {"Name": full, "Labels": labels, "Data": encode(pem)}

    def keep_all(self) -> None:
        """Have all of the files' objects in the swarm, for manifests to come."""
        for (namespace, name), data in self.data["ConfigMap"].items():
            content = json.dumps({key: encode(text) for key, text in sorted(data.items())})
            if ("ConfigMap", namespace, name) in self.placed:
                continue
            if len(content) > KEPT_BYTES_MAX:
                continue  # it has to be in the files of all that use it
            full = _full_name(namespace, name)
            labels = labelled(namespace, {CONFIG_MAP: name})
            document = {"Name": full, "Labels": labels, "Data": encode(content.encode())}
            self.used["Config"][full] = document
        for (namespace, name), data in self.data["Secret"].items():
            for file, text in data.items():
                is_placed = ("Secret", namespace, name) in self.placed
                if len(text) <= KEPT_BYTES_MAX and not is_placed:
                    self.keep("Secret", namespace, name, file, text)


def _full_name(namespace: str, *parts: str, is_taken: bool = False) -> str:
    """The name of an object or its file. One that the swarm cannot take ends with a checksum."""
    full = scoped(namespace, re.sub(r"[^-.\w]", "-", "-".join(parts), flags=re.ASCII))
    if len(full) <= NAME_MAX and NAME.match(full) and not is_taken:
        return full
    end = "-" + hashlib.sha256(json.dumps([namespace, *parts]).encode()).hexdigest()[:8]
    return full.replace(".", "-")[: NAME_MAX - len(end)] + end
