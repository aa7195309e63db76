"""`swarmlet image bundle`: packs images and swarmlet itself into one file for an offline site."""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import json
import re
import tarfile
import tempfile
import zipfile
from functools import partial
from importlib.metadata import Distribution, distributions
from pathlib import Path

from swarmlet.cli import archives
from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.client.plainhttp import PIECE_BYTES
from swarmlet.client.sync import Refused
from swarmlet.stack.sidecars import all_containers
lazy from swarmlet.cli import bundle_stack

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

# The packages of this installation as wheels again, made without internet.
#
# A package's files and its metadata are all there is in a wheel (PyPA, "Binary distribution
# format"). So another machine with the same Python and processor gets just the versions that work
# here.


#: What the installer has added to a package's metadata.
INSTALLERS = frozenset({"RECORD", "INSTALLER", "REQUESTED", "direct_url.json"})
#: Only what is built from them is installed. Their node_modules is far larger than swarmlet.
DASHBOARD_SOURCES = "swarmlet/addons/dashboard/web"


def collect_wheels(folder: Path) -> list[Path]:
    """Write a wheel into *folder* for swarmlet and each package that it needs. Raises Failure."""
    found: dict[str, Distribution] = {}
    waiting = ["swarmlet"]
    while waiting:
        name = re.sub(r"[-_.]+", "-", waiting.pop()).lower()
        if name in found:
            continue
        # A directory that somebody works in may have an older kind of metadata beside.
        installed = [one for one in distributions(name=name) if one.read_text("WHEEL")]
        if not installed:
            continue  # it is for other systems
        found[name] = installed[0]
        needed = [text for text in found[name].requires or () if "extra ==" not in text]
        waiting += [re.split(r"[^A-Za-z0-9._-]", text, maxsplit=1)[0] for text in needed]
    if "swarmlet" not in found:
        raise Failure("swarmlet was not installed by pip, so its packages cannot be packed again")
    return [_make_wheel(package, folder) for package in found.values()]


def _make_wheel(package: Distribution, folder: Path) -> Path:
    written, files = package.read_text("WHEEL") or "", package.files or ()
    tags = [line.split()[1].split("-") for line in written.splitlines() if line.startswith("Tag:")]
    kinds = "-".join(".".join(dict.fromkeys(parts)) for parts in zip(*tags, strict=True))
    name = re.sub(r"[-_.]+", "_", package.name)
    path = folder / f"{name}-{package.version}-{kinds}.whl"
    record = io.StringIO()
    rows = csv.writer(record, lineterminator="\n")
    listed = next(file.as_posix() for file in files if file.match("*.dist-info/RECORD"))
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as wheel:
        for inner, place in _files_of(package):
            data = place.read_bytes()
            wheel.writestr(inner, data)
            total = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode()
            rows.writerow((inner, f"sha256={total.rstrip('=')}", len(data)))
        rows.writerow((listed, "", ""))
        wheel.writestr(listed, record.getvalue())
    return path


def _files_of(package: Distribution) -> Iterator[tuple[str, Path]]:
    """Yield what is in the wheel of *package*, but for its RECORD, and where that is now."""
    for file in package.files or ():
        in_metadata = file.parent.name.endswith(".dist-info")
        if (in_metadata and file.name not in INSTALLERS) or (
            not in_metadata and not {"..", "__pycache__"} & {*file.parts} and file.suffix != ".pth"
        ):
            yield file.as_posix(), Path(str(file.locate()))
    origin = json.loads(package.read_text("direct_url.json") or "{}")
    if not origin.get("dir_info", {}).get("editable"):
        return
    source = Path(origin["url"].removeprefix("file://"))  # a directory that somebody works in
    for top in (package.read_text("top_level.txt") or "").split():
        for directory, below, names in (source / top).walk():
            inner = directory.relative_to(source).as_posix()
            if inner == DASHBOARD_SOURCES or directory.name == "__pycache__":
                below.clear()
            else:
                yield from ((f"{inner}/{name}", directory / name) for name in names)


