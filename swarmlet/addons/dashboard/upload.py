"""Translates the files of the deploy form, and sees no file and no variable of this host. Pure."""

from __future__ import annotations

import base64
import errno
import posixpath
from collections.abc import Callable, Collection, Mapping

from swarmlet.fields.reader import Fields
from swarmlet.files.textfiles import decode
from swarmlet.stack.checks import DeployError
from swarmlet.stack.compose.environment import NAMES, PROJECT_NAME, Sources
from swarmlet.stack.compose.interpolation import read_variables
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.source import ENV_FILE
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.unattended import without_values

#: Where the uploaded files are said to be. A name in capitals gives no stack its name by default.
FOLDER = "/UPLOAD"
MISSING = "it is not among the uploaded files"


def _whole(path: str) -> str:
    return posixpath.normpath(posixpath.join(FOLDER, path))


class _Files:
    """A browser does not always tell the directory of a file. One that was uploaded without any
    stands for a path with its name, but only for one: two such paths are two files.
    """

    def __init__(self, files: Mapping[str, bytes], executable: Collection[str]) -> None:
        self._files = files
        self._executable = set(map(_whole, executable))
        self._taken_for: dict[str, str] = {}

    def read(self, asked: str) -> bytes:
        path, name = _whole(asked), posixpath.basename(asked)
        found = path if path in self._files else _whole(name)
        if found not in self._files or not path.startswith(f"{FOLDER}/"):
            raise FileNotFoundError(errno.ENOENT, MISSING)
        if (other := self._taken_for.setdefault(found, path)) != path:
            number = errno.ENOENT if name == ENV_FILE else errno.EEXIST  # each project may have one
            advice = "upload both with their directories"
            raise OSError(number, f"the one uploaded {name} cannot be this and {other}; {advice}")
        return self._files[found]

    def list_files(self, asked: str) -> dict[str, bool]:
        folder = f"{_whole(asked)}/"
        below = [path for path in self._files if path.startswith(folder)]
        if not below or not folder.startswith(f"{FOLDER}/"):
            return {"": _whole(asked) in self._executable}
        return {path.removeprefix(folder): path in self._executable for path in below}


def read_upload(fields: Fields, note: Callable[[str], None]) -> Stack:
    """*fields* are those that deploy.py describes. Raises DeployError, SpecError, ValueError."""
    name, paths = fields.text("Name"), fields.texts("Paths") or NAMES[:1]
    files = {
        _whole(path): base64.b64decode(data) for path, data in fields.text_map("Files").items()
    }
    files[_whole(paths[0])] = fields.text("Compose").encode()
    env_files = fields.texts("EnvFiles")
    env_file = env_files[-1] if env_files else posixpath.join(posixpath.dirname(paths[0]), ENV_FILE)
    variables = _add_variables(files, _whole(env_file), fields.text("Variables"))
    uploaded = _Files(files, fields.texts("Executable"))
    sources = Sources(
        uploaded.read,
        variables | ({PROJECT_NAME: name} if name else {}),
        FOLDER,
        env_files=env_files,
        list_files=uploaded.list_files,
        keeps_secrets=fields.flag("KeepSecrets"),
    )
    findings, stack = Findings(), None
    try:
        project = load(paths, sources, findings, fields.texts("Profiles"))
        if not (name or project.tree.get("name")):
            raise DeployError("the stack needs a name: type one, or write `name:` in the file")
        stack = write_stack(project.name, project, findings)
    except Unreadable as exc:
        findings.add(exc.finding)
    for remark in findings.remarks:
        note(str(remark))
    if findings.refusals or stack is None:
        raise DeployError("\n".join(map(str, findings.refusals)))
    for service in stack.builds:
        note(f"service {service}: `build:` is skipped, so its image must exist already")
    return without_values(stack, {}, f"{FOLDER}/")


def _add_variables(files: dict[str, bytes], path: str, typed: str) -> dict[str, str]:
    """Append the *typed* variables to the env file at *path*, and return them.

    The lines of that file may need them, and they may name the variables of that file.
    """
    if not typed:
        return {}
    where = "the variables"
    try:
        alone = read_variables(typed, {})
        where = path
        attached = decode(files.get(path, b""))
        variables = read_variables(typed, {}, read_variables(attached, alone))
    except ValueError as exc:
        raise DeployError(f"{where}: {exc}") from None
    files[path] = f"{attached}\n{typed}".encode()
    return variables
