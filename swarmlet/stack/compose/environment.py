"""Finds the files and the variables of a Compose project, as Compose does.

Pure but for *read*, which is given: it returns the content of a path, or raises an OSError.
"""

from __future__ import annotations

import posixpath
from collections import ChainMap
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field, replace
from functools import partial
from typing import Any, NamedTuple

from swarmlet.files.textfiles import decode
from swarmlet.stack.compose.interpolation import read_variables
from swarmlet.stack.document import Budget, Path, Place, Spot, Unreadable
from swarmlet.util.records import dataclass

#: Where a file is looked for if none is named, as Compose does; then the one that changes it.
NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
PROJECT_NAME = "COMPOSE_PROJECT_NAME"
ENV_FILES = "COMPOSE_ENV_FILES"


class Lookup(NamedTuple):
    """A variable, and where the files use it."""

    name: str
    place: Place
    path: Path
    #: It has neither a value nor a default.
    is_unset: bool


@dataclass
class Inputs:
    """What one translation has read. The paths are absolute."""

    files: dict[str, bytes] = field(default_factory=dict)
    #: Which of them are Compose files, and which may be run.
    documents: set[str] = field(default_factory=set)
    executable: set[str] = field(default_factory=set)
    env_files: dict[str, dict[str, str]] = field(default_factory=dict)
    #: Which of those have the variables of the project, and not of one that it includes.
    of_project: set[str] = field(default_factory=set)
    #: The path and the key of each value in an env file that names a variable which is not set.
    incomplete: list[tuple[str, str]] = field(default_factory=list)
    lookups: list[Lookup] = field(default_factory=list)

    def note_lookup(self, spot: Spot, name: str, *, is_unset: bool = False) -> None:
        self.lookups.append(Lookup(name, spot.place, spot.path, is_unset))


@dataclass(frozen=True)
class Sources:
    """What the reader may see of the machine. *variables* are those of the process."""

    read: Callable[[str], bytes]
    variables: Mapping[str, str] = frozendict()
    #: where the paths on the command line begin
    directory: str = "/"
    #: whether the values of variables are put in
    fills: bool = True
    #: The files of `--env-file`, which are read in place of `.env`.
    env_files: Sequence[str] = ()
    budget: Budget = field(default_factory=Budget)
    #: Given if the files are on no node (binds.py). Returns the files at or below a path, and for
    #: each whether it may be run. A path that is a file has the one name "". Raises OSError.
    list_files: Callable[[str], Mapping[str, bool]] | None = None
    #: Whether a secret whose file or variable is missing is left without content.
    keeps_secrets: bool = False
    inputs: Inputs = field(default_factory=Inputs)

    def absolute(self, path: str) -> str:
        return posixpath.normpath(posixpath.join(self.directory, path))

    def content(self, path: str) -> bytes:
        """Read a file, and count it against the budget. Raises OSError and Unreadable."""
        data = self.inputs.files[self.absolute(path)] = self.read(path)
        self.budget.spend(Place(path, 0), 1, len(data))
        return data

    def variables_in(
        self,
        path: str,
        known: Mapping[str, str],
        earlier: Mapping[str, str],
        remark: Callable[[str], None] = lambda _: None,
    ) -> dict[str, str]:
        """Read an env file as read_variables() does. Raises OSError, ValueError and Unreadable."""

        def incomplete(name: str) -> None:
            self.inputs.incomplete.append((self.absolute(path), name))
            remark(  # which one is not said: it may be the end of a password
                f"{name} names a variable that is not set, and taken as empty; to keep a $, put "
                "the value in single quotes"
            )

        spend = partial(self.budget.spend, Place(path, 0))
        found = read_variables(decode(self.content(path)), known, earlier, incomplete, spend)
        self.inputs.env_files[self.absolute(path)] = found
        return found

    def join(self, folder: str, *env_files: str, wanted: bool) -> Sources:
        """Add the variables of files; those of the process take precedence. Raises Unreadable.

        Without *wanted*, a file may be missing.
        """
        layers: list[Any] = []
        for name in env_files:
            path = posixpath.join(folder, name)
            try:
                layers.insert(0, self.project_variables(path, ChainMap(*layers)))
            except OSError as exc:
                if wanted or not isinstance(exc, FileNotFoundError | IsADirectoryError):
                    raise Unreadable(Place(path, 0), exc.strerror or "cannot be read") from None
            except ValueError as exc:
                raise Unreadable(Place(path, 0), str(exc)) from None
        layers.insert(0, self.variables)
        return replace(self, variables=ChainMap(*layers))

    def project_variables(self, path: str, earlier: Mapping[str, str]) -> Mapping[str, str]:
        """Read one file for join(). A subclass can note which of its variables are used."""
        return self.variables_in(path, self.variables, earlier)


def find_project(paths: Sequence[str], sources: Sources) -> tuple[Sequence[str], Sources]:
    """Return the Compose files, and *sources* with the project's variables. Raises Unreadable.

    Without *paths*, the `.env` of the current directory may name the files. The `.env` beside the
    first file is read in any case, unless other env files are named.
    """
    here = sources.directory
    if env_files := sources.env_files or listed(sources.variables.get(ENV_FILES)):
        sources = sources.join(here, *env_files, wanted=True)
        return paths or _find_files(sources), sources
    if not paths:
        sources = _with_dotenv(sources, here)
        paths = _find_files(sources)
        if not posixpath.dirname(paths[0]):
            return paths, sources
    return paths, _with_dotenv(sources, posixpath.join(here, posixpath.dirname(paths[0])))


def listed(text: str | None, separator: str = ",") -> list[str]:
    return [one.strip() for one in (text or "").split(separator) if one.strip()]


def _with_dotenv(sources: Sources, folder: str) -> Sources:
    if sources.variables.get("COMPOSE_DISABLE_ENV_FILE", "").lower() in ("1", "t", "true"):
        return sources
    joined = sources.join(folder, ".env", wanted=False)
    if ENV_FILES not in sources.variables and (more := listed(joined.variables.get(ENV_FILES))):
        return sources.join(folder, ".env", *more, wanted=True)
    return joined


def _find_files(sources: Sources) -> list[str]:
    def exists(path: str) -> bool:
        try:
            sources.read(path)
        except OSError as exc:  # any other error is reported when the file is loaded
            return not isinstance(exc, FileNotFoundError)
        return True

    separator = sources.variables.get("COMPOSE_PATH_SEPARATOR") or ":"
    if named := listed(sources.variables.get("COMPOSE_FILE"), separator):
        return named
    for name in filter(exists, NAMES):
        # Of several, the one that is spelled as the file is.
        others = (one.replace(".", ".override.") for one in (name, *NAMES))
        other = next(filter(exists, others), None)
        return [name, other] if other else [name]
    raise NoFile(f"there is no {NAMES[0]} here; name the file with -c")


class NoFile(Exception):
    """No Compose file was named, and none was found."""
