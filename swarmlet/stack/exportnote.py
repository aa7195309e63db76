"""The note in which an export keeps the settings that its file format cannot express. Pure.

In manifests it is an annotation, in a Compose file under a key that begins with x-: Kubernetes and
Compose pass over it. It is one JSON object:

    {"stack": "shop", "service": "shop_web",
     "fields": [[path, checksum, value], ...],
     "networks": [what the API takes to create one of the stack's, ...],
     "files": {"ConfigMap/page": {"Name": "shop_page", "Labels": {...}}, "Secret/token": {...}}}

A field has a path in the service's spec, the checksum of what the file says there, and the value to
take instead. So what somebody has edited since is known, and holds. The last two are for manifests:
a file is a config or secret of the swarm for which a ConfigMap or Secret with one key stands;
without labels it is not the stack's own, and has to be there.
"""

from __future__ import annotations

import copy
import json
import zlib
from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.api.convert.network import read_network_spec
from swarmlet.api.convert.service import read_service_spec, write_service_spec
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.model import NAMESPACE
from swarmlet.model.specs import IMAGE_USER
from swarmlet.stack.document import Spot, path_text
from swarmlet.stack.labels import IMAGE, dns_label, is_same_image, labelled, tagged
from swarmlet.stack.origins import ORIGINS
from swarmlet.stack.sidecars import all_containers, references
from swarmlet.util.records import dataclass

ANNOTATION = "swarmlet.remainder"
#: Of a Compose file: it has the notes by the names of their services.
SECTION = "x-swarmlet-remainder"
NOT_OURS = "is not what `swarmlet export` has written; export again, or take it out"
Document = dict[str, Any]
Path = tuple[str | int, ...]


@dataclass(frozen=True)
class Remainder:
    spot: Spot
    service: str
    fields: list[tuple[Path, str, Any]]
    networks: Mapping[str, Document]
    #: by kind and name of what stands for them
    files: Mapping[tuple[str, str], Document]


def completed(spec: Document) -> Document:
    """*spec* as the daemon reads and shows it, with names for ids. Raises SpecError."""
    spec = copy.deepcopy(spec)
    for kind, reference in references(spec):
        reference[f"{kind}ID"] = reference[f"{kind}Name"]
    return write_service_spec(read_service_spec(spec))


def comparable(spec: Document) -> Document:
    """As the daemon reads and shows it, less what says nothing of what runs."""
    made = completed(spec)
    for label in (IMAGE, ORIGINS):
        made["Labels"].pop(label, None)
    for container in all_containers(made):
        for key in ("Env", "CapabilityAdd", "CapabilityDrop"):
            if key in container:
                container[key].sort()
        for key in ("Secrets", "Configs"):
            if key in container:
                container[key].sort(key=lambda reference: str(reference["File"]["Name"]))
    made["EndpointSpec"].get("Ports", []).sort(key=lambda port: str(sorted(port.items())))
    for network in made["TaskTemplate"].get("Networks") or ():
        network.get("Aliases", []).sort()
    return made


def find_fields(
    read: Document, real: Document, first_names: Mapping[str, str]
) -> list[tuple[Path, str, Any]]:
    """The fields that make the *real* spec of the one that was *read*. Raises SpecError.

    *first_names* are what the file calls configs, by their names in the swarm.
    """
    read, real = completed(read), completed(real)
    # What the swarm has added since a file asked for it is not for the next file.
    real["TaskTemplate"]["ForceUpdate"] = read["TaskTemplate"]["ForceUpdate"]
    first, filed = real["TaskTemplate"]["ContainerSpec"], real["Labels"].get(IMAGE)
    for container, asked in zip(all_containers(real), all_containers(read), strict=False):
        # Only the label tells that the swarm has found a digest. Any other may be a user's pin.
        is_found = container is first and filed and tagged(filed) == tagged(asked["Image"])
        may_go = is_found or "@" not in container["Image"]
        if may_go and is_same_image(asked["Image"], container["Image"]):
            container["Image"] = asked["Image"]
        for reference in container.get("Configs") or ():
            name = first_names.get(reference["ConfigName"], reference["ConfigName"])
            reference |= {"ConfigName": name, "ConfigID": name}
    telling = {path for path, _, _ in _differences(comparable(read), comparable(real))}
    return [field for field in _differences(read, real) if field[0] in telling]


