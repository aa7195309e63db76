"""`swarmlet cp | export | commit`: files of containers."""

from __future__ import annotations

import base64
import json
import os
import stat
import sys
from contextlib import suppress
from posixpath import basename, dirname
lazy import tarfile

from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.archives import fed, reading, write_archive
from swarmlet.cli.declare import Choice, argument, command, option, pass_app
from swarmlet.docker.units import human_size
lazy from swarmlet.cli.stack_export import export_stack
lazy from swarmlet.cli.unpacking import unpack
lazy from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO, Any


STAT_HEADER = "x-docker-container-path-stat"
#: Go's os.FileMode.
IS_FOLDER, IS_LINK = 1 << 31, 1 << 27


@command()
@option(
    "-a",
    "--archive",
    is_flag=True,
    help="Into a container: its user owns the files. Out of one: keep their owners (needs root).",
)
@option("-L", "--follow-link", is_flag=True, help="Follow a symbolic link at SOURCE.")
@option("-q", "--quiet", is_flag=True, help="Show no progress.")
@argument("source", metavar="[CONTAINER:]SOURCE|-")
@argument("target", metavar="[CONTAINER:]TARGET|-")
@pass_app
def cp(app: App, source: str, target: str, archive: bool, follow_link: bool, quiet: bool) -> None:
    """Copy files or directories between a container and this host.

    - stands for a tar archive on standard input or output.

    swarmlet cp web:/etc/nginx/nginx.conf .
    swarmlet cp index.html web:/var/www/
    """
    container, path = split_place(source)
    other, other_path = split_place(target)
    if container and other:
        raise Misuse("copying between containers is not supported")
    if not container and not other:
        raise Misuse("must specify at least one container source, such as web:/etc")
    if container:
        size = _copy_out(app, container, path, other_path, follow_link, archive)
    else:
        size = _copy_in(app, path, other, other_path, follow_link, archive)
    if not quiet and target != "-" and sys.stderr.isatty():
        sys.stderr.write(f"Successfully copied {human_size(size)} to {target}\n")


def split_place(text: str) -> tuple[str, str]:
    """`web:/etc` -> ("web", "/etc"); what begins like a path has no container in it."""
    if text == "-" or text.startswith(("/", "./", "../")):
        return "", text
    container, colon, path = text.partition(":")
    return (container, path) if colon and "/" not in container else ("", text)


def _stat(app: App, container: str, path: str) -> dict[str, Any]:
    """Raises ClientError: of one that is not there as well."""
    headers = app.client.head(f"/containers/{container}/archive", path=path)
    shown: dict[str, Any] = json.loads(base64.b64decode(headers.get(STAT_HEADER, "")))
    return shown


# Out.


def _copy_out(
    app: App, container: str, path: str, target: str, follow: bool, keep_owners: bool
) -> int:
    if not path:
        raise Misuse(f"{container}: names no path; write {container}:/etc, for example")
    own_name = ""
    if follow:
        with suppress(Refused):  # to the copying itself the daemon gives its reason
            found = _stat(app, container, path)
            if found["mode"] & IS_LINK:
                own_name, path = found["name"], found["linkTarget"]
    if target == "-":
        if sys.stdout.isatty():
            raise Failure("an archive cannot be shown on a terminal; name a target, or use a pipe")
        pieces = app.client.stream("GET", f"/containers/{container}/archive", query={"path": path})
        return sum(sys.stdout.buffer.write(piece) for piece in pieces)
    folder, name = _where_to(target)
    pieces = app.client.stream("GET", f"/containers/{container}/archive", query={"path": path})
    with reading(pieces) as file:
        return unpack(file, folder, name or own_name, keep_owners=keep_owners)


def _where_to(target: str) -> tuple[str, str]:
    """The directory to unpack in, and the name that what comes gets there.

    "" is for its own name, "new/" for one that nothing but a directory may get.
    """
    if os.path.isdir(target):
        return target, ""
    plain = target.rstrip("/")
    parent = os.path.dirname(plain) or "."
    if not os.path.isdir(parent):
        raise Failure(f"invalid output path: directory {parent!r} does not exist")
    return parent, os.path.basename(plain) + ("" if plain == target else "/")


# In.


