"""`swarmlet manifest` and `swarmlet search`: commands that ask a registry about its images.

A list that is not pushed yet is kept where docker's client keeps it, a file an image, so both can
go on with it.
"""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.common import (
    filter_option,
    filters_query,
    for_each,
    format_option,
    no_trunc_option,
)
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.login import auth_header, explained
from swarmlet.cli.output import show
from swarmlet.docker.logins import config_folder
from swarmlet.util.texts import shortened
lazy from swarmlet.images.errors import BadReference
lazy from swarmlet.images.manifest import index_type
lazy from swarmlet.images.reference import parse_reference

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

insecure_option = option(
    "--insecure", is_flag=True, help="Allow a registry without TLS, or with an unknown certificate."
)


@command()
@insecure_option
@option("-v", "--verbose", is_flag=True, help="Show each image of a list, with its platform.")
@argument("names", metavar="[LIST] NAME", nargs=-1, required=True)
@pass_app
def inspect(app: App, names: tuple[str, ...], insecure: bool, verbose: bool) -> None:
    """Show the manifest of an image as its registry has it, or that of a list.

    With the name of a LIST that `manifest create` has made, show an image of that.

    swarmlet manifest inspect nginx:1.27
    """
    if len(names) > 2:
        raise Misuse("give one name, or a list and an image of it")
    *lists, name = names
    if lists:
        images = [json.loads(_file_of(lists[0], name, must_be=True).read_text())]
    elif kept := _kept(name):
        images = kept
    else:
        query = {"insecure": int(insecure), "each": int(verbose)}
        found = _ask(app, "GET", name, query)
        if not verbose:
            _show(found["Manifest"])
            return
        images = found["Images"]
        _show(images if "manifests" in found["Manifest"] else images[0])
        return
    if verbose:
        _show(images[0] if lists else images)
    elif lists:
        _show(images[0].get("OCIManifest") or images[0]["SchemaV2Manifest"])
    else:
        listed = [image["Descriptor"] for image in images]
        media_type = index_type(one["mediaType"] for one in listed)
        _show({"schemaVersion": 2, "mediaType": media_type, "manifests": listed})


def _show(document: Any) -> None:
    emit(json.dumps(document, indent="\t", ensure_ascii=False))


def _ask(app: App, method: str, name: str, query: dict[str, int], body: Any = None) -> Any:
    headers = auth_header(name)
    path = f"/swarmlet/manifests/{name}"
    return app.client.call(method, path, body, query=query, headers=headers)


@command()
@insecure_option
@option("-a", "--amend", is_flag=True, help="Add the images to a list that is there already.")
@argument("name", metavar="LIST")
@argument("images", metavar="IMAGE...", nargs=-1, required=True)
@pass_app
def create(app: App, name: str, images: tuple[str, ...], amend: bool, insecure: bool) -> None:
    """Make a list of images for several platforms, which `manifest push` sends to the registry.

    The images are at the registry already, each built on a machine with its own CPU architecture.

    swarmlet manifest create registry.local/shop:2 registry.local/shop:amd registry.local/shop:arm
    """
    if _kept(name) and not amend:
        raise Failure(f"{name}: there is such a list; use --amend, or `swarmlet manifest rm` first")
    found = []
    for image in images:
        documents = _ask(app, "GET", image, {"insecure": int(insecure), "each": 1})
        if "manifests" in documents["Manifest"]:
            raise Failure(f"{image} is a list itself; name its images, as {image}@sha256:…")
        found += documents["Images"]
    for image, document in zip(images, found, strict=True):
        _write(_file_of(name, image), document)
    emit(f"Created manifest list {name}")


