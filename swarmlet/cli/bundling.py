"""`swarmlet image bundle`: one file for a site without internet."""

from __future__ import annotations

import tarfile
import tempfile
from pathlib import Path

from swarmlet.api.client import Refused
from swarmlet.api.plainhttp import PIECE_BYTES
from swarmlet.cli import archives
from swarmlet.cli.app import App, Misuse, emit
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.wheels import collect_wheels
from swarmlet.stack.companions import all_containers

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

#: Where the packages are in the file.
WHEELS = "wheels"


@command()
@option("-o", "--output", "file", default="-", help="Write the bundle to a file.")
@option(
    "--with-swarmlet",
    is_flag=True,
    help="Add the packages of swarmlet, for machines like this one.",
)
@argument("action", metavar="create|load")
@argument("names", metavar="SERVICE|IMAGE...|FILE", nargs=-1, required=True)
@pass_app
def bundle(app: App, action: str, names: tuple[str, ...], file: str, with_swarmlet: bool) -> None:
    """Create or load a file with all images that services need, for a site without internet.

    Name images, or services to take the images that they use. Images that this node does not have
    are fetched from the nodes that do.

    swarmlet image bundle create web db busybox:1.36 -o site.tar
    swarmlet image bundle load site.tar
    """
    if action == "load":
        if len(names) > 1 or file != "-" or with_swarmlet:
            raise Misuse("load: name the one file to load, and nothing else")
        for line in archives.send_archive(app, names[0], "/images/load", {"quiet": 1}):
            emit(line.get("stream", "").strip())
        return
    if action != "create":
        raise Misuse(f"{action!r} is neither create nor load")
    images = tuple(dict.fromkeys(image for name in names for image in _images_of(app, name)))
    with tempfile.TemporaryDirectory(prefix="swarmlet-") as folder:
        wheels = collect_wheels(Path(folder)) if with_swarmlet else []

        def ask() -> Iterable[bytes]:
            pieces = app.client.stream("GET", "/swarmlet/bundle", query={"names": images})
            return _joined(wheels, pieces)

        archives.write_archive(file, ask)
    if file != "-":
        for image in images:
            emit(image)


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
        yield header.tobuf(tarfile.PAX_FORMAT)
        with wheel.open("rb") as file:
            yield from iter(lambda file=file: file.read(PIECE_BYTES), b"")  # type: ignore[misc]
        yield bytes(-header.size % tarfile.BLOCKSIZE)
    yield from archive