def _copy_in(
    app: App, source: str, container: str, path: str, follow: bool, keep_owners: bool
) -> int:
    if not path:
        raise Misuse(f"{container}: names no path; write {container}:/srv, for example")
    query = {"noOverwriteDirNonDir": True, "copyUIDGID": keep_owners or None}
    if source == "-":
        if sys.stdin.isatty():
            raise Failure("no archive on standard input; send one: tar -c … | swarmlet cp - …")
        _put(app, container, path, sys.stdin.buffer, query)
        return 0
    try:
        found = os.stat(source, follow_symlinks=follow)
    except OSError as exc:
        raise Failure(f"{source}: {exc.strerror}") from None
    if stat.S_ISSOCK(found.st_mode):
        raise Failure(f"{source} is a socket: a copy would connect to nothing")
    folder, name = _where_into(app, container, path, source, follow)
    sizes: list[int] = []
    with fed(lambda out: sizes.append(pack(out, source, name, follow=follow))) as file:
        _put(app, container, folder, file, query)
    return sum(sizes)


def _where_into(app: App, container: str, path: str, source: str, follow: bool) -> tuple[str, str]:
    """The container's directory to put the archive in, and the name that it begins with."""
    is_folder = os.path.isdir(source) and (follow or not os.path.islink(source))
    content_alone = os.path.basename(source.rstrip("/")) == "."
    name = "." if content_alone else os.path.basename(os.path.normpath(source))
    try:
        found = _stat(app, container, path)
        if found["mode"] & IS_LINK:
            path = found["linkTarget"]
            found = _stat(app, container, path)
    except Refused as exc:
        if exc.status != 404:
            raise
        # Whether the container is not there, or the path: its own words tell.
        app.client.get(f"/containers/{container}/json")
        if path.endswith("/") and not is_folder:
            raise Failure(f"{container}:{path}: there is no such directory") from None
        return dirname(path.rstrip("/")) or "/", basename(path.rstrip("/"))
    if found["mode"] & IS_FOLDER:
        return path, name
    if is_folder:
        raise Failure(f"cannot copy a directory over a file: {container}:{path}")
    return dirname(path) or "/", basename(path)


def pack(out: IO[bytes], source: str, name: str, *, follow: bool) -> int:
    """Write *source* as an archive that begins with *name*; return the size of its files."""
    sizes = [0]

    def count(info: tarfile.TarInfo) -> tarfile.TarInfo | None:
        sizes[0] += info.size
        return info

    with tarfile.open(fileobj=out, mode="w|", format=tarfile.PAX_FORMAT) as tar:
        path = source
        if follow and os.path.islink(source):
            path = os.path.realpath(source)
        try:
            tar.add(path, arcname=name, filter=count)
        except OSError as exc:
            if exc.filename is None:  # of *out*
                raise
            raise Failure(f"{exc.filename}: {exc.strerror}") from None
    return sizes[0]


def _put(app: App, container: str, path: str, file: IO[bytes], query: dict[str, Any]) -> None:
    pieces = app.client.stream(
        "PUT",
        f"/containers/{container}/archive",
        body=file,
        query={"path": path, **query},
        headers={"Content-Type": "application/x-tar"},
    )
    for _ in pieces:
        pass


# Whole containers.


@command()
@option("-o", "--output", default="-", help="Write to a file.")
@option(
    "--as",
    "form",
    type=Choice("compose", "kubernetes"),
    help="Save a stack or service as a Compose file, or as manifests of Kubernetes, instead.",
)
@argument("container", metavar="CONTAINER|STACK|SERVICE")
@pass_app
def export(app: App, container: str, output: str, form: str | None) -> None:
    """Save the file system of a container as a tar archive, or a stack as a file.

    swarmlet export --output web.tar web
    swarmlet export --as compose shop > compose.yaml
    """
    if form:
        export_stack(app, container, output, form)
        return
    write_archive(output, lambda: app.client.stream("GET", f"/containers/{container}/export"))


@command()
@option("-a", "--author", default="", help="Author of the image.")
@option(
    "-c",
    "--change",
    "changes",
    multiple=True,
    help="Apply an instruction to the image, such as 'CMD [\"/bin/sh\"]'.",
)
@option("-m", "--message", default="", help="Comment for the image's history.")
@option("-p", "--pause/--no-pause", default=True, help="Pause the container meanwhile (default).")
@argument("container")
@argument("reference", metavar="[NAME[:TAG]]", default="")
@pass_app
def commit(
    app: App,
    container: str,
    reference: str,
    author: str,
    changes: tuple[str, ...],
    message: str,
    pause: bool,
) -> None:
    """Create an image from a container's files, and print the image's id.

    swarmlet commit web web:patched
    """
    query = {
        "container": container,
        "repo": reference or None,
        "author": author or None,
        "comment": message or None,
        "changes": changes,
        "pause": pause,
    }
    emit(app.client.post("/commit", None, **query)["Id"])