#: Where the packages are in the file.
WHEELS = "wheels"


@command()
@option("-o", "--output", "file", default="-", help="Write the bundle to a file.")
@option(
    "--with-swarmlet",
    is_flag=True,
    help="Add the packages of swarmlet, for machines like this one.",
)
@option("--stack", default="", help="Create it with the newest revision of this stack.")
@option(
    "--since",
    default="",
    metavar="REVISION|FILE",
    help="Leave out the layers of that revision, or of that bundle.",
)
@option("--deploy", is_flag=True, help="Deploy the stack of the bundle that is loaded.")
@argument("action", metavar="create|load")
@argument("names", metavar="[SERVICE|IMAGE...|FILE]", nargs=-1)
@pass_app
def bundle(app: App, action: str, names: tuple[str, ...], deploy: bool, **options: Any) -> None:
    """Create or load a file with all images that services need, for a site without internet.

    Name images, or services to take the images that they use. Images that this node does not have
    are fetched from the nodes that do.

    swarmlet image bundle create web db busybox:1.36 -o site.tar
    swarmlet image bundle create --stack shop --since 4 -o update.tar
    swarmlet image bundle load --deploy update.tar
    """
    if action == "load":
        if len(names) != 1 or options.pop("file") != "-" or any(options.values()):
            raise Misuse("load: name the one file to load, and nothing else")
        _load(app, names[0], deploys=deploy)
    elif action != "create":
        raise Misuse(f"{action!r} is neither create nor load")
    elif deploy:
        raise Misuse("--deploy is for load")
    else:
        _create(app, names, **options)


def _load(app: App, path: str, *, deploys: bool) -> None:
    head = bundle_stack.head_of(path)
    if head is None and deploys:
        raise Failure(f"--deploy: {path} is not a file that was created with --stack")
    deployment = head and bundle_stack.prepare_load(app, head, deploys=deploys)
    for line in archives.send_archive(app, path, "/images/load", {"quiet": 1}):
        emit(line.get("stream", "").strip())
    if deployment:
        deployment.run()
    elif head:
        emit(f"Add --deploy to deploy revision {head.revision} of stack {head.stack.name}.")


def _create(
    app: App, names: tuple[str, ...], file: str, with_swarmlet: bool, stack: str, since: str
) -> None:
    if bool(stack) == bool(names):
        raise Misuse("create: name services and images, or give --stack")
    if (since and not stack) or (stack and with_swarmlet):
        raise Misuse("--since needs --stack, and --with-swarmlet needs names")
    lines = list(dict.fromkeys(image for name in names for image in _images_of(app, name)))
    with tempfile.TemporaryDirectory(prefix="swarmlet-") as folder:
        wheels = collect_wheels(Path(folder)) if with_swarmlet else []

        def ask() -> Iterable[bytes]:
            if stack:
                pieces, lines[:] = bundle_stack.create(app, stack, since)
                return pieces
            query = {"names": tuple(lines)}
            return _joined(wheels, app.client.stream("GET", "/swarmlet/bundle", query=query))

        archives.write_archive(file, ask)
    if file != "-":
        for line in lines:
            emit(line)


def _images_of(app: App, name: str) -> list[str]:
    """The images of the service *name*, or *name* itself if there is no such service."""
    try:
        service = app.client.get(f"/services/{name}")
    except Refused as error:
        if error.status not in (404, 503):  # 503: this node is in no swarm
            raise
        return [name]
    return [str(container["Image"]) for container in all_containers(service["Spec"])]


def _joined(wheels: Iterable[Path], archive: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the tar of *wheels*, without its end, and then that of the images."""
    for wheel in wheels:
        header = tarfile.TarInfo(f"{WHEELS}/{wheel.name}")
        header.size = wheel.stat().st_size
        with wheel.open("rb") as file:
            yield from archives.tar_member(header, iter(partial(file.read, PIECE_BYTES), b""))
    yield from archive
