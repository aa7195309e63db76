"""A git repository as a source: the wanted revision is the Compose project of a ref's commit."""

from __future__ import annotations

import errno
import posixpath
from collections.abc import Mapping
from functools import partial

from swarmlet.addons.gitops.git import Commit, Remote, TooLarge
from swarmlet.addons.gitops.source import Access, SourceError, Wanted
from swarmlet.docker.logins import registry_of
from swarmlet.fields.errors import SpecError
from swarmlet.model.gitsource import LOGIN, VARIABLE
from swarmlet.stack.compose.environment import PROJECT_NAME, NoFile, Sources
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.serialization import dump_stack, load_stack
from swarmlet.stack.unattended import hide_values, without_values

#: Where the repository's files are said to be. No path outside it can be read.
ROOT = "/REPOSITORY"


class GitSource:
    def __init__(self, access: Access) -> None:
        self._access = access
        self._remote = Remote(access.settings, access.credentials, access.folder)
        #: The last commit with its stack or its fault, so that it is fetched only once.
        self._last: dict[str, Stack | str] = {}

    def wanted(self) -> Wanted:
        commit, fetched = self._remote.resolve(self._access.settings.get("Ref") or "HEAD")
        return Wanted(id=commit, read=partial(self._read, fetched), auth_headers=self._auth_headers)

    def _read(self, id_: str) -> Stack:
        if id_ not in self._last:
            try:
                with self._remote.files(id_) as commit:
                    self._last = {id_: self._translate(commit)}
            except TooLarge as exc:
                self._last = {id_: str(exc)}
        if isinstance(found := self._last[id_], str):
            raise SourceError(found)
        return found

    def _translate(self, commit: Commit) -> Stack | str:
        """Return the stack, or what is wrong with the files."""
        access = self._access
        variables = {
            name.removeprefix(VARIABLE): value
            for name, value in access.credentials.items()
            if name.startswith(VARIABLE)
        }
        stack, faults = read_project(access.stack, commit, access.settings, variables)
        if stack is not None and not faults:
            return without_values(stack, variables, f"{ROOT}/")
        return hide_values("\n".join(faults).replace(f"{ROOT}/", ""), variables)

    def _auth_headers(self, image: str) -> dict[str, str]:
        login = self._access.credentials.get(f"{LOGIN}{registry_of(image)}")
        return {"X-Registry-Auth": login} if login else {}


def read_project(
    name: str,
    commit: Commit,
    settings: Mapping[str, str],
    variables: Mapping[str, str],
) -> tuple[Stack | None, list[str]]:
    """Return the stack and its faults."""
    path = posixpath.normpath(posixpath.join(ROOT, settings.get("Path", "")))
    is_file = path.endswith((".yaml", ".yml"))
    folder = posixpath.dirname(path) if is_file else path

    def inside(asked: str) -> str:
        whole = posixpath.normpath(posixpath.join(folder, asked))
        if not f"{whole}/".startswith(f"{ROOT}/") or not whole.isprintable():
            raise PermissionError(errno.EACCES, "it is outside the repository")
        return posixpath.relpath(whole, ROOT)

    findings = Findings()
    sources = Sources(
        lambda asked: commit.read(inside(asked)),
        {**variables, PROJECT_NAME: name},
        folder,
        list_files=lambda asked: commit.list_files(inside(asked)),
    )
    try:
        project = load([posixpath.basename(path)] if is_file else [], sources, findings)
        stack = write_stack(name, project, findings)
        faults = [str(one) for one in findings.refusals]
    except Unreadable as exc:
        return None, [*map(str, findings.refusals), str(exc.finding)]
    except NoFile:
        return None, [
            f"there is no compose.yaml in {settings.get('Path') or 'its root'}; see --path"
        ]
    except SpecError as exc:
        return None, [str(exc)]
    return load_stack(dump_stack(stack)), faults  # without its builds: their images must exist