@command()
@option("--os", "system", default="", help="Operating system that the image is for.")
@option("--arch", default="", help="CPU architecture of the image, such as arm64.")
@option("--variant", default="", help="Variant of the architecture, such as v7.")
@option("--os-version", "version", default="", help="Version of the operating system.")
@option("--os-features", "features", multiple=True, help="Feature that it must have.")
@argument("name", metavar="LIST")
@argument("image", metavar="IMAGE")
def annotate(
    name: str,
    image: str,
    system: str,
    arch: str,
    variant: str,
    version: str,
    features: tuple[str, ...],
) -> None:
    """Say what an image of a list is for, where the image itself does not say it.

    swarmlet manifest annotate --arch arm64 registry.local/shop:2 registry.local/shop:pi
    """
    file = _file_of(name, image, must_be=True)
    document = json.loads(file.read_text())
    given = {"os": system, "architecture": arch, "variant": variant, "os.version": version}
    wanted = [one for text in features for one in text.split(",") if one]
    platform = document["Descriptor"].setdefault("platform", {})
    platform |= {key: value for key, value in given.items() if value}
    if wanted:
        platform["os.features"] = wanted
    _write(file, document)


@command()
@insecure_option
@option("-p", "--purge", is_flag=True, help="Remove the list here once it is pushed.")
@argument("name", metavar="LIST")
@pass_app
def push(app: App, name: str, insecure: bool, purge: bool) -> None:
    """Upload a list that `manifest create` has made.

    swarmlet manifest push registry.local/shop:2
    """
    images = _kept(name)
    if not images:
        raise Failure(f"{name}: there is no such list; make it with `swarmlet manifest create`")
    keys = ("Ref", "Descriptor", "Raw")
    body = {"Images": [{key: image[key] for key in keys} for image in images]}
    emit(_ask(app, "POST", name, {"insecure": int(insecure)}, body)["Digest"])
    if purge:
        shutil.rmtree(_folder_of(name))


@command()
@argument("names", metavar="LIST...", nargs=-1, required=True)
def rm(names: tuple[str, ...]) -> None:
    """Remove lists that `manifest create` has made here. Those at registries stay.

    swarmlet manifest rm registry.local/shop:2
    """

    def remove(name: str) -> None:
        if not _kept(name):
            raise Failure(f"{name}: there is no such list")
        shutil.rmtree(_folder_of(name))

    for_each(names, remove)


# Lists that are not pushed yet.


def _plain(name: str) -> str:
    """The name in whole, as a file can be called."""
    try:
        return str(parse_reference(name)).replace(":", "-").replace("/", "_")
    except BadReference as exc:
        raise Failure(str(exc)) from None


def _folder_of(name: str) -> Path:
    with explained():
        return config_folder() / "manifests" / _plain(name)


def _file_of(name: str, image: str, *, must_be: bool = False) -> Path:
    file = _folder_of(name) / _plain(image)
    if must_be and not file.exists():
        raise Failure(f"{name}: there is no such list, or it has no image {image}")
    return file


def _kept(name: str) -> list[Any]:
    folder = _folder_of(name)
    files = sorted(folder.iterdir()) if folder.is_dir() else []
    return [json.loads(file.read_text()) for file in files]


def _write(file: Path, document: Any) -> None:
    try:
        file.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        file.write_text(json.dumps(document))
    except OSError as exc:
        raise Failure(f"{file}: {exc.strerror}") from None


# `swarmlet search`.


COLUMNS = (
    ("NAME", "Name"),
    ("DESCRIPTION", "Description"),
    ("STARS", "StarCount"),
    ("OFFICIAL", "IsOfficial"),
)
#: Characters of a description, as in Docker's list.
DESCRIPTION = 45


@command()
@option("--limit", type=int, default=25, help="Show at most this number of images (1 to 100).")
@filter_option
@format_option
@no_trunc_option
@argument("term", metavar="[REGISTRY/]TERM")
@pass_app
def search(app: App, term: str, limit: int, filters: Any, format_: str, no_trunc: bool) -> None:
    """Search a registry for images by a part of their name.

    swarmlet search nginx
    swarmlet search registry.local:5000/shop
    """
    query = {"term": term, "limit": limit, "filters": filters_query(filters)}
    found = app.client.call("GET", "/images/search", query=query, headers=auth_header(term))
    rows = [
        {
            "Name": row["name"],
            "Description": shortened(row["description"], DESCRIPTION, no_trunc),
            "StarCount": str(row["star_count"]),
            "IsOfficial": "[OK]" if row["is_official"] else "",
        }
        for row in found
    ]
    show(rows, COLUMNS, format_)
