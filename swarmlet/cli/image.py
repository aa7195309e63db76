"""`swarmlet image`: import, load, save, pull, push, ls, inspect, rm, tag; of this node's store."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Misuse, emit, progress
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
    listed,
    no_trunc_option,
    quiet_option,
)
from swarmlet.cli.declare import argument, command, no_content_trust, option, pass_app
from swarmlet.cli.output import ago, date_of, inspect_each, short_id, show
from swarmlet.docker.units import human_size
from swarmlet.util.texts import shortened
lazy from swarmlet.cli import archives
lazy from swarmlet.cli import pull as pulling
lazy from swarmlet.cli.archives import write_archive
lazy from swarmlet.cli.login import auth_header
lazy from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


COLUMNS = (
    ("REPOSITORY", "Repository"),
    ("TAG", "Tag"),
    ("IMAGE ID", "ID"),
    ("CREATED", "CreatedSince"),
    ("SIZE", "Size"),
    ("USED BY", "UsedBy"),
)
TREE_COLUMNS = (
    ("IMAGE", "Name"),
    ("ID", "ID"),
    ("DISK USAGE", "DiskUsage"),
    ("CONTENT SIZE", "ContentSize"),
    ("CONTAINERS", "Containers"),
)
HISTORY_COLUMNS = (
    ("IMAGE", "ID"),
    ("CREATED", "CreatedSince"),
    ("CREATED BY", "CreatedBy"),
    ("SIZE", "Size"),
    ("COMMENT", "Comment"),
)
#: Fields that Docker's list has for `system df`.
NOT_LISTED = dict.fromkeys(("SharedSize", "UniqueSize"), "N/A")
#: Containers that are named for an image.
USERS_SHOWN = 3
#: Characters of an instruction.
CREATED_BY = 45
DIGEST_COLUMNS = (*COLUMNS[:2], ("DIGEST", "Digest"), *COLUMNS[2:])


@command()
@option(
    "-c",
    "--change",
    "changes",
    multiple=True,
    help="Apply an instruction to the image, such as 'CMD [\"/bin/sh\"]'.",
)
@option("-m", "--message", default="", help="Comment for the image's history.")
@option("--platform", default="", help="Platform that the files are for, such as linux/arm64.")
@argument("file", metavar="FILE|URL|-")
@argument("reference", metavar="[NAME[:TAG]]", default="")
@pass_app
def import_(
    app: App, file: str, reference: str, changes: tuple[str, ...], message: str, platform: str
) -> None:
    """Create an image from the tar archive of a root file system.

    The daemon fetches a URL. For an archive of `docker save` use `swarmlet image load`.

    swarmlet image import rootfs.tar mybox:1
    """
    is_url = file.startswith(("http://", "https://"))
    query = {
        "fromSrc": file if is_url else "-",
        "repo": reference or None,
        "message": message or None,
        "changes": "\n".join(changes) or None,
        "platform": platform or None,
    }
    if is_url:
        lines = archives.read_answer(app.client.stream("POST", "/images/create", query=query))
    else:
        lines = archives.send_archive(app, file, "/images/create", query)
    for line in lines:
        emit(line["status"])


@command()
@option("-q", "--quiet", is_flag=True, help="Show no progress, only the name.")
@option("-a", "--all-tags", is_flag=True, help="Download all tags of the image.")
@no_content_trust
@option("--platform", default="", help="Download for nodes of this platform, such as linux/arm64.")
@argument("name", metavar="NAME[:TAG|@DIGEST]")
@pass_app
def pull(app: App, name: str, all_tags: bool, quiet: bool, platform: str) -> None:
    """Download an image from a registry.

    swarmlet pull nginx:1.27
    swarmlet pull --platform linux/arm64 nginx:1.27
    """
    if all_tags and ":" in name.rpartition("/")[2]:
        raise Misuse("tag can't be used with --all-tags/-a; name the repository alone")
    pulling.pull(app, name, all_tags=all_tags, platform=platform, quiet=quiet, out=emit)
    if quiet:
        emit(name)


@command()
@option("-a", "--all-tags", is_flag=True, help="Push all tags of the image.")
@option("-q", "--quiet", is_flag=True, help="Show no progress, only the name.")
@no_content_trust
@option("--platform", default="", help="Upload the image for this platform only.")
@argument("name", metavar="NAME[:TAG]")
@pass_app
def push(app: App, name: str, all_tags: bool, quiet: bool, platform: str) -> None:
    """Upload an image to the registry that its name begins with.

    swarmlet push registry.local:5000/shop:1
    """
    if "@" in name:
        raise Misuse("cannot push a digest reference; name a tag")
    if all_tags and ":" in name.rpartition("/")[2]:
        raise Misuse("tag can't be used with --all-tags/-a; name the repository alone")
    pulling.push(app, name, all_tags=all_tags, platform=platform, quiet=quiet, out=emit)
    if quiet:
        emit(name if all_tags else pulling.with_tag(name))


def platforms_option(what: str) -> Callable[..., Any]:
    text = f"{what}, such as linux/amd64,linux/arm64."
    return option("--platform", "platforms", multiple=True, help=text)


@command()
@option("-i", "--input", "file", default="-", help="Archive to read (default: standard input).")
@platforms_option("Load only the images for these platforms")
@option(
    "-q", "--quiet", is_flag=True, help="Accepted for compatibility with Docker; has no effect."
)
@argument("archive", metavar="[FILE]", default="")
@pass_app
def load(app: App, file: str, archive: str, quiet: bool, platforms: tuple[str, ...]) -> None:
    """Load images from an archive: one of `docker save`, or an OCI layout.

    swarmlet image load nginx.tar
    """
    if archive and file != "-":
        raise Misuse("the archive is named twice; give FILE or --input")
    query = {"quiet": 1, "platform": listed(platforms)}
    for line in archives.send_archive(app, archive or file, "/images/load", query):
        said = line.get("stream", "").strip()
        (emit if said.startswith("Loaded image") else progress)(said)  # scripts read the names


@command()
@option("-o", "--output", "file", default="-", help="Write to a file.")
@platforms_option("Save the images for these platforms instead of the node's")
@argument("images", metavar="IMAGE...", nargs=-1, required=True)
@pass_app
def save(app: App, images: tuple[str, ...], file: str, platforms: tuple[str, ...]) -> None:
    """Save images to an archive, which `swarmlet image load` and `docker load` read.

    swarmlet image save --output nginx.tar nginx
    """
    query = {"names": images, "platform": listed(platforms)}
    write_archive(file, lambda: app.client.stream("GET", "/images/get", query=query))


@command()
@filter_option
@format_option
@quiet_option
@no_trunc_option
@option(
    "-a", "--all", "all_", is_flag=True, help="Also show old indexes of images that have a tag."
)
@option("--tree", is_flag=True, help="Show the platforms of each image.")
@option("--digests", is_flag=True, help="Show the digests of images.")
@argument("name", metavar="[NAME]", default="")
@pass_app
def ls(
    app: App,
    filters: Any,
    format_: str,
    quiet: bool,
    no_trunc: bool,
    all_: bool,
    digests: bool,
    tree: bool,
    name: str,
) -> None:
    """List the images of this node.

    swarmlet images
    """
    query = filters_query(filters) or {}
    if name:
        query.setdefault("reference", []).append(name)
    asked = {"filters": query or None, "manifests": tree or None, "all": all_ or None}
    images = app.client.get("/images/json", **asked)
    if tree:
        if quiet or digests:
            raise Misuse("--tree cannot be combined with --quiet or --digests")
        show([row for one in images for row in _tree(one, no_trunc)], TREE_COLUMNS, format_)
        return
    rows = [row for document in images for row in image_rows(document, no_trunc)]
    show(rows, DIGEST_COLUMNS if digests else COLUMNS, format_, quiet=quiet)


def _tree(document: dict[str, Any], no_trunc: bool) -> list[dict[str, str]]:
    """A row for the image, and one for each of its platforms."""

    def row(name: str, id_: str, parts: list[dict[str, Any]]) -> dict[str, str]:
        return {
            "Name": name,
            "ID": short_id(id_, no_trunc),
            "DiskUsage": human_size(sum(part["Size"]["Total"] for part in parts)),
            "ContentSize": human_size(sum(part["Size"]["Content"] for part in parts)),
            "Containers": str(sum(len(part["ImageData"]["Containers"]) for part in parts)),
        }

    parts = document.get("Manifests", [])
    whole = row(", ".join(document["RepoTags"]) or "<untagged>", document["Id"], parts)
    sizes = document["Swarmlet"]
    rows = [whole | {key: human_size(sizes[key]) for key in ("DiskUsage", "ContentSize")}]
    for part in parts:
        platform = part["ImageData"]["Platform"]
        words = [platform[key] for key in ("os", "architecture", "variant") if key in platform]
        rows.append(row(f"  {'/'.join(words)}", part["ID"], [part]))
    return rows


def image_rows(document: dict[str, Any], no_trunc: bool) -> list[dict[str, str]]:
    """Return a row for each name of the image."""
    rows = []
    digests = {text.partition("@")[0]: text.partition("@")[2] for text in document["RepoDigests"]}
    untagged = [f"{name}:<none>" for name in digests] or ["<none>:<none>"]
    more = document.get("Swarmlet") or {}
    names = more.get("UsedBy", [])
    users = ", ".join(names[:USERS_SHOWN])
    if len(names) > USERS_SHOWN:
        users += f" and {len(names) - USERS_SHOWN} more"
    elif more.get("NeededByService"):
        users = "a service, elsewhere or before its update"
    for name in document["RepoTags"] or untagged:
        repository, _, tag = name.rpartition(":")
        rows.append(
            {
                "Repository": repository,
                "Tag": tag,
                "Digest": digests.get(repository, "<none>"),
                "ID": short_id(document["Id"], no_trunc),
                "CreatedSince": ago(document["Created"], time.time()),
                "CreatedAt": date_of(document["Created"]),
                "Size": human_size(document["Size"]),
                "VirtualSize": human_size(document["Size"]),
                "Containers": str(document["Containers"]),
                **NOT_LISTED,
                "UsedBy": users,
            }
        )
    return rows


@command()
@document_format_option
@option("--remote", is_flag=True, help="Ask the registry, and download nothing.")
@option("--platform", default="", help="Show the image for this platform.")
@argument("images", metavar="IMAGE...", nargs=-1, required=True)
@pass_app
def inspect(app: App, images: tuple[str, ...], format_: str, remote: bool, platform: str) -> None:
    """Show details of images, as JSON.

    swarmlet image inspect --format '{{.Architecture}}' nginx
    swarmlet image inspect --remote --format '{{.Size}}' nginx:1.27
    """

    def look(name: str) -> Any:
        query = {"remote": "1" if remote else None, "platform": platform or None}
        headers = auth_header(name) if remote else None
        return app.client.call("GET", f"/images/{name}/json", query=query, headers=headers)

    inspect_each(images, look, format_)


@command()
@format_option
@quiet_option
@no_trunc_option
@option(
    "-H",
    "--human/--no-human",
    default=True,
    help="Show sizes and times in readable units (default).",
)
@option("--platform", default="", help="Show the image for this platform.")
@argument("name", metavar="IMAGE")
@pass_app
def history(
    app: App,
    name: str,
    format_: str,
    quiet: bool,
    no_trunc: bool,
    human: bool,
    platform: str,
) -> None:
    """Show the layers of an image, and the commands that made them.

    swarmlet image history nginx
    """
    rows = [
        {
            "ID": short_id(row["Id"], no_trunc),
            "CreatedSince": ago(row["Created"], time.time()) if human else str(row["Created"]),
            "CreatedAt": date_of(row["Created"]),
            "CreatedBy": shortened(row["CreatedBy"], CREATED_BY, no_trunc),
            "Size": human_size(row["Size"]) if human else str(row["Size"]),
            "Comment": row["Comment"],
        }
        for row in app.client.get(f"/images/{name}/history", platform=platform or None)
    ]
    show(rows, HISTORY_COLUMNS, format_, quiet=quiet)


@command()
@argument("source", metavar="IMAGE")
@argument("target", metavar="NAME[:TAG]")
@pass_app
def tag(app: App, source: str, target: str) -> None:
    """Give an image another name as well.

    swarmlet image tag nginx registry.local:5000/nginx
    """
    app.client.post(f"/images/{source}/tag", repo=target)


@command()
@option(
    "-f",
    "--force",
    is_flag=True,
    help="Remove names of images that containers use, and ignore images that do not exist.",
)
@option("--no-prune", is_flag=True, hidden=True)  # no image is the parent of another here
@platforms_option("Remove only the images for these platforms")
@argument("images", metavar="IMAGE...", nargs=-1, required=True)
@pass_app
def rm(
    app: App, images: tuple[str, ...], force: bool, no_prune: bool, platforms: tuple[str, ...]
) -> None:
    """Remove names of images. An image is deleted with its last name.

    swarmlet image rm nginx:1.26
    """

    def remove(name: str) -> None:
        path = f"/images/{name}"
        try:
            rows = app.client.delete(path, force=force or None, platforms=listed(platforms))
        except Refused as exc:
            if not (force and exc.status == 404):
                raise
            progress(str(exc))
            return
        for row in rows:
            for what, value in row.items():
                emit(f"{what}: {value}")

    for_each(images, remove)
