"""What a revision keeps of a Compose project: files that give the same stack again. Pure.

No secret's content is among them. Env files are rewritten, because they may have the values of
secrets, and of variables that the stack does not use.
"""

from __future__ import annotations

import base64
import posixpath
from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.model.stacksource import pack_source
from swarmlet.stack.compose.environment import NAMES, Lookup
from swarmlet.stack.compose.interpolation import write_variables
from swarmlet.stack.compose.loader import Project
from swarmlet.stack.document import Findings, Spot

#: A shorter secret would be found in any text.
SEARCHED_FROM = 6
ENV_FILE, OTHER_ENV_FILE = ".env", "variables.env"
UNSET = "is not set, and has no default; set it, or write ${%s:-} if it may be empty"


def _used(project: Project) -> Iterator[Lookup]:
    """Leaves out the lookups for what is not deployed: anchors, builds and other profiles."""
    for lookup in project.sources.inputs.lookups:
        section, name, key = (*lookup.path, "", "", "")[:3]
        is_left_out = section == "services" and (name in project.inactive or key == "build")
        if not (is_left_out or str(section).startswith("x-")):
            yield lookup


def unset_variables(project: Project) -> dict[str, str]:
    """For each variable that is taken as empty, the sentence that refuses it."""
    inputs, found = project.sources.inputs, dict[str, str]()
    used = {*_secret_variables(project)}
    for one in _used(project):
        used.add(one.name)
        if one.is_unset:
            found.setdefault(one.name, f"{one.place}: the variable {one.name} {UNSET % one.name}")
    whole = _env_files(project)
    for path, name in inputs.incomplete:
        if name in used or path in whole:
            # Which one is not said: it may be the end of a password.
            advice = "write ${NAME:-} if it may be empty, or single quotes to keep a $"
            text = f"{path}: {name} names a variable that is not set; set it, or {advice}"
            found.setdefault(f"{name} in {posixpath.basename(path)}", text)
    return found


def _secrets(project: Project) -> list[Spot]:
    return [spot for _, spot in Spot(project.tree, Findings()).at("secrets").entries()]


def _secret_variables(project: Project) -> set[str]:
    return {spot.at("environment").text() for spot in _secrets(project)} - {""}


def _env_files(project: Project) -> set[str]:
    """Those of which services get every variable."""
    services = Spot(project.tree, Findings()).at("services").entries()
    return {one.at("path").text() for _, spot in services for one in spot.at("env_file").each()}


def write_source(
    project: Project, secrets: Mapping[str, Mapping[str, Any]], *, has_builds: bool
) -> str:
    """*secrets* are those of the translated stack."""
    inputs, variables = project.sources.inputs, project.sources.variables
    contents = {base64.b64decode(one["Data"]).strip() for one in secrets.values()} - {b""}
    secret_names, used = _secret_variables(project), {one.name for one in _used(project)}

    def has_secret(data: bytes) -> bool:
        searched = (one for one in contents if len(one) >= SEARCHED_FROM)
        return data.strip() in contents or any(one in data for one in searched)

    def env_file(values: Mapping[str, str]) -> bytes:
        lines = (
            f'{name}="${{{name}:?set it, since it has the content of a secret and was not kept}}"\n'
            if name in secret_names or has_secret(value.encode(errors="surrogateescape"))
            else write_variables({name: value})
            for name, value in values.items()
        )
        return "".join(lines).encode(errors="surrogateescape")

    files = {
        path: data
        for path, data in inputs.files.items()
        if path in inputs.documents or not has_secret(data)
    }
    whole = _env_files(project)
    for path, values in inputs.env_files.items():
        files[path] = env_file({k: v for k, v in values.items() if k in used or path in whole})
    for path in inputs.of_project - whole:
        files.pop(path, None)
    for spot in _secrets(project):
        files.pop(spot.at("file").text(), None)
    own = {name: variables[name] for name in sorted(used) if name in variables}
    path, env_files = posixpath.join(project.folder, ENV_FILE), []
    if path in whole and not own.items() <= inputs.env_files.get(path, {}).items():
        env_files.append(path := posixpath.join(project.folder, OTHER_ENV_FILE))
    if own and path not in whole:
        files[path] = env_file(own)
    paths = [project.sources.absolute(one) for one in project.paths]
    if (stdin := project.sources.absolute("-")) in paths:
        paths[paths.index(stdin)] = name = posixpath.join(project.folder, NAMES[0])
        files[name] = files.pop(stdin, b"")
    on_node = project.mounted if project.sources.list_files is None else ()
    return pack_source(
        files,
        root=posixpath.commonpath([project.folder, *map(posixpath.dirname, files)]),
        lists={
            "Paths": paths,
            "EnvFiles": env_files,
            "Executable": sorted(inputs.executable & files.keys()),
            "Withheld": sorted({*inputs.files.keys() - files.keys() - inputs.of_project - {stdin}}),
            "OnNode": sorted(on_node),
        },
        Format="compose",
        Profiles=list(project.profiles),
        Builds=has_builds,
    )
