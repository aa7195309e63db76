"""Loads and merges a stack's Compose files: several `-c`, `include`, `extends`, `.env`, profiles.

Pure but for *read*, which is given: it returns the content of a path, or raises an OSError.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from swarmlet.files.textfiles import decode
from swarmlet.stack.compose.interpolation import interpolate, read_variables
from swarmlet.stack.compose.normalize import Folder, lengthen
from swarmlet.stack.compose.schema import check
from swarmlet.stack.document import (
    Finding,
    Findings,
    Items,
    Map,
    Path,
    Place,
    Spot,
    Unreadable,
    path_text,
    plain,
    text_of,
)
from swarmlet.stack.labels import project_name
from swarmlet.stack.yamlfile import read_yaml
from swarmlet.util.records import dataclass

# Several files as one, by the Compose Specification's rules.
#
# Maps are merged key by key, lists are added to, and one thing that both have (a port, a mount at
# the same path) is the later one's. `!reset` takes a key away, `!override` replaces all of it.


#: Lists that say one thing as a whole.
WHOLE = ("command", "entrypoint", "test")


def _port(port: Mapping[str, Any]) -> Any:
    words = (text_of(port.get(key, "")) for key in ("host_ip", "published", "target"))
    return (*words, port.get("protocol", "tcp"))


def _target(one: Mapping[str, Any]) -> Any:
    return one.get("target") or one.get("source")


#: List -> which of its entries are the same thing; texts are the same as they are.
SAME: dict[str, Callable[[Any], Any]] = {
    "ports": _port,
    "volumes": _target,
    "secrets": _target,
    "configs": _target,
    "env_file": lambda one: one["path"],
    "config": lambda one: one.get("subnet"),  # of a network's ipam
}


def merge(base: Any, over: Any, path: Path = ()) -> Any:
    """*base* with what *over* says. Both have long forms only."""
    match base, over:
        case Map(), Map() if not over.replaces:
            return _merge_maps(base, over, path)
        case Items(), Items() if not over.replaces and path[-1] not in WHOLE:
            return _merge_lists(base, over, str(path[-1]))
    # `ports:` with nothing behind it says nothing; a variable without value is taken from here.
    is_variable = len(path) > 1 and path[-2] in ("environment", "args")
    return base if over is None and not is_variable else over


def _merge_maps(base: Map, over: Map, path: Path) -> Map:
    if path[-1:] == ("logging",) and over.get("driver", base.get("driver")) != base.get("driver"):
        return over if "driver" in base else _joined(base, over, path)
    return _joined(base, over, path)


def _joined(base: Map, over: Map, path: Path) -> Map:
    made = Map(base, base.place)
    made.places = dict(base.places)
    made.resets = set(base.resets)
    for key in over.resets:
        made.pop(key, None)
    for key, value in over.items():
        # The keys of a section are names, also those that begin as an extension does.
        if key in made and (len(path) == 1 or not key.startswith("x-")):
            value = merge(made[key], value, (*path, key))
        made.put(key, value, over.place_of(key))
    return made


def _merge_lists(base: Items, over: Items, name: str) -> Items:
    same = SAME.get(name, lambda one: one)
    made = Items(place=base.place)
    keys: list[Any] = []
    for items in (base, over):
        for value, place in items.placed():
            key = same(value) if isinstance(value, Map) else text_of(value)
            if key in keys:
                number = keys.index(key)
                made[number], made.places[number] = value, place
            else:
                keys.append(key)
                made.add(value, place)
    return made


SECTIONS = ("services", "networks", "volumes", "secrets", "configs")
PROJECT_NAME = "COMPOSE_PROJECT_NAME"
#: Files that one stack may be made of: more include each other.
FILES_MAX = 200


@dataclass(frozen=True)
class Sources:
    """What the reader may see of the machine. *variables* are those of the process."""

    read: Callable[[str], bytes]
    variables: Mapping[str, str] = frozendict()
    #: where the paths on the command line begin
    directory: str = "/"
    #: whether the values of variables are put in
    fills: bool = True

    def join(self, folder: str, *env_files: str, wanted: bool) -> Sources:
        """Add the variables of files; those of the process take precedence. Raises Unreadable.

        Without *wanted*, a file may be missing.
        """
        found: dict[str, str] = {}
        for name in env_files:
            path = posixpath.join(folder, name)
            try:
                found |= read_variables(decode(self.read(path)), {**found, **self.variables})
            except OSError as exc:
                if wanted:
                    raise Unreadable(Place(path, 0), exc.strerror or "cannot be read") from None
            except ValueError as exc:
                raise Unreadable(Place(path, 0), str(exc)) from None
        return replace(self, variables={**found, **self.variables})


@dataclass(frozen=True)
class Project:
    """All that was read: long forms, absolute paths, values for variables."""

    tree: Map
    sources: Sources
    folder: str = "/"  # of the first file
    mounted: Collection[str] = ()  # what services mount by a relative path, or by one with ~
    inactive: Collection[str] = ()  # services of other profiles, which the tree does not have

    @property
    def name(self) -> str:
        """As the file says, or else as Compose would call the project."""
        return text_of(self.tree.get("name")) or self.sources.variables.get(PROJECT_NAME, "")


def load(
    paths: Sequence[str], sources: Sources, findings: Findings, profiles: Collection[str] = ()
) -> Project:
    """Read the files, the later ones over the earlier. Raises Unreadable."""
    folder = posixpath.join(sources.directory, posixpath.dirname(paths[0]))
    sources = sources.join(folder, ".env", wanted=False)
    if sources.fills and PROJECT_NAME not in sources.variables:
        name = _written_name(paths, sources) or _usual_name(folder)
        sources = replace(sources, variables={**sources.variables, PROJECT_NAME: name})
    loader = _Loader(findings)
    tree = loader.load(paths, folder, sources)
    chosen = set(profiles) or set(sources.variables.get("COMPOSE_PROFILES", "").split(","))
    inactive = _take_out_inactive(tree, chosen, findings)
    return Project(tree, sources, posixpath.normpath(folder), loader.mounted, inactive)


def _written_name(paths: Sequence[str], sources: Sources) -> str:
    """The `name:` of the last file that has one. What is wrong with a file is reported later."""
    for path in reversed(paths):
        with suppress(OSError, Unreadable):
            tree = read_yaml(sources.read(path), path)
            if isinstance(tree, Map) and isinstance(tree.get("name"), str):
                alone = Map({"name": tree["name"]}, tree.place)
                return text_of(interpolate(alone, sources.variables, Findings())["name"])
    return ""


def _usual_name(folder: str) -> str:
    return project_name(posixpath.basename(posixpath.normpath(folder)))


class _Loader:
    def __init__(self, findings: Findings) -> None:
        self._findings = findings
        self._count = 0
        self.mounted: set[str] = set()

    def load(
        self, paths: Iterable[str], folder: str, sources: Sources, within: tuple[str, ...] = ()
    ) -> Map:
        merged: Map | None = None
        for path in paths:
            tree = self._read(path, folder, sources)
            included = self._include(tree, folder, sources, (*within, path))
            tree = self._extend(tree, path, folder, sources)
            # Included services have their contexts, and _import compares those of one name.
            _give_contexts(tree, included.get("services") or (), folder)
            for section in SECTIONS:
                if section in included:
                    self._import(tree, section, included[section])
            merged = tree if merged is None else merge(merged, tree)
        assert merged is not None
        # Only now: as a default of each file it would replace what an earlier one names.
        _give_contexts(merged, merged.get("services") or (), folder)
        return merged

    def _folder(self, path: str, sources: Sources) -> Folder:
        return Folder(path, sources.variables.get("HOME", ""), self.mounted, sources.fills)

    def _read(self, path: str, folder: str, sources: Sources) -> Map:
        """One file by itself: checked, and in long forms."""
        self._count += 1
        if self._count > FILES_MAX:
            raise Unreadable(Place(path, 0), f"is one of more than {FILES_MAX} files; give fewer")
        try:
            tree = read_yaml(sources.read(path), path)
        except OSError as exc:
            raise Unreadable(Place(path, 0), exc.strerror or "cannot be read") from None
        if not isinstance(tree, Map):
            raise Unreadable(Place(path, 1), "must be a map that begins with `services:`")
        # Findings of this file alone tell whether its values have the forms that follow relies on.
        own = Findings()
        if sources.fills:
            tree = interpolate(tree, sources.variables, own)
        is_whole = not own.refusals
        if not (check(tree, own) and is_whole):
            for finding in own.refusals[:-1]:
                self._findings.add(finding)
            raise _refused(own.refusals[-1])
        tree = lengthen(tree, self._folder(folder, sources), own)
        for finding in own.found:
            self._findings.add(finding)
        return tree

    def _include(self, tree: Map, folder: str, sources: Sources, within: tuple[str, ...]) -> Map:
        found = Map()
        for spot in Spot(tree, self._findings).at("include").each():
            entry = spot.value if isinstance(spot.value, Map) else Map({"path": spot.value})
            paths = [posixpath.join(folder, path) for path in _texts(entry.get("path"))]
            if not paths:
                raise Unreadable(spot.place, "names no path", path_text(spot.path))
            if paths[0] in within:
                raise Unreadable(spot.place, f"{paths[0]} includes itself", path_text(spot.path))
            own = posixpath.dirname(paths[0])
            if entry.get("project_directory"):
                own = posixpath.join(folder, text_of(entry["project_directory"]))
            env_files = [posixpath.join(folder, path) for path in _texts(entry.get("env_file"))]
            theirs = sources.join(own, *(env_files or [".env"]), wanted=bool(env_files))
            included = self.load(paths, own, theirs, within)
            for section in SECTIONS:
                if section in included:
                    self._import(found, section, included[section])
        tree.pop("include", None)
        return found

    def _import(self, tree: Map, section: str, included: Map) -> None:
        """What is included cannot be changed by the way: two things of a name are a mistake."""
        if tree.get(section) is None:
            tree.put(section, Map(place=included.place), included.place)
        own = tree[section]
        for name, value in included.items():
            if name in own and plain(own[name]) != plain(value):
                place = own.place_of(name)
                text = f"{included.place_of(name)} has another one of this name, and is included"
                self._findings.add(Finding(place, f"{section}.{name}", text))
            own.put(name, value, included.place_of(name))

    def _extend(self, tree: Map, path: str, folder: str, sources: Sources) -> Map:
        services = tree.get("services")
        if isinstance(services, Map):
            for name in list(services):
                made = self._extended(services, name, path, sources, ())
                services.put(name, made, services.place_of(name))
        return tree

    def _extended(
        self, services: Map, name: str, path: str, sources: Sources, within: tuple[Any, ...]
    ) -> Map:
        service: Map = services[name]
        if "extends" not in service:
            return service
        spot = Spot(service, self._findings, ("services", name)).at("extends")
        if (path, name) in within:
            raise Unreadable(spot.place, "extends itself", path_text(spot.path))
        base_path, base_name = spot.at("file").text(path), spot.at("service").text()
        if base_path != path:
            other = self._read(base_path, posixpath.dirname(base_path), sources)
            services = other.get("services") or Map()
        if base_name not in services:
            known = ", ".join(services)
            text = f"there is no service {base_name!r} in {base_path}; there are {known}"
            raise Unreadable(spot.place, text, path_text(spot.path))
        base = self._extended(services, base_name, base_path, sources, (*within, (path, name)))
        made = merge(base, service, ("services", name))
        assert isinstance(made, Map)
        made.pop("extends", None)
        return made


def _give_contexts(tree: Map, names: Collection[str], folder: str) -> None:
    """Make *folder* the context of those services' builds that name none."""
    for name, service in (tree.get("services") or {}).items():
        if name in names and isinstance(build := service.get("build"), Map):
            build.setdefault("context", posixpath.normpath(folder))


def _texts(value: Any) -> list[str]:
    return [text_of(one) for one in (value if isinstance(value, list) else [value]) if one]


def _refused(finding: Finding) -> Unreadable:
    error = Unreadable(finding.place, finding.text)
    error.finding = finding
    return error


def _take_out_inactive(tree: Map, chosen: Collection[str], findings: Findings) -> list[str]:
    """Take out the services that are for other profiles, and return their names."""
    services = tree.get("services")
    if not isinstance(services, Map):
        return []
    inactive = []
    for name in list(services):
        # One that is "" is chosen where none is asked for, as Compose has it.
        profiles = {text_of(one) for one in services[name].get("profiles") or ()}
        if profiles and not profiles & set(chosen) and "*" not in chosen:
            spot = Spot(services, findings, ("services",), services.place).at(name)
            wanted = " or ".join(sorted(profiles - {""}))
            spot.remark(f"is left out: it is for the profile {wanted} (--profile)")
            del services[name]
            inactive.append(name)
    return inactive
