"""Configs and secrets of services as volumes of a pod: the opposite of payloads.py. Pure."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

from swarmlet.model import NAMESPACE
from swarmlet.stack.container import encode
from swarmlet.stack.naming import FIRST_NAME, dns_label, first_name, free_name, latest
from swarmlet.stack.payloads import FILE, Earlier
from swarmlet.stack.podvariables import FIELDS

Document = dict[str, Any]
#: Its volume has a kind before it, and a number and a mode behind: 63 characters in all.
NAME_MAX = 45


class Files:
    """What came from manifests is written as it came. Any other file is an object with one key."""

    def __init__(
        self, stack: str, present: Mapping[str, Mapping[str, Document]], earlier: Earlier
    ) -> None:
        self._stack = stack
        self._present = present
        self._earlier = earlier
        #: the fields of each ConfigMap, by its name
        self.maps = {
            name: _content(data) for (at, name), data in earlier.config_maps.items() if at == stack
        }
        #: what a file calls the configs whose content it has, by their names in the swarm
        self.first_names: dict[str, str] = {}
        self._names: dict[tuple[str, str], str] = {}  # kind and name in the swarm -> in the file
        self._placed: dict[str, Document] = {}

    def take_placed(self) -> dict[str, Document]:
        """The files of a remainder, for what has been mounted since the last call."""
        placed, self._placed = self._placed, {}
        return placed

    def mount(self, reference: Document, kind: str, volumes: dict[str, Document]) -> Document:
        """The volumeMount of a "Config" or "Secret"; its volume is put into *volumes*."""
        full, target = reference[f"{kind}Name"], reference["File"]["Name"]
        if not target.startswith("/"):
            target = f"/run/secrets/{target}" if kind == "Secret" else f"/{target}"
        row = self._present[kind.lower()].get(full, {"Spec": {"Name": full}})
        mode = reference["File"]["Mode"]
        source: Document
        if path := _field_in(row["Spec"]):
            name = key = path.lower().replace(".", "-")
            items = [{"path": key, "fieldRef": {"fieldPath": path}}]
            word, source = "downwardAPI", {"items": items}
        elif kind == "Config":
            name, key = self._config(row)
            word, source = "configMap", {"name": name}
        else:
            name, key = self._secret(row)
            word, source = "secret", {"secretName": name}
        volume = f"{kind.lower()}-{name.replace('.', '--')}-{mode:o}"
        volumes[volume] = {"name": volume, word: {**source, "defaultMode": mode}}
        return {"name": volume, "mountPath": target, "subPath": key}

    def secret_key(self, reference: Document) -> Document:
        """The secretKeyRef of a variable that has the value of a secret."""
        full = reference["SecretName"]
        name, key = self._secret(self._present["secret"].get(full, {"Spec": {"Name": full}}))
        return {"name": name, "key": key}

    def _config(self, row: Document) -> tuple[str, str]:
        """The name of its ConfigMap, and its key there."""
        spec, first = row["Spec"], first_name(row)
        labels, data = spec.get("Labels") or {}, base64.b64decode(spec.get("Data", ""))
        file: Document = {"Name": spec["Name"]}
        if labels.get(NAMESPACE) == self._stack and latest(self._present["config"], first) is row:
            self.first_names[spec["Name"]] = first
            name, _, key = labels.get(FILE, "").partition("/")
            whole = self._earlier.config_maps.get((self._stack, name), {})
            if key in whole and (whole[key] or b"\n") == data:
                return name, key
            file = {"Name": first, "Labels": {k: v for k, v in labels.items() if k != FIRST_NAME}}
            file |= {"Templating": spec["Templating"]} if spec.get("Templating") else {}
        name = self._place("ConfigMap", row, file)
        self.maps[name] = _content({name: data})
        return name, name

    def _secret(self, row: Document) -> tuple[str, str]:
        """The name of its Secret, and its key there."""
        full = row["Spec"]["Name"]
        name, _, key = (row["Spec"].get("Labels") or {}).get(FILE, "").partition("/")
        if self._earlier.secrets.get((self._stack, name), {}).get(key) == full:
            return name, key
        name = self._place("Secret", row, {"Name": full})
        return name, name

    def _place(self, kind: str, row: Document, file: Document) -> str:
        """Note in the remainder that an object stands for *file*, and return the object's name."""
        key = kind, row["Spec"]["Name"]
        if key not in self._names:
            short = first_name(row).removeprefix(f"{self._stack}_")
            wanted = dns_label(short[:NAME_MAX])
            taken = {name for (one, _), name in self._names.items() if one == kind}
            taken |= {*self.maps} if kind == "ConfigMap" else {n for _, n in self._earlier.secrets}
            self._names[key] = free_name(wanted, taken)
        self._placed[f"{kind}/{self._names[key]}"] = file
        return self._names[key]


def _field_in(spec: Document) -> str:
    """What the config of a downwardAPI tells each task of itself; "" if it is another."""
    if not (spec.get("Templating") and FILE in (spec.get("Labels") or {}) and "Data" in spec):
        return ""
    text = base64.b64decode(spec["Data"]).decode(errors="replace")
    return next((path for path, template in FIELDS.items() if template == text), "")


def _content(data: Mapping[str, bytes]) -> Document:
    """The fields of a ConfigMap."""
    fields: Document = {}
    for key, content in data.items():
        try:
            text = content.decode()
        except UnicodeDecodeError:
            fields.setdefault("binaryData", {})[key] = encode(content)
        else:
            fields.setdefault("data", {})[key] = text
    return fields
