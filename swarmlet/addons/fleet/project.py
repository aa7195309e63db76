"""The files of a Compose project as they travel to sites, where each fills in its own variables.

The hub has the files of all sites. It finds the share of one by translating the project as that
site would, and noting which files are read and which variables are looked up.
"""

from __future__ import annotations

import base64
import errno
import json
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, field, replace

from swarmlet.fields.errors import SpecError
from swarmlet.stack.compose.environment import PROJECT_NAME, NoFile, Sources
from swarmlet.stack.compose.interpolation import write_variables
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.util.records import dataclass

#: The variable that has the name of the site.
SITE_NAME = "SWARMLET_SITE"
#: Shorter values of a site's variables are not hidden in errors: they would match everywhere.
HIDDEN_FROM = 4


class Unusable(Exception):
    """What is wrong with the files. The text has no value of the site's variables."""


class _Uses:
    """What one translation has used."""

    def __init__(self) -> None:
        self.files: set[str] = set()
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

    def share_of(self, site: str, variables: Mapping[str, str]) -> tuple[Project, dict[str, str]]:
        """Return only the files and variables that *site* uses, and those of its own *variables*.

        An env file of the project keeps only the variables that are used, unless a service or a
        secret takes the whole file.
        """
        try:
            stack, _ = self._translate(site, variables, self.read, uses := _Uses())
            used = uses.variables.pop("")
            files = {
                path: write_variables(found).encode().decode("latin-1")
                for path, found in uses.variables.items()
            }
            share = replace(
                self,
                files=files | {path: self.files[path] for path in sorted(uses.files)},
                variables={
                    name: value
                    for name, value in self.variables.items()
                    if name in used and name not in variables
                },
            )
            own = {name: value for name, value in variables.items() if name in used}
            if share.translate(site, own)[0] != stack:
                raise Unusable(
                    "an env file is used in two ways that disagree; make two files of it"
                )
        except Unusable as exc:
            return self if self.fault else Project(
                stack=self.stack, directory="/", fault=str(exc)
            ), {}
        return share, own

    def translate(
        self, site: str, variables: Mapping[str, str], read: Callable[[str], bytes] | None = None
    ) -> tuple[Stack, list[str]]:
        """Return the stack of *site*, without its builds, and remarks. Raises Unusable."""
        return self._translate(site, variables, read or self.read, _Uses())

    def _translate(
        self, site: str, variables: Mapping[str, str], read: Callable[[str], bytes], uses: _Uses
    ) -> tuple[Stack, list[str]]:
        if self.fault:
            raise Unusable(self.fault)

        def read_and_note(path: str) -> bytes:
            data = read(path)
            if not uses.is_paused:
                uses.files.add(path)
            return data

        def hidden(text: str) -> str:
            for value in sorted(variables.values(), key=len, reverse=True):
                text = text.replace(value, "***") if len(value) >= HIDDEN_FROM else text
            return text

        values = {**self.variables, **variables, PROJECT_NAME: self.stack, SITE_NAME: site}
        tracked = _TrackedVariables(values, uses, "")
        sources = _TrackedSources(
            read_and_note, tracked, self.directory, env_files=self.env_files, uses=uses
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
        if local := sorted(stack.relative_paths) or stack.bound:
            advice = "use a config or a volume, or an absolute path that the sites have"
            raise Unusable(
                hidden(f"{local[0]}: a relative bind mount cannot go to sites; {advice}")
            )
        return load_stack(dump_stack(stack)), [hidden(str(one)) for one in findings.remarks]
