"""Rewrites the short syntax of a Compose file to the long one, and makes paths absolute. Pure.

So there is one form for what merges files and for what makes services of them. The tree has been
checked against the schema: what has a form that is not handled here has just one.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable
from typing import Any

from swarmlet.docker.parsing import parse_publish
from swarmlet.stack.document import Budget, Findings, Items, Map, Place, Spot, text_of
from swarmlet.stack.sidecars import SERVICE

REMOTE = re.compile(r"[a-z+-]+://|git@|github\.com/")
#: Modes of `source:target:mode`.
BIND_PROPAGATIONS = ("shared", "slave", "private", "rshared", "rslave", "rprivate")
#: What starts a path of the host, and not the name of a volume.
PATH = re.compile(r"[./~]")
#: Maps that may be written as a list of KEY=value.
PAIRS = ("environment", "labels", "annotations", "sysctls")
LISTS = ("dns", "dns_search", "tmpfs", "env_file", "label_file")


class Folder:
    """Where the relative paths of a file begin, and the user's own directory for ~.

    *mounted* takes what services mount by such paths: only this host has it. In a file that is not
    *filled* a text with variables stays as it is: what it means is not known yet.
    """

    def __init__(
        self, path: str, home: str, mounted: set[str], budget: Budget, filled: bool = True
    ) -> None:
        self.budget = budget
        self.path = path
        self.home = home
        self.mounted = mounted
        self.filled = filled

    def is_open(self, value: Any) -> bool:
        return not self.filled and isinstance(value, str) and "$" in value

    def join(self, path: str) -> str:
        if REMOTE.match(path) or self.is_open(path[:1]):
            return path
        if self.home and (path == "~" or path.startswith("~/")):
            path = self.home + path[1:]
        return posixpath.normpath(posixpath.join(self.path, path))


def lengthen(tree: Map, folder: Folder, findings: Findings) -> Map:
    root = Spot(tree, findings, (), tree.place)

    def change(section: str, value: Any, place: Place) -> Any:
        if not isinstance(value, Map):
            return value
        spot = root.at(section)
        match section:
            case "services":
                return value.mapped(lambda name, one, at: _service(one, at, spot.at(name), folder))
            case "networks" | "volumes" | "secrets" | "configs":
                return value.mapped(lambda _, one, at: _object(one, at, folder))
        return value

    return tree.mapped(change)


def _object(value: Any, place: Place, folder: Folder) -> Any:
    """A network, volume, secret or config."""
    if not isinstance(value, Map):
        return Map(place=place)

    def change(key: str, one: Any, at: Place) -> Any:
        if key == "labels":
            return as_pairs(one, at)
        if key == "external" and isinstance(one, Map):
            return one.get("name", True)
        return folder.join(one) if key == "file" and isinstance(one, str) else one

    return value.mapped(change)


def _service(value: Any, place: Place, spot: Spot, folder: Folder) -> Any:
    if not isinstance(value, Map):
        return Map(place=place)

    def change(key: str, one: Any, at: Place) -> Any:
        if one is None:
            return None
        if key in PAIRS:
            return as_pairs(one, at)
        if key in LISTS:
            one = _as_list(one, at)
        if key in HANDLERS:
            return HANDLERS[key](one, spot.at(key), folder)
        return one

    return value.mapped(change)


def as_pairs(value: Any, place: Place) -> Any:
    """`[KEY=value, KEY]` as a map; a key alone has None."""
    if not isinstance(value, Items):
        return value
    made = Map(place=place)
    for text, at in value.placed():
        name, equals, rest = text_of(text).partition("=")
        made.put(name, rest if equals else None, at)
    return made


def _as_list(value: Any, place: Place) -> Any:
    return value if isinstance(value, Items) else Items([value], place)


def _as_keys(value: Any, place: Place, default: Callable[[], Any] = lambda: None) -> Any:
    """`[a, b]` as a map."""
    if not isinstance(value, Items):
        return value
    made = Map(place=place)
    for name, at in value.placed():
        made.put(text_of(name), default(), at)
    return made


def _ports(value: Items, spot: Spot, folder: Folder) -> Items:
    spots = iter(list(spot.each()))

    def change(one: Any, place: Place) -> list[Any]:
        at = next(spots)
        if folder.is_open(one.get("published") if isinstance(one, Map) else one):
            return [one]
        if isinstance(one, Map):
            return _port_range(one, place, at)
        # Docker's words for a port: 8080:80 with a protocol, and nothing of --publish's long form.
        ports: list[dict[str, Any]] = at.read(lambda text: list(parse_publish(text)), [])
        made = [_port(port, place) for port in ports]
        folder.budget.spend(place, sum(map(len, made)))  # a range is an entry for each port
        return made

    return value.mapped(change)


def _port(port: dict[str, Any], place: Place) -> Map:
    words = {
        "target": port["TargetPort"],
        "published": str(port["PublishedPort"] or ""),
        "protocol": port["Protocol"],
        "host_ip": port.get("IP", ""),
        "mode": port["PublishMode"],
    }
    return Map({key: value for key, value in words.items() if value}, place)


def _port_range(port: Map, place: Place, spot: Spot) -> list[Any]:
    """`published: 8000-8010` for one target is any of them: the first."""
    published = text_of(port.get("published", ""))
    if "-" in published:
        spot.at("published").refuse(
            f"{published!r} is a choice, and a port of the swarm is one; write the first"
        )
    return [port]


def _volumes(value: Items, spot: Spot, folder: Folder) -> Items:
    spots = iter(list(spot.each()))

    def change(one: Any, place: Place) -> list[Any]:
        at = next(spots)
        if folder.is_open(one):
            return [one]
        volume = one if isinstance(one, Map) else _short_volume(text_of(one), place, at)
        source = volume.get("source")
        if volume.get("type") == "bind" and isinstance(source, str):
            volume = Map(volume, place)
            volume["source"] = folder.join(source)
            if not source.startswith("/"):
                folder.mounted.add(volume["source"])
        return [volume]

    return value.mapped(change)


def _short_volume(text: str, place: Place, spot: Spot) -> Map:
    """`source:target:mode`, `target`."""
    parts = text.split(":")
    if len(parts) > 3 or not all(parts):
        spot.refuse(f"{text!r} is not a volume; write source:target or source:target:ro")
        return Map({"type": "volume", "target": "/"}, place)
    if len(parts) == 1:
        return Map({"type": "volume", "target": text}, place)
    source, target = parts[:2]
    is_path = bool(PATH.match(source))
    volume = Map(
        {"type": "bind" if is_path else "volume", "source": source, "target": target}, place
    )
    for mode in parts[2].split(",") if len(parts) == 3 else ():
        if mode == "ro":
            volume["read_only"] = True
        elif mode == "nocopy":
            volume["volume"] = Map({"nocopy": True}, place)
        elif mode in BIND_PROPAGATIONS:
            volume["bind"] = Map({"propagation": mode}, place)
        elif mode not in ("rw", "z", "Z", "cached", "delegated", "consistent"):
            spot.refuse(f"{mode!r} in {text!r} is not known; write ro or rw")
    return volume


def _files(value: Items, _: Spot, __: Folder) -> Items:
    """Secrets and configs: the name alone, or more."""
    return value.mapped(
        lambda one, place: [one if isinstance(one, Map) else Map({"source": one}, place)]
    )


def _env_files(value: Items, _: Spot, folder: Folder) -> Items:
    def change(one: Any, place: Place) -> list[Any]:
        entry = Map(one if isinstance(one, Map) else {"path": one}, place)
        entry["path"] = folder.join(text_of(entry.get("path")))
        return [entry]

    return value.mapped(change)


def _label_files(value: Items, _: Spot, folder: Folder) -> Items:
    return value.mapped(lambda one, _: [folder.join(text_of(one))])


def _build(value: Any, spot: Spot, folder: Folder) -> Map:
    build = value if isinstance(value, Map) else Map({"context": value}, spot.place)

    def change(key: str, one: Any, at: Place) -> Any:
        if key in ("args", "labels"):
            return as_pairs(one, at)
        if key == "context":
            return folder.join(text_of(one))
        if key == "additional_contexts":
            pairs = as_pairs(one, at)
            return pairs.mapped(lambda _, path, __: _context(text_of(path), folder))
        if key == "ssh" and isinstance(one, Map):
            agents = (f"{name}={path}" if path else name for name, path in one.items())
            return Items(agents, at)
        if key == "extra_hosts":
            return _hosts(one, spot.at(key), folder)
        return _files(one, spot, folder) if key == "secrets" else one

    return build.mapped(change)


def _context(text: str, folder: Folder) -> str:
    return text if text.startswith(SERVICE) else folder.join(text)


def _hooks(value: Items, _: Spot, __: Folder) -> Items:
    def change(key: str, one: Any, at: Place) -> Any:
        return as_pairs(one, at) if key == "environment" else one

    return value.mapped(lambda hook, _: [hook.mapped(change)])


def _depends_on(value: Any, spot: Spot, _: Folder) -> Any:
    usual = {"condition": "service_started", "required": True}
    return _as_keys(value, spot.place, lambda: Map(usual, spot.place))


def _networks(value: Any, spot: Spot, _: Folder) -> Any:
    return _as_keys(value, spot.place)


def _extends(value: Any, spot: Spot, folder: Folder) -> Map:
    made = Map(value if isinstance(value, Map) else {"service": value}, spot.place)
    if made.get("file"):
        made["file"] = folder.join(text_of(made["file"]))
    return made


def _hosts(value: Any, spot: Spot, _: Folder) -> Any:
    """`name: address` and `name=address` as a list of `name:address`."""
    if isinstance(value, Map):
        made = Items(place=spot.place)
        made.cleared = value.cleared
        for name, addresses in value.items():
            for address in addresses if isinstance(addresses, list) else [addresses]:
                made.add(f"{name}:{text_of(address)}", value.place_of(name))
        return made
    return value.mapped(lambda one, _: [":".join(re.split("[=:]", text_of(one), maxsplit=1))])


def _deploy(value: Map, _: Spot, __: Folder) -> Map:
    return value.mapped(lambda key, one, at: as_pairs(one, at) if key == "labels" else one)


HANDLERS: dict[str, Callable[[Any, Spot, Folder], Any]] = {
    "ports": _ports,
    "volumes": _volumes,
    "secrets": _files,
    "configs": _files,
    "env_file": _env_files,
    "label_file": _label_files,
    "build": _build,
    "depends_on": _depends_on,
    "networks": _networks,
    "extends": _extends,
    "extra_hosts": _hosts,
    "deploy": _deploy,
    "post_start": _hooks,
    "pre_stop": _hooks,
}
