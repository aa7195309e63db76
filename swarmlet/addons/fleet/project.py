"""The files of a Compose project as they travel to sites, where each fills in its own variables.

The hub has the files of all sites. It finds the share of one by translating the project as that
site would, and noting which files are read and which variables are looked up.
"""

from __future__ import annotations

import base64
import errno
import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, field, replace
from functools import partial
from typing import Protocol

from swarmlet.fields.errors import SpecError
from swarmlet.model.fleet import SITE_NAME
from swarmlet.stack.compose.environment import PROJECT_NAME, NoFile, Sources
from swarmlet.stack.compose.interpolation import write_variables
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.stack.unattended import hide_values, without_values
from swarmlet.util.records import dataclass


class Unusable(Exception):
    """What is wrong with the files. The text has no value of the site's variables."""


class Files(Protocol):
    """As those of Sources."""

    def read(self, path: str) -> bytes: ...

    def list_files(self, path: str) -> Mapping[str, bool]: ...


class _Uses:
    """What one translation has used."""

    def __init__(self) -> None:
        self.files: set[str] = set()
        self.listings: dict[str, Mapping[str, bool]] = {}
        #: By the path of their env file; "" has those of the site and of the hub's shell.
        self.variables: dict[str, dict[str, str]] = {}
        #: While an env file is read. What it refers to becomes a part of its values.
        self.is_paused = False


class _TrackedVariables(Mapping[str, str]):
    def __init__(self, values: Mapping[str, str], uses: _Uses, path: str) -> None:
        self._values, self._uses, self._used = values, uses, uses.variables.setdefault(path, {})

    def __getitem__(self, name: str) -> str:
        value = self._values[name]
        if not self._uses.is_paused:
            self._used[name] = value
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


@dataclass(frozen=True)
class _TrackedSources(Sources):
    uses: _Uses = field(default_factory=_Uses)

    def project_variables(self, path: str, earlier: Mapping[str, str]) -> Mapping[str, str]:
        self.uses.is_paused = True
        try:
            return _TrackedVariables(super().project_variables(path, earlier), self.uses, path)
        finally:
            self.uses.is_paused = False


@dataclass(frozen=True, kw_only=True)
class Project:
    stack: str
    directory: str
    paths: Sequence[str] = ()
    env_files: Sequence[str] = ()
    profiles: Sequence[str] = ()
    #: The variables of the command's environment that the files name.
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    #: By path, with a character for each byte.
    files: Mapping[str, str] = field(default_factory=dict, repr=False)
    #: Of a site's share: why the files cannot be used there. It then has none of them.
    fault: str = ""
    #: What list_files() returns for each path that a service binds.
    listings: Mapping[str, Mapping[str, bool]] = field(default_factory=dict, repr=False)

    def pack(self) -> str:
        return base64.b64encode(zlib.compress(json.dumps(asdict(self)).encode(), 9)).decode()

    @classmethod
    def unpack(cls, text: str) -> Project:
        fields = json.loads(zlib.decompress(base64.b64decode(text)))
        return cls(**{name: fields[name] for name in fields.keys() & cls.__annotations__.keys()})

    def read(self, path: str) -> bytes:
        if path not in self.files:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return self.files[path].encode("latin-1")

    def list_files(self, path: str) -> Mapping[str, bool]:
        if path not in self.listings:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return self.listings[path]

    def share_of(self, site: str, variables: Mapping[str, str]) -> tuple[Project, dict[str, str]]:
        """Return only the files and variables that *site* uses, and those of its own *variables*.

        An env file of the project keeps only the variables that are used, unless a service or a
        secret takes the whole file.
        """
        try:
            stack = self._translate(site, variables, self, uses := _Uses())
            used = uses.variables.pop("")
            files = {
                path: write_variables(found).encode().decode("latin-1")
                for path, found in uses.variables.items()
            }
            share = replace(
                self,
                files=files | {path: self.files[path] for path in sorted(uses.files)},
                listings=uses.listings,
                variables={
                    name: value
                    for name, value in self.variables.items()
                    if name in used and name not in variables
                },
            )
            own = {name: value for name, value in variables.items() if name in used}
            if share.translate(site, own) != stack:
                raise Unusable(
                    "an env file is used in two ways that disagree; make two files of it"
                )
        except Unusable as exc:
            return self if self.fault else Project(
                stack=self.stack, directory="/", fault=str(exc)
            ), {}
        return share, own

    def translate(
        self, site: str, variables: Mapping[str, str], files: Files | None = None
    ) -> Stack:
        """Return the stack of *site*, without its builds. Raises Unusable."""
        return self._translate(site, variables, files or self, _Uses())

    def _translate(
        self, site: str, variables: Mapping[str, str], files: Files, uses: _Uses
    ) -> Stack:
        if self.fault:
            raise Unusable(self.fault)

        def read_and_note(path: str) -> bytes:
            data = files.read(path)
            if not uses.is_paused:
                uses.files.add(path)
            return data

        def list_and_note(path: str) -> Mapping[str, bool]:
            return uses.listings.setdefault(path, files.list_files(path))

        hidden = partial(hide_values, variables=variables)
        values = {**self.variables, **variables, PROJECT_NAME: self.stack, SITE_NAME: site}
        tracked = _TrackedVariables(values, uses, "")
        sources = _TrackedSources(
            read_and_note,
            tracked,
            self.directory,
            env_files=self.env_files,
            list_files=list_and_note,
            uses=uses,
        )
        findings = Findings()
        try:
            stack = write_stack(
                self.stack, load(self.paths, sources, findings, self.profiles), findings
            )
        except Unreadable as exc:
            findings.add(exc.finding)
        except (NoFile, SpecError) as exc:
            raise Unusable(hidden(str(exc))) from None
        if findings.refusals:
            raise Unusable(hidden("\n".join(map(str, findings.refusals))))
        return without_values(load_stack(dump_stack(stack)), variables, f"{self.directory}/")
