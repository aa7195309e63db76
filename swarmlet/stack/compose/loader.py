"""Loads a stack's Compose files: several `-c`, their documents, `include`, `extends`, profiles.

Pure but for the files that *sources* reads.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from swarmlet.stack.compose.environment import PROJECT_NAME, Sources, find_project, listed
from swarmlet.stack.compose.interpolation import interpolate
from swarmlet.stack.compose.merging import as_base, merge, without_repeats
from swarmlet.stack.compose.normalize import Folder, lengthen
from swarmlet.stack.compose.schema import Gap, check
from swarmlet.stack.document import (
    CHAIN_MAX,
    Finding,
    Findings,
    Map,
    Place,
    Spot,
    Unreadable,
    names_text,
    path_text,
    text_of,
)
from swarmlet.stack.labels import project_name
from swarmlet.stack.yamlfile import read_documents
from swarmlet.util.records import dataclass

SECTIONS = ("services", "networks", "volumes", "secrets", "configs")
#: Documents that one stack may be made of. One that is included twice counts twice.
FILES_MAX = 1000


@dataclass(frozen=True)
class Project:
    """All that was read: long forms, absolute paths, values for variables."""

    tree: Map
    sources: Sources
    folder: str = "/"  # of the first file
    mounted: Collection[str] = ()  # what services mount by a relative path, or by one with ~
    #: The services of other profiles, which the tree does not have.
    inactive: Mapping[str, Map] = frozendict()
    #: The Compose files and the profiles, whether they were named or found.
    paths: Sequence[str] = ()
    profiles: Collection[str] = ()

    @property
    def name(self) -> str:
        """COMPOSE_PROJECT_NAME, or else the `name:` in the file, or else that of its directory."""
        return self.sources.variables.get(PROJECT_NAME, "")


def load(
    paths: Sequence[str], sources: Sources, findings: Findings, profiles: Collection[str] = ()
) -> Project:
    """Read the files, the later ones over the earlier. Raises Unreadable.

    Without *paths* the files are found as Compose finds them. Raises NoFile if there is none.
    """
    paths, sources = find_project(paths, sources)
    sources.inputs.of_project.update(sources.inputs.env_files)
    folder = posixpath.join(sources.directory, posixpath.dirname(paths[0]))
    loader = _Loader(findings)
    documents = loader.parse(paths, sources)
    if not (name := sources.variables.get(PROJECT_NAME)):
        name = _written_name(documents, sources) or _usual_name(folder)
        sources = replace(sources, variables={**sources.variables, PROJECT_NAME: name})
    tree = loader.load(documents, folder, sources)
    if sources.fills and "name" in tree:
        tree["name"] = name
    # A service with the profile "" is chosen where none is asked for, as Compose has it.
    chosen = profiles or listed(sources.variables.get("COMPOSE_PROFILES"))
    inactive = _take_out_inactive(tree, chosen or [""], findings)
    folder = posixpath.normpath(folder)
    return Project(tree, sources, folder, loader.mounted, inactive, paths, chosen)


def _written_name(documents: Sequence[Map], sources: Sources) -> str:
    """The last `name:` of the documents. What is wrong with it is reported later."""
    for tree in reversed(documents):
        if isinstance(tree.get("name"), str):
            return text_of(interpolate(tree["name"], sources.variables, Findings(), sources.budget))
        if "name" in tree.cleared:
            break
    return ""


def _usual_name(folder: str) -> str:
    return project_name(posixpath.basename(posixpath.normpath(folder)))


class _Extended(NamedTuple):
    service: Map
    #: How many services it extends, directly and through others.
    length: int


class _Loader:
    def __init__(self, findings: Findings) -> None:
        self._findings = findings
        self._count = 0
        self.mounted: set[str] = set()

    def parse(self, paths: Iterable[str], sources: Sources) -> list[Map]:
        """The documents of the files as they are written. The place of each names its file."""
        found: list[Map] = []
        for path in paths:
            try:
                trees = read_documents(sources.content(path), path, sources.budget)
            except OSError as exc:
                raise Unreadable(Place(path, 0), exc.strerror or "cannot be read") from None
            sources.inputs.documents.add(sources.absolute(path))
            for tree in trees or [Map(place=Place(path, 1))]:
                if not isinstance(tree, Map):
                    place = getattr(tree, "place", Place(path, 1))
                    raise Unreadable(place, "must be a map that begins with `services:`")
                self._count += 1
                if self._count > FILES_MAX:
                    text = f"is one of more than {FILES_MAX:,} files or documents; give fewer"
                    raise Unreadable(Place(path, 0), text)
                found.append(tree)
        return found

    def load(
        self, documents: Iterable[Map], folder: str, sources: Sources, within: tuple[str, ...] = ()
    ) -> Map:
        """Merge *documents*. *within* has the files that include them."""
        merged: Map | None = None
        bases = _Bases(self, sources)
        for document in documents:
            path, gaps = document.place.file, list[Gap]()
            tree = self.prepare(document, folder, sources, gaps)
            self._include(tree, folder, sources, (*within, posixpath.normpath(path)))
            bases.extend(tree, path)
            merged = tree if merged is None else merge(merged, tree)
            self._refuse([gap.finding for gap in gaps if not gap.is_filled(merged)])
        assert merged is not None
        # Only now: as a default of each file it would replace what an earlier one names.
        _give_contexts(merged, folder)
        return merged

    def prepare(self, tree: Map, folder: str, sources: Sources, gaps: list[Gap]) -> Map:
        """One document by itself: filled in, checked, and in long forms."""
        # Findings of this file alone tell whether its values have the forms that follow relies on.
        own = Findings()
        if sources.fills:
            note = sources.inputs.note_lookup
            tree = interpolate(tree, sources.variables, own, sources.budget, note)
        is_whole = not own.refusals
        if not (check(tree, own, gaps) and is_whole):
            self._refuse(own.refusals)
        home = sources.variables.get("HOME", "")
        paths = Folder(folder, home, self.mounted, sources.budget, sources.fills)
        made: Map = without_repeats(lengthen(tree, paths, own))
        for finding in own.found:
            self._findings.add(finding)
        return made

    def _refuse(self, refusals: Sequence[Finding]) -> None:
        """Raise Unreadable if there are *refusals*, all of which are reported."""
        for finding in refusals[:-1]:
            self._findings.add(finding)
        if refusals:
            raise Unreadable(refusals[-1].place, refusals[-1].text, refusals[-1].path)

    def _include(self, tree: Map, folder: str, sources: Sources, within: tuple[str, ...]) -> None:
        """Put what *tree* includes below it. As with Compose, the first include wins."""
        entries = Spot(tree, self._findings).at("include").each()
        included = [(spot.place, self._included(spot, folder, sources, within)) for spot in entries]
        tree.pop("include", None)
        for place, other in included:
            for section in filter(other.get, SECTIONS):
                base = as_base(other[section], sources.budget, place)
                at = tree.places.get(section, other.place_of(section))
                tree.put(section, merge(base, tree.get(section), (section,)), at)

    def _included(self, spot: Spot, folder: str, sources: Sources, within: tuple[str, ...]) -> Map:
        entry = spot.value if isinstance(spot.value, Map) else Map({"path": spot.value})
        paths = [posixpath.normpath(posixpath.join(folder, p)) for p in _texts(entry.get("path"))]
        if not paths:
            raise Unreadable(spot.place, "names no path", path_text(spot.path))
        if paths[0] in within:
            raise Unreadable(spot.place, f"{paths[0]} includes itself", path_text(spot.path))
        if len(within) > CHAIN_MAX:
            text = f"more than {CHAIN_MAX} files include each other in a row"
            raise Unreadable(spot.place, text, path_text(spot.path))
        own = posixpath.dirname(paths[0])
        if entry.get("project_directory"):
            own = posixpath.join(folder, text_of(entry["project_directory"]))
        env_files = [posixpath.join(folder, path) for path in _texts(entry.get("env_file"))]
        theirs = sources.join(own, *(env_files or [".env"]), wanted=bool(env_files))
        tree = self.load(self.parse(paths, theirs), own, theirs, within)
        if sources.fills:
            _give_values(tree, theirs)
        return tree


class _Bases:
    """Resolves `extends`. Each file is read once, and each service resolved once."""

    def __init__(self, loader: _Loader, sources: Sources) -> None:
        self._loader = loader
        self._sources = sources
        self._files: dict[str, Map] = {}
        self._done: dict[tuple[str, str], _Extended] = {}

    def extend(self, tree: Map, path: str) -> None:
        """Give each service of the document *tree* what it extends."""
        self._done.clear()  # the documents of one file have the same path
        if services := tree.get("services"):
            tree["services"] = services.mapped(
                lambda name, _, __: self._extended(services, name, path, ()).service
            )

    def _services_of(self, path: str) -> Map:
        if path not in self._files:
            services = Map()
            for document in self._loader.parse([path], self._sources):
                tree = self._loader.prepare(document, posixpath.dirname(path), self._sources, [])
                services = merge(services, tree.get("services"), ("services",))
            self._files[path] = services
        return self._files[path]

    def _extended(
        self, services: Map, name: str, path: str, within: tuple[tuple[str, str], ...]
    ) -> _Extended:
        service: Map = services[name]
        if "extends" not in service:
            return _Extended(service, 0)
        if (path, name) in self._done:
            return self._done[path, name]
        spot = Spot(service, Findings(), ("services", name)).at("extends")
        where = path_text(spot.path)
        too_long = f"more than {CHAIN_MAX} services extend each other in a row"
        if (path, name) in within:
            raise Unreadable(spot.place, "extends itself", where)
        if len(within) >= CHAIN_MAX:
            raise Unreadable(spot.place, too_long, where)
        base_path, base_name = spot.at("file").text(path), spot.at("service").text()
        if base_path != path:
            services = self._services_of(base_path)
        if base_name not in services:
            known = names_text(services)
            text = f"there is no service {base_name!r} in {base_path}; there are {known}"
            raise Unreadable(spot.place, text, where)
        base, length = self._extended(services, base_name, base_path, (*within, (path, name)))
        if length >= CHAIN_MAX:
            raise Unreadable(spot.place, too_long, where)
        made = merge(as_base(base, self._sources.budget, spot.place), service, ("services", name))
        del made["extends"]
        self._done[path, name] = _Extended(made, length + 1)
        return self._done[path, name]


def _give_values(tree: Map, sources: Sources) -> None:
    """Give variables that have no value the ones of an included project's own env files."""
    for service in (tree.get("services") or {}).values():
        variables = service.get("environment") or {}
        for name in [name for name, value in variables.items() if value is None]:
            variables[name] = sources.variables.get(name)
            sources.inputs.note_lookup(Spot(None, Findings(), (), tree.place), name)
            sources.budget.spend(tree.place, 0, len(variables[name] or ""))


def _give_contexts(tree: Map, folder: str) -> None:
    """Make *folder* the context of the builds that name none."""
    for service in (tree.get("services") or {}).values():
        if isinstance(build := service.get("build"), Map):
            build.setdefault("context", posixpath.normpath(folder))


def _texts(value: Any) -> list[str]:
    return [text_of(one) for one in (value if isinstance(value, list) else [value]) if one]


def _take_out_inactive(tree: Map, chosen: Collection[str], findings: Findings) -> dict[str, Map]:
    """Take out the services that are for other profiles, and return them."""
    services = tree.get("services")
    if not isinstance(services, Map):
        return {}
    inactive = {}
    for name in list(services):
        profiles = {text_of(one) for one in services[name].get("profiles") or ()}
        if profiles and not profiles & set(chosen) and "*" not in chosen:
            spot = Spot(services, findings, ("services",), services.place).at(name)
            wanted = " or ".join(sorted(profiles - {""}))
            spot.remark(f"is left out: it is for the profile {wanted} (--profile)")
            inactive[name] = services.pop(name)
    return inactive
