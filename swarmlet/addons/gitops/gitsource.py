"""A git repository as a source: the wanted revision is the Compose project of a ref's commit."""

from __future__ import annotations

import errno
import posixpath
from collections.abc import Callable, Mapping
from functools import partial

from swarmlet.addons.gitops.git import Remote, TooLarge
from swarmlet.addons.gitops.source import Access, SourceError, Wanted
from swarmlet.docker.logins import registry_of
from swarmlet.fields.errors import SpecError
from swarmlet.model.gitsource import LOGIN, VARIABLE
from swarmlet.stack.compose.environment import PROJECT_NAME, NoFile, Sources
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.serialization import dump_stack, load_stack

#: Where the repository's files are said to be. No path outside it can be read.
ROOT = "/REPOSITORY"
#: Shorter values of variables are not hidden in errors: they would match everywhere.
HIDDEN_FROM = 4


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
                with self._remote.files(id_) as read:
                    self._last = {id_: self._translate(read)}
            except TooLarge as exc:
                self._last = {id_: str(exc)}
        if isinstance(found := self._last[id_], str):
            raise SourceError(found)
        return found

    def _translate(self, read: Callable[[str], bytes]) -> Stack | str:
        """Return the stack, or what is wrong with the files."""
        access = self._access
        variables = {
            name.removeprefix(VARIABLE): value
            for name, value in access.credentials.items()
            if name.startswith(VARIABLE)
        }
        stack, faults = read_project(access.stack, read, access.settings, variables)
        if stack is not None and not faults:
            return stack
        text = "\n".join(faults).replace(f"{ROOT}/", "")
        for value in sorted(variables.values(), key=len, reverse=True):
            text = text.replace(value, "***") if len(value) >= HIDDEN_FROM else text
        return text

    def _auth_headers(self, image: str) -> dict[str, str]:
        login = self._access.credentials.get(f"{LOGIN}{registry_of(image)}")
        return {"X-Registry-Auth": login} if login else {}


def read_project(
    name: str,
    read: Callable[[str], bytes],
    settings: Mapping[str, str],
    variables: Mapping[str, str],
) -> tuple[Stack | None, list[str]]:
    """Return the stack and its faults. *read* takes paths from the repository's root."""
    path = posixpath.normpath(posixpath.join(ROOT, settings.get("Path", "")))
    is_file = path.endswith((".yaml", ".yml"))
    folder = posixpath.dirname(path) if is_file else path

    def read_inside(asked: str) -> bytes:
        whole = posixpath.normpath(posixpath.join(folder, asked))
        if not whole.startswith(f"{ROOT}/") or not whole.isprintable():
            raise PermissionError(errno.EACCES, "it is outside the repository")
        return read(whole.removeprefix(f"{ROOT}/"))

    findings, sources = Findings(), Sources(read_inside, {**variables, PROJECT_NAME: name}, folder)
    try:
        project = load([posixpath.basename(path)] if is_file else [], sources, findings)
        stack = write_stack(name, project, findings)
        faults = [str(one) for one in findings.refusals] or _unusable(stack)
    except Unreadable as exc:
        return None, [*map(str, findings.refusals), str(exc.finding)]
    except NoFile:
        return None, [
            f"there is no compose.yaml in {settings.get('Path') or 'its root'}; see --path"
        ]
    except SpecError as exc:
        return None, [str(exc)]
    return load_stack(dump_stack(stack)), faults  # without its builds: their images must exist


def _unusable(stack: Stack) -> list[str]:
    if stack.relative_paths or stack.bound:
        paths = ", ".join(sorted(stack.relative_paths) or stack.bound)
        return [f"{paths}: the repository's files cannot be mounted; give them as `configs`"]
    return []