def write_remainder(said: Document) -> str:
    return json.dumps(said, separators=(",", ":"), ensure_ascii=False)


def _differences(read: Any, real: Any, path: Path = ()) -> Iterator[tuple[Path, str, Any]]:
    if read == real:
        return
    if isinstance(read, dict) and isinstance(real, dict):
        for key in dict.fromkeys((*read, *real)):
            yield from _differences(read.get(key), real.get(key), (*path, key))
    elif path == ("Swarmlet", "Containers") and len(read or ()) == len(real or ()):
        for place, pair in enumerate(zip(read, real, strict=True)):
            yield from _differences(*pair, (*path, place))
    else:
        yield path, _checksum(read), real


def _checksum(value: Any) -> str:
    return f"{zlib.crc32(json.dumps(value, sort_keys=True).encode()):08x}"


def stack_behind(text: str, namespace: str) -> str | None:
    """The stack that the note *text* is about, if *namespace* is its name for Kubernetes."""
    try:
        stack = parse_json(text)["stack"]
    except ValueError, TypeError, KeyError:
        return None
    return stack if isinstance(stack, str) and dns_label(stack) == namespace else None


def read_remainder(spot: Spot, namespace: str) -> Remainder | None:
    """The note at *spot*, if there is one that can be used."""
    if not spot:
        return None
    try:
        said = parse_json(spot.text())
        if said["stack"] != namespace:
            spot.remark(f"is left out: it is about the stack {said['stack']}")
            return None
        fields = [(tuple(path), mark, value) for path, mark, value in said.get("fields", ())]
        files = {}
        for key, file in said.get("files", {}).items():
            kind, name = key.split("/")
            files[kind, name] = _read_file(Fields(file), namespace)
        networks = {read_network_spec(one).name: one for one in said.get("networks", ())}
        return Remainder(spot, str(said["service"]), fields, networks, files)
    except ValueError, TypeError, KeyError, AttributeError, RecursionError, SpecError:
        spot.refuse(NOT_OURS)
        return None


def _read_file(fields: Fields, namespace: str) -> Document:
    file: Document = {"Name": fields.text("Name")}
    if fields.has("Labels"):
        file["Labels"] = labelled(namespace, fields.text_map("Labels"))
    if (templating := fields.child("Templating")) is not None:
        file["Templating"] = {"Name": templating.text("Name")}
    return file


def with_remainder(spec: Document, remainder: Remainder) -> Document:
    """*spec*, which was read from a file, with what that could not say."""
    try:
        made = completed(spec)
    except SpecError:
        return spec  # what deploys it names the reason
    for path, mark, value in remainder.fields:
        if not _put(made, path, mark, value):
            where = path_text(tuple(map(str, path)))
            remainder.spot.remark(f"its {where} is left out: the file has been changed there")
    try:
        made = write_service_spec(read_service_spec(made))
    except SpecError as exc:
        remainder.spot.refuse(f"{exc}; export again, or take it out")
        return spec
    if NAMESPACE not in made["Labels"]:  # it is in no stack
        made["Labels"].pop(IMAGE, None)
    return made


def _put(spec: Document, path: Path, mark: str, value: Any) -> bool:
    """Put *value* at *path*, if what is there has the checksum *mark*."""
    try:
        *way, key = path
        parent: Any = spec
        for step in way:
            parent = parent[step]
        found = parent.get(key)
        if key == "User" and found and found.startswith(":") and mark == _checksum(f"0{found}"):
            # Earlier releases read a group alone so, and their services lack the label.
            parent["Labels"].pop(IMAGE_USER, None)
        elif _checksum(found) != mark or not isinstance(key, str):
            return False
    except ValueError, TypeError, LookupError, AttributeError:
        return False
    if value is None:
        parent.pop(key, None)
    else:
        parent[key] = value
    return True
