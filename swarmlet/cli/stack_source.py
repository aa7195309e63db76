"""`swarmlet stack source`: the files from which a revision was deployed."""

from __future__ import annotations

import base64
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.declare import Between, argument, command, option, pass_app
from swarmlet.cli.stack_history import path_of


@command()
@option("--revision", type=Between(1), help="Default: the one that was deployed last.")
@option("-o", "--output", metavar="DIRECTORY", help="Write the files to this new directory.")
@argument("stack")
@pass_app
def source(app: App, stack: str, revision: int | None, output: str | None) -> None:
    """Show the files that a stack was deployed from, without the content of secrets.

    swarmlet stack source shop
    swarmlet stack source --output shop shop
    """
    found = app.client.get(f"{path_of(stack)}/source", revision=revision)
    names = dict.fromkeys([*found["Paths"], *found["Files"]])
    files = {name: base64.b64decode(found["Files"][name]) for name in names}
    if output is None:
        _print(files)
    else:
        _write(Path(output), files, found["Executable"])
        emit(f"The files of revision {found['Revision']} are in {output}. To deploy them there:")
        emit(f"  {shlex.join(_deploy_command(stack, found))}")
    if found["Withheld"]:
        progress(f"Not kept, being secret or too large: {', '.join(found['Withheld'])}")
    if found["OnNode"]:
        progress(
            f"Services mount {', '.join(found['OnNode'])} from where these files were deployed. "
            "Deploy them from there, or write those paths as absolute ones."
        )


def _print(files: Mapping[str, bytes]) -> None:
    """One file is printed as it is. Of several, each has a heading, as with head(1)."""
    for number, (name, data) in enumerate(files.items()):
        if len(files) > 1:
            emit(f"{'\n' * bool(number)}# ==> {name} <==")
        text = data.decode(errors="replace")
        is_text = text.encode() == data and "".join(text.split()).isprintable()
        if is_text or (len(files) == 1 and not sys.stdout.isatty()):
            emit(text.removesuffix("\n"))
        else:
            emit(f"# {len(data)} bytes that are not plain text; --output writes them")


def _write(folder: Path, files: Mapping[str, bytes], executable: list[str]) -> None:
    if outside := [name for name in files if name.startswith("/") or ".." in name.split("/")]:
        raise Failure(f"the revision has a file {outside[0]!r}, which is outside its directory")
    try:
        if folder.exists() and any(folder.iterdir()):
            raise Failure(f"{folder} is not empty; name a new directory")
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # variables may be confidential
        for name, data in files.items():
            (path := folder / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
            path.chmod(0o755 if name in executable else 0o644)
    except OSError as exc:
        raise Failure(f"{exc.filename}: {exc.strerror}") from None


def _deploy_command(stack: str, found: Mapping[str, Any]) -> list[str]:
    if found["Format"] == "kubernetes":
        return ["swarmlet", "apply", "--namespace", stack, "-f", found["Paths"][0]]
    words = ["swarmlet", "stack", "deploy", "--keep-secrets", *["--no-build"] * found["Builds"]]
    for flag, key in (("-c", "Paths"), ("--env-file", "EnvFiles"), ("--profile", "Profiles")):
        words += (word for value in found[key] for word in (flag, value))
    return [*words, stack]
